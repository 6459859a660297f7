"""A failure that returns behind a load balancer needs its witness again."""

import pytest

from canary.events import UNKNOWN, Aspect, Attached, Canary, End, Kind, Labels, Route
from tests.judge.incident.stories import Story


@pytest.mark.parametrize("keeps_session", [True, False])
def test_a_single_failure_during_the_recovery_ends_only_on_its_own_session(keeps_session):
    witness, *_ = names = "abc"
    story = Story([], canaries=tuple(Canary(name, "us", "us", "http://chat", True) for name in names))

    def attach(name: str) -> None:
        story.incidents.timeline.observe(Attached(name, story.now, UNKNOWN, UNKNOWN, ""))

    def play(seconds: int, failure: Kind | None, evaluate_every: int = 1) -> None:
        for _ in range(seconds):
            for name in names:
                end, failed = End("us", UNKNOWN, UNKNOWN, name), failure if name == witness else None
                story.tell(Aspect.SEND, failed, Route(name, name), Labels("us", end, end))
            story.play(1, evaluate_every)

    for name in names:
        attach(name)
    play(10, Kind.REJECTED)
    story.page("us", onset_at=0, kind=Kind.REJECTED)
    play(25, None)
    assert story.incident.recovering

    play(1, Kind.REJECTED, evaluate_every=2)  # the session ends before the next evaluation
    if not keeps_session:
        attach(witness)
    play(100, None)
    assert story.incident.is_failing == (not keeps_session)
