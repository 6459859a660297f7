"""Reports of a sender reach the receivers in other agents, and the store is searched for what does not
arrive.
"""

import pytest
import trio
from msgspec.structs import replace

from canary import wire
from canary.drivers import LookFailed, Receipt
from canary.events import Acked, Canary, CanaryName, Heartbeat, Refused, SearchDue, SendAnswer, Stamp
from canary.fleet.bugs import BugReporter
from canary.fleet.clocks import MachineClock
from canary.fleet.remote import RemoteReader, SendHistory, StoreSearch
from tests.fleet.world import OFFSET_S, World

EARLIER_MAX, SEARCH_MARGIN_S = 12, 5.0
"""The limits are written as numbers here, so that a changed one fails a test."""

FLEET = "drill"
SENDER = CanaryName("far-1")
ASKER = Canary(CanaryName("near-1"), "near", "far", "http://far-1", sends=False)


def heartbeat(seq: int) -> Heartbeat:
    return Heartbeat(wire.heartbeat_id("a1", SENDER, seq), SENDER, "far", seq, float(seq), OFFSET_S + seq)


def arrived(message: Heartbeat, at: float, **changed: object) -> Receipt:
    seen = wire.recognise({**wire.encode(message, FLEET, 1.0), **changed}, FLEET)
    return Receipt(seen.id, at, Stamp.KERNEL, seen.intact, "", seen.body)


def local_clock() -> MachineClock:
    return MachineClock(World(), OFFSET_S)


def read_by(receiving: MachineClock, sending: MachineClock, message: Heartbeat):
    """Return what the agent with the clock `receiving` reads in the first heartbeat of the one with
    `sending`.
    """
    reported = SendHistory(sending).add_report(message, message.due_at)
    return RemoteReader("far", receiving).read_receipt(arrived(reported, at=message.due_at + 0.1))


async def searched(driver: object, askers: list[Canary], say=pytest.fail) -> list:
    reader = RemoteReader("far", local_clock())
    return await StoreSearch(driver, reader, BugReporter(say)).find(SearchDue("far", 7.0, 9.0), askers)


async def test_a_report_has_the_results_of_the_senders_earlier_heartbeats(autojump_clock):
    clock = local_clock()
    history, reader = SendHistory(clock), RemoteReader("far", clock)
    history.attach("far-1", "good-1")
    history.add_report(heartbeat(0), 0.0)
    history.answer(0, Refused(heartbeat(0).id, 0.05, "too many"))
    history.add_report(heartbeat(1), 1.125)
    history.answer(1, Acked(heartbeat(1).id, 1.25, "far-2", "good-2"))
    history.skip(2, 2.0)
    history.add_report(heartbeat(3), 3.0)
    found = reader.read_receipt(arrived(history.add_report(heartbeat(4), 4.25), at=4.5))
    assert (found.seq, found.at, found.due_at, found.period_s, found.error_s) == (4, 4.5, 4.0, 1.0, 0.0)
    report = found.report
    assert (report.node, report.build, report.lag_s) == ("far-2", "good-2", 0.25)
    assert [(one.ago_s, one.answer) for one in report.earlier] == [
        (1.0, SendAnswer.WAITING),
        (2.0, SendAnswer.SKIPPED),
        (3.0, SendAnswer.ACCEPTED),
        (4.0, SendAnswer.REFUSED),
    ]
    accepted = report.earlier[2]
    assert (accepted.lag_s, accepted.answered_s) == (0.125, 0.25)
    assert (accepted.node, accepted.build) == ("far-2", "good-2")


async def test_a_report_covers_a_limited_number_of_consecutive_heartbeats(autojump_clock):
    history = SendHistory(local_clock())
    for seq in range(40):
        history.skip(seq, float(seq))
    assert len(history.add_report(heartbeat(40), 40.0).report.earlier) == EARLIER_MAX
    assert history.add_report(heartbeat(42), 42.0).report.earlier == ()  # 41 is not known yet
    history.answer(0, Acked(heartbeat(0).id, 43.0, "far-1", "good-1"))  # a late answer is no error


@pytest.mark.parametrize(("sender_s", "receiver_s"), [(7.0, 7.0), (7.0, 0.0), (0.0, 7.0)])
async def test_a_clock_that_was_set_since_the_start_is_reported(
    sender_s: float, receiver_s: float, autojump_clock
):
    far, near = World(), World()
    sending, receiving = MachineClock(far, OFFSET_S), MachineClock(near, OFFSET_S)
    far.step_s, near.step_s = sender_s, receiver_s
    found = read_by(receiving, sending, heartbeat(0))
    assert found.report.step_s == pytest.approx(sender_s, abs=1e-5)
    assert found.step_s == pytest.approx(sender_s - receiver_s, abs=1e-5)


async def test_a_report_contains_by_how_much_heartbeats_of_the_other_agent_arrive_too_early(autojump_clock):
    near, far = World(), World()
    near.machine, far.machine = "aa", "bb"
    far.ahead_s = 3.0
    clocks = [MachineClock(world, OFFSET_S + world.ahead_s, 5.0, {SENDER: "far"}) for world in (near, far)]
    for clock, other in (clocks, clocks[::-1]):
        clock.observe(read_by(clock, other, replace(heartbeat(0), due_wall=other.wall(0.0))))
    assert clocks[0].early == (("bb", pytest.approx(2.9)),)
    assert clocks[1].early == ()
    clocks[1].observe(read_by(clocks[1], clocks[0], replace(heartbeat(1), due_wall=clocks[0].wall(1.0))))
    await trio.sleep(1.1)
    assert clocks[1].check() == []
    await trio.sleep(5.5)
    (wrong,) = clocks[1].check()
    assert "2.9 s ahead of that of the agent in far" in wrong.reason


async def test_an_altered_heartbeat_reports_nothing(autojump_clock):
    clock = local_clock()
    receipt = arrived(SendHistory(clock).add_report(heartbeat(0), 0.0), at=0.1, text="another text")
    assert RemoteReader("far", clock).read_receipt(receipt) is None


class Store:
    """A driver of which only the search is used."""

    def __init__(self, *heartbeats: Heartbeat, fails: bool = False) -> None:
        self.since_wall = 0.0
        self.fails = fails
        self.found = [wire.recognise(wire.encode(one, FLEET, 1.0), FLEET) for one in heartbeats]

    async def recent(self, asker: Canary, since_wall: float) -> list:
        self.since_wall = since_wall
        if self.fails:
            raise LookFailed("HTTP 503")
        return self.found


async def test_a_search_reports_each_heartbeat_that_the_store_has(autojump_clock):
    store = Store(heartbeat(7), heartbeat(8))
    found = await searched(store, [ASKER])
    assert [(one.seq, one.arrived) for one in found] == [(7, False), (8, False)]
    assert store.since_wall == OFFSET_S + 7.0 - SEARCH_MARGIN_S


async def test_a_search_without_an_answer_or_by_a_driver_that_has_none_finds_nothing(autojump_clock):
    for driver, askers in ((Store(fails=True), [ASKER]), (object(), [ASKER]), (Store(heartbeat(7)), [])):
        assert await searched(driver, askers) == []


async def test_a_search_that_fails_by_a_bug_is_reported_and_finds_nothing(autojump_clock):
    class Broken:
        async def recent(self, asker: Canary, since_wall: float) -> list:
            raise KeyError

    said = []
    assert await searched(Broken(), [ASKER], said.append) == []
    assert ["a search in shard far failed because of a bug" in line for line in said] == [True]


class EstimatedClock(MachineClock):
    """The clock of another machine, which may be wrong by `error_s` seconds."""

    error_s = None

    def __init__(self, machine: str, error_s: float | None) -> None:
        super().__init__(World(), OFFSET_S)
        self.machine, self.error_s = machine, error_s


async def test_the_errors_of_two_clocks_are_added_unless_both_are_of_one_machine(autojump_clock):
    def error_s(sending: MachineClock, receiving: MachineClock) -> float | None:
        return read_by(receiving, sending, heartbeat(0)).error_s

    here, there = EstimatedClock("a1", 0.25), EstimatedClock("b2", 0.5)
    assert error_s(there, here) == 0.75
    assert error_s(here, EstimatedClock("a1", 0.5)) == 0.0
    assert error_s(EstimatedClock("", 0.5), EstimatedClock("", 0.25)) == 0.75  # unknown machines
    assert error_s(there, EstimatedClock("a1", None)) is None
    assert error_s(EstimatedClock("b2", None), here) is None


async def test_searches_at_the_same_time_are_made_by_different_canaries(autojump_clock):
    """A node that does not answer delays only the search through it."""

    asked: list[str] = []

    class SlowStore(Store):
        async def recent(self, asker: Canary, since_wall: float) -> list:
            asked.append(asker.name)
            await trio.sleep(1)
            return self.found

    other = Canary(CanaryName("near-2"), "near", "far", "http://far-2", sends=False)
    reader = RemoteReader("far", local_clock())
    search = StoreSearch(SlowStore(heartbeat(7)), reader, BugReporter())
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(search.find, SearchDue("far", 7.0, 9.0), [ASKER, other])
    assert sorted(asked) == ["near-1", "near-2"]
    assert len(await search.find(SearchDue("far", 7.0, 9.0), [ASKER])) == 1


async def test_names_from_another_agent_have_no_control_characters(autojump_clock):
    clock = local_clock()
    history = SendHistory(clock)
    history.attach("far\x1b[2J", "good\n1")
    history.add_report(heartbeat(0), 0.0)
    history.answer(0, Acked(heartbeat(0).id, 0.05, "n\x1b[2J", "b\n1"))
    found = RemoteReader("far", clock).read_receipt(arrived(history.add_report(heartbeat(1), 1.0), at=1.1))
    (earlier,) = found.report.earlier
    names = (found.report.node, found.report.build, earlier.node, earlier.build)
    assert all(name and name.isprintable() for name in names)


async def test_the_node_of_a_visitor_is_neither_assumed_nor_kept():
    history = SendHistory(local_clock())
    history.attach("far-1", "good-1")
    history.note_elsewhere(0)
    assert history.add_report(heartbeat(0), 0.0).report.node == ""
    history.answer(0, Acked(heartbeat(0).id, 0.1, "far-2", "good-1"))
    report = history.add_report(heartbeat(1), 1.0).report
    assert (report.node, report.earlier[0].node) == ("far-1", "far-2")
