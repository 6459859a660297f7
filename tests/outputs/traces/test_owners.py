"""Which incident, node and build a failed span names, and which step of a slow trace has the error."""

import pytest
from msgspec.structs import replace

from canary.events import Attempted, Kind, Operation
from canary.journal import Author
from canary.outputs.traces.builder import spans_of
from canary.outputs.traces.resend import journal_spans
from tests.journal.journals import opened
from tests.outputs.records import (
    FAR,
    NEAR,
    closed,
    failed,
    heartbeat,
    labels,
    settled,
)
from tests.outputs.traces.exporting import missing, opening

MARKS = "canary.incident", "canary.blamed.node", "canary.blamed.build"


@pytest.fixture
def marks(tmp_path):
    def of_failed_spans(*events):
        with opened(tmp_path / "journal") as journal:
            journal.append(events)
            spans = [span for span in journal_spans(journal) if span.attributes.get("canary.failed")]
        return [tuple(span.attributes[name] for name in MARKS if name in span.attributes) for span in spans]

    return of_failed_spans


def test_the_good_build_of_a_receiver_is_not_blamed(marks):
    faulty = opening("i1", ("sender.build", "bad"), ("n1",))
    assert marks(faulty, missing(labels("n2", sender_node="n1", build="bad"))) == [("i1", "n1", "bad")] * 2


def test_two_incidents_in_one_trace_each_get_the_spans_at_their_node(marks):
    incidents = opening("i2", ("receiver.node", "n2")), opening("i3", ("receiver.node", "n3"))
    root, *receives = marks(*incidents, missing(labels("n2"), labels("n3"), labels("n4")))
    assert (root, receives) == (("i2", "n2"), [("i2", "n2"), ("i3", "n3"), ()])


@pytest.mark.parametrize("due_at", [80.0, 170.0])
def test_a_failure_before_or_after_an_incident_is_not_its_own(marks, due_at):
    over = opening("i1", ("receiver.node", "us-east-2"), resolved=True)
    assert marks(over, failed(heartbeat(due_at=due_at))) == [(), ()]


@pytest.mark.parametrize(("kind", "expected"), [(Kind.UNDELIVERED, ()), (Kind.DETACHED, ("i1", "n2"))])
def test_a_restart_belongs_only_to_an_incident_of_sessions(marks, kind, expected):
    ended = Attempted(
        "e1.a.session-1", Operation.SESSION, FAR, "us-east", "us-east", "n2", 110, 111, "closed"
    )
    assert marks(opening("i1", ("receiver.node", "n2"), kind=kind), ended) == [expected]


@pytest.mark.parametrize(
    ("send_s", "near_s", "far_s", "red"),
    [
        (2.0, 2.0, 2.1, ["send"]),
        (0.01, 2.0, 2.0, [NEAR, FAR]),
        (2.0, 0.01, 2.0, [FAR]),
        (2.0, 2.0, 4.0, ["send", FAR]),
    ],
)
def test_the_slow_step_has_the_error(send_s, near_s, far_s, red):
    of, latencies = heartbeat(), {NEAR: near_s, FAR: far_s}
    result = closed(of, *(settled(of, name, latency_s=took_s) for name, took_s in latencies.items()))
    slow = tuple(name for name, took_s in latencies.items() if took_s > 1)
    root, *steps = spans_of(
        replace(result, answered_at=of.due_at + send_s, slower_at=slow), Author("f", "a", "1")
    )
    assert not root.status.is_ok
    assert [
        one.attributes.get("canary.route.receiver", one.name) for one in steps if not one.status.is_ok
    ] == red
