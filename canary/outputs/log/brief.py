"""The log that `canary run` prints without `--verbose`.

It differs from the full log of `entries.py` in three ways. The restart of a node is one entry. The briefing
of an incident takes the place of its alarms. An update of an incident has only what has changed.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from math import inf

from canary.events import (
    UNKNOWN,
    Alarm,
    Attached,
    CanaryName,
    Change,
    Detached,
    Event,
    Incident,
    IncidentChanged,
    Occasion,
    Refused,
    RowState,
    Skipped,
    Tried,
    Unanswered,
)
from canary.lists import number_text
from canary.outputs.briefing import briefing
from canary.outputs.briefing.rows import BriefingRow
from canary.outputs.briefing.wordings import names_text, sentences
from canary.outputs.log.entries import TICKS, LogBuilder, LogEntry
from canary.outputs.log.folding import CountedLine
from canary.outputs.log.restarts import Interruption, Restarts
from canary.outputs.log.texts import node_text, nodes_with_build_text
from canary.outputs.news.claim import claim_of
from canary.outputs.news.differences import News, news_between
from canary.outputs.text import clock_text, same_line

REVIEW_S = 0.25
"""Pause between two looks at the events that are held. A large outage has thousands."""

SHARE_STEP = 0.05
"""A smaller change of the share gets no line."""


@dataclass
class BriefLog(LogBuilder):
    """A log with few entries, whose times never decrease.

    An entry about sessions or calls comes a few seconds after its events.
    """

    restart_s: Mapping[CanaryName, float] = field(default_factory=dict)
    """The `session_down` of each canary. One that has no session for longer is reported as absent."""
    _restarts: Restarts = field(init=False)
    _vacated: set[str] = field(default_factory=set)
    """The nodes whose restart is logged, and which no canary has used since: a load balancer has chosen
    others.
    """
    _reviewed_at: float = -inf
    _latest_at: float = -inf
    _written_wall: float = -inf

    def __post_init__(self) -> None:
        self._restarts = Restarts(self.restart_s)

    def observe(self, event: Event) -> list[LogEntry]:
        entries = self._advance(event.at)
        self._latest_at = event.at
        if self._restarts.is_waiting and event.at >= self._reviewed_at + REVIEW_S:
            self._reviewed_at = event.at
            entries += self._release(event.at)
        if not self._absorb(event):
            entries += self._entries_of(event)
        return self._in_order(entries)

    def needs(self, event: Event) -> bool:
        return super().needs(event) or (type(event) in TICKS and self._restarts.is_waiting)

    def flush(self) -> list[LogEntry]:
        return self._in_order(self._release(inf) + super().flush())

    def _in_order(self, entries: list[LogEntry]) -> list[LogEntry]:
        for index, entry in enumerate(entries):
            self._written_wall = max(self._written_wall, entry.wall)
            entries[index] = replace(entry, wall=self._written_wall)
        return entries

    # --- restarts ---

    def _absorb(self, event: Event) -> bool:
        """Take an event that gets no entry of its own now. Return False for any other."""
        sessions, restarts = self._sessions, self._restarts
        match event:
            case Detached(violation=False, bug=False) if sessions.is_connected(event.canary):
                sessions.detach(event)
                restarts.detach(event, sessions.nodes[event.canary])
            case Detached(violation=False, bug=False):
                return restarts.is_absent(event.canary)
            case Attached() if restarts.is_absent(event.canary):
                sessions.attach(event)
                restarts.attach(event)
            case Attached() if event.node in self._vacated and sessions.is_connected(event.canary):
                self._vacated.remove(event.node)
                sessions.attach(event)
                sessions.note_build(event.node, event.build)
            case Skipped() | Refused() | Unanswered():
                restarts.hold(event)
            case Tried(remedy="") if event.error:
                restarts.hold(event)
            case _:
                return isinstance(event, Alarm)
        return True

    def _release(self, due_at: float) -> list[LogEntry]:
        entries = []
        for interruption in self._restarts.take_interruptions(due_at):
            if interruption.returned:
                line = CountedLine("session", "test client", self._return_text(interruption))
                entries += self._unfolded({line: len(interruption.returned)})
            if interruption.absent:
                entries.append(self._entry(self._latest_at, "session", self._absence_text(interruption)))
        for call in self._restarts.take_calls(due_at):
            entries += self._entries_of(call)
        return entries

    def _return_text(self, interruption: Interruption) -> str:
        """Return what follows `3 canaries`, and record the builds of their nodes as logged."""
        node, sessions = interruption.node, self._sessions
        before = sessions.builds.get(node, UNKNOWN)
        for session in interruption.returned.values():
            sessions.note_build(session.node, session.build)
        nodes = {session.node for session in interruption.returned.values()}
        builds = {session.build for session in interruption.returned.values()} - {UNKNOWN}
        named = ", ".join(sorted(builds)) or UNKNOWN
        if builds and before not in (UNKNOWN, *builds):
            named += f", was {before}"
        self._vacated = ({node, *self._vacated} - nodes) & sessions.builds.keys()
        verb = "reconnected" if nodes == {node} else f"moved from {node}"
        lasted_s = interruption.until_at - interruption.since_at
        place = nodes_with_build_text(nodes, named)
        return f"{verb} to {place} in {lasted_s:.1f} s, after: {interruption.reason}"

    def _absence_text(self, interruption: Interruption) -> str:
        since = clock_text(interruption.since_at + self.wall_offset_s)
        canaries = number_text(interruption.absent, "test client")
        return f"{canaries} detached from {node_text(interruption.node)} since {since}: {interruption.reason}"

    # --- incidents ---

    def _incident_entries(self, event: IncidentChanged) -> list[LogEntry]:
        incident, logged = event.incident, self._briefed.get(event.incident.id)
        entries = super()._incident_entries(event)
        if not entries or event.change is Change.RESOLVED or event.occasion is Occasion.CARRIED:
            return entries
        if logged and incident.recovering:
            return [] if logged.recovering else entries
        brief = briefing(incident, event.at + self.wall_offset_s - incident.onset_wall)
        if logged is None or _pages_after(logged, incident):
            mark = "incident" if incident.is_ticket or incident.maintenance else "page"
            trace = self._trace_text(incident)
            text, lines = sentences(brief.text, trace), [brief.headline, *brief.lines, trace]
        elif lines := _news(logged, incident):
            mark, text = "incident", sentences(*lines)
        else:
            return []
        alert_id = self.alert_id(incident)
        entry = self._entry(event.at, mark, f"{text} [{alert_id}]")
        return [
            replace(entry, lines=tuple(same_line(line) for line in (*lines, f"Incident {alert_id}") if line))
        ]


def _pages_after(logged: Incident, incident: Incident) -> bool:
    news = news_between(claim_of(logged), claim_of(incident))
    is_released = logged.alerted_wall is None and incident.alerted_wall is not None
    return (is_released and incident.is_failing) or News.PAGES in news


def _news(logged: Incident, incident: Incident) -> list[str]:
    """Return the lines of the briefing that have changed by more than a few tests."""
    before, now = briefing(logged), briefing(incident)
    known = {row.name: row for row in before.rows}
    rows = [row for row in now.rows if _has_changed(known.get(row.name), row, row.name == now.leading)]
    # Equally good explanations for the same nodes take turns, which is no news.
    same_place = now.where if now.place.nodes and now.place.nodes == before.place.nodes else ""
    news = [f"{row.name}: {row.text}." for row in rows]
    news += [note for note in now.notes if note not in (*before.notes, same_place)]
    if (before.phase, before.leading, logged.shards) != (now.phase, now.leading, incident.shards):
        return [f"{now.headline}.", *news]
    return [f"{names_text(incident.shards)}: {news[0]}", *news[1:]] if news else []


def _has_changed(before: BriefingRow | None, now: BriefingRow, is_leading: bool) -> bool:
    if before is None or RowState.UNTESTED in (before.state, now.state):
        return now.state in (RowState.FAILING, RowState.SLOW)
    shares = [(row.failed + row.slow) / max(row.tests, 1) for row in (before, now)]
    has_moved = is_leading and abs(shares[0] - shares[1]) >= SHARE_STEP
    return has_moved or (before.state, before.code) != (now.state, now.code)
