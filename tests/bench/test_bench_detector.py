"""Measures the CPU time of the detector and of locating a failure, in multiples of a peer's (`tests/bench/peer.py`).

Few runs by default; set `CANARY_BENCH=full` for figures that docs may quote. The speed and the rate of alarms are
measured by `tests/bench/certify.py`.
"""

from itertools import count
from random import Random

import pytest

from canary.config import Detection, Heartbeats
from canary.events import Live
from canary.judge.detector import Detector
from canary.judge.incident.scope import explain
from tests.bench.peer import FULL, compare
from tests.support.clockwork import TEN_SECONDS, Rig, grid
from tests.support.places import Loss, cells, local_fanout, one_region_per_node, passages, rollout, shaped

pytestmark = pytest.mark.bench


def test_healthy_fleets_get_no_rules() -> None:
    fleets = 200 if FULL else 20
    spurious = sum(
        len(explain(cells(passages(one_region_per_node(), rollout(1)), lambda _: 0.0005, 300, Random(seed)), 0.001).rules)
        for seed in range(fleets)
    )  # fmt: skip
    print(f"\n{fleets} healthy fleets of 36 x 300 heartbeats: {spurious} rules", end="")
    assert spurious == 0


# --- CPU time -------------------------------------------------------------------------------------------------


def test_cost_of_a_poll_while_everything_is_silent() -> None:
    routes = grid(4, 3, 3)
    rig = Rig(routes, Heartbeats(1, 5, 3))
    for _ in range(100):
        rig.play_round(set())
    for due_at in range(100, 105):
        for route in rig.shard_of:
            rig.tell(Live.EXPECTED, route, due_at, due_at)
            if due_at < 102:
                rig.tell(Live.OVERDUE, route, due_at, due_at + 3)
    moments = count(1049)
    case = "a poll: 36 routes, 28 groups, 5 open heartbeats each"
    compare(case, lambda: rig.detector.advance(next(moments) / 10), 1, bar=250, rounds=50)


@pytest.mark.parametrize(
    "loss",
    [local_fanout, lambda labels: max(local_fanout(labels), 0.3 * (labels.receiver.node == "n12"))],
    ids=["one fault", "two faults"],
)
def test_cost_of_an_explanation(loss: Loss) -> None:
    counted = shaped(passages(one_region_per_node(), rollout(1)), loss, 100, Random(1))
    assert len(counted) > 550
    compare(f"an explanation over {len(counted)} cells", lambda: explain(counted, 0.001), 1, bar=2500)


def test_cost_of_a_start() -> None:
    routes = grid(4, 16, 16)
    compare(
        "a detector for 1024 routes",
        lambda: Detector(TEN_SECONDS, Detection(), routes),
        1,
        bar=20_000,
        rounds=3,
    )
