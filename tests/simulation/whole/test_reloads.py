"""A reload in the middle of an incident adds no message."""

import pytest
import trio

from canary.testing.memory import Build
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scripts import options, run_everywhere

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("after_s", [0.0, 3.0])
@pytest.mark.parametrize("build", [Build(dropped=1.0), Build(refused=1.0)], ids=["dropped", "refused"])
def test_a_reload_after_the_page_of_a_total_failure_does_not_repeat_it(build, after_s):
    async def script(run: Run) -> None:
        run.site.nursery.start_soon(run_everywhere, run, build, after_s + 45.0)
        while not run.site.internet.alerts:  # noqa: ASYNC110 - the time is virtual
            await trio.sleep(0.05)  # the answer to the page is then still under way
        await trio.sleep(after_s)
        run.hosts[0].reload()
        await trio.sleep(45.0)

    with simulated(options(agents=1, nodes=3, period_s=1.0, poll_s=0.5, resolve_hold_s=20.0), script) as run:
        types = [alert.body["type"] for alert in run.site.internet.alerts if alert.incident]
        assert types == ["incident.opened", "incident.updated", "incident.resolved"]
