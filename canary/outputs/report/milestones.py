"""Lists the milestones of an incident: deploys, its begin, the alerts, what people did, and its end.

Each is one line of the timeline in the report and in the post-mortem. No line has a count of failures, which
is in the briefing alone.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby, pairwise
from math import inf
from operator import attrgetter
from typing import assert_never

from canary.events import (
    UNKNOWN,
    Blind,
    Deploy,
    FailingDelivery,
    FailingFunction,
    FailingUsers,
    Incident,
    IncidentChanged,
    MaintenanceChanged,
    MaintenanceWindow,
    NodeCoverage,
    Occasion,
    RestartingNodes,
    RoomPeople,
)
from canary.events.acknowledgements import Acknowledgement
from canary.journal import Transition
from canary.lists import short_list_text
from canary.outputs.log.entries import LogEntry
from canary.outputs.report.own_shards import Transitions
from canary.outputs.report.subjects import is_slowdown
from canary.outputs.report.timeline import TimelineLane
from canary.outputs.text import NOT_CONFIGURED, duration_text, shards_text, time_text

OF_ONE_MARK_MAX = 10
"""The most milestones with one mark. Of more, the first and the last half are kept."""

NODES_NAMED = 3


class Milestones:
    """Collects the milestones of an incident. Exhaust `observing`, and then call `entries`."""

    def __init__(self, incident: Incident) -> None:
        self._incident = incident
        self._end_wall = incident.resolved_wall or inf
        self._repeated_pages: dict[int, float] = {}
        """When each escalation was first reported. Several agents may report it."""
        self._windows: dict[tuple[str, float], tuple[MaintenanceWindow, float | None]] = {}
        """The maintenance windows by id and begin, each with the time at which it was over."""
        self._blind: dict[tuple[str, float], Blind] = {}
        self._is_unplanned = False

    def observing(self, transitions: Transitions) -> Transitions:
        """Yield the transitions of the incident's shards, and record the milestones among them."""
        for event, agent in transitions:
            self._observe(event, agent)
            yield event, agent

    def _observe(self, event: Transition, agent: str) -> None:
        match event:
            case IncidentChanged(incident=changed) if changed.id == self._incident.id:
                if changed.escalations:
                    self._repeated_pages.setdefault(changed.escalations, event.at)
                self._is_unplanned = event.occasion is Occasion.UNPLANNED
            case MaintenanceChanged(window=window):
                end_wall = min(event.at, window.end_wall) if event.over else None
                self._windows[window.id, window.begin_wall] = window, end_wall
            case Blind():
                self._blind[agent, event.since_at] = event

    def entries(
        self, nodes: Sequence[TimelineLane], acknowledgements: Iterable[Acknowledgement]
    ) -> tuple[LogEntry, ...]:
        """Return the milestones, oldest first. `nodes` are the lanes with the builds."""
        by_mark = (
            self._deploys(nodes),
            self._course(),
            self._alerts(),
            map(self._acknowledged, sorted(acknowledgements, key=attrgetter("at_wall"))),
            self._maintenance(),
            self._blindness(),
        )
        entries = [entry for found in by_mark for entry in _first_and_last(list(found))]
        return tuple(sorted(entries, key=attrgetter("wall")))

    def _time_text(self, wall: float) -> str:
        return time_text(wall, wall - self._incident.onset_wall)

    def _deploys(self, nodes: Sequence[TimelineLane]) -> Iterator[LogEntry]:
        """Yield one entry for each rollout. The incident also has deploys from before the lanes begin."""
        deploys = list(self._incident.deploys)
        known = {(deploy.node, deploy.build) for deploy in deploys}
        for lane in nodes:
            for before, after in pairwise(lane.segments):
                is_change = before.text != after.text and UNKNOWN not in (before.text, after.text)
                if is_change and (lane.name, after.text) in known:
                    known.remove((lane.name, after.text))
                elif is_change and after.begin_wall <= self._end_wall:
                    deploys.append(Deploy("", lane.name, after.text, before.text, after.begin_wall))
        deploys.sort(key=attrgetter("wall"))
        # Behind a load balancer, a canary may return to a node long after its deploy.
        verb = "was first seen with" if self._incident.topology.is_balanced else "got"
        for (build, was), rollout in groupby(deploys, attrgetter("build", "was")):
            first, *later = rollout
            text = f"{first.node} {verb} build {build}, in place of {was}"
            if later:
                names = short_list_text([deploy.node for deploy in later], NODES_NAMED)
                text += f"; then {names}, until {self._time_text(later[-1].wall)}"
            yield LogEntry(first.wall, "deploy", text)

    def _course(self) -> Iterator[LogEntry]:
        incident = self._incident
        begin, end = _begin_and_end(incident)
        yield LogEntry(incident.onset_wall, "begin", begin)
        if incident.ended_wall is not None:
            yield LogEntry(incident.ended_wall, "end", end)
        if incident.resolved_wall is None:
            return
        if self._is_unplanned:
            mark, text = "closed", f"canary closed the incident, because {NOT_CONFIGURED}"
        elif incident.closed_in_doubt:
            mark, text = "closed", "canary closed the incident, although no test has shown a repair"
        else:
            mark, text = "resolved", "canary resolved the incident"
        yield LogEntry(incident.resolved_wall, mark, text)

    def _alerts(self) -> Iterator[LogEntry]:
        incident = self._incident
        if (wall := incident.alerted_wall) is not None:
            mark, action = ("ticket", "opened a ticket") if incident.is_ticket else ("page", "paged")
            after = duration_text(int(wall) - int(incident.onset_wall))  # as the two times are shown
            yield LogEntry(wall, mark, f"canary {action}, {after} after the begin")
        for wall in self._repeated_pages.values():
            yield LogEntry(wall, "worse", "the failure got much worse")

    def _acknowledged(self, acknowledgement: Acknowledgement) -> LogEntry:
        text = f"{acknowledgement.by or 'an operator'} acknowledged the incident"
        return LogEntry(acknowledgement.at_wall, "ack", _with_reason(text, acknowledgement.note))

    def _maintenance(self) -> Iterator[LogEntry]:
        for window, over_wall in self._windows.values():
            end_wall = window.end_wall if over_wall is None else over_wall
            if window.begin_wall <= self._end_wall and end_wall >= self._incident.onset_wall:
                text = f"maintenance of {shards_text(window)} held alerts until {self._time_text(end_wall)}"
                yield LogEntry(window.begin_wall, "planned", _with_reason(text, window.why))

    def _blindness(self) -> Iterator[LogEntry]:
        for (agent, since_wall), blind in self._blind.items():
            if since_wall <= self._end_wall and not (blind.over and blind.at < self._incident.onset_wall):
                who = f"the agent in {agent}" if agent else "canary"
                until = f" until {self._time_text(blind.at)}" if blind.over else ""
                yield LogEntry(since_wall, "blind", f"{who} could not judge the chat{until}: {blind.reason}")


def _with_reason(text: str, reason: str) -> str:
    return f"{text}: {reason}" if reason else text


def _first_and_last(entries: list[LogEntry]) -> list[LogEntry]:
    if len(entries) <= OF_ONE_MARK_MAX + 1:
        return entries
    half = OF_ONE_MARK_MAX // 2
    first_omitted = entries[half]
    note = f"{len(entries) - 2 * half} more of this kind are left out"
    return [*entries[:half], LogEntry(first_omitted.wall, first_omitted.mark, note), *entries[-half:]]


def _begin_and_end(incident: Incident) -> tuple[str, str]:
    match subject := incident.subject:
        case NodeCoverage():
            return "too few nodes were reached", "too few nodes were reached for the last time"
        case RoomPeople():
            return "people were found in a room", "canary stopped reporting them"
        case RestartingNodes():
            return "a node restarted for the first time", "a node restarted for the last time"
        case FailingDelivery() | FailingFunction() | FailingUsers():
            result = "slow" if is_slowdown(incident) else "failed"
            return f"the first {result} test", f"the last {result} test"
        case _:
            assert_never(subject)
