"""The events, the journal and the report of an outage."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from msgspec.structs import replace

from canary.events import (
    Attached,
    CanaryName,
    Change,
    Closed,
    Detached,
    Event,
    Tier,
    Verdict,
)
from canary.journal import Follower, follow, open_journal
from canary.journal.sums.counting import OpenSums
from canary.judge.spotcheck import UNJUDGED
from canary.outputs.report.builder import ReportBuilder
from canary.outputs.report.reading import incident_report
from canary.outputs.report.report import Report
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.traces.sampling import CURSOR, FAILED_CURSOR
from tests.outputs.records import (
    FAR,
    NEAR,
    WALL_OFFSET_S,
    alarm,
    closed,
    failed,
    heartbeat,
    incident_changed,
)

VIEW = "http://127.0.0.1:16686/trace/{trace_id}"


@contextmanager
def journal_of(place: Path, events: Iterable[Event], view: str = VIEW) -> Iterator[Follower]:
    """Yield a journal with these events, opened by another connection."""
    path = place / "canary.sqlite"
    with open_journal(path, "test", WALL_OFFSET_S, trace_view=view) as journal:
        journal.append(list(events))
    with follow(path) as follower:
        export_all(follower)
        yield follower


def export_all(follower: Follower) -> None:
    """Set the cursors as if a collector had taken all traces."""
    for cursor, follows in ((CURSOR, "heartbeats"), (FAILED_CURSOR, "failures")):
        follower.start_cursor(cursor, follows, follower.last_heartbeat())


def attached(canary: CanaryName, at: float, node: str, build: str) -> Attached:
    return Attached(canary, at, node, build, "c1")


def outage() -> list[Event]:
    """A heartbeat a second from 20 to 240.

    From 100 to 150 the far receiver, whose node has a new build, receives nothing.
    """
    beats = [heartbeat(seq, float(seq)) for seq in range(20, 240)]
    return [
        attached(NEAR, 10.0, "us-east-1", "good-1"),
        attached(FAR, 10.0, "us-east-2", "good-1"),
        Detached(FAR, 95.0, "restart"),
        attached(FAR, 98.0, "us-east-2", "local-fanout"),
        alarm(Tier.SUSPECT, Tier.OK, 102.0),
        alarm(Tier.PAGE, Tier.SUSPECT, 104.0),
        incident_changed(Change.OPENED, 104.0),
        incident_changed(Change.RESOLVED, 160.0, "nothing missed"),
        alarm(Tier.OK, Tier.PAGE, 160.0),
        *(failed(beat) if 100 <= beat.due_at < 150 else closed(beat) for beat in beats),
    ]


@cache
def _outage_bytes() -> bytes:
    with TemporaryDirectory() as place:
        path = Path(place, "canary.sqlite")
        with open_journal(path, "test", WALL_OFFSET_S, trace_view=VIEW) as journal:
            journal.append(outage())
        return path.read_bytes()


def outage_journal(place: Path) -> Path:
    """Put a journal with the events of `outage` into a folder, and return its path."""
    (path := place / "canary.sqlite").write_bytes(_outage_bytes())
    return path


def outage_report(place: Path, *more: Event) -> Report:
    with journal_of(place, [*outage(), *more]) as journal:
        return incident_report(journal, journal.incidents()[-1])


@cache
def plain_outage_report() -> Report:
    """Return `outage_report` without further events. All tests share it, so none may change it."""
    with TemporaryDirectory() as place:
        return outage_report(Path(place))


def at(seconds: float) -> float:
    return pytest.approx(WALL_OFFSET_S + seconds, abs=0.01)


def count(builder: ReportBuilder, record: Closed, counted: TimeSpan) -> None:
    """Add the verdicts of one heartbeat, as the journal would sum them."""
    due_wall, sums = record.heartbeat.due_wall, OpenSums(inf)
    sums.count(record)
    for slot_sum in sums.take():
        if any(Verdict(name) not in UNJUDGED for name in slot_sum.verdicts):
            slot_sum.watched.append((due_wall, due_wall))
        builder.add(slot_sum, counted.holds(due_wall))


def built(
    *records: Event,
    shown: float = 100.0,
    counted: tuple[float, float] = (0.0, 100.0),
    regions: tuple[str, ...] = (),
) -> Report:
    """Report on `shown` seconds, of which those in `counted` are counted."""
    begin = WALL_OFFSET_S
    span = TimeSpan(begin + counted[0], begin + counted[1])
    builder = ReportBuilder(TimeSpan(begin, begin + shown), span, None, regions)
    for record in records:
        if isinstance(record, Closed):
            count(builder, record, span)
        else:
            builder.observe(replace(record, at=record.at + begin))
    return builder.report("demo", [], [], {})
