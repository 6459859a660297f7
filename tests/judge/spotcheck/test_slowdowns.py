"""A spot check has few heartbeats, so a store that pauses makes some paths slower than others by chance."""

import pytest
from msgspec.structs import replace

from canary.judge.spotcheck.slowdowns import find_slowdowns
from tests.outputs.records import heartbeat, labels, settled


@pytest.mark.parametrize(
    ("by_node", "others_s"),
    [
        pytest.param([(0.02, 0.02), (0.6, 0.9), (0.02, 0.02)], [0.02], id="one node"),
        pytest.param([(0.1, 0.8), (0.6, 0.9), (0.3, 0.4)], [], id="short pauses"),
        pytest.param([(0.2, 1.6), (1.2, 1.8), (0.4, 1.4)], [None], id="long pauses"),
    ],
)
def test_a_path_stands_out_only_if_it_is_far_slower_than_the_others(by_node, others_s):
    deliveries = [
        replace(settled(heartbeat(), latency_s=latency_s), labels=labels(f"us-east-{number}"))
        for number, latencies_s in enumerate(by_node, 1)
        for latency_s in latencies_s
    ]
    assert [one.others_s for one in find_slowdowns(deliveries, 0.5)] == others_s
