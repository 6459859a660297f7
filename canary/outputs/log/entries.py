"""Selects the events that a person needs, and turns them into log entries.

These are sessions, refusals, unusual deliveries, alarms, incidents, and faults of this agent itself.
`lines.py` prints the entries; the live screen and the timeline of a report show them too.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from math import inf
from operator import attrgetter

from canary.events import (
    ORACLE_TEXTS,
    UNKNOWN,
    Acked,
    Alarm,
    Alive,
    Aspect,
    Attached,
    Attempted,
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
    Excuse,
    FailedElsewhere,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Looked,
    MaintenanceChanged,
    Measured,
    Occasion,
    Outcome,
    PathMeasured,
    Probed,
    ProbeFact,
    ProbesDue,
    Received,
    Refused,
    RenewalDue,
    Resumed,
    SearchDue,
    Sent,
    SentElsewhere,
    Settled,
    Skipped,
    SlowArrival,
    Stalled,
    Tolerated,
    Trial,
    Tried,
    Unanswered,
    trace_url,
)
from canary.lists import number_text
from canary.outputs.briefing import briefing, briefing_gist
from canary.outputs.functions import switched_off_text
from canary.outputs.log import texts
from canary.outputs.log.folding import CountedLine, Fold, Folding
from canary.outputs.log.sessions import KnownSessions
from canary.outputs.news.claim import claim_of
from canary.outputs.news.differences import News, news_between
from canary.outputs.text import (
    clock_text,
    incident_label,
    one_line,
)

GROUPED_S = 1.0
"""Equal events within this many seconds become one entry with their number."""
SAME_REMEDY_S = 3600.0
"""An error in the configuration is logged again if it returns after this time."""

UNJUDGED_S = 120.0
"""A function whose probes have no result for this long is logged.

Single probes have none whenever a session ends.
"""

SAME_TROUBLE_S = 10.0
"""A fault of this agent that recurs within this many seconds is not reported again."""
GROUPS_MAX = 20
"""The most groups of equal events within GROUPED_S. Further events are counted together, so that a flood of
different errors stays readable.
"""

TICKS = frozenset[type[Event]]({Sent, Discovered, Closed})
"""Events that are not logged, and of which every heartbeat has one.

They show the log that time has passed.
"""

UNLOGGED = frozenset(
    {
        Sent,
        SentElsewhere,
        FailedElsewhere,
        Received,
        Alive,
        Outcome,
        SlowArrival,
        Closed,
        Discovered,
        Looked,
        Measured,
        AuditDue,
        SearchDue,
        RenewalDue,
        ProbesDue,
        Delayed,
        PathMeasured,
        Resumed,
        Attempted,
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
    """The kind of entry: session, send, agent, blind, clock, planned, odd, learned, ok, suspect, page,
    incident, recovery, resolved or rehearse."""
    text: str
    lines: tuple[str, ...] = ()
    """The same as several lines, for a terminal. Empty if `text` has no parts."""


@dataclass(slots=True)
class LogBuilder:
    """Converts the important events to entries of a log for people to read.

    Equal events within `GROUPED_S` become a single entry with their number. Further repetitions are folded
    into one entry a minute. Pass each event to `observe`, and call `flush` after the last one. Both return
    new entries.
    """

    wall_offset_s: float
    trace_view: str = ""
    """URL of a trace's page, with `{trace_id}` in it."""
    trace_command: str = ""
    """The command that shows a trace if there is no URL. The id of a heartbeat follows it."""
    has_collector: Callable[[], bool] = lambda: True
    """Returns whether the collector accepts traces at present.

    While it does not, the log contains no URLs of traces.
    """
    alert_id: Callable[[Incident], IncidentId] = field(default=attrgetter("id"), kw_only=True)
    """Returns the id that the alert of an incident shows, which a peer may have given it."""
    _group_began_at: float = 0.0
    """The time of the first event that waits in `_groups`, `_attached` or `_detached`."""
    _groups: Counter[CountedLine] = field(default_factory=Counter)
    """How often each entry occurred, by its mark, noun and text."""
    _attached: Counter[tuple[str, str]] = field(default_factory=Counter)
    """New sessions by node and build."""
    _detached: dict[str, dict[CanaryName, tuple[bool, str]]] = field(default_factory=dict)
    """By node and canary: whether the shard broke its protocol, and the reason.

    A canary may fail several times in a second.
    """
    _sessions: KnownSessions = field(default_factory=KnownSessions)
    _folding: Folding = field(default_factory=Folding)
    _briefed: dict[IncidentId, Incident] = field(default_factory=dict)
    """Each open incident as it was last logged."""
    _logged_ids: dict[IncidentId, IncidentId] = field(default_factory=dict, init=False)
    """The id under which each open incident was last logged, by its own id."""
    _troubles: dict[str, float] = field(default_factory=dict)
    """Recent reasons why this agent could not observe, each with the time until which it is not reported
    again.
    """
    _unjudged_since: dict[tuple[str, str], float] = field(default_factory=dict)
    """By shard and function, since when no probe was judged."""

    def observe(self, event: Event) -> list[LogEntry]:
        """Process one event, and return the log entries that are ready to be written.

        The list is often empty. Equal events are counted for a second before they are returned as a single
        entry.
        """
        return self._advance(event.at) + self._entries_of(event)

    def _advance(self, now: float) -> list[LogEntry]:
        entries: list[LogEntry] = []
        if self._waiting() and now >= self._group_began_at + GROUPED_S:
            entries = self._end_group()
        if now >= self._folding.due_at:
            entries += self._fold_entries(now, self._folding.take(now))
        if not self._waiting():
            self._group_began_at = now
        return entries

    def _entries_of(self, event: Event) -> list[LogEntry]:
        entries: list[LogEntry] = []
        if _is_ordinary(event):
            return entries
        match event:
            case Attached():
                if self._sessions.attach(event):
                    self._attached[event.node, event.build] += 1
            case Detached():
                node = self._sessions.nodes.get(event.canary, UNKNOWN)
                self._sessions.detach(event)
                endings = self._detached.setdefault(node, {})
                if event.violation or event.canary not in endings:
                    endings[event.canary] = event.violation, event.reason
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
                text = f"{kind.value} to {event.route.receiver}, a non-member"
                self._add_to_group("odd", "heartbeat", text)
            case Tried(remedy=remedy) if remedy:
                if self._is_new_trouble(remedy, event.at, SAME_REMEDY_S):
                    entries.append(self._entry(event.at, "agent", texts.forbidden_read_text(event)))
            case Tried():
                self._add_failed_call(event)
            case Probed():
                entries += self._probe_entries(event)
            case Stalled():
                if self._is_new_trouble(event.reason, event.at, SAME_TROUBLE_S):
                    entries.append(self._entry(event.at, "agent", texts.stalled_text(event)))
            case Blind():
                entries.append(self._entry(event.at, "blind", texts.blind_text(event, self.wall_offset_s)))
            case MaintenanceChanged():
                entries.append(self._entry(event.at, "planned", texts.maintenance_change_text(event)))
            case ClockWrong():
                entries.append(
                    self._entry(event.at, "clock", texts.wrong_clock_text(event, self.wall_offset_s))
                )
            case Alarm():
                mark = "incident" if event.is_ticket else event.tier.value
                entries.append(self._entry(event.at, mark, texts.alarm_text(event, self.wall_offset_s)))
            case Tolerated():
                entries.append(self._entry(event.at, "learned", texts.tolerated_text(event)))
            case IncidentChanged():
                entries += self._id_entries(event) + self._incident_entries(event)
        return entries

    def needs(self, event: Event) -> bool:
        """Return True if `observe` must get this event.

        Most events are not logged. While entries wait to be combined, some of these show that the second is
        over.
        """
        if not _is_ordinary(event):
            return True
        return type(event) in TICKS and (self._waiting() or event.at >= self._folding.due_at)

    def flush(self) -> list[LogEntry]:
        """Return the remaining log entries. Call this method after the last event.

        Until then, `observe` holds back the entries of the last second, so that equal ones can be combined.
        """
        return self._end_group() + self._fold_entries(self._group_began_at, self._folding.take(inf))

    def _end_group(self) -> list[LogEntry]:
        try:
            return self._group_entries()
        finally:  # otherwise a bug would recur with each later event
            self._groups.clear()
            self._attached.clear()
            self._detached.clear()

    def _group_entries(self) -> list[LogEntry]:
        losses = {}
        for node, endings in self._detached.items():
            reasons = Counter(endings.values())
            text = f"detached from {texts.node_text(node)}: {texts.loss_reason_text(reasons)}"
            losses[CountedLine("session", "test client", text, lost_node=node)] = reasons.total()
        entries = self._unfolded(losses)
        # The last line about a node must show whether it has sessions. So a new session ends the folding of
        # lost ones.
        attached_nodes = {node for node, _ in self._attached}
        entries += self._fold_entries(self._group_began_at, self._folding.end_losses(attached_nodes))
        for text in self._attached_texts():
            entries.append(self._entry(self._group_began_at, "session", text))
        return entries + self._unfolded(self._groups)

    def _unfolded(self, counts: Mapping[CountedLine, int]) -> list[LogEntry]:
        """Return an entry for each line that is new. The others are counted as repetitions."""
        entries = []
        for line, count in counts.items():
            if self._folding.is_new(line, count, self._group_began_at):
                text = f"{number_text(count, line.noun)} {line.text}"
                entries.append(self._entry(self._group_began_at, line.mark, text))
        return entries

    def _fold_entries(self, now: float, folds: list[Fold]) -> list[LogEntry]:
        entries = []
        for fold in folds:
            mark, noun, text, _ = fold.line
            times = "once more" if fold.count == 1 else f"{fold.count} more times"
            until = clock_text(fold.last_at + self.wall_offset_s)
            entries.append(self._entry(now, mark, f"{times} until {until}: {noun} {text}"))
        return entries

    def _waiting(self) -> bool:
        return bool(self._groups or self._attached or self._detached)

    def _entry(self, at: float, mark: str, text: str) -> LogEntry:
        return LogEntry(at + self.wall_offset_s, mark, one_line(text))

    def _add_to_group(self, mark: str, noun: str, text: str) -> None:
        line = CountedLine(mark, noun, text)
        if line not in self._groups and len(self._groups) >= GROUPS_MAX:
            line = CountedLine(mark, noun, "of other kinds")
        self._groups[line] += 1

    def _add_failed_call(self, call: Tried) -> None:
        where = texts.node_text(call.node)
        if call.oracle is None:
            self._add_to_group("session", "new session", f"failed on {where}: {call.error}")
        else:
            self._add_to_group(
                "odd", "read", f"of {ORACLE_TEXTS[call.oracle]} failed on {where}: {call.error}"
            )

    def _probe_entries(self, probe: Probed) -> list[LogEntry]:
        if any(observation.is_judged for observation in probe.observations):
            self._unjudged_since.pop((probe.shard, probe.function), None)
            if probe.has_failed:
                self._add_to_group("odd", "probe", texts.failed_probe_text(probe))
            return []
        name = f"{probe.shard}: {probe.function}"
        text = self._untested_text(probe, name)
        if text and self._is_new_trouble(name, probe.at, SAME_REMEDY_S):
            return [self._entry(probe.at, "agent", text)]
        return []

    def _untested_text(self, probe: Probed, name: str) -> str:
        """Return why a probe was not judged, or an empty text if that is not worth an entry."""
        first = next(iter(probe.observations), None)
        reason = first.reason if first else ""
        if probe.remedy:
            switched_off = switched_off_text(name, reason, probe.remedy)
            return f"configuration error: {switched_off}, or remove it from `functions`"
        since_at = self._unjudged_since.setdefault((probe.shard, probe.function), probe.at)
        if probe.at < since_at + UNJUDGED_S:
            return ""
        if first and first.cause is Excuse.TEXT_FAILS:
            return ""  # the entries about text messages explain it
        return f"{name} cannot be tested: {reason}"

    def _attached_texts(self) -> list[str]:
        """Return a text for the new sessions on each build, and record these builds as logged."""
        sessions_by_build = defaultdict[str, Counter[str]](Counter)
        for (node, build), count in self._attached.items():
            previous = self._sessions.builds.get(node, UNKNOWN)
            self._sessions.note_build(node, build)
            is_change = build != previous and UNKNOWN not in (build, previous)
            sessions_by_build[f"{build}, was {previous}" if is_change else build][node] += count
        return [
            f"{number_text(by_node.total(), 'test client')} attached to "
            f"{texts.nodes_with_build_text(by_node, build_text)}"
            for build_text, by_node in sessions_by_build.items()
        ]

    def _is_new_trouble(self, reason: str, at: float, same_s: float) -> bool:
        # A reason that was seen during the last `same_s` seconds is not reported again: a lasting fault
        # repeats its event.
        self._troubles = {why: until_at for why, until_at in self._troubles.items() if at < until_at}
        is_new = reason not in self._troubles
        self._troubles[reason] = at + same_s
        return is_new

    def _trace_text(self, incident: Incident) -> str:
        if not incident.examples or not (self.trace_view or self.trace_command):
            return ""
        url = trace_url(self.trace_view, incident.examples[0]) if self.has_collector() else ""
        return f"trace {url}" if url else f"its trace: {self.trace_command} {incident.examples[0]}"

    def _id_entries(self, event: IncidentChanged) -> list[LogEntry]:
        """Return an entry if the id has changed. An incident is logged before any agent sends its alert."""
        own, shown = event.incident.id, self.alert_id(event.incident)
        logged = self._logged_ids.pop(own, shown)
        if event.change is not Change.RESOLVED:
            self._logged_ids[own] = shown
        if logged == shown:
            return []
        return [self._entry(event.at, "agent", f"the alert about incident {logged} has the id {shown}")]

    def _incident_entries(self, event: IncidentChanged) -> list[LogEntry]:
        incident = event.incident
        if event.change is Change.RESOLVED:
            self._briefed.pop(incident.id, None)
            mark = "incident" if incident.unobserved else "resolved"
            return [self._entry(event.at, mark, f"{texts.resolved_text(event)} [{self.alert_id(incident)}]")]
        shown_s = event.at + self.wall_offset_s - incident.onset_wall
        logged = self._briefed.get(incident.id)
        is_same = logged is not None and briefing_gist(logged) == briefing_gist(incident)

        mark = "incident"
        text = _incident_text(incident, shown_s)
        if event.occasion is Occasion.CARRIED:
            text = f"from an earlier run, not yet tested again: {text}"
        elif event.change is Change.OPENED:
            text = "; ".join(filter(None, (text, self._trace_text(incident))))
        elif incident.recovering and not is_same:
            mark, text = "recovery", f"{briefing(incident, shown_s).headline}."
        elif logged and is_same and News.WORSE not in news_between(claim_of(logged), claim_of(incident)):
            return []
        else:
            text = f"now {text}"
        self._briefed[incident.id] = incident
        return [self._entry(event.at, mark, f"{text} [{self.alert_id(incident)}]")]


def _incident_text(incident: Incident, shown_s: float) -> str:
    return f"{briefing(incident, shown_s).text} Kind: {incident_label(incident)}"


def _is_ordinary(event: Event) -> bool:
    # True for nearly all events. Trying all cases of `LogBuilder.observe` for them would cost half as much as
    # judging the heartbeats.
    if isinstance(event, Settled):
        return not event.flags
    if isinstance(event, Trial):
        return event.failed is None
    if isinstance(event, Acked):
        return not event.remark
    if isinstance(event, Tried):
        return not event.error
    return type(event) in UNLOGGED
