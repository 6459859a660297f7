"""An agent on a chat in memory: what it continues from the previous run, and what it leaves to the next
one.
"""

import dataclasses
import gc
import os
import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from socket import gethostname
from tempfile import TemporaryDirectory

import httpx
import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

import canary
from canary.agent import Agent, _monitor, _open_journal, _trace_view, origin, run_agent
from canary.config import (
    Alerts,
    Config,
    Destination,
    Metrics,
    RecurringMaintenance,
    Retention,
    Secret,
    Traces,
)
from canary.config.alerts import installed_receivers
from canary.drivers import Unauthorized
from canary.events import (
    Blind,
    Change,
    ClockWrong,
    Closed,
    Detached,
    Event,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    MaintenanceChanged,
    MaintenanceWindow,
    Resumed,
    Sent,
    Settled,
    Verdict,
)
from canary.fleet import Fleet
from canary.journal import Author, JournalError, follow, open_journal
from canary.journal.maintenance import known_shards, read_windows, store_window
from canary.judge.incident.maintenance import ENDED
from canary.judge.watch import Watch
from canary.outputs.alerts.fleet.link import FleetLink
from canary.outputs.feed import SelectiveView
from canary.outputs.monitor import PushConfig
from canary.outputs.traces.collected import note_collector
from canary.outputs.traces.process import TraceExport
from canary.plan import make_plan
from canary.testing.memory import BORN_WALL, GOOD, LOCAL_FANOUT, MemoryNetwork
from tests.journal.journals import damage_results, written
from tests.outputs.receiver import Receiver
from tests.outputs.records import closed, failed, heartbeat, incident
from tests.support.ports import free_port
from tests.support.proving import HANG_S
from tests.support.simulated import demo_config, one_shard, own_regions, two_nodes

PAGED_S = 12.0
"""Long enough for a faulty node to be paged, with heartbeats in the air."""


async def run(
    journal: Path,
    config: Config,
    network: MemoryNetwork,
    for_s: float,
    ahead_s: float = 0.0,
    say: Callable[[str], None] = print,
    is_last: Callable[[Event], bool] = lambda event: False,
    listen: str = "",
    traces: bool = False,
) -> list[Event]:
    """Run an agent and end it abruptly, as by kill -9. Its clock may be ahead.

    It ends after `for_s` seconds, or with the event for which `is_last` returns true."""
    events: list[Event] = []

    async def record(channel: AsyncIterable[Event]) -> None:
        async for event in channel:
            events.append(event)
            if is_last(event):
                scope.cancel()

    agent = Agent(
        plan=make_plan(config, Random(1)),
        random=Random(1),
        wall_offset_s=network.wall() + ahead_s - trio.current_time(),
        say=say,
        journal=journal,
        traces=traces,
        listen=listen,
        views=[record],
        network=network,
        patient=True,
    )
    with trio.move_on_after(for_s) as scope:
        await run_agent(agent)
    return events


def in_virtual_time[T](config: Config, main: Callable[[MemoryNetwork], Awaitable[T]]) -> T:
    """Call `main` with a chat in memory for the shards of `config`, and return its result."""

    async def with_network() -> T:
        async with trio.open_nursery() as nursery:
            result = await main(MemoryNetwork(config.shards, 1, nursery))
            nursery.cancel_scope.cancel()
        return result

    # Not 0: the journal's thread must have a moment before time jumps.
    return trio.run(with_network, clock=MockClock(autojump_threshold=0.002))


def two_runs(
    journal: Path, first: Config, second: Config, second_s: float, first_s: float = PAGED_S
) -> tuple[list[Event], list[Event]]:
    """Run two agents on the same network: the first with a faulty node, the second after its repair."""

    async def main(network: MemoryNetwork) -> tuple[list[Event], list[Event]]:
        network.nodes["us-east-1"].build = LOCAL_FANOUT
        before = await run(journal, first, network, first_s)
        network.nodes["us-east-1"].build = GOOD
        return before, await run(journal, second, network, second_s)

    return in_virtual_time(own_regions(), main)


def the_incident(journal: Path) -> Incident:
    with follow(journal) as follower:
        (incident,) = follower.incidents()
    return incident


def opened(events: list[Event]) -> list[Incident]:
    changes = [event for event in events if isinstance(event, IncidentChanged)]
    return [event.incident for event in changes if event.change is Change.OPENED]


def sent_in(events: list[Event]) -> set[HeartbeatId]:
    return {event.heartbeat.id for event in events if isinstance(event, Sent)}


def test_an_agent_begins_although_the_results_in_its_journal_are_damaged(tmp_path):
    journal, said = tmp_path / "journal.sqlite", []
    written(journal, *(failed(heartbeat(seq)) for seq in range(1, 500)))
    damage_results(journal)
    agent = partial(run, journal, two_nodes(), for_s=1.5, say=said.append)
    assert sent_in(in_virtual_time(two_nodes(), agent))
    assert "is damaged" in said[0]


@pytest.mark.slow
def test_an_incident_goes_on_under_its_id_and_open_heartbeats_are_settled(tmp_path):
    journal = tmp_path / "journal.sqlite"
    config = one_shard()
    before, after = two_runs(journal, config, config, second_s=40.0)
    assert [incident.id for incident in opened(before)] == [the_incident(journal).id]
    assert opened(after) == []
    incident = the_incident(journal)
    assert incident.id == time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(incident.opened_wall))
    assert incident.resolved_wall is not None
    assert not sent_in(before) & sent_in(after)  # the second run begins to count again
    left = {event.heartbeat.id for event in after if isinstance(event, Resumed)}
    closed = [event for event in after if isinstance(event, Closed) and event.heartbeat.id in left]
    assert left
    assert {event.heartbeat.id for event in closed} == left
    assert {(one.verdict, one.stored) for event in closed for one in event.settled} == {(Verdict.VOID, True)}


def test_an_agent_starts_without_its_disk_and_writes_its_events_once_it_can(tmp_path):
    in_the_way = tmp_path / "folder"
    in_the_way.write_text("a file where the journal's folder should be")
    journal = in_the_way / "journal.sqlite"

    async def main(network: MemoryNetwork) -> list[Event]:
        network.nodes["us-east-1"].build = LOCAL_FANOUT
        trio.lowlevel.spawn_system_task(remove_later)
        return await run(journal, two_nodes(), network, PAGED_S)

    async def remove_later() -> None:
        await trio.sleep(PAGED_S - 1)
        in_the_way.unlink()

    events = in_virtual_time(two_nodes(), main)
    assert [incident.id for incident in opened(events)] == [the_incident(journal).id]
    with follow(journal) as follower:
        assert follower.last_heartbeat() == len([event for event in events if isinstance(event, Closed)])


async def test_an_agent_that_is_no_service_does_not_start_without_its_journal(tmp_path, nursery):
    (tmp_path / "file").touch()
    plan = make_plan(one_shard(), Random(1))
    network = MemoryNetwork(plan.config.shards, 1, nursery)
    agent = Agent(plan, Random(1), 0.0, print, tmp_path / "file" / "journal.sqlite", beats=1, network=network)
    with pytest.raises(JournalError, match="cannot write the journal"):
        await run_agent(agent)


def test_an_agent_ends_when_every_output_has_all_events(tmp_path):
    path, put = tmp_path / "journal.sqlite", []
    views: list[list[Event]] = [[], []]

    async def read(found: list[Event], events: AsyncIterable[Event]) -> None:
        async for event in events:
            found.append(event)
            await trio.sleep(0.001)

    async def main(network: MemoryNetwork) -> None:
        plan = make_plan(one_shard(), Random(1))
        only_sent = SelectiveView(partial(read, views[1]), {Sent: lambda _: True})
        more = {"traces": False, "views": [partial(read, views[0]), only_sent], "outputs": [put.append]}
        with trio.fail_after(HANG_S):
            await run_agent(Agent(plan, Random(1), 0.0, print, path, beats=2, network=network, **more))

    in_virtual_time(one_shard(), main)
    assert views == [put, [event for event in put if isinstance(event, Sent)]]
    assert len(views[1]) == 2 * 3, "each of three senders"
    with follow(path) as follower:
        assert follower.last_heartbeat() == 2 * 3


def test_the_journal_names_its_agent_and_is_kept_as_long_as_configured(tmp_path):
    journal = tmp_path / "journal.sqlite"
    config = dataclasses.replace(one_shard(), journal=Retention(keep_s=3600.0))
    old, recent = (
        replace(heartbeat(seq, -age_s), due_wall=BORN_WALL - age_s)
        for seq, age_s in ((1, 3660.0), (2, 3540.0))
    )
    with open_journal(journal, "demo", BORN_WALL) as before:
        before.append([closed(old), closed(recent)])
    in_virtual_time(config, partial(run, journal, config, for_s=3.0))
    with follow(journal) as follower:
        assert follower.author == Author("demo", gethostname(), canary.__version__, gethostname())
        assert follower.trace_view == config.traces.view
        kept = {row.closed.heartbeat.id for row in follower.heartbeats_after(0, 1000)}
        assert kept & {old.id, recent.id} == {recent.id}
        assert follower.dropped()["heartbeats"] == 1


@pytest.mark.slow
async def test_objects_that_live_as_long_as_the_agent_are_not_collected(tmp_path, nursery):
    config = demo_config()
    network, frozen = MemoryNetwork(config.shards, 1, nursery), []

    def note(event: Event) -> bool:
        is_last = isinstance(event, Closed)
        if is_last or not frozen:  # counting them takes long
            frozen.append(gc.get_freeze_count())
        return is_last

    await run(tmp_path / "journal.sqlite", config, network, 60.0, is_last=note)
    assert min(frozen) > 10_000
    assert gc.get_freeze_count() == 0


async def test_an_incident_that_is_still_open_is_shown_from_the_first_moment_and_not_recorded_again(
    tmp_path, nursery
):
    listen = f"127.0.0.1:{free_port()}"
    config, journal = demo_config(), tmp_path / "journal.sqlite"
    network = MemoryNetwork(config.shards, 1, nursery)
    route = next(route for route in make_plan(config, Random(1)).routes if "us-east" in route.sender)
    left = replace(incident(), routes=(route,))
    with open_journal(journal, "demo", network.wall() - trio.current_time()) as before:
        before.append([IncidentChanged(left, Change.OPENED, "page", trio.current_time())])
    events: list[Event] = []
    began = trio.Event()

    def record(event: Event) -> bool:
        events.append(event)
        began.set()
        return False

    nursery.start_soon(partial(run, journal, config, network, 60.0, is_last=record, listen=listen))
    async with httpx.AsyncClient(trust_env=False) as client:
        with trio.fail_after(HANG_S):
            await began.wait()
            page = (await client.get(f"http://{listen}/metrics")).text
            status = (await client.get(f"http://{listen}/api/status")).json()
    assert isinstance(events[0], IncidentChanged)
    assert (events[0].incident, events[0].change) == (left, Change.UPDATED)
    assert 'canary_tier{fleet="demo",shard="us-east"} 2' in page
    assert 'canary_incidents_open{fleet="demo",shard="us-east",kind="undelivered"} 1' in page
    assert (status["state"], status["incidents"][0]["id"]) == ("page", left.id)
    with follow(journal) as follower:
        rows = follower.transitions_after(0, 1000, [IncidentChanged])
    # A slow machine has had time for later changes.
    assert rows[0].event.change is Change.OPENED
    assert events[0].reason not in [row.event.reason for row in rows[1:]]


@pytest.mark.parametrize("place", ["configuration", "environment"])
async def test_metrics_are_pushed_to_the_collector_that_the_configuration_or_the_environment_names(
    tmp_path, nursery, monkeypatch, place
):
    with Receiver() as collector:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.url)
        endpoint = collector.url if place == "configuration" else ""  # as `canary.config` reads it
        metrics = Metrics(endpoint=endpoint, interval_s=0.1)
        config = dataclasses.replace(one_shard(), traces=Traces(), metrics=metrics)
        network = MemoryNetwork(config.shards, 1, nursery)
        async with trio.open_nursery() as agent:
            agent.start_soon(partial(run, tmp_path / "journal.sqlite", config, network, HANG_S, traces=True))
            await trio.to_thread.run_sync(collector.wait, lambda receiver: receiver.requests)
            agent.cancel_scope.cancel()
    assert {request.path for request in collector.requests} == {"/v1/metrics"}


def is_delivered(event: Event) -> bool:
    return isinstance(event, Settled) and event.verdict is Verdict.DELIVERED


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="changes the user")
def test_an_agent_with_alerts_starts_although_it_cannot_read_its_journal():
    """As when `canary run` was started by root once, and is now started by its service.

    One agent cannot read the file, another one the folder. They run side by side, because each waits 10 s at
    its end.
    """

    async def check_agent(journal: Path) -> None:
        lines: list[str] = []
        async with trio.open_nursery() as nursery:
            network = MemoryNetwork(one_shard().shards, 1, nursery)
            events = await run(journal, config, network, 100.0, say=lines.append, is_last=is_delivered)
            nursery.cancel_scope.cancel()
        assert any(map(is_delivered, events))
        assert "events wait in memory" in lines[0]
        assert len(lines) == 2  # the other one counts the events that are lost with the process

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for journal in journals:
                nursery.start_soon(check_agent, journal)

    with TemporaryDirectory() as first, TemporaryDirectory() as second, Receiver() as receiver:
        oncall = Destination("oncall", "alertmanager", (Secret(receiver.url),))
        config = dataclasses.replace(demo_config(), alerts=Alerts((oncall,)))
        journals = [Path(folder) / "journal.sqlite" for folder in (first, second)]
        for journal, locked in zip(journals, ("journal.sqlite", "."), strict=True):
            with open_journal(journal, "demo", 0.0):
                pass
            journal.parent.chmod(0o755)
            (journal.parent / locked).chmod(0o700)
        installed_receivers()  # imports them now: the other user may not be allowed to read the modules
        os.seteuid(65534)
        try:
            trio.run(main)
        finally:
            os.seteuid(0)


def test_an_incident_whose_routes_the_plan_no_longer_has_is_closed_with_that_reason(tmp_path):
    journal = tmp_path / "journal.sqlite"
    before, _ = two_runs(journal, two_nodes(), only("singapore"), second_s=1.0)
    assert [incident.id for incident in opened(before)] == [the_incident(journal).id]
    assert the_incident(journal).resolved_wall is not None
    with follow(journal) as follower:
        rows = follower.transitions_after(0, 1000)
    reasons = [row.event.reason for row in rows if isinstance(row.event, IncidentChanged)]
    assert reasons[-1] == "none of its routes is in the plan any more"


async def test_the_end_of_an_alerted_incident_is_reported_although_its_last_change_was_silent(
    tmp_path, nursery
):
    """Maintenance held back the last change. The new plan has none of its routes."""
    journal, config = tmp_path / "journal.sqlite", demo_config()
    alerted = replace(incident(), paged_wall=incident().opened_wall, maintenance="new disks")
    written(journal, IncidentChanged(alerted, Change.UPDATED, "more", 104.0))
    await run(journal, config, MemoryNetwork(config.shards, 1, nursery), 60.0, is_last=lambda _: True)
    over = the_incident(journal)
    assert over.resolved_wall is not None
    assert over.maintenance == ""


def only(shard: str) -> Config:
    config = demo_config()
    return dataclasses.replace(
        config,
        shards=tuple(one for one in config.shards if one.name == shard),
        regions=tuple(dataclasses.replace(region, watches=(shard,)) for region in config.regions),
    )


@pytest.mark.slow
def test_heartbeats_of_a_run_whose_clock_was_ahead_are_settled_now_and_not_in_an_hour(tmp_path):
    journal = tmp_path / "journal.sqlite"

    async def main(network: MemoryNetwork) -> tuple[float, list[Event]]:
        network.nodes["us-east-1"].build = LOCAL_FANOUT
        await run(journal, only("us-east"), network, for_s=4.0, ahead_s=3600.0)
        return trio.current_time(), await run(journal, only("us-east"), network, for_s=25.0)

    began_at, after = in_virtual_time(only("us-east"), main)
    left = [event.heartbeat for event in after if isinstance(event, Resumed)]
    closed = {event.heartbeat.id for event in after if isinstance(event, Closed)}
    assert left
    assert all(heartbeat.due_at <= began_at + 1.0 for heartbeat in left)
    assert {heartbeat.id for heartbeat in left} <= closed


@pytest.mark.parametrize("fault", [Blind, ClockWrong])
def test_a_fault_of_an_agent_outlasts_a_run_that_is_too_short_to_show_its_end(tmp_path, fault):
    journal = tmp_path / "journal.sqlite"

    async def main(network: MemoryNetwork) -> None:
        now = trio.current_time()
        with open_journal(journal, "demo", network.wall() - now) as before:
            before.append([fault(now - 60, now - 120, "no network", over=False)])
        for _ in range(2):
            await run(journal, two_nodes(), network, for_s=0.5)

    in_virtual_time(one_shard(), main)
    with follow(journal) as follower:
        told = [row.event for row in follower.transitions_after(0, 1000, [fault])]
    assert [(event.over, event.reason) for event in told] == [(False, "no network")] * 3
    assert told[0].since_at == pytest.approx(told[-1].since_at, abs=0.001)


def test_a_restarted_agent_reports_again_the_last_hundred_that_failed_in_the_last_minute(
    tmp_path, monkeypatch
):
    fleets: list[Fleet] = []

    async def keep(fleet: Fleet) -> dict[str, str]:
        fleets.append(fleet)
        return {}

    async def main(network: MemoryNetwork) -> None:
        now, offset_s = trio.current_time(), network.wall() - trio.current_time()
        due = {
            seq: replace(heartbeat(seq, now - ago_s), due_wall=network.wall() - ago_s)
            for seq, ago_s in ((1, 90.0), (3, 20.0), (4, 7.0), *((seq, 30.0) for seq in range(10, 111)))
        }
        with open_journal(tmp_path / "j", "demo", offset_s) as journal:
            journal.append([failed(due[1]), closed(due[3]), Sent(due[4], now - 7.0)])
            journal.append([failed(due[seq]) for seq in range(10, 111)])
        await run(tmp_path / "j", demo_config(), network, 5)

    monkeypatch.setattr("canary.agent.run_fleet", keep)
    in_virtual_time(one_shard(), main)
    (fleet,) = fleets
    assert sorted(fleet.failed) == sorted(heartbeat(seq).id for seq in range(11, 111))
    (left,) = fleet.resumed
    assert (left.seq, left.due_wall - left.due_at) == (4, pytest.approx(fleet.wall_offset_s, abs=0.001))


@pytest.mark.parametrize("exports", [True, False])
async def test_each_part_of_an_agent_gets_its_settings(tmp_path, nursery, monkeypatch, exports):
    parts: dict[str, tuple] = {}

    def recorded(name: str) -> Callable:
        @asynccontextmanager
        async def part(*arguments: object, **_: object) -> AsyncIterator[Callable]:
            parts[name] = arguments
            yield lambda event: None

        return part

    async def run_fleet(fleet: Fleet) -> dict[str, str]:
        parts["run_fleet"] = (fleet.beats, fleet.stop, fleet.patient)
        return {}

    monkeypatch.setattr("canary.agent.run_fleet", run_fleet)
    for name in ("exporter_process", "write_journal", "monitoring", "alert_notifier"):
        monkeypatch.setattr(f"canary.agent.{name}", recorded(name))
    config = demo_config()
    config = dataclasses.replace(
        config,
        heartbeat=dataclasses.replace(config.heartbeat, period_s=2.0),
        regions=tuple(dataclasses.replace(region, instances=("b",)) for region in config.regions),
        traces=Traces("http://traces", "grpc", successes=0.25),
        metrics=Metrics("", "http://metrics", "grpc", 7.0, "web.yml"),
        journal=Retention(5.0, 777),
        alerts=Alerts((Destination("oncall", "alertmanager", (Secret("http://a"),)),), runbook="http://wiki"),
        maintenance=(RecurringMaintenance("backup", "00:00", 3600.0, "UTC", "new disks"),),
    )
    plan, path = make_plan(config, Random(1), ("singapore",), instance="b"), tmp_path / "journal.sqlite"
    network = MemoryNetwork(plan.config.shards, 1, nursery)
    agent = Agent(plan, Random(1), 7.5, print, path, exports, "127.0.0.1:0", beats=3, network=network)
    await run_agent(agent)
    assert parts["run_fleet"] == (3, agent.stop, False)
    assert parts["write_journal"][2:] == (5.0, 777)
    assert parts.get("exporter_process", (None,))[0] == (
        TraceExport(path, "http://traces", "grpc", 0.25) if exports else None
    )
    (monitor,) = parts["monitoring"]
    assert (monitor.push, monitor.successes) == (
        (PushConfig("http://metrics", "grpc", 7.0), 0.25) if exports else (None, None)
    )
    assert (monitor.period_s, monitor.web_config, monitor.runbook) == (2.0, Path("web.yml"), "http://wiki")
    assert (monitor.instance, monitor.remote_senders) == ("b", plan.remote_senders)
    assert (monitor.canaries, monitor.routes, monitor.wall_offset_s) == (plan.canaries, plan.routes, 7.5)
    *settings, has_collector, link, _standing = parts["alert_notifier"]
    assert settings == [path, config.alerts, origin(plan, journal=path), agent.random, print, 7.5]
    assert monitor.coordination == link.published
    assert not has_collector(), "none has accepted traces yet"
    with follow(path) as follower:
        assert follower.trace_successes == 0.25
        assert {window.why for window in read_windows(follower, 0.0)} == {"new disks"}
        assert known_shards(follower) == ("us-east", "singapore")


def with_wrong_secret(config: Config, shard: str) -> Config:
    secret = Secret("a secret that the chat does not have")
    shards = tuple(
        dataclasses.replace(one, secret=secret) if one.name == shard else one for one in config.shards
    )
    return dataclasses.replace(config, shards=shards)


def test_a_shard_that_rejects_the_credentials_after_a_restart_does_not_end_the_agent(tmp_path):
    """The chat may be restored from a backup at this moment; the other shards are still monitored."""
    wrong = with_wrong_secret(own_regions(), "singapore")
    _, after = two_runs(tmp_path / "journal.sqlite", own_regions(), wrong, first_s=1.0, second_s=6.0)
    assert {event.heartbeat.shard for event in after if isinstance(event, Sent)} == {"us-east"}
    rejected = {event.canary for event in after if isinstance(event, Detached)}
    assert any(name.endswith("singapore-1") for name in rejected)


def test_a_shard_that_rejects_the_credentials_of_the_first_run_is_an_error(tmp_path):
    wrong = with_wrong_secret(own_regions(), "singapore")
    with pytest.raises(BaseExceptionGroup) as caught:
        two_runs(tmp_path / "journal.sqlite", wrong, wrong, second_s=1.0)
    assert caught.group_contains(Unauthorized)


async def test_the_live_page_and_alerts_link_to_traces_only_while_the_collector_accepts_them(
    tmp_path, mock_clock
):
    mock_clock.rate = 100
    traces = Traces("http://example.com", view="http://traces/{trace_id}")
    plan = make_plan(dataclasses.replace(demo_config(), traces=traces), Random(1))
    watch = Watch(plan.config, plan.canaries, plan.routes, 0.0, lambda _: IncidentId("i1"))
    agent = Agent(plan, Random(1), 0.0, print, tmp_path / "journal.sqlite", listen="127.0.0.1:0")
    async with AsyncExitStack() as opened:
        journal = _open_journal(opened, agent)
        assert journal is not None
        view = await opened.enter_async_context(_trace_view(agent))
        monitor = _monitor(agent, watch, view, FleetLink())
        assert monitor is not None
        assert monitor.trace_view() == ""  # the exporter has not tried yet
        with trio.fail_after(HANG_S * mock_clock.rate):
            for accepts, url in ((True, traces.view), (False, "")):
                note_collector(journal, accepts)
                while monitor.trace_view() != url:  # noqa: ASYNC110 - nothing signals it
                    await trio.sleep(1)


async def test_an_agent_that_exports_no_traces_links_to_none(tmp_path):
    plan = make_plan(dataclasses.replace(demo_config(), traces=Traces("http://example.com")), Random(1))
    agent = Agent(plan, Random(1), 0.0, print, tmp_path / "journal.sqlite", traces=False)
    async with _trace_view(agent) as view:
        assert view() == ""


def test_an_agent_is_alone_if_no_other_one_watches_and_is_named_if_its_region_has_several():
    config = demo_config()
    regions = tuple(dataclasses.replace(region, instances=("b",)) for region in config.regions)
    several = dataclasses.replace(config, regions=regions)
    assert origin(make_plan(config, Random(1))).is_alone
    idle = dataclasses.replace(config.regions[0], name="idle", watches=())
    with_idle = dataclasses.replace(config, regions=(*config.regions, idle))
    assert origin(make_plan(with_idle, Random(1), ("us-east", "singapore"))).is_alone
    assert not origin(make_plan(config, Random(1), ("singapore",))).is_alone
    assert not origin(make_plan(several, Random(1))).is_alone
    assert not origin(make_plan(several, Random(1), instance="b")).is_alone
    assert origin(make_plan(several, Random(1), ("singapore",), instance="b")).agent == "singapore (b)"


def test_alerts_name_the_fleet_and_the_regions_of_the_agent():
    config = dataclasses.replace(demo_config(), alerts=Alerts(runbook="https://wiki/{kind}"))
    everywhere = origin(make_plan(config, Random(1)))
    assert (everywhere.fleet, everywhere.agent) == ("demo", "singapore, us-east")
    assert (everywhere.trace_view, everywhere.runbook) == (config.traces.view, "https://wiki/{kind}")
    assert origin(make_plan(config, Random(1), ("singapore",))).agent == "singapore"
    unexported = dataclasses.replace(config, traces=Traces())
    assert origin(make_plan(unexported, Random(1))).trace_view == ""


# --- maintenance --------------------------------------------------------------------------------------------


def runs_during_maintenance(
    journal: Path, lasted_s: float, *runs_s: float, pause_s: float = 0.0
) -> list[list[Event]]:
    """Run agents one after the other against a faulty node.

    Maintenance is in effect for the first `lasted_s` seconds.
    """
    with open_journal(journal, "demo", 0.0) as before:
        window = MaintenanceWindow("w1", BORN_WALL - 60.0, BORN_WALL + lasted_s, (), "new disks")
        store_window(before, window, BORN_WALL)

    async def main(network: MemoryNetwork) -> list[list[Event]]:
        found = []
        network.nodes["us-east-1"].build = LOCAL_FANOUT
        for for_s in runs_s:
            found.append(await run(journal, two_nodes(), network, for_s))
            await trio.sleep(pause_s)
        return found

    return in_virtual_time(two_nodes(), main)


@pytest.mark.slow
def test_an_incident_that_outlasts_maintenance_pages_at_the_end_of_it(tmp_path):
    (events,) = runs_during_maintenance(tmp_path / "journal.sqlite", 30.0, 50.0)
    changes = [event for event in events if isinstance(event, IncidentChanged)]
    silent = [change for change in changes if change.incident.maintenance]
    due = next(change for change in changes if not change.incident.maintenance)
    assert changes[0].change is Change.OPENED
    assert silent == changes[: changes.index(due)]
    assert changes[0].incident.opened_wall < BORN_WALL + 30.0 <= due.incident.alerted_wall
    assert [event.over for event in events if isinstance(event, MaintenanceChanged)] == [False, True]


def test_an_agent_that_was_killed_during_maintenance_pages_when_it_starts_after_the_end(tmp_path):
    journal = tmp_path / "journal.sqlite"
    before, during, after = runs_during_maintenance(journal, 30.0, PAGED_S, 1.0, 17.0, pause_s=10.0)
    assert [one.maintenance for one in opened(before)] == ["new disks"]
    assert [event.over for event in during if isinstance(event, MaintenanceChanged)] == [False]
    assert ENDED not in [event.reason for event in during if isinstance(event, IncidentChanged)]
    due = next(one for one in after if isinstance(one, IncidentChanged) and not one.incident.maintenance)
    assert due.incident.id == opened(before)[0].id
    with follow(journal) as follower:
        assert follower.incident_changes(10**6)[0].event.incident.alerted_wall == due.incident.alerted_wall
