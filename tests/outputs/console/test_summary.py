"""The result of a spot check is one word, one sentence and one table that agree with the events."""

import re
from xml.etree import ElementTree

import pytest
from msgspec.structs import replace
from rich.console import Console

from canary.events import (
    Aspect,
    Attached,
    Availability,
    Canary,
    Counted,
    DeliveryGroup,
    Detached,
    End,
    ErrorClass,
    ErrorCode,
    Excuse,
    Flag,
    Kind,
    Measured,
    NodeCoverage,
    Oracle,
    Rate,
    Rule,
    Scope,
    Skipped,
    Stalled,
    Tried,
    Verdict,
    trace_id,
)
from canary.judge.coverage import warning_text
from canary.judge.spotcheck import Health, MatrixPlace, SilentNode, cell_of
from canary.judge.spotcheck.latency import LatencyLimit
from canary.outputs.briefing import spot_briefing
from canary.outputs.briefing.rows import Lookups
from canary.outputs.console.follow_up import FollowUp
from canary.outputs.console.summary import (
    ExampleTrace,
    Summary,
    diagnosis_text,
    junit,
    matrices,
    render_summary,
    summarise,
)
from tests.outputs.console.summaries import limited
from tests.outputs.records import (
    FAR,
    LOCAL_FANOUT,
    NEAR,
    OUTSIDER,
    SENDER,
    closed,
    heartbeat,
    looked,
    sent,
    settled,
)
from tests.support.golden import assert_golden

REFUSED = {FAR: "connection refused"}
WHERE = Scope((Rule((LOCAL_FANOUT,), Rate(2, 2)),), Rate(0, 2))


def check(*records, troubles=None, scope=None, evidence=None) -> Summary:
    troubles = troubles or {}
    names = [name for name in (SENDER, NEAR, FAR) if records and name not in troubles]
    sessions = [Attached(name, 99.0, "us-east-1", "good-1", "c1") for name in names]
    return summarise([*sessions, sent(), *records], troubles, scope, evidence or FollowUp())


def rows_of(summary: Summary) -> dict[str, str]:
    return {row.name: row.text for row in summary.briefing.rows}


def sentences_of(summary: Summary) -> list[str]:
    """Return the lines without the indented rows."""
    lines = diagnosis_text(summary).replace("\n  Next:", "\nNext:").splitlines()
    return [line for line in lines if not line.startswith(" ")]


def beat(seq: int, far: Verdict, latency_s: float | None = None):
    """Return a heartbeat that the near receiver got, with this verdict at the far one."""
    of = heartbeat(seq, 100.0 + seq)
    return closed(of, settled(of), settled(of, FAR, far, latency_s))


def good(seq: int = 1):
    return beat(seq, Verdict.DELIVERED, 0.008)


def printed(*renderables, width: int = 100, **options) -> str:
    console = Console(width=width, color_system=None)
    with console.capture() as capture:
        console.print(*renderables, **options)
    return capture.get()


def shown(summary: Summary) -> str:
    return printed(render_summary(summary))


# --- the answer ---------------------------------------------------------------------------------------------


def test_all_delivered_is_healthy():
    summary = check(good(1), good(2))
    assert summary.health is Health.HEALTHY
    assert summary.diagnosis == "Every delivery was in time (4 of 4)."
    assert summary.next_step == ""
    assert (summary.heartbeats, summary.delivered, summary.judged) == (4, 4, 4)


@pytest.mark.parametrize(
    ("verdict", "headline"),
    [
        (Verdict.LATE, "25% of messages arrive late"),
        (Verdict.UNDELIVERED, "25% of messages do not arrive"),
        (Verdict.UNREPLAYED, "25% of messages do not arrive"),
        (Verdict.LOST, "25% of messages are accepted and then lost"),
        (Verdict.REJECTED, "50% of sends fail"),
    ],
)
def test_one_failure_is_failing_and_named(verdict: Verdict, headline: str):
    summary = check(good(1), beat(2, verdict))
    assert summary.health is Health.FAILING
    assert summary.diagnosis == f"us-east: {headline}."
    assert summary.briefing.example[0].startswith(f"Example: {SENDER} -> {FAR}: ")
    assert [one.heartbeat for one in summary.examples] == [heartbeat(2).id]


@pytest.mark.parametrize("verdict", [Verdict.DETACHED, Verdict.VOID, Verdict.UNACKED])
def test_a_delivery_that_cannot_be_judged_is_inconclusive(verdict: Verdict):
    summary = check(good(1), beat(2, verdict))
    assert summary.health is Health.INCONCLUSIVE
    assert summary.diagnosis == "Not everything could be tested."
    assert (summary.heartbeats, summary.judged) == (4, 3)


def test_a_check_with_a_skipped_heartbeat_or_without_any_result_is_inconclusive():
    assert summarise([], {}, None).health is Health.INCONCLUSIVE
    skipped = Skipped(SENDER, 2, 101.0, 101.0, "no session", Excuse.NO_SESSION)
    assert check(good(), skipped).health is Health.INCONCLUSIVE


def test_a_check_that_ends_before_a_client_is_ready_says_so_and_does_not_blame_the_network():
    skipped = [Skipped(SENDER, seq, 101.0, 101.0, "no session", Excuse.NO_SESSION) for seq in (1, 2)]
    summary = summarise(skipped, {}, None)
    assert summary.health is Health.INCONCLUSIVE
    assert f"{SENDER} was still waiting for its account" in summary.diagnosis
    assert summary.next_step.startswith("Next: see whether the chat is slow to answer")
    assert "still waiting" not in check(good(), *skipped).diagnosis


def test_a_check_without_any_session_is_inconclusive():
    summary = check(troubles=REFUSED | {NEAR: "connection refused"})
    assert summary.health is Health.INCONCLUSIVE
    assert summary.diagnosis == "100% of new connections fail."
    assert summary.briefing.example == (f"Example: {FAR} has no session (and 1 more): connection refused.",)
    again = check(troubles=REFUSED, evidence=FollowUp(again="canary check us-east")).briefing.next_step
    assert again == "Next: check the address, and this machine's network. Then: canary check us-east"


def test_some_attached_and_some_not_is_the_shards_failure():
    summary = check(good(), troubles=REFUSED)
    assert summary.health is Health.FAILING
    assert summary.diagnosis == "us-east: 33% of new connections fail."
    assert summary.troubles == {FAR: "connection refused"}


def test_each_node_without_a_session_has_a_row_with_its_configured_name():
    nodes = {SENDER: "us-east-1", NEAR: "us-east-1", FAR: "us-east-2", OUTSIDER: "us-east-3"}
    canaries = [
        Canary(name, "us-east", "us-east", "http://x", True, node=node) for name, node in nodes.items()
    ]
    troubles = REFUSED | {OUTSIDER: "connection refused"}
    summary = check(good(), troubles=troubles, evidence=FollowUp(canaries=canaries))
    assert summary.silent_nodes == [SilentNode("us-east", "us-east-2"), SilentNode("us-east", "us-east-3")]
    rows = [line.split() for line in shown(summary).splitlines() if line.startswith("us-east-")]
    assert rows[1:3] == [["us-east-2", "no", "session", "-", "-"], ["us-east-3", "no", "session", "-", "-"]]
    canaries[2] = replace(canaries[2], shard="singapore", node="singapore-1")
    nothing = check(troubles=dict.fromkeys(nodes, "refused"), evidence=FollowUp(canaries=canaries))
    marked = [line.split()[0] for line in shown(nothing).splitlines() if line.endswith(" no session")]
    assert marked == ["singapore-1", "us-east-1", "us-east-3"]
    assert "us-east-2 and us-east-3 are down" in summary.briefing.where
    assert not nothing.briefing.where, "this machine's network may be the cause"


def test_losses_precede_missing_sessions_in_the_diagnosis():
    summary = check(beat(1, Verdict.LOST), troubles=REFUSED)
    assert "lost" in summary.diagnosis
    assert rows_of(summary)["connect"] == '1 of 3 failed: "connection refused"'


# --- what may go wrong though everything arrived ------------------------------------------------------------


def flagged(seq: int, *flags: Flag):
    of = heartbeat(seq, 100.0 + seq)
    return closed(of, settled(of), settled(of, FAR, flags=frozenset(flags)))


def unstored(seq: int):
    """A heartbeat that all receivers got and that is not in the store."""
    told = good(seq)
    look = replace(looked(told.heartbeat, Oracle.STORED, found=False), asker=FAR)
    return replace(told, settled=tuple(replace(one, stored=False) for one in told.settled), looks=(look,))


@pytest.mark.parametrize(
    ("record", "kind", "example"),
    [
        *((flagged(2, flag), flag.value, f"{SENDER} -> {FAR}") for flag in Flag),
        (
            replace(good(2), leaks=(OUTSIDER,)),
            "misdelivered",
            f"{SENDER} -> {OUTSIDER}: leaked to {OUTSIDER}",
        ),
        (
            unstored(2),
            "lost",
            f"{SENDER} -> {FAR}: not stored at us-east-2 when asked",
        ),
        (
            replace(good(2), answer="HTTP 500"),
            "unacked",
            f"{SENDER}: HTTP 500",
        ),
    ],
)
def test_failures_other_than_losses_are_diagnosed_too(record, kind, example):
    summary = check(good(1), record)
    assert summary.health is Health.FAILING
    assert_golden("console", f"check: {kind}", summary.diagnosis)
    assert example in summary.next_step
    assert (summary.delivered, summary.failures) == (4, {kind: 1})


def test_a_heartbeat_that_reaches_two_outsiders_has_leaked_twice():
    summary = check(good(1), replace(good(2), leaks=(OUTSIDER, SENDER)))
    assert rows_of(summary)["receive"] == "2 of 6 leaked"
    assert summary.failures == {"misdelivered": 2}


def test_every_kind_of_failure_is_counted_the_most_frequent_first():
    summary = check(
        *(flagged(seq, Flag.DUPLICATED) for seq in (1, 2)),
        flagged(3, Flag.DUPLICATED, Flag.CORRUPTED, Flag.REORDERED),
        flagged(4, Flag.REORDERED),
    )
    assert_golden("console", "check: three kinds", diagnosis_text(summary))
    assert list(summary.failures.items()) == [("duplicated", 3), ("reordered", 2), ("corrupted", 1)]


def test_a_session_that_the_shard_ended_against_its_protocol_is_failing():
    closed_1000 = Detached(FAR, 101.0, "closed with 1000", violation=True)
    summary = check(good(), closed_1000)
    assert summary.health is Health.FAILING
    assert summary.diagnosis == "us-east: 33% of clients cannot stay connected."
    assert summary.next_step == f"Example: {FAR}: closed with 1000."
    again = Detached(NEAR, 102.0, "closed with 1001", violation=True)
    assert rows_of(check(good(), closed_1000, again))["connect"] == "2 of 3 clients disconnected"
    assert check(good(), replace(closed_1000, violation=False)).health is Health.HEALTHY
    assert "closed with 1000" in rows_of(check(flagged(1, Flag.DUPLICATED), closed_1000))["connect"]


def test_lost_answers_without_any_delivery_are_inconclusive():
    silent = replace(beat(1, Verdict.UNACKED), answer="no answer")
    silent = replace(silent, settled=silent.settled[1:])
    summary = check(silent)
    assert summary.health is Health.INCONCLUSIVE
    assert summary.diagnosis == "Not everything could be tested."
    assert check(silent, good(2)).health is Health.FAILING


def test_the_scope_of_losses_is_not_shown_for_other_failures():
    summary = check(flagged(1, Flag.DUPLICATED), scope=WHERE)
    assert summary.diagnosis == check(flagged(1, Flag.DUPLICATED)).diagnosis


# --- the sentence -------------------------------------------------------------------------------------------


def test_the_first_example_has_the_kind_of_the_headline():
    summary = check(beat(1, Verdict.LATE, 7.0), beat(2, Verdict.UNDELIVERED), beat(3, Verdict.UNDELIVERED))
    assert rows_of(summary)["receive"] == "3 of 6 failed (2 missing, 1 late): 7.0 s"
    assert list(summary.failures.items()) == [("undelivered", 2), ("late", 1)]
    assert [one.heartbeat for one in summary.examples] == [heartbeat(seq).id for seq in (2, 3, 1)]


def test_the_scope_is_shown_if_it_is_known():
    summary = check(beat(1, Verdict.UNDELIVERED), scope=WHERE)
    assert spot_briefing((), Kind.UNDELIVERED, WHERE, Lookups()).where in summary.diagnosis
    unknown = check(beat(1, Verdict.UNDELIVERED), scope=Scope((), Rate(0, 0)))
    assert unknown.diagnosis == check(beat(1, Verdict.UNDELIVERED)).diagnosis


def test_a_heartbeat_that_was_closed_again_counts_once_as_last_known():
    summary = check(beat(1, Verdict.UNDELIVERED), good(1))
    assert summary.health is Health.HEALTHY
    assert summary.heartbeats == 2


def test_a_failure_leads_to_its_trace_where_a_collector_has_it():
    evidence = FollowUp(view="https://jaeger/trace/{trace_id}", journal="kept.sqlite")
    summary = check(*(beat(seq, Verdict.LOST) for seq in range(1, 6)), evidence=evidence)
    urls = [f"https://jaeger/trace/{trace_id(heartbeat(seq).id)}" for seq in (1, 2, 3)]
    assert summary.next_step.endswith(f" Open its trace: {urls[0]}")
    assert [example.url for example in summary.examples] == urls


# --- the next step ------------------------------------------------------------------------------------------


def test_a_failure_without_a_collector_leads_to_the_command_that_shows_its_trace():
    summary = check(beat(1, Verdict.LOST), evidence=FollowUp(journal="kept.sqlite"))
    assert summary.next_step.endswith(f" See its trace: canary trace {heartbeat(1).id} --journal kept.sqlite")
    assert [(one.heartbeat, one.url) for one in summary.examples] == [(heartbeat(1).id, None)]


def test_the_class_of_an_error_is_in_the_headline_and_chooses_the_next_step():
    expired = Detached(FAR, 99.0, "expired", code=ErrorCode(ErrorClass.CERTIFICATE))
    brief = summarise([expired], {FAR: "expired"}, None).briefing
    assert brief.headline == "100% of new connections fail (invalid certificate)."
    assert brief.next_step.startswith("Next: check the chat's certificate")


def test_an_inconclusive_check_recommends_another_one_and_names_the_agents_own_fault():
    evidence = FollowUp(again="canary check us-east --shard us-east")
    void = beat(1, Verdict.VOID)
    summary = check(void, evidence=evidence)
    assert summary.next_step == (
        "Next: look at this machine's own network, and check again: canary check us-east --shard us-east"
    )
    stalls = Stalled(101.0, 3.0, "no route"), Stalled(104.0, 1.0, "no memory")
    summary = check(void, *stalls, evidence=evidence)
    assert summary.diagnosis == "Not everything could be tested: this agent itself was at fault (no route)."
    assert summary.next_step == "Next: mend that, and check again: canary check us-east --shard us-east"


# --- limits of the latency ----------------------------------------------------------------------------------


def test_a_check_above_a_limit_is_slow_and_leads_to_the_trace_of_the_slowest_heartbeat():
    summary = limited(11, 0.4)
    assert (summary.health, summary.health.value) == (Health.SLOW, 4)
    first, step = sentences_of(summary)[0], summary.next_step
    assert first == "SLOW  p95 on us-east is 400 ms; the limit is 300 ms (20 deliveries)."
    assert len({example.heartbeat for example in summary.examples}) == 3
    slowest = summary.examples[0].heartbeat
    assert step.startswith(f"Slowest: {SENDER} -> ")
    assert step.endswith(f": 400 ms. See its trace: canary trace {slowest} --journal kept.sqlite")
    assert cases(summary)["diagnosis"] == "failure"
    two_limits = limited(11, 0.4, LatencyLimit(50, 1.0))
    assert two_limits.diagnosis == summary.diagnosis
    assert [two_limits.latencies[index].percentile for index in two_limits.diagnosed_latencies] == [95]
    assert [diagnosis_text(two_limits).count(name) for name in ("p50", "p95")] == [1, 1]


def test_a_check_within_its_limit_shows_the_latency():
    summary = limited(12, 0.0123)
    assert sentences_of(summary) == [
        "HEALTHY  Every delivery was in time (24 of 24).",
        "p95 on us-east is 12.3 ms; the limit is 300 ms (22 deliveries).",
    ]


def test_too_few_deliveries_for_a_limit_are_reported_with_the_number_that_is_needed():
    assert sentences_of(limited(10, 0.4)) == [
        "INCONCLUSIVE  Every delivery was in time, but p95 on us-east is unknown: "
        "it needs 20 deliveries after the first heartbeat of each sender, and there were 18.",
        "Next: leave out --heartbeats, or give at least 11.",
    ]
    assert limited(10, 0.4, LatencyLimit(50, 1.0)).diagnosis == limited(10, 0.4).diagnosis


# --- an interrupted check -----------------------------------------------------------------------------------


def interrupted(*records) -> Summary:
    return summarise([sent(), *records], None, None, FollowUp(expected=8))


def test_an_interrupted_check_states_how_many_deliveries_were_judged():
    summary = interrupted(good(1), settled(heartbeat(2)), settled(heartbeat(2), FAR, Verdict.VOID, None))
    assert (summary.health, summary.interrupted) == (Health.INCONCLUSIVE, True)
    assert sentences_of(summary)[0] == (
        "INCONCLUSIVE  Interrupted: 3 of 8 deliveries were judged, all in time."
    )
    assert interrupted().diagnosis == "Interrupted: 0 of 8 deliveries were judged."


def test_an_interrupted_check_shows_the_failures_that_are_known():
    summary = interrupted(good(1), beat(2, Verdict.LOST))
    assert summary.health is Health.FAILING
    assert_golden("console", "check: interrupted after a failure", summary.diagnosis)
    late = interrupted(settled(heartbeat(1), FAR, Verdict.LATE, 7.0))
    assert late.next_step.endswith(
        "-> us-east-2-a: nothing live within 5 s."
    )  # the journal does not have its trace yet
    assert late.examples == []
    refused = interrupted(Detached(FAR, 99.0, "connection refused"))
    assert refused.diagnosis.startswith("100% of new connections fail. Interrupted: 0 of 8")


# --- JUnit --------------------------------------------------------------------------------------------------


def cases(summary: Summary) -> dict[str, str]:
    suite = ElementTree.fromstring(junit(summary, 5.0))
    return {case.get("name", ""): case[0].tag if len(case) else "passed" for case in suite}


NEAR_CELL = "accepted on us-east-1, received on us-east-1 in us-east"
FAR_CELL = "accepted on us-east-1, received on us-east-2 in us-east"


@pytest.mark.parametrize(
    ("record", "diagnosis", "far"),
    [
        (good(2), "passed", "passed"),
        (beat(2, Verdict.UNDELIVERED), "failure", "failure"),
        (beat(2, Verdict.VOID), "error", "skipped"),
        (flagged(2, Flag.DUPLICATED), "failure", "failure"),
    ],
)
def test_junit_has_a_case_for_the_diagnosis_and_one_for_each_cell_and_no_failure_passes(
    record, diagnosis, far
):
    assert cases(check(good(1), record)) == {"diagnosis": diagnosis, NEAR_CELL: "passed", FAR_CELL: far}


def test_junit_has_a_case_for_each_canary_without_a_session():
    assert cases(check(good(), troubles=REFUSED))[FAR] == "failure"
    assert cases(check(troubles=REFUSED)) == {"diagnosis": "error", FAR: "error"}


def test_junit_has_the_reason_of_an_inconclusive_check():
    for summary, reason in (
        (check(troubles=REFUSED), "no-session"),
        (check(beat(1, Verdict.VOID)), "not-judged"),
    ):
        suite = ElementTree.fromstring(junit(summary, 5.0))
        found = {case.get("classname"): case[0].get("type") for case in suite if len(case)}
        assert found["canary.check"] == reason
        assert found.get("canary.check.sessions", "no-session") == "no-session"
        assert len(found) == 2
    for summary, reason in ((limited(10, 0.4), "not-judged"), (limited(11, 0.4), "slow")):
        assert ElementTree.fromstring(junit(summary, 5.0))[0][0].get("type") == reason


# --- the table ----------------------------------------------------------------------------------------------


def test_all_sentences_are_wrapped_in_a_narrow_terminal():
    text = printed(render_summary(check(beat(1, Verdict.VOID))), width=40, soft_wrap=True)
    assert "  Next: look at this machine's own\n    network, and check again:\n    canary check\n" in text


def test_failures_are_red_and_a_region_is_named_above_the_first_of_its_nodes():
    of = heartbeat(1)
    away = settled(of, OUTSIDER, latency_s=None)
    away = replace(away, labels=replace(away.labels, receiver=End("singapore", "us-east-2", "good-1")))
    console = Console(width=100, force_terminal=True, color_system="standard")
    with console.capture() as capture:
        summary = check(closed(of, settled(of), settled(of, FAR, Verdict.LOST, None), away))
        console.print(render_summary(summary))
    regions, _, row = capture.get().split("\n\n")[1].splitlines()
    assert re.sub(r"\x1b\[\d+m", "", regions).split() == ["clients", "in", "singapore", "us-east"]
    coloured = re.findall(r"(3\d)m([^\x1b]*)", row)
    assert coloured == [("32", "100%"), ("32", "100% 4 ms"), ("31", "✕ 0%")]
    assert capture.get().startswith("\x1b[1;31mFAILING  ")


def test_a_cell_without_a_judged_heartbeat_has_a_question_mark():
    place = MatrixPlace("us-east", "us-east-1", "us-east", "us-east-2")
    assert printed(*matrices([cell_of(place, ())])).splitlines()[-1].split() == ["us-east-1", "?"]


def test_a_chat_that_names_no_node_has_no_unknown_in_its_table():
    text = printed(*matrices([cell_of(MatrixPlace("eu", "unknown", "here", "unknown"), ())]))
    assert (text.count("the chat"), text.count("unknown")) == (2, 0)


def test_two_nodes_without_a_route_between_them_are_a_dash():
    of = heartbeat(1)
    other = settled(of, FAR)
    elsewhere = replace(other, labels=replace(other.labels, sender=other.labels.receiver))
    row = next(
        line
        for line in shown(check(closed(of, settled(of), elsewhere))).splitlines()
        if line.startswith("us-east-2")
    )
    assert "-" in row.split()[1:]


def test_the_exit_codes_are_those_of_the_command():
    assert [health.value for health in (Health.HEALTHY, Health.FAILING, Health.INCONCLUSIVE)] == [0, 1, 3]


def test_a_cell_shows_the_most_frequent_flag_instead_of_the_latency():
    summary = check(flagged(1, Flag.DUPLICATED), flagged(2, Flag.DUPLICATED, Flag.REORDERED))
    assert summary.cells[1].flags == {"duplicated": 2, "reordered": 1}
    row = next(line for line in shown(summary).splitlines() if line.startswith("us-east-1"))
    assert "4 ms" in row
    assert "✕ duplicated" in row
    assert "✕ corrupted" in shown(check(flagged(1, Flag.CORRUPTED)))


def test_a_case_of_junit_has_the_kind_of_failure_and_the_counts_of_its_cell():
    suite = ElementTree.fromstring(junit(check(good(1), beat(2, Verdict.LOST)), 5.0))
    found = {case.get("name"): (case.get("classname"), dict(case[0].attrib)) for case in suite if len(case)}
    assert found[FAR_CELL] == ("canary.check.us-east", {"type": "lost", "message": "of 2 deliveries 1 lost"})
    both = junit(check(beat(1, Verdict.LATE, 7.0), beat(2, Verdict.LOST)), 5.0)
    assert "of 2 deliveries 1 late, 1 lost" in both
    assert found["diagnosis"][0] == "canary.check"
    assert found["diagnosis"][1]["type"] == "lost"
    assert found["diagnosis"][1]["message"].endswith("accepted and then lost.")


def test_the_whole_result_of_a_check_with_several_failures():
    lost = settled(heartbeat(4, 104.0), FAR, Verdict.LOST, None)
    away = closed(heartbeat(4, 104.0), replace(lost, labels=replace(lost.labels, shard="singapore")))
    canaries = [
        Canary(name, "us-east", shard, "http://x", True, node=node)
        for name, shard, node in ((FAR, "us-east", "us-east-2"), (OUTSIDER, "singapore", "sg-3"))
    ]
    summary = summarise(
        [
            sent(),
            *(beat(seq, Verdict.UNDELIVERED) for seq in (1, 3, 5, 7)),
            beat(6, Verdict.VOID),
            flagged(8, Flag.DUPLICATED),
            flagged(9, Flag.DUPLICATED),
            away,
        ],
        {OUTSIDER: "refused\nnow", NEAR: "closed"},
        WHERE,
        FollowUp(view="http://a/{trace_id}", canaries=canaries),
        [LatencyLimit(50, 0.001), LatencyLimit(95, 0.002)],
    )
    page = "http://a/{}".format
    names = [heartbeat(4).id]  # lost data leads
    assert summary.examples == [ExampleTrace(name, trace_id(name), page(trace_id(name))) for name in names]
    assert (summary.heartbeats, summary.delivered, summary.judged) == (15, 9, 14)
    assert list(summary.failures.items()) == [("undelivered", 4), ("duplicated", 2), ("lost", 1)]
    assert summary.silent_nodes == [SilentNode("singapore", "sg-3")]
    assert [latency.latency_ms for latency in summary.latencies] == [4.0, None]
    text = diagnosis_text(summary)
    assert_golden("console", "check: several failures", shown(summary))
    suite = ElementTree.fromstring(junit(summary, 5.0))
    cell = "accepted on us-east-1, received on us-east-2 in us-east"
    assert [
        (case.get("classname"), case.get("name"), dict(case[0].attrib), case[0].text)
        for case in suite
        if len(case)
    ] == [
        ("canary.check", "diagnosis", {"type": "undelivered", "message": summary.diagnosis}, text),
        ("canary.check.singapore", cell, {"type": "lost", "message": "of 1 deliveries 1 lost"}, None),
        (
            "canary.check.us-east",
            cell,
            {"type": "undelivered", "message": "of 7 deliveries 4 undelivered, 1 void, 2 duplicated"},
            None,
        ),
        ("canary.check.sessions", OUTSIDER, {"type": "no-session", "message": "refused now"}, None),
        ("canary.check.sessions", NEAR, {"type": "no-session", "message": "closed"}, None),
    ]


@pytest.mark.parametrize(
    ("journal", "step"),
    [
        (None, "Keep its trace next time: canary check --journal check.sqlite"),
        ("my checks.sqlite", f"canary trace {heartbeat(1).id} --journal 'my checks.sqlite'"),
    ],
)
def test_the_command_for_a_trace_can_be_copied(journal, step):
    summary = check(beat(1, Verdict.LOST), evidence=FollowUp(journal=journal))
    assert summary.next_step.endswith(step)


# --- what the deliveries do not show ------------------------------------------------------------------------


def test_a_check_on_one_node_says_that_delivery_between_nodes_is_not_tested():
    of = heartbeat(1, 101.0)
    summary = check(closed(of, settled(of)))
    assert sentences_of(summary) == [
        "HEALTHY  Delivery between nodes is not shown. Every delivery was in time (1 of 1).",
        warning_text(NodeCoverage("us-east", ("us-east-1",), 0)),
    ]
    assert ElementTree.fromstring(junit(summary, 1.0)).get("skipped") == "1"
    assert check(good()).warnings == []


def test_a_failed_read_is_named_with_its_address_and_error():
    read = Tried(FAR, Aspect.READ, 101.0, 101.1, "HTTP 503", Oracle.REPLAYED)
    summary = check(good(), read, read, evidence=FollowUp(addresses={FAR: "http://chat"}))
    assert summary.diagnosis == "us-east: 100% of history reads fail."
    assert summary.failures == {"unreadable": 2}
    assert f"{FAR} could not read the replay at http://chat: HTTP 503" in summary.next_step


def test_a_session_that_ended_and_was_replaced_is_mentioned():
    attached = Attached(FAR, 99.0, "us-east-2", "good-1", "c1")
    summary = check(attached, Detached(FAR, 99.5, "closed"), attached, good())
    assert (summary.health, summary.warnings) == (
        Health.HEALTHY,
        [f"Sessions ended, as in a restart: {FAR}: closed."],
    )


def test_the_availability_is_shown_only_if_the_rows_lack_a_client_without_a_session():
    counts = (Counted(101.0, DeliveryGroup("us-east", "us-east", "us-east", "good-1"), Availability(1, 1)),)
    summary = check(beat(1, Verdict.UNDELIVERED), Measured(102.0, 1.0, counts, ()))
    assert summary.availability == 0.5
    assert "availability" not in shown(summary)
    summary = replace(summary, troubles={FAR: "refused"})
    assert "\navailability 50%: 1 of 2 deliveries in time\n" in shown(summary)
    assert shown(summary).count("availability") == diagnosis_text(summary).count("availability") == 1


def test_a_rate_limit_is_named_in_place_of_this_machines_network():
    summary = check(replace(beat(1, Verdict.VOID), answer="429 too many requests"))
    assert summary.diagnosis == "Not everything could be tested: 429 too many requests."
