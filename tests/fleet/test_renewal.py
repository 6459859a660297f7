"""Heartbeats that are under way while a canary replaces its session: each is reported once, and no shard is
blamed.
"""

from math import inf
from random import Random

import pytest
import trio
from msgspec.structs import replace

from canary.drivers import SessionEnded
from canary.events import (
    Acked,
    Attached,
    Detached,
    Fact,
    Flag,
    HeartbeatId,
    Received,
    Sent,
    Stamp,
    Tried,
    Verdict,
)
from canary.fleet.bugs import BugReporter
from canary.fleet.in_flight import InFlight
from canary.fleet.schedule import Timetable
from canary.testing.memory import Build, MemoryNetwork
from tests.fleet.planned import BEAT, CANARY, SPAN, PlannedDriver, PlannedSession
from tests.support.simulated import Simulation, simulate, two_nodes, with_period

OVERLAP_S = 1.0
"""The limits are written as numbers here, so that a changed one fails a test."""

RENEW_S = 20.0


# --- the end of the old session -----------------------------------------------------------------------------


class Renewal(PlannedDriver):
    """The steps of all sessions begin when the second one is reported.

    The report of a receipt takes `report_s`, if that is set.
    """

    def __init__(self, *sessions: PlannedSession, report_s: float | None = None) -> None:
        self._renewed, self._report_s = trio.Event(), report_s
        for number, session in enumerate(sessions):
            session.begins, session.connection = self._renewed, f"s{number}"
        super().__init__(*sessions)

    async def tell(self, fact: Fact) -> None:
        if isinstance(fact, Received) and self._report_s is not None:
            await trio.sleep(self._report_s)
        await super().tell(fact)
        if isinstance(fact, Attached) and fact.connection == "s1":
            self._renewed.set()

    async def play(self, nursery: trio.Nursery, **options) -> list[type]:
        """Run a client until the first renewal is over, and return the kinds of its facts."""
        nursery.start_soon(self.client(RENEW_S, **options).keep_session)
        await self._renewed.wait()
        await trio.sleep(3 * OVERLAP_S)
        return self.kinds()


def awaiting(deadline_s: float, allowance_s: float) -> InFlight:
    """Return an `InFlight` with a heartbeat that never arrives."""
    in_flight = InFlight(deadline_s, allowance_s)
    in_flight.add(HeartbeatId("e.c.0"), trio.current_time())
    return in_flight


def first_renewal_s(renew_s: float) -> float:
    """Return after how many seconds a client with `Random(1)` replaces its first session."""
    return Random(Random(1).random()).random() * renew_s


async def test_a_heartbeat_that_is_delivered_again_after_a_new_connection_is_reported_again(
    nursery, autojump_clock
):
    """It is a duplicate, unlike a copy that arrives while a session is renewed."""
    driver = PlannedDriver(PlannedSession(0.0, receipt_s=0.0), PlannedSession(receipt_s=0.0))
    nursery.start_soon(driver.client().keep_session)
    await trio.sleep(5)
    assert driver.kinds() == [Attached, Received, Detached, Attached, Received]


@pytest.mark.parametrize("has_bug", [False, True])
async def test_it_is_reported_again_although_the_session_was_renewed_before(nursery, autojump_clock, has_bug):
    """The second session gets a copy, and the third a duplicate. A bug may end the first in the renewal."""
    renews_after_s, bugs = first_renewal_s(RENEW_S), []
    driver = PlannedDriver(
        PlannedSession(
            0.1 if has_bug else 1e6, KeyError("a bug"), receipt_s=renews_after_s + 0.5, closes_s=2.0
        ),
        PlannedSession(15.0, connection="second", opens_s=1.0, receipt_s=0.0),
        PlannedSession(connection="third", receipt_s=0.0),
    )
    nursery.start_soon(driver.client(RENEW_S, bugs=BugReporter(bugs.append)).keep_session)
    await trio.sleep(renews_after_s + 18.0)
    assert driver.kinds() == [Attached, Received, Attached, Tried, Detached, Attached, Received]
    assert len(bugs) == has_bug


@pytest.mark.parametrize(
    ("old_s", "opens_s", "new_s"),
    [(-9.0, 0.0, 0.8), (0.5, 1.0, 1.2), (OVERLAP_S - 0.1, 0.0, OVERLAP_S + 9.8)],
)
async def test_a_heartbeat_that_the_new_session_has_up_to_ten_seconds_later_is_reported_once(
    nursery, autojump_clock, old_s, opens_s, new_s
):
    """The times count from the begin of the renewal. The new session is open `opens_s` seconds later."""
    renews_after_s = first_renewal_s(3 * RENEW_S)
    driver = PlannedDriver(
        PlannedSession(receipt_s=renews_after_s + old_s),
        PlannedSession(connection="new", opens_s=opens_s, receipt_s=new_s - opens_s),
    )
    nursery.start_soon(driver.client(3 * RENEW_S).keep_session)
    await trio.sleep(renews_after_s + new_s + 0.1)
    assert sorted(driver.kinds(), key=str) == [Attached, Attached, Received, Tried]


async def test_a_heartbeat_that_is_sent_during_the_overlap_may_still_arrive_over_the_old_session(
    nursery, autojump_clock
):
    driver, in_flight = PlannedDriver(PlannedSession(), PlannedSession()), InFlight(5.0, 5.0)
    nursery.start_soon(driver.client(RENEW_S, in_flight=in_flight).keep_session)
    await trio.sleep(first_renewal_s(RENEW_S) + OVERLAP_S / 2)
    in_flight.add(BEAT, trio.current_time())
    for after_s, sessions in ((4.9, 2), (0.3, 1)):
        await trio.sleep(after_s)
        assert len(driver.open) == sessions


async def test_a_renewal_does_not_wait_for_a_heartbeat_from_before_a_lost_session(nursery, autojump_clock):
    """The old session would go on receiving, and hide that the new one gets nothing."""
    driver = PlannedDriver(PlannedSession(0.1), PlannedSession(), PlannedSession())
    nursery.start_soon(driver.client(RENEW_S, in_flight=awaiting(60.0, 60.0)).keep_session)
    await trio.sleep(first_renewal_s(RENEW_S) + OVERLAP_S + 0.2)
    assert driver.kinds().count(Attached) == 3
    assert len(driver.open) == 1


async def test_a_regular_renewal_can_make_way_for_an_early_one(nursery, autojump_clock):
    client = PlannedDriver(PlannedSession(), PlannedSession()).client(RENEW_S)
    client.prepare_renewal()
    nursery.start_soon(client.keep_session)
    await trio.sleep(first_renewal_s(RENEW_S) - OVERLAP_S / 2)
    assert not client.renew_early()
    client.postpone_renewal()
    assert client.renew_early()


async def test_a_canary_has_never_more_than_two_sessions(nursery, autojump_clock):
    """Here each one is kept for a heartbeat that never arrives."""
    driver = PlannedDriver(*(PlannedSession() for _ in range(9)))
    nursery.start_soon(driver.client(RENEW_S, in_flight=awaiting(1e6, 1e6)).keep_session)
    counts = set()
    for _ in range(100):
        await trio.sleep(1)
        counts.add(len(driver.open))
    assert counts == {1, 2}


async def test_a_renewal_that_is_due_while_a_session_opens_is_left_out(nursery, autojump_clock):
    driver = PlannedDriver(PlannedSession(), *(PlannedSession(opens_s=1.5 * RENEW_S) for _ in range(8)))
    nursery.start_soon(driver.client(RENEW_S).keep_session)
    await trio.sleep(first_renewal_s(RENEW_S) + 3.6 * RENEW_S)
    assert driver.kinds().count(Attached) == 3, "the first one, and one after 1.5 and 3.5 intervals"


@pytest.mark.parametrize("old_s", [OVERLAP_S - 0.001, OVERLAP_S, OVERLAP_S + 0.001])
@pytest.mark.parametrize("new_s", [OVERLAP_S - 0.002, OVERLAP_S, OVERLAP_S + 0.002])
async def test_a_heartbeat_that_arrives_as_the_old_session_is_released_is_reported_once(
    nursery, autojump_clock, old_s: float, new_s: float
):
    """If the receipt of the old session was counted and not reported, the copy on the new session would be
    ignored.
    """
    driver = Renewal(PlannedSession(receipt_s=old_s), PlannedSession(receipt_s=new_s), report_s=0.0)
    await driver.play(nursery)
    (received,) = (fact for fact in driver.facts if isinstance(fact, Received))
    assert received == Received(
        BEAT, CANARY.name, received.at, Stamp.KERNEL, intact=False, fan_out_span_id=SPAN, fan_out_wall=7.5
    )


async def test_a_heartbeat_is_reported_once_although_the_new_session_ends_before_the_old_one_has_it(
    nursery, autojump_clock
):
    old, new = PlannedSession(receipt_s=OVERLAP_S / 2), PlannedSession(0.0, receipt_s=0.0)
    kinds = await Renewal(old, new, PlannedSession()).play(nursery)
    assert kinds == [Attached, Attached, Tried, Received, Detached, Attached]


async def test_a_canary_whose_old_and_new_session_break_is_reported_as_detached_once(nursery, autojump_clock):
    """A node that restarts during a renewal breaks both."""
    old, new = PlannedSession(0.0, receipt_s=0.01), PlannedSession(0.0, receipt_s=0.0)
    kinds = await Renewal(old, new, PlannedSession()).play(nursery, in_flight=awaiting(RENEW_S, RENEW_S))
    assert kinds == [Attached, Attached, Tried, Received, Detached, Attached]


@pytest.mark.parametrize("is_outsider", [False, True])
async def test_the_end_of_a_replaced_session_is_not_reported_if_nothing_can_arrive_over_it(
    nursery, autojump_clock, is_outsider
):
    """Nothing is under way, or the canary is outside the channels."""
    driver = Renewal(PlannedSession(0.0, receipt_s=0.01), PlannedSession())
    in_flight = (awaiting if is_outsider else InFlight)(RENEW_S, RENEW_S)
    kinds = await driver.play(nursery, canary=replace(CANARY, member=not is_outsider), in_flight=in_flight)
    assert kinds == [Attached, Attached, Tried, Received]


@pytest.mark.parametrize("was_half_open", [False, True])
async def test_a_replaced_session_that_died_in_silence_is_reported_although_the_new_one_works(
    nursery, autojump_clock, was_half_open
):
    """That silence is a violation only if the session before was half-open."""
    driver = Renewal(PlannedSession(silent_since_at=0.0), PlannedSession())
    client = driver.client(RENEW_S, in_flight=awaiting(RENEW_S, OVERLAP_S))
    if was_half_open:
        await client.report_detached(SessionEnded("half-open", violation=True))
        assert driver.facts.pop().violation
    nursery.start_soon(client.keep_session)
    await trio.sleep(RENEW_S)
    assert driver.kinds() == [Attached, Attached, Tried, Detached, Attached]
    first, renewed, _, ended, again = driver.facts
    assert (first.connection, renewed.connection, ended.violation) == ("s0", "s1", was_half_open)
    assert again == Attached(CANARY.name, again.at, "n", "b", "s1")


async def test_an_old_session_is_closed_although_its_release_came_while_a_receipt_was_reported(
    nursery, autojump_clock
):
    """The judge's queue is full."""
    driver = Renewal(PlannedSession(receipt_s=OVERLAP_S / 2), PlannedSession(), report_s=OVERLAP_S)
    await driver.play(nursery)
    assert [session.connection for session in driver.open] == ["s1"]


async def test_the_answer_to_a_heartbeat_may_arrive_over_a_session_that_was_replaced_meanwhile(
    nursery, autojump_clock
):
    driver = PlannedDriver(PlannedSession(), PlannedSession())
    client = driver.client(RENEW_S, replace(CANARY, sends=True))
    nursery.start_soon(client.keep_session)
    await client.wait_attached()
    renewed_at = trio.current_time() + first_renewal_s(RENEW_S)
    timetable = Timetable("e", renewed_at - 0.5, 0.0, 1.0, ("canary:c", "canary:d"), beats=1)
    await client.sender.keep_sending(timetable, 0.0, trio.Event())
    assert driver.kinds() == [Attached, Sent, Attached, Tried, Acked]


# --- on a chat in memory ------------------------------------------------------------------------------------


def renewals(simulation: Simulation) -> dict[str, float]:
    """Return the time at which each canary first replaced its session."""
    attached: dict[str, list[float]] = {}
    for event in simulation.of(Attached):
        attached.setdefault(event.canary, []).append(event.at)
    return {name: times[1] for name, times in attached.items() if len(times) > 1}


async def write_nothing() -> None:
    pass


def oldest_socket(network: MemoryNetwork, user: str):
    sockets = [socket for node in network.nodes.values() for socket in node.sockets if socket.user == user]
    return min(sockets, key=lambda socket: socket.since)


@pytest.fixture(scope="module")
def first_renewals() -> list[tuple[float, str]]:
    """Return the time at which each member first replaces its session in a run without a fault, and its name.

    The earliest is first.
    """

    async def wait(simulation: Simulation) -> None:
        await trio.sleep(RENEW_S)

    undisturbed = simulate(wait, config=with_period(two_nodes(RENEW_S), 2.0))
    return sorted((at, name) for name, at in renewals(undisturbed).items() if "outside" not in name)


@pytest.mark.parametrize("delay_s", [1.5, 4.5])
def test_a_slow_heartbeat_may_arrive_over_the_old_session(delay_s: float, first_renewals):
    renewed_at, _ = first_renewals[0]

    async def timeline(simulation: Simulation) -> None:
        await trio.sleep_until(renewed_at - 0.9)  # an overdue heartbeat would prevent the renewal
        for node in simulation.network.nodes.values():
            node.build = Build("slow", delay_s=(delay_s, delay_s))
        await trio.sleep(1.3 * RENEW_S)

    simulation = simulate(timeline, config=two_nodes(RENEW_S))
    assert renewals(simulation)
    assert set(simulation.verdicts()) == {Verdict.DELIVERED}
    assert not any(one.flags for one in simulation.settled())


def test_heartbeats_lost_with_a_replaced_session_that_breaks_count_as_detached(first_renewals):
    renewed_at, name = first_renewals[0]

    async def timeline(simulation: Simulation) -> None:
        for node in simulation.network.nodes.values():
            node.build = Build("slow", delay_s=(0.8, 0.8))
        await trio.sleep_until(renewed_at + 0.1)
        await oldest_socket(simulation.network, name).end(None, "")
        await trio.sleep(4)

    simulation = simulate(timeline, config=two_nodes(RENEW_S))
    assert set(simulation.verdicts()) == {Verdict.DELIVERED, Verdict.DETACHED}
    (ended,) = simulation.of(Detached)
    assert (ended.canary, ended.reason) == (name, "the connection broke")
    back = [event for event in simulation.of(Attached) if event.canary == name and event.at >= ended.at]
    assert back[0].at - ended.at < 0.01


@pytest.mark.parametrize(
    ("is_new_alive", "verdict"), [(True, Verdict.UNDELIVERED), (False, Verdict.DETACHED)]
)
def test_a_replaced_session_that_breaks_excuses_no_loss_on_a_working_new_one(
    first_renewals, is_new_alive, verdict
):
    renewed_at, name = first_renewals[0]

    async def timeline(simulation: Simulation) -> None:
        await trio.sleep_until(renewed_at - 1.0)  # a whole period, so that a heartbeat keeps the old one open
        for node in simulation.network.nodes.values():
            node.build = Build("local", local_fanout=True)
        await trio.sleep_until(renewed_at + 0.05)
        old = oldest_socket(simulation.network, name)
        for node in simulation.network.nodes.values():
            for socket in node.sockets:
                if socket.user == name and socket is not old and not is_new_alive:
                    socket._write = write_nothing
        await trio.sleep(3.5)
        await old.end(None, "")
        await trio.sleep(6)

    simulation = simulate(timeline, config=two_nodes(RENEW_S))
    sent_after_s = {one.heartbeat.id: one.at - renewed_at for one in simulation.of(Sent)}
    lost = [one for one in simulation.settled() if one.route.sender != one.route.receiver == name]

    def verdicts(from_s: float, until_s: float) -> set[Verdict]:
        return {one.verdict for one in lost if from_s < sent_after_s[one.heartbeat] < until_s}

    assert verdicts(-1.0, OVERLAP_S) == {Verdict.DETACHED}
    assert verdicts(OVERLAP_S, 2.5) == {verdict}
    assert bool(simulation.of(Detached)[0].covered) is is_new_alive


def test_heartbeats_lost_with_a_session_that_was_dead_before_its_renewal_count_as_detached(first_renewals):
    renewed_at, name = first_renewals[-1]

    async def timeline(simulation: Simulation) -> None:
        await trio.sleep_until(renewed_at - 0.9)
        oldest_socket(simulation.network, name)._write = write_nothing
        await trio.sleep(6)

    simulation = simulate(timeline, config=two_nodes(RENEW_S))
    assert set(simulation.verdicts()) == {Verdict.DELIVERED, Verdict.DETACHED}
    assert [event.canary for event in simulation.of(Detached)] == [name]


def test_copies_from_a_replaced_session_are_not_duplicates_when_the_new_session_ends(first_renewals):
    renewed_at, name = first_renewals[0]

    async def timeline(simulation: Simulation) -> None:
        await trio.sleep_until(renewed_at + 0.5)
        sockets = [
            one for node in simulation.network.nodes.values() for one in node.sockets if one.user == name
        ]
        _, new = sorted(sockets, key=lambda socket: socket.since)
        await new.end(1001, "")
        await trio.sleep(10)

    simulation = simulate(timeline, config=with_period(two_nodes(RENEW_S), 2.0))
    assert not any(Flag.DUPLICATED in one.flags for one in simulation.settled())


# --- a fault of new sessions --------------------------------------------------------------------------------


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
        if sent_at[one.heartbeat] > renewed_at.get(one.route.receiver, inf) + OVERLAP_S + 0.1
    ]
    assert {one.verdict for one in late} == {Verdict.UNDELIVERED}
    assert simulation.pages()
