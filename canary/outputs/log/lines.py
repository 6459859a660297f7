"""Writes events as lines: JSON for programs, a readable log for people.

Each JSON line is an object. `event` is the name of the event (`canary.events.EVENT_NAMES`: sent, skipped, acked, refused,
unanswered, attached, detached, alive, received, looked, tried, stalled, delayed, resumed, outcome, trial, audit_due, settled, closed, alarm,
renewal_due, tolerated, measured, probe_fact, probed, incident, blind, maintenance, clock). `wall` is its Unix time. The other fields are those of the class in `canary/events/`, with
enums as their values. The other times (`at`, `due_at`, `onset_at` ...) are on the agent's monotonic clock: add `wall - at`
for Unix time. In a `probe_fact`, `of` is the name of its `fact`.

The readable log contains only what a person needs: sessions, refusals, unusual deliveries, alarms, incidents, and faults of
this agent itself. `LogBuilder` selects and words its entries, for the live screen too.
"""

import re
from collections import Counter
from collections.abc import AsyncIterable, Callable, Mapping
from dataclasses import dataclass, field
from math import inf

from canary.events import (
    EVENT_NAMES,
    ORACLE_TEXTS,
    Acked,
    Alarm,
    Alive,
    Aspect,
    Attached,
    AuditDue,
    Blind,
    CanaryName,
    Change,
    ClockWrong,
    Closed,
    Delayed,
    Detached,
    Discovered,
    Event,
    FailedElsewhere,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Looked,
    MaintenanceChanged,
    Measured,
    Outcome,
    Probed,
    ProbeFact,
    Received,
    Refused,
    RenewalDue,
    Resumed,
    SearchDue,
    Sent,
    SentElsewhere,
    Settled,
    Skipped,
    Stalled,
    Tier,
    Tolerated,
    Trial,
    Tried,
    Unanswered,
    trace_url,
)
from canary.judge.incident.restart import NOT_PLANNED, STILL_OPEN
from canary.judge.probes.results import TEXT_FAILS
from canary.outputs.briefing import briefing, symptom_text
from canary.outputs.functions import failure_text
from canary.outputs.log.folding import Fold, Folding, Line
from canary.outputs.text import (
    clock_text,
    incident_label,
    json_text,
    maintenance_text,
    one_line,
    route_text,
    shards_text,
)

GROUPED_S = 1.0
"""Equal events within this many seconds become one entry with their number."""
SAME_REMEDY_S = 3600.0
"""An error in the configuration is logged again if it returns after this time."""

UNJUDGED_S = 120.0
"""A function whose probes have no result for this long is logged. Single probes have none whenever a session ends."""

SAME_TROUBLE_S = 10.0
"""A fault of this agent that recurs within this many seconds is not reported again."""
GROUPS_MAX = 20
"""The most groups of equal events within GROUPED_S. Further events are counted together, so that a flood of different
errors stays readable."""

_COUNTS = re.compile(r"[<>]?\d+% of |\d+ of \d+ that")
"""The figures of a briefing that change all the time. An update that differs only in them is not logged."""

STALLED = Stalled(0.0, 0.0).reason
"""The reason of a stall whose cause is unknown. The log leaves it out."""


async def run_lines(
    events: AsyncIterable[Event],
    write: Callable[[str], object],
    as_json: bool,
    wall_offset_s: float,
    trace_view: str = "",
    trace_command: str = "",
) -> None:
    """Write events to a log until `events` ends: all of them as JSON, or the important ones as readable text.

    Args:
        write: is called with one line at a time, including its line end. It must not block for long. Its exceptions propagate.
        wall_offset_s: Unix time minus the agent's monotonic time.
        trace_view: URL of the page that shows a trace, with `{trace_id}` in place of the id.
        trace_command: command that shows a trace if `trace_view` is empty. The id of a heartbeat follows it.
    """
    if as_json:
        async for event in events:
            write(json_line(event, wall_offset_s))
    else:
        await write_log(events, LogBuilder(wall_offset_s, trace_view, trace_command), write)


async def write_log(events: AsyncIterable[Event], log: "LogBuilder", write: Callable[[str], object]) -> None:
    """Write events to a log as readable text until `events` ends. `write` is called with one line at a time."""
    async for event in events:
        for entry in log.observe(event):
            write(plain_line(entry))
    for entry in log.flush():
        write(plain_line(entry))


def json_line(event: Event, wall_offset_s: float) -> str:
    """Return an event as one line of JSON with its line end, such as `{"event":"sent","wall":1607513283.2,...}`.

    `wall_offset_s` is Unix time minus the agent's monotonic time, in seconds. Characters that are not printable are
    escaped.
    """
    record = {"event": EVENT_NAMES[type(event)], "wall": round(event.at + wall_offset_s, 6)}
    if type(event) is ProbeFact:
        record["of"] = type(event.fact).__name__.lower()
    return f"{json_text(record)[:-1]},{json_text(event)[1:]}\n"


def plain_line(told: "LogEntry") -> str:
    """Return the log entry `told` as one line with its line end, such as `11:28:03Z  PAGE      us-east: messages ...`."""
    return f"{clock_text(told.wall)}  {told.mark.upper():<8}  {told.text}\n"


TICKS = frozenset[type[Event]]({Sent, Discovered, Closed})
"""Events that are not logged, and of which every heartbeat has one. They show the log that time has passed."""

UNLOGGED = frozenset(
    {
        Sent,
        SentElsewhere,
        FailedElsewhere,
        Received,
        Alive,
        Outcome,
        Closed,
        Discovered,
        Looked,
        Measured,
        AuditDue,
        SearchDue,
        RenewalDue,
        Delayed,
        Resumed,
        ProbeFact,
    }
)
"""The event types that the readable log always leaves out."""


@dataclass(frozen=True, slots=True)
class LogEntry:
    """An entry of canary's log: its time, its type (such as `session` or `incident`) and its text."""

    wall: float
    """Unix time."""
    mark: str
    """The kind of entry: session, send, agent, blind, clock, planned, odd, learned, ok, suspect, page, incident, resolved or rehearse."""
    text: str


@dataclass(slots=True)
class LogBuilder:
    """Converts the important events to entries of a log for people to read.

    Equal events within `GROUPED_S` become a single entry with their number. Further repetitions are folded into one entry a
    minute. Pass each event to `observe`, and call `flush` after the last one. Both return new entries.
    """

    wall_offset_s: float
    trace_view: str = ""
    """URL of a trace's page, with `{trace_id}` in it."""
    trace_command: str = ""
    """The command that shows a trace if there is no URL. The id of a heartbeat follows it."""
    has_collector: Callable[[], bool] = lambda: True
    """Returns whether the collector accepts traces at present. While it does not, the log contains no URLs of traces."""
    _since: float = 0.0
    _groups: Counter[Line] = field(default_factory=Counter)
    """How often each entry occurred, by its mark, noun and text."""
    _attached: Counter[tuple[str, str]] = field(default_factory=Counter)
    """New sessions by node and build."""
    _detached: dict[str, Counter[tuple[bool, str]]] = field(default_factory=dict)
    """Ended sessions by node, then by whether the shard broke its protocol and by the reason."""
    _nodes: dict[CanaryName, str] = field(default_factory=dict)
    _connected: set[CanaryName] = field(default_factory=set)
    _builds: dict[str, str] = field(default_factory=dict)
    _folding: Folding = field(default_factory=Folding)
    _briefed: dict[IncidentId, str] = field(default_factory=dict)
    """The last briefing of each open incident, without its counts."""
    _troubles: dict[str, float] = field(default_factory=dict)
    """Recent reasons why this agent could not observe, each with the time until which it is not reported again."""
    _unjudged_since: dict[tuple[str, str], float] = field(default_factory=dict)
    """By shard and function, since when no probe was judged."""

    def observe(self, event: Event) -> list[LogEntry]:
        """Process one event, and return the log entries that are ready to be written. The list is often empty.

        Equal events are counted for a second before they are returned as a single entry.
        """
        entries: list[LogEntry] = []
        if self._waiting() and event.at >= self._since + GROUPED_S:
            entries = self._end_group()
        if event.at >= self._folding.due_at:
            entries += self._fold_entries(event.at, self._folding.take(event.at))
        if not self._waiting():
            self._since = event.at
        if _is_ordinary(event):
            return entries
        match event:
            case Attached():
                self._attach(event)
            case Detached():
                node = self._nodes.get(event.canary, "its node")
                self._connected.discard(event.canary)
                self._detached.setdefault(node, Counter())[event.violation, event.reason] += 1
            case Acked(remark=remark) if remark:
                entries.append(self._entry(event.at, "send", remark))
            case Refused():
                self._add_to_group("send", "heartbeat", f"refused by the shard: {event.reason}")
            case Unanswered():
                self._add_to_group("send", "heartbeat", f"without an answer: {event.reason}")
            case Skipped():
                self._add_to_group("send", "heartbeat", f"skipped: {event.reason}")
            case Settled():
                for flag in sorted(flag.value for flag in event.flags):
                    self._add_to_group("odd", "delivery", f"{flag} on {event.labels.shard}")
            case Trial(aspect=Aspect.LOOK, failed=Kind() as kind):
                self._add_to_group("odd", "look-up", f"{kind.value} on {event.labels.shard}")
            case Trial(aspect=Aspect.LEAK, failed=Kind() as kind):
                self._add_to_group("odd", "heartbeat", f"{kind.value} to {event.route.receiver}, an outsider")
            case Tried(remedy=remedy) if remedy:
                if self._is_new_trouble(remedy, event.at, SAME_REMEDY_S):
                    entries.append(self._entry(event.at, "agent", _forbidden_text(event)))
            case Tried():
                self._add_failed_call(event)
            case Probed():
                entries += self._probe_entries(event)
            case Stalled():
                if self._is_new_trouble(event.reason, event.at, SAME_TROUBLE_S):
                    entries.append(self._entry(event.at, "agent", _stalled_text(event)))
            case Blind():
                entries.append(self._entry(event.at, "blind", self._blind_text(event)))
            case MaintenanceChanged():
                entries.append(self._entry(event.at, "planned", _maintenance_text(event)))
            case ClockWrong():
                entries.append(self._entry(event.at, "clock", self._clock_text(event)))
            case Alarm():
                entries.append(self._entry(event.at, event.tier.value, self._alarm_text(event)))
            case Tolerated():
                entries.append(self._entry(event.at, "learned", _tolerated_text(event)))
            case IncidentChanged():
                entries += self._incident_entries(event)
        return entries

    def needs(self, event: Event) -> bool:
        """Return True if `observe` must get this event.

        Most events are not logged. While entries wait to be combined, some of these show that the second is over.
        """
        return not _is_ordinary(event) or (
            type(event) in TICKS and (self._waiting() or event.at >= self._folding.due_at)
        )

    def flush(self) -> list[LogEntry]:
        """Return the remaining log entries. Call this method after the last event.

        Until then, `observe` holds back the entries of the last second, so that equal ones can be combined.
        """
        return self._end_group() + self._fold_entries(self._since, self._folding.take(inf))

    def _end_group(self) -> list[LogEntry]:
        detached = {
            ("session", "canary", f"detached from {node}: {_reason_text(reasons)}"): reasons.total()
            for node, reasons in self._detached.items()
        }
        entries = self._unfolded(detached)
        # The last line about a node must show whether it has sessions. So a new session ends the folding of lost ones.
        lost = tuple(f"detached from {node}: " for node, _ in self._attached)
        entries += self._fold_entries(self._since, self._folding.end(lost))
        entries += [self._entry(self._since, "session", text) for text in self._attached_texts()]
        entries += self._unfolded(self._groups)
        self._groups.clear()
        self._attached.clear()
        self._detached.clear()
        return entries

    def _unfolded(self, counts: Mapping[Line, int]) -> list[LogEntry]:
        return [
            self._entry(self._since, mark, f"{_number(count, noun)} {text}")
            for (mark, noun, text), count in counts.items()
            if self._folding.is_new((mark, noun, text), count, self._since)
        ]

    def _fold_entries(self, now: float, folds: list[Fold]) -> list[LogEntry]:
        entries = []
        for fold in folds:
            mark, noun, text = fold.line
            times = "once more" if fold.count == 1 else f"{fold.count} more times"
            until = clock_text(fold.last_at + self.wall_offset_s)
            entries.append(self._entry(now, mark, f"{times} until {until}: {noun} {text}"))
        return entries

    def _waiting(self) -> bool:
        return bool(self._groups or self._attached or self._detached)

    def _entry(self, at: float, mark: str, text: str) -> LogEntry:
        return LogEntry(at + self.wall_offset_s, mark, one_line(text))

    def _add_to_group(self, mark: str, noun: str, text: str) -> None:
        key = (mark, noun, text)
        has_room = key in self._groups or len(self._groups) < GROUPS_MAX
        self._groups[key if has_room else (mark, noun, "of other kinds")] += 1

    def _add_failed_call(self, call: Tried) -> None:
        where = self._nodes.get(call.canary, call.canary)
        if call.oracle is None:
            self._add_to_group("session", "new session", f"failed on {where}: {call.error}")
        else:
            self._add_to_group(
                "odd", "read", f"of {ORACLE_TEXTS[call.oracle]} failed on {where}: {call.error}"
            )

    def _probe_entries(self, probe: Probed) -> list[LogEntry]:
        key, name = (probe.shard, probe.function), f"{probe.shard}: {probe.function}"
        if any(one.is_judged for one in probe.observations):
            self._unjudged_since.pop(key, None)
            if probe.has_failed:
                self._add_to_group("odd", "probe", _failed_probe_text(probe))
            return []
        reason = probe.observations[0].reason if probe.observations else ""
        if probe.remedy:
            text = f"configuration error: {name} is switched off in the chat ({reason}); {probe.remedy.removesuffix('.')}, or remove it from `functions`"
        elif probe.at >= self._unjudged_since.setdefault(key, probe.at) + UNJUDGED_S and reason != TEXT_FAILS:
            text = f"{name} cannot be tested: {reason}"
        else:
            return []
        return (
            [self._entry(probe.at, "agent", text)]
            if self._is_new_trouble(name, probe.at, SAME_REMEDY_S)
            else []
        )

    def _attach(self, event: Attached) -> None:
        # Sessions are renewed all the time. That is reported only if it leads to a new node or a new build.
        is_renewal = event.canary in self._connected and self._builds.get(event.node) == event.build
        self._connected.add(event.canary)
        self._nodes[event.canary] = event.node
        if not is_renewal:
            self._attached[event.node, event.build] += 1

    def _attached_texts(self) -> list[str]:
        return [
            f"{_number(nodes.total(), 'canary')} attached to {_nodes_text(sorted(nodes))} ({build})"
            for build, nodes in self._attached_by_build().items()
        ]

    def _attached_by_build(self) -> dict[str, Counter[str]]:
        # Example: `{"good-2": {"us-1": 3}}`. If a node's build has changed, the key names both builds, such as `good-2,
        # was good-1`.
        by_build: dict[str, Counter[str]] = {}
        for (node, build), count in self._attached.items():
            was = self._builds.get(node, build)
            self._builds[node] = build
            by_build.setdefault(build if was == build else f"{build}, was {was}", Counter())[node] += count
        return by_build

    def _is_new_trouble(self, reason: str, at: float, same_s: float) -> bool:
        # A reason that was seen during the last `same_s` seconds is not reported again: a lasting fault repeats its event.
        self._troubles = {why: until_at for why, until_at in self._troubles.items() if at < until_at}
        is_new = reason not in self._troubles
        self._troubles[reason] = at + same_s
        return is_new

    def _alarm_text(self, alarm: Alarm) -> str:
        if alarm.tier is Tier.OK:
            return f"{alarm.shard} delivers again"
        doubt = "" if alarm.tier is Tier.PAGE else "it seems that "
        since = clock_text(alarm.onset_at + self.wall_offset_s)
        return f"{alarm.shard}: {doubt}{symptom_text(alarm.kind)}, since {since}{_routes_text(alarm)}"

    def _trace_text(self, incident: Incident) -> str:
        if not incident.examples or not (self.trace_view or self.trace_command):
            return ""
        url = trace_url(self.trace_view, incident.examples[0]) if self.has_collector() else ""
        return f"; trace {url}" if url else f"; its trace: {self.trace_command} {incident.examples[0]}"

    def _incident_entries(self, event: IncidentChanged) -> list[LogEntry]:
        incident = event.incident
        if event.change is Change.RESOLVED:
            self._briefed.pop(incident.id, None)
            return [self._entry(event.at, "resolved", _resolved_text(event))]
        brief = briefing(incident, event.at + self.wall_offset_s - incident.onset_wall)
        words = _COUNTS.sub("", brief.text)
        is_repeated = self._briefed.get(incident.id) == words
        self._briefed[incident.id] = words
        text, name = f"{brief.text} Kind: {incident_label(incident)}", f"[{incident.id}]"
        if event.reason == STILL_OPEN:
            return [
                self._entry(
                    event.at, "incident" if incident.is_ticket else "page", f"still open: {text} {name}"
                )
            ]
        if event.change is Change.OPENED:
            return [self._entry(event.at, "incident", f"{text}{self._trace_text(incident)} {name}")]
        return [] if is_repeated else [self._entry(event.at, "incident", f"now {text} {name}")]

    def _blind_text(self, blind: Blind) -> str:
        since = clock_text(blind.since_at + self.wall_offset_s)
        if blind.over:
            return (
                f"this agent sees again; it was blind for {blind.at - blind.since_at:.0f} s: {blind.reason}"
            )
        return f"this agent is blind since {since}: {blind.reason}; it may miss failures of the chat"

    def _clock_text(self, wrong: ClockWrong) -> str:
        if wrong.over:
            return f"the clock of this machine is right again, after {wrong.at - wrong.since_at:.0f} s"
        return f"{wrong.reason}, since {clock_text(wrong.since_at + self.wall_offset_s)}"


def _is_ordinary(event: Event) -> bool:
    # True for nearly all events. Trying all cases of `LogBuilder.observe` for them would cost half as much as judging the heartbeats.
    if isinstance(event, Settled):
        return not event.flags
    if isinstance(event, Trial):
        return event.failed is None
    if isinstance(event, Acked):
        return not event.remark
    if isinstance(event, Tried):
        return not event.error
    return type(event) in UNLOGGED


def _failed_probe_text(probe: Probed) -> str:
    failed = [one for one in probe.observations if one.failed]
    place = f"from {probe.sender.node} to {_nodes_text(sorted({one.receiver.node for one in failed}))}"
    is_local = (
        failed[0].failed in (Kind.REJECTED, Kind.UNACKED)
        or failed[0].receiver == probe.sender == failed[-1].receiver
    )
    where = f"at {probe.sender.node}" if is_local else place
    return f"of {probe.function} failed {where}: {failure_text(probe)}"


def _forbidden_text(call: Tried) -> str:
    return f"configuration error: {call.error}; lost messages cannot be recognised; {call.remedy}"


def _maintenance_text(changed: MaintenanceChanged) -> str:
    if changed.over:
        return f"The maintenance of {shards_text(changed.window)} has ended: {changed.window.why}"
    return maintenance_text(changed.window)


def _stalled_text(stalled: Stalled) -> str:
    # Some faults have no duration, for example a wall clock that was set.
    lasted = f" for {stalled.lasted_s:.1f} s" if stalled.lasted_s else ""
    reason = f": {stalled.reason}" if stalled.reason != STALLED else ""
    return f"this agent could not see{lasted}{reason}; what it did not see then proves nothing"


def _tolerated_text(learned: Tolerated) -> str:
    seen = f"{learned.missed} of {learned.settled} heartbeats while no failure was suspected"
    return f"{learned.shard} may lose {learned.loss:.2%} from now on without an alarm: it lost {seen}"


def _reason_text(reasons: Counter[tuple[bool, str]]) -> str:
    # Returns the most frequent reason why sessions ended. A breach of the protocol comes before any other reason. Each
    # key of `reasons` is a pair: whether the shard broke its protocol, and the reason.
    violation, reason = max(reasons, key=lambda key: (key[0], reasons[key]))
    return f"{reason} (against the protocol)" if violation else reason


def _routes_text(alarm: Alarm) -> str:
    if not alarm.routes:
        return ""
    first, more = route_text(alarm.routes[0], alarm.kind), len(alarm.routes) - 1
    return f" on {first}" + (f" and {_number(more, 'more route')}" if more else "")


def _resolved_text(changed: IncidentChanged) -> str:
    why = f" Resolved because {NOT_PLANNED}." if changed.reason == NOT_PLANNED else ""
    return f"{briefing(changed.incident).headline}.{why} [{changed.incident.id}]"


def _nodes_text(nodes: list[str]) -> str:
    return " and ".join(nodes) if len(nodes) <= 2 else f"{len(nodes)} nodes"


def _number(count: int, noun: str) -> str:
    """Return a number with its noun, such as `1 canary` or `3 canaries`."""
    if count == 1:
        return f"1 {noun}"
    return f"{count} {noun[:-1]}ies" if noun.endswith("y") else f"{count} {noun}s"
