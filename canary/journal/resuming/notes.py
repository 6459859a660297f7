"""Sets aside the notes of a journal that cannot be used, and stores whatever else is set aside."""

from collections.abc import Callable
from math import inf
from typing import Any

import msgspec

from canary.events import MaintenanceWindow
from canary.events.fleet_memory import FleetMemory
from canary.journal.availability import PLAN_NOTE, is_usable_plan
from canary.journal.clock.history import CLOCK_NOTE, ClockHistory
from canary.journal.reader import Follower
from canary.journal.rows import SUMMED_NOTE, WINDOW_NOTE
from canary.journal.sums import MINUTE
from canary.journal.sums.stored import PROGRESS_NOTE, SumsProgress
from canary.judge.availability import DeliveryPlan
from canary.judge.detector.baseline import Baseline

BASELINE_NOTE = "baseline"
"""Has what the detector has learned."""

FLEET_NOTE = "memory of the fleet"

SET_ASIDE_NOTE = "set aside: "
"""A note with this prefix has what could not be resumed. A later record of the same name replaces it."""


def set_aside_unusable_notes(journal: Follower) -> str:
    """Rename the notes that cannot be used, and return a line for the operator, empty if there are none.

    Raises JournalUnwritable if the disk refuses the write.
    """
    unusable = {}
    for prefix, as_type, is_usable in _CHECKS:
        for name, text in journal.note_texts(prefix).items():
            try:
                if is_usable(name, msgspec.json.decode(text, type=as_type)):
                    continue
            except msgspec.MsgspecError:
                pass
            unusable[prefix + name] = text
    if not unusable:
        return ""
    changes = {name: _replacement(journal, name) for name in unusable}
    changes |= {SET_ASIDE_NOTE + name: text for name, text in unusable.items()}
    journal.write_notes(changes)
    return f"the journal has notes that cannot be read; they are set aside: {', '.join(map(ascii, unusable))}"


def _is_any(_name: str, _note: object) -> bool:
    return True


_CHECKS: tuple[tuple[str, Any, Callable[[str, Any], bool]], ...] = (
    (CLOCK_NOTE, ClockHistory, _is_any),
    (PROGRESS_NOTE, SumsProgress, _is_any),
    (SUMMED_NOTE, int, _is_any),
    (PLAN_NOTE, DeliveryPlan, is_usable_plan),
    (BASELINE_NOTE, Baseline, _is_any),
    (FLEET_NOTE, FleetMemory, _is_any),
    (WINDOW_NOTE, MaintenanceWindow, _is_any),
)
"""The prefix of a note's name, its type, and a check of the rest of the name and the decoded note."""


def _replacement(journal: Follower, name: str) -> object:
    # Without a note on their progress, the sums would count all rows a second time.
    if name == SUMMED_NOTE:
        return journal.last_probe()
    if name == PROGRESS_NOTE and (minute_walls := journal.sum_walls(MINUTE, -inf, inf)):
        return SumsProgress(summed=minute_walls[-1] + MINUTE)
    return None
