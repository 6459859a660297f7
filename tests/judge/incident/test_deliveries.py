"""The share that fails now, where the counts of the last seconds do not show it."""

from msgspec.structs import replace

from canary.config import Heartbeats
from canary.events import Availability, Counted, DeliveryGroup, Incident, Kind, Measured, Rate
from canary.judge.incident.deliveries import KEPT_S, IncidentDeliveries
from canary.judge.incident.history import TrialHistory
from tests.outputs.records import incident

INCIDENT = replace(incident(), onset_wall=0.0, resolved_wall=None)
GROUP = DeliveryGroup(INCIDENT.shards[0], "us", "us", "b1")
FAILING, CLEAN, UNWATCHED = (
    Availability(arrived=6, failed=3),
    Availability(arrived=9),
    Availability(unwatched=9),
)


def after(seconds: list[Availability], every_s: int = 1) -> Incident:
    """Return the incident after these counts, one in each second from its onset. It is evaluated every `every_s`."""
    deliveries, state = IncidentDeliveries(Heartbeats(), 0.0, (), TrialHistory()), INCIDENT
    for second, counts in enumerate(seconds):
        due_at, now = second + 0.5, second + 4.5
        deliveries.observe(Measured(now, 1.0, (Counted(due_at, GROUP, counts),), ()), [state])
        if counts.failed:
            state = replace(state, last_failure_wall=due_at)
        if second % every_s == 0:
            state = deliveries.with_shares(state, now)
    return state


def test_an_agent_that_measures_nothing_any_more_has_no_share_that_fails_now():
    assert after([FAILING] * 20).current.share == 1 / 3
    blind = after([FAILING] * 20 + [UNWATCHED] * 10)
    assert (blind.current, blind.deliveries.share) == (Rate(0, 0), 1 / 3)


def test_an_incident_that_still_fails_does_not_say_that_nothing_fails():
    assert after([FAILING] * 20 + [CLEAN] * int(KEPT_S + 30), every_s=10).current.missed > 0


def test_the_share_of_refused_sends_leaves_out_other_agents_whose_refused_sends_are_not_seen():
    def share(kind: Kind) -> float:
        deliveries = IncidentDeliveries(Heartbeats(), 0.0, (), TrialHistory(), regions={"us"})
        state = replace(INCIDENT, kind=kind, last_failure_wall=20.0)
        for second in range(20):
            own = Counted(second + 0.5, GROUP, FAILING)
            remote = Counted(own.due_at, from_europe, Availability(arrived=6, unwatched=3))
            deliveries.observe(Measured(second + 4.5, 1.0, (own, remote), ()), [state])
        return deliveries.with_shares(state, 23.5).current.share

    from_europe = DeliveryGroup(GROUP.shard, "eu", "us", "b1")
    assert (share(Kind.REJECTED), share(Kind.UNDELIVERED)) == (3 / 9, 3 / 15)
