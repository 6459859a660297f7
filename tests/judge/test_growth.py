"""The memory of the judge levels off, although each hour brings new names of nodes and builds, and an
incident.
"""

import gc
from types import FunctionType, ModuleType

import pytest
from msgspec.structs import replace

from canary.events import Acked, Attached, Change, Fact
from canary.functions import TEXT
from canary.judge.own_health.clock import ClockCheck
from tests.judge.probed_fleet import ProbedFleet, plan_with

HOUR_S = 3600.0
PERIOD_S = 40.0


class DeployingFleet(ProbedFleet):
    """Every hour all nodes get a new build, and every second hour a new name.

    Five minutes later sends fail for a while.
    """

    def __init__(self) -> None:
        self._plan = plan_with([], period_s=PERIOD_S)
        super().__init__(self._plan, self._fault)

    def put(self, function: str, fact: Fact, *more, **named) -> None:
        if isinstance(fact, Attached | Acked):
            hour = int(fact.at // HOUR_S)
            fact = replace(fact, node=f"{fact.node}-{hour // 2}", build=f"v{hour}")
        super().put(function, fact, *more, **named)

    def run_until_hour(self, last_hour: int) -> None:
        while self.now < last_hour * HOUR_S:
            for canary in self._plan.canaries:
                self.put(TEXT, Attached(canary.name, self.now, canary.node, "", "c"))
            self.run(self.now + HOUR_S)

    @staticmethod
    def _fault(function: str, sender: str, receiver: str, at: float) -> str:
        return "refused" if 300 < at % HOUR_S < 500 else ""


def objects_in(root: object) -> int:
    """Return the number of objects that `root` refers to, directly or not, without code."""
    seen, waiting = {id(root)}, [root]
    while waiting:
        for child in gc.get_referents(waiting.pop()):
            if id(child) not in seen and not isinstance(child, type | FunctionType | ModuleType):
                seen.add(id(child))
                waiting.append(child)
    return len(seen)


@pytest.mark.slow
def test_the_judge_holds_no_more_objects_after_hours_of_further_deploys_and_incidents():
    fleet = DeployingFleet()
    fleet.run_until_hour(16)  # until then, the ledger fills its memory of settled heartbeats
    before = objects_in(fleet.watch)
    fleet.run_until_hour(20)
    assert sum(event.change is Change.RESOLVED for event in fleet.changes) >= 4
    assert objects_in(fleet.watch) <= 1.01 * before


def test_the_check_of_the_clock_forgets_servers_that_no_longer_answer():
    check, sizes = ClockCheck(60.0), set()
    for hour in range(1, 20):
        check.compare(f"node-{hour}", hour * HOUR_S, 0.25, 0.5)
        sizes.add(objects_in(check))
    assert len(sizes) == 1
