"""The heartbeats of another agent show which of its sends a connection limit may have refused."""

import pytest

from canary.events import Discovered, EarlierSend, HeartbeatId, SendAnswer, SenderReport
from canary.fleet.placement.limit_signs import Sign, remote_failure

ARRIVED_AT = 100.0


def after(*answers: SendAnswer, arrived: bool = True) -> Discovered:
    """Return a heartbeat whose earlier ones, two seconds apart and the latest first, had these answers."""
    earlier = tuple(EarlierSend(2.0 * number, answer) for number, answer in enumerate(answers, 1))
    report = SenderReport(earlier=earlier)
    return Discovered(HeartbeatId("e.c.9"), "chat", 9, ARRIVED_AT, 0.0, 0.0, 2.0, report, arrived=arrived)


@pytest.mark.parametrize("answer", [SendAnswer.REFUSED, SendAnswer.UNANSWERED])
def test_the_latest_failed_send_is_reported_with_its_time(answer):
    failure = remote_failure(after(SendAnswer.ACCEPTED, answer, SendAnswer.REFUSED))
    assert (failure.sign, failure.at) == (Sign.NOT_SENT, ARRIVED_AT - 4.0)


def test_a_send_that_has_not_failed_is_no_sign():
    assert remote_failure(after(SendAnswer.WAITING, SendAnswer.SKIPPED, SendAnswer.ACCEPTED)) is None


def test_a_heartbeat_from_the_store_is_no_sign_because_it_may_be_old():
    assert remote_failure(after(SendAnswer.REFUSED, arrived=False)) is None
