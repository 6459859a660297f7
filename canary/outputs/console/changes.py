"""Writes the changes of an agent's state as lines of JSON, for a log that is collected and kept.

The lines have the form of `canary.outputs.log.lines.json_line`. There is none for a single heartbeat or delivery, so a healthy
fleet writes nothing. A probe has one if it failed, or if it is the first to find its function switched off.
"""

from collections.abc import AsyncIterable, Callable
from dataclasses import dataclass, field
from typing import get_args

from canary.events import Attached, CanaryName, Detached, Event, Probed, Skipped
from canary.journal.rows import Transition
from canary.outputs.log.lines import json_line

CHANGES: tuple[type[Event], ...] = (*(kind for kind in get_args(Transition) if kind is not Skipped), Probed)
"""The types of the events that can be a change: probes, and those that the journal keeps and that concern no single heartbeat."""


async def write_changes(
    events: AsyncIterable[Event], write: Callable[[str], object], wall_offset_s: float
) -> None:
    """Call `write` with a line for each change until `events` ends. `wall_offset_s` is Unix time minus the agent's monotonic time."""
    sessions, switched_off = _Sessions(), set[tuple[str, str]]()
    async for event in events:
        if isinstance(event, Probed) and not event.has_failed:
            if not event.remedy or (event.shard, event.function) in switched_off:
                continue
            switched_off.add((event.shard, event.function))
        if isinstance(event, CHANGES) and not sessions.is_renewal(event):
            write(json_line(event, wall_offset_s))


@dataclass(slots=True)
class _Sessions:
    _attached: set[CanaryName] = field(default_factory=set)
    _builds: dict[str, str] = field(default_factory=dict)
    """The last build of each node."""

    def is_renewal(self, event: Event) -> bool:
        """Observe an event. Return True if it only replaces a session by one on a known node with its known build."""
        if isinstance(event, Detached):
            self._attached.discard(event.canary)
        if not isinstance(event, Attached):
            return False
        is_known = event.canary in self._attached and self._builds.get(event.node) == event.build
        self._attached.add(event.canary)
        self._builds[event.node] = event.build
        return is_known
