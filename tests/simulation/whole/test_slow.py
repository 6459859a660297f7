"""Whole agents on a chat that delivers everything, but late."""

import pytest
import trio

from canary.events import Change, Kind, RowState
from canary.outputs.briefing import briefing
from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.whole import disruptions, promises
from tests.simulation.whole.play import WARM_UP_S, Run, simulated
from tests.simulation.whole.scheduled import pager_of, run_once
from tests.simulation.whole.scripts import options

pytestmark = pytest.mark.slow

SLOW = Build("slow", delay_s=(2.0, 2.0))
NEARLY_LATE, LATE = Build("slower", delay_s=(4.5, 4.5)), Build("late", delay_s=(8.0, 8.0))


def run_everywhere(run: Run, build: Build) -> None:
    for node in run.site.stage.world.nodes.values():
        node.build = build


def changes(run: Run, change: Change) -> list[tuple[float, Kind]]:
    events = [(at, event) for life in run.hosts[0].lives for at, event in life.changes]
    return [(at, event.incident.kind) for at, event in events if event.change is change]


async def restart(run: Run, how: str) -> None:
    if how == "reload":
        run.hosts[0].reload()
    else:
        await getattr(disruptions, how)(run.site, run.hosts[0], 3.0)


@pytest.mark.parametrize(("how", "after_s"), [("", 0.0), ("kill", 3.0), ("reload", 3.0), ("stop", 70.0)])
def test_a_slowdown_after_30_s_pages_within_a_minute_and_lasts_across_a_restart(how, after_s):
    async def script(run: Run) -> None:
        await trio.sleep(30.0 - WARM_UP_S)
        run_everywhere(run, SLOW)
        if how:
            await trio.sleep(after_s)
            await restart(run, how)
        await trio.sleep_until(300.0)
        run_everywhere(run, GOOD)

    with simulated(options(agents=1), script) as run:
        ((opened_at, kind),) = changes(run, Change.OPENED)
        ((resolved_at, _),) = changes(run, Change.RESOLVED)
        assert kind is Kind.LATE
        assert opened_at < 30.0 + 60.0
        assert resolved_at > 300.0


def test_on_a_slow_path_no_row_reads_ok_and_messages_lead(monkeypatch):
    async def script(run: Run) -> None:
        await trio.sleep(45.0)
        monkeypatch.setattr(type(run.site.stage.world), "hop_s", lambda _world, far: 0.6)
        await trio.sleep(45.0)
        monkeypatch.undo()

    with simulated(options(agents=1, period_s=2.0, renew_s=30.0), script) as run:
        [life] = run.hosts[0].lives
        brief = briefing([event.incident for at, event in life.changes if at < 90.0][-1])
        assert [row.state for row in brief.rows] == [RowState.SLOW] * 4
        assert all("usually" in row.text for row in brief.rows)
        assert brief.leading == "receive"


def test_a_chat_that_has_always_been_slow_is_named_once_and_does_not_page():
    async def script(run: Run) -> None:
        host = run.hosts[0]
        host.stop()
        await host.wait_ended()
        host.journal = host.journal.with_name("new.sqlite")
        run_everywhere(run, SLOW)
        await disruptions.restart_after(run.site, host, 1.0)
        for _ in range(2):
            await trio.sleep(100.0)
            host.reload()
        await trio.sleep(20.0)

    with simulated(options(agents=1), script) as run:
        assert changes(run, Change.OPENED) == []
        (line,) = [line for _, line in run.hosts[0].said if "slow" in line]
        assert line.startswith("shard s0 is slow: on its slowest route half of the messages take 2")


def pager_severities(run: Run) -> list[str]:
    assert [*promises.had_no_bug(run), *promises.alerts_closed(run)] == []
    return [event["payload"]["severity"] for event in pager_of(run).opened]


@pytest.mark.parametrize(
    ("builds", "severities"),
    [
        pytest.param((SLOW, LOCAL_FANOUT, SLOW), ["warning", "critical"], id="then missing"),
        pytest.param((NEARLY_LATE, SLOW), ["warning"], id="only slow"),
        pytest.param((SLOW, LATE), ["warning", "critical"], id="then late", marks=pytest.mark.long),
        pytest.param((LATE, SLOW), ["critical"], id="late at once", marks=pytest.mark.long),
    ],
)
def test_without_slow_pages_only_late_and_missing_messages_page(builds, severities):
    async def script(run: Run) -> None:
        run.site.deployment.slow_pages = False
        for build in (GOOD, *builds):
            run_everywhere(run, build)
            await trio.sleep(40.0)
            for host in run.hosts:
                host.reload()
            await trio.sleep(20.0)
        run_everywhere(run, GOOD)

    with simulated(options(period_s=2.0), script) as run:
        assert pager_severities(run) == severities


def test_without_slow_pages_scheduled_runs_keep_one_ticket_and_end_it():
    async def script(run: Run) -> None:
        run.site.deployment.slow_pages = False
        for build in (GOOD, SLOW, SLOW, GOOD, GOOD):
            run_everywhere(run, build)
            await run_once(run, for_s=60.0)

    with simulated(options(agents=1, period_s=2.0, is_scheduled=True), script) as run:
        assert pager_severities(run) == ["warning"]
