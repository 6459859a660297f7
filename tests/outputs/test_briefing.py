"""The words for a person on call.

The texts are in tests/golden/briefings.txt; the other tests check what holds for any wording.
"""

import re
from itertools import pairwise

import pytest
from msgspec.structs import replace

from canary.events import (
    Activity,
    Basis,
    Deploy,
    Doubt,
    Episode,
    ErrorClass,
    ErrorCode,
    FailingUsers,
    Form,
    FunctionPart,
    Incident,
    Kind,
    Method,
    NodeChange,
    NodeCoverage,
    NodeEvent,
    NodeRollout,
    Outage,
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
from canary.functions import FUNCTIONS
from canary.judge.place.suspects import explanations, is_down
from canary.outputs.briefing import (
    Briefing,
    briefing,
    briefing_gist,
    short_headline,
    spot_briefing,
    symptom_text,
)
from canary.outputs.briefing.advice import Advice, Remedy
from canary.outputs.briefing.rows import Lookups
from tests.outputs.records import incident
from tests.support.golden import assert_golden

ONSET = incident().onset_wall
NODES = ("us-1", "us-2", "us-3")
NOTHING, ALL = Rate(0, 0), Rate(16, 16)


def scope(*conditions: str, senders=(), receivers=(), inside=ALL) -> Scope:
    conjunctions = tuple(tuple(tuple(one.split("=")) for one in words.split()) for words in conditions)
    return Scope((Rule(conjunctions, inside, senders, receivers),), Rate(0, 56))


def deploy(node: str, before_s: float, build: str = "b2") -> Deploy:
    return Deploy("us", node, build, "b1", ONSET - before_s)


def failure(where: Scope, kind: Kind = Kind.UNDELIVERED, **changes) -> Incident:
    lookups = {} if kind is Kind.UNDELIVERED else {"stored": NOTHING, "replayed": NOTHING}
    end = {"last_failure_wall": changes.get("resolved_wall")}
    return replace(incident(), kind=kind, shards=("us",), scope=where, **lookups | end | changes)


FAN_OUT = scope(
    "sender.build=b2 same_node=no",
    "sender.build=b2 receiver.build=b1",
    "sender.node=us-2 same_build=no",
    "sender=us-at-us-2 same_node=no",
    senders=("us-2",),
    receivers=("us-1", "us-3"),
)


EVERYWHERE, ONE_NODE = scope(""), scope("receiver.node=us-2")
ALL_DOWN = (Outage("us", NODES, 3, True),)
FIVE_NODES = tuple(f"us-{number}" for number in range(1, 6))
ROLLOUT = deploy("us-1", 200), deploy("us-2", 100), deploy("us-3", 50)
LONG_ERROR = (
    "http://127.2.0.2:8800/connect refused the test client: "
    'HTTP 401, code 40: Connect failed with error: "token is expired"'
)
FEDERATED, REMOTE_ROOMS = Topology(is_federated=True), Topology(rooms_server="rooms.example")
A_TO_B = scope("sender.node=a same_node=no", senders=("a",), receivers=("b",))
BOTH_WAYS = scope("same_node=no", senders=("a", "b"), receivers=("a", "b"))
FOUND = Rate(0, 4)

SLOW_THEN_DOWN = (
    Episode(Kind.LATE, ONSET, ONSET + 40, False),
    Episode(Kind.DETACHED, ONSET + 40, ONSET + 75, False, down_shards=("us",)),
)

SPLIT = Pattern(Form.SPLIT, (("us-2",), ("us-1", "us-3")))
TWO_STORES = Pattern(Form.SPLIT, ((), ()), is_history_incomplete=True)

INCIDENTS = {
    "one address: a deploy": failure(EVERYWHERE, topology=Topology(is_balanced=True), deploys=ROLLOUT),
    "one address: all clients": failure(EVERYWHERE, topology=Topology(is_balanced=True), deploys=()),
    "one address: a node is cut off": failure(ONE_NODE, pattern=SPLIT, deploys=()),
    "one address: two groups with two stores": failure(EVERYWHERE, pattern=TWO_STORES, deploys=()),
    "one address: old sessions are deaf": failure(EVERYWHERE, pattern=Pattern(Form.OLD_DEAF), deploys=()),
    "one address: new sessions are deaf": failure(EVERYWHERE, pattern=Pattern(Form.NEW_DEAF), deploys=()),
    "one address: full": failure(EVERYWHERE, Kind.UNREADABLE, pattern=Pattern(Form.NEW_REFUSED), deploys=()),
    "locked out": failure(EVERYWHERE, Kind.DETACHED, outages=ALL_DOWN, reason="HTTP 429", deploys=()),
    "past: an outage after a slowdown": failure(
        EVERYWHERE,
        Kind.LATE,
        also=(Kind.DETACHED,),
        episodes=SLOW_THEN_DOWN,
        deliveries=Rate(18, 36),
        resolved_wall=ONSET + 75,
    ),
    "past: its end is in doubt": failure(ONE_NODE, has_paused=True, last_failure_wall=ONSET + 20),
    "past: the test client may have moved": failure(
        scope("receiver=door-2"), Kind.DETACHED, resolved_wall=ONSET + 75, unobserved=Unobserved.MOVED
    ),
    "past: the agent has closed the failing sessions": failure(
        scope("session=old"), resolved_wall=ONSET + 75, unobserved=Unobserved.RESTARTED
    ),
    "two test users behind one address": failure(
        Scope((*scope("receiver=door-2").rules, *scope("receiver=door-1").rules), NOTHING), Kind.DETACHED
    ),
    "two nodes in turn": failure(
        Scope((*scope("receiver.node=us-3", inside=Rate(8, 16)).rules, *ONE_NODE.rules), NOTHING),
        Kind.DETACHED,
        resolved_wall=ONSET + 75,
    ),
    "one node is down, and the others fail too": failure(
        Scope((), NOTHING),
        Kind.UNACKED,
        outages=(Outage("us", ("us-1",), 3, False),),
        current=ALL,
        deploys=(),
    ),
    "past: an account is no longer tested": failure(
        scope("user=u7"), users=FailingUsers(("u7",), 24, untested=("u7",)), resolved_wall=ONSET + 75
    ),
    "age: all connections": failure(
        EVERYWHERE, Kind.DETACHED, session_age_s=30.2, outages=ALL_DOWN, deploys=()
    ),
    "age: beside missing messages": failure(EVERYWHERE, session_age_s=300.0, resolved_wall=ONSET + 75),
    "pods: one has left": failure(ONE_NODE, left_nodes=("us-2",), resolved_wall=ONSET + 75),
    "too few nodes": failure(
        Scope((), NOTHING), Kind.UNCONNECTABLE, coverage=NodeCoverage("us", ("us-2",), 3), is_ticket=True
    ),
    "pods: one keeps crashing": failure(
        Scope((), NOTHING), Kind.DETACHED, restarting=("us-2",), is_ticket=True
    ),
    "federation: one direction": failure(A_TO_B, topology=FEDERATED, stored=FOUND, stranded=4),
    "federation: resolved": failure(
        A_TO_B, topology=FEDERATED, stored=FOUND, stranded=3, resolved_wall=ONSET + 75
    ),
    "federation: both directions, late": failure(BOTH_WAYS, Kind.LATE, topology=FEDERATED),
    "federation: the receiver's homeserver has them": failure(A_TO_B, topology=FEDERATED, stored=FOUND),
    "federation: no place yet": failure(Scope((), NOTHING), topology=FEDERATED, stored=NOTHING),
    "federation: a homeserver is down": failure(
        ONE_NODE, Kind.DETACHED, topology=FEDERATED, outages=(Outage("us", ("us-2",), 3, False),)
    ),
    "remote rooms: nothing arrives": failure(EVERYWHERE, topology=REMOTE_ROOMS, stored=NOTHING),
    "remote rooms: refused": failure(EVERYWHERE, Kind.REJECTED, topology=REMOTE_ROOMS),
    "remote rooms: the own server is down": failure(
        EVERYWHERE, Kind.DETACHED, topology=REMOTE_ROOMS, outages=ALL_DOWN
    ),
    "build: after a deploy": failure(FAN_OUT, current=Rate(8, 36), deploys=(deploy("us-2", 1),)),
    "build: resolved": failure(FAN_OUT, deliveries=Rate(8, 36), resolved_wall=ONSET + 75),
    "build: on all nodes": failure(EVERYWHERE, deploys=ROLLOUT),
    "build: works on other nodes": failure(ONE_NODE, deploys=ROLLOUT),
    "build: on five nodes": failure(scope("sender.build=b2", senders=FIVE_NODES)),
    "down: a shard of three nodes": failure(
        EVERYWHERE, Kind.DETACHED, outages=ALL_DOWN, also=(Kind.UNACKED,)
    ),
    "down: a shard of one node": failure(
        EVERYWHERE, Kind.DETACHED, outages=(Outage("us", NODES[:1], 1, True),)
    ),
    "down: a shard of five nodes": failure(
        EVERYWHERE, Kind.DETACHED, outages=(Outage("us", FIVE_NODES, 5, True),)
    ),
    "down: a shard without names of nodes": failure(
        EVERYWHERE, Kind.DETACHED, outages=(Outage("us", (), 0, True),)
    ),
    "down: one node": failure(
        ONE_NODE, Kind.DETACHED, outages=(Outage("us", ("us-2",), 3, False),), deliveries=Rate(5, 9)
    ),
    "down: as seen from one region": failure(
        scope("receiver.region=eu shard=us", "shard=us"), Kind.DETACHED, outages=ALL_DOWN
    ),
    "effect: no lookup yet": failure(FAN_OUT, stored=NOTHING),
    "effect: not all are stored": failure(FAN_OUT, stored=Rate(1, 4)),
    "effect: still searched": failure(FAN_OUT, stored=Rate(0, 4), unfound=2),
    "effect: a long error": failure(EVERYWHERE, Kind.DETACHED, reason=LONG_ERROR),
    "effect: other kinds, in maintenance": failure(
        EVERYWHERE, also=(Kind.LATE, Kind.STALE), maintenance="new disks"
    ),
    "scope: unknown": failure(Scope((), NOTHING)),
    "scope: a part of one node": failure(scope("receiver.node=us-2", inside=Rate(5, 100))),
    "scope: between nodes": failure(scope("same_node=no")),
    "scope: large messages": failure(scope("size=large")),
    "scope: some channels": failure(scope("channel=a,b")),
    "scope: one user": failure(scope("receiver=bob")),
    "scope: an unnamed build": failure(scope("receiver.build=unknown")),
    "scope: two explanations": failure(scope("size=large", "sender.node=us-2")),
    "scope: other regions": failure(scope("shard=us same_region=no"), Kind.LATE),
    "scope: a link that is cut both ways": replace(
        failure(
            Scope(
                scope("receiver.region=eu shard=us").rules + scope("receiver.region=us shard=eu").rules,
                NOTHING,
            ),
            Kind.DETACHED,
        ),
        shards=("eu", "us"),
    ),
    "scope: a build that is gone, without a known deploy": failure(
        scope("sender.build=b2", senders=("us-1",)), withdrawn_builds=("b2",)
    ),
    "scope: two faults on two shards": replace(
        failure(Scope(ONE_NODE.rules + FAN_OUT.rules, NOTHING)), shards=("eu", "us")
    ),
    "function: at one node": failure(ONE_NODE, function="typing"),
    "function: between nodes": failure(scope("same_node=no"), function="edit"),
    "function: from one node to the others": failure(scope("sender.node=a same_node=no"), function="edit"),
    "function: from one node": failure(scope("sender.node=a"), function="push"),
    "function: on one build": failure(FAN_OUT, function="reaction"),
    "function: a part is refused": failure(
        scope("sender.node=a", inside=Rate(3, 6)), Kind.REJECTED, function="login"
    ),
    "function: a leak": failure(ONE_NODE, Kind.MISDELIVERED, function="member_removed"),
    "function: not measured": failure(EVERYWHERE, Kind.UNMEASURED, function="edit"),
    "function: of a later version": failure(EVERYWHERE, function="polls"),
}


def whole(*briefings: Briefing) -> str:
    return "\n\n".join("\n  ".join([brief.headline, *brief.lines]) for brief in briefings)


@pytest.mark.parametrize("name", INCIDENTS)
def test_the_text_of_an_incident(name):
    assert_golden("briefings", name, whole(briefing(INCIDENTS[name])))


@pytest.mark.parametrize("kind", Kind)
def test_the_text_of_a_kind_of_failure(kind):
    everywhere = failure(EVERYWHERE, kind, deliveries=Rate(1, 3), current=Rate(1, 3))
    resolved = failure(ONE_NODE, kind, resolved_wall=ONSET + 60)
    assert_golden("briefings", f"kind: {kind.value}", whole(briefing(everywhere), briefing(resolved)))


def test_the_words_of_each_function():
    lines = []
    for function in FUNCTIONS:
        symptoms = [symptom_text(kind, function=function) for kind in (Kind.UNDELIVERED, Kind.CORRUPTED)]
        next_step = briefing(failure(EVERYWHERE, function=function)).next_step
        lines.append(f"{function}: {' | '.join(symptoms)} | {next_step}")
    assert_golden("briefings", "words of each function", "\n".join(lines))


def test_a_shard_that_only_one_region_tests_is_not_called_down():
    assert is_down(INCIDENTS["down: a shard of three nodes"])
    assert not is_down(INCIDENTS["down: one node"])
    assert not is_down(INCIDENTS["down: as seen from one region"])


def test_a_build_and_its_node_are_one_explanation():
    assert len(explanations(FAN_OUT.rules[0])) == 1
    assert len(explanations(scope("size=large", "sender.node=us-2").rules[0])) == 2


def test_a_new_build_that_works_on_other_nodes_is_mentioned_but_not_blamed():
    cleared = INCIDENTS["build: works on other nodes"]
    assert "b2" in briefing(cleared).changed
    assert briefing(cleared).advice == Advice(Remedy.TAKE_OUT, ("us-2",))
    assert briefing(replace(cleared, scope=FAN_OUT)).advice == Advice(Remedy.ROLL_BACK, ("b2",))


def doubted(where: Scope, doubt: Doubt) -> Scope:
    basis = Basis(Method.RATES, Rate(3, 3), Rate(0, 6), 9.0, doubt)
    return replace(where, rules=tuple(replace(rule, basis=basis) for rule in where.rules))


@pytest.mark.parametrize("deploys", [(), (deploy("us-2", 60),)])
@pytest.mark.parametrize(
    ("doubt", "action"), [(Doubt.CHANCE, Remedy.READ_LOGS), (Doubt.ONE_ACCOUNT, Remedy.TRY_OTHER_ACCOUNT)]
)
def test_production_is_not_changed_for_an_uncertain_place(doubt, action, deploys):
    assert briefing(failure(ONE_NODE, deploys=deploys)).advice.action.changes_production
    brief = briefing(failure(doubted(ONE_NODE, doubt), deploys=deploys))
    assert brief.advice == Advice(action, ("us-2",))
    assert_golden("briefings", f"doubt: {doubt.value}", brief.where)


@pytest.mark.parametrize("doubt", Doubt)
@pytest.mark.parametrize(("node", "is_certain"), [("us-2", True), ("us-1", False)])
def test_a_failure_that_begins_with_a_deploy_on_its_node_is_no_chance(doubt, node, is_certain):
    brief = briefing(failure(doubted(ONE_NODE, doubt), deploys=(deploy(node, 1),)))
    assert (brief.advice == Advice(Remedy.ROLL_BACK, ("b2",))) is is_certain


@pytest.mark.parametrize(
    ("builds", "after_s", "advice"),
    [
        ("b1 b2 b3", (-5, 60), Advice(Remedy.ROLL_BACK, ("b3",), "b1")),
        ("b1 b2 b1", (-60, -5), Advice(Remedy.ROLL_BACK, ("b1",))),
        ("b1 b2 b1", (-5, 60), Advice(Remedy.CHECK_SERVERS)),
    ],
)
def test_a_rollback_neither_leads_to_the_running_build_nor_undoes_a_rollback(builds, after_s, advice):
    steps = zip(pairwise(builds.split()), after_s, strict=True)
    deploys = tuple(Deploy("us", "us-1", build, was, ONSET + wait_s) for (was, build), wait_s in steps)
    down = failure(EVERYWHERE, Kind.DETACHED, outages=ALL_DOWN, deploys=deploys, cleared_builds=("b2",))
    assert briefing(down).advice == advice


@pytest.mark.parametrize("replica_set", ["", "chat-5c6b7f9d84"])
def test_a_rollout_whose_nodes_are_being_replaced_is_not_undone_again(replica_set):
    rollout = NodeRollout((NodeChange("us", "n4", NodeEvent.JOINED, ONSET),), replica_set, ("n4",), True)
    states = rollout, replace(rollout, is_being_undone=True)
    actions = [briefing(failure(EVERYWHERE, deploys=(), rollout=state)).advice.action for state in states]
    assert actions == [Remedy.UNDO_ROLLOUT, Remedy.CHECK_ROLLOUT]
    assert ". If not, " in briefing(failure(EVERYWHERE, deploys=(), rollout=states[1])).next_step


def refusing(code: ErrorCode, receive: RowState = RowState.OK, **changes) -> Incident:
    kinds = ((Kind.UNCONNECTABLE, 9),)
    rows = (
        ResultRow(Activity.CONNECT, RowState.FAILING, 9, 9, kinds=kinds, code=code, alarm=RowAlarm.OWN),
        ResultRow(Activity.RECEIVE, receive, 36, latency_s=0.02),
    )
    measured = (ShardResults("us", rows, rows),)
    return failure(EVERYWHERE, Kind.UNCONNECTABLE, deploys=(), measured=measured, **changes)


@pytest.mark.parametrize(
    ("status", "receive", "names_key"),
    [(503, RowState.OK, True), (400, RowState.OK, False), (503, RowState.UNTESTED, False)],
)
def test_a_limit_is_suspected_only_if_its_error_fits_and_open_connections_work(status, receive, names_key):
    code = ErrorCode(ErrorClass.HTTP_STATUS, status)
    brief = briefing(refusing(code, receive, limit_code=code, sessions=9))
    assert ("`canaries`" in brief.next_step) is names_key


@pytest.mark.parametrize(("vacant", "text"), [(NOTHING, "ok, 20 ms"), (Rate(1, 3), "ok where tested, 20 ms")])
def test_a_row_is_ok_only_for_the_nodes_that_have_a_test_client(vacant, text):
    assert briefing(refusing(ErrorCode(ErrorClass.TIMEOUT), vacant_nodes=vacant)).rows[1].text == text


def test_the_cause_at_the_end_of_an_error_is_kept():
    assert LONG_ERROR in briefing(INCIDENTS["effect: a long error"]).rows[0].text


def history_rows(brief: Briefing) -> list[tuple[RowState, str]]:
    return [(row.state, row.text) for row in brief.rows if row.name == "history"]


def test_messages_are_called_stored_only_if_lookups_have_found_them():
    lookups = NOTHING, Rate(0, 4), Rate(1, 4)
    rows = [history_rows(briefing(failure(FAN_OUT, stored=stored))) for stored in lookups]
    assert [[state for state, _ in one] for one in rows] == [[], [RowState.OK], [RowState.FAILING]]
    spot_checks = [spot_briefing((), Kind.UNDELIVERED, FAN_OUT, Lookups(stored)) for stored in lookups]
    assert list(map(history_rows, spot_checks)) == rows
    assert history_rows(briefing(failure(FAN_OUT, stored=Rate(0, 3), unfound=1))) == rows[2]


def test_a_short_headline_omits_only_a_single_shard():
    one_shard = failure(ONE_NODE, function="edit")
    assert briefing(one_shard).headline == f"us: {short_headline(one_shard)}"
    two_shards = replace(one_shard, shards=("eu", "us"))
    assert short_headline(two_shards) == briefing(two_shards).headline


@pytest.mark.parametrize(
    ("kind", "before", "after", "is_same"),
    [
        (Kind.UNDELIVERED, {}, {"current": Rate(2, 9)}, True),
        (Kind.UNDELIVERED, {"stored": Rate(1, 4)}, {"stored": Rate(0, 9), "unfound": 3}, True),
        (Kind.UNDELIVERED, {"stored": Rate(0, 4)}, {"stored": Rate(1, 4)}, False),
        (Kind.UNDELIVERED, {"scope": scope("size=large")}, {"scope": scope("size=small")}, False),
        (Kind.UNDELIVERED, {}, {"also": (Kind.REJECTED,)}, False),
        (Kind.REJECTED, {"reason": "5% of quota left"}, {"reason": "0% of quota left"}, True),
    ],
)  # fmt: skip
def test_the_gist_changes_with_everything_but_the_counts(kind, before, after, is_same):
    first, second = (replace(failure(FAN_OUT, kind), **changes) for changes in (before, after))
    assert briefing(first) != briefing(second)
    assert (briefing_gist(first) == briefing_gist(second)) is is_same


@pytest.mark.parametrize("kind", Kind)
@pytest.mark.parametrize("resolved_wall", [None, ONSET + 60])
def test_every_kind_has_plain_words_for_every_scope(kind, resolved_wall):
    for where in (Scope((), NOTHING), scope(""), scope("shard=us"), scope("receiver.node=us-2"), FAN_OUT):
        brief = briefing(failure(where, kind, resolved_wall=resolved_wall, deliveries=Rate(1, 3)))
        assert brief.headline.startswith("us: ")
        assert bool(brief.where) is bool(where.rules)
        assert not (brief.next_step and resolved_wall)
        assert not re.search(r"[\[\]|{}=]|  |heartbeat|inside|reach,|explanation", brief.text)


def of_function(
    function: str, kind: Kind = Kind.UNDELIVERED, where: Scope = EVERYWHERE, **changes
) -> Incident:
    return failure(where, kind, function=function, stored=NOTHING, replayed=NOTHING, **changes)


def joined(*parts: Incident) -> Incident:
    return replace(parts[0], parts=tuple(map(FunctionPart.of, parts)))


def test_the_words_of_slow_partial_and_joined_failures():
    some_users = FailingUsers(("ann", "bob", "eve"), 24)
    incidents = {
        "late events": joined(*(of_function(name, Kind.LATE, late_s=60.0) for name in ("edit", "typing"))),
        "slow reads": of_function("search", Kind.LATE, late_s=8.0),
        "rate limit": of_function("attachment", Kind.REJECTED, is_rate_limited=True, reason="HTTP 429"),
        "two places": joined(of_function("edit"), of_function("search", where=ONE_NODE)),
        "many functions": joined(*map(of_function, list(FUNCTIONS)[3:12])),
        "some users": failure(scope("user=ann,bob,eve"), users=some_users, deploys=()),
        "one deaf user": failure(scope("user=ann"), users=FailingUsers(("ann",), 24, can_send=True)),
    }
    texts = [f"{name}: {briefing(one).text}" for name, one in incidents.items()]
    assert_golden("briefings", "slow, partial and joined", "\n".join(texts))


def test_failing_users_blame_no_node_and_no_build():
    users = FailingUsers(("ann",), 24)
    text = briefing(failure(scope("user=ann"), users=users, deploys=ROLLOUT)).text
    assert not re.search(r"us-\d|b2|roll back", text)


def test_resolved_names_each_failure_of_the_incident():
    rows = (
        ResultRow(Activity.SEND, RowState.FAILING, 10, 2, kinds=((Kind.REJECTED, 2),), alarm=RowAlarm.OWN),
        ResultRow(
            Activity.RECEIVE, RowState.FAILING, 10, 8, kinds=((Kind.UNDELIVERED, 8),), alarm=RowAlarm.OWN
        ),
    )
    failing = failure(
        ONE_NODE, also=(Kind.REJECTED, Kind.DUPLICATED), measured=(ShardResults("us", rows, rows),)
    )
    end = briefing(replace(failing, resolved_wall=ONSET + 60)).shortened()
    assert "80% of messages did not arrive" in end.headline
    assert end.ending == f"Also: up to 20% of sends failed; {symptom_text(Kind.DUPLICATED, is_over=True)}."
    assert briefing(failing).ending == ""
