"""Reads several journals as one, such as those of all agents of a fleet.

Each agent judges the deliveries to its own canaries, so the journals complement each other. What several
journals contain, such as a journal and its backup, counts once.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from heapq import merge
from itertools import groupby
from math import inf
from pathlib import Path

from msgspec import UNSET
from msgspec.structs import replace

from canary.events import ClockWrong, Closed, Incident, IncidentChanged, IncidentId, Route, Settled
from canary.journal.reader import Follower
from canary.journal.rows import AttemptRow, Author, ProbeRow, Transition, TransitionRow
from canary.judge.incident.across_agents import AgentIncident, MergedIncident, merge_incidents

CLOCK_ALARMS_MAX = 10_000
"""The most alarms about its clock that are read from a journal."""

VERDICTS_APART_S = 30.0
"""Two agents with right clocks end their work on one heartbeat within this time: a deadline and an audit
window.
"""


class JournalGroup:
    """The journals of several agents, read as one.

    The class has those methods of `Follower` that reports need.
    """

    def __init__(self, journals: Mapping[Path, Follower]) -> None:
        self.journals = tuple(journals.values())
        self.names = _names(journals)
        """The name of the agent that writes each journal, in the same order: the regions of its canaries."""

    @property
    def regions(self) -> tuple[str, ...]:
        """The regions of all agents."""
        return tuple(sorted({region for journal in self.journals for region in journal.regions}))

    @property
    def fleet(self) -> str:
        """The names of the journals' fleets, usually one."""
        return ", ".join(dict.fromkeys(journal.fleet for journal in self.journals))

    @property
    def trace_view(self) -> str:
        """The URL of the trace viewer, with `{trace_id}`, or empty if none is configured."""
        return next((view for journal in self.journals if (view := journal.trace_view)), "")

    def find(self, name: str) -> Closed | None:
        """Return the joined result of the heartbeat with this id or trace id, or None if there is none."""
        found: list[Closed] = []
        for journal in self.journals:
            if closed := journal.find(name):
                found.append(closed)
                name = closed.heartbeat.id  # found faster than a trace id
        return join_results(found) if found else None

    def round(self, name: str) -> list[ProbeRow]:
        """Return the results of a round of probes, as `Follower.round` does. Only one agent has made it."""
        return max((journal.round(name) for journal in self.journals), key=len)

    def attempt(self, name: str) -> AttemptRow | None:
        """Return the attempt with this id or trace id, or None if no journal contains it."""
        return next((row for journal in self.journals if (row := journal.attempt(name))), None)

    def last_failed_attempt(self) -> AttemptRow | None:
        """Return the newest attempt that failed, or None."""
        rows = [row for journal in self.journals if (row := journal.last_failed_attempt())]
        return max(rows, key=lambda row: row.attempt.at, default=None)

    def last(self, failed_only: bool = False) -> Closed | None:
        """Return the newest heartbeat's result, or with `failed_only` of the newest failed one, or None."""
        found = [closed for journal in self.journals if (closed := journal.last(failed_only))]
        newest = max(found, key=lambda closed: closed.heartbeat.due_wall, default=None)
        return newest and self.find(newest.heartbeat.id)

    def heartbeats_between(self, begin_wall: float, end_wall: float) -> Iterator[Closed]:
        """Yield the result of each heartbeat that was due between two Unix times.

        Each comes once, with the receivers of all agents.
        """
        # The first journal with a heartbeat yields it, so memory does not grow with their number.
        for number, journal in enumerate(self.journals):
            earlier, later = self.journals[:number], self.journals[number + 1 :]
            for closed in journal.heartbeats_between(begin_wall, end_wall):
                name = closed.heartbeat.id
                if not any(other.has(name, begin_wall, end_wall) for other in earlier):
                    others = [found for other in later if (found := other.find(name))]
                    yield join_results([closed, *others])

    def transitions_before(self, end_wall: float, begin_wall: float = -inf) -> Iterator[TransitionRow]:
        """Yield the transitions of all journals, as `Follower.transitions_before` selects them.

        Each has the name of its agent. Those about an incident have the id of the merged incident.
        """
        streams = [self._transitions(number, end_wall, begin_wall) for number in range(len(self.journals))]
        for _, rows in groupby(merge(*streams, key=_wall), key=_wall):
            known: list[Transition] = []
            for row in rows:
                if row.event not in known:  # a backup has the same events
                    known.append(row.event)
                    yield row

    def _transitions(self, number: int, end_wall: float, begin_wall: float) -> Iterator[TransitionRow]:
        name = self.names[number]
        for row in self.journals[number].transitions_before(end_wall, begin_wall):
            event = row.event
            if isinstance(event, IncidentChanged):
                merged = self._ids.get((name, event.incident.id), event.incident.id)
                event = replace(event, incident=replace(event.incident, id=merged))
            yield TransitionRow(row.position, row.wall, event, name)

    def incidents(self, open_only: bool = False, since_wall: float | None = None) -> list[Incident]:
        """Return the incidents, oldest first. Records of several agents about the same failure are merged.

        With `open_only`, only incidents that are not over for every agent are returned. With `since_wall`,
        incidents that ended before this Unix time are left out.
        """
        ends_after = since_wall if since_wall is not None else 0.0
        return [
            one.incident
            for one in self._merged
            if (end := one.incident.resolved_wall) is None or (not open_only and end >= ends_after)
        ]

    def incident_id(self, name: IncidentId) -> IncidentId:
        """Return the id of the merged incident that contains one agent's incident `name`.

        The result is `name` itself if that is the id of a merged incident, or if there is no such incident.
        """
        if any(one.incident.id == name for one in self._merged):
            return name
        return next((merged for (_, own), merged in self._ids.items() if own == name), name)

    def seen_by(self, incident: IncidentId) -> tuple[AgentIncident, ...]:
        """Return what each agent has recorded about an incident, by the id that `incidents` returns."""
        return next((one.seen_by for one in self._merged if one.incident.id == incident), ())

    @cached_property
    def _merged(self) -> list[MergedIncident]:
        clocks = [_Clock(journal) for journal in self.journals]
        return merge_incidents(
            AgentIncident(name, clock.corrected(incident, clocks[:number]))
            for number, (name, clock) in enumerate(zip(self.names, clocks, strict=True))
            for incident in clock.journal.incidents()
        )

    @cached_property
    def _ids(self) -> dict[tuple[str, IncidentId], IncidentId]:
        # The agent and the id that it gave to an incident -> the id of the merged incident.
        return {
            (record.agent, record.incident.id): one.incident.id
            for one in self._merged
            for record in one.seen_by
        }

    def dropped(self) -> dict[str, int]:
        """Return how many rows were deleted, skipped or never written, by cause.

        `Follower.dropped` explains the causes.
        """
        lost: dict[str, Counter[str]] = {}
        for name, journal in zip(self.names, self.journals, strict=True):
            # The union has the larger number of each cause, because a journal and its backup have lost the
            # same rows.
            lost[name] = lost.get(name, Counter()) | Counter(journal.dropped())
        total: Counter[str] = Counter()
        for one in lost.values():
            total.update(one)
        return dict(total)


JournalRecords = Follower | JournalGroup
"""What reports read: the journal of one agent, or those of several agents as one."""


class _Clock:
    """The wall clock of one journal.

    Incidents that a wrong clock has dated must be moved to meet those of other agents.
    """

    def __init__(self, journal: Follower) -> None:
        self.journal = journal
        rows = journal.transitions_after(0, CLOCK_ALARMS_MAX, [ClockWrong])
        self._alarms = [row.event for row in rows if isinstance(row.event, ClockWrong)]

    def corrected(self, incident: Incident, others: Sequence[_Clock]) -> Incident:
        """Return an incident of this journal on the right time, by the alarms about its clock.

        Such an alarm comes only after `void_alarm`. Without any, the time is that of the first of `others`
        that has judged one of the incident's heartbeats too.
        """
        ended_wall = inf if incident.resolved_wall is None else incident.resolved_wall
        ahead_s = self._ahead_s(ended_wall) if self._alarms else self._ahead_of_others_s(incident, others)
        return incident.shifted(-ahead_s) if ahead_s else incident

    def _ahead_of_others_s(self, incident: Incident, others: Sequence[_Clock]) -> float:
        """Return how far this clock is ahead of the first without alarms that has judged the last example."""
        if not incident.examples:
            return 0.0
        example = incident.examples[-1]
        for clock in others:
            if clock._alarms:
                continue
            if (own := self.journal.find(example)) and (theirs := clock.journal.find(example)):
                ahead_s = own.at - theirs.at
                return ahead_s if abs(ahead_s) > VERDICTS_APART_S else 0.0
        return 0.0

    def _ahead_s(self, wall: float) -> float:
        """Return how far the clock was ahead at this time, by its alarms."""
        # An alarm that ends with a correction of the clock has moved the incidents that were open then.
        before = [alarm for alarm in self._alarms if (alarm.at if alarm.over else alarm.since_at) <= wall]
        return before[-1].ahead_s if before and not before[-1].over else 0.0


def _names(journals: Mapping[Path, Follower]) -> tuple[str, ...]:
    """Return a name for each agent: its regions, with its host name if another agent has the same regions.

    If the host is the same too, its `service.instance.id` stands for the host.
    """
    regions = [", ".join(journal.regions) or path.name for path, journal in journals.items()]
    authors = [journal.author for journal in journals.values()]
    hosts = [author.instance_id if _shares_host(author, authors) else author.agent for author in authors]
    known = set(zip(regions, hosts, strict=True))
    return tuple(
        f"{name} on {host}" if sum(name == other for other, _ in known) > 1 else name
        for name, host in zip(regions, hosts, strict=True)
    )


def _shares_host(author: Author, authors: Sequence[Author]) -> bool:
    instances = {other.instance_id for other in authors if other.agent == author.agent} - {""}
    return bool(author.instance_id) and len(instances) > 1


def _wall(row: TransitionRow) -> float:
    return row.wall


def join_results(results: Sequence[Closed]) -> Closed:
    """Join the results that several agents have recorded for one heartbeat, each for its own receivers.

    Each route counts once. Only the agent that sent the heartbeat has the shard's answer.
    """
    if len(results) == 1:
        return results[0]
    own = max(results, key=lambda closed: (not closed.remote, closed.at))
    settled: dict[Route, Settled] = {}
    for one in sorted((one for closed in results for one in closed.settled), key=lambda one: one.at):
        settled[one.route] = one  # a later verdict replaces an earlier one
    looks = sorted((look for closed in results for look in closed.looks), key=lambda look: look.at)
    errors = [closed.latency_error_s for closed in results]
    return replace(
        own,
        looks=tuple(dict.fromkeys(looks)),
        settled=tuple(settled.values()),
        at=max(closed.at for closed in results),
        leaks=tuple(dict.fromkeys(canary for closed in results for canary in closed.leaks)),
        slower_at=tuple(name for closed in results for name in closed.slower_at or ()) or own.slower_at,
        round_trip_s=UNSET,  # each agent has another
        latency_error_s=None if None in errors else max(error for error in errors if error is not None),
    )
