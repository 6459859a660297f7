"""What the destinations get about a fault of an agent: across restarts, and when the sending agent dies."""

import pytest
import trio

from tests.simulation.whole.blindness import blindness_true
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scripts import options

pytestmark = pytest.mark.slow


def messages(run: Run) -> list[Alert]:
    return [alert for alert in run.site.internet.alerts if alert.destination == "hook"]


def types(run: Run) -> list[str]:
    return [message.body["type"] for message in messages(run)]


async def restart(run: Run, how: str) -> None:
    host = run.hosts[0]
    getattr(host, how)()
    if how != "reload":
        await host.wait_ended()
        run.site.nursery.start_soon(host.run)


async def starve(run: Run, stalls: int) -> None:
    for _ in range(stalls):
        run.site.stage.jump(4.0)
        await trio.sleep(2.0)


@pytest.mark.parametrize("how", ["kill", "stop", "reload"])
def test_a_restart_neither_resolves_nor_repeats_the_alert_of_a_blind_agent(how):
    async def script(run: Run) -> None:
        await starve(run, 15)
        await restart(run, how)
        await starve(run, 20)
        assert types(run) == ["blind.opened"]
        await trio.sleep(130.0)

    with simulated(options(agents=1, period_s=2.0), script) as run:
        assert types(run) == ["blind.opened", "blind.resolved"]
        assert "may be down" not in messages(run)[0].data["summary"]


def test_a_restart_that_removes_the_fault_resolves_the_alert_after_tests():
    async def script(run: Run) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run.source.play_kind, "unplugged", 90)
            await trio.sleep(89.0)
            await restart(run, "kill")
        await trio.sleep(60.0)

    with simulated(options(agents=1, period_s=2.0), script) as run:
        last = run.hosts[0].lives[-1]
        assert [event.over for event in last.blindness] == [False, True]
        assert last.blindness[-1].at >= last.from_at + 20
        assert (types(run)[-1], list(blindness_true(run))) == ("blind.resolved", [])


def test_a_chat_that_dies_while_the_agent_is_blind_causes_one_update():
    async def script(run: Run) -> None:
        await starve(run, 15)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run.source.play_kind, "all down", 60)
            await starve(run, 9)
            assert types(run) == ["blind.opened", "blind.updated"]
            assert messages(run)[1].data["summary"].startswith("the chat may be down")

    with simulated(options(agents=1, period_s=2.0), script):
        pass


@pytest.mark.parametrize(("has_peers", "subject"), [(True, "agent"), (False, "blind")])
def test_the_death_of_the_only_sending_agent_is_one_alert_and_not_green(has_peers, subject):
    async def script(run: Run) -> None:
        await trio.sleep(20.0)
        await restart(run, "stop")
        await trio.sleep(20.0)
        run.hosts[0].kill()
        killed_at = trio.current_time()
        await trio.sleep(20.0)
        assert run.hosts[1].machine.site.__self__.status().state == "unknown"
        await trio.sleep(180.0)
        assert types(run) == [f"{subject}.opened"]
        assert killed_at - 20 < run.hosts[1].lives[-1].green_at[-1] < killed_at + 70
        run.site.nursery.start_soon(run.hosts[0].run)
        await trio.sleep(40.0)

    with simulated(options(period_s=2.0, has_peers=has_peers), script) as run:
        assert types(run) == [f"{subject}.opened", f"{subject}.resolved"]
