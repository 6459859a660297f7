"""What several tests of levels share."""

from collections.abc import Collection, Iterable
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from canary.config import Objectives
from canary.events import Event
from canary.journal import follow
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.slo.levels import level_report
from canary.outputs.slo.period import Period
from canary.outputs.slo.records import LevelReport
from tests.journal.several_agents import write
from tests.outputs.records import WALL_OFFSET_S, closed, failed, heartbeat

BEGIN_AT = 40.0
"""The begin of a minute."""
TEN_MINUTES = Period("ten minutes", TimeSpan(WALL_OFFSET_S + BEGIN_AT, WALL_OFFSET_S + BEGIN_AT + 600))
BAD_MINUTE = range(90, 150)


def beats(seconds: Iterable[int] = range(600), failing: Collection[int] = ()) -> list[Event]:
    """Return a heartbeat to two receivers for each of these seconds of TEN_MINUTES.

    A failing one reaches only one of them.
    """
    return [(failed if one in failing else closed)(heartbeat(one + 1, BEGIN_AT + one)) for one in seconds]


def report_of(path: Path, objectives: Objectives, **more) -> LevelReport:
    with follow(path) as journal:
        return level_report(journal, TEN_MINUTES, objectives, **more)


@cache
def _watched_bytes(failing: range) -> bytes:
    with TemporaryDirectory() as place:
        return write(Path(place, "canary.sqlite"), beats(failing=failing)).read_bytes()


def watched_journal(place: Path, failing: range = range(0)) -> Path:
    """Put a journal with the `beats` of all TEN_MINUTES into a folder, and return its path."""
    (path := place / "canary.sqlite").write_bytes(_watched_bytes(failing))
    return path
