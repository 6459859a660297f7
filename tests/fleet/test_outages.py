"""A whole fleet on a chat whose sessions work, while new sessions, reads or sends fail.

In virtual time, with the default settings.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace

import httpx
import pytest
import trio
from trio.testing import memory_stream_pair

from canary.events import Alarm, Aspect, Attempted, Change, Kind, Tier, Trial, Tried, Verdict
from canary.fleet.placement.schedule import BURST_S
from canary.outputs.briefing import briefing
from canary.outputs.log.entries import LogBuilder
from canary.testing.memory import Build, MemoryNetwork
from tests.support.simulated import Simulation, one_shard, simulate, two_nodes, with_period

NODES = ("us-east-1", "us-east-2", "us-east-3")
HISTORY, REPLAY, SEND = "messages", "sync", "message"
"""The last part of the path of each call."""


class Gateway(MemoryNetwork):
    """A network that counts calls and breaks some of them at the nodes in `broken`."""

    broken: tuple[str, ...] = ()
    handshake = ""
    """`refused`, `reset` or `hangs`. Empty: handshakes work."""
    paths: tuple[str, ...] = ()
    answer: httpx.Response | None = None
    """The answer to the calls in `paths`. None: they hang."""
    slow_s = 0.0
    """If set, the chat answers the calls in `paths` after this time."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.calls = Counter[str]()

    async def dial(self, host, port):
        self.calls["connect"] += 1
        if not self.handshake or self.door(host, port).node.name not in self.broken:
            return await super().dial(host, port)
        if self.handshake == "refused":
            raise ConnectionRefusedError("refused")
        near, far = memory_stream_pair()
        if self.handshake == "reset":
            await far.aclose()
        return near

    def transport(self):
        chat = super().transport()

        async def handle(request: httpx.Request) -> httpx.Response:
            path = request.url.path.rpartition("/")[2]
            self.calls[path] += 1
            if (
                path not in self.paths
                or self.door(request.url.host, request.url.port).node.name not in self.broken
            ):
                return await chat.handle_async_request(request)
            if self.slow_s:
                await trio.sleep(self.slow_s)
                return await chat.handle_async_request(request)
            await trio.sleep(0.01 if self.answer else 1000)
            return httpx.Response(self.answer.status_code, content=self.answer.content)

        return httpx.MockTransport(handle)


async def until(condition: Callable[[], object], within_s: int) -> None:
    for _ in range(within_s):
        if condition():
            return
        await trio.sleep(1)
    pytest.fail(f"not within {within_s} s")


async def count_calls(network: Gateway, for_s: float) -> Counter[str]:
    network.calls.clear()
    await trio.sleep(for_s)
    return network.calls.copy()


def with_short_hold(config):
    return replace(config, detection=replace(config.detection, resolve_hold_s=10.0))


def scope_of(simulation: Simulation) -> list[tuple]:
    return [words for rule in simulation.incidents()[-1].incident.scope.rules for words in rule.conjunctions]


def assert_one_incident(simulation: Simulation, kind: Kind, nodes: tuple[str, ...]) -> None:
    changes = simulation.incidents()
    assert [change.change for change in changes].count(Change.OPENED) == 1
    assert {(change.incident.kind, change.incident.also) for change in changes} == {(kind, ())}
    assert (() if nodes == NODES else (("receiver.node", nodes[0]),)) in scope_of(simulation)
    assert set(simulation.verdicts()) == {Verdict.DELIVERED}
    assert {trial.failed for trial in simulation.of(Trial)} == {None, kind}
    errors = {attempt.id: attempt.error for attempt in simulation.of(Attempted)}
    assert all(errors[change.incident.examples[0]] for change in changes)


def is_resolved(simulation: Simulation) -> bool:
    return simulation.incidents()[-1].change is Change.RESOLVED


@pytest.mark.slow
@pytest.mark.parametrize(
    ("handshake", "nodes", "period_s", "resolves"),
    [("refused", NODES, 1.0, False), ("hangs", NODES[1:2], 4.0, False), ("reset", NODES[1:2], 4.0, True)],
)
def test_failing_handshakes_page_as_unconnectable(handshake, nodes, period_s, resolves):
    """The renewal of sessions decides when it pages, and the period does not.

    So the long runs have fewer heartbeats.
    """

    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        await trio.sleep(5)
        network.handshake, network.broken = handshake, nodes
        await until(simulation.incidents, 290)
        if resolves:
            await trio.sleep(BURST_S)
            calls = await count_calls(network, 40)
            assert calls["connect"] <= 8, "two test clients retry every 20 s, beside the regular tests"
            assert calls[SEND] == 3 * 40 / period_s
            assert not is_resolved(simulation)
            network.broken = ()
            await until(lambda: is_resolved(simulation), 200)
            await trio.sleep(10)
            assert (await count_calls(network, 20))["connect"] <= 3, "each test client may renew as usual"

    simulation = simulate(
        timeline, config=with_short_hold(with_period(one_shard(), period_s)), network=Gateway
    )
    assert_one_incident(simulation, Kind.UNCONNECTABLE, nodes)


@pytest.mark.slow
def test_one_outage_of_reads_and_of_opening_channels_is_one_incident_although_outsiders_connect():
    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        await trio.sleep(8)
        network.paths, network.answer = (HISTORY, REPLAY, "channels", "query"), httpx.Response(503)
        network.broken = NODES
        await until(lambda: any(change.incident.also for change in simulation.incidents()), 200)
        await trio.sleep(100)

    simulation = simulate(timeline, config=with_period(one_shard(renew_s=60.0), 4.0), network=Gateway)
    assert len({change.incident.id for change in simulation.incidents()}) == 1
    assert "only some connections" not in briefing(simulation.incidents()[-1].incident).text


@pytest.mark.slow
def test_a_rolling_deploy_whose_nodes_drain_for_half_a_minute_raises_no_alarm():
    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        await trio.sleep(2)
        for node in NODES:
            network.handshake, network.broken = "refused", (node,)
            await trio.sleep(29)
            network.broken = ()
            await network.restart(node, 0.4, Build("good-2"))
        await trio.sleep(35)

    simulation = simulate(timeline, config=one_shard(renew_s=20), network=Gateway)
    assert sum(bool(call.error) for call in simulation.of(Tried)) > 9
    assert not [trial for trial in simulation.of(Trial) if trial.failed is Kind.UNCONNECTABLE]
    assert simulation.pages() == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("paths", "answer", "nodes", "reason"),
    [
        ((HISTORY,), None, NODES, "the history: no answer"),
        ((REPLAY,), httpx.Response(200, content=b"<html>"), NODES[1:2], "the replay: HTTP 200, but not"),
        ((HISTORY, REPLAY), httpx.Response(403), NODES, "the history and the replay: HTTP 403"),
    ],
    ids=["hangs", "garbage", "forbidden-later"],
)
def test_failing_reads_page_as_unreadable(paths, answer, nodes, reason):
    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        await trio.sleep(8)
        network.paths, network.answer, network.broken = paths, answer, nodes
        await until(simulation.incidents, 75)
        await trio.sleep(3)

    simulation = simulate(timeline, network=Gateway)
    assert_one_incident(simulation, Kind.UNREADABLE, nodes)
    assert simulation.incidents()[-1].incident.reason.startswith(reason)


@pytest.mark.slow
def test_reads_that_succeed_after_8_s_are_called_slow():
    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        await trio.sleep(8)
        network.paths, network.slow_s, network.broken = (HISTORY, REPLAY), 8.0, NODES
        await until(simulation.incidents, 120)

    incident = simulate(timeline, network=Gateway).incidents()[0].incident
    assert "history reads are slow: 8.0 s" in briefing(incident).headline
    assert incident.late_s == pytest.approx(8.0, abs=0.1)


@pytest.mark.slow
def test_reads_that_hang_until_the_repair_are_not_called_slow():
    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        await trio.sleep(8)
        network.paths, network.broken = (HISTORY, REPLAY), NODES
        await until(simulation.incidents, 120)
        await trio.sleep(60)
        network.slow_s, calls = 7.0, network.calls[HISTORY]
        await until(lambda: network.calls[HISTORY] > calls, 90)
        network.broken = ()
        await trio.sleep(60)

    simulation = simulate(timeline, network=Gateway)
    assert any(call.is_slow for call in simulation.of(Tried))
    assert {change.incident.late_s for change in simulation.incidents()} == {None}


@pytest.mark.slow
def test_a_failing_store_gets_no_more_reads_than_a_healthy_one_and_its_incident_resolves():
    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        await trio.sleep(2)
        healthy = await count_calls(network, 30)
        network.paths, network.answer, network.broken = (HISTORY, REPLAY), httpx.Response(503), NODES
        failing = [await count_calls(network, 30) for _ in range(2)]
        for path in (HISTORY, REPLAY):
            assert failing[0][path] <= healthy[path]
            assert 0 < failing[1][path] <= 0.6 * healthy[path]
        assert failing[1][SEND] == healthy[SEND]
        assert not is_resolved(simulation)
        network.broken = ()
        await until(lambda: is_resolved(simulation), 60)

    simulation = simulate(timeline, config=with_short_hold(one_shard()), network=Gateway)
    assert_one_incident(simulation, Kind.UNREADABLE, NODES)


def test_reads_that_fail_for_some_seconds_raise_no_alarm():
    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        await trio.sleep(3)
        network.paths, network.answer, network.broken = (HISTORY, REPLAY), httpx.Response(503), NODES
        await trio.sleep(9)
        network.broken = ()
        await trio.sleep(15)

    simulation = simulate(timeline, network=Gateway)
    assert sum(bool(call.error) for call in simulation.of(Tried)) > 10
    assert [alarm for alarm in simulation.of(Alarm) if alarm.tier is not Tier.OK] == []


@pytest.mark.slow
def test_a_read_that_was_never_permitted_is_logged_once_with_its_remedy_and_does_not_page():
    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        network.paths, network.answer, network.broken = (REPLAY,), httpx.Response(403), NODES
        await trio.sleep(60)

    simulation, log = simulate(timeline, network=Gateway), LogBuilder(0.0)
    texts = [entry.text for event in simulation.events for entry in log.observe(event)]
    (error,) = [text for text in texts if "403" in text]
    assert error.startswith("configuration error: HTTP 403")
    assert "`read-channel`" in error
    assert simulation.of(Alarm) == []
    assert {trial.failed for trial in simulation.of(Trial) if trial.aspect is Aspect.READ} == {None}


@pytest.mark.parametrize("status", [429, 503])
def test_a_shard_that_refuses_sends_pages_and_gets_no_extra_heartbeats(status):
    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        await trio.sleep(3)
        assert simulation.plan.speedups["us-east"] > 1
        network.paths, network.answer, network.broken = (SEND,), httpx.Response(status), NODES
        assert (await count_calls(network, 40))[SEND] <= 2 * 20

    simulation = simulate(timeline, config=with_period(two_nodes(), 2.0), network=Gateway)
    assert simulation.incidents()[0].incident.kind is (Kind.REJECTED if status == 429 else Kind.UNACKED)
