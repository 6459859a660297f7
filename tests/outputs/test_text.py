import json
from typing import get_args

import pytest
from msgspec.structs import replace

from canary.events import EVENT_NAMES, KIND_TEXTS, Change, Event, Kind, Rate, Route, Rule, Scope
from canary.outputs.briefing import briefing, incident_headline
from canary.outputs.console.incidents import incident_text
from canary.outputs.text import (
    QUOTED_MAX,
    conjunction_text,
    extra_clauses,
    json_text,
    kind_text,
    kinds_text,
    latency_error_text,
    maintenance_text,
    one_line,
    percent,
    printable,
    quoted,
    rates_text,
    route_text,
    same_line,
    scope_lines,
    scope_text,
    seen_from_text,
    statistics_lines,
    window_text,
)
from tests.outputs.records import (
    FAR,
    LOCAL_FANOUT,
    SENDER,
    heartbeat,
    incident,
    incident_changed,
    maintenance,
    silent,
)
from tests.support.golden import assert_golden


def test_every_event_has_a_name_of_its_own():
    assert set(EVENT_NAMES) == set(get_args(Event))
    assert len(set(EVENT_NAMES.values())) == len(EVENT_NAMES)


def test_every_kind_has_a_description_of_its_own():
    assert set(KIND_TEXTS) == set(Kind)
    assert len({kind_text(kind) for kind in Kind}) == len(Kind)


@pytest.mark.parametrize(
    ("conjunction", "words"),
    [
        (LOCAL_FANOUT, "messages accepted on build local-fanout and received on another node"),
        ((), "all messages"),
        ((("same_node", "no"),), "messages received on another node"),
        ((("sender.node", "a"),), "messages accepted on node a"),
        (
            (("sender.region", "eu"), ("receiver.region", "us")),
            "messages sent from region eu and received in region us",
        ),
        (
            (("sender.region", "eu"), ("sender.build", "b")),
            "messages sent from region eu and accepted on build b",
        ),
        (
            (("sender.build", "b"), ("sender.region", "eu")),
            "messages sent from region eu and accepted on build b",
        ),
        (
            (("receiver.node", "a"), ("same_region", "no")),
            "messages sent from another region and received on node a",
        ),
        (
            (("receiver.node", "a"), ("same_node", "no")),
            "messages accepted on another node and received on node a",
        ),
        (
            (("receiver", "a-1"), ("same_node", "yes")),
            "messages to the test client a-1, accepted on the same node",
        ),
        (
            (("shard", "us-east"), ("same_build", "yes")),
            "messages on shard us-east, received on the same build",
        ),
        ((("channel", "messaging:c"),), "messages in channel messaging:c"),
        ((("size", "large"),), "messages larger than 4 kB"),
        ((("size", "small"),), "messages smaller than 4 kB"),
        ((("text", "unicode"),), "messages with letters beyond ASCII"),
        ((("text", "ascii"),), "messages in nothing but ASCII"),
        ((("session", "old"),), "messages to sessions older than a minute"),
        ((("session", "new"),), "messages to sessions younger than a minute"),
        ((("same_node", "yes"),), "messages received on the same node"),
        ((("same_build", "no"),), "messages received on another build"),
        ((("same_region", "yes"),), "messages received in the same region"),
        ((("sender", "a-1"),), "messages from the test client a-1"),
        ((("receiver", "a-1"),), "messages to the test client a-1"),
        (
            (("size", "large"), ("receiver.node", "a")),
            "messages larger than 4 kB, received on node a",
        ),
        ((("phase", "of the moon"),), "messages with phase of the moon"),
        ((("sender.build", "b\n7"),), "messages accepted on build b 7"),
    ],
)
def test_a_scope_becomes_a_phrase(conjunction, words):
    assert conjunction_text(conjunction, Kind.UNDELIVERED) == words


ENDS = (("sender.node", "a"), ("receiver.node", "b"))


@pytest.mark.parametrize(
    ("kind", "conjunction", "words"),
    [
        (Kind.DUPLICATED, ENDS, "messages accepted on node a and received on node b"),
        (Kind.STALE, ENDS, "messages accepted on node a and asked for on node b"),
        (Kind.UNREPLAYED, (("same_node", "no"),), "messages asked for on another node"),
        (Kind.MISDELIVERED, ENDS, "messages accepted on node a and received on node b"),
        (Kind.UNMEASURED, ENDS, "messages sent to node a and expected on node b"),
        (Kind.REJECTED, (("sender.build", "x"),), "messages sent to build x"),
        (
            Kind.REJECTED,
            (("sender.node", "a"), ("sender.region", "eu")),
            "messages sent to node a from region eu",
        ),
        (Kind.UNACKED, (("text", "unicode"),), "messages with letters beyond ASCII"),
        (Kind.UNACKED, (("session", "old"),), "messages from sessions older than a minute"),
        (Kind.UNACKED, (("session", "new"),), "messages from sessions younger than a minute"),
        (Kind.DETACHED, (("session", "new"),), "sessions younger than a minute"),
        (Kind.UNACKED, (("receiver", "a-1"),), "messages from the test client a-1"),
        (Kind.DETACHED, (("sender.node", "a"),), "sessions on node a"),
        (Kind.DETACHED, (*ENDS[:1], ("receiver.node", "a")), "sessions on node a"),
        (
            Kind.DETACHED,
            (("session", "old"), ("sender.region", "eu")),
            "sessions older than a minute from region eu",
        ),
        (Kind.DETACHED, (("receiver", "a-1"),), "sessions of the test client a-1"),
        (Kind.DETACHED, (), "all sessions"),
    ],
)
def test_the_description_of_a_scope_depends_on_the_kind_of_failure(kind, conjunction, words):
    assert conjunction_text(conjunction, kind) == words


def test_every_attribute_has_a_phrase_for_every_kind():
    places = [f"{end}.{key}" for end in ("sender", "receiver") for key in ("node", "build", "region")]
    for kind in Kind:
        for key in [*places, "shard", "sender", "receiver"]:
            assert "with" not in conjunction_text(((key, "x"),), kind), (kind, key)


def test_several_rules_and_equal_explanations_are_all_mentioned():
    rules = (
        Rule((LOCAL_FANOUT, (("sender.node", "a"),), (("sender.node", "b"),)), Rate(1, 1)),
        Rule(((("receiver.node", "c"),),), Rate(1, 1)),
    )
    assert scope_text(Scope(rules, Rate(0, 1)), Kind.UNDELIVERED) == (
        "messages accepted on build local-fanout and received on another node "
        "(or 2 equally good explanations); "
        "also messages received on node c"
    )
    two = Scope((Rule(((("sender.node", "a"),), (("sender.node", "b"),)), Rate(1, 1)),), Rate(0, 1))
    assert scope_text(two, Kind.LATE) == "messages accepted on node a (or 1 equally good explanation)"
    nowhere = Scope((), Rate(1, 9))
    assert scope_text(nowhere, Kind.UNDELIVERED) == "no place found yet"
    assert "no place found yet" in statistics_lines(replace(incident(), scope=nowhere))


@pytest.mark.parametrize(
    ("count", "last"),
    [
        (1, "messages accepted on node 1"),
        (4, "or messages accepted on node 4"),
        (5, "or 2 other explanations that fit equally well"),
    ],
)
def test_many_equal_explanations_are_counted(count, last):
    rule = Rule(tuple((("sender.node", str(number)),) for number in range(1, count + 1)), Rate(1, 1))
    lines = scope_lines(Scope((rule,), Rate(0, 1)), Kind.UNDELIVERED)
    assert (len(lines), lines[-1]) == (min(count, 4), last)


def test_a_share_is_rounded_to_100_or_0_per_cent_only_if_it_is_exact():
    assert [percent(share) for share in (0.0, 0.001, 0.5, 0.999, 1.0)] == ["0%", "<1%", "50%", ">99%", "100%"]
    assert [percent(share) for share in (0.01, 0.99)] == ["1%", "99%"]


VIEW = "http://jaeger/trace/{trace_id}"


def test_an_incident_is_a_paragraph_with_traces_to_open():
    earlier = incident().scope, Scope((), Rate(1, 9))
    resolved = replace(incident(resolved=True), earlier=earlier)
    *words, trace = incident_text(resolved, VIEW).splitlines()
    assert trace == f"  trace http://jaeger/trace/{heartbeat().trace_id}  {heartbeat().id}"
    detailed = incident_text(resolved, VIEW, details=True)
    assert detailed.splitlines() == [
        *words,
        "  Kind: UNDELIVERED",
        *(f"  {line}" for line in statistics_lines(resolved)),
        trace,
    ]
    assert_golden("console", "incidents: a resolved one", detailed)


def test_the_rates_of_an_open_incident_have_the_time_of_their_count():
    counted = replace(incident(), counted_wall=incident().onset_wall + 4.0)
    rates = "missing inside 100% (16/16), outside 0% (0/56)"
    assert f"{rates}, as of 22:15:04 UTC" in statistics_lines(counted)
    assert rates in statistics_lines(replace(counted, resolved_wall=counted.onset_wall + 60.0))
    # Incidents of earlier versions have no such time.
    assert rates in statistics_lines(incident())


def test_a_trace_that_no_page_shows_is_named_by_the_command_for_it():
    text = incident_text(incident(), "", "canary trace --journal x")
    assert text.splitlines()[-1] == f"  its trace: canary trace --journal x {heartbeat().id}"


def test_other_kinds_and_the_shards_reason_are_lines_of_the_paragraph():
    refused = replace(
        incident(),
        kind=Kind.REJECTED,
        also=(Kind.DUPLICATED, Kind.LATE),
        reason="HTTP 429:\n slow down",
        scope=Scope((Rule(((("sender.build", "local-fanout"),),), Rate(16, 16)),), Rate(0, 56)),
        stored=Rate(0, 0),
        replayed=Rate(0, 0),
    )
    assert statistics_lines(refused) == [
        "messages sent to build local-fanout",
        "rejected inside 100% (16/16), outside 0% (0/56)",
        "also duplicated and late",
        'the reason given: "HTTP 429: slow down"',
    ]


def test_a_rate_is_labelled_with_what_the_kind_of_failure_counts():
    assert rates_text(incident().scope, Kind.DUPLICATED).startswith("duplicated inside 100% (16/16)")
    assert rates_text(incident().scope, Kind.UNDELIVERED).startswith("missing inside 100% (16/16)")
    two = Scope((Rule((LOCAL_FANOUT,), Rate(1, 2)), Rule(((),), Rate(3, 3))), Rate(0, 9))
    assert rates_text(two, Kind.LATE) == "late inside 50% (1/2), 100% (3/3), outside 0% (0/9)"


def test_the_route_of_a_delivery_has_two_ends_and_that_of_a_send_has_one():
    to_itself = Route(SENDER, SENDER)
    assert route_text(to_itself, Kind.REJECTED) == route_text(to_itself, Kind.DETACHED) == SENDER
    assert route_text(to_itself, Kind.DUPLICATED) == f"{SENDER} -> {SENDER}"
    assert route_text(Route(SENDER, FAR), Kind.REJECTED) == f"{SENDER} -> {FAR}"


def test_kinds_are_listed_as_a_phrase():
    kinds = [Kind.DUPLICATED, Kind.LATE, Kind.LOST]
    assert [kinds_text(kinds[:n]) for n in (1, 2, 3)] == [
        "duplicated",
        "duplicated and late",
        "duplicated, late and lost",
    ]
    assert kinds_text(kinds[::-1]) == "lost, late and duplicated"


def test_a_quotation_is_one_short_line_without_control_characters():
    page = "<html>\r\n\x1b[2Jbig" + "!" * 1000
    assert quoted(page).startswith('"<html> [2Jbig!!!')
    assert len(quoted(page)) == QUOTED_MAX + 2
    assert one_line("été → 2 %") == "été → 2 %"
    assert same_line("a\n  b\x9b") == "a   b "
    assert printable("a\n  b\x9b") == "a\n  b "
    assert quoted("x" * QUOTED_MAX) == f'"{"x" * QUOTED_MAX}"'
    assert quoted("x" * (QUOTED_MAX + 1)) == f'"{"x" * (QUOTED_MAX - 1)}…"'


def test_json_for_a_terminal_has_escapes_for_what_a_terminal_could_act_upon():
    assert json_text({"é": "\x9b2J"}) == '{"é":"\\u009b2J"}'
    assert json_text({"é": 1}) == '{"é":1}'
    broken = json_text({"a": "é\x9b\ud800"})
    assert broken.isprintable()
    assert json.loads(broken) == {"a": "é\x9b?"}


@pytest.mark.parametrize(
    ("median_s", "error_s", "text"),
    [
        (0.1, None, " above the fastest"),
        (0.1, 0.04, " ±40 ms"),
        (0.1, 0.011, " ±11 ms"),
        (0.1, 0.01, ""),
        (0.001, 0.0005, ""),
    ],
)
def test_a_latency_between_two_machines_has_the_error_of_their_clocks_if_it_matters(median_s, error_s, text):
    assert latency_error_text(median_s, error_s) == text


def test_a_headline_is_one_sentence_of_what_where_when_and_which():
    brief = briefing(incident())
    assert incident_headline(incident()) == f"{brief.headline}. {brief.where}"
    assert "2023-11-14" not in brief.headline
    assert "2023-11-14" in incident_headline(incident(), 86400.0)


def test_maintenance_is_one_line_with_what_until_when_and_why():
    window = maintenance().window
    assert maintenance_text(window) == "Maintenance of us-east until 22:44:50 UTC, no alerts: new disks"
    everywhere = replace(window, shards=(), end_wall=window.begin_wall + 86400.0, why="new\ndisks")
    assert maintenance_text(everywhere) == (
        "Maintenance of all shards until 2023-11-15 22:14:50 UTC, no alerts: new disks"
    )


def test_planned_maintenance_has_its_times_and_its_id():
    window = maintenance().window
    when = "2023-11-14 22:14:50 UTC to 2023-11-14 22:44:50 UTC  us-east"
    reason = f"\n  new disks [{window.id}]"
    assert window_text(window, is_current=True) == f"in effect  {when}{reason}"
    assert window_text(window, is_current=False) == f"planned  {when}{reason}"


def test_the_texts_of_an_incident_without_an_alert_name_the_maintenance():
    quiet = silent(incident_changed(Change.RESOLVED)).incident
    assert "maintenance" in incident_headline(quiet)
    assert extra_clauses(quiet) == ['no alert, because it began during maintenance: "new disks"']
    paged = replace(quiet, paged_wall=quiet.opened_wall)  # at the end of the maintenance
    assert extra_clauses(paged) == []
    assert "maintenance" not in incident_headline(paged)


def test_a_store_that_was_not_asked_has_no_rate():
    only_replay = replace(incident(), stored=Rate(0, 0), replayed=Rate(4, 16))
    assert "of those missing live, not replayed 25% (4/16)" in statistics_lines(only_replay)


def test_an_open_incident_names_all_shards_kinds_and_explanations_and_some_traces():
    names = [heartbeat(seq).id for seq in range(1, 6)]
    rules = (
        Rule((LOCAL_FANOUT, (("sender.node", "a"),)), Rate(5, 6)),
        Rule(((("receiver.node", "b"),),), Rate(3, 4)),
    )
    wide = replace(
        incident(),
        shards=("eu", "us"),
        also=(Kind.LATE, Kind.STALE),
        reason="no disk",
        scope=Scope(rules, Rate(1, 40)),
        counted_wall=incident().onset_wall + 9.0,
        stored=Rate(1, 8),
        replayed=Rate(8, 8),
        examples=tuple(names),
    )
    text = incident_text(wide, VIEW, "canary trace", names[:1], details=True)
    assert_golden("console", "incidents: an open one with several faults", text)
    assert seen_from_text(incident(resolved=True), "eu\nwest") == (
        "seen from eu west: UNDELIVERED, since 2023-11-14 22:15:00 UTC, resolved after 60 s [i1]"
    )


@pytest.mark.parametrize(
    ("value", "words"),
    [("a,b,c", "a, b and c"), (",".join("abcdefghij"), "a, b, c, d, e, f, g and 3 more")],
)
def test_several_broken_channels_are_named(value: str, words: str):
    assert conjunction_text((("channel", value),), Kind.UNDELIVERED) == f"messages in channels {words}"
