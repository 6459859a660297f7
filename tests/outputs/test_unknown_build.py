"""A chat may name its build only to subscribers. An outsider's session then changes it on no screen."""

import pytest

from canary.events import UNKNOWN, Attached, Detached
from canary.outputs.live import LiveState
from canary.outputs.log.brief import BriefLog
from canary.outputs.log.entries import LogBuilder
from tests.outputs.records import NEAR, OUTSIDER
from tests.outputs.report.outages import built

EVENTS = [
    Attached(OUTSIDER, 1.0, "node", UNKNOWN, "c"),
    Attached(NEAR, 3.0, "node", "v1", "c"),
    Attached(OUTSIDER, 20.0, "node", UNKNOWN, "c"),
    Attached(NEAR, 30.0, "node", "v1", "c"),
    Detached(OUTSIDER, 40.0, "closed"),
    Attached(OUTSIDER, 42.0, "node", UNKNOWN, "c"),
]


def test_the_live_state_and_a_report_have_one_build():
    state = LiveState("demo", 0.0)
    for event in EVENTS:
        state.observe(event)
    assert (state.builds, state.build_changed_at) == ({"node": "v1"}, {})
    (lane,) = built(*EVENTS).nodes
    assert [segment.text for segment in lane.segments] == ["v1"]


@pytest.mark.parametrize("make_log", [LogBuilder, BriefLog])
def test_the_log_has_only_the_real_change(make_log):
    log = make_log(0.0)
    events = [*EVENTS, Attached(NEAR, 60.0, "node", "v2", "c")]
    entries = [entry for event in events for entry in log.observe(event)] + log.flush()
    assert [entry.text for entry in entries if "was" in entry.text] == [
        "1 test client attached to node (v2, was v1)",
    ]
