"""Briefings of incidents that have measured rows."""

import pytest
from msgspec.structs import replace

from canary.config.document import DEFAULT_REGION
from canary.events import (
    Activity,
    Basis,
    CommonNode,
    ConnectedNode,
    Deploy,
    Doubt,
    Episode,
    ErrorClass,
    ErrorCode,
    Form,
    Incident,
    Kind,
    LostNode,
    Method,
    Outage,
    PathEvidence,
    PathFinding,
    Pattern,
    Rate,
    ResultRow,
    RowAlarm,
    RowState,
    Rule,
    Scope,
    ShardResults,
    Topology,
    Unobserved,
)
from canary.judge.place.incident_place import incident_place
from canary.judge.place.suspects import ENDS
from canary.judge.share.rows import ACTIVITIES
from canary.outputs.briefing import briefing
from canary.outputs.briefing.advice import Advice, Remedy
from canary.outputs.briefing.advice_words import WORDS
from canary.outputs.briefing.next_step import STEPS
from canary.outputs.briefing.updates import update_text
from canary.outputs.news.claim import claim_of
from canary.outputs.news.differences import news_between
from canary.outputs.text import time_text
from tests.outputs.records import incident
from tests.support.golden import assert_golden

ONSET = incident().onset_wall
NOWHERE, EVERYWHERE = Scope((), Rate(0, 0)), Scope((Rule(((),), Rate(9, 9)),), Rate(0, 0))
AROUND_N3 = Scope(tuple(Rule((((f"{end}.node", "n3"),),), Rate(9, 9)) for end in ENDS), Rate(0, 9))
BALANCED = Topology(is_balanced=True)
BAD_GATEWAY = ErrorCode(ErrorClass.HTTP_STATUS, 502)


def failing(kind: Kind, failed: int, tests: int, code=None, alarm=RowAlarm.NONE, **changes) -> ResultRow:
    row = ResultRow(ACTIVITIES[kind], RowState.FAILING, tests, failed, kinds=((kind, failed),), code=code)
    return replace(row, alarm=alarm, **changes)


def slow(activity: Activity, count: int, tests: int, latency_s: float, **changes) -> ResultRow:
    return ResultRow(activity, RowState.SLOW, tests, slow=count, latency_s=latency_s, usual_s=0.02, **changes)


def measured(kind: Kind, scope: Scope, *rows: ResultRow, builds="111", results=None, **changes) -> Incident:
    """Return an incident whose other rows work. `builds` has the number of each node's build."""
    by_activity = {one: ResultRow(one, RowState.OK, 9, latency_s=0.02) for one in Activity}
    recent = tuple((by_activity | {row.activity: row for row in rows}).values())
    nodes = tuple(ConnectedNode(f"n{at}", f"b{build}") for at, build in enumerate(builds, 1) if build != "-")
    shard = ShardResults("us", recent, recent, connected_nodes=nodes, **results or {})
    blank = {"shards": ("us",), "stored": Rate(0, 0), "replayed": Rate(0, 0), "deploys": ()}
    return replace(incident(), kind=kind, scope=scope, measured=(shard,), **blank | changes)


def deploy(node: str, build: str, was: str, before_s: float) -> Deploy:
    return Deploy("us", node, build, was, ONSET - before_s)


SLOW_NODE = slow(Activity.RECEIVE, 30, 54, 3.0, alarm=RowAlarm.OWN, node=CommonNode("n3", True, True))
ALL_REFUSED = failing(Kind.REJECTED, 27, 27, ErrorCode(ErrorClass.REFUSED_BY_CHAT), RowAlarm.OWN)
NO_DELIVERIES = ResultRow(Activity.RECEIVE, RowState.UNTESTED)

CASES = {
    "a dead node behind one address": (
        measured(
            Kind.UNREADABLE,
            NOWHERE,
            failing(Kind.UNCONNECTABLE, 9, 27, BAD_GATEWAY),
            failing(Kind.UNREADABLE, 4, 12, BAD_GATEWAY, RowAlarm.OWN),
            builds="1-1",
            results={"lost_nodes": (LostNode("n2", ONSET),)},
            topology=BALANCED,
        ),
        "history",
        Advice(Remedy.CHECK_LOST_NODE, ("n2",)),
    ),
    "an expired certificate after a deploy": (
        measured(
            Kind.UNREADABLE,
            NOWHERE,
            failing(Kind.UNCONNECTABLE, 6, 6, ErrorCode(ErrorClass.CERTIFICATE), reason="it has expired"),
            failing(Kind.UNREADABLE, 4, 4, ErrorCode(ErrorClass.CERTIFICATE), RowAlarm.OWN),
            deploys=(deploy("n1", "b2", "b1", 30),),
        ),
        "history",
        Advice(Remedy.RENEW_CERTIFICATE),
    ),
    "a slow node after the repair of another": (
        measured(
            Kind.LATE,
            AROUND_N3,
            slow(Activity.SEND, 6, 18, 1.5),
            SLOW_NODE,
            builds="113",
            deploys=(deploy("n2", "b1", "b2", 180), deploy("n3", "b3", "b1", 2)),
        ),
        "receive",
        Advice(Remedy.ROLL_BACK, ("b3",)),
    ),
    "all sends fail soon after a repair": (
        measured(
            Kind.REJECTED,
            EVERYWHERE,
            ALL_REFUSED,
            NO_DELIVERIES,
            results={"faulty_builds": ("b2",)},
            deploys=(deploy("n2", "b1", "b2", 60),),
        ),
        "send",
        Advice(Remedy.CHECK_SHARED),
    ),
    "all sends fail minutes after a deploy": (
        measured(
            Kind.REJECTED, EVERYWHERE, ALL_REFUSED, NO_DELIVERIES, deploys=(deploy("n2", "b2", "b1", 400),)
        ),
        "send",
        Advice(Remedy.CHECK_SHARED),
    ),
    "a node with its own address is down": (
        measured(
            Kind.DETACHED,
            NOWHERE,
            failing(Kind.DETACHED, 1, 3, ErrorCode(ErrorClass.CONNECTION_REFUSED), RowAlarm.OWN),
            builds="1-1",
            outages=(Outage("us", ("n2",), 3, False),),
        ),
        "connect",
        Advice(Remedy.TAKE_OUT, ("n2",)),
    ),
    "a frozen node has dropped no client": (
        measured(
            Kind.DETACHED, NOWHERE, failing(Kind.DETACHED, 1, 3, ErrorCode(ErrorClass.TIMEOUT), RowAlarm.OWN)
        ),
        "connect",
        Advice(Remedy.CHECK_PROXY),
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_the_headline_has_the_row_of_the_kind_that_has_paged(name):
    record, leading, advice = CASES[name]
    brief = briefing(record)
    assert (brief.leading, brief.advice) == (leading, advice)
    assert_golden("briefings", f"measured: {name}", "\n  ".join([brief.headline, *brief.lines]))


def test_a_failure_that_has_left_for_its_own_incident_is_not_in_the_past_of_the_first():
    left = failing(Kind.DETACHED, 1, 3, alarm=RowAlarm.OWN)
    brief = briefing(measured(Kind.LATE, AROUND_N3, SLOW_NODE, left, resolved_wall=ONSET + 60))
    assert brief.leading == "receive"
    assert "connect" not in [row.name for row in brief.rows]


def test_an_open_alarm_never_has_a_row_that_is_ok():
    brief = briefing(measured(Kind.UNCONNECTABLE, NOWHERE))
    assert (brief.rows[0].name, brief.rows[0].state) == ("connect", RowState.FAILING)


def test_clients_that_are_all_disconnected_do_not_point_to_a_shared_service():
    record = measured(Kind.REJECTED, EVERYWHERE, ALL_REFUSED, failing(Kind.DETACHED, 3, 3))
    assert briefing(record).advice == Advice(Remedy.CHECK_SERVERS)


def test_nodes_that_have_all_dropped_their_connections_are_no_place():
    lost = {"lost_nodes": (LostNode("n1", ONSET), LostNode("n2", ONSET))}
    rows = [failing(Kind.DETACHED, 2, 2, alarm=RowAlarm.OWN)]
    brief = briefing(measured(Kind.DETACHED, NOWHERE, *rows, builds="--", results=lost, topology=BALANCED))
    assert (brief.where, brief.advice) == ("", Advice(Remedy.CHECK_SERVERS))


def test_no_other_path_works_if_only_the_outsiders_have_kept_their_sessions():
    members = tuple(Rule(((("receiver", f"at-{node}"),),), Rate(9, 9), (), (node,)) for node in ("n1", "n2"))
    row = failing(Kind.DETACHED, 2, 2, alarm=RowAlarm.OWN, node_pairs=(("n1", "n1"), ("n2", "n2")))
    brief = briefing(measured(Kind.DETACHED, Scope(members, Rate(0, 18)), row))
    assert (brief.where, brief.advice) == ("Where: at n1 and n2.", Advice(Remedy.CHECK_SERVERS))


def test_a_row_does_not_quote_the_error_of_another():
    rows = failing(Kind.DETACHED, 1, 9, alarm=RowAlarm.OWN), failing(Kind.UNDELIVERED, 41, 98)
    brief = briefing(measured(Kind.DETACHED, NOWHERE, *rows, reason="no pong"))
    assert (brief.leading, brief.rows[2].text) == ("connect", "41 of 98 missing")


def test_a_node_that_refuses_logins_is_not_down_and_the_secret_is_not_blamed():
    refused = failing(Kind.DETACHED, 1, 3, ErrorCode(ErrorClass.LOGIN), RowAlarm.OWN)
    outages = (Outage("us", ("n2",), 3, False),)
    brief = briefing(measured(Kind.DETACHED, NOWHERE, refused, builds="1-1", outages=outages))
    assert brief.where == "Where: n2 refuses logins. n1 and n3 work."
    assert brief.advice == Advice(Remedy.TRY_OTHER_ACCOUNT, ("n2",))


def test_no_function_has_the_name_of_another_row():
    brief = briefing(measured(Kind.UNDELIVERED, NOWHERE, function="history"))
    assert [row.name for row in brief.rows[-2:]] == ["history", brief.leading] == ["history", "history probe"]


def test_each_action_has_words_and_a_row_of_the_table():
    assert WORDS.keys() == set(Remedy) == {step.action for step in STEPS} - {None}


def test_an_update_states_what_was_added_and_not_what_the_last_message_said():
    def loss(failed: int, *nodes: str) -> Incident:
        rules = tuple(Rule(((("receiver.node", node),),), Rate(9, 9)) for node in nodes)
        row = failing(Kind.UNDELIVERED, failed, 9, alarm=RowAlarm.OWN)
        return measured(Kind.UNDELIVERED, Scope(rules, Rate(0, 9)), row)

    assert update_text(loss(3, "n1"), loss(3, "n1"), has_relapsed=True) == "It fails again."
    spread = update_text(loss(3, "n1"), loss(6, "n1", "n2"), has_relapsed=False)
    assert spread == "Now also: n2."
    moved = update_text(loss(3, "n1"), loss(3, "n2"), has_relapsed=False)
    assert moved == ""
    slow_node, reads = measured(Kind.LATE, NOWHERE, SLOW_NODE), failing(Kind.UNREADABLE, 3, 9)
    wider = update_text(slow_node, measured(Kind.LATE, NOWHERE, SLOW_NODE, reads), has_relapsed=False)
    assert wider == "Now also affected: history."
    beside = measured(Kind.LATE, NOWHERE, SLOW_NODE, replace(reads, alarm=RowAlarm.OTHER))
    assert update_text(slow_node, beside, has_relapsed=False) == ""
    refused = update_text(loss(3), measured(Kind.REJECTED, NOWHERE, ALL_REFUSED), has_relapsed=False)
    assert refused == ""


@pytest.mark.parametrize(
    ("send_share", "round_trip_s", "ending"),
    [
        (None, 0.01, "usually 20 ms"),
        (0.9, 0.01, "mostly in the send"),
        (0.5, 0.5, "in the send and after it"),
        (0.1, 0.01, "mostly after the send"),
        (0.9, 2.9, "mostly in the network's round trip"),
    ],
)
def test_a_slow_row_names_the_part_that_has_grown(send_share, round_trip_s, ending):
    path = PathEvidence(PathFinding.SLOW, ("eu",), round_trip_s=round_trip_s, usual_round_trip_s=0.01)
    record = measured(Kind.LATE, NOWHERE, replace(SLOW_NODE, send_share=send_share), path=path)
    assert briefing(record).rows[2].text.endswith(ending)


@pytest.mark.parametrize("finding", PathFinding)
def test_the_default_name_of_a_region_is_in_no_sentence(finding):
    record = measured(Kind.LATE, NOWHERE, SLOW_NODE, path=PathEvidence(finding, (DEFAULT_REGION,)))
    assert f" {DEFAULT_REGION}" not in briefing(record).text


def test_no_path_is_said_to_work_on_which_the_leading_row_fails():
    from_n3 = Scope((Rule(((("sender.node", "n3"),),), Rate(9, 9)),), Rate(0, 18))

    def place(*pairs: tuple[str, str]):
        row = replace(SLOW_NODE, node_pairs=(("n3", "n1"), *pairs))
        return briefing(measured(Kind.LATE, from_n3, row)).place

    assert place().others_work
    assert not place(("n1", "n2")).others_work
    assert not place(("n1", "n3")).others_work


def test_an_alarm_for_a_row_that_the_last_alert_has_shown_is_no_news():
    sent, _, _ = CASES["an expired certificate after a deploy"]
    now = replace(sent, kind=Kind.UNCONNECTABLE, also=(Kind.UNREADABLE,), pattern=Pattern(Form.NEW_REFUSED))
    assert news_between(claim_of(sent), claim_of(now)) == {}
    assert news_between(claim_of(sent), claim_of(replace(now, also=(Kind.REJECTED,))))


def test_a_failure_that_may_have_begun_before_its_first_test_has_a_least_duration():
    record = measured(Kind.LATE, NOWHERE, SLOW_NODE, resolved_wall=ONSET + 60, may_be_older=True)
    assert "or earlier, for at least" in briefing(record).headline


def test_a_headline_has_the_times_of_the_incident_and_each_symptom_its_own():
    episodes = (
        Episode(Kind.UNCONNECTABLE, ONSET, ONSET + 129, False),
        Episode(Kind.REJECTED, ONSET + 30, ONSET + 92, False),
    )
    rows = failing(Kind.UNCONNECTABLE, 9, 27, alarm=RowAlarm.OWN), replace(ALL_REFUSED, is_steady=True)
    times = {"last_failure_wall": ONSET + 129, "resolved_wall": ONSET + 250}
    record = measured(Kind.UNCONNECTABLE, NOWHERE, *rows, also=(Kind.REJECTED,), episodes=episodes, **times)
    end = briefing(record).shortened()
    begin, first, last = (time_text(ONSET + after_s, 0.0) for after_s in (0, 30, 92))
    assert f"new connections failed, from {begin} for 2 min 9 s" in end.headline
    assert f"; 100% of sends failed (refused by the chat) from {first} to {last}." in end.ending
    assert f"from {begin} to {time_text(ONSET + 129, 0.0)} or later; " in end.ending  # it is seldom tested


def test_a_symptom_of_one_moment_has_one_time_and_no_share():
    episodes = (
        Episode(Kind.REJECTED, ONSET, ONSET + 90, False),
        Episode(Kind.UNDELIVERED, ONSET + 90, ONSET + 90, False),
    )
    rows = ALL_REFUSED, failing(Kind.UNDELIVERED, 6, 9)
    record = measured(Kind.REJECTED, NOWHERE, *rows, episodes=episodes, resolved_wall=ONSET + 250)
    assert f"; messages did not arrive at {time_text(ONSET + 90, 0.0)}." in briefing(record).ending


@pytest.mark.parametrize(("failed", "nodes"), [(8, ("n3",)), (24, ())])
def test_no_node_is_named_once_all_new_connections_fail(failed, nodes):
    at_n3 = Scope((Rule(((("receiver.node", "n3"),),), Rate(9, 9)),), Rate(0, 18))
    row = failing(Kind.UNCONNECTABLE, failed, 24, alarm=RowAlarm.OWN)
    assert incident_place(measured(Kind.UNCONNECTABLE, at_n3, row, topology=BALANCED)).nodes == nodes


def test_a_fault_that_turns_into_another_keeps_its_begin():
    episodes = (
        Episode(Kind.LATE, ONSET, ONSET + 600, False),
        Episode(Kind.REJECTED, ONSET + 600, ONSET + 630, True),
    )
    brief = briefing(measured(Kind.REJECTED, NOWHERE, ALL_REFUSED, episodes=episodes))
    begin, turn = time_text(ONSET, 0.0), time_text(ONSET + 600, 0.0)
    assert brief.headline.endswith(f"sends fail (refused by the chat), as part of an incident since {begin}")
    assert (
        brief.ending
        == f"In order: messages were slow or late from {begin} to {turn}; sends fail since {turn}."
    )


@pytest.mark.parametrize("has_paused", [False, True])
@pytest.mark.parametrize(
    ("shards", "down_after_s", "is_part"), [(("us",), 3, False), (("us",), 60, True), (("eu", "us"), 3, True)]
)
def test_an_outage_has_the_begin_of_the_incident_only_if_it_began_then(
    shards, down_after_s, is_part, has_paused
):
    episodes = (
        Episode(Kind.DETACHED, ONSET, ONSET + down_after_s, False),
        Episode(Kind.DETACHED, ONSET + down_after_s, ONSET + 90, True, down_shards=shards),
    )
    outages = tuple(Outage(shard, ("n1",), 1, is_total=True) for shard in shards)
    times = {"episodes": episodes, "last_failure_wall": ONSET + 90, "has_paused": has_paused}
    brief = briefing(measured(Kind.DETACHED, NOWHERE, shards=shards, outages=outages, **times))
    assert " down" in brief.headline
    assert ("as part of an incident" in brief.headline) == is_part
    assert ("connect to at least one shard" in brief.ending) == (len(shards) > 1)


def test_a_few_failures_of_another_kind_do_not_take_the_title():
    few = failing(Kind.UNCONNECTABLE, 1, 2)
    assert "messages are slow" in briefing(measured(Kind.LATE, NOWHERE, SLOW_NODE, few)).headline
    kinds = (Kind.UNDELIVERED, 12), (Kind.DUPLICATED, 30)
    mixed = replace(failing(Kind.UNDELIVERED, 42, 100, alarm=RowAlarm.OWN), kinds=kinds)
    assert (
        "30% of messages arrive more than once"
        in briefing(measured(Kind.DUPLICATED, NOWHERE, mixed)).headline
    )


def test_an_open_incident_states_no_doubt_and_no_advice_about_a_node_that_is_gone():
    at_n2 = Scope((Rule(((("receiver.node", "n2"),),), Rate(9, 9)),), Rate(0, 18))
    record = measured(Kind.UNDELIVERED, at_n2, failing(Kind.UNDELIVERED, 9, 27, alarm=RowAlarm.OWN))
    assert "n2" in briefing(record).next_step
    gone = replace(record, unreached_nodes=("n2",))
    searching = replace(gone, has_paused=True, unobserved=Unobserved.MOVED)
    assert [briefing(state).advice for state in (gone, searching)] == [Advice(Remedy.READ_CHAT_LOGS), None]
    assert "may still go on" not in briefing(searching).text
    assert "may still go on" in briefing(replace(searching, resolved_wall=ONSET + 900)).headline


def test_a_node_that_is_down_is_not_named_a_second_time():
    rules = tuple(Rule(((("receiver.node", node),),), Rate(9, 9)) for node in ("n2", "n3"))
    row, down = failing(Kind.DETACHED, 2, 3, alarm=RowAlarm.OWN), (Outage("us", ("n3",), 3, False),)
    record = measured(Kind.DETACHED, Scope(rules, Rate(0, 9)), row, outages=down)
    assert "Where: n3 is down. Also at n2." in briefing(record).text


@pytest.mark.parametrize(
    ("paged", "missing", "is_news"),
    [((18, 100), 17, False), ((18, 100), 33, True), ((1, 6), 33, False), ((1, 6), 66, True)],
)
def test_a_higher_peak_is_news_only_if_the_headline_differs(paged, missing, is_news):
    def claim(missing: int, tests: int, worst: int):
        row = failing(Kind.UNDELIVERED, missing, tests, alarm=RowAlarm.OWN)
        rate = Rate(worst, 100)
        return claim_of(measured(Kind.UNDELIVERED, NOWHERE, row, worst=rate, deliveries=rate))

    assert bool(news_between(claim(*paged, 18), claim(missing, 100, 33))) is is_news


@pytest.mark.parametrize("also", [(), (Kind.UNREADABLE,)])
@pytest.mark.parametrize(("node", "others_work"), [("n2", True), ("n1", False)])
def test_other_paths_work_only_if_the_failed_reads_are_at_the_failing_node(node, others_work, also):
    at_n2 = Scope((Rule(((("sender.node", "n2"),),), Rate(9, 9)),), Rate(0, 18))
    sends = failing(Kind.REJECTED, 9, 27, alarm=RowAlarm.OWN)
    reads = failing(Kind.UNREADABLE, 1, 3, node_pairs=((node, node),))
    assert briefing(measured(Kind.REJECTED, at_n2, sends, reads, also=also)).place.others_work is others_work


def test_late_and_missing_messages_are_one_share():
    kinds = ((Kind.LATE, 24), (Kind.UNDELIVERED, 12))
    row = failing(Kind.LATE, 36, 108, alarm=RowAlarm.OWN, kinds=kinds)
    assert "33% of messages do not arrive in time" in briefing(measured(Kind.LATE, NOWHERE, row)).headline


@pytest.mark.parametrize(("alarm", "share"), [(RowAlarm.OWN, "17%"), (RowAlarm.NONE, "100%")])
def test_the_share_of_lost_messages_is_that_of_the_missing_ones_only_if_these_were_looked_up(alarm, share):
    stored = Rate(1, 1) if alarm is RowAlarm.OWN else Rate(0, 0)
    record = measured(Kind.LOST, EVERYWHERE, failing(Kind.UNDELIVERED, 1, 6, alarm=alarm), stored=stored)
    assert f"{share} of messages are accepted and then lost" in briefing(record).headline


@pytest.mark.parametrize("end", ENDS)
def test_the_name_of_a_test_client_is_no_place(end):
    scope = Scope((Rule((((end, "door-1"),),), Rate(9, 9)),), Rate(0, 18))
    record = measured(Kind.LATE, scope, replace(SLOW_NODE, node=None), topology=BALANCED)
    assert briefing(record).where == "Where: on only some connections."


def test_a_frozen_node_stays_named_when_only_new_connections_still_fail():
    lost = {"lost_nodes": (LostNode("n2", ONSET + 6, is_silent=True),)}
    row = failing(Kind.UNCONNECTABLE, 5, 15, ErrorCode(ErrorClass.TIMEOUT), RowAlarm.OWN)
    record = measured(Kind.UNCONNECTABLE, NOWHERE, row, builds="1-1", results=lost, topology=BALANCED)
    assert briefing(record).where.startswith("Where: n2 had stopped answering by ")
    assert briefing(record).place.working == ("n1", "n3")


@pytest.mark.parametrize(
    ("lost", "where"),
    [
        (("n2", "n3"), "Where: n2 and n3 dropped their connections at "),
        (("n3",), "Where: at n3."),
        (("n1", "n2"), "Where: at n3."),
    ],
)
def test_one_of_several_lost_nodes_is_not_blamed_alone(lost, where):
    at_n3 = Scope((Rule(((("receiver.node", "n3"),),), Rate(2, 2)),), Rate(0, 18))
    results = {"lost_nodes": tuple(LostNode(name, ONSET + 6, is_silent=False) for name in lost)}
    row = failing(Kind.DETACHED, 2, 7, ErrorCode(ErrorClass.TIMEOUT), RowAlarm.OWN)
    record = measured(Kind.DETACHED, at_n3, row, builds="1-1", results=results, topology=BALANCED)
    assert briefing(record).where.startswith(where)


@pytest.mark.parametrize(
    ("node", "action"), [(CommonNode("n3", False, False), Remedy.TAKE_OUT), (None, Remedy.READ_LOGS)]
)
def test_a_node_is_taken_out_only_while_the_latest_failed_attempts_are_all_there(node, action):
    at_n3 = Scope((Rule(((("receiver.node", "n3"),),), Rate(9, 9)),), Rate(0, 18))
    row = failing(Kind.UNCONNECTABLE, 14, 27, alarm=RowAlarm.OWN, node=node)
    assert briefing(measured(Kind.UNCONNECTABLE, at_n3, row, topology=BALANCED)).advice.action is action


def test_a_row_is_ok_only_where_tested_while_a_node_has_had_no_client():
    row = failing(Kind.UNCONNECTABLE, 1, 1, alarm=RowAlarm.OWN, node_pairs=(("n2", "n2"),), is_partial=True)
    results = {"untested_nodes": ("n2",)}
    brief = briefing(measured(Kind.UNCONNECTABLE, NOWHERE, row, builds="1-1", results=results))
    assert brief.headline.startswith("us: new connections fail")
    assert brief.rows[1].text == "ok where tested, 20 ms"


def deaf_n2(*rows: ResultRow, odds=1e6, **changes) -> Incident:
    basis = Basis(Method.RATES, Rate(30, 30), Rate(0, 60), odds, Doubt.ONE_ACCOUNT)
    rule = Rule(((("receiver.node", "n2"),),), Rate(30, 30), receiver_nodes=("n2",), basis=basis)
    missing = failing(Kind.UNDELIVERED, 30, 90, alarm=RowAlarm.OWN)
    return measured(Kind.UNDELIVERED, Scope((rule,), Rate(0, 60)), missing, *rows, **changes)


def reads_at(node: str, code: ErrorCode, alarm=RowAlarm.OWN) -> ResultRow:
    return failing(Kind.UNREADABLE, 1, 3, code, alarm, node_pairs=((node, node),))


@pytest.mark.parametrize(
    ("failure", "doubt"),
    [
        (deaf_n2(), Doubt.ONE_ACCOUNT),
        (deaf_n2(reads_at("n2", ErrorCode(ErrorClass.HTTP_STATUS, 403))), Doubt.ONE_ACCOUNT),
        (deaf_n2(reads_at("n2", BAD_GATEWAY, RowAlarm.NONE)), Doubt.ONE_ACCOUNT),
        (deaf_n2(reads_at("n1", BAD_GATEWAY)), Doubt.ONE_ACCOUNT),
        (deaf_n2(cleared_nodes=("n1",)), Doubt.ONE_ACCOUNT),
        (deaf_n2(reads_at("n2", BAD_GATEWAY), odds=9.0), Doubt.CHANCE),
        (deaf_n2(reads_at("n2", BAD_GATEWAY)), None),
        (deaf_n2(cleared_nodes=("n2",)), None),
    ],
)
def test_a_deaf_node_is_taken_out_once_its_account_cannot_explain_it(failure, doubt):
    assert incident_place(failure).doubt is doubt
    assert (briefing(failure).advice.action is Remedy.TAKE_OUT) is (doubt is None)
