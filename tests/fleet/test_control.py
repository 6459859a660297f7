"""The control targets: when they are asked, and what an answer means. In virtual time."""

import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field

import pytest
import trio
from trio.testing import memory_stream_pair

from canary.drivers import OwnFault, Part
from canary.drivers.network import Sockets
from canary.events import Alive, CanaryName, Stalled
from canary.fleet.control import ControlTargets
from canary.judge.own_health.selfcheck import SILENT_S, ClockReading, SelfCheck

CONTROL_TIMEOUT_S, RECHECK_S = 1.0, 5.0
"""The limits are written as numbers here, so that a changed one fails a test."""


@dataclass
class World:
    """A network on which the hosts in `up` accept connections.

    Records the connections and the reported stalls.
    """

    up: set[str] = field(default_factory=set)
    hanging: set[str] = field(default_factory=set)
    asked: list[tuple[str, int]] = field(default_factory=list)
    told: list[Stalled] = field(default_factory=list)

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        self.asked.append((host, port))
        if host in self.hanging:
            await trio.sleep_forever()
        await trio.sleep(0.01)
        if host not in self.up:
            raise ConnectionRefusedError
        return memory_stream_pair()[0]

    async def tell(self, stalled: Stalled) -> None:
        self.told.append(stalled)

    def control(self, *targets: str) -> ControlTargets:
        """Return targets that have answered in an earlier run."""
        return ControlTargets(targets, self.dial, self.tell, proven=set(targets))


async def silence(world: World, targets: Sequence[str], seconds: float) -> SelfCheck:
    """Run the check for a time in which nothing arrives on any session."""
    check = SelfCheck(ClockReading(trio.current_time(), 0.0, 0.0, 0.0))
    with trio.move_on_after(seconds):
        await world.control(*targets).keep_asking(check)
    return check


async def test_a_silence_is_the_agents_own_fault_if_no_target_answers_and_is_reported_every_second(
    autojump_clock,
):
    world, began_at = World(), trio.current_time()
    await silence(world, ["tcp://10.0.0.1:53", "https://example.com"], SILENT_S + 3.5)
    assert {stalled.reason for stalled in world.told} == {
        "own network is down: no answer from control target tcp://10.0.0.1:53, https://example.com"
    }
    assert world.told[0].at == pytest.approx(began_at + SILENT_S, abs=0.1)
    assert world.told[0].lasted_s == pytest.approx(SILENT_S, abs=0.1)
    assert [round(stalled.lasted_s) for stalled in world.told[1:]] == [1, 1, 1]
    assert set(world.asked) == {("10.0.0.1", 53), ("example.com", 443)}


async def test_a_target_that_does_not_answer_times_out_after_a_second(autojump_clock):
    world, began_at = World(hanging={"example.com"}), trio.current_time()
    await silence(world, ["http://example.com"], SILENT_S + 3.5)
    first_at = began_at + SILENT_S + CONTROL_TIMEOUT_S
    assert [stalled.at for stalled in world.told] == pytest.approx(
        [first_at, first_at + 1, first_at + 2], abs=0.1
    )


async def test_a_silence_is_the_chats_fault_if_one_target_answers_and_that_target_is_rarely_asked_again(
    autojump_clock,
):
    world = World(up={"example.com"}, hanging={"10.0.0.1"})
    await silence(world, ["tcp://10.0.0.1:53", "https://example.com"], SILENT_S + 3 * RECHECK_S)
    assert world.told == []
    assert world.asked.count(("example.com", 443)) <= 3


async def test_no_target_is_asked_while_data_arrives(autojump_clock):
    world = World()
    await silence(world, [], 60.0)
    check = SelfCheck(ClockReading(trio.current_time(), 0.0, 0.0, 0.0))
    with trio.move_on_after(60.0):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.control("tcp://10.0.0.1:53").keep_asking, check)
            while True:
                await trio.sleep(2.0)
                check.hear(Alive(CanaryName("c1"), trio.current_time()))
    assert (world.asked, world.told) == ([], [])


async def test_a_new_silence_is_checked_at_once(autojump_clock):
    world = World(up={"example.com"})
    check = SelfCheck(ClockReading(trio.current_time(), 0.0, 0.0, 0.0))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.control("https://example.com").keep_asking, check)
        await trio.sleep(SILENT_S + 1.0)
        world.up.clear()
        check.hear(Alive(CanaryName("c1"), trio.current_time()))
        await trio.sleep(SILENT_S + 1.5)
        nursery.cancel_scope.cancel()
    assert world.told


@pytest.mark.parametrize(
    ("part", "up", "targets", "own"),
    [
        (Part.MACHINE, {"example.com"}, ["https://example.com"], True),
        (Part.ROUTE, {"example.com"}, ["https://example.com"], False),
        (Part.ROUTE, {"10.0.0.1"}, ["tcp://10.0.0.1:53"], False),
        (Part.ROUTE, set(), ["https://example.com"], True),
        (Part.ROUTE, set(), [], True),
        (Part.RESOLVER, {"example.com"}, ["https://example.com"], False),
        # A target that is given by its address proves nothing about name lookups.
        (Part.RESOLVER, {"10.0.0.1"}, ["tcp://10.0.0.1:53"], True),
        (Part.RESOLVER, {"10.0.0.1"}, ["tcp://10.0.0.1:53", "https://example.com"], True),
        (Part.RESOLVER, set(), [], True),
        (Part.HOST, {"example.com"}, ["https://example.com"], False),
        (Part.HOST, set(), ["https://example.com"], True),
        (Part.HOST, set(), [], False),  # a host of the shard that is gone causes the same error
    ],
)
async def test_a_fault_is_the_agents_own_unless_a_target_proves_otherwise(
    part: Part, up: set[str], targets: list[str], own: bool, autojump_clock
):
    world = World(up)
    assert await world.control(*targets).admit(OwnFault("no route", part)) is own
    assert [stalled.reason for stalled in world.told] == (["no route"] if own else [])


@pytest.mark.parametrize(("others_work", "own"), [(False, True), (True, False)])
async def test_a_proxy_that_fails_is_the_agents_own_fault_only_while_no_shard_can_be_judged(
    others_work, own, autojump_clock
):
    world = World()
    control, check = world.control(), SelfCheck(ClockReading(trio.current_time(), 0.0, 0.0, 0.0))
    await control.keep_asking(check)
    await trio.sleep(1.0)
    async with trio.open_nursery() as nursery:

        async def hear() -> None:
            while others_work:
                await trio.sleep(1.0)
                check.hear(Alive(CanaryName("c1"), trio.current_time()))

        nursery.start_soon(hear)
        assert await control.admit(OwnFault("the proxy is down", Part.PROXY)) is own
        nursery.cancel_scope.cancel()
    assert bool(world.told) is own


async def test_a_target_that_answers_only_through_a_proxy_proves_that_the_network_works(autojump_clock):
    direct, proxied = World(), World(up={"example.com"})
    control = ControlTargets(["https://example.com"], direct.dial, direct.tell, [proxied.dial])
    assert await control.answers()
    assert direct.asked == proxied.asked == [("example.com", 443)]


async def test_an_answer_from_just_before_a_fault_does_not_blame_the_chat(autojump_clock):
    world = World(up={"example.com"})
    control = world.control("https://example.com")
    assert await control.answers()
    world.up.clear()
    assert await control.admit(OwnFault("names do not resolve", Part.RESOLVER))


async def test_concurrent_checks_connect_to_the_target_once(autojump_clock):
    world = World(up={"example.com"})
    control = world.control("https://example.com")
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(control.admit, OwnFault("no route", Part.ROUTE))
    assert len(world.asked) == 1


async def test_a_fault_that_many_canaries_meet_is_reported_once_a_second(autojump_clock):
    world, began_at = World(), trio.current_time()
    control = world.control()

    async def meet(after_s: float) -> None:
        await trio.sleep(after_s)
        await control.admit(OwnFault("out of descriptors", Part.MACHINE))
        assert world.told[-1].at >= began_at + after_s

    async with trio.open_nursery() as nursery:
        for number in range(30):
            nursery.start_soon(meet, number * 0.1)
    assert [round(stalled.at - began_at, 1) for stalled in world.told] == [0.0, 1.0, 2.0, 3.0]


async def test_different_faults_are_reported_independently(autojump_clock):
    world, began_at = World(), trio.current_time()
    control = world.control()
    await control.admit(OwnFault("out of descriptors", Part.MACHINE))
    await control.admit(OwnFault("no route", Part.ROUTE))
    assert [stalled.at for stalled in world.told] == [began_at, began_at]


@pytest.mark.parametrize(
    "target", ["https://a..b", f"https://{'x' * 64}.example", "tcp://[::1", "https://example.com:99999"]
)
async def test_a_target_that_cannot_be_looked_up_counts_as_no_answer(target: str, autojump_clock):
    """These names and URLs fail before any packet is sent, with other exceptions than OSError."""
    world = World()
    world.dial = Sockets().dial
    await silence(world, [target], SILENT_S + 1.5)
    assert [stalled.reason for stalled in world.told][:1] == [
        f"own network is down: no answer from control target {target}"
    ]


@pytest.mark.parametrize("error", [UnicodeError(), ssl.SSLError(), RuntimeError("can't start new thread")])
async def test_any_error_of_a_connection_counts_as_no_answer(error: Exception, autojump_clock):
    world = World(up={"example.com"})

    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        if host == "10.0.0.1":
            raise error
        return await World.dial(world, host, port)

    world.dial = dial
    assert await world.control("tcp://10.0.0.1:53", "https://example.com").answers()
    assert not await world.control("tcp://10.0.0.1:53").answers()


async def test_a_connection_to_a_target_is_closed_as_soon_as_it_is_open(autojump_clock):
    near, far = memory_stream_pair()

    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        return near

    world = World()
    world.dial = dial
    assert await world.control("https://example.com").answers()
    with trio.fail_after(1):
        assert await far.receive_some() == b""


async def test_a_target_that_has_never_answered_excuses_nothing_until_it_does(autojump_clock, nursery):
    world, proven, warnings = World(), {"tcp://removed.example:1"}, []
    control = ControlTargets(["https://example.com"], world.dial, world.tell, proven=proven)
    nursery.start_soon(control.prove, warnings.append)
    nursery.start_soon(control.keep_asking, SelfCheck(ClockReading(trio.current_time(), 0.0, 0.0, 0.0)))
    await trio.sleep(3600)
    assert not await control.admit(OwnFault("no route to host", Part.HOST))
    assert (world.told, proven, len(warnings)) == ([], set(), 1)
    assert "https://example.com" in warnings[0]
    assert len(world.asked) < 15

    world.up.add("example.com")
    await trio.sleep(600)
    assert (world.told, proven) == ([], {"https://example.com"})
    world.up.clear()
    await trio.sleep(RECHECK_S + 2)
    assert world.told


@pytest.mark.parametrize("up", [set(), {"example.com"}])
async def test_the_start_tries_a_proven_target_once_and_warns_if_it_is_silent(up, autojump_clock):
    world, warnings = World(up), []
    await world.control("https://example.com").prove(warnings.append)
    assert (len(world.asked), len(warnings)) == (1, 0 if up else 1)
