"""The metrics of an agent: what is counted, and that the plan bounds the labels."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from canary.events import (
    FAILED,
    Acked,
    AddressPath,
    Alarm,
    Aspect,
    Attached,
    Availability,
    Blind,
    Canary,
    CanaryName,
    Change,
    ClockWrong,
    Detached,
    Excuse,
    Kind,
    Live,
    Measured,
    Outcome,
    PathMeasured,
    PathState,
    Refused,
    Route,
    Sent,
    SentElsewhere,
    Skipped,
    Stalled,
    Tier,
    Unanswered,
    Verdict,
)
from canary.judge.batches import Successes
from canary.outputs.metrics import definitions as metrics
from canary.outputs.metrics.alerts import alert_families
from canary.outputs.metrics.histogram import Exemplar, Histogram
from canary.outputs.metrics.metrics import AgentMetrics, MeasuredValues
from canary.outputs.metrics.nodes import NodeMetrics
from tests.outputs.records import (
    FAR,
    SENDER,
    WALL_OFFSET_S,
    closed,
    deliveries,
    failed,
    heartbeat,
    incident_changed,
    labels,
    maintenance,
    settled,
    trial,
)
from tests.outputs.records import counted as counted_deliveries

CANARIES = [
    Canary(SENDER, "us-east", "us-east", "http://x", sends=True),
    Canary(FAR, "us-east", "us-east", "http://x", sends=False),
]
ROUTES = [Route(SENDER, SENDER), Route(SENDER, FAR)]
NOTHING = MeasuredValues({}, {}, {}, 0, 0.0, 0)
WITH_NAMES = {family.instrument for family in (*NodeMetrics(1.0).families(0.0), *alert_families([], ""))}
"""`test_nodes.py` tests their bounds."""

AWAY = CanaryName("singapore-1-a")


def counted(*events, outside=NOTHING, now=200.0, canaries=CANARIES, routes=ROUTES):
    """Return the values of each instrument by labels: a number, or the count of a histogram."""
    counting = AgentMetrics(canaries, routes, WALL_OFFSET_S, 90.0, "1.0")
    for event in events:
        counting.observe(event)
    return {
        family.instrument: {
            point: value.count if isinstance(value, Histogram) else value for point, value in family.points
        }
        for family in counting.families(now, outside)
    }


def outcome(live, at=105.0, route=ROUTES[1]):
    return Outcome(heartbeat().id, route, live, at - 1, at, None, labels(FAR))


def test_a_verdict_is_counted_once_and_its_change_separately():
    """A counter never decreases. To get the final verdicts, subtract the changed ones."""
    missed = settled(heartbeat(), FAR, Verdict.UNDELIVERED, None)
    late = replace(missed, verdict=Verdict.LATE, upgrades=Verdict.UNDELIVERED)
    slow = settled(heartbeat(3), FAR, Verdict.LATE, 7.0)
    found = counted(missed, late, settled(heartbeat(2), FAR), slow)
    route = ("us-east", SENDER, FAR, "us-east", "us-east")
    assert found[metrics.DELIVERIES][*route, "undelivered"] == 1
    assert found[metrics.DELIVERIES][*route, "delivered"] == 1
    assert found[metrics.DELIVERIES][*route, "late"] == 1
    assert found[metrics.UPGRADES] == {("us-east", "undelivered", "late"): 1}
    assert list(found[metrics.LATENCY].values()) == [1]


def test_service_level_verdicts_start_at_zero_on_every_route():
    """Otherwise Prometheus would calculate no increase at the first loss, and no rule would fire."""
    found = counted()[metrics.DELIVERIES]
    assert set(found.values()) == {0}
    assert {labels[-1] for labels in found} == {"delivered", *(verdict.value for verdict in FAILED)}
    assert len(found) == 5 * len(ROUTES)
    for instrument in (metrics.SENT, metrics.SKIPPED):
        assert counted()[instrument] == {("us-east", SENDER): 0}
    assert list(counted()[metrics.ANSWERED].values()) == [0, 0, 0]


def test_a_route_of_an_earlier_plan_adds_no_label():
    stranger = replace(settled(heartbeat()), route=Route(SENDER, CanaryName("stranger")))
    assert counted(stranger)[metrics.DELIVERIES] == counted()[metrics.DELIVERIES]


def test_a_heartbeat_that_arrived_everywhere_counts_like_one_event_for_each_receiver():
    """The judge joins these events, so nearly all deliveries are counted in this way."""
    receivers = settled(heartbeat(), SENDER), settled(heartbeat(), FAR), settled(heartbeat(), AWAY)
    together = deliveries(heartbeat(), *receivers)
    found = counted(together, now=110.0)
    assert found == counted(*together.events(), now=110.0)
    assert found[metrics.LATENCY] == {("us-east", "us-east", "us-east"): 2}
    assert found[metrics.EXERCISED][("us-east", SENDER, FAR)] == receivers[1].at + WALL_OFFSET_S


def second(due_at, found, provisional=()):
    return Measured(due_at + 4.0, 1.0, (counted_deliveries(due_at, found),), provisional)


def test_availability_covers_ten_seconds_and_reach_a_minute_and_both_are_absent_without_counts():
    seconds = [second(float(at), Availability(at < 186, at >= 186)) for at in range(100, 196)]
    found = counted(*seconds)
    assert (found[metrics.AVAILABILITY], found[metrics.REACH]) == (
        {("us-east",): 0.0},
        {("us-east",): 50 / 60},
    )
    for silent in (counted(*seconds, now=300.0), counted(second(195.0, Availability(5, unwatched=4)))):
        assert silent[metrics.AVAILABILITY] == silent[metrics.REACH] == {}


def test_the_availability_stays_while_another_sending_region_is_silent():
    own = counted_deliveries(195.0, Availability(arrived=1, failed=3))
    silent = replace(own, group=replace(own.group, sender_region="far"), deliveries=Availability(unwatched=4))
    assert counted(Measured(199.0, 1.0, (own,), (silent,)))[metrics.AVAILABILITY] == {("us-east",): 0.25}


def test_due_deliveries_start_at_zero_and_only_final_counts_are_added():
    assert list(counted()[metrics.DUE].values()) == [0, 0, 0, 0]
    overdue = (counted_deliveries(101.0, Availability(failed=9)),)
    found = counted(second(100.0, Availability(1, 2, 3, 4), overdue))[metrics.DUE]
    assert {labels[-1]: count for labels, count in found.items()} == {
        "arrived": 1,
        "failed": 2,
        "replaced": 3,
        "unwatched": 4,
    }


def test_each_route_has_the_time_of_its_last_heartbeat():
    found = counted(outcome(Live.ARRIVED), outcome(Live.EXCUSED, at=110.0))[metrics.EXERCISED]
    assert found == {("us-east", SENDER, SENDER): 0, ("us-east", SENDER, FAR): WALL_OFFSET_S + 105.0}
    assert counted(outcome(Live.MISSED))[metrics.EXERCISED] == found


def test_sessions_are_counted_by_state_and_when_they_end():
    here = Attached(SENDER, 100.0, "us-east-1", "good-1", "c1")
    found = counted(here, Attached(FAR, 100.0, "us-east-2", "good-1", "c2"))
    assert found[metrics.SESSIONS][("us-east", "us-east", "attached")] == 2
    gone = Detached(SENDER, 110.0, "1006: some text", violation=True)
    found = counted(here, gone, gone)  # a second event about the same lost session does not count
    assert found[metrics.SESSIONS] == {
        ("us-east", "us-east", "attached"): 0,
        ("us-east", "us-east", "detached"): 2,
    }
    assert found[metrics.SESSIONS_ENDED] == {("us-east", "us-east", "yes"): 1}


def test_incidents_tiers_blindness_and_stalls_are_counted():
    page = Alarm("us-east", Tier.PAGE, Tier.SUSPECT, 120.0, 1e7, 0.5, 110.0, ())
    found = counted(page, incident_changed(Change.OPENED), Blind(130.0, 60.0, "no network", over=False))
    assert found[metrics.TIER] == {("us-east",): 2}
    assert found[metrics.INCIDENTS][("undelivered",)] == 1
    assert found[metrics.INCIDENTS_OPEN][("us-east", "undelivered")] == 1
    assert found[metrics.BLIND] == {(): 1}
    over = [incident_changed(Change.OPENED), incident_changed(Change.RESOLVED)]
    over += [Stalled(140.0, 2.5), Stalled(145.0, 1.0)]
    found = counted(*over, Blind(150.0, 60.0, "no network", over=True))
    assert not any(found[metrics.INCIDENTS_OPEN].values())
    assert (found[metrics.BLIND], found[metrics.STALLS], found[metrics.STALLED_TIME]) == (
        {(): 0},
        {(): 2},
        {(): 3.5},
    )


def test_a_wrong_clock_is_published_until_it_is_right():
    wrong = ClockWrong(130.0, 60.0, "3 s ahead", over=False)
    states = [
        counted(*events)[metrics.CLOCK_WRONG] for events in ((), (wrong,), (wrong, replace(wrong, over=True)))
    ]
    assert states == [{(): 0}, {(): 1}, {(): 0}]


@pytest.mark.parametrize(("error_s", "shown"), [(0.02, {("us-east",): 0.02}), (None, {})])
def test_the_error_of_latencies_between_two_machines_is_published_while_it_is_known(error_s, shown):
    earlier = SentElsewhere(heartbeat(), 90.1, 90.0, 0.5)
    found = counted(earlier, SentElsewhere(heartbeat(), 100.1, 100.0, error_s))
    assert found[metrics.LATENCY_ERROR] == shown


def test_trials_are_counted_by_result():
    found = counted(*[trial(None, aspect=Aspect.SEND)] * 2, trial(Kind.DUPLICATED))[metrics.TRIALS]
    assert sum(found.values()) == 3
    assert {labels[2] for labels in found} == {"ok", "duplicated"}
    joined = Successes(Aspect.SEND, 100.0, 100.1, None, tuple(ROUTES), (labels(FAR),) * 2)
    assert counted(joined)[metrics.TRIALS] == {("us-east", "send", "ok"): 2}


def test_measurements_become_metrics():
    outside = MeasuredValues(
        {"us-east": {Kind.LOST: 12.0}}, {"traces": 3}, {"unwritten": 2}, 4096, 1.5, 10**8
    )
    found = counted(outside=outside)
    assert found[metrics.EVIDENCE] == {("us-east", "lost"): 12.0}
    assert found[metrics.JOURNAL_WAITING] == {("traces",): 3}
    assert found[metrics.DROPPED] == {("unwritten",): 2}
    assert found[metrics.JOURNAL_SIZE] == {(): 4096}
    assert counted()[metrics.JOURNAL_SIZE] == {}  # not measured yet
    assert found[metrics.STARTED] == {(): WALL_OFFSET_S + 90.0}
    assert (found[metrics.CPU], found[metrics.MEMORY]) == ({(): 1.5}, {(): 10**8})


def test_no_label_has_values_that_a_shard_chooses():
    """A shard names its nodes and builds itself, and the number of ids and reasons is unbounded."""
    for instrument in set(metrics.INSTRUMENTS) - WITH_NAMES:
        assert not set(instrument.labels) & {"node", "build", "heartbeat", "incident", "reason", "trace"}


def test_the_plan_bounds_the_number_of_series():
    strange = [
        Refused(heartbeat(seq).id, 100.0, f"error {seq}: a text of its own") for seq in range(1000)
    ] + [replace(failed(heartbeat(seq)), node=f"node-{seq}", build=f"build-{seq}") for seq in range(1000)]
    told = counted(*strange)
    assert sum(len(points) for points in told.values()) == sum(
        len(points) for points in counted(strange[0], strange[1000]).values()
    )


def test_every_instrument_has_values_with_its_declared_labels():
    for instrument, points in counted(
        *[Sent(heartbeat(), 100.1), closed(heartbeat()), settled(heartbeat())]
    ).items():
        assert instrument in metrics.INSTRUMENTS
        assert all(len(point) == len(instrument.labels) for point in points)
    assert set(counted()) == set(metrics.INSTRUMENTS) - set(metrics.OF_FUNCTIONS) - WITH_NAMES


def test_a_histogram_is_exact_to_nine_per_cent():
    for value in (0.0004, 0.001, 0.0078125, 0.1, 1.0, 3.7, 60.0):
        histogram = Histogram()
        histogram.observe(value)
        ((index, count),) = histogram.buckets.items()
        assert count == 1
        assert 2 ** (index / 8) < value * (1 + 1e-12)
        assert value <= 2 ** ((index + 1) / 8) * (1 + 1e-12)


@pytest.mark.parametrize("values", [[0.3, 0.2, 4.0], [0.3, 0.0, 0.2], [0.0], []], ids=str)
def test_values_that_are_counted_together_count_the_same(values):
    one, other = Histogram(), Histogram()
    for _ in range(2):
        for value in values:
            one.observe(value)
        other.waiting += values
        other.count_waiting()
    assert one == other


def test_a_histogram_has_sum_minimum_and_maximum():
    histogram = Histogram()
    for value in (0.5, 0.25, 0.0, 2.0):
        histogram.observe(value)
    assert (histogram.count, histogram.zeros, histogram.total) == (4, 1, 2.75)
    assert (histogram.least, histogram.most) == (0.0, 2.0)
    for values in permutations((0.5, 0.25, 2.0)):
        histogram = Histogram()
        for value in values:
            histogram.observe(value)
        assert (histogram.least, histogram.most) == (0.25, 2.0)


def latency_exemplars(*events, is_traced):
    counting = AgentMetrics(CANARIES, ROUTES, WALL_OFFSET_S, 90.0, "1.0", is_traced)
    for event in events:
        counting.observe(event)
    return {
        family.instrument: [exemplar for _, value in family.points for exemplar in value.exemplars.values()]
        for family in counting.families(200.0, NOTHING)
        if family.instrument in (metrics.LATENCY, metrics.SEND_DURATION)
    }


def test_routes_from_another_agent_are_counted_and_its_sends_are_not():
    sender, *receivers = CANARIES
    routes, senders = [ROUTES[1], Route(AWAY, FAR)], [replace(sender, name=AWAY), sender]
    counting = AgentMetrics(receivers, routes, WALL_OFFSET_S, 90.0, "1.0", remote_senders=senders)
    counting.observe(settled(heartbeat(), FAR))
    counting.observe(closed(heartbeat()))
    found = {family.instrument: dict(family.points) for family in counting.families(200.0, NOTHING)}
    assert sum(found[metrics.DELIVERIES].values()) == 1
    assert found[metrics.ROUTES] == {("us-east",): 2}
    assert found[metrics.SENT] == found[metrics.SEND_DURATION] == {}


def test_latencies_link_to_the_trace_of_their_heartbeat_if_it_is_exported():
    beat = heartbeat(due_at=100.0)
    end = closed(beat, settled(beat, FAR, latency_s=0.004), settled(beat, SENDER, latency_s=0.5))
    found = latency_exemplars(end, is_traced=lambda heartbeat: heartbeat is beat)
    assert found[metrics.LATENCY] == [
        Exemplar(latency_s, beat.trace_id, 100.0 + latency_s + WALL_OFFSET_S, beat.send_span_id)
        for latency_s in (0.004, 0.5)
    ]
    (duration,) = found[metrics.SEND_DURATION]
    assert duration.trace_id == beat.trace_id
    assert duration.value == pytest.approx(end.answered_at - end.sent_at)
    assert duration.wall == end.answered_at + WALL_OFFSET_S
    assert not any(latency_exemplars(end, is_traced=lambda _: False).values())


def test_a_histogram_keeps_the_latest_exemplar_of_each_doubling():
    histogram, newest, zero = Histogram(), Exemplar(0.3, "02", 200.0), Exemplar(0.0, "04", 50.0)
    two = Exemplar(2.0, "05", 60.0)
    others = Exemplar(0.4, "01", 100.0), Exemplar(0.5, "03", 150.0), Exemplar(1.5, "06", 55.0)
    for exemplar in (others[0], newest, zero, two, *others[1:]):
        histogram.add_exemplar(exemplar)
    assert list(histogram.exemplars.values()) == [newest, zero, two]


def test_an_exemplar_is_only_for_a_latency_that_is_counted():
    beat = heartbeat()
    late = settled(beat, FAR, Verdict.LATE, latency_s=9.0)
    unknown = settled(beat, FAR, latency_s=None)
    for one in (late, unknown):
        assert latency_exemplars(one, closed(beat, one), is_traced=lambda _: True)[metrics.LATENCY] == []


def test_maintenance_is_a_gauge_for_each_shard():
    assert counted()[metrics.MAINTENANCE] == {("us-east",): 0}
    assert counted(maintenance())[metrics.MAINTENANCE] == {("us-east",): 1}
    assert counted(maintenance(shards=()))[metrics.MAINTENANCE] == {("us-east",): 1}
    assert counted(maintenance(shards=("singapore",)))[metrics.MAINTENANCE] == {("us-east",): 0}
    assert counted(maintenance(), maintenance(over=True))[metrics.MAINTENANCE] == {("us-east",): 0}


def test_each_shard_region_and_canary_has_values_of_its_own():
    """No region has the name of a shard here, and each value occurs once where possible."""
    canaries = [
        Canary(SENDER, "eu", "us-east", "http://x", sends=True),
        Canary(FAR, "asia", "us-east", "http://x", sends=True),
        Canary(AWAY, "asia", "singapore", "http://y", sends=True),
    ]
    here, far, away = ROUTES[0], ROUTES[1], Route(AWAY, AWAY)
    first, second = heartbeat(1), heartbeat(5, 102.0)
    other = replace(heartbeat(), id=f"e1.{AWAY}.1", sender=AWAY, shard="singapore")
    in_singapore = replace(labels(FAR), shard="singapore")
    missed = settled(second, FAR, Verdict.UNDELIVERED, None)
    lost = replace(settled(other, AWAY, Verdict.LOST, None), route=away, labels=in_singapore)
    opened = incident_changed()
    late = replace(opened.incident, id="i2", kind=Kind.LATE, shards=("singapore", "us-east"))
    arrived = [settled(first, SENDER, latency_s=0.25), settled(first, FAR, latency_s=0.5)]
    counting = AgentMetrics(canaries, [here, far, away], WALL_OFFSET_S, 90.0, "1.0")
    for event in [
        *(Attached(name, 95.0, "n", "b", "c") for name in (SENDER, FAR, AWAY)),
        *(Sent(of, of.due_at + lag_s) for of, lag_s in ((first, 0.125), (second, 0.25), (other, 0.5))),
        Skipped(AWAY, 2, 101.0, 101.0, "no session", Excuse.NO_SESSION),
        *(Acked(of.id, 103.0, "n", "b") for of in (first, second)),
        Refused(other.id, 103.0, "HTTP 429"),
        Unanswered(f"e1.{FAR}.1", 103.0, "timeout"),
        deliveries(first, *arrived),
        deliveries(second, settled(second, SENDER, latency_s=0.25)),
        *(missed, missed, *[replace(missed, verdict=Verdict.LATE, upgrades=Verdict.UNDELIVERED)] * 2, lost),
        settled(second, SENDER, Verdict.VOID, None),
        replace(outcome(Live.ARRIVED, at=104.0, route=away), labels=in_singapore),
        *(outcome(Live.MISSED, at=104.0), replace(outcome(Live.MISSED, route=away), labels=in_singapore)),
        *(trial(Kind.DUPLICATED), replace(trial(None, aspect=Aspect.LOOK), labels=in_singapore)),
        *(
            closed(first),
            replace(closed(other), answered_at=101.001),
            replace(closed(other), answered_at=None),
        ),
        Detached(FAR, 106.0, "1006", violation=False),
        *[Attached(AWAY, 106.0, "n", "b", "c"), Detached(AWAY, 106.0, "1002", violation=True)] * 2,
        Alarm("singapore", Tier.SUSPECT, Tier.OK, 106.0, 1e3, 0.5, 100.0, ()),
        *(opened, *(replace(opened, incident=replace(late, id=name)) for name in ("i2", "i3", "i4"))),
        replace(opened, change=Change.RESOLVED, incident=replace(late, id="i3")),
        maintenance(shards=("singapore",)),
        *(SentElsewhere(first, 100.1, 100.0, 0.02), SentElsewhere(other, 100.1, 100.0, 0.03)),
    ]:
        counting.observe(event)
    found = {
        family.instrument: {
            point: (value.count, pytest.approx(value.total)) if isinstance(value, Histogram) else value
            for point, value in family.points
            if value
        }
        for family in counting.families(110.0, NOTHING)
    }
    for own in (metrics.BUILD, metrics.STARTED, metrics.LOOP_LAG, metrics.COLLECTION_PAUSE):
        del found[own]
    assert {instrument: points for instrument, points in found.items() if points} == {
        metrics.SENT: {("us-east", SENDER): 2, ("singapore", AWAY): 1},
        metrics.SKIPPED: {("singapore", AWAY): 1},
        metrics.ANSWERED: {
            ("us-east", SENDER, "accepted"): 2,
            ("us-east", FAR, "unanswered"): 1,
            ("singapore", AWAY, "refused"): 1,
        },
        metrics.DELIVERIES: {
            ("us-east", SENDER, SENDER, "eu", "eu", "delivered"): 2,
            ("us-east", SENDER, FAR, "eu", "asia", "delivered"): 1,
            ("us-east", SENDER, SENDER, "eu", "eu", "void"): 1,
            ("us-east", SENDER, FAR, "eu", "asia", "undelivered"): 2,
            ("singapore", AWAY, AWAY, "asia", "asia", "lost"): 1,
        },
        metrics.UPGRADES: {("us-east", "undelivered", "late"): 2},
        metrics.TRIALS: {("us-east", "arrival", "duplicated"): 1, ("singapore", "look", "ok"): 1},
        metrics.LATENCY: {
            ("us-east", "eu", "eu"): (2, 0.5),
            ("us-east", "eu", "asia"): (1, 0.5),
            ("singapore", "asia", "asia"): (0, 0.0),
        },
        metrics.LATENCY_ERROR: {("us-east",): 0.02, ("singapore",): 0.03},
        metrics.SEND_LAG: {("us-east",): (2, 0.375), ("singapore",): (1, 0.5)},
        metrics.SEND_DURATION: {("us-east", "eu"): (1, 0.002), ("singapore", "asia"): (1, 1.0)},
        metrics.EXERCISED: {
            ("us-east", SENDER, SENDER): 102.25 + WALL_OFFSET_S,
            ("us-east", SENDER, FAR): 104.0 + WALL_OFFSET_S,
            ("singapore", AWAY, AWAY): 105.0 + WALL_OFFSET_S,
        },
        metrics.SESSIONS: {
            ("us-east", "eu", "attached"): 1,
            ("us-east", "asia", "detached"): 1,
            ("singapore", "asia", "detached"): 1,
        },
        metrics.SESSIONS_ENDED: {("us-east", "asia", "no"): 1, ("singapore", "asia", "yes"): 2},
        metrics.TIER: {("us-east",): 2, ("singapore",): 2},
        metrics.INCIDENTS: {("undelivered",): 1, ("late",): 3},
        metrics.INCIDENTS_OPEN: {
            ("us-east", "undelivered"): 1,
            ("us-east", "late"): 2,
            ("singapore", "late"): 2,
        },
        metrics.MAINTENANCE: {("singapore",): 1},
        metrics.ROUTES: {("us-east",): 2, ("singapore",): 1},
    }


def test_a_tier_is_that_of_the_shards_own_alarm_until_an_incident_affects_it():
    canaries = [*CANARIES, Canary(AWAY, "singapore", "singapore", "http://y", sends=True)]
    suspect = Alarm("singapore", Tier.SUSPECT, Tier.OK, 106.0, 1e3, 0.5, 100.0, ())
    found = counted(suspect, incident_changed(), canaries=canaries)
    assert found[metrics.TIER] == {("us-east",): 2, ("singapore",): 1}


def test_an_incident_that_changes_is_counted_once():
    changed = incident_changed(Change.UPDATED)
    assert counted(incident_changed(), changed)[metrics.INCIDENTS][("undelivered",)] == 1
    wide = replace(changed.incident, shards=("singapore", "us-east"))
    found = counted(replace(changed, incident=wide))  # an earlier run opened it
    assert found[metrics.INCIDENTS][("undelivered",)] == 0
    assert found[metrics.INCIDENTS_OPEN][("us-east", "undelivered")] == 1


def test_a_shard_has_a_round_trip_only_while_one_figure_fits_all_its_addresses():
    near, far = (AddressPath("n", PathState.WORKING, seconds, 100, 3) for seconds in (0.02, 0.2))
    alike, unlike = PathMeasured("us-east", 100, (far, far)), PathMeasured("us-east", 105, (near, far))
    assert counted(alike)[metrics.ROUND_TRIP] == {("us-east",): 0.2}
    found = counted(alike, unlike)
    assert found[metrics.ROUND_TRIP] == {}
    assert (found[metrics.PACKETS_RESENT]["us-east",], found[metrics.PACKETS]["us-east",]) == (12, 400)
