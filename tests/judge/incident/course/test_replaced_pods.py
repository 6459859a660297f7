"""A failure between pods must be retested between those of them that are left."""

import pytest

from canary.events import Attached, Canary
from tests.judge.incident.stories import Story
from tests.support.places import Place


def seat(story: Story, *pods: str) -> None:
    """Connect one canary to each pod. Only the first two send."""
    story.places = [Place(f"c{number}", "us", "us", pod, number < 2) for number, pod in enumerate(pods)]
    timeline = story.incidents.timeline
    for place in story.places:
        if timeline.node_of(place.name) != place.node:
            timeline.observe(Attached(place.name, story.now, place.node, "A", place.node))


@pytest.mark.parametrize("is_retested", [True, False])
def test_a_receiver_needs_a_delivery_only_if_a_failed_sender_is_left(is_retested):
    canaries = (Canary(f"c{n}", "us", "us", "", n < 2, entry=f"door-{n}") for n in range(4))
    story = Story(canaries=tuple(canaries))
    seat(story, "p0", "p1", "p2", "p3")
    story.loss = lambda labels: float(labels.sender.node != labels.receiver.node)
    story.play(8)
    story.page("us", onset_at=0)
    story.play(8)

    seat(story, "p4", "p1", "p2", "p3")  # only p0 has sent to p1
    story.loss = lambda labels: 0.0
    story.excused = lambda labels: labels.receiver.node == "p2" and not is_retested
    story.play(30)
    assert story.incident.is_failing != is_retested, story.incident.course_reason
