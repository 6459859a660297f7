"""The records of what fails in a chat. All times in them are Unix times.

A judge reports a `FailureRecord`. The judge groups those with one cause into an `Incident`, which is stored
and sent to people. If it has grouped several, the incident lists each as a `FunctionPart`.
"""

from typing import Any, Self

from msgspec import Struct
from msgspec.structs import replace

from canary.events.alarms import (
    APART_S,
    Change,
    Episode,
    Outage,
    Rate,
    Recovering,
    Scope,
    Topology,
    Unobserved,
    severity_of,
)
from canary.events.errors import ErrorCode
from canary.events.heartbeats import HeartbeatId, IncidentId, Route, Word
from canary.events.paths import PathEvidence
from canary.events.patterns import Pattern
from canary.events.places import Deploy, FailingUsers, NodeCoverage, NodeRollout, RoomPeople
from canary.events.results import ShardResults
from canary.events.subjects import FailingDelivery, FailingFunction, RestartingNodes, Subject
from canary.events.verdicts import Kind


def present_since_wall(kind: Kind, episodes: tuple[Episode, ...], onset_wall: float) -> float:
    """Return when the present episode of this kind began, if that was clearly after the onset."""
    begins = [one.begin_wall for one in episodes if one.is_present and one.kind is kind]
    begin_wall = min(begins, default=onset_wall)
    return begin_wall if len(episodes) > 1 and begin_wall > onset_wall + APART_S else onset_wall


class FailureRecord(Struct, frozen=True, gc=False):
    """One failure of text messages, or of a chat function such as editing: what fails, where and when.

    While the failure lasts, the fields describe what fails at present. After its end, they sum up everything
    that failed. All times are Unix times.

    A failure can affect several shards, and its record survives a restart of the agent.
    """

    id: IncidentId
    kind: Kind
    """The most severe kind that paged.

    A kind that was brief compared with another one is only listed in `also`.
    """
    shards: tuple[str, ...]
    scope: Scope
    earlier: tuple[Scope, ...]
    """The scopes reported before this one, oldest first. During a rollout there is one for each stage."""
    onset_wall: float
    """When the failure began."""
    opened_wall: float
    """When canary opened the incident."""
    resolved_wall: float | None
    """When canary resolved the incident. None while it is open."""
    stored: Rate
    """Of the missing heartbeats that were looked up, how many were *not* in the store."""
    replayed: Rate
    """Of the missing heartbeats that were looked up, how many were *not* in the replay."""
    routes: tuple[Route, ...]
    """The routes inside the scope on which a heartbeat has failed since the onset."""
    examples: tuple[HeartbeatId, ...]
    """The ids of some failed tests, for `canary trace`."""
    also: tuple[Kind, ...] = ()
    """The other kinds that paged."""
    reason: str = ""
    """The most frequent error text of the shard or of the connection to it. Empty if there was none."""
    counted_wall: float = 0.0
    """The time up to which the rates of scope and lookups are counted. 0 before the first count."""
    deliveries: Rate = Rate(0, 0)
    """The mean share of failed deliveries on its shards, from the onset to the last failure.

    It is weighted by time, and its total is the number of deliveries that the agent has counted.
    Those that its failed sends or lost sessions have prevented count as failed.
    While sends fail or nodes are down, only the agent's own senders count. An agent without any states no
    share once it has lost sessions: the total is then 0.
    For a function that is probed, these are the results of its probes.
    """
    unfound: int = 0
    """Missing heartbeats that the store has not returned so far, and that are still looked up.

    They are not counted in `stored`.
    """
    deploys: tuple[Deploy, ...] = ()
    """The deploys on its shards that may have caused it, oldest first."""
    outages: tuple[Outage, ...] = ()
    """The nodes that are down. Once the failure has stopped, the most that were down together."""
    function: str = "text"
    """The function of the chat that fails: `text`, or the name of one that is probed."""
    is_ticket: bool = False
    """True if all its functions only make a ticket, and wake no one."""
    topology: Topology = Topology()
    """The architecture of the failing shards, if they all have the same."""
    stranded: int = 0
    """Missing heartbeats that were stored on their sender's server, and not on their receiver's.

    `stored` counts them as found.
    """
    current: Rate = Rate(0, 0)
    """As `deliveries`, for the last rounds: the share that fails now.

    Its total is 0 unless the state is failing and it is known.
    """
    worst: Rate = Rate(0, 0)
    """As `deliveries`, for the worst stretch between two changes of the share. It is at least `current` and
    `deliveries`. Its total is 0 if it was not measured."""
    last_failure_wall: float | None = None
    """When the last failure so far was due. None until the judge has first evaluated it. An old record that
    lacks this time gets `resolved_wall`, or else `counted_wall`."""
    recovering: Recovering | None = None
    """Set while it is open and the failure has stopped. A relapse and the resolution set it to None."""
    escalations: int = 0
    """How often it has paged again, because users suffered far more."""
    late_s: float | None = None
    """For the kind `late` of a function: the usual time from the call to its result. For `unreadable` text:
    the time that reads take, if they do succeed. None if it is not known.
    """
    is_rate_limited: bool = False
    """For the kind `rejected` of a function: the chat answers with its rate limit, although canary keeps to
    the documented one.
    """
    cleared_builds: tuple[str, ...] = ()
    """The suspected builds that no node of its shards runs any more, although it has gone on failing."""
    withdrawn_builds: tuple[str, ...] = ()
    """The other suspected builds that no node of its shards runs any more.

    No test has yet shown that it fails without them.
    """
    users: FailingUsers | None = None
    """Set if the failure affects certain test accounts, whichever node they use."""
    episodes: tuple[Episode, ...] = ()
    """What has failed, in the order of time. Many episodes of one kind are joined across their shortest
    pauses."""
    restarting: tuple[str, ...] = ()
    """The nodes that keep dropping out and returning; `unknown` for one without a name. Such an incident is a
    ticket, and has no scope."""
    left_nodes: tuple[str, ...] = ()
    """Once the failure has stopped: the failing nodes that DNS no longer lists, and that are no longer
    tested."""
    has_paused: bool = False
    """True if no test fails any more, but canary cannot report a recovery yet: it has made too few tests
    where the failure was, or other tests may be failing."""
    unreached_nodes: tuple[str, ...] = ()
    """Its nodes that are no longer tested, because a load balancer has moved the test clients."""
    spans_runs: bool = False
    """True if a scheduled run has continued it. Nothing was tested between the runs."""
    pattern: Pattern | None = None
    """Behind a load balancer: which connections have its leading kind of failure, if a pattern fits."""
    coverage: NodeCoverage | None = None
    """Set in the ticket for too few nodes behind a load balancer. No test has failed, whatever `kind` is."""
    unobserved: Unobserved | None = None
    """Set if it is paused or resolved although the failure may go on for users."""
    path: PathEvidence | None = None
    """What is known about the network between the agent and the chat. None if that shows nothing."""
    trace_region: str = ""
    """The region whose service, such as `canary-us-east` in Jaeger, has the failed traces. Empty if none are
    exported."""
    compared: tuple[HeartbeatId, ...] = ()
    """A failed heartbeat and a healthy one of the same sender, whose traces are both exported. Or empty."""
    by_shard: tuple[FailureRecord, ...] = ()
    """The failures of each shard, judged as if it were alone. Empty unless a destination has `shards`."""
    may_be_older: bool = False
    """True if it may have begun before its onset: its nodes were not tested then, or the agent stalled."""
    may_have_ended_later: bool = False
    """True if it may have gone on after its last failed test, because the agent stalled then."""
    measured: tuple[ShardResults, ...] = ()
    """The test results that alerts show. Empty in `parts`."""
    sessions: int = 0
    """How many sessions the test clients hold on its shards."""
    limit_code: ErrorCode | None = None
    """The error with which a limit on connections has recently refused canary. None if it has met none."""
    vacant_nodes: Rate = Rate(0, 0)
    """Of the known nodes of its shards, how many have no test client now. Its total is 0 if each has one."""
    rollout: NodeRollout | None = None
    """The nodes that joined, restarted or left just before its onset. None if `deploys` has those."""
    people: RoomPeople | None = None
    """Set in the ticket for people in the rooms of the heartbeats. No test has failed."""
    course_reason: str = ""
    """Why it is in its phase, or why it has ended. Empty in old records, and for accounts and tickets."""
    session_age_s: float | None = None
    """The age at which its sessions break, if they do so at one age."""
    cleared_nodes: tuple[str, ...] = ()
    """With `users`: the nodes whose test client's account has worked in a second session since the onset."""

    @classmethod
    def of(cls, failure: FailureRecord) -> Self:
        """Return `failure` as this type. The fields that a subclass adds have their defaults."""
        fields: dict[str, Any] = {name: getattr(failure, name) for name in FailureRecord.__struct_fields__}
        fields["by_shard"] = tuple(map(cls.of, failure.by_shard))
        return cls(**fields)

    @property
    def subject(self) -> Subject:
        """What it is about. Match on this before you read `kind`, `scope` or a rate."""
        if self.coverage:
            return self.coverage
        if self.people:
            return self.people
        if self.restarting:
            return RestartingNodes(self.restarting)
        if self.users:
            return self.users
        return FailingDelivery() if self.function == "text" else FailingFunction(self.function)

    @property
    def node_ticket(self) -> str:
        """`restarting`, `coverage` or `people` for these tickets, which no heartbeat ends. Else empty."""
        if self.people:
            return "people"
        return "restarting" if self.restarting else "coverage" if self.coverage else ""

    @property
    def is_about_setup(self) -> bool:
        """True for the tickets about too few nodes and about people, which show no failure of the chat."""
        return bool(self.coverage or self.people)

    @property
    def kind_name(self) -> str:
        """The word for its kind in lists, and the name of its runbook."""
        return "coverage-lost" if self.coverage else "people" if self.people else self.kind.value

    @property
    def network_cause(self) -> PathEvidence | None:
        """`path`, if it points to the network."""
        return self.path if self.path and self.path.points_to_network else None

    @property
    def kinds(self) -> set[Kind]:
        """The kinds of failure that it has, or has had."""
        return {self.kind, *self.also, *(episode.kind for episode in self.episodes)}

    @property
    def down_shards(self) -> tuple[str, ...]:
        return tuple(outage.shard for outage in self.outages if outage.is_total)

    @property
    def down_nodes(self) -> list[str]:
        return [node for outage in self.outages for node in outage.down]

    @property
    def is_failing(self) -> bool:
        """True if it is neither recovering nor resolved. It may be paused."""
        return self.recovering is None and self.resolved_wall is None

    @property
    def has_stopped(self) -> bool:
        """True if the failures that it describes are not seen any more."""
        return self.has_paused or not self.is_failing

    @property
    def closed_in_doubt(self) -> Unobserved | None:
        """`unobserved`, once it is resolved. Until then canary searches, and messages state no doubt."""
        return None if self.resolved_wall is None else self.unobserved

    @property
    def ended_wall(self) -> float | None:
        """When the failure ended, or None while it `is_failing`."""
        return None if self.is_failing else self.last_failure_wall

    @property
    def since_wall(self) -> float:
        """When its present failure began. After a relapse or a change, that is later than the onset."""
        is_open = self.resolved_wall is None
        return present_since_wall(self.kind, self.episodes, self.onset_wall) if is_open else self.onset_wall

    @property
    def duration_s(self) -> float:
        """The time from its first failure to its last one so far."""
        end_wall = self.last_failure_wall or self.counted_wall
        return max(end_wall - self.onset_wall, 0.0)

    @property
    def severity(self) -> int:
        """The highest `severity_of` its kinds of failure."""
        return max(map(severity_of, self.kinds))

    def shifted(self, step_s: float) -> Self:
        """Return a copy in which all times are `step_s` later, for a corrected clock."""
        names = "onset_wall", "opened_wall", "counted_wall", "last_failure_wall", "resolved_wall"
        times = {name: wall + step_s for name in names if (wall := getattr(self, name))}
        if recovering := self.recovering:
            since_wall, resolves_wall = recovering.since_wall + step_s, recovering.resolves_wall + step_s
            recovering = replace(recovering, since_wall=since_wall, resolves_wall=resolves_wall)
        deploys = tuple(replace(deploy, wall=deploy.wall + step_s) for deploy in self.deploys)
        episodes = tuple(
            replace(one, begin_wall=one.begin_wall + step_s, last_wall=one.last_wall + step_s)
            for one in self.episodes
        )
        moved = replace(self, **times, recovering=recovering, deploys=deploys, episodes=episodes)
        if self.rollout:
            moved = replace(moved, rollout=self.rollout.shifted(step_s))
        measured = tuple(results.shifted(step_s) for results in self.measured)
        return replace(
            moved, measured=measured, by_shard=tuple(record.shifted(step_s) for record in self.by_shard)
        )


class FunctionPart(FailureRecord, frozen=True, gc=False):
    """The failure of one chat function, such as editing, within an incident that affects several functions.

    It has the fields of `FailureRecord`.
    """


class Incident(FailureRecord, frozen=True, gc=False):
    """All failures that have one cause, and so share one alert. It has all fields of `FailureRecord`.

    One incident can cover several chat functions, such as edits and reactions. Its state and times then apply
    to all of them, but `function`, `kind`, `scope` and the failure rates describe only the leading one. Read
    the field `parts` for the figures of each function.
    """

    maintenance: str = ""
    """The reason of the maintenance that has held back the alert about its last change. Else empty."""
    paged_wall: float | None = None
    """When its first alert was due. None if maintenance held it back."""
    parts: tuple[FunctionPart, ...] = ()
    """The record of each function, the leading one first, also of those that have ended. Empty if it has only
    one, so read `by_function` instead."""
    by_shard: tuple[Incident, ...] = ()
    """The incidents that each shard would have if it were alone. Empty unless a destination has `shards`."""
    traced_as: str = ""
    """The `canary.incident` of its traces in `trace_region`."""

    @property
    def by_function(self) -> tuple[FailureRecord, ...]:
        """One record for each function that it lists, with its own kind, scope, `is_ticket` and phase."""
        return self.parts or (self,)

    @property
    def open_parts(self) -> tuple[FailureRecord, ...]:
        """Those of `by_function` that are not resolved. They give each function its state and metrics."""
        if self.resolved_wall is not None:
            return ()
        return tuple(part for part in self.by_function if part.resolved_wall is None)

    @property
    def functions(self) -> tuple[str, ...]:
        """The names of all functions that it lists. `function` is the first."""
        return tuple(dict.fromkeys(part.function for part in self.by_function))

    @property
    def since_wall(self) -> float:
        return self.onset_wall if len(self.parts) > 1 else super().since_wall

    @property
    def severity(self) -> int:
        return max(severity_of(kind) for part in self.by_function for kind in part.kinds)

    @property
    def alerted_wall(self) -> float | None:
        """The Unix time at which the operators were alerted about this incident.

        None if no alert was sent because of maintenance.
        """
        return self.paged_wall or (None if self.maintenance else self.opened_wall)

    def only(self, part: FailureRecord) -> Incident:
        """Return an incident of just one record of `by_function`, to describe that function alone."""
        return Incident.of(part) if self.parts else self

    def shifted(self, step_s: float) -> Self:
        return replace(
            super().shifted(step_s),
            paged_wall=self.paged_wall and self.paged_wall + step_s,
            parts=tuple(part.shifted(step_s) for part in self.parts),
        )


class Occasion(Word):
    """Why the log has an entry about an incident although no test result has changed it.

    For example, a restarted agent logs the incidents that it continues from its earlier run.
    """

    CARRIED = "carried"
    """The agent has started, and continues an incident of its earlier run."""
    UNPLANNED = "unplanned"
    """The incident is resolved because the agent's new plan cannot observe its end."""


class IncidentChanged(Struct, frozen=True, gc=False):
    """The event that an incident was opened, updated or resolved.

    `incident` is its state after the change.
    """

    incident: Incident
    change: Change
    reason: str
    at: float
    occasion: Occasion | None = None
    """None if the change follows from observations, or from the end of a maintenance."""
