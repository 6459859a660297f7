"""Which agent follows which after a signal. `test_reload.py` tries the same with real agents."""

import signal
from collections.abc import Awaitable, Callable
from math import inf
from random import Random

import pytest
import trio

from canary.cli import reload
from canary.cli.reload import AgentRunner
from canary.cli.systemd import SystemdNotifier
from canary.drivers.net.tls import TlsFileError
from canary.outputs.web.http_server import EndpointError
from canary.plan import Plan, make_plan
from canary.supervision import current_supervisor
from tests.support.proving import HANG_S
from tests.support.simulated import demo_config

FIRST, SECOND = (make_plan(demo_config(), Random(seed)) for seed in (1, 2))
Agent = Callable[[trio.Event], Awaitable[None]]


async def reloaded(stop: trio.Event) -> None:
    signal.raise_signal(signal.SIGHUP)
    await trio.sleep_forever()


async def ending(stop: trio.Event) -> None:
    pass


async def taken(stop: trio.Event) -> None:
    raise ExceptionGroup("as a nursery raises it", [EndpointError("the address is in use")])


async def untrusted(stop: trio.Event) -> None:
    raise TlsFileError("ca.pem has no certificate authorities")


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Awaitable[list[Plan]]]:
    """Return a function that runs these agents one after the other, and returns their plans."""

    async def run(*agents: Agent, read_plan: Callable[[], Plan] = lambda: SECOND) -> list[Plan]:
        plans: list[Plan] = []

        async def run_agent(stop: trio.Event) -> None:
            await agents[len(plans) - 1](stop)

        def make_agent(plan: Plan, stop: trio.Event) -> trio.Event:
            plans.append(plan)
            return stop

        monkeypatch.setattr(reload, "run_agent", run_agent)
        runner = AgentRunner(make_agent, read_plan, SystemdNotifier("", inf, pytest.fail))
        with trio.fail_after(HANG_S):
            try:
                await runner.run(FIRST)
            except* EndpointError:
                plans.append(None)
        return plans

    return run


async def test_after_a_reload_the_run_ends_with_the_new_agent(run):
    assert await run(reloaded, ending) == [FIRST, SECOND]


async def test_an_agent_that_cannot_listen_is_replaced_by_the_previous_one_once(run, capsys):
    assert await run(reloaded, taken, ending) == [FIRST, SECOND, FIRST]
    assert (
        "canary: the address is in use; the previous configuration stays in effect" in capsys.readouterr().err
    )
    assert await run(reloaded, taken, taken) == [FIRST, SECOND, FIRST, None]
    assert await run(taken) == [FIRST, None]
    assert await run(reloaded, untrusted, ending) == [FIRST, SECOND, FIRST]


async def test_a_reload_is_ignored_while_the_agent_ends(run):
    async def stopping(stop: trio.Event) -> None:
        signal.raise_signal(signal.SIGTERM)
        await stop.wait()
        signal.raise_signal(signal.SIGHUP)
        await trio.sleep(0.05)

    assert await run(stopping, read_plan=pytest.fail) == [FIRST]


async def test_a_corrected_clock_replaces_the_agent_but_not_again_and_again(monkeypatch, autojump_clock):
    started: list[tuple[float, float]] = []

    async def run_agent(_: None) -> None:
        while trio.current_time() < 400:
            await trio.sleep(1)
            runner.follow_clock(5.0)

    def make_agent(*_: object) -> None:
        started.append((trio.current_time(), runner.correction.step_s))

    monkeypatch.setattr(reload, "run_agent", run_agent)
    runner = AgentRunner(make_agent, pytest.fail, SystemdNotifier("", inf, pytest.fail))
    await runner.run(FIRST)
    assert started == [(0, 0), (1, 5), (301, 5)]


async def test_without_signals_the_caller_requests_reloads_and_a_bug_in_one_is_counted(
    monkeypatch, autojump_clock
):
    plans: list[Plan] = []
    said: list[str] = []
    bugs: list[dict[str, int]] = []
    readings = iter([lambda: {}["s3cret"], lambda: SECOND])

    async def run_agent(stop: trio.Event) -> None:
        await stop.wait()
        bugs.append(dict(current_supervisor().bugs))

    def make_agent(plan: Plan, stop: trio.Event) -> trio.Event:
        plans.append(plan)
        return stop

    monkeypatch.setattr(reload, "run_agent", run_agent)
    systemd = SystemdNotifier("", inf, pytest.fail)
    runner = AgentRunner(
        make_agent, lambda: next(readings)(), systemd, say=said.append, reads_in_thread=False
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(runner.run_without_signals, FIRST)
        runner.request_reload()
        await trio.sleep(1)
        assert plans == [FIRST]
        assert "KeyError" in runner.problem
        runner.request_reload()
        await trio.sleep(1)
        runner.request_stop()
    assert plans == [FIRST, SECOND]
    assert runner.problem == ""
    assert bugs == [{"reloads": 1}]
    assert "s3cret" not in "".join(said)
