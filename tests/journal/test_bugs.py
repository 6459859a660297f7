"""A bug in the journal's tasks or in its sums loses no event."""

from random import Random

import pytest
import trio
from msgspec.structs import replace

from canary.events import Availability
from canary.journal import Follower, Journal, follow, write_journal
from canary.journal.maintenance import MaintenanceReporter
from canary.journal.sums.counting import Summer
from canary.journal.sums.guard import FAILURES_MAX, PAUSED_STEPS
from canary.journal.sums.probes import ProbeSumWriter, probe_sums_between
from canary.journal.sums.reading import sums_between
from canary.journal.thread import WriterLimits
from canary.journal.writer import RESOLVED_KEPT
from canary.supervision import supervising
from tests.journal.journals import KEPT, opened, unexpected, without_sums, written
from tests.outputs.probes import all_nodes
from tests.outputs.records import alarm, closed, heartbeat, incident, incident_changed, maintenance, sent
from tests.support.proving import HANG_S

OFTEN = WriterLimits(write_every_s=0.01)


class Bug:
    """Makes a method raise while `is_active` returns True for its arguments."""

    def __init__(self, monkeypatch, owner, method, is_active=lambda *_: True):
        self.is_active, self.raised = is_active, 0
        sound = getattr(owner, method)

        def faulty(*arguments):
            if self.is_active(*arguments):
                self.raised += 1
                raise KeyError("a bug")
            return sound(*arguments)

        monkeypatch.setattr(owner, method, faulty)

    def mend(self):
        self.is_active = lambda *_: False


def beat(second):
    return closed(heartbeat(second, float(second)))


def arrived(path, sums_of=sums_between):
    with follow(path) as journal:
        return sum((part.deliveries for part in sums_of(journal, 0, 2e9)), Availability()).arrived


async def until(condition):
    with trio.fail_after(HANG_S * 100):
        while not condition():  # noqa: ASYNC110 - the thread gives no signal
            await trio.sleep(0.1)


@pytest.mark.parametrize("method", ["append", "log_sent", "prune", "take_reports"])
async def test_the_writer_continues_after_a_bug_and_loses_nothing(path, monkeypatch, mock_clock, method):
    mock_clock.rate = 100
    with (
        supervising(lambda _: None, Random(1)) as supervisor,
        opened(path) as journal,
        follow(path) as reader,
    ):
        bug = Bug(monkeypatch, Journal, method, lambda *_: not bug.raised)
        async with write_journal(journal, unexpected, *KEPT, limits=WriterLimits(write_every_s=60.0)) as put:
            put(beat(1))
            put(sent(2) if method == "log_sent" else alarm())
            await until(lambda: supervisor.bugs)
            put(incident_changed())
            await until(reader.incidents)
        assert (reader.last_heartbeat(), reader.dropped(), supervisor.bugs.total()) == (1, {}, 1)
        assert reader.newest_transition() + len(journal.unsettled()) == 2


async def test_an_event_that_cannot_be_written_is_counted_and_blocks_no_other(path):
    with supervising(lambda _: None, Random(1)) as supervisor, opened(path) as journal:
        async with write_journal(journal, unexpected, *KEPT, limits=OFTEN) as put:
            for event in (beat(1), replace(beat(2), answer=object()), beat(3), alarm()):
                put(event)
        assert (journal.last_heartbeat(), journal.newest_transition()) == (2, 1)
        assert journal.dropped() == {"unwritten": 1}
        assert list(supervisor.bugs) == ["journal"]


async def test_a_run_ends_although_its_writer_always_fails(path, monkeypatch):
    lines = []
    with supervising(lambda _: None, Random(1)), opened(path) as journal:
        Bug(monkeypatch, Journal, "append")
        async with write_journal(journal, lines.append, *KEPT, limits=OFTEN) as put:
            put(alarm())
    assert len(lines) == 1


@pytest.mark.parametrize(
    ("owner", "method", "part"),
    [(Summer, "add", "sums of heartbeats"), (ProbeSumWriter, "update", "sums of probes")],
)
def test_rows_are_written_while_the_sums_fail_and_are_counted_afterwards(
    path, monkeypatch, owner, method, part
):
    with opened(path) as journal:
        for second in range(2 * PAUSED_STEPS):
            if second == 5:
                bug = Bug(monkeypatch, owner, method)
            if second == 10:
                bug.mend()
            journal.append([beat(second), *all_nodes(due_at=float(second))])
            assert journal.last_heartbeat() == second + 1
        assert [failed_part for failed_part, _ in journal.take_bugs()] == [part]
        assert journal.take_reports() == []
    assert (arrived(path), arrived(path, probe_sums_between)) == (2 * 2 * PAUSED_STEPS, 6 * 2 * PAUSED_STEPS)


def test_the_size_limit_holds_although_the_sums_always_fail(path, monkeypatch):
    with opened(path) as journal:
        journal.append([beat(0)])
        Bug(monkeypatch, Summer, "add_stored")
        for second in range(1, (FAILURES_MAX + 2) * PAUSED_STEPS):
            journal.append([beat(second)])
        assert journal.is_summed
        journal.prune(0.0, 0)
        assert (journal.last(), len(journal.take_reports())) == (None, 1)


def test_rows_of_an_earlier_run_on_which_the_sums_fail_are_set_aside_once(path, monkeypatch):
    written(path, *map(beat, range(10)))
    without_sums(path)
    Bug(monkeypatch, Summer, "add", lambda _summer, event, *_: event.heartbeat.seq == 3)
    for second, lines in ((20, 1), (21, 0)):
        with opened(path) as journal:
            journal.append([beat(second)])
            assert (len(journal.take_reports()), journal.take_bugs()) == (lines, [])
            assert journal.find(heartbeat(3).id) is not None
    assert arrived(path) == 2 * 2


async def test_maintenance_ends_although_each_read_fails(path, monkeypatch, mock_clock, nursery):
    mock_clock.rate = 100
    written(path)
    window, changes = maintenance().window, []
    now_wall = window.begin_wall

    async def report(changed):
        changes.append(changed.over)

    Bug(monkeypatch, Follower, "notes")
    with supervising(lambda _: None, Random(1)) as supervisor:
        await nursery.start(MaintenanceReporter(path, lambda: now_wall, [window]).run, report)
    await until(lambda: supervisor.bugs)
    now_wall = window.end_wall
    await until(lambda: len(changes) == 2)
    assert changes == [False, True]


def test_only_the_latest_resolved_incidents_stay_in_memory(path):
    names = [f"i{number:03}" for number in range(RESOLVED_KEPT + 20)]
    with opened(path) as journal:
        journal.append([replace(incident_changed(), incident=incident(name="open"))])
        for name in names:
            journal.append([replace(incident_changed(), incident=incident(resolved=True, name=name))])
        assert list(journal._kept["incidents"]) == ["open", *names[20:]]
