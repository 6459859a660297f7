"""When a share pages again."""

import pytest
from msgspec.structs import replace

from canary.events import Kind, Rate
from canary.judge.incident.escalation import Escalation, Suffering, escalate
from canary.judge.incident.first_record import blank_failure

FAILURE = blank_failure("one", Kind.UNDELIVERED, 0.0)
FIRST_PAGE = Escalation.at_first_page(FAILURE, 0.0)


def after(state, failed, now, delivered_at, is_own=True):
    return escalate(Suffering(frozenset(), False, {}, Rate(failed, 90), is_own, delivered_at), state, now)


def test_a_failure_that_becomes_total_during_a_reload_pages_again():
    state = Escalation.at_first_page(replace(FAILURE, worst=Rate(30, 90), counted_wall=60.0), 0.0)
    for now in (100, 101):
        state = after(state, 90, now, {})
        assert state.count == 1


@pytest.mark.parametrize(("worst", "failed"), [(Rate(60, 90), 90), (Rate(0, 0), 30)])
def test_a_reload_in_the_first_seconds_after_the_page_does_not_page_again(worst, failed):
    """The share in the first records lags, or is not known yet."""
    state = Escalation.at_first_page(replace(FAILURE, worst=worst, counted_wall=5.0), 0.0)
    for now in range(40, 100):
        state = after(state, failed, now, {"chat": now} if failed < 90 else {})
    assert state.count == 0


def test_a_failure_that_is_total_in_the_next_scheduled_run_pages_again():
    carried = replace(FAILURE, worst=Rate(30, 90), counted_wall=5.0, spans_runs=True)
    assert after(Escalation.at_first_page(carried, 0.0), 90, 300, {}).count == 1


def test_the_first_delivery_after_a_total_failure_does_not_page():
    state = after(after(FIRST_PAGE, 60, 0, {}), 90, 5, {})
    assert after(state, 88, 101, {"chat": 100.0}).count == 0


def test_the_end_of_another_incident_does_not_page():
    state = FIRST_PAGE
    for now in range(120):
        state = after(state, 30, now, {"chat": 1.0}, is_own=now > 60)
    assert state.count == 0
