"""Builds the timeline of a report from the journal's transitions: lanes to draw, and log entries to read.

Transitions are all events but heartbeats, which `builder.py` counts. Memory is bounded: lanes by the smallest
gap that can be seen, the log by STORY_ENTRIES_MAX.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field

from msgspec import Struct

from canary.events import (
    UNKNOWN,
    Alarm,
    Attached,
    Blind,
    CanaryName,
    ClockWrong,
    Detached,
    Kind,
    Stalled,
    Tier,
)
from canary.journal import Transition
from canary.outputs.log.entries import LogBuilder, LogEntry

STORY_ENTRIES_MAX = 200
"""Log entries that are kept, of the important ones and of the others each: the first and the last half."""
GAP_SHARE_MIN = 1 / 400
"""The narrowest gap between equal segments that is drawn, as a share of the whole time.

Narrower ones are not visible.
"""
TROUBLES_MAX = 50
"""Different faults of the agent that are listed."""


class TimeSpan(Struct, frozen=True):
    """A period from `begin_wall` up to, but not including, `end_wall`, in Unix time."""

    begin_wall: float
    end_wall: float

    @property
    def lasted_s(self) -> float:
        return self.end_wall - self.begin_wall

    def holds(self, wall: float) -> bool:
        return self.begin_wall <= wall < self.end_wall


class Segment(Struct, frozen=True):
    """A section of a lane with one text, such as the build that a node ran at that time."""

    begin_wall: float
    end_wall: float
    text: str
    look: str
    """How to draw it: `build`, `suspect`, `page`, `ticket` or `trouble`."""


class TimelineLane(Struct, frozen=True):
    """A row of a timeline: how one thing changed, such as the build of a node.

    A gap means nothing, or an unknown state.
    """

    name: str
    segments: tuple[Segment, ...]


class Trouble(Struct, frozen=True):
    """A reason why the agent itself could not work, with the number of times and the total duration."""

    reason: str
    times: int
    lasted_s: float


MAJOR_MARKS = frozenset(
    {"suspect", "page", "ok", "incident", "recovery", "resolved", "blind", "clock", "learned", "planned"}
)
"""The marks of important log entries.

They have a limit of their own, so that other entries cannot displace them.
"""


class ReportTimeline:
    """The timeline of a report for the period `shown`: lanes to draw, and log entries to read.

    Pass the events to `observe` in order, and call `finish` after the last one. Include the events from
    before the period, because they define the state at its beginning.
    """

    def __init__(self, shown: TimeSpan) -> None:
        self._shown = shown
        self.alarms, self.nodes, self.agent = (_Lanes(shown) for _ in range(3))
        self._sessions: dict[CanaryName, str] = {}
        self._builds: dict[str, str] = {}
        self._logs: dict[str, LogBuilder] = {}
        """By agent, because each has clients and faults of its own."""
        self._major, self._minor = _FirstAndLast(STORY_ENTRIES_MAX), _FirstAndLast(STORY_ENTRIES_MAX)
        self._blind_states: dict[str, Blind] = {}
        """The agents that cannot judge now."""
        self._troubles: dict[str, tuple[int, float]] = {}
        self.blind_s = 0.0

    def observe(self, event: Transition, agent: str = "") -> bool:
        """Add the next event.

        Return False if it is ignored, because a canary attached to the same node and build as before. `agent`
        names the agent that reported the event. Leave it out if there is only one.
        """
        match event:
            case Attached():
                known = self._builds.get(event.node, UNKNOWN)
                build = known if event.build == UNKNOWN else event.build
                if self._sessions.get(event.canary) == event.node and build == known:
                    return False
                self._attach(event, build)
            case Detached():
                self._detach(event)
            case Alarm():
                self._alarm(event, agent)
            case Stalled():
                self._stall(event, agent)
            case Blind():
                self._blind(event, agent)
            case ClockWrong():
                wall = event.at if event.over else event.since_at
                text = "" if event.over else event.reason
                self.agent.become(_named("clock", agent), wall, text, "trouble")
        self._add(self._logs.setdefault(agent, LogBuilder(0.0)).observe(event), agent)
        return True

    def finish(self) -> None:
        """Complete the timeline. Call this method once, after the last event.

        A state that has not ended by then, such as an alarm, is drawn until the end of the timeline.
        """
        for agent, log in self._logs.items():
            self._add(log.flush(), agent)
        for agent in list(self._blind_states):
            self._end_blindness(self._shown.end_wall, agent)
        for lanes in (self.alarms, self.nodes, self.agent):
            lanes.finish()

    def story(self) -> list[LogEntry]:
        """Return the log entries, oldest first. Their number is limited; see `untold`."""
        return sorted([*self._major, *self._minor], key=lambda entry: entry.wall)

    @property
    def untold(self) -> int:
        """The number of log entries that the timeline leaves out because there were too many."""
        return self._major.left_out + self._minor.left_out

    def troubles(self) -> tuple[Trouble, ...]:
        return tuple(Trouble(reason, *found) for reason, found in sorted(self._troubles.items()))

    def _add(self, entries: list[LogEntry], agent: str) -> None:
        for entry in entries:
            if self._shown.holds(entry.wall):
                entry = LogEntry(entry.wall, entry.mark, _named(entry.text, agent))
                (self._major if entry.mark in MAJOR_MARKS else self._minor).add(entry)

    def _alarm(self, event: Alarm, agent: str) -> None:
        look = "ticket" if event.is_ticket else event.tier.value
        # The alarm of the kind `late` is for arrivals within the deadline.
        kind = "slow" if event.kind is Kind.LATE else event.kind.value
        text = "" if event.tier is Tier.OK else f"{look.upper()} {kind}"
        self.alarms.become(_named(event.shard, agent), event.at, text, look)

    def _attach(self, event: Attached, build: str) -> None:
        before = self._sessions.get(event.canary)
        self._sessions[event.canary] = event.node
        self._builds[event.node] = build
        self.nodes.rename(event.node, UNKNOWN, build)  # the chat may name its build only to subscribers
        self.nodes.become(event.node, event.at, build, "build")
        if before is not None and before != event.node:
            self._leave(before, event.at)

    def _detach(self, event: Detached) -> None:
        if node := self._sessions.pop(event.canary, None):
            self._leave(node, event.at)

    def _leave(self, node: str, wall: float) -> None:
        # Only if no client is connected to that node any more.
        if node not in self._sessions.values():
            self.nodes.become(node, wall)
            del self._builds[node]

    def _stall(self, event: Stalled, agent: str) -> None:
        if self._shown.holds(event.at):
            reason = _named(event.reason, agent)
            times, lasted_s = self._troubles.get(reason, (0, 0.0))
            if reason in self._troubles or len(self._troubles) < TROUBLES_MAX:
                self._troubles[reason] = (times + 1, lasted_s + event.lasted_s)
        # Some faults have no duration, but must still be visible in the chart.
        lasted_s = max(event.lasted_s, self._shown.lasted_s * GAP_SHARE_MIN)
        self.agent.add(_named("stalled", agent), event.at - lasted_s, event.at, event.reason, "trouble")

    def _blind(self, event: Blind, agent: str) -> None:
        self._blind_states[agent] = event
        if event.over:
            self._end_blindness(event.at, agent)

    def _end_blindness(self, wall: float, agent: str) -> None:
        event = self._blind_states.pop(agent)
        since = max(event.since_at, self._shown.begin_wall)
        self.blind_s += max(0.0, min(wall, self._shown.end_wall) - since)
        self.agent.add(_named("blind", agent), since, wall, event.reason, "trouble")


def _named(text: str, agent: str) -> str:
    return f"{text} ({agent})" if agent else text


@dataclass(slots=True)
class _Lanes:
    # Builds the rows of a timeline from changes of state, such as a new software build on a chat server.

    shown: TimeSpan
    _open: dict[str, tuple[float, str, str]] = field(default_factory=dict)
    _segments: dict[str, list[Segment]] = field(default_factory=dict)

    def become(self, name: str, wall: float, text: str = "", look: str = "") -> None:
        """Begin a new state of `name` at `wall`.

        An empty text leaves a gap. A state that only begins again remains one segment.
        """
        if now := self._open.pop(name, None):
            self.add(name, now[0], wall, *now[1:])
        if text:
            self._open[name] = (wall, text, look)

    def rename(self, name: str, old_text: str, new_text: str) -> None:
        """Change the text of the present state of `name` from its beginning, if it is `old_text`."""
        wall, text, look = self._open.get(name, (0.0, "", ""))
        if text == old_text:
            self._open[name] = wall, new_text, look

    def add(self, name: str, begin_wall: float, end_wall: float, text: str, look: str) -> None:
        begin, end = max(begin_wall, self.shown.begin_wall), min(end_wall, self.shown.end_wall)
        if begin >= end:
            return
        done = self._segments.setdefault(name, [])
        seen_s = self.shown.lasted_s * GAP_SHARE_MIN
        if done and (done[-1].text, done[-1].look) == (text, look) and begin - done[-1].end_wall < seen_s:
            begin = done.pop().begin_wall
        done.append(Segment(begin, end, text, look))

    def finish(self) -> None:
        for name in list(self._open):
            self.become(name, self.shown.end_wall)

    def lanes(self) -> tuple[TimelineLane, ...]:
        return tuple(TimelineLane(name, tuple(found)) for name, found in sorted(self._segments.items()))


class _FirstAndLast:
    """A list of log entries that keeps only the first and the last ones, and counts those between them."""

    def __init__(self, kept: int) -> None:
        self._kept = kept // 2
        self._first: list[LogEntry] = []
        self._last: deque[LogEntry] = deque(maxlen=kept // 2)
        self.left_out = 0

    def add(self, entry: LogEntry) -> None:
        if len(self._first) < self._kept:
            self._first.append(entry)
            return
        self.left_out += len(self._last) == self._kept
        self._last.append(entry)

    def __iter__(self) -> Iterator[LogEntry]:
        yield from self._first
        yield from self._last
