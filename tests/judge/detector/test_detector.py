"""The detector pages a healthy fleet no more often than its budget allows, and a failing one within a few
heartbeats.
"""

from collections.abc import Callable
from itertools import count
from math import inf
from random import Random
from statistics import mean

import pytest
from hypothesis import given
from hypothesis import strategies as st

from canary.config import Detection, Heartbeats
from canary.events import (
    ASPECTS,
    AddressPath,
    Alarm,
    Aspect,
    CanaryName,
    Kind,
    Live,
    PathMeasured,
    PathState,
    Route,
    Tier,
    Tolerated,
    Trial,
)
from canary.judge.detector import POLL_S
from canary.judge.detector.budget import TOLERATED, WEIGHTS
from tests.support.clockwork import (
    LIVE_WEIGHT,
    Clockwork,
    Missing,
    Rig,
    all_at_once,
    by_message,
    evidence,
    false_pages,
    first_node_goes_local,
    grid,
    independently,
    one_route,
    resolved,
    rounds_to_page,
    scores,
)

TRIED = [kind for kind in WEIGHTS if kind not in (Kind.UNDELIVERED, Kind.LATE)]


def end_of(kind: Kind, rig: Rig, route: Route | None = None) -> Route:
    """Return the route of a trial of this kind, for the first route of the shard or the given one."""
    ends = rig.ends(kind)
    if route is None or ends == list(rig.shard_of):
        return route or ends[0]
    return Route(route.sender, route.sender)


# --- false alarms -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("missing", [independently, by_message, all_at_once])
def test_a_healthy_fleet_pages_no_more_often_than_the_budget_allows(
    missing: Callable[[float], Missing],
) -> None:
    """The bound is proved for any dependence between routes.

    Measured, pages are 2 to 8 times rarer than it allows.
    """
    budget_rounds, rounds = 300, 1_500
    assert false_pages(missing(0.001), budget_rounds, rounds, Random(13)) * budget_rounds <= rounds


@pytest.mark.slow
@pytest.mark.parametrize("by_message", [False, True])
def test_evaluating_silence_before_the_deadline_keeps_the_budget(by_message: bool) -> None:
    """SUSPECT counts all silence, so it is the harder case."""
    budget_rounds, rounds, share = 300, 4_500, 0.001
    rig = Rig(grid(), Heartbeats(1, 5, 3), Detection(suspect_budget_s=budget_rounds))
    random, suspects = Random(7), 0
    clockwork = Clockwork(rig, random)
    draws: dict[object, bool] = {}
    clockwork.lost = lambda route, due_at: draws.setdefault(
        (route.sender if by_message else route, due_at), random.random() < share
    )
    clockwork.run(200)
    rig.detector.observe(resolved("shard-0", 200))
    while clockwork.agenda[0][0] < rounds and suspects * budget_rounds <= rounds:
        for alarm in clockwork.run(rounds, stop=Tier.SUSPECT):
            suspects += alarm.tier is Tier.SUSPECT
            rig.detector.observe(resolved(alarm.shard, alarm.at))
    assert suspects * budget_rounds <= rounds


# --- how soon -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("side", [3, 6])
def test_three_heartbeats_of_silence_on_one_route_page(side: int) -> None:
    assert rounds_to_page(grid(1, side, side), one_route(1.0), runs=2) == (3, 3)


def test_a_node_that_delivers_only_to_itself_is_suspect_after_3_and_pages_after_6_seconds() -> None:
    suspected, paged = [], []
    for seed in range(3):
        random = Random(seed)
        rig = Rig(grid(shards=4), Heartbeats(1, 10, 3), idle=("shard-1", "shard-2", "shard-3"))
        clockwork = Clockwork(rig, random)
        broken_from = 60 + random.random()
        clockwork.lost = first_node_goes_local(broken_from)
        alarms = clockwork.run(90, stop=Tier.PAGE)
        assert [(alarm.shard, alarm.tier) for alarm in alarms] == [
            ("shard-0", Tier.SUSPECT),
            ("shard-0", Tier.PAGE),
        ]
        suspected.append(alarms[0].at - broken_from)
        paged.append(alarms[1].at - broken_from)
    assert mean(suspected) <= 3.5
    assert max(suspected) <= 4
    assert mean(paged) <= 6.5
    assert max(paged) <= 7.5


# --- evidence --------------------------------------------------------------------------------


def restarts(rig: Rig, times: int, random: Random, *, declared: bool) -> list[Alarm]:
    """Simulate receivers that are away for 1 to 8 heartbeats, and return the alarms."""
    for _ in range(times):
        receiver = random.choice(sorted({route.receiver for route in rig.shard_of}))
        away = {route for route in rig.shard_of if route.receiver == receiver}
        for _ in range(random.randint(1, 8)):
            rig.play_round(*((set(), away) if declared else (away, set())))
        for _ in range(10):
            rig.play_round(set())
    return rig.alarms


def test_declared_restarts_never_page() -> None:
    assert restarts(Rig(grid(1, 2, 2)), 100, Random(1), declared=True) == []
    assert any(
        alarm.tier is Tier.PAGE for alarm in restarts(Rig(grid(1, 2, 2)), 5, Random(1), declared=False)
    )


def test_an_hour_of_excused_heartbeats_is_no_evidence() -> None:
    rig = Rig(grid(1, 1, 1))
    before = rig.detector.evidence("shard-0")
    for _ in range(4000):
        rig.play_round(set(), excused=set(rig.shard_of))
    assert rig.alarms == []
    assert rig.detector.evidence("shard-0") == before


@pytest.mark.parametrize(
    "routes", [grid(1, 1, 1), grid(1, 1, 2), grid(1, 3, 6), grid(4, 3, 3), grid(1, 20, 20)]
)
def test_the_weights_of_the_whole_agent_add_up_to_one(routes: dict[str, list[Route]]) -> None:
    """Every stream starts with the same score, so the weighted sum equals that score."""
    detector = Rig(routes).detector
    evidence = sum(detector.evidence(shard).suspect_rounds for shard in routes)
    assert evidence == pytest.approx(mean(scores()))


def test_one_message_lost_to_every_receiver_is_no_alarm() -> None:
    rig = Rig(grid(1, 3, 6))
    rig.play_round({route for route in rig.shard_of if route.sender == "s0-0"})
    assert rig.alarms == []


def test_an_excused_route_does_not_count_in_its_group() -> None:
    """With one of two routes excused, a miss on the other is as surprising as on a single route."""
    pair, single = Rig(grid(1, 1, 2)), Rig(grid(1, 1, 1))
    missing, excused = pair.shard_of
    pair.play_round({missing}, excused={excused})
    single.play_round(set(single.shard_of))
    expected = 0.75 * mean(scores(1000)) + 0.25 * mean(scores())
    assert single.detector.evidence("shard-0").suspect_rounds == pytest.approx(evidence(mean(scores(1000))))
    assert pair.detector.evidence("shard-0").suspect_rounds == pytest.approx(evidence(expected))


def test_a_group_has_no_evidence_before_all_its_heartbeats_are_due() -> None:
    rig = Rig(grid(1, 2, 1))
    for _ in range(50):
        rig.play_round(set())
    first, second = rig.shard_of
    rig.tell(Live.EXPECTED, first, 50.0, 50.0)
    rig.detector.advance(50.9)
    early = rig.detector.evidence("shard-0").suspect_rounds
    rig.tell(Live.EXPECTED, second, 50.9, 50.9)
    rig.detector.advance(50.9)
    # The second route's round has begun and adds 1. The group's round added 1 from its beginning, and has not
    # changed.
    assert rig.detector.evidence("shard-0").suspect_rounds == pytest.approx(early + 0.25 * LIVE_WEIGHT)


def test_a_group_does_not_wait_for_an_excused_route() -> None:
    rig = Rig(grid(1, 1, 2))
    away, silent = rig.shard_of
    rig.tell(Live.EXPECTED, away, 0.0, 0.0)
    rig.tell(Live.EXCUSED, away, 0.0, 0.0)
    rig.tell(Live.EXPECTED, silent, 0.0, 0.0)
    rig.tell(Live.MISSED, silent, 0.0, 10.0)
    rig.detector.advance(10.0)
    expected = 0.75 * mean(scores(1000)) + 0.25 * mean(scores())
    assert rig.detector.evidence("shard-0").suspect_rounds == pytest.approx(evidence(expected))


def test_a_heartbeat_sent_after_its_slot_is_a_round_of_its_own() -> None:
    rig = Rig(grid(1, 2, 1))
    first, second = rig.shard_of
    for route, due_at in ((first, 0.1), (first, 1.1), (second, 0.5), (second, 1.5)):
        rig.tell(Live.EXPECTED, route, due_at, 1.5)
    for route, due_at in ((first, 0.1), (first, 1.1), (second, 1.5)):
        rig.tell(Live.ARRIVED, route, due_at, 1.6)
    rig.tell(Live.MISSED, second, 0.5, 10.5)
    rig.detector.advance(10.5)
    expected = 0.25 * mean(scores(0, 0)) + 0.25 * mean(scores(0, 1000)) + 0.5 * mean(scores(0, 0, 1000))
    assert rig.detector.evidence("shard-0").suspect_rounds == pytest.approx(evidence(expected))


@pytest.mark.parametrize("senders", [1, 6])
def test_the_losses_of_one_moment_do_not_page_because_they_become_known_late(senders: int) -> None:
    """An agent learns of another agent's lost heartbeat only from the next one."""
    rig = Rig(grid(1, senders, 3))
    for due_at in (1.5, 0.5):
        for route in rig.shard_of:
            rig.tell(Live.EXPECTED, route, due_at, 1.6)
    for route in rig.shard_of:
        rig.tell(Live.ARRIVED, route, 1.5, 1.6)
        rig.tell(Live.MISSED, route, 0.5, 10.5)
    assert [alarm.tier for alarm in rig.detector.advance(10.5)] == []


@given(
    settled=st.lists(st.sampled_from([Live.ARRIVED, Live.MISSED, Live.EXCUSED]), min_size=1, max_size=12),
    random=st.randoms(use_true_random=False),
)
def test_the_evidence_on_one_route_follows_the_formula_in_any_order_of_settling(
    settled: list[Live], random: Random
) -> None:
    surprises = [1000.0 * (live is Live.MISSED) for live in settled if live is not Live.EXCUSED]
    rig = Rig(grid(1, 1, 1))
    (route,) = rig.shard_of
    for due_at in range(len(settled)):
        rig.tell(Live.EXPECTED, route, due_at, due_at)
    for due_at in random.sample(range(len(settled)), len(settled)):
        rig.tell(Live.OVERDUE, route, due_at, 100)
        rig.tell(settled[due_at], route, due_at, 100)
    rig.detector.advance(100)
    assert rig.detector.evidence("shard-0").suspect_rounds == pytest.approx(
        evidence(mean(scores(*surprises)))
    )


def test_a_pause_of_the_shard_within_the_allowance_is_suspect_and_does_not_page() -> None:
    pages = {}
    for pause_s in (2.9, 9.0):
        random = Random(3)
        rig = Rig(grid(1, 3, 6))
        clockwork = Clockwork(rig, random)
        clockwork.run(60)
        clockwork.latency_s = lambda ends=60 + pause_s, clockwork=clockwork: max(
            ends - clockwork.agenda[0][0], 0.05
        )
        alarms = clockwork.run(60 + pause_s)
        assert alarms[0].tier is Tier.SUSPECT
        pages[pause_s] = any(alarm.tier is Tier.PAGE for alarm in alarms)
    assert pages == {2.9: False, 9.0: True}


@pytest.mark.parametrize("slow", [False, True], ids=["a pause", "slow for good"])
def test_heartbeats_that_one_pause_held_up_count_as_late_once(slow: bool) -> None:
    """After a pause within the allowance, all its heartbeats arrive late at once. That must not page."""
    clockwork = Clockwork(Rig(grid(1, 3, 3), Heartbeats(1, 10, 7)), Random(3))
    clockwork.run(250)  # until the normal latency is learned
    if slow:
        clockwork.latency_s = lambda: 6.8
    else:
        clockwork.held_until = lambda route, at: max(at, 256.8) if at >= 250 else at
    alarms = clockwork.run(280, stop=Tier.PAGE)
    assert [alarm.kind for alarm in alarms if alarm.tier is Tier.PAGE] == ([Kind.LATE] if slow else [])


def test_silence_does_not_page_before_the_ledger_reports_it_as_overdue() -> None:
    """Until then it is not known whether the shard has accepted the heartbeat."""
    rig = Rig(grid(1, 1, 2))
    for _ in range(50):
        rig.play_round(set())
    for due_at in range(50, 59):
        for route in rig.shard_of:
            rig.tell(Live.EXPECTED, route, due_at, due_at)
    assert [alarm.tier for alarm in rig.detector.advance(59.9)] == [Tier.SUSPECT]
    for due_at in range(50, 57):
        for route in rig.shard_of:
            rig.tell(Live.OVERDUE, route, due_at, 59.9)
    assert [alarm.tier for alarm in rig.detector.advance(60.0)] == [Tier.PAGE]


def test_a_healthy_shard_needs_no_polls() -> None:
    clockwork = Clockwork(Rig(grid(1, 3, 6)), Random(5))
    clockwork.latency_s = lambda: 0.1
    assert clockwork.run(30) == []
    assert clockwork.polls == 0


def test_only_shards_with_a_silent_heartbeat_are_evaluated(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise one slow heartbeat among hundreds of shards would keep the agent busy."""
    clockwork = Clockwork(Rig(grid(5, 2, 2)), Random(5))
    clockwork.latency_s = lambda: 0.1
    clockwork.lost = lambda route, due_at: route.sender == "s3-0" and 10 <= due_at < 11
    evaluated, evaluate = set(), clockwork.rig.detector._tiers.evaluate
    monkeypatch.setattr(
        clockwork.rig.detector._tiers,
        "evaluate",
        lambda shard, now: evaluated.add(shard.name) or evaluate(shard, now),
    )
    clockwork.run(30)
    assert evaluated == {"shard-3"}


def test_the_next_evaluation_is_the_earliest_of_all_shards(monkeypatch: pytest.MonkeyPatch) -> None:
    """Through silence, alarms and the end of an incident."""
    clockwork = Clockwork(Rig(grid(4, 2, 2)), Random(6))
    clockwork.lost = lambda route, due_at: route.sender.startswith("s1") and 10 <= due_at < 40
    detector, compared = clockwork.rig.detector, count()
    next_deadline = detector.next_deadline

    def checked() -> float | None:
        found = next_deadline()
        if not detector._schedule.has_urgent_shard:
            next(compared)
            earliest_at = min(shard.next_evaluation_at() for shard in detector._shards.values())
            assert (inf if found is None else found) == max(
                earliest_at, detector._schedule.evaluated_at + POLL_S
            )
        return found

    monkeypatch.setattr(detector, "next_deadline", checked)
    assert [alarm.tier for alarm in clockwork.run(50)] == [Tier.SUSPECT, Tier.PAGE]
    detector.observe(resolved("shard-1", 50.0))
    assert clockwork.run(80) == []
    assert next(compared) > 1000


def test_the_onset_of_a_silence_is_the_due_time_of_its_first_miss() -> None:
    rig = Rig(grid(1, 3, 6))
    silent = {route for route in rig.shard_of if route.sender == "s0-1" and route.receiver != "r0-1"}
    rig.play_round({next(iter(silent))})  # a stray miss, long before
    for _ in range(50):
        rig.play_round(set())
    for _ in range(3):
        rig.play_round(silent)
    assert [(alarm.was, alarm.tier) for alarm in rig.alarms] == [
        (Tier.OK, Tier.SUSPECT),
        (Tier.SUSPECT, Tier.PAGE),
    ]
    for alarm in rig.alarms:
        assert alarm.onset_at == 51
        assert alarm.loss == 1.0
        assert set(alarm.routes) == silent


# --- alarms ---------------------------------------------------------------------------


def test_the_onset_is_exact_when_heartbeats_are_sent_at_different_times() -> None:
    for seed in range(5):
        random = Random(seed)
        clockwork = Clockwork(Rig(grid(1, 3, 3), Heartbeats(1, 5, 3)), random)
        lost_at: list[float] = []
        broken_from = 30 + random.random()

        def lost(route: Route, due_at: float, begins: float = broken_from, at: list[float] = lost_at) -> bool:
            withheld = first_node_goes_local(begins)(route, due_at)
            at += [due_at] * withheld
            return withheld

        clockwork.lost = lost
        for alarm in clockwork.run(60, stop=Tier.PAGE):
            assert alarm.onset_at == lost_at[0]


def test_the_onset_is_the_earlier_one_of_two_routes_with_equal_evidence() -> None:
    rig = Rig(grid(1, 2, 1))
    late, early = rig.shard_of
    for number in range(3):
        for route, due_at in ((early, number + 0.1), (late, number + 0.5)):
            rig.tell(Live.EXPECTED, route, due_at, due_at)
            rig.tell(Live.MISSED, route, due_at, due_at)
    assert {alarm.onset_at for alarm in rig.detector.advance(3)} == {0.1}


def test_the_estimated_loss_is_near_the_true_one() -> None:
    estimates = []
    for seed in range(30):
        rig = Rig(grid(1, 3, 3))
        rig.play_until(Tier.PAGE, one_route(0.4), Random(seed))
        estimates.append(rig.alarms[-1].loss)
    assert mean(estimates) == pytest.approx(
        0.5, abs=0.15
    )  # an alarm is likelier after more misses than average


def test_suspect_ends_once_the_evidence_has_fallen_to_a_tenth_and_does_not_return() -> None:
    rig = Rig(grid(1, 1, 1))
    route = set(rig.shard_of)
    while not rig.alarms:
        rig.play_round(route)
    rounds = 0
    while len(rig.alarms) == 1:
        rig.play_round(set())
        rounds += 1
    assert rig.alarms[1].tier is Tier.OK
    assert rig.alarms[1].evidence_rounds < 360
    assert rounds > 100
    for _ in range(100):
        rig.play_round(set())
    assert len(rig.alarms) == 2


def test_a_page_ends_only_when_its_incident_is_resolved() -> None:
    rig = Rig(grid(2, 1, 2))
    for _ in range(3):
        rig.play_round(set(rig.shard_of))
    rig.rest(3000)
    rig.play_round(set())
    assert [rig.detector.evidence(shard).tier for shard in rig.routes] == [Tier.PAGE, Tier.PAGE]
    (over,) = rig.detector.observe(resolved("shard-1", 4000))
    assert (over.shard, over.was, over.tier, over.at) == ("shard-1", Tier.PAGE, Tier.OK, 4000)
    assert rig.detector.evidence("shard-0").tier is Tier.PAGE
    rig.alarms.clear()
    for _ in range(3):
        rig.play_round(set(rig.shard_of))
    assert [(alarm.shard, alarm.tier) for alarm in rig.alarms] == [
        ("shard-1", Tier.SUSPECT),
        ("shard-1", Tier.PAGE),
    ]


def test_failed_sends_of_a_resolved_incident_are_no_evidence_for_the_next() -> None:
    rig = Rig(grid(1, 1, 2))
    (sender,) = rig.ends(Kind.REJECTED)
    for at in range(0, 100, 10):
        rig.try_(Aspect.SEND, Kind.REJECTED, sender, at)
    assert rig.detector.advance(100)[-1].tier is Tier.PAGE
    rig.detector.observe(resolved("shard-0", 300))
    rig.try_(Aspect.SEND, Kind.REJECTED, sender, 310)
    assert Tier.PAGE not in [alarm.tier for alarm in rig.detector.advance(311)]


def test_an_agent_that_restarts_during_an_incident_does_not_page_for_it_again() -> None:
    rig = Rig(grid(2, 1, 2), paging=("shard-0",))
    for _ in range(10):
        rig.play_round(set(rig.routes["shard-0"]))
    assert rig.alarms == []
    assert rig.detector.evidence("shard-0").tier is Tier.PAGE


def test_an_incident_may_name_a_shard_that_is_no_longer_configured() -> None:
    rig = Rig(grid(1, 1, 2), paging=("gone", "shard-0"))
    assert rig.detector.observe(resolved("gone", 1)) == []
    assert rig.detector.evidence("shard-0").tier is Tier.PAGE


def test_silence_until_a_slow_answer_is_normal_where_answers_are_slow() -> None:
    """An arrival is reported when the send is answered, here always after 0.9 s."""
    rig = Rig(grid(1, 2, 2))
    for number in range(60):
        for route in rig.shard_of:
            rig.tell(Live.EXPECTED, route, number, number)
        for route in rig.shard_of:
            rig.tell(Live.ARRIVED, route, number, number + 0.9)
    for route in rig.shard_of:
        rig.tell(Live.EXPECTED, route, 60, 60)
    before = rig.detector.evidence("shard-0").suspect_rounds
    rig.detector.advance(60.85)
    assert rig.detector.evidence("shard-0").suspect_rounds < 1.5 * before


def test_a_miss_is_evaluated_at_once() -> None:
    rig = Rig(grid(1, 1, 1))
    (route,) = rig.shard_of
    assert rig.detector.next_deadline() is None
    rig.tell(Live.EXPECTED, route, 10, 10)
    assert rig.detector.next_deadline() == 10.25
    rig.tell(Live.MISSED, route, 10, 15)
    assert rig.detector.next_deadline() == 15
    rig.detector.advance(15)
    assert rig.detector.next_deadline() is None


# --- other kinds of failure ---------------------------------------------------------------------------------


def until_page(rig: Rig, kind: Kind, route: Route, share: float = 1.0, each_s: float = 1.0) -> int:
    """Return the number of trials until the shard pages, with one trial every `each_s` of which this share
    fails.
    """
    random = Random(1)
    for number in range(1, 20_000):
        failed = kind if random.random() < share else None
        rig.try_(ASPECTS[kind], failed, route, number * each_s)
        for alarm in rig.detector.advance(number * each_s):
            rig.alarms.append(alarm)
            if alarm.tier is Tier.PAGE:
                assert alarm.kind is kind
                return number
    raise AssertionError("no page")


@pytest.mark.parametrize("kind", [kind for kind in TRIED if kind not in TOLERATED])
def test_a_trial_that_always_fails_pages_within_five_failures(kind: Kind) -> None:
    rig = Rig(grid(2, 3, 6))
    assert until_page(rig, kind, end_of(kind, rig)) <= 5


@pytest.mark.parametrize("kind", [kind for kind in TRIED if kind in TOLERATED])
def test_a_failure_that_never_happens_in_health_pages_within_three_times(kind: Kind) -> None:
    rig = Rig(grid(2, 3, 6))
    assert until_page(rig, kind, end_of(kind, rig)) <= 3
    assert rig.alarms[-1].onset_at == 1.0
    assert rig.alarms[-1].loss == 1.0


@pytest.mark.parametrize("kind", TRIED)
def test_a_single_failure_is_no_alarm(kind: Kind) -> None:
    """Not even if it hits all routes of the shard at once."""
    rig = Rig(grid(2, 3, 6))
    for route in rig.routes["shard-0"]:
        rig.try_(ASPECTS[kind], kind, end_of(kind, rig, route), 1.0)
    assert rig.detector.advance(1.0) == []


@pytest.mark.slow
def test_failures_at_the_tolerated_rate_page_no_more_often_than_the_budget_allows() -> None:
    """Several kinds at once, each at exactly its tolerated rate."""
    budget_rounds, rounds, share = 300, 6_000, 0.001
    rig = Rig(grid(), detection=Detection(page_budget_s=budget_rounds, suspect_budget_s=budget_rounds / 10))
    random, pages = Random(5), 0
    for second in range(rounds):
        for kind in (Kind.REJECTED, Kind.STALE, Kind.DETACHED):
            for route in rig.shard_of if kind is Kind.STALE else rig.ends(kind):
                failed = kind if random.random() < share else None
                rig.try_(ASPECTS[kind], failed, route, float(second))
        for alarm in rig.play_round(set()):
            if alarm.tier is Tier.PAGE:
                pages += 1
                rig.detector.observe(resolved(alarm.shard, alarm.at))
    assert pages * budget_rounds <= rounds


def test_a_session_that_ends_against_the_protocol_pages_sooner_than_one_that_ends_normally() -> None:
    rounds = {}
    for violation in (True, False):
        rig = Rig(grid(1, 3, 3))
        route = end_of(Kind.DETACHED, rig)
        for number in range(1, 60):
            failed = Kind.DETACHED if number % 10 == 0 else None
            rig.try_(Aspect.SESSION, failed, route, number, violation=violation)
            if any(alarm.tier is Tier.PAGE for alarm in rig.play_round(set())):
                rounds[violation] = number
                break
    assert rounds[True] <= 31  # the third time
    assert rounds.get(False, 60) > rounds[True]


def test_two_restarts_of_every_node_do_not_page() -> None:
    rig = Rig(grid(1, 3, 3))
    for number in range(300):
        for place, route in enumerate(rig.ends(Kind.DETACHED)):
            failed = Kind.DETACHED if number in (100 + 10 * place, 200 + 10 * place) else None
            rig.try_(Aspect.SESSION, failed, route, float(number))
        for route in rig.shard_of:
            rig.tell(Live.EXPECTED, route, number, number)
            rig.tell(Live.ARRIVED, route, number, number + 0.1)
        assert [alarm for alarm in rig.detector.advance(number + 0.2) if alarm.tier is Tier.PAGE] == []


def test_a_rolling_deploy_and_its_rollback_raise_no_alarm() -> None:
    """Every two seconds one node ends all its sessions, and then again for the rollback."""
    rig = Rig(grid(1, 6, 6))
    for number in range(60):
        for place, route in enumerate(rig.ends(Kind.DETACHED)):
            away = number in (20 + 2 * (place % 6), 40 + place % 6)
            rig.try_(Aspect.SESSION, Kind.DETACHED if away else None, route, float(number))
        assert rig.play_round(set()) == []


@pytest.mark.parametrize(("outsiders", "pages"), [("abcabc", False), ("aaaaaa", True)])
def test_the_session_ends_of_different_outsiders_do_not_add_up(outsiders: str, pages: bool) -> None:
    rig = Rig(grid(1, 3, 3))
    for number, outsider in enumerate(outsiders):
        name = CanaryName(f"s0-outside-{outsider}")
        rig.try_(Aspect.SESSION, Kind.DETACHED, Route(name, name), float(number))
        rig.play_round(set())
    assert any(alarm.tier is Tier.PAGE for alarm in rig.alarms) is pages


def test_a_page_for_one_kind_does_not_hide_another() -> None:
    rig = Rig(grid(1, 3, 3))
    route = end_of(Kind.DUPLICATED, rig)
    until_page(rig, Kind.DUPLICATED, route)
    for number in range(10, 15):
        rig.try_(Aspect.ARRIVAL, Kind.DUPLICATED, route, number)
        assert rig.detector.advance(number) == []  # the shard pages for this kind already
    alarms: list[Alarm] = []
    for number in range(20, 25):
        rig.rounds = count(number)
        alarms += rig.play_round({route})
    assert [(alarm.was, alarm.tier, alarm.kind) for alarm in alarms] == [
        (Tier.PAGE, Tier.PAGE, Kind.UNDELIVERED)
    ]
    rig.detector.observe(resolved("shard-0", 30))
    assert rig.detector.evidence("shard-0").tier is Tier.OK
    rig.alarms.clear()
    assert until_page(rig, Kind.DUPLICATED, route) <= 3


def play_latencies(
    rig: Rig, seconds: int, latency_s: Callable[[Route], float], start: int = 0
) -> list[Alarm]:
    alarms: list[Alarm] = []
    for second in range(start, start + seconds):
        for route in rig.shard_of:
            rig.tell(Live.EXPECTED, route, second, second)
        for route in rig.shard_of:
            rig.tell(Live.ARRIVED, route, second, second + latency_s(route))
        alarms += rig.detector.advance(second + 0.99)
        if any(alarm.tier is Tier.PAGE for alarm in alarms):
            break
    return alarms


def test_latency_above_the_learned_and_the_configured_bound_is_late() -> None:
    random, rig = Random(2), Rig(grid(1, 2, 2))
    slow, *_ = rig.shard_of
    usual = play_latencies(rig, 600, lambda route: random.lognormvariate(-2.8, 0.6))
    assert usual == []
    worse = play_latencies(
        rig, 300, lambda route: random.lognormvariate(-2.8, 0.6) + 0.3 * (route == slow), 600
    )
    assert worse == []  # several times slower than normal, but within the tolerated half second
    alarms = play_latencies(
        rig, 60, lambda route: random.lognormvariate(-2.8, 0.6) + 0.6 * (route == slow), 900
    )
    assert [(alarm.tier, alarm.kind) for alarm in alarms] == [
        (Tier.SUSPECT, Kind.LATE),
        (Tier.PAGE, Kind.LATE),
    ]
    assert alarms[-1].routes == (slow,)
    assert alarms[-1].onset_at == 900
    assert alarms[-1].at < 920
    failed = [trial for trial in rig.findings if isinstance(trial, Trial)]
    assert {trial.failed for trial in failed} == {Kind.LATE}
    assert {trial.route for trial in failed if trial.due_at >= 900} == {slow}


@pytest.mark.parametrize(
    ("resent_at", "round_trip_s", "latency_s", "pages"),
    [
        pytest.param(400, 0.22, 0.6, False, id="TCP sends slowly after a loss"),
        pytest.param(400, 0.22, 0.98, True, id="slower than the loss explains"),
        pytest.param(400, 0.98, 0.98, True, id="the path itself has become slow"),
        pytest.param(400, 0.001, 0.6, True, id="a short path"),
        pytest.param(10, 0.22, 0.6, True, id="the loss was long ago"),
    ],
)
def test_a_resent_packet_explains_two_usual_round_trips(resent_at, round_trip_s, latency_s, pages) -> None:
    rig = Rig(grid(1, 2, 2))
    assert play_latencies(rig, 400, lambda _: 0.22) == []
    for at, measured_s, resent in (0, 0.22, 0), (resent_at, round_trip_s, 1):
        address = AddressPath("n1", PathState.WORKING, measured_s, packets=50, resent=resent)
        rig.detector.observe_path(PathMeasured("shard-0", at, (address,)))
    alarms = play_latencies(rig, 60, lambda _: latency_s, 400)
    assert [alarm.tier for alarm in alarms] == ([Tier.SUSPECT, Tier.PAGE] if pages else [])


def test_a_shard_without_a_heartbeat_that_counts_pages_as_unmeasured() -> None:
    """The agent observes its sessions, but all heartbeats are excused."""
    rig = Rig(grid(1, 2, 2))
    alarms: list[Alarm] = []
    for second in range(100):
        for route in rig.ends(Kind.DETACHED):
            rig.try_(Aspect.SESSION, None, route, second)
        alarms += rig.play_round(set(), excused=set(rig.shard_of) if second >= 50 else ())
    assert [(alarm.tier, alarm.kind) for alarm in alarms] == [(Tier.PAGE, Kind.UNMEASURED)]
    assert alarms[0].onset_at == pytest.approx(50, abs=1.5)
    assert alarms[0].at == pytest.approx(80, abs=1.5)


def test_an_agent_that_cannot_observe_sessions_raises_no_alarm() -> None:
    rig = Rig(grid(1, 2, 2))
    for _ in range(100):
        assert rig.play_round(set(), excused=set(rig.shard_of)) == []


@pytest.mark.slow
def test_the_loss_of_a_shard_that_always_loses_some_is_learned_and_reported() -> None:
    rig, random = Rig(grid(1, 3, 6)), Random(1)
    pages = 0
    while not rig.told(Tolerated):
        missing = {route for route in rig.shard_of if random.random() < 0.0012}
        pages += sum(alarm.tier is Tier.PAGE for alarm in rig.play_round(missing))
        for alarm in rig.alarms:
            if alarm.tier is Tier.PAGE:
                rig.detector.observe(resolved(alarm.shard, alarm.at))
        rig.alarms.clear()
    (told,) = rig.told(Tolerated)
    assert told.loss == rig.detector.tolerated_loss("shard-0")
    assert told.settled >= 100_000
    assert told.missed / told.settled == pytest.approx(0.0012, rel=0.3)
    assert 3 * 0.0010 < told.loss < 3 * 0.0020


@pytest.mark.slow
def test_a_shard_that_is_probed_more_often_is_not_reported_as_late_sooner() -> None:
    """With five heartbeats in each slot, each one is a round of its own; the slowest of a slot does not stand
    for all.
    """
    rig, random = Rig(grid(1, 2, 2)), Random(1)
    for slot in range(2500):
        probes = 1 if slot < 500 else 5
        for probe in range(probes):
            due_at = slot + probe / probes
            for route in rig.shard_of:
                rig.tell(Live.EXPECTED, route, due_at, due_at)
            for route in rig.shard_of:
                rig.tell(Live.ARRIVED, route, due_at, due_at + random.uniform(0.6, 1.4))
            assert [alarm for alarm in rig.detector.advance(due_at + 0.1) if alarm.tier is Tier.PAGE] == []


def test_the_alarm_for_one_kind_ends_while_another_incident_is_open_on_the_shard() -> None:
    rig = Rig(grid(1))
    rig.play_until(Tier.PAGE, independently(1.0), Random(1))
    state = rig.detector._shards["shard-0"]
    state.paging.add(Kind.REJECTED)
    assert rig.detector.end_alarms(["shard-0", "gone"], {"shard-0": {Kind.REJECTED}}, 100.0) == []
    assert (state.tier, state.paging) == (Tier.PAGE, {Kind.REJECTED})
    # The silence may raise an alarm again, but only by new evidence.
    assert rig.detector.evidence("shard-0").by_kind[Kind.UNDELIVERED] < 100
    (over,) = rig.detector.end_alarms(["shard-0"], {}, 101.0)
    assert (over.tier, over.was, state.paging) == (Tier.OK, Tier.PAGE, set())
