"""Unexpected exceptions in one task: the other shards are monitored as before, and the operator gets one
line.
"""

import re
from collections.abc import AsyncIterator, Callable, Set
from contextlib import asynccontextmanager
from dataclasses import dataclass
from math import inf

import pytest
import trio
import trio.lowlevel

import tests.support.simulated
from canary.config import Shard
from canary.config.proxies import proxy_from_environment
from canary.drivers import Driver, OwnFault, Part, SessionEnded
from canary.drivers.stream import open_driver
from canary.events import Attached, Blind, Detached, HeartbeatId, Settled, Stalled, Trial, Unanswered, Verdict
from canary.fleet.bugs import NO_THREAD, BugReporter
from canary.fleet.in_flight import InFlight
from canary.testing.memory import Build
from tests.fleet.planned import PlannedDriver, PlannedSession
from tests.support.simulated import Simulation, own_regions, simulate, with_period

REPEAT_AFTER_S = 60.0
"""The limits are written as numbers here, so that a changed one fails a test."""

BUG = AssertionError("the token is s3cret")


@dataclass
class BuggyDriver:
    """The driver of a shard.

    Calls of the methods in `broken` fail with BUG; while `is_broken` is set, all calls do.
    """

    driver: Driver | None = None
    is_broken: bool = False
    broken: Set[str] = frozenset()
    preparations: int = 0
    speedup_max: float = inf
    reads_singly = serves_newest_session = starts_slowly = False
    """Can be read although the driver is broken, as they are no methods."""

    async def connect_ahead(self, canary, needed_at):
        """A real method, because the fleet tests whether the driver has it."""
        await self.__getattr__("connect_ahead")(canary, needed_at)

    async def add_users(self, *arguments):
        """A real method, for the same reason."""
        await self.__getattr__("add_users")(*arguments)

    async def people(self, asker):
        """A real method, for the same reason."""
        return await self.__getattr__("people")(asker)

    def heartbeat_rooms(self):
        """Never broken: it only describes the configuration."""
        return self.driver.heartbeat_rooms()

    async def remove_heartbeats(self, *arguments):
        """Never broken: only a supervisor survives a bug here, and these simulations have none."""
        await self.driver.remove_heartbeats(*arguments)

    def __getattr__(self, name: str) -> Callable[..., object]:
        self.preparations += name == "prepare"
        if self.is_broken or name in self.broken:
            raise BUG
        return getattr(self.driver, name)


@pytest.fixture
def singapore(monkeypatch) -> BuggyDriver:
    """Return the driver of the shard singapore in simulations of this test."""
    buggy = BuggyDriver()

    @asynccontextmanager
    async def open_buggy(shard: Shard, *arguments: object) -> AsyncIterator[Driver | BuggyDriver]:
        async with open_driver(shard, *arguments) as driver:
            if shard.name == "singapore":
                buggy.driver = driver
                yield buggy
            else:
                yield driver

    monkeypatch.setattr(tests.support.simulated, "open_driver", open_buggy)
    return buggy


def of_shard(simulation: Simulation, shard: str) -> list[Settled]:
    return [one for one in simulation.settled() if one.labels.shard == shard]


def test_a_shard_whose_preparation_fails_by_a_bug_is_tried_again_and_the_others_are_monitored(
    singapore, capsys
):
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(8)
        singapore.is_broken = False
        await trio.sleep(4)

    singapore.is_broken = True
    simulation = simulate(timeline, config=own_regions())
    assert {one.verdict for one in of_shard(simulation, "us-east")} == {Verdict.DELIVERED}
    assert Verdict.DELIVERED in {one.verdict for one in of_shard(simulation, "singapore")}
    assert 6 <= singapore.preparations <= 12, "the pauses must grow"
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(
        "the preparation of shard singapore failed because of a bug, and the agent continues: "
    )
    assert "AssertionError in " in line
    assert "s3cret" not in line


def test_bugs_in_sessions_sends_and_lookups_of_one_shard_leave_the_others_monitored(singapore, capsys):
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(3)
        simulation.network.nodes["singapore-2"].build = Build("lossy", dropped=1.0)
        singapore.is_broken = True
        await simulation.network.restart("singapore-1", down_s=0.1)
        await trio.sleep(8)
        simulation.network.nodes["singapore-2"].build = Build("good")
        singapore.is_broken = False
        await trio.sleep(4)

    simulation = simulate(timeline, config=own_regions())
    assert {one.verdict for one in of_shard(simulation, "us-east")} == {Verdict.DELIVERED}
    assert simulation.of(Stalled) == []
    for kind in (Unanswered, Detached):
        reasons = {event.reason for event in simulation.of(kind)}
        assert any(
            reason.startswith("a bug in canary or its driver: AssertionError in ") for reason in reasons
        )
    lines = capsys.readouterr().err.splitlines()
    for task in ("the session of canary", "sending as canary", "a lookup in shard singapore"):
        assert any(line.startswith(task) for line in lines), task
    assert max(event.at for event in simulation.of(Attached)) > max(
        event.at for event in simulation.of(Detached)
    )


@pytest.mark.slow
def test_a_bug_that_lasts_pages_for_the_agent_and_never_for_the_shard(singapore, capsys):
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(3)
        singapore.is_broken = True
        for node in ("singapore-1", "singapore-2", "singapore-3"):
            await simulation.network.restart(node, down_s=0.1)
        await trio.sleep(70)
        singapore.is_broken = False
        await trio.sleep(15)

    simulation = simulate(timeline, config=with_period(own_regions(), 4.0))
    assert simulation.pages() == []
    assert simulation.incidents() == []
    begin, end = simulation.of(Blind)
    assert "a bug in canary or its driver: AssertionError in " in begin.reason
    assert (begin.over, end.over) == (False, True)
    assert {one.verdict for one in of_shard(simulation, "us-east")} == {Verdict.DELIVERED}


@pytest.mark.slow
def test_sends_that_fail_by_a_bug_are_no_evidence_against_the_shard(singapore, capsys):
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(3)
        singapore.broken = {"send"}
        await trio.sleep(70)

    simulation = simulate(timeline, config=with_period(own_regions(), 4.0))
    assert simulation.pages() == []
    assert [trial for trial in simulation.of(Trial) if trial.failed] == []
    assert [blind.over for blind in simulation.of(Blind)] == [False]


# --- one session --------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("reading", "closing", "reason", "reports"),
    [
        (BUG, None, "a bug in canary or its driver: AssertionError in ", 1),
        (
            ExceptionGroup("", [SessionEnded("closed"), BUG, ValueError()]),
            None,
            "a bug in canary or its driver: AssertionError in ",
            1,
        ),
        (SessionEnded("closed"), KeyError("x"), "closed", 1),
        (SessionEnded("closed"), SessionEnded("closed again"), "closed", 0),
        (ExceptionGroup("", [ExceptionGroup("", [SessionEnded("closed")])]), None, "closed", 0),
    ],
)
async def test_a_canary_whose_session_fails_by_a_bug_opens_another_one(
    nursery, autojump_clock, reading, closing, reason, reports
):
    lines = []
    driver = PlannedDriver(PlannedSession(5, reading, "first"), PlannedSession(), closing=closing)
    nursery.start_soon(driver.client(1000.0, bugs=BugReporter(lines.append)).keep_session)
    await trio.sleep(20)
    assert driver.kinds() == [Attached, Detached, Attached]
    assert driver.facts[1].reason.startswith(reason)
    assert driver.facts[1].bug is (reason != "closed")
    assert len(lines) == reports


async def test_a_replaced_session_is_closed_if_its_state_cannot_be_read_because_of_a_bug(
    nursery, autojump_clock
):
    lines = []

    class Broken(PlannedSession):
        @property
        def alive_at(self) -> float:
            raise BUG

    driver = PlannedDriver(Broken(connection="old"), Broken(connection="new"))
    in_flight, bugs = InFlight(100.0, 100.0), BugReporter(lines.append)
    in_flight.add(HeartbeatId("e.c.1"), trio.current_time())
    nursery.start_soon(driver.client(20.0, in_flight=in_flight, bugs=bugs).keep_session)
    await trio.sleep(25)
    assert [line.partition(" failed ")[0] for line in lines] == ["the replaced session of canary c"]
    assert len(driver.open) == 1


# --- the report ---------------------------------------------------------------------------------------------


def raised(error: Exception) -> Exception:
    with pytest.raises(type(error)) as caught:
        raise error
    return caught.value


async def test_a_bug_that_repeats_is_reported_once_a_minute(autojump_clock):
    lines = []
    bugs = BugReporter(lines.append)
    for _ in range(30):
        bugs.driver_error(raised(BUG), "a test")
        await trio.sleep(REPEAT_AFTER_S / 15)
    assert len(lines) == 2


async def test_a_bug_in_a_library_is_reported_with_the_line_that_called_it():
    lines = []
    with pytest.raises(TypeError) as caught:
        proxy_from_environment("http://chat", {"http": "proxy", "no": 1})
    BugReporter(lines.append).driver_error(caught.value, "a test")
    (line,) = lines
    (call,) = (entry.lineno + 1 for entry in caught.traceback if entry.name == "is_exempt")
    assert re.search(rf": TypeError in re:\d+, called from canary.config.proxies:{call}$", line)


async def test_a_machine_without_threads_is_at_fault_itself():
    lines = []
    fault = BugReporter(lines.append).driver_error(raised(RuntimeError(NO_THREAD)), "a test")
    assert isinstance(fault, OwnFault)
    assert fault.part is Part.MACHINE
    assert lines == []
