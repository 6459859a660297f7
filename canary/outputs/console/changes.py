"""Writes the changes of an agent's state as lines of JSON, for a log that is collected and kept.

The lines have the form of `canary.outputs.log.lines.json_line`. There is none for a single heartbeat or
delivery, so a healthy fleet writes nothing. A probe has one if it failed, or if it is the first to find its
function switched off.
"""

from collections.abc import AsyncIterable, Callable
from typing import get_args

from canary.events import Attached, Detached, Event, Probed, Skipped
from canary.journal.rows import Transition
from canary.outputs.log.lines import LOG_PART, json_line
from canary.outputs.log.sessions import KnownSessions
from canary.supervision import isolated

CHANGES: tuple[type[Event], ...] = (*(kind for kind in get_args(Transition) if kind is not Skipped), Probed)
"""The types of the events that can be a change: probes, and those that the journal keeps and that concern no
single heartbeat.
"""


async def write_changes(
    events: AsyncIterable[Event], write: Callable[[str], object], wall_offset_s: float
) -> None:
    """Call `write` with a line for each change until `events` ends.

    `wall_offset_s` is Unix time minus the agent's monotonic time.
    """
    changes = _ChangeFilter()
    async for event in events:
        with isolated(LOG_PART, fatal=(OSError,)):
            if changes.is_change(event):
                write(json_line(event, wall_offset_s))


class _ChangeFilter:
    def __init__(self) -> None:
        self._sessions = KnownSessions()
        self._switched_off: set[tuple[str, str]] = set()
        """The shards and functions that were reported as switched off."""

    def is_change(self, event: Event) -> bool:
        """Observe the next event, and return True if it needs a line."""
        match event:
            case Probed() if not event.has_failed:
                if not event.remedy or (event.shard, event.function) in self._switched_off:
                    return False
                self._switched_off.add((event.shard, event.function))
            case Attached():
                if not self._sessions.attach(event):
                    return False
                self._sessions.note_build(event.node, event.build)
            case Detached():
                self._sessions.detach(event)
        return isinstance(event, CHANGES)
