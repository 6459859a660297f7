"""Records what the sums cannot show.

That is what was configured at each time, when the agent was stopped, and the planned work of that time.
The record is one note, which changes when a run begins or ends, and with each maintenance window. A journal
of an older version has none until an agent writes it. `canary/outputs/slo/history.py` reads it.
"""

from collections.abc import Iterable
from math import inf

from msgspec import Struct, field
from msgspec.structs import replace

from canary.config import RecurringMaintenance
from canary.events import MaintenanceChanged, MaintenanceWindow
from canary.functions import TEXT
from canary.journal.clock.history import PAUSE_MAX_S, Stretch
from canary.journal.reader import Follower
from canary.journal.rows import WINDOW_NOTE
from canary.plan import Plan

RUNS_NOTE = "runs"

PAUSE_MIN_S = 3.0
"""A shorter time between two runs, as in a reload, is no pause."""

PAUSES_MAX, WINDOWS_MAX, SETUPS_MAX = 2_000, 1_000, 200
"""The most entries that are kept. The oldest ones go first."""


class WatchedFunction(Struct, frozen=True, array_like=True, gc=False, order=True):
    """What is watched: a function of a shard, from one region or, without `region`, from any."""

    shard: str
    function: str = TEXT
    region: str = ""


class Setup(Struct, frozen=True):
    """What the configuration of one run asks for."""

    own: tuple[WatchedFunction, ...]
    """What this agent watches."""
    of_fleet: tuple[WatchedFunction, ...]
    """The text messages that any agent watches. Only the agent that probes a function has it in its plan."""
    period_s: float
    recurring: tuple[RecurringMaintenance, ...] = ()

    @classmethod
    def of(cls, plan: Plan) -> Setup:
        config = plan.config
        own = {
            WatchedFunction(canary.shard, TEXT, canary.region) for canary in plan.canaries if canary.member
        }
        own |= {WatchedFunction(subject.shard) for subject in own}
        own |= {WatchedFunction(group.shard, group.function.name) for group in plan.probes}
        of_fleet = [WatchedFunction(shard.name) for shard in config.shards]
        of_fleet += [
            WatchedFunction(shard, TEXT, region.name) for region in config.regions for shard in region.watches
        ]
        return cls(
            tuple(sorted(own)), tuple(sorted(of_fleet)), plan.shortest_period_s, tuple(config.maintenance)
        )


class RunLog(Struct):
    """The record of all runs of a journal. All times are Unix times."""

    setups: list[tuple[float, Setup]] = field(default_factory=list)
    """Each with the time from which it applied, in order of these times."""
    pauses: list[Stretch] = field(default_factory=list)
    """The times between two runs.

    Of a longer one only the first PAUSE_MAX_S are listed, because a wrong clock may have made it.
    """
    windows: list[MaintenanceWindow] = field(default_factory=list)
    """The maintenance windows that have begun or were cancelled, without their reasons."""
    has_ended: bool = False
    """True if the last run has ended in order. False if it still runs, or was killed."""

    def begin_run(self, setup: Setup, begin_wall: float, last_wall: float | None) -> None:
        """Note that a run begins. `last_wall` is the date of the last record before it."""
        # After the clock was set back, the entries of earlier runs would lie within this one.
        self.pauses = [
            (first, min(last, begin_wall)) if first < begin_wall else (first, last)
            for first, last in self.pauses
            if not begin_wall <= first <= begin_wall + PAUSE_MAX_S
        ]
        earlier = [entry for entry in self.setups if entry[0] < begin_wall]
        later = [entry for entry in self.setups if entry[0] > begin_wall + PAUSE_MAX_S]
        if last_wall is not None and begin_wall - last_wall >= PAUSE_MIN_S:
            pause = last_wall, min(begin_wall, last_wall + PAUSE_MAX_S)
            self.pauses = [*self.pauses, pause][-PAUSES_MAX:]
        if not earlier or earlier[-1][1] != setup:
            earlier.append((begin_wall, setup))
        self.setups = [*earlier[-SETUPS_MAX:], *later]
        self.has_ended = False

    def note_windows(self, windows: Iterable[MaintenanceWindow]) -> None:
        """Add windows. Each replaces the one with its id and its begin."""
        known = {
            (window.id, window.begin_wall): replace(window, why="") for window in [*self.windows, *windows]
        }
        self.windows = list(known.values())[-WINDOWS_MAX:]


def run_log(journal: Follower, now_wall: float = inf) -> RunLog:
    """Return the stored record, with the windows started or cancelled before this Unix time."""
    log = journal.note(RUNS_NOTE, RunLog) or RunLog()
    stored = journal.notes(WINDOW_NOTE, MaintenanceWindow).values()
    log.note_windows(window for window in stored if min(window.begin_wall, window.end_wall) <= now_wall)
    return log


def window_after(changed: MaintenanceChanged) -> MaintenanceWindow:
    """Return the window of an event whose time is a Unix time.

    One that is over ends with the event at the latest.
    """
    window = changed.window
    return replace(window, end_wall=min(window.end_wall, changed.at)) if changed.over else window
