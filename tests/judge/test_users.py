"""The judge of accounts, in a model of a shard in which a rule decides who can send through which canary."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random

import pytest
from msgspec import structs

from canary.events import (
    Aspect,
    Attached,
    Canary,
    CanaryName,
    Change,
    End,
    FailingUsers,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Labels,
    Live,
    MaintenanceChanged,
    MaintenanceWindow,
    Outcome,
    Route,
    Stalled,
    Trial,
    UserChosen,
    VisitDue,
    Visited,
)
from canary.judge.bugs import raise_bug
from canary.judge.incident.carry_over import can_continue
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.users import UserWatch
from canary.judge.users.shard import ShardUsers
from tests.support.plan_configs import config, plan, shard

PLAN = plan(config(replace(shard("east"), users=24), east=("east",)), outsiders=True)
ONE, TWO, THREE = (CanaryName(f"east-at-east-{number}") for number in (1, 2, 3))
SPARES = PLAN.spare_users["east"]
BALANCED = [structs.replace(canary, node="") for canary in PLAN.canaries]
LABELS = Labels("east", End("east", "", ""), End("east", "", ""))


class World:
    """Each second, every canary sends once, and the visit that was requested ends."""

    def __init__(
        self, carried: Sequence[Incident] = (), canaries: Sequence[Canary] = PLAN.canaries, on_bug=raise_bug
    ) -> None:
        self.joiner = FailureJoiner(carried, (), 0.0, lambda wall: IncidentId(f"{wall}"), on_bug)
        self.judge = UserWatch(PLAN.config, canaries, PLAN.spare_users, self.joiner)
        self.fails: Callable[[str, str], bool] = lambda user, host: False
        self.now = 1000.0
        self.users = {name: name for name in (ONE, TWO, THREE)}
        self.visits: list[VisitDue] = []
        self.counted: list[Trial | Outcome] = []
        """The failures that have reached the detector."""
        self.changes: list[IncidentChanged] = []
        self._visit: VisitDue | None = None
        for name in self.users:
            self.judge.observe(Attached(name, self.now, "", "", ""))

    def break_users(self, *names: str) -> None:
        self.fails = lambda user, _: user in names

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            now = self.now = self.now + 1
            if (visit := self._visit) is not None:
                works = not self.fails(visit.user, visit.canary)
                self.judge.observe(Visited(visit.canary, visit.user, visit.at, now - 0.5, works, True))
                self._visit = None
            for name in [name for name, user in self.users.items() if self.fails(user, name)]:
                refusal = Trial(Aspect.SEND, Kind.REJECTED, Route(name, name), now, now, LABELS)
                self.counted += self.judge.sift([refusal])
            self.counted += self.judge.release(now)
            for finding in self.judge.advance(now) + self.joiner.advance(now):
                self._follow(finding)

    def _follow(self, finding: object) -> None:
        match finding:
            case VisitDue():
                self._visit = finding
                self.visits.append(finding)
            case UserChosen(canary, user, at):
                self.users[canary] = user
                self.judge.observe(Attached(canary, at, "", "", "", user="" if user == canary else user))
            case IncidentChanged():
                self.changes.append(finding)

    @property
    def incident(self) -> Incident:
        return self.changes[-1].incident

    @property
    def opened(self) -> list[IncidentChanged]:
        return [change for change in self.changes if change.change is Change.OPENED]


def test_each_spare_user_visits_once_in_a_round_and_the_canaries_take_turns_as_hosts():
    world = World()
    world.run(211)
    assert [visit.user for visit in world.visits] == list(SPARES)
    assert [visit.canary for visit in world.visits] == [ONE, TWO, THREE] * 7
    assert world.changes == []


@pytest.mark.parametrize("spare", [SPARES[0], SPARES[10], SPARES[-1]])
def test_a_spare_user_that_fails_right_after_its_visit_pages_within_five_minutes(spare):
    world = World()
    while not world.visits or world.visits[-1].user != spare:
        world.run(1)
    world.run(1)
    world.break_users(spare)
    world.run(270)
    (opened,) = world.opened
    assert opened.incident.users.names == (spare,)


def test_the_first_alert_names_all_failing_users_and_no_failure_counts_against_a_node():
    world = World()
    world.break_users(TWO, SPARES[4], SPARES[16])
    world.run(120)
    (opened,) = world.opened
    users = opened.incident.users
    assert (set(users.names), users.total) == ({TWO, SPARES[4], SPARES[16]}, 24)
    assert (users.can_send, users.can_receive, users.is_on_every_node) == (False, True, True)
    assert opened.incident.current.share == 3 / 24
    assert world.counted == []
    assert world.users[TWO] in SPARES


def test_failing_users_are_tried_until_they_work_and_then_the_canary_gets_its_account_back():
    world = World()
    world.break_users(TWO, SPARES[4])
    world.run(900)
    assert world.incident.is_failing
    assert {TWO, SPARES[4]} <= {visit.user for visit in world.visits[-4:]}
    world.break_users()
    world.run(10)
    assert world.incident.recovering is not None
    world.run(120)
    assert [change.change for change in world.changes].count(Change.RESOLVED) == 1
    assert len(world.incident.users.names) == 2
    assert 890 < world.incident.duration_s <= 900
    assert world.users[TWO] == TWO


def test_a_single_visit_that_fails_in_another_way_does_not_change_the_alert():
    world = World()
    world.break_users(SPARES[0])
    world.run(60)
    while world.visits[-1].at < world.now or world.visits[-1].user != SPARES[0]:
        world.run(1)
    visit = world.visits[-1]
    world.judge.observe(Visited(visit.canary, visit.user, visit.at, world.now, False, False, "going away"))
    world.run(60)
    assert {(change.incident.users.can_receive, change.incident.reason) for change in world.changes} == {
        (True, "")
    }


def fail_next_visits(world: World, user: str, count: int, **result) -> None:
    """Let the next visits of an account end with this result, and all others as the world decides."""
    for _ in range(count):
        while world.visits[-1].at < world.now or world.visits[-1].user != user:
            world.run(1)
        visit = world.visits[-1]
        world.judge.observe(Visited(visit.canary, visit.user, visit.at, world.now, **result))
        world.run(1)


NO_SESSION = {"can_send": False, "can_receive": False, "error": "nothing answers within 5 s"}


@pytest.mark.parametrize(("visits", "expected"), [(3, (True, "")), (8, (False, NO_SESSION["error"]))])
def test_a_failing_account_is_said_to_get_no_session_only_after_a_cross_check(visits, expected):
    world = World(canaries=BALANCED)
    world.break_users(SPARES[0])
    world.run(120)
    fail_next_visits(world, SPARES[0], visits, **NO_SESSION)
    assert (world.incident.users.can_receive, world.incident.reason) == expected
    assert len(world.opened) == 1


def test_two_visits_at_a_dead_node_do_not_add_an_account_to_those_that_fail_without_an_error():
    world = World(canaries=BALANCED)
    world.break_users(SPARES[0])
    world.run(120)
    fail_next_visits(world, SPARES[9], 2, **NO_SESSION)
    world.run(30)
    assert {change.incident.users.names for change in world.changes} == {(SPARES[0],)}


def test_a_deaf_account_that_receives_during_a_failed_visit_is_tried_again_at_once():
    world = World()
    deaf = SPARES[0]
    world.judge.note_other_user("east", Visited(ONE, deaf, world.now, world.now, True, False))
    world.break_users(deaf)  # its next visit receives, and only misses its own message
    world.run(2)
    assert [visit.user for visit in world.visits] == [deaf, deaf]


def test_a_relapse_goes_on_in_the_same_incident():
    world = World()
    for names in ([TWO], [], [TWO]):
        world.break_users(*names)
        world.run(60)
    assert len(world.opened) == 1
    assert world.incident.is_failing
    assert world.counted == []


def test_a_user_that_has_worked_for_the_hold_time_leaves_an_incident_that_goes_on():
    world = World()
    world.break_users(TWO, SPARES[4])
    world.run(60)
    world.break_users(SPARES[4])
    world.run(140)
    assert world.incident.users.names == (SPARES[4],)
    assert world.incident.worst.share == 2 / 24


def test_a_restarted_agent_leaves_a_failing_account_at_once_and_keeps_trying_it():
    before = World()
    before.break_users(TWO, SPARES[16])
    before.run(60)
    world = World([before.incident])
    world.fails = before.fails
    world.run(300)
    assert (world.opened, world.counted) == ([], [])
    assert (world.incident.id, world.incident.users) == (before.incident.id, before.incident.users)
    world.break_users()
    world.run(130)
    assert world.incident.resolved_wall is not None


def test_a_restart_reports_the_share_at_once_and_does_not_shorten_the_hold():
    before = World()
    before.break_users(SPARES[0])
    before.run(60)
    world = World([before.incident])
    world.now += 600
    world.run(1)
    assert world.incident.current.share == 1 / 24
    world.run(110)
    assert world.incident.recovering is not None


def test_an_incident_ends_if_the_configuration_no_longer_has_its_users():
    before = World()
    before.break_users(SPARES[0])
    before.run(60)
    world = World([structs.replace(before.incident, users=FailingUsers(("east-user-east-40",), 48))])
    world.run(310)
    assert world.changes[-1].change is Change.RESOLVED


def test_the_failures_of_a_node_count_as_soon_as_its_account_has_worked_through_another():
    world = World()
    world.fails = lambda _, host: host == TWO
    world.run(2)
    assert [(visit.user, visit.canary) for visit in world.visits] == [(TWO, ONE)]
    assert len(world.counted) == 2
    world.run(598)
    assert len(world.counted) == 600
    assert world.changes == []


def test_the_failures_of_a_whole_shard_do_not_wait_and_add_few_visits():
    world = World()
    world.fails = lambda user, host: True
    world.run(1)
    assert len(world.counted) == 3
    world.run(599)
    assert world.changes == []
    assert len(world.visits) < 200


def test_a_user_is_found_beside_a_broken_node():
    world = World()
    world.fails = lambda user, host: host == TWO or user == SPARES[3]
    world.run(150)
    assert world.incident.users.names == (SPARES[3],)
    assert not world.incident.users.is_on_every_node


@pytest.mark.parametrize("seed", range(5))
def test_failures_by_chance_are_not_taken_for_those_of_a_user(seed):
    world, random = World(), Random(seed)
    world.fails = lambda user, host: random.random() < 0.3
    world.run(1200)
    assert world.changes == []


def blames_a_user(broken_share: float, seed: int) -> bool:
    """Let nodes behind a load balancer refuse new sessions, while the canaries keep theirs."""
    world, random = World(canaries=BALANCED), Random(seed)
    world.fails = lambda user, host: user in SPARES and random.random() < broken_share
    world.run(200)
    return bool(world.changes)


@pytest.mark.parametrize("broken_share", [1 / 3, 2 / 3, 0.8])
def test_broken_nodes_behind_one_address_are_not_taken_for_users(broken_share):
    assert not any(blames_a_user(broken_share, seed) for seed in range(20))


def test_a_user_is_found_behind_one_address_without_a_claim_about_every_node():
    world = World(canaries=BALANCED)
    world.break_users(ONE)
    world.run(90)
    assert (world.incident.users.names, world.incident.users.is_on_every_node) == ((ONE,), False)
    assert world.counted == []


def test_a_visit_during_a_stall_of_the_agent_does_not_count():
    world = World()
    world.break_users(SPARES[0])
    for _ in range(100):
        world.judge.observe(Stalled(world.now + 0.5, 1.0))
        world.run(1)
    assert world.changes == []


def test_a_heartbeat_that_reaches_some_receivers_never_waits():
    judge = World().judge

    def outcome(seq: int, sender: CanaryName, receiver: CanaryName, live: Live) -> Outcome:
        name = HeartbeatId(f"e.{sender}.{seq}")
        return Outcome(name, Route(sender, receiver), live, 1000.0 + seq, 1003.0 + seq, None, LABELS)

    judge.sift([outcome(1, TWO, TWO, Live.ARRIVED), outcome(2, ONE, ONE, Live.ARRIVED)])
    at_other_node, at_deaf_canary = (outcome(1, TWO, receiver, Live.OVERDUE) for receiver in (ONE, THREE))
    assert judge.sift([at_other_node, at_deaf_canary]) == [at_other_node]
    # The detector must not get a state of a delivery after its last one.
    judge.sift([outcome(1, TWO, THREE, Live.ARRIVED)])
    assert judge.release(2000.0) == []


def test_maintenance_holds_the_alert_back():
    world = World()
    window = MaintenanceWindow("w", 0.0, 9000.0, ("east",), "migration")
    world.joiner.observe(MaintenanceChanged(window, False, world.now))
    world.break_users(TWO)
    world.run(60)
    assert world.incident.alerted_wall is None
    world.joiner.observe(MaintenanceChanged(window, True, world.now))
    world.run(16)
    assert world.incident.alerted_wall is not None


def test_a_failing_user_of_the_probes_is_in_the_same_incident():
    world, prober = World(), CanaryName("east-probe-1")
    world.break_users(SPARES[16])
    world.judge.survey("east", world.now)
    world.judge.note_other_user(
        "east", Visited(prober, prober, world.now, world.now, False, False, "HTTP 503")
    )
    world.run(50)
    (opened,) = world.opened
    assert (set(opened.incident.users.names), opened.incident.users.total) == ({prober, SPARES[16]}, 25)


@pytest.mark.parametrize("method", ["sift", "observe", "release", "advance"])
def test_a_bug_hides_no_failure_and_the_accounts_are_judged_again(monkeypatch, method):
    bugs = []
    world = World(on_bug=lambda part, _: bugs.append(part))
    world.break_users(TWO)
    world.run(2)
    with monkeypatch.context() as patched:
        patched.setattr(ShardUsers, method, lambda *_: 1 / 0)
        world.run(8)
    assert (bugs, len(world.counted)) == (["users"], 10)
    world.run(120)
    assert world.incident.users.names == (TWO,)


def test_far_more_accounts_page_again_and_only_those_that_still_fail_are_named():
    world = World()
    world.break_users(TWO)
    world.run(60)
    world.break_users(TWO, *SPARES[:10])
    world.run(400)
    assert (len(world.incident.users.names), world.incident.escalations) == (11, 1)
    world.break_users(TWO)
    world.run(90)
    assert world.incident.users.names == (TWO,)


def test_an_account_that_no_test_uses_any_more_is_not_reported_as_working():
    world, prober = World(), CanaryName("east-probe-1")
    world.judge.note_other_user("east", Visited(prober, prober, world.now, world.now, False, False))
    world.run(250)
    assert (world.changes[-1].change, world.incident.users.untested) == (Change.RESOLVED, (prober,))
    assert not can_continue(world.opened[0].incident, PLAN)
    assert can_continue(world.opened[0].incident, replace(PLAN, spare_users={"east": (prober,)}))
