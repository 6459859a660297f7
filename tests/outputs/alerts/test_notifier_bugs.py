"""Neither a bug nor the content of the journal keeps the notifier from sending an alert."""

import sqlite3
from contextlib import asynccontextmanager, closing
from random import Random

import pytest
import trio
from msgspec.structs import replace

from canary.config import Alerts, Destination, Secret
from canary.events import Change
from canary.outputs.alerts import notifier
from canary.outputs.alerts.attempt import AttemptResult
from canary.outputs.alerts.memory import NOTE, AlertMemory
from canary.outputs.alerts.queue import NotificationQueue
from canary.outputs.alerts.receivers.webhook import Webhook
from canary.outputs.alerts.unwritten import UnwrittenNotifications
from canary.supervision import supervising
from tests.journal.journals import opened
from tests.outputs.alerts.notices import HERE, QUICK
from tests.outputs.records import WALL_OFFSET_S, incident, incident_changed
from tests.support.proving import HANG_S

OPENED, RESOLVED = incident_changed(), incident_changed(Change.RESOLVED, at=160.0)
OTHER = replace(OPENED, incident=incident(name="i2"))
SPEED = 50


class Run:
    """A notifier with the webhooks `a` and `b`, which record their notifications.

    A pair in `broken` raises.
    """

    def __init__(self, path, journal):
        self.path, self.journal = path, journal
        self.sent = {"a": [], "b": []}
        self.broken = set()
        self.lines = []

    async def send(self, name, due):
        if (name, due.notice.subject) in self.broken:
            raise KeyError(name)
        self.sent[name].append((due.notice.subject, due.stage))
        return AttemptResult()

    @asynccontextmanager
    async def notifying(self):
        alerts = Alerts(tuple(Destination(name, "webhook", (Secret("http://a"),)) for name in self.sent))
        with supervising(self.lines.append, Random(1)) as self.supervisor:
            async with notifier.alert_notifier(
                self.path, alerts, HERE, Random(1), self.lines.append, WALL_OFFSET_S, times=QUICK
            ) as self.put:
                yield

    def report(self, event):
        self.put(event)
        self.journal.append([event])

    async def until_sent(self, subject, stage, names="ab"):
        with trio.fail_after(HANG_S * SPEED):
            while not all((subject, stage) in self.sent[name] for name in names):  # noqa: ASYNC110
                await trio.sleep(0.1)


@pytest.fixture
def run(tmp_path, monkeypatch, clock):
    clock.rate = SPEED
    path = tmp_path / "fleet.journal"
    with opened(path) as journal:
        run = Run(path, journal)
        monkeypatch.setattr(Webhook, "send", lambda hook, _, due: run.send(hook.destination.name, due))
        yield run


def fail_once(monkeypatch, owner, name):
    original = getattr(owner, name)

    def broken(*_):
        monkeypatch.setattr(owner, name, original)
        raise KeyError(name)

    monkeypatch.setattr(owner, name, broken)


async def test_a_bug_in_one_notification_delays_no_other_and_does_not_lose_it(run):
    run.broken.add(("a", "i1"))
    async with run.notifying():
        run.report(OPENED)
        run.report(OTHER)
        await run.until_sent("i2", "opened")
        assert run.sent == {"a": [("i2", "opened")], "b": [("i1", "opened"), ("i2", "opened")]}
        run.broken.clear()
        await run.until_sent("i1", "opened")
    assert run.supervisor.bugs.keys() == {"alerts to a"}


@pytest.mark.parametrize(
    ("owner", "step"),
    [
        (notifier, "notification_of"),
        (AlertMemory, "named"),
        (AlertMemory, "keep_only"),
        (NotificationQueue, "add"),
        (NotificationQueue, "next_due"),
        (NotificationQueue, "settle"),
        (UnwrittenNotifications, "was_taken"),
        (UnwrittenNotifications, "overdue"),
    ],
)
async def test_no_alert_is_lost_by_a_bug_in_any_step(run, monkeypatch, owner, step):
    async with run.notifying():
        fail_once(monkeypatch, owner, step)
        run.report(OPENED)
        await run.until_sent("i1", "opened")
        await trio.sleep(1)
        run.report(RESOLVED)
        await run.until_sent("i1", "resolved")
    assert [sent[-1] for sent in run.sent.values()] == [("i1", "resolved")] * 2
    assert run.supervisor.bugs.total() == 1


async def test_an_incident_that_cannot_be_worded_pages_and_ends(run):
    async with run.notifying():
        for event, stage in ((OPENED, "opened"), (RESOLVED, "resolved")):
            run.report(replace(event, incident=replace(event.incident, onset_wall=1e300)))
            await run.until_sent("i1", stage)
    assert run.sent["a"] == [("i1", "opened"), ("i1", "resolved")]
    assert run.supervisor.bugs.keys() == {"alerts"}


@pytest.mark.parametrize(
    "note",
    [
        [],
        {"subjects": {"i1": {"fleet": 1}}},
        {"subjects": {"i1": {"fleet": "f", "agent": "a", "keys": {"a": 1}}}},
        {"numbers": {"a": {"x": 1, "y": 1}}},
    ],
)
async def test_a_note_that_cannot_be_resumed_is_set_aside_with_one_line(run, note):
    run.journal.write_notes({NOTE: note})
    async with run.notifying():
        run.report(OPENED)
        await run.until_sent("i1", "opened")
    (line,) = run.lines
    assert "set aside" in line


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE cursors SET position = 'none'",
        "UPDATE cursors SET position = 1000 WHERE name = 'alerts.a'",
        "UPDATE transitions SET body = CAST('{\"incident\": 1}' AS BLOB)",
        "UPDATE transitions SET body = CAST('{' AS BLOB)",
    ],
)
async def test_a_damaged_row_prevents_neither_the_start_nor_the_next_alert(run, damage):
    async with run.notifying():
        run.report(OPENED)
        await run.until_sent("i1", "opened")
    with closing(sqlite3.connect(run.path)) as database, database:
        database.execute(damage)
    async with run.notifying():
        run.report(replace(OTHER, at=200.0))
        await run.until_sent("i2", "opened")
    assert not run.supervisor.bugs
    assert run.journal.cursor("alerts.a") <= 2


async def test_an_unsent_event_that_cannot_be_decoded_does_not_hold_up_the_next_one(run):
    async with run.notifying():
        pass
    run.journal.append([OPENED, replace(OTHER, at=200.0)])
    with closing(sqlite3.connect(run.path)) as database, database:
        database.execute("UPDATE transitions SET body = CAST('{}' AS BLOB) WHERE position = 1")
    async with run.notifying():
        await run.until_sent("i2", "opened")
    assert run.journal.cursor("alerts.a") == 2
