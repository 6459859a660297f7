"""An agent starts on any journal. What it cannot resume is set aside, once."""

import dataclasses
import json
from functools import partial
from itertools import groupby
from random import Random

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from canary.agent import Agent, run_agent
from canary.config import Alerts, Destination, Secret, parse
from canary.drivers.plugins import Drivers
from canary.events import Availability, Change, Heartbeat, IncidentChanged, Kind, Occasion, Phase, Sent
from canary.events.fleet_memory import EVERY_ROOM
from canary.journal import follow
from canary.journal.clock.history import CLOCK_NOTE
from canary.journal.resuming.notes import SET_ASIDE_NOTE
from canary.journal.resuming.takeover import ClockCorrection, take_over
from canary.journal.rows import SUMMED_NOTE, WINDOW_NOTE
from canary.journal.sums.probes import probe_sums_between
from canary.journal.sums.reading import sums_between
from canary.journal.sums.stored import PROGRESS_NOTE
from canary.judge.incident.course.phases import phase_of
from canary.judge.incident.maintenance import AlertHold
from canary.judge.ledger import Ledger
from canary.plan import make_plan
from canary.testing.memory import BORN_WALL, MemoryNetwork
from tests.journal.journals import REPOSITORY, execute, opened, write_released
from tests.outputs.receiver import Receiver
from tests.support.proving import HANG_S

CONFIG = parse(
    (REPOSITORY / "tests/released/format-8.toml").read_text(), {"SECRET": "s" * 32}, lambda _: "", Drivers()
)
PLAN = make_plan(CONFIG, Random(1))
EDIT, REACTION = "20201209T113007Z", "20201209T113008Z"
"""The open incidents of the journal."""
NOW_WALL = BORN_WALL + 140.0
"""Some seconds after its last record."""
FIGURES = Availability(54), Availability(14, 6)
"""Its deliveries of heartbeats and of probes, as the version that wrote it counted them."""


@pytest.fixture(autouse=True)
def released_journal(path):
    write_released(path, 8)


def start(path, now_wall=NOW_WALL):
    """Begin a run, and return what it takes over and its lines for the operator."""
    lines = []
    with opened(path, now_wall) as journal:
        takeover = take_over(journal, PLAN, 0.0, ClockCorrection(), lines.append)
        return takeover, lines + journal.take_reports()


def start_twice(path):
    """Return what the first run takes over. It must report one line, and the second run none."""
    takeover, lines = start(path)
    assert len(lines) == 1
    assert start(path, NOW_WALL + 1)[1] == []
    return takeover


def figures(path):
    with follow(path) as journal:
        both = sums_between(journal, 0, NOW_WALL), probe_sums_between(journal, 0, NOW_WALL)
        return tuple(sum((part.deliveries for part in sums), Availability()) for sums in both)


def resolved_ids(path):
    with follow(path) as journal:
        changes = [row.event for row in journal.transitions_after(0, 1000, [IncidentChanged])]
    return [changed.incident.id for changed in changes if changed.change is Change.RESOLVED]


def ids(incidents):
    return [incident.id for incident in incidents]


def run(path, config=CONFIG, ahead_s=0.0, **options):
    """Run an agent on a healthy chat, in virtual time, and return its lines for the operator."""
    lines = []

    async def main():
        async with trio.open_nursery() as nursery:
            network = MemoryNetwork(config.shards, 1, nursery)
            await trio.sleep(NOW_WALL - BORN_WALL)
            offset_s = network.wall() + ahead_s - trio.current_time()
            plan = make_plan(config, Random(1))
            await run_agent(Agent(plan, Random(1), offset_s, lines.append, path, network=network, **options))
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0.0))
    return lines


def test_a_journal_of_format_8_opens_whole_and_is_resumed(path):
    assert figures(path) == FIGURES
    takeover, lines = start(path)
    assert [(incident.id, incident.function) for incident in takeover.incidents] == [
        (EDIT, "edit"),
        (REACTION, "reaction"),
    ]
    assert (lines, takeover.worked_before, figures(path)) == ([], True, FIGURES)
    with follow(path) as journal:
        rows = [
            read(0, 100)
            for read in (journal.heartbeats_after, journal.probes_after, journal.transitions_after)
        ]
    assert list(map(len, rows)) == [27, 10, 9]


def test_the_rooms_are_used_in_a_journal_without_their_record_and_new_in_an_empty_one(path, tmp_path):
    assert start(path)[0].memory.rooms == {shard.name: {EVERY_ROOM} for shard in CONFIG.shards}
    assert start(tmp_path / "empty.sqlite")[0].memory.rooms == {}


@pytest.mark.parametrize("number", [3, 6])
def test_an_open_incident_of_an_earlier_format_recovers_and_ends(tmp_path, number):
    write_released(path := tmp_path / "earlier.sqlite", number)
    # The record keeps its form, and gets the names and the date of the chat in memory.
    renamed = {"us-east-1-a": "eu-at-n1", "us-east-2-a": "eu-at-n2", "us-east": "eu", "17000001": "16075133"}
    for old, new in renamed.items():
        execute(path, f"UPDATE incidents SET body = CAST(replace(body, '{old}', '{new}') AS BLOB)")
    events = []
    run(path, dataclasses.replace(CONFIG, fleet="demo"), beats=30, views=[partial(collect, events)])
    incidents = [event.incident for event in events if isinstance(event, IncidentChanged)]
    assert set(ids(incidents)) == {"i1"}
    phases = [phase for phase, _ in groupby(map(phase_of, incidents)) if phase is not Phase.PAUSED]
    assert phases == [Phase.FAILING, Phase.RECOVERING, Phase.RESOLVED]


@pytest.mark.parametrize("ahead_s", [0.0, -2 * 365 * 86400.0], ids=["right clock", "wrong year"])
def test_an_agent_continues_the_incidents_of_functions_in_format_8(path, ahead_s):
    events = []
    lines = run(path, ahead_s=ahead_s, beats=2, views=[partial(collect, events)])
    assert len(lines) == (1 if ahead_s else 0)
    changes = [event for event in events if isinstance(event, IncidentChanged)]
    assert [(changed.incident.id, changed.occasion) for changed in changes[:2]] == [
        (EDIT, Occasion.CARRIED),
        (REACTION, Occasion.CARRIED),
    ]
    assert resolved_ids(path) == []


async def collect(collected, events):
    collected += [event async for event in events]


@pytest.mark.parametrize("jump_s", [6e7, -6e7])
def test_an_incident_that_was_opened_with_a_wrong_year_continues_with_the_right_one(path, jump_s):
    edit, _ = start(path)[0].incidents
    wrong_wall = NOW_WALL + jump_s
    misdated = replace(edit, id="misdated", onset_wall=wrong_wall - 10, opened_wall=wrong_wall)
    with opened(path, wrong_wall) as journal:
        journal.append([IncidentChanged(misdated, Change.OPENED, "page", 0.0)])
    continued = {incident.id: incident for incident in start(path, NOW_WALL + 100)[0].incidents}
    assert (continued["misdated"].onset_wall, continued[EDIT]) == (NOW_WALL + 90, edit)


def fail_for(monkeypatch, owner, method, is_poisoned):
    """Give a method a bug that only some records trigger."""
    sound = getattr(owner, method)

    def faulty(self, *arguments):
        if is_poisoned(self, *arguments):
            raise KeyError("a bug")
        return sound(self, *arguments)

    monkeypatch.setattr(owner, method, faulty)


def test_an_incident_on_which_the_judge_fails_is_resolved_and_the_other_one_continues(path, monkeypatch):
    fail_for(monkeypatch, AlertHold, "advance", lambda hold, _now: EDIT in hold._open)
    assert ids(start_twice(path).incidents) == [REACTION]
    assert resolved_ids(path) == [EDIT]
    with follow(path) as journal:
        assert ids(journal.incidents()) == [EDIT, REACTION]


def test_nothing_is_set_aside_if_the_judge_fails_without_any_record(path, monkeypatch):
    fail_for(monkeypatch, AlertHold, "advance", lambda *_: True)
    assert ids(start(path)[0].incidents) == [EDIT, REACTION]


def unsettled(seq, due_wall=NOW_WALL - 5):
    sender = next(canary for canary in PLAN.canaries if canary.sends)
    return Heartbeat(f"e1.{sender.name}.{seq}", sender.name, sender.shard, seq, due_wall, due_wall)


def leave_unsettled(path, *heartbeats):
    with opened(path, 0.0) as journal:
        journal.append([Sent(heartbeat, heartbeat.due_at) for heartbeat in heartbeats])


def test_a_heartbeat_on_which_the_judge_fails_is_set_aside_and_the_others_are_resumed(path, monkeypatch):
    leave_unsettled(path, *map(unsettled, range(5)))
    fail_for(
        monkeypatch, Ledger, "observe_all", lambda _, facts: any(fact.heartbeat.seq == 3 for fact in facts)
    )
    assert sorted(heartbeat.seq for heartbeat in start_twice(path).heartbeats) == [0, 1, 2, 4]
    with follow(path) as journal:
        (stored,) = journal.note(f"{SET_ASIDE_NOTE}heartbeats", list[Heartbeat])
    assert stored.id == unsettled(3).id


def test_a_heartbeat_with_a_wrong_year_is_due_now(path):
    leave_unsettled(path, unsettled(1, NOW_WALL + 1e8))
    (heartbeat,) = start(path)[0].heartbeats
    assert (heartbeat.due_at, heartbeat.due_wall) == (0.0, NOW_WALL)


def test_an_incident_with_a_field_that_cannot_be_decoded_continues_with_the_others(path):
    before, _ = start(path)[0].incidents
    execute(path, "UPDATE incidents SET body = CAST(json_set(CAST(body AS TEXT), '$.kind', 'new') AS BLOB)")
    assert start_twice(path).incidents[0] == replace(before, kind=Kind.UNMEASURED)


@pytest.mark.parametrize(
    "script",
    [
        f"DELETE FROM incidents WHERE id = '{EDIT}'",
        f"UPDATE incidents SET body = zeroblob(9) WHERE id = '{EDIT}'",
    ],
    ids=["lost", "damaged"],
)
def test_an_incident_whose_row_is_unusable_gets_its_resolved_alert(path, script):
    execute(path, script)
    with Receiver() as receiver:
        oncall = Destination("oncall", "webhook", (Secret(receiver.url),), Secret("k" * 32))
        plan = make_plan(dataclasses.replace(CONFIG, alerts=Alerts((oncall,))), Random(1))

        async def main():
            async with trio.open_nursery() as nursery:
                network = MemoryNetwork(CONFIG.shards, 1, nursery)
                offset_s = NOW_WALL - trio.current_time()
                nursery.start_soon(run_agent, Agent(plan, Random(1), offset_s, print, path, network=network))
                await trio.to_thread.run_sync(receiver.wait, lambda _: EDIT in ended(), HANG_S)
                nursery.cancel_scope.cancel()

        def ended():
            alerts = [json.loads(request.body) for request in receiver.requests]
            return [alert["data"]["subject"] for alert in alerts if alert["type"].endswith(".resolved")]

        trio.run(main)
        assert ended() == [EDIT]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        (PROGRESS_NOTE, "[]"),
        (SUMMED_NOTE, "many"),
        (CLOCK_NOTE, '{"spans":[]}'),
        (f"{WINDOW_NOTE}w1", "{"),
        ("plan yesterday", "{}"),
    ],
)
def test_a_note_that_cannot_be_used_is_set_aside_and_changes_no_figure(path, name, text):
    execute(path, f"INSERT OR REPLACE INTO meta VALUES ('{name}', '{text}')")
    assert ids(start_twice(path).incidents) == [EDIT, REACTION]
    assert figures(path) == FIGURES
    with follow(path) as journal:
        assert journal.notes(SET_ASIDE_NOTE, str) == {name: text}


@pytest.mark.parametrize(
    "script",
    [
        "INSERT INTO open VALUES ('e1.a.1', 0, X'00')",
        "INSERT INTO cursors VALUES ('traces', 'far', 'heartbeats')",
        "INSERT INTO transitions (wall, event, body) VALUES (0, 'blind', X'00')",
        "INSERT INTO transitions (wall, event, body) VALUES (0, 'of a later version', X'00')",
    ],
)
def test_a_row_that_cannot_be_decoded_stays_in_the_old_file(path, script):
    execute(path, script)
    assert ids(start_twice(path).incidents) == [EDIT, REACTION]
    assert figures(path) == FIGURES
    assert len(list(path.parent.glob(f"{path.name}.2*Z"))) == 1


def test_a_cursor_of_a_later_version_is_ignored(path):
    execute(path, "INSERT INTO cursors VALUES ('news', 0, 'rumours')")
    with opened(path, NOW_WALL) as journal:
        assert journal.prune(0.0, 0)
        assert journal.waiting() == {}
