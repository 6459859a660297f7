"""Users of the probes that fail as accounts become an incident about users, unless their node explains the
failure.
"""

import pytest

from canary.events import Attached, CanaryName, Change, Detached, RenewalDue, Visited
from canary.functions import TEXT
from tests.judge.probed_fleet import ProbedFleet, plan_with

PLAN = plan_with(["edit"], period_s=10.0)
USER = CanaryName("probe-n1")
DEAF, DOWN, WORKS, UNJUDGED = (True, False), (False, False), (True, True), (None, None)
"""Whether the user can send, and whether it can receive."""


def visited(fleet: ProbedFleet, *results: tuple[bool | None, bool | None]) -> ProbedFleet:
    """Give the judge one of these results every 20 s, as the fleet does for a user that has failed."""
    for result in results:
        fleet.put(TEXT, Visited(USER, USER, fleet.now, fleet.now + 1, *result))
        fleet.run(fleet.now + 20)
    return fleet


@pytest.fixture
def fleet() -> ProbedFleet:
    return ProbedFleet(PLAN).run(10)


def test_a_user_that_fails_for_longer_than_a_node_drains_is_an_incident_until_it_works(fleet):
    assert not visited(fleet, DEAF, DEAF).opened
    (incident,) = visited(fleet, DEAF, DEAF).opened
    assert (incident.users.names, incident.users.can_send, incident.users.can_receive) == ((USER,), *DEAF)
    visited(fleet, UNJUDGED, WORKS).run_until(Change.RESOLVED, 400)
    assert fleet.changes[-1].change is Change.RESOLVED


@pytest.mark.parametrize("between", [WORKS, UNJUDGED])
def test_failures_with_another_result_between_them_do_not_add_up(fleet, between):
    assert not visited(fleet, DEAF, DEAF, between, DEAF, DEAF).opened


def test_a_restart_of_its_node_explains_the_failures_of_a_user(fleet):
    canary = PLAN.canaries[0]
    fleet.put(TEXT, Detached(canary.name, 44.0, "closed"))
    fleet.put(TEXT, Detached(canary.name, 44.5, "connection refused"))
    fleet.put(TEXT, Attached(canary.name, 48.0, canary.node, "v1", "c"))
    assert not visited(fleet, DEAF, DEAF, DEAF, DEAF).opened


def test_a_failure_that_its_node_explains_does_not_confirm_a_later_one(fleet):
    canary = PLAN.canaries[0]
    fleet.put(TEXT, Detached(canary.name, 14.0, "closed"))
    fleet.put(TEXT, Detached(canary.name, 14.5, "connection refused"))
    fleet.put(TEXT, Attached(canary.name, 18.0, canary.node, "v1", "c"))
    visited(fleet.run(20), DOWN).run(100)
    assert not visited(fleet, DOWN).opened
    assert visited(fleet, DOWN, DOWN, DOWN).opened


@pytest.mark.parametrize(("result", "renewals"), [(DOWN, 3), (DEAF, 0)])
def test_a_user_that_can_do_nothing_makes_the_canaries_try_a_new_session(fleet, result, renewals):
    assert sum(isinstance(one, RenewalDue) for one in visited(fleet, result).findings) == renewals
