"""Several faults at once: each cause is one incident with its kind, scope, onset and end, and one cause is
never two.
"""

from collections.abc import Callable
from dataclasses import replace

import pytest
from msgspec import structs

from canary.config import Detection, Heartbeats
from canary.events import (
    UNKNOWN,
    AddressPath,
    Alarm,
    Aspect,
    Attached,
    Canary,
    Change,
    End,
    Incident,
    IncidentId,
    Kind,
    Labels,
    PathMeasured,
    PathState,
    Rate,
    Route,
    Rule,
    Tier,
    Trial,
    Tried,
)
from canary.judge.incident.cause.faults import Fault, FaultPlace, place_of
from canary.judge.incident.cause.rule import TOGETHER_S, have_one_cause, is_within_outages
from canary.judge.incident.diagnosis import Diagnosis
from canary.judge.place.network import Paths
from tests.judge.incident.stories import OFFSET_S, Story
from tests.support.places import (
    alone,
    both_regions_per_node,
    local_fanout,
    only_shard_us,
    own_region_per_node,
    passages,
    rollout,
    said,
)

SHORT = Detection(resolve_hold_s=20)
NOBODY = Rate(0, 0)


def from_node(name: str) -> Callable[[Labels], bool]:
    return lambda labels: labels.sender.node == name


def to_node(name: str) -> Callable[[Labels], bool]:
    return lambda labels: labels.receiver.node == name


def any_of(*faults: Callable[[Labels], bool]) -> Callable[[Labels], float]:
    """Return a loss of all messages that one of the faults affects."""
    return lambda labels: float(any(fault(labels) for fault in faults))


def latest(story: Story) -> list[Incident]:
    """Return the last state of each incident, in the order in which they opened."""
    return list({change.incident.id: change.incident for change in story.changes}.values())


def scopes(story: Story) -> list[frozenset[str]]:
    """Return the conditions of each open incident."""
    found = []
    for incident in latest(story):
        if incident.resolved_wall is None:
            (rule,) = said(incident.scope)
            found.append(min(rule, key=sorted))
    return found


def opened(story: Story) -> int:
    return [change.change for change in story.changes].count(Change.OPENED)


# --- faults at once -----------------------------------------------------------------------------------------


def two_silences(paths: Paths | None = None) -> Story:
    """Simulate ten good seconds, then a node whose messages reach no client and another whose clients receive
    no messages.
    """
    story = Story(own_region_per_node(), detection=SHORT, paths=paths)
    story.play(10)
    story.loss = any_of(from_node("us-0"), to_node("us-2"))
    story.play(7)
    story.page("us", onset_at=10)
    story.play(6)
    return story


def test_two_silences_in_one_shard_are_two_incidents() -> None:
    story = two_silences()
    assert opened(story) == 2
    assert set(scopes(story)) == {frozenset({"sender.node=us-0"}), frozenset({"receiver.node=us-2"})}
    for incident in latest(story):
        assert (incident.kind, incident.also, incident.shards) == (Kind.UNDELIVERED, (), ("us",))
        assert incident.onset_wall == OFFSET_S + 10
        assert incident.scope.rules[0].inside.share == 1.0
        assert incident.scope.outside.missed == 0


@pytest.mark.parametrize(("resent", "incidents"), [(2, 2), (25, 1)])
def test_two_silences_on_a_path_with_heavy_loss_are_one_incident(resent: int, incidents: int) -> None:
    paths = Paths()
    paths.observe(PathMeasured("us", 10, (AddressPath("", PathState.WORKING, packets=100, resent=resent),)))
    assert opened(two_silences(paths)) == incidents


def test_each_of_two_incidents_ends_with_its_own_fault() -> None:
    story = two_silences()
    story.loss = any_of(to_node("us-2"))
    story.play(40, evaluate_every=5)
    (left,) = scopes(story)
    assert left == frozenset({"receiver.node=us-2"})
    assert story.incidents.paging == {"us": {Kind.UNDELIVERED}}
    story.loss = any_of()
    story.play(40, evaluate_every=5)
    assert scopes(story) == []
    assert story.incidents.paging == {}
    assert opened(story) == 2


def test_a_fault_that_returns_while_another_lasts_has_a_new_incident() -> None:
    story = two_silences()
    story.loss = any_of(to_node("us-2"))
    story.play(40, evaluate_every=5)
    story.loss = any_of(from_node("us-0"), to_node("us-2"))
    began_at = story.now
    story.play(12)
    assert opened(story) == 3
    assert len(set(scopes(story))) == 2
    assert latest(story)[-1].onset_wall == OFFSET_S + began_at


@pytest.mark.slow
def test_a_second_fault_is_found_and_dated_long_after_the_first() -> None:
    story = Story(detection=SHORT)
    story.loss = any_of(from_node("us-0"))
    story.play(6)
    story.page("us", onset_at=0)
    story.play(240)
    story.loss = any_of(from_node("us-0"), to_node("us-2"))
    story.play(10)
    first, second = latest(story)
    assert (first.onset_wall, second.onset_wall) == (OFFSET_S, OFFSET_S + 246)
    assert said(second.scope) == [{frozenset({"receiver.node=us-2"})}]
    assert second.scope.rules[0].inside.share == 1.0


def test_three_faults_in_two_shards_are_three_incidents() -> None:
    story = Story(tries={Aspect.ARRIVAL: lambda labels: Kind.DUPLICATED if to_node("sg-1")(labels) else None})
    story.loss = any_of(from_node("us-0"), to_node("us-2"))
    story.play(4)
    story.page("sg", onset_at=0, kind=Kind.DUPLICATED)
    story.play(3)
    story.page("us", onset_at=0)
    story.play(8)
    assert opened(story) == 3
    assert sorted((one.kind.value, *one.shards) for one in latest(story)) == [
        ("duplicated", "sg"),
        ("undelivered", "us"),
        ("undelivered", "us"),
    ]
    assert frozenset({"receiver.node=sg-1"}) in scopes(story)


def test_another_kind_at_another_node_of_the_shard_has_an_incident_of_its_own() -> None:
    story = Story(tries={Aspect.ARRIVAL: lambda labels: Kind.CORRUPTED if to_node("us-2")(labels) else None})
    story.loss = any_of(from_node("us-0"))
    story.play(7)
    story.page("us", onset_at=0)
    story.page("us", onset_at=0, kind=Kind.CORRUPTED)
    story.play(8)
    silence, altered = latest(story)
    assert (silence.kind, silence.also) == (Kind.UNDELIVERED, ())
    assert (altered.kind, altered.also) == (Kind.CORRUPTED, ())
    assert said(altered.scope) == [{frozenset({"receiver.node=us-2"})}]


def test_a_graver_fault_elsewhere_never_changes_the_kind_of_an_incident() -> None:
    story = Story(tries={Aspect.ARRIVAL: lambda labels: Kind.DUPLICATED if to_node("us-2")(labels) else None})
    story.play(5)
    story.page("us", onset_at=0, kind=Kind.DUPLICATED)
    name = story.incident.id
    story.loss = any_of(from_node("us-0"))
    story.play(7)
    story.page("us", onset_at=5)
    story.play(8)
    assert {one.incident.kind for one in story.changes if one.incident.id == name} == {Kind.DUPLICATED}
    assert latest(story)[-1].kind is Kind.UNDELIVERED


def refusing(node: str) -> Callable[[Labels], Kind | None]:
    return lambda labels: Kind.REJECTED if labels.sender.node == node else None


def test_a_later_fault_at_another_node_opens_its_incident_at_its_alarm() -> None:
    story = Story(only_shard_us())
    story.loss = any_of(to_node("us-0"))
    story.play(6)
    story.page("us", onset_at=0)
    story.play(34, evaluate_every=17)
    story.tries[Aspect.SEND] = refusing("us-2")
    story.play(4)
    assert story.page("us", onset_at=40, kind=Kind.REJECTED).change is Change.OPENED
    assert [one.kinds for one in latest(story)] == [{Kind.UNDELIVERED}, {Kind.REJECTED}]


@pytest.mark.parametrize(("node", "change"), [("us-0", Change.UPDATED), ("us-2", Change.OPENED)])
def test_a_ticket_takes_an_alarm_only_at_its_own_place(node: str, change: Change) -> None:
    story = Story(only_shard_us(), detection=Detection(slow_pages=False))
    story.tries[Aspect.ARRIVAL] = lambda labels: Kind.LATE if from_node("us-0")(labels) else None
    story.play(6)
    story.page("us", onset_at=0, kind=Kind.LATE)
    story.tries[Aspect.SEND] = refusing(node)
    story.play(5)
    assert story.page("us", onset_at=6, kind=Kind.REJECTED).change is change


@pytest.mark.parametrize("are_named", [True, False])
def test_failed_reads_do_not_keep_the_incident_of_another_node_open(are_named: bool) -> None:
    def play(seconds: int) -> None:
        for _ in range(0, seconds, 2):
            node = f"us-{story.now % 3:.0f}"
            end = End("us", node if are_named else UNKNOWN, UNKNOWN, "reader")
            failed = Kind.UNREADABLE if node == "us-2" else None
            story.tell(Aspect.READ, failed, Route("reader", "reader"), Labels("us", end, end))
            story.incidents.observe(
                Tried("reader", Aspect.READ, story.now, story.now, "500" if failed else "")
            )
            story.play(2, evaluate_every=2)

    reader = Canary("reader", "us", "us", "http://balancer", True)
    story = Story(only_shard_us(), tries={Aspect.SEND: refusing("us-2")}, canaries=(reader,))
    story.incidents.timeline.observe(Attached(reader.name, 0.0, "us-0", UNKNOWN, ""))
    story.loss = any_of(to_node("us-0"))
    play(6)
    for kind in (Kind.UNDELIVERED, Kind.UNREADABLE, Kind.REJECTED):
        story.page("us", onset_at=0, kind=kind)
    play(16)
    story.loss = any_of()
    play(24)
    repaired, other = latest(story)
    assert (repaired.kinds, repaired.is_failing) == ({Kind.UNDELIVERED}, False)
    assert (other.kinds, other.has_stopped) == ({Kind.REJECTED, Kind.UNREADABLE}, False)


def test_two_incidents_continue_after_a_restart_and_end_one_after_the_other() -> None:
    before = two_silences()
    carried = tuple(latest(before))
    story = Story(own_region_per_node(), carried=carried, now=500, detection=SHORT)
    story.loss = any_of(from_node("us-0"), to_node("us-2"))
    story.play(20)
    assert opened(story) == 0
    assert {change.incident.id for change in story.changes} <= {one.id for one in carried}
    story.loss = any_of(to_node("us-2"))
    story.play(40, evaluate_every=5)
    ended = [change.incident for change in story.changes if change.change is Change.RESOLVED]
    assert [frozenset({"sender.node=us-0"}) in said(one.scope)[0] for one in ended] == [True]
    story.loss = any_of()
    story.play(40, evaluate_every=5)
    assert story.incidents.paging == {}
    assert opened(story) == 0


def test_an_open_incident_of_an_earlier_version_that_holds_two_faults_continues_under_its_id() -> None:
    """Until each cause had an incident of its own, one incident held every shard and every kind that
    paged.
    """
    (first, _) = latest(two_silences())
    old = structs.replace(first, shards=("us", "sg"), also=(Kind.DUPLICATED,))
    story = Story(own_region_per_node(), carried=(old,), now=500, detection=SHORT)
    story.tries = {Aspect.ARRIVAL: lambda labels: Kind.DUPLICATED if to_node("sg-1")(labels) else None}
    story.loss = any_of(from_node("us-0"))
    story.play(5)
    story.page("sg", onset_at=500, kind=Kind.DUPLICATED)
    story.play(10)
    assert {one.incident.id for one in story.changes if one.incident.kind is Kind.UNDELIVERED} == {old.id}
    assert opened(story) == 1
    assert (latest(story)[-1].kind, latest(story)[-1].shards) == (Kind.DUPLICATED, ("sg",))
    story.loss, story.tries = any_of(), {}
    story.play(40, evaluate_every=5)
    ended = [change.incident.id for change in story.changes if change.change is Change.RESOLVED]
    assert old.id in ended


def test_incidents_that_open_in_the_same_second_have_different_ids() -> None:
    failed = {"us": Kind.REJECTED, "sg": Kind.UNACKED}
    incidents = Diagnosis(Heartbeats(), Detection(), 0.0, lambda wall: IncidentId(str(int(wall))))
    changes = []
    for shard, kind in failed.items():
        for route, labels in alone(both_regions_per_node(), rollout(0)).items():
            if labels.shard == shard:
                incidents.observe(Trial(Aspect.SEND, kind, route, 0.0, 0.0, labels))
        changes += incidents.observe(Alarm(shard, Tier.PAGE, Tier.OK, 5.5, 1e7, 1.0, 0.0, (), kind))
    assert [(one.change, one.failure.id) for one in changes] == [(Change.OPENED, "5"), (Change.OPENED, "6")]


# --- one cause ----------------------------------------------------------------------------------------------


def test_a_rollout_that_breaks_two_shards_one_node_after_the_other_is_one_incident() -> None:
    story = Story(own_region_per_node())
    story.play(10)
    story.loss = local_fanout
    story.builds = rollout(1)
    story.play(6)
    story.page("us", onset_at=10)
    story.play(1)
    story.page("sg", onset_at=10)
    for stage in (2, 3):
        story.play(30, evaluate_every=3)
        story.builds = rollout(stage)
    story.play(30, evaluate_every=3)
    assert opened(story) == 1
    assert story.incident.shards == ("us", "sg")


def test_another_fault_that_looked_like_a_relapse_leaves_the_first_incident_stopped() -> None:
    story = Story(only_shard_us())
    story.loss = any_of(to_node("us-0"))
    story.play(6)
    first = story.page("us", onset_at=0).incident.id
    story.play(10)
    story.loss = any_of()
    story.play(30)
    assert story.incident.recovering
    story.builds = rollout(1)
    story.loss = any_of(from_node("us-1"))
    story.play(30)
    assert opened(story) == 2
    separated_at = next(one.at for one in story.changes if one.incident.id != first)
    later = [one.incident for one in story.changes if one.incident.id == first and one.at >= separated_at]
    assert {one.has_stopped for one in later} == {True}


def test_a_shard_without_an_alarm_is_no_place_of_the_incident() -> None:
    story = Story(own_region_per_node())
    story.loss = any_of(to_node("us-0"), to_node("sg-1"))
    story.play(6)
    story.page("us", onset_at=0)
    story.play(20)
    rules = [rule for change in story.changes for rule in change.incident.scope.rules]
    assert {node for rule in rules for node in rule.receiver_nodes} == {"us-0"}


def test_a_rollout_in_a_shard_that_names_no_build_is_one_incident() -> None:
    story = Story(only_shard_us())
    story.builds = lambda place: "unknown"
    story.loss = any_of(to_node("us-0"))
    story.play(6)
    story.page("us", onset_at=0)
    story.play(30)
    story.loss = any_of(to_node("us-0"), to_node("us-1"))
    story.play(30)
    assert opened(story) == 1


@pytest.mark.parametrize("after_s", [40, int(TOGETHER_S) + 40])
def test_a_slowdown_that_spreads_from_one_node_to_all_is_one_incident(after_s: int) -> None:
    story = Story([one for one in own_region_per_node() if one.shard == "us"], detection=SHORT)
    story.tries[Aspect.ARRIVAL] = lambda labels: Kind.LATE if labels.sender.node == "us-0" else None
    story.play(10)
    story.page("us", onset_at=0, kind=Kind.LATE)
    story.play(after_s, evaluate_every=10)
    story.tries[Aspect.ARRIVAL] = lambda labels: Kind.LATE
    story.play(40, evaluate_every=2)
    assert [(one.has_stopped, one.scope.places) for one in latest(story)] == [(False, ((),))]


def test_a_dead_node_is_one_incident_with_any_kinds_of_failure() -> None:
    dead = "us-0"
    story = Story(
        own_region_per_node(),
        tries={
            Aspect.SESSION: lambda labels: Kind.DETACHED if to_node(dead)(labels) else None,
            Aspect.SEND: lambda labels: Kind.UNACKED if from_node(dead)(labels) else None,
            Aspect.LOOK: lambda labels: Kind.STALE if to_node(dead)(labels) else None,
        },
    )
    story.loss = any_of(from_node(dead))
    story.play(6)
    for kind in (Kind.UNACKED, Kind.DETACHED, Kind.STALE, Kind.UNDELIVERED):
        story.page("us", onset_at=0, kind=kind)
        story.play(8)
    assert opened(story) == 1
    assert set(story.symptoms()) == {Kind.UNACKED, Kind.DETACHED, Kind.STALE, Kind.UNDELIVERED}


def test_a_node_that_is_cut_off_from_the_others_is_one_incident() -> None:
    """Its clients get no answer, and no message passes between it and another node."""
    node = "us-0"
    story = Story(
        own_region_per_node(),
        tries={Aspect.SEND: lambda labels: Kind.UNACKED if from_node(node)(labels) else None},
    )
    story.loss = lambda labels: float(
        from_node(node)(labels) != to_node(node)(labels) and labels.shard == "us"
    )
    story.play(6)
    for kind in (Kind.UNACKED, Kind.UNDELIVERED):
        story.page("us", onset_at=0, kind=kind)
        story.play(15)
    assert opened(story) == 1
    assert set(story.symptoms()) == {Kind.UNACKED, Kind.UNDELIVERED}


@pytest.mark.parametrize(("loss", "incidents"), [(1.0, 1), (0.3, 2)])
def test_a_chat_that_delivers_nothing_and_then_ends_a_session_is_one_incident(loss, incidents) -> None:
    def is_dropped(labels: Labels) -> Kind | None:
        return Kind.DETACHED if to_node("us-0")(labels) and story.now >= 20 else None

    story = Story(own_region_per_node(), tries={Aspect.SESSION: is_dropped})
    story.loss = lambda labels: loss * (labels.shard == "us")
    story.play(6)
    story.page("us", onset_at=0)
    story.play(24)
    story.page("us", onset_at=20, kind=Kind.DETACHED)
    story.play(20)
    assert opened(story) == incidents


def test_a_link_that_is_cut_both_ways_is_one_incident() -> None:
    def cut(labels: Labels) -> Kind | None:
        return Kind.DETACHED if labels.receiver.region != labels.shard else None

    story = Story(tries={Aspect.SESSION: cut})
    story.reason = lambda now: f"nothing answers at 10.0.0.{now:.0f}: connection refused"
    story.play(6)
    story.page("us", onset_at=0, kind=Kind.DETACHED)
    story.page("sg", onset_at=0, kind=Kind.DETACHED)
    story.play(20)
    assert opened(story) == 1
    assert story.incident.shards == ("us", "sg")


@pytest.mark.parametrize(
    "seed", [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 10))]
)
def test_a_small_loss_everywhere_is_one_incident(seed: int) -> None:
    story = Story(own_region_per_node())
    story.random.seed(seed)
    story.loss = lambda labels: 0.05 * (labels.shard == "us")
    story.play(20)
    story.page("us", onset_at=0, loss=0.05)
    story.play(200, evaluate_every=5)
    assert opened(story) == 1


# --- the relation of two faults -----------------------------------------------------------------------------


def fault(kind: Kind, rule: str, onset_at: float = 0.0, reason: str = "", builds: int = 0) -> Fault:
    """Return a fault in the fleet of the demonstration. `builds` is the stage of a rollout of build B."""
    words = tuple((name, value) for name, _, value in (one.partition("=") for one in rule.split(" & ")))
    found = Rule((words,), NOBODY)
    labels = set(passages(both_regions_per_node(), rollout(builds)).values())
    return Fault(kind, found, place_of(found, labels), onset_at, reason)


def test_a_place_has_the_servers_at_the_end_that_the_rule_names() -> None:
    place = fault(Kind.UNDELIVERED, "sender.build=B & same_node=no", builds=1).place
    assert (place.nodes, place.builds) == ({"us-0", "sg-0"}, {"B"})
    place = fault(Kind.UNDELIVERED, "receiver.node=us-1").place
    assert (place.nodes, place.builds) == ({"us-1"}, frozenset())
    assert place.canaries == {"us-1-us", "us-1-sg"}
    assert len(fault(Kind.UNDELIVERED, "same_node=no").place.nodes) == 6


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ((Kind.DETACHED, "receiver.node=us-1"), (Kind.UNACKED, "sender.node=us-1"), True),
        ((Kind.DETACHED, "receiver.node=us-1"), (Kind.UNACKED, "sender.node=us-2"), False),
        ((Kind.LATE, "receiver.node=us-1"), (Kind.DUPLICATED, "sender.node=us-1"), True),
        ((Kind.UNACKED, "shard=us"), (Kind.STALE, "receiver.node=us-2"), True),
        ((Kind.UNACKED, "shard=us"), (Kind.STALE, "receiver.node=sg-2"), False),
        ((Kind.DUPLICATED, "shard=us"), (Kind.STALE, "receiver.node=us-2"), False),
        ((Kind.LATE, "receiver.node=us-1"), (Kind.LATE, "receiver.node=us-2"), True),
        ((Kind.LATE, "receiver.node=us-1"), (Kind.LATE, "sender.node=us-2"), False),
        ((Kind.LATE, "receiver.node=us-1"), (Kind.LATE, "receiver.node=us-2", TOGETHER_S + 1), False),
        (
            (Kind.DETACHED, "receiver.node=us-1", 0, "closed with 1"),
            (Kind.DETACHED, "receiver.node=us-2", 0, "closed with 2"),
            True,
        ),
        (
            (Kind.DETACHED, "receiver.node=us-1", 0, "refused"),
            (Kind.DETACHED, "receiver.node=us-2", 0, "no answer"),
            False,
        ),
        ((Kind.LATE, "receiver.build=B", 0, "", 1), (Kind.LATE, "receiver.node=us-2", 0, "", 1), False),
        (
            (Kind.LATE, "receiver.build=B & shard=us", 0, "", 1),
            (Kind.REJECTED, "sender.build=B & shard=sg", 0, "", 1),
            True,
        ),
    ],
)
def test_faults_have_one_cause_if_they_share_servers_or_a_build_or_look_alike(one, other, same) -> None:
    assert have_one_cause(fault(*one), fault(*other)) is same
    assert have_one_cause(fault(*other), fault(*one)) is same


@pytest.mark.parametrize(("kind", "same"), [(Kind.UNDELIVERED, True), (Kind.DUPLICATED, False)])
def test_senders_whose_node_has_no_name_may_be_on_the_failing_one(kind, same) -> None:
    named = passages(both_regions_per_node(), rollout(0)).values()
    labels = {structs.replace(one, sender=structs.replace(one.sender, node=UNKNOWN)) for one in named}
    rest = fault(kind, "shard=us")
    rest = replace(rest, place=place_of(rest.rule, labels))
    assert have_one_cause(fault(Kind.UNDELIVERED, "receiver.node=us-1"), rest) is same


def test_a_fault_of_a_node_is_the_cause_of_one_on_a_single_route_of_this_node() -> None:
    """As during a repair, when the first lookups between the node and one of its neighbours succeed again."""
    node = fault(Kind.LOST, "sender.node=us-0 & same_node=no")
    route = fault(Kind.LOST, "sender.node=us-0 & receiver.node=us-1", TOGETHER_S + 1)
    assert have_one_cause(node, route)
    assert not have_one_cause(route, fault(Kind.LOST, "receiver.node=us-1"))
    assert not have_one_cause(fault(Kind.LOST, "sender.node=us-2"), route)


@pytest.mark.parametrize(("receiver", "same"), [("us-1-us", True), ("us-2-us", False)])
def test_an_outage_explains_missing_messages_if_each_begins_or_ends_there(receiver, same) -> None:
    """On a shard with two nodes, all messages to the other node are missing, so the rule names both nodes."""
    outage = fault(Kind.UNACKED, "sender.node=us-1")
    routes = (Route("us-1-us", "us-0-us"), Route("us-0-us", receiver))
    missing = replace(fault(Kind.UNDELIVERED, "same_node=no"), routes=routes)
    assert have_one_cause(outage, missing) is same
    assert have_one_cause(missing, outage) is same


def test_an_outage_joins_the_missing_messages_that_have_paged_before_it() -> None:
    story = Story(only_shard_us()[:2], detection=SHORT)
    story.tries = {Aspect.SEND: lambda _: None}
    story.play(10)
    story.loss, story.excused = any_of(to_node("us-1")), from_node("us-1")
    story.tries = {Aspect.SEND: lambda labels: Kind.UNACKED if from_node("us-1")(labels) else None}
    story.play(7)
    story.page("us", onset_at=10)
    story.play(6)
    story.page("us", onset_at=10, kind=Kind.UNACKED)
    story.play(6)
    assert opened(story) == 1
    assert {Kind.UNDELIVERED, Kind.UNACKED} == {latest(story)[0].kind, *latest(story)[0].also}
    assert latest(story)[0].scope.places == ((("receiver.node", "us-1"),),)


def test_outages_at_several_nodes_together_explain_a_fault_at_all_of_them() -> None:
    outages = [fault(Kind.DETACHED, f"receiver.node={node}") for node in ("us-0", "us-1")]
    routes = tuple(Route(name, name) for name in ("us-0-us", "us-1-us"))
    stale = replace(fault(Kind.STALE, "shard=us"), routes=routes)
    assert is_within_outages(stale, outages)
    assert not is_within_outages(stale, outages[:1])
    assert not is_within_outages(stale, [replace(one, kind=Kind.LATE) for one in outages])


@pytest.mark.parametrize(("keys", "same"), [({"sender.node", "channel"}, True), ({"channel"}, False)])
def test_the_kind_of_its_first_messages_does_not_make_a_further_node_another_cause(keys, same) -> None:
    first, further = (
        Fault(
            Kind.LATE,
            Rule((), NOBODY),
            FaultPlace(frozenset({node}), forms=frozenset({frozenset(form)})),
            0.0,
        )
        for node, form in (("a", {"sender.node"}), ("b", keys))
    )
    assert have_one_cause(first, further) is same


def test_a_place_without_servers_has_no_cause_in_common_with_any_other() -> None:
    known = fault(Kind.DETACHED, "receiver.node=us-1")
    assert not have_one_cause(known, replace_place(known, FaultPlace()))


def replace_place(of: Fault, place: FaultPlace) -> Fault:
    return Fault(of.kind, of.rule, place, of.onset_at)


def refusals_then_no_sessions(nodes: tuple[str, ...]) -> Story:
    """Simulate a node that refuses sends, and 15 s later new sessions that fail on `nodes`."""
    story = Story(detection=SHORT)
    story.tries[Aspect.SEND] = lambda labels: Kind.REJECTED if labels.sender.node == "us-0" else None
    story.tries[Aspect.CONNECT] = lambda labels: None
    story.play(5)
    story.page("us", onset_at=0, kind=Kind.REJECTED)
    story.play(10)
    story.tries[Aspect.CONNECT] = lambda labels: Kind.UNCONNECTABLE if labels.sender.node in nodes else None
    story.play(5)
    story.page("us", onset_at=15, kind=Kind.UNCONNECTABLE)
    return story


@pytest.mark.parametrize(
    "nodes", [("us-1", "us-2"), ("us-1", "us-2", "sg-1"), ("us-1", "sg-1")], ids=" ".join
)
@pytest.mark.parametrize("second_shard_pages", [False, True])
def test_several_faults_of_one_kind_leave_an_incident_at_once(nodes, second_shard_pages) -> None:
    story = refusals_then_no_sessions(nodes)
    if second_shard_pages:
        story.page("sg", onset_at=15, kind=Kind.UNCONNECTABLE)
    story.play(15)
    first, *others = latest(story)
    assert (first.kind, said(first.scope)) == (Kind.REJECTED, [{frozenset({"sender.node=us-0"})}])
    assert {incident.kind for incident in others} == {Kind.UNCONNECTABLE}
    assert story.incidents.paging["us"] == {Kind.REJECTED, Kind.UNCONNECTABLE}

    story.tries = dict.fromkeys(story.tries, lambda labels: None)
    story.play(45, evaluate_every=5)
    assert story.incidents.paging == {}


def test_an_incident_of_an_earlier_run_is_resolved_although_its_shard_fails_elsewhere_now() -> None:
    earlier = Story(own_region_per_node(), detection=SHORT)
    earlier.loss = any_of(from_node("us-0"))
    earlier.play(7)
    earlier.page("us", onset_at=0)
    story = Story(own_region_per_node(), carried=(earlier.incident,), detection=SHORT, now=20.0)
    story.excused = from_node("us-0")
    story.loss = any_of(to_node("us-2"))
    story.play(30)
    assert story.incidents.paging == {"us": {Kind.UNDELIVERED}}
    story.excused, story.loss = any_of(), any_of()
    story.play(40, evaluate_every=5)
    assert story.incidents.paging == {}
