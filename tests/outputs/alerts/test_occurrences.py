"""Which alerts share the label `occurrence`."""

from dataclasses import replace

import pytest

from canary.outputs.alerts.occurrences import Occurrence, common_value, own_value
from canary.outputs.alerts.shared import ListedAlert
from tests.outputs.alerts.notices import HERE, blind, told

ORIGIN = replace(HERE, installation="one", chats={"eu": "aaaa", "us": "bbbb"})
LOST = {"alertname": "CanaryIncident", "fleet": "demo", "kind": "lost", "shard": "eu"}


def listed(value: str, ending: str = "", **labels: str) -> ListedAlert:
    return ListedAlert(LOST | {"occurrence": value} | labels, {"ended": ending})


def test_no_two_failures_of_lone_agents_have_one_value():
    notices = [told(origin=ORIGIN), told(origin=ORIGIN, id="i2"), blind(over=False)]
    notices += [told(origin=replace(ORIGIN, installation="two")), replace(blind(over=False), opened_wall=1.0)]
    assert len(set(map(own_value, notices))) == len(notices)


@pytest.mark.parametrize(
    ("alerts", "earlier", "expected"),
    [
        pytest.param([], [], "aaaa-1", id="the first"),
        pytest.param([listed("aaaa-3", shard="us")], [], "aaaa-3", id="another agent sees it"),
        pytest.param([listed("bbbb-1")], [], "bbbb-1", id="an agent with fewer shards sees it"),
        pytest.param([listed("cccc-2")], [], "aaaa-1", id="another installation"),
        pytest.param([listed("aaaa-2", kind="late")], [], "aaaa-1", id="another kind"),
        pytest.param([listed("aaaa-1", "closed"), listed("aaaa-2", "resolved")], [], "aaaa-3", id="ended"),
        pytest.param(
            [listed("aaaa-1"), listed("aaaa-1", "resolved", page_number="2")], [], "aaaa-2", id="replaced"
        ),
        pytest.param([], [Occurrence("aaaa-1", False, [LOST], has_ended=True)], "aaaa-2", id="ended here"),
        pytest.param([listed("aaaa-1")], [Occurrence("aaaa-1", False, [LOST])], "aaaa-2", id="end not sent"),
    ],
)
def test_several_agents_join_only_a_failure_that_goes_on(alerts, earlier, expected):
    assert common_value(told(origin=ORIGIN), [LOST], alerts, earlier) == expected
