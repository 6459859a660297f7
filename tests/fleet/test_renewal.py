"""Heartbeats that are under way while a canary replaces its session: each is reported once, and no shard is blamed."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from random import Random

import pytest
import trio

from canary.drivers import Accepted, Receipt, SendUnanswered, SessionEnded
from canary.events import (
    Acked,
    Alive,
    Attached,
    Canary,
    CanaryName,
    Detached,
    Fact,
    Heartbeat,
    HeartbeatId,
    Received,
    Sent,
    Stamp,
    Tried,
    Verdict,
)
from canary.fleet.client import Client
from canary.fleet.schedule import Timetable
from canary.fleet.sender import InFlight
from canary.testing.memory import Build, MemoryNetwork
from tests.simulated import Simulation, one_shard, simulate, two_nodes

OVERLAP_S = 1.0
"""The limits are written as numbers here, so that a changed one fails a test."""

RENEW_S = 20.0
BEAT = HeartbeatId("e.c.1")
SPAN = "00f067aa0ba902b7"


# --- the end of the old session ------------------------------------------------------------------------------


@dataclass
class ScriptedSession:
    """A session that receives one heartbeat, `after_s` seconds after the canary's second session was opened.

    If `ends` is true, the connection then breaks. If `is_silent` is true, the session shows no sign of life.
    """

    connection: str
    renewed: trio.Event
    after_s: float
    ends: bool = False
    is_silent: bool = False
    node: str = "n"
    build: str = "b"

    @property
    def alive_at(self) -> float:
        return 0.0 if self.is_silent else trio.current_time()

    async def receipts(self) -> AsyncIterator[Receipt]:
        await self.renewed.wait()
        # Shielded, since a reader gets the frame that woke it even if it is cancelled at that moment.
        with trio.CancelScope(shield=True):
            await trio.sleep(self.after_s)
        yield Receipt(
            BEAT, trio.current_time(), Stamp.KERNEL, intact=False, fan_out_span_id=SPAN, fan_out_wall=7.5
        )
        if self.ends:
            raise SessionEnded("the connection broke")
        await trio.sleep_forever()


class ScriptedDriver:
    """Opens a session for each delay in `after_s`, see `ScriptedSession`. The last one is `s0`.

    The sessions in `broken` end, and the session `silent` shows no sign of life. A further session needs `opens_s` to open.
    """

    def __init__(
        self, *after_s: float, broken: tuple[str, ...] = (), silent: str = "", opens_s: float = 0.0
    ) -> None:
        self.after_s = list(after_s)
        self.broken, self.silent, self.opens_s = broken, silent, opens_s
        self.renewed = trio.Event()

        self.open: list[ScriptedSession] = []

    @asynccontextmanager
    async def attach(self, canary: Canary) -> AsyncIterator[ScriptedSession]:
        if self.open:
            await trio.sleep(self.opens_s)
        after_s = self.after_s.pop(0)
        name = f"s{len(self.after_s)}"
        session = ScriptedSession(name, self.renewed, after_s, name in self.broken, name == self.silent)
        self.open.append(session)
        try:
            yield session
        finally:
            self.open.remove(session)

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        """Return the answer after some time, over the session that was the newest when the send began."""
        session = self.open[-1]
        await trio.sleep(2 * OVERLAP_S)
        if session not in self.open:
            raise SendUnanswered("the session was closed")
        return Accepted(trio.current_time(), "n", "b")


def first_renewal_s(renew_s: float) -> float:
    """Return after how many seconds a client with `Random(1)` replaces its first session."""
    return Random(Random(1).random()).random() * renew_s


async def test_a_heartbeat_that_is_delivered_again_after_a_new_connection_is_reported_again(
    nursery, autojump_clock
):
    """It is a duplicate, unlike a copy that arrives while a session is renewed."""
    told: list[Fact] = []

    async def tell(fact: Fact) -> None:
        told.append(fact)

    driver = ScriptedDriver(0.0, 0.0, broken=("s1",))
    driver.renewed.set()
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
    nursery.start_soon(Client(canary, driver, tell, None, Random(1), 1e6).keep_session)
    await trio.sleep(5)
    assert [type(fact) for fact in told] == [Attached, Received, Detached, Attached, Received]


async def test_a_canary_has_never_more_than_two_sessions(nursery, autojump_clock):
    """Here each one is kept for a heartbeat that never arrives."""

    async def tell(fact: Fact) -> None: ...

    driver, in_flight = ScriptedDriver(*[1e6] * 9), InFlight(1e6, 1e6)
    in_flight.add(BEAT, trio.current_time())
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
    nursery.start_soon(Client(canary, driver, tell, None, Random(1), RENEW_S, in_flight).keep_session)
    counts = set()
    for _ in range(100):
        await trio.sleep(1)
        counts.add(len(driver.open))
    assert counts == {1, 2}


async def test_a_renewal_that_is_due_while_a_session_opens_is_left_out(nursery, autojump_clock):
    async def tell(fact: Fact) -> None: ...

    driver = ScriptedDriver(*[1e6] * 9, opens_s=1.5 * RENEW_S)
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
    nursery.start_soon(Client(canary, driver, tell, None, Random(1), RENEW_S).keep_session)
    await trio.sleep(first_renewal_s(RENEW_S) + 3.6 * RENEW_S)
    assert len(driver.after_s) == 9 - 3, "the first one, and one after 1.5 and 3.5 intervals"


@pytest.mark.parametrize("old_s", [OVERLAP_S - 0.001, OVERLAP_S, OVERLAP_S + 0.001])
@pytest.mark.parametrize("new_s", [OVERLAP_S - 0.002, OVERLAP_S, OVERLAP_S + 0.002])
async def test_a_heartbeat_that_arrives_as_the_old_session_is_released_is_reported_once(
    nursery, autojump_clock, old_s: float, new_s: float
):
    """If the receipt of the old session was counted and not reported, the copy on the new session would be ignored."""
    told: list[Fact] = []

    async def tell(fact: Fact) -> None:
        await trio.lowlevel.checkpoint()
        told.append(fact)
        if isinstance(fact, Attached) and fact.connection == "s0":
            driver.renewed.set()

    driver = ScriptedDriver(old_s, new_s)
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
    nursery.start_soon(Client(canary, driver, tell, None, Random(1), RENEW_S).keep_session)
    await driver.renewed.wait()
    await trio.sleep(2 * OVERLAP_S)
    (received,) = (fact for fact in told if isinstance(fact, Received))
    assert received == Received(
        BEAT, canary.name, received.at, Stamp.KERNEL, intact=False, fan_out_span_id=SPAN, fan_out_wall=7.5
    )


async def test_a_heartbeat_is_reported_once_although_the_new_session_ends_before_the_old_one_has_it(
    nursery, autojump_clock
):
    told: list[Fact] = []

    async def tell(fact: Fact) -> None:
        told.append(fact)
        if isinstance(fact, Attached) and fact.connection == "s1":
            driver.renewed.set()

    driver = ScriptedDriver(OVERLAP_S / 2, 0.0, 99.0, broken=("s1",))
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
    nursery.start_soon(Client(canary, driver, tell, None, Random(1), RENEW_S).keep_session)
    await driver.renewed.wait()
    await trio.sleep(2 * OVERLAP_S)
    kinds = [type(fact) for fact in told if not isinstance(fact, Alive)]
    assert kinds == [Attached, Attached, Tried, Received, Detached, Attached]


async def test_a_canary_whose_old_and_new_session_break_is_reported_as_detached_once(nursery, autojump_clock):
    """A node that restarts during a renewal breaks both."""
    told: list[Fact] = []

    async def tell(fact: Fact) -> None:
        told.append(fact)
        if isinstance(fact, Attached) and fact.connection == "s1":
            driver.renewed.set()

    driver, in_flight = ScriptedDriver(0.01, 0.0, 99.0, broken=("s2", "s1")), InFlight(RENEW_S, RENEW_S)
    in_flight.add(HeartbeatId("e.c.0"), trio.current_time())
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
    nursery.start_soon(Client(canary, driver, tell, None, Random(1), RENEW_S, in_flight).keep_session)
    await driver.renewed.wait()
    await trio.sleep(2 * OVERLAP_S)
    assert [type(fact) for fact in told] == [Attached, Attached, Tried, Received, Detached, Attached]


@pytest.mark.parametrize("is_outsider", [False, True])
async def test_the_end_of_a_replaced_session_is_not_reported_if_nothing_can_arrive_over_it(
    nursery, autojump_clock, is_outsider
):
    """Nothing is under way, or the canary is outside the channels."""
    told: list[Fact] = []

    async def tell(fact: Fact) -> None:
        told.append(fact)
        if isinstance(fact, Attached) and fact.connection == "s0":
            driver.renewed.set()

    driver, in_flight = ScriptedDriver(0.01, 99.0, broken=("s1",)), InFlight(RENEW_S, RENEW_S)
    if is_outsider:
        in_flight.add(HeartbeatId("e.c.0"), trio.current_time())
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False, member=not is_outsider)
    nursery.start_soon(Client(canary, driver, tell, None, Random(1), RENEW_S, in_flight).keep_session)
    await driver.renewed.wait()
    await trio.sleep(2 * OVERLAP_S)
    assert [type(fact) for fact in told] == [Attached, Attached, Tried, Received]


async def test_a_replaced_session_that_died_in_silence_is_reported_although_the_new_one_works(
    nursery, autojump_clock
):
    told: list[Fact] = []

    async def tell(fact: Fact) -> None:
        told.append(fact)

    driver, in_flight = ScriptedDriver(99.0, 99.0, silent="s1"), InFlight(RENEW_S, OVERLAP_S)
    in_flight.add(BEAT, trio.current_time())
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
    nursery.start_soon(Client(canary, driver, tell, None, Random(1), RENEW_S, in_flight).keep_session)
    await trio.sleep(RENEW_S)
    assert [type(fact) for fact in told] == [Attached, Attached, Tried, Detached, Attached]
    first, renewed, again = (fact for fact in told if isinstance(fact, Attached))
    assert (first.connection, renewed.connection) == ("s1", "s0")
    assert again == Attached(canary.name, again.at, "n", "b", "s0")
    assert not told[3].violation


async def test_that_silence_is_a_violation_if_the_session_before_was_half_open(nursery, autojump_clock):
    told: list[Fact] = []

    async def tell(fact: Fact) -> None:
        told.append(fact)

    driver, in_flight = ScriptedDriver(99.0, 99.0, silent="s1"), InFlight(RENEW_S, OVERLAP_S)
    in_flight.add(BEAT, trio.current_time())
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
    client = Client(canary, driver, tell, None, Random(1), RENEW_S, in_flight)
    await client.leave(SessionEnded("half-open", violation=True))
    nursery.start_soon(client.keep_session)
    await trio.sleep(RENEW_S)
    assert [fact.violation for fact in told if isinstance(fact, Detached)] == [True, True]


async def test_an_old_session_is_closed_although_its_release_came_while_a_receipt_was_reported(
    nursery, autojump_clock
):
    async def tell(fact: Fact) -> None:
        if isinstance(fact, Attached) and fact.connection == "s0":
            driver.renewed.set()
        if isinstance(fact, Received):
            await trio.sleep(OVERLAP_S)  # the judge's queue is full

    driver = ScriptedDriver(OVERLAP_S / 2, 99.0)
    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
    nursery.start_soon(Client(canary, driver, tell, None, Random(1), RENEW_S).keep_session)
    await driver.renewed.wait()
    await trio.sleep(3 * OVERLAP_S)
    assert [session.connection for session in driver.open] == ["s0"]


async def test_the_answer_to_a_heartbeat_may_arrive_over_a_session_that_was_replaced_meanwhile(
    nursery, autojump_clock
):
    told: list[Fact] = []

    async def tell(fact: Fact) -> None:
        told.append(fact)

    canary = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=True)
    client = Client(canary, ScriptedDriver(99.0, 99.0), tell, None, Random(1), RENEW_S)
    nursery.start_soon(client.keep_session)
    await client.wait_attached()
    renewed_at = trio.current_time() + first_renewal_s(RENEW_S)
    timetable = Timetable("e", renewed_at - 0.5, 0.0, 1.0, ("canary:c", "canary:d"), beats=1)
    await client.sender.keep_sending(timetable, 0.0, trio.Event())
    assert [type(fact) for fact in told if not isinstance(fact, Alive)] == [
        Attached,
        Sent,
        Attached,
        Tried,
        Acked,
    ]


# --- on a chat in memory -----------------------------------------------------------------------------------------------


def renewals(simulation: Simulation) -> dict[str, float]:
    """Return the time at which each canary first replaced its session."""
    attached: dict[str, list[float]] = {}
    for event in simulation.of(Attached):
        attached.setdefault(event.canary, []).append(event.at)
    return {name: times[1] for name, times in attached.items()}


@pytest.fixture(scope="module")
def first_renewals() -> dict[str, float]:
    """Return the `renewals` of a run without a fault."""

    async def undisturbed(simulation: Simulation) -> None:
        await trio.sleep(RENEW_S)

    return renewals(simulate(undisturbed, config=one_shard(RENEW_S)))


def oldest_socket(network: MemoryNetwork, user: str):
    sockets = [socket for node in network.nodes.values() for socket in node.sockets if socket.user == user]
    return min(sockets, key=lambda socket: socket.since)


def slow(simulation: Simulation) -> None:
    for node in simulation.network.nodes.values():
        node.build = Build("slow", delay_s=(0.8, 0.8))


def test_heartbeats_lost_with_a_replaced_session_that_breaks_count_as_detached():
    async def undisturbed(simulation: Simulation) -> None:
        slow(simulation)
        await trio.sleep(RENEW_S)

    name, renewed_at = min(
        renewals(simulate(undisturbed, config=two_nodes(RENEW_S))).items(), key=lambda one: one[1]
    )

    async def timeline(simulation: Simulation) -> None:
        slow(simulation)
        await trio.sleep_until(renewed_at + 0.1)
        await oldest_socket(simulation.network, name).end(None, "")
        await trio.sleep(10)

    simulation = simulate(timeline, config=two_nodes(RENEW_S))
    assert set(simulation.verdicts()) == {Verdict.DELIVERED, Verdict.DETACHED}
    (ended,) = simulation.of(Detached)
    assert (ended.canary, ended.reason) == (name, "the connection broke")
    back = [event for event in simulation.of(Attached) if event.canary == name and event.at >= ended.at]
    assert back[0].at - ended.at < 0.01


def test_heartbeats_lost_with_a_session_that_was_dead_before_its_renewal_count_as_detached(first_renewals):
    name, renewed_at = max(first_renewals.items(), key=lambda one: one[1])

    async def timeline(simulation: Simulation) -> None:
        async def write_nothing() -> None:
            pass

        await trio.sleep_until(renewed_at - 0.9)
        oldest_socket(simulation.network, name)._write = write_nothing
        await trio.sleep(15)

    simulation = simulate(timeline, config=one_shard(RENEW_S))
    assert set(simulation.verdicts()) == {Verdict.DELIVERED, Verdict.DETACHED}
    assert [event.canary for event in simulation.of(Detached)] == [name]


# --- a fault of new sessions ---------------------------------------------------------------------------------------------------------


class SilentOnNewSessions(MemoryNetwork):
    """A chat that delivers nothing to sessions that were opened after `since`."""

    since = float("inf")

    def _is_withheld(self, origin, held, event) -> bool:
        return held.since > self.since or super()._is_withheld(origin, held, event)


def test_a_fault_of_new_sessions_is_reported_from_the_end_of_the_overlap_on():
    async def timeline(simulation: Simulation) -> None:
        simulation.network.since = trio.current_time() + 1
        await trio.sleep(RENEW_S + 10)

    simulation = simulate(timeline, config=two_nodes(RENEW_S), network=SilentOnNewSessions)
    sent_at = {event.heartbeat.id: event.at for event in simulation.of(Sent)}
    renewed_at = renewals(simulation)
    late = [
        one
        for one in simulation.settled()
        if sent_at[one.heartbeat] > renewed_at[one.route.receiver] + OVERLAP_S + 0.1
    ]
    assert {one.verdict for one in late} == {Verdict.UNDELIVERED}
    assert simulation.pages()
