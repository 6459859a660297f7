"""No rhythm of faults of the agent hides a dead node: it pages, or the agent reports that it is blind."""

from itertools import count

import pytest

from canary.config import Detection
from canary.events import Attached, Blind, Detached, Fact, Finding, IncidentChanged, IncidentId, Kind, Stalled
from canary.judge.watch import Watch
from tests.judge.probed_fleet import plan_with

NAMES = [canary.name for canary in plan_with([]).canaries]
FAULTS = {
    "stall": lambda at: [Stalled(at, 1.5)],
    "clock step": lambda at: [Stalled(at, 0.0)],
    "no network for 4 s": lambda at: [Stalled(at + second, 1.0) for second in range(4)],
    "bug": lambda at: [Detached(NAMES[0], at, "a bug", bug=True), Detached(NAMES[0], at + 1, "refused")],
}


def seconds_until_alert(facts: list[Fact], period_s: float, session_down_s: float) -> float | None:
    """Return when the first alert about a node that dies at the time 0 is due, given the faults of the
    agent.
    """
    plan = plan_with([], period_s=period_s, detection=Detection(session_down_s=session_down_s))
    watch = Watch(plan.config, plan.canaries, plan.routes, 0.0, lambda wall: IncidentId(f"{wall:.0f}"))
    for name in NAMES:
        watch.observe(Attached(name, 0.0, f"n-{name}", "good-1", "c"))
    watch.observe(Detached(NAMES[0], 0.0, "refused"))
    for fact in facts:
        findings: list[Finding] = []
        began_at = fact.at - (fact.lasted_s if isinstance(fact, Stalled) else 0.0)
        while (at := watch.next_deadline()) is not None and at < began_at:
            findings += watch.advance(at)
        for one in [*findings, *watch.observe(fact), *watch.advance(fact.at)]:
            if isinstance(one, Blind) or (
                isinstance(one, IncidentChanged) and one.incident.kind is Kind.DETACHED
            ):
                return one.at
    return None


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("session_down_s", [10.0, 15.0, 60.0])
def test_an_alert_comes_at_every_rhythm_of_faults(fault: str, session_down_s: float):
    for every_s in (5, 9, 11, 12, 14, 17, 20, 23, 30, 45, 61):
        facts = [
            fact for at in range(2, 62 + 3 * int(session_down_s), every_s) for fact in FAULTS[fault](at + 0.2)
        ]
        alerted_at = seconds_until_alert(facts, 1.0, session_down_s)
        assert alerted_at is not None, every_s
        assert alerted_at <= 60 + 3 * session_down_s, every_s


def test_a_stall_in_every_long_period_makes_the_agent_blind():
    times = count(59.0, 60.0)  # just before each check of the sessions
    assert seconds_until_alert([Stalled(next(times), 1.5) for _ in range(10)], 60.0, 10.0) == 119.0
