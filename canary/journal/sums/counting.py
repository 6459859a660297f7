"""Turns heartbeats and transitions into sums.

The agent that writes a journal and all its readers count in this one way. A sum has two kinds of counts.
Verdicts, latencies and details come straight from the result of a heartbeat. The availability also depends on
what happens afterwards, such as how soon a lost session returns. So it comes later, from a `Replay` of all
events.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from functools import lru_cache
from heapq import merge
from itertools import compress
from math import inf
from operator import attrgetter

from msgspec.structs import replace

from canary.events import (
    ACCEPTED,
    UNKNOWN,
    Attached,
    Closed,
    Counted,
    Detached,
    HeartbeatId,
    IncidentChanged,
    Labels,
    MaintenanceChanged,
    MaintenanceWindow,
    Route,
    Settled,
    Shape,
    Skipped,
    Stalled,
    Verdict,
    sender_of,
)
from canary.functions import TEXT
from canary.journal.availability import COUNTED_TRANSITIONS, STEP_S, Replay, StoredRuns
from canary.journal.reader import Follower
from canary.journal.rows import Transition
from canary.journal.sums import (
    EXACT,
    MINUTE,
    Sum,
    SumKey,
    add_counts,
    coarser,
    joined,
    latency_bucket,
    slot_of,
)
from canary.journal.sums.details import (
    ANSWER,
    CELL,
    FAILED,
    FEATURE,
    KIND,
    LOOK,
    OTHERS,
    ROUTE,
    TOTAL,
    UNJUDGED_KEY,
    DetailKey,
)
from canary.journal.sums.runs import window_after
from canary.journal.sums.stored import is_of_probes, progress_of, slot_begin
from canary.judge.batches import Completed
from canary.judge.failures import failures, route_failures
from canary.judge.place.scope import ATTRIBUTES
from canary.judge.spotcheck import UNJUDGED

ROUTE_FEATURES = ("same_node", "same_build", "same_region", "session")
SHAPE_FEATURES = ("size", "text", "channel")
"""Attributes by which deliveries are compared.

Nodes and builds are missing here because the cells have them.
"""

HEARTBEAT_KEYS_MAX, ANSWER_MAX = 30, 200
"""An error text can differ for each heartbeat.

Beyond so many keys in a sum it counts as OTHERS, and it has at most so many letters.
"""

CLOCK_ERROR_MAX_S = 1.0
"""A latency between two agents is not known if their clocks may differ by more than this."""

SESSIONS_BACK_S = 3600.0
"""How long before a period, or before an incident that was open at its begin, the state of the sessions is
read.
"""

DISORDER_S = 3600.0
"""A result is stored at most this long after those of other heartbeats with its due time, also after a
restart.
"""

SLICE_ROWS = 2_000
"""About so many heartbeats are counted at once when sums are made from stored rows.

It takes some tenths of a second.
"""

Stored = tuple[int, Transition | Closed | Completed]
"""The position of a row, and its event."""

_AT = attrgetter("at")


class _OpenSum:
    """A sum that still grows.

    Deliveries are counted by their labels, and become details only at the end, which is much faster.
    """

    __slots__ = ("latency", "routes", "shapes", "sum")

    def __init__(self, empty: Sum) -> None:
        self.sum = empty
        # Not `Counter[Shape]()`, which gives each counter a dictionary of attributes. A report has a thousand
        # open sums.
        self.routes: Counter[tuple[Route, Labels]] = Counter()
        self.shapes: Counter[Shape] = Counter()
        self.latency: dict[int, int] = {}

    def count_route(self, settled: Settled, times: int) -> None:
        """Count the verdict of one delivery `times` times."""
        labels = settled.labels
        add_counts(self.sum.verdicts, {settled.verdict.value: times})
        is_flawless = settled.verdict is Verdict.DELIVERED and not settled.flags
        kinds = [] if is_flawless else [failure.kind.value for failure in route_failures(settled)]
        if not kinds and settled.verdict in UNJUDGED:
            unjudged: dict[DetailKey, int] = {(UNJUDGED_KEY,): times}
            add_counts(self.sum.details, unjudged)
            return
        self.routes[_shared(settled.route, labels)] += times
        self.shapes[labels.shape] += times
        if kinds:
            keys = _route_keys(settled.route, labels, FAILED) + _shape_keys(labels.shape, FAILED)
            keys += [(CELL, labels.sender.node, labels.receiver.node, kind) for kind in kinds]
            add_counts(self.sum.details, dict.fromkeys(keys, times))

    def count_latencies(
        self, latencies_s: Iterable[float], error_s: float | None, is_extra: bool, times: int = 1
    ) -> None:
        """Count latencies `times` times.

        `error_s` is their largest error; if it is None, they count from the fastest delivery.
        """
        if is_in_doubt(error_s):
            for latency_s in latencies_s:
                add_counts(self.sum.latency_floors, {latency_bucket(latency_s - (error_s or 0.0)): times})
            return
        for bucket in map(latency_bucket, latencies_s):
            self.latency[bucket] = self.latency.get(bucket, 0) + times
            if is_extra:
                add_counts(self.sum.extra_latency, {bucket: times})

    def count_heartbeat(self, keys: Iterable[DetailKey], times: int) -> None:
        counts = self.sum.heartbeats
        for key in keys:
            is_new_answer = key[0] == ANSWER and key not in counts
            if is_new_answer and len(counts) >= HEARTBEAT_KEYS_MAX:
                key = (ANSWER, OTHERS)
            add_counts(counts, {key: times})

    def result(self) -> Sum:
        details = dict(self.sum.details)
        for (route, labels), number in self.routes.items():
            add_counts(details, dict.fromkeys(_route_keys(route, labels, TOTAL), number))
        for shape, number in self.shapes.items():
            add_counts(details, dict.fromkeys(_shape_keys(shape, TOTAL), number))
        latency = {bucket: number for bucket, number in self.latency.items() if number}
        watched, silent = joined(self.sum.watched), joined(self.sum.silent) if self.sum.silent else []
        return replace(self.sum, details=details, latency=latency, watched=watched, silent=silent)


def is_in_doubt(clock_error_s: float | None) -> bool:
    return clock_error_s is None or clock_error_s > CLOCK_ERROR_MAX_S


@lru_cache(256)
def _shared(route: Route, labels: Labels) -> tuple[Route, Labels]:
    # The cache returns the first of equal pairs. Each row that is read has labels of its own, which would be
    # half of the memory of exact sums.
    return route, labels


@lru_cache(128)
def _route_keys(route: Route, labels: Labels, outcome: str) -> list[DetailKey]:
    return [
        (CELL, labels.sender.node, labels.receiver.node, outcome),
        (ROUTE, route.sender, route.receiver, outcome),
        *[(FEATURE, name, ATTRIBUTES[name](labels), outcome) for name in ROUTE_FEATURES],
    ]


@lru_cache(64)
def _shape_keys(shape: Shape, outcome: str) -> list[DetailKey]:
    return [(FEATURE, name, getattr(shape, name), outcome) for name in SHAPE_FEATURES]


def _heartbeat_keys(closed: Closed) -> list[DetailKey]:
    keys: list[DetailKey] = [(TOTAL,)]
    if failed := failures(closed):
        keys.append((FAILED,))
        keys += [(KIND, failure.kind.value) for failure in failed]
    if not closed.remote or closed.answer == ACCEPTED:  # only the sender's agent has the text of an error
        keys.append((ANSWER, closed.answer[:ANSWER_MAX]))
    for look in closed.looks:
        keys.append((LOOK, look.oracle.value, TOTAL))
        if not look.found:
            keys.append((LOOK, look.oracle.value, FAILED))
    return keys


class OpenSums:
    """Sums that still grow.

    They are exact for deliveries that were due before the Unix time `exact_before`, else by minute.
    """

    def __init__(self, exact_before: float, runs: StoredRuns | None = None) -> None:
        self.exact_before = exact_before
        self._runs = runs or StoredRuns()
        self.summed_wall = -inf
        """The `Progress` of the stored sums, which may lie within a minute. That minute then has two open
        sums, so that `take` can leave the deliveries from this time on. If they were stored without a new
        progress, they would be counted again.
        """
        self._open: dict[tuple[float, int, SumKey], _OpenSum] = {}
        """By the earliest due time that a sum can have, its width and its key."""
        self._windows: dict[tuple[str, float, float], MaintenanceWindow] = {}
        """The maintenance windows by id, begin and the end of their run, with the times in which they were in
        effect.
        """
        self._regular: dict[tuple[float, str], HeartbeatId] = {}
        """The first heartbeat that was counted, by the begin of a period and the sender."""
        self._clocks_in_doubt: dict[tuple[str, str], bool] = {}
        """By shard and region of another agent, whether the clocks were in doubt for its last heartbeat."""
        self._regions: dict[str, tuple[tuple[Route, ...], dict[str, list[bool]]]] = {}
        """By sender: its routes, and for each region of receivers, which of the routes lead there."""

    def note_maintenance(self, changed: MaintenanceChanged) -> None:
        """Note that a maintenance window has begun, changed or ended.

        It counts only from the first event about it: a window may be stored with a begin in the past. It ends
        with the run, because an operator may end it while the agent is stopped. The next run reports it
        again.
        """
        window = window_after(changed)
        run_end_wall = self._runs.next_begin_wall(changed.at)
        name = window.id, window.begin_wall, run_end_wall
        earlier = self._windows.get(name)
        begin_wall = earlier.begin_wall if earlier else changed.at
        end_wall = min(window.end_wall, run_end_wall)
        self._windows[name] = replace(window, begin_wall=begin_wall, end_wall=end_wall)

    def count(self, closed: Closed, times: int = 1) -> None:
        """Count the verdicts of a heartbeat. With `times=-1`, remove them again."""
        heartbeat = closed.heartbeat
        open_sums: dict[tuple[str, str, str, str], _OpenSum] = {}
        latencies_s: defaultdict[tuple[str, str, str, str], list[float]] = defaultdict(list)
        sender_region = closed.settled[0].labels.sender.region if closed.settled else UNKNOWN
        is_extra = self._note_result(closed, sender_region)
        for settled in closed.settled:
            labels = settled.labels
            group = labels.shard, labels.sender.region, labels.receiver.region, labels.sender.build
            if group not in open_sums:
                open_sums[group] = self._sum_at(heartbeat.due_wall, *group)
            open_sums[group].count_route(settled, times)
            if settled.latency_s is not None:
                latencies_s[group].append(settled.latency_s)
        for group, of_group_s in latencies_s.items():
            open_sums[group].count_latencies(of_group_s, closed.latency_error_s, is_extra, times)
        # The heartbeat itself counts once for each region of receivers, and also if it has no receiver.
        regions_and_builds = {group[1:] for group in open_sums} or {(UNKNOWN, UNKNOWN, UNKNOWN)}
        keys = _heartbeat_keys(closed)
        for regions_and_build in regions_and_builds:
            self._sum_at(heartbeat.due_wall, heartbeat.shard, *regions_and_build).count_heartbeat(keys, times)

    def count_completed(self, completed: Completed) -> None:
        """Do the same as `count(completed.closed())`, without an object for each delivery."""
        arrivals, heartbeat = completed.arrivals, completed.heartbeat
        if not arrivals.labels:
            self.count(completed.closed())
            return
        sender, due_at = arrivals.labels[0].sender, heartbeat.due_at
        is_extra = self._note_result(completed, sender.region)
        for region, is_in_region in self._routes_by_region(completed).items():
            open_sum = self._sum_at(heartbeat.due_wall, heartbeat.shard, sender.region, region, sender.build)
            latencies_s = [at - due_at for at in compress(arrivals.received_at, is_in_region)]
            open_sum.count_latencies(latencies_s, completed.latency_error_s, is_extra)
            open_sum.routes.update(compress(zip(arrivals.routes, arrivals.labels, strict=True), is_in_region))
            open_sum.shapes[heartbeat.shape] += len(latencies_s)
            add_counts(open_sum.sum.verdicts, {Verdict.DELIVERED.value: len(latencies_s)})
            add_counts(open_sum.sum.heartbeats, {(TOTAL,): 1, (ANSWER, ACCEPTED): 1})

    def _note_result(self, result: Closed | Completed, sender_region: str) -> bool:
        """Return True if another heartbeat of its sender stands for the period of this one."""
        heartbeat = result.heartbeat
        if result.remote:
            self._clocks_in_doubt[heartbeat.shard, sender_region] = is_in_doubt(result.latency_error_s)
        turn = self._runs.period_begin_wall(heartbeat.shard, heartbeat.due_wall), sender_of(heartbeat.id)
        return self._regular.setdefault(turn, heartbeat.id) != heartbeat.id

    def _routes_by_region(self, completed: Completed) -> dict[str, list[bool]]:
        """Return, for each region of receivers, which of the heartbeat's routes lead there."""
        arrivals, sender = completed.arrivals, completed.heartbeat.sender
        routes, by_region = self._regions.get(sender, ((), {}))
        if routes is not arrivals.routes:  # the heartbeats of a sender share one tuple
            receiver_regions = [labels.receiver.region for labels in arrivals.labels]
            by_region = {}
            for region in dict.fromkeys(receiver_regions):
                by_region[region] = [other == region for other in receiver_regions]
            self._regions[sender] = arrivals.routes, by_region
        return by_region

    def count_due(self, counted: Counted, period_s: float) -> None:
        """Count deliveries for the availability. Their `due_at` is a Unix time."""
        due_wall, group = counted.due_at, counted.group
        open_sum = self._sum_at(
            due_wall, group.shard, group.sender_region, group.receiver_region, group.build
        )
        total = open_sum.sum
        total.deliveries += counted.deliveries
        total.minutes = {int(slot_of(due_wall, MINUTE)): total.deliveries}  # an open sum has only one minute
        if counted.deliveries.due or counted.deliveries.replaced:
            total.watched.append((due_wall, due_wall + period_s))
        # With a wrong clock, a silence may only mean that the heartbeats of this time have another date.
        if counted.is_silent and not self._clocks_in_doubt.get((group.shard, group.sender_region)):
            total.silent.append((due_wall, due_wall + period_s))

    def take(self, before_wall: float = inf) -> Iterator[Sum]:
        """Remove and yield the sums that begin before this Unix time, in order."""
        if before_wall < inf:
            self._forget_maintenance(before_wall - DISORDER_S)
        complete = [place for place in self._open if place[0] < before_wall]
        if complete:
            self._regular = {
                turn: name for turn, name in self._regular.items() if turn[0] >= before_wall - MINUTE
            }
        for place in sorted(complete):
            yield self._open.pop(place).result()

    def results(self) -> list[Sum]:
        """Return the sums as they are now. They change when more is counted."""
        return [open_sum.result() for open_sum in self._open.values()]

    def _forget_maintenance(self, before_wall: float) -> None:
        self._windows = {
            name: window for name, window in self._windows.items() if window.end_wall > before_wall
        }

    def _sum_at(
        self, wall: float, shard: str, sender_region: str, receiver_region: str, build: str
    ) -> _OpenSum:
        """Return the sum for deliveries with this due time and these labels. Create it if it is new."""
        is_planned, pace = self._is_planned(wall, shard), self._runs.pace(shard, wall)
        key = SumKey(shard, sender_region, receiver_region, build, TEXT, is_planned, pace)
        width_s = EXACT if wall < self.exact_before else MINUTE
        begin_wall = slot_of(wall, width_s)
        is_cut = begin_wall < self.summed_wall <= wall
        place = self.summed_wall if is_cut else begin_wall, width_s, key
        open_sum = self._open.get(place)
        if open_sum is None:
            open_sum = self._open[place] = _OpenSum(Sum(begin_wall, width_s, key))
        return open_sum

    def _is_planned(self, wall: float, shard: str) -> bool:
        for window in self._windows.values():
            if window.begin_wall <= wall < window.end_wall and window.covers(shard):
                return True
        return False


class Summer:
    """Counts the rows of a journal from the Unix time `begin_wall` on, and then further events.

    Pass the rows of `stored` to `add`, and later ones to `add_stored`. Take the sums before `closed_wall`
    from `sums`, or all of them with `finish`.

    Args:
        journal: has the plans of the runs.
        begin_wall: stored rows about earlier deliveries are not counted.
        exact_before: deliveries that were due before this Unix time get exact sums, all others sums by
            minute.
        only: the begin and the end of the due times that get sums. The rows around them still decide how they
            count.
    """

    def __init__(
        self,
        journal: Follower,
        begin_wall: float,
        exact_before: float,
        only: tuple[float, float] = (-inf, inf),
    ) -> None:
        self._replay = Replay(journal, begin_wall)
        self.sums = OpenSums(exact_before, self._replay.runs)
        self._begin_wall = begin_wall
        self._first_due_wall, self._end_due_wall = only
        self.newest_wall = -inf
        """The latest due time that was counted."""

    def closed_wall(self, width_s: int = MINUTE) -> float:
        """Return the begin of the first sums of this width that still grow.

        Only a result that comes very late changes an earlier one.
        """
        return slot_begin(self._replay.settled_wall, width_s)

    def stored(
        self, journal: Follower, end_wall: float, last: tuple[float, float], also_summed: bool = False
    ) -> Iterator[Transition | Closed]:
        """Yield the rows to pass to `add`.

        They go up to a due time, and to the `last` positions of heartbeats and transitions.
        With `also_summed`, rows before `SumsProgress.after` are included.
        """
        begin_wall = self._begin_wall
        after_heartbeat, after_transition = (0, 0) if also_summed else progress_of(journal).after
        last_heartbeat, last_transition = last
        # Sessions that were lost in an incident may have had no event since its onset.
        incidents = journal.incidents(since_wall=begin_wall)
        onset_walls = [incident.onset_wall for incident in incidents if not is_of_probes(incident)]
        sessions_wall = min([begin_wall, *onset_walls]) - SESSIONS_BACK_S
        since: dict[type[Transition], float] = {
            Attached: sessions_wall,
            Detached: sessions_wall,
            Stalled: sessions_wall,
            IncidentChanged: sessions_wall,
            Skipped: begin_wall,
            MaintenanceChanged: -inf,
        }
        transitions = journal.transitions_since(since, end_wall + STEP_S, last_transition, after_transition)
        positions = positions_of(journal, begin_wall, end_wall, last_heartbeat, after_heartbeat)
        heartbeats = journal.heartbeats_between(begin_wall, end_wall, positions)
        for row in merge(transitions, heartbeats, key=_AT):
            if not isinstance(row, Skipped) or row.due_at >= begin_wall:
                yield row

    def add(self, event: Transition | Closed | Completed, offset_s: float = 0.0) -> None:
        """Count the next event.

        Its times are Unix times; those of a `Completed` become so by adding `offset_s`.
        """
        if isinstance(event, Completed):
            self._add_completed(event, offset_s)
        elif isinstance(event, Closed):
            self._add_closed(event)
        elif isinstance(event, MaintenanceChanged):
            self.sums.note_maintenance(event)
        elif isinstance(event, COUNTED_TRANSITIONS):
            self._count_due(self._replay.count(event))

    # The replay places a heartbeat by `due_at`, and a sum by `due_wall`. They differ for a heartbeat of
    # another agent, so both methods give the replay a copy in which they are equal.

    def _add_completed(self, completed: Completed, offset_s: float) -> None:
        due_wall = completed.heartbeat.due_wall
        self.newest_wall = max(self.newest_wall, due_wall)
        self.sums.count_completed(completed)
        heartbeat = replace(completed.heartbeat, due_at=due_wall)
        arrivals = replace(completed.arrivals, heartbeat=heartbeat)
        self._count_due(self._replay.count(replace(completed, arrivals=arrivals, at=completed.at + offset_s)))

    def _add_closed(self, closed: Closed) -> None:
        due_wall = closed.heartbeat.due_wall
        self.newest_wall = max(self.newest_wall, due_wall)
        if self._first_due_wall <= due_wall < self._end_due_wall:
            self.sums.count(closed)
        heartbeat = replace(closed.heartbeat, due_at=due_wall)
        self._count_due(self._replay.count(replace(closed, heartbeat=heartbeat)))

    def add_stored(self, journal: Follower, rows: Iterable[Stored], offset_s: float = 0.0) -> None:
        """Count new rows of the journal as `add` does. A new result of a heartbeat replaces its earlier one.

        Availability that is final already stays as it is: a heartbeat that turns up so late has failed in any
        case.
        """

        def wall_of(row: Stored) -> float:
            _, event = row
            return event.at + offset_s if type(event) is Completed else event.at

        for position, event in sorted(rows, key=wall_of):
            if type(event) is Closed and (earlier := journal.heartbeat_before(event.heartbeat.id, position)):
                self.sums.count(earlier, -1)
                if not self._replay.is_open(event.heartbeat):
                    self.sums.count(event)
                    continue
            self.add(event, offset_s)

    def advance(self, wall: float) -> None:
        """Let the time pass until `wall`, although no event has come."""
        self._count_due(self._replay.advance(wall))

    def provisional(self, wall: float) -> list[Sum]:
        """Return what is known at the present time `wall` and has not been taken from `sums`."""
        undecided = OpenSums(-inf, self._replay.runs)
        for counted in self._replay.provisional(wall):
            undecided.count_due(counted, self._replay.period_s(counted.group.shard))
        return coarser([*self.sums.results(), *undecided.take()], MINUTE)

    def finish(self, end_wall: float | None = None) -> Iterator[Sum]:
        """Remove and yield all sums, with what is known of the latest deliveries. Further events may follow.

        `end_wall` is a Unix time until which the run has lasted without a further event.
        """
        self._count_due(self._replay.finish(end_wall))
        return self.sums.take()

    def recorded_end_wall(self) -> float:
        """Return until when the run of the last event has lasted, by the journal's record of its runs."""
        return self._replay.recorded_end_wall()

    def _count_due(self, counts: Iterable[Counted]) -> None:
        for counted in counts:
            if self._first_due_wall <= counted.due_at < self._end_due_wall:
                self.newest_wall = max(self.newest_wall, counted.due_at)
                self.sums.count_due(counted, self._replay.period_s(counted.group.shard))


def positions_of(
    journal: Follower, begin_wall: float, end_wall: float, last: float = inf, after: int = 0
) -> tuple[float, float]:
    """Return two positions between which the heartbeats of a period are stored.

    They lie between `after` and `last`.
    """
    first_position, last_position = journal.positions_between(
        begin_wall - DISORDER_S, end_wall + DISORDER_S, after
    )
    return first_position, min(last, last_position)


def sums_of_rows(
    journal: Follower, begin_wall: float, end_wall: float, width_s: int, also_summed: bool = False
) -> Iterator[Sum]:
    """Yield the sums of the rows about deliveries between two Unix times, in order.

    `width_s` is EXACT or MINUTE. For `also_summed` see `Summer.stored`.
    """
    exact_before = inf if width_s == EXACT else -inf
    summer = Summer(journal, begin_wall - STEP_S, exact_before, only=(begin_wall, end_wall))
    taken_wall = -inf
    for row in summer.stored(journal, end_wall + STEP_S, (inf, inf), also_summed):
        summer.add(row)
        # Complete sums leave at once, so that memory does not grow with the period.
        closed_wall = summer.closed_wall(width_s)
        if closed_wall > taken_wall:
            taken_wall = closed_wall
            yield from summer.sums.take(taken_wall)
    yield from summer.finish(min(summer.recorded_end_wall(), end_wall + STEP_S))


def slice_end(journal: Follower, begin_wall: float, last: int, slice_rows: int = SLICE_ROWS) -> float | None:
    """Return the end of the next slice.

    It has the whole minutes from `begin_wall` on, with about `slice_rows` heartbeats that are not yet summed.
    Returns None if the heartbeats up to the position `last` end so soon that these minutes may still grow.
    """
    after, _ = progress_of(journal).after
    rows = journal.heartbeats_after(journal.position_at(begin_wall, after) + slice_rows, 1)
    if not rows or rows[0].position >= last:
        return None
    last_due_wall = max(rows[0].closed.heartbeat.due_wall, begin_wall)
    end_wall = slot_of(last_due_wall, MINUTE) + MINUTE
    if journal.position_at(end_wall + 2 * STEP_S, after) >= last:
        return None
    return end_wall
