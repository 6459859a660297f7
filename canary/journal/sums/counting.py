"""Turns heartbeats and transitions into sums. The agent that writes a journal and all its readers count in this one way.

The keys of `Sum.details`, where OUTCOME is TOTAL, FAILED or, for a cell, also each kind of failure:

    (CELL, sender's node, receiver's node, OUTCOME)    (ROUTE, sender, receiver, OUTCOME)
    (FEATURE, attribute, value, OUTCOME)               (UNJUDGED_KEY,)

The keys of `Sum.heartbeats`: (TOTAL,), (FAILED,), (KIND, kind of failure), (ANSWER, text) and (LOOK, oracle, OUTCOME).
"""

from collections import Counter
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
    Labels,
    MaintenanceChanged,
    MaintenanceWindow,
    Route,
    Settled,
    Shape,
    Skipped,
    Stalled,
    Verdict,
)
from canary.functions import TEXT
from canary.journal.availability import COUNTED_TRANSITIONS, STEP_S, Replay
from canary.journal.reader import Follower
from canary.journal.rows import Transition
from canary.journal.sums import (
    EXACT,
    MINUTE,
    SILENCE_S,
    Sum,
    SumKey,
    add_counts,
    coarser,
    joined,
    latency_bucket,
    slot_of,
)
from canary.judge.batches import Completed
from canary.judge.failures import failures, route_failures
from canary.judge.incident.scope import ATTRIBUTES
from canary.judge.spotcheck import UNJUDGED

CELL, ROUTE, FEATURE, UNJUDGED_KEY = "cell", "route", "feature", "unjudged"
TOTAL, FAILED, KIND, ANSWER, LOOK = "total", "failed", "kind", "answer", "look"

ROUTE_FEATURES, SHAPE_FEATURES = (
    ("same_node", "same_build", "same_region", "session"),
    ("size", "text", "channel"),
)
"""Attributes by which deliveries are compared. Nodes and builds are missing here because the cells have them."""

HEARTBEAT_KEYS_MAX, ANSWER_MAX = 30, 200
"""An error text can differ for each heartbeat. Beyond so many keys in a sum it counts as OTHERS, and it has at most so many letters."""

OTHERS = "others"

SESSIONS_BACK_S = 3600.0
"""How long before a period, or before an incident that was open at its begin, the state of the sessions is read."""

DISORDER_S = 3600.0
"""A result is stored at most this long after those of other heartbeats with its due time, also after a restart."""

SLICE_ROWS = 2_000
"""About so many heartbeats are counted at once when sums are made from stored rows. It takes some tenths of a second."""

Stored = tuple[int, Transition | Closed | Completed]
"""The position of a row, and its event."""

_UNJUDGED_KEYS: list[tuple[str, ...]] = [(UNJUDGED_KEY,)]
_AT = attrgetter("at")


class _OpenSum:
    """A sum that still grows. Deliveries are counted by their labels, and become details only at the end, which is much faster."""

    __slots__ = ("latency", "routes", "shapes", "sum")

    def __init__(self, empty: Sum) -> None:
        self.sum = empty
        # Not `Counter[Shape]()`, which gives each counter a dictionary of attributes. A report has a thousand open sums.
        self.routes: Counter[tuple[Route, Labels]] = Counter()
        self.shapes: Counter[Shape] = Counter()
        self.latency: Counter[int] = Counter()

    def count_route(self, settled: Settled, times: int) -> None:
        found, labels = self.sum, settled.labels
        add_counts(found.verdicts, {settled.verdict.value: times})
        if settled.latency_s is not None:
            self.latency[latency_bucket(settled.latency_s)] += times
        is_plain = settled.verdict is Verdict.DELIVERED and not settled.flags
        kinds = [] if is_plain else [failure.kind.value for failure in route_failures(settled)]
        if not kinds and settled.verdict in UNJUDGED:
            add_counts(found.details, dict.fromkeys(_UNJUDGED_KEYS, times))
            return
        self.routes[_shared(settled.route, labels)] += times
        self.shapes[labels.shape] += times
        if kinds:
            keys: list[tuple[str, ...]] = [
                *_route_keys(settled.route, labels, FAILED),
                *_shape_keys(labels.shape, FAILED),
            ]
            keys += [(CELL, labels.sender.node, labels.receiver.node, kind) for kind in kinds]
            add_counts(found.details, dict.fromkeys(keys, times))

    def count_heartbeat(self, keys: Iterable[tuple[str, ...]], times: int) -> None:
        counts = self.sum.heartbeats
        for key in keys:
            is_crowded = key[0] == ANSWER and key not in counts and len(counts) >= HEARTBEAT_KEYS_MAX
            add_counts(counts, {(ANSWER, OTHERS) if is_crowded else key: times})

    def result(self) -> Sum:
        details = dict(self.sum.details)
        for (route, labels), number in self.routes.items():
            add_counts(details, dict.fromkeys(_route_keys(route, labels, TOTAL), number))
        for shape, number in self.shapes.items():
            add_counts(details, dict.fromkeys(_shape_keys(shape, TOTAL), number))
        latency = {bucket: number for bucket, number in self.latency.items() if number}
        return replace(self.sum, details=details, latency=latency, watched=joined(self.sum.watched))


@lru_cache(256)
def _shared(route: Route, labels: Labels) -> tuple[Route, Labels]:
    # Each row that is read has labels of its own, which would be half of the memory of exact sums.
    return route, labels


@lru_cache(128)
def _route_keys(route: Route, labels: Labels, outcome: str) -> list[tuple[str, ...]]:
    return [
        (CELL, labels.sender.node, labels.receiver.node, outcome),
        (ROUTE, route.sender, route.receiver, outcome),
        *[(FEATURE, name, ATTRIBUTES[name](labels), outcome) for name in ROUTE_FEATURES],
    ]


@lru_cache(64)
def _shape_keys(shape: Shape, outcome: str) -> list[tuple[str, ...]]:
    return [(FEATURE, name, getattr(shape, name), outcome) for name in SHAPE_FEATURES]


def _heartbeat_keys(closed: Closed) -> list[tuple[str, ...]]:
    keys: list[tuple[str, ...]] = [(TOTAL,)]
    if failed := failures(closed):
        keys += [(FAILED,), *[(KIND, failure.kind.value) for failure in failed]]
    if not closed.remote or closed.answer == ACCEPTED:  # only the sender's agent has the text of an error
        keys.append((ANSWER, closed.answer[:ANSWER_MAX]))
    for look in closed.looks:
        keys += [(LOOK, look.oracle.value, outcome) for outcome in (TOTAL, FAILED)[: 2 - look.found]]
    return keys


class OpenSums:
    """Sums that still grow: exact ones for deliveries that were due before the Unix time `exact_before`, else by minute."""

    def __init__(self, exact_before: float) -> None:
        self.exact_before = exact_before
        self._open: dict[tuple[float, int, SumKey], _OpenSum] = {}
        self._windows: dict[tuple[str, float], MaintenanceWindow] = {}
        """The maintenance windows by id and begin, with the times in which they were in effect."""
        self._places: dict[str, tuple[tuple[Route, ...], dict[str, list[bool]]]] = {}
        """By sender: its routes, and which of them lead to each region."""

    def plan_work(self, changed: MaintenanceChanged) -> None:
        window = changed.window
        known = self._windows.get((window.id, window.begin_wall))
        self._windows[window.id, window.begin_wall] = replace(
            window,
            begin_wall=known.begin_wall if known else changed.at,
            end_wall=min(window.end_wall, changed.at) if changed.over else window.end_wall,
        )

    def count(self, closed: Closed, times: int = 1) -> None:
        """Count the verdicts of a heartbeat. With `times=-1`, remove them again."""
        heartbeat = closed.heartbeat
        found: dict[tuple[str, str, str, str], _OpenSum] = {}
        for settled in closed.settled:
            sender = settled.labels.sender
            group = settled.labels.shard, sender.region, settled.labels.receiver.region, sender.build
            if group not in found:
                found[group] = self._at(heartbeat.due_wall, *group)
            found[group].count_route(settled, times)
        keys = _heartbeat_keys(closed)
        for ends in {group[1:] for group in found} or [(UNKNOWN, UNKNOWN, UNKNOWN)]:
            self._at(heartbeat.due_wall, heartbeat.shard, *ends).count_heartbeat(keys, times)

    def count_completed(self, completed: Completed) -> None:
        """Do the same as `count(completed.closed())`, without an object for each delivery."""
        table, heartbeat = completed.arrivals, completed.heartbeat
        routes, regions = self._places.get(heartbeat.sender, ((), {}))
        if routes is not table.routes:
            ends = [labels.receiver.region for labels in table.labels]
            regions = {region: [end == region for end in ends] for region in ends}
            self._places[heartbeat.sender] = table.routes, regions
        due_at = heartbeat.due_at
        for region, places in regions.items():
            sender = table.labels[0].sender
            one = self._at(heartbeat.due_wall, heartbeat.shard, sender.region, region, sender.build)
            buckets = [latency_bucket(at - due_at) for at in compress(table.received_at, places)]
            one.latency.update(buckets)
            one.routes.update(compress(zip(table.routes, table.labels, strict=True), places))
            one.shapes[heartbeat.shape] += len(buckets)
            add_counts(one.sum.verdicts, {Verdict.DELIVERED.value: len(buckets)})
            add_counts(one.sum.heartbeats, {(TOTAL,): 1, (ANSWER, ACCEPTED): 1})
        if not regions:
            self.count(completed.closed())

    def count_due(self, counted: Counted, period_s: float) -> None:
        """Count deliveries for the availability. Their `due_at` is a Unix time."""
        wall, group = counted.due_at, counted.group
        found = self._at(wall, group.shard, group.sender_region, group.receiver_region, group.build).sum
        found.deliveries += counted.deliveries
        found.minutes = {int(slot_of(wall, MINUTE)): found.deliveries}
        if counted.deliveries.due:  # the pause until the next period is no silence, however long it is
            found.watched.append((wall, wall + max(0.0, period_s - SILENCE_S / 2)))

    def take(self, before_wall: float = inf) -> Iterator[Sum]:
        """Remove and yield the sums that begin before this Unix time, in order."""
        if before_wall < inf:
            since_wall = before_wall - DISORDER_S
            self._windows = {name: one for name, one in self._windows.items() if one.end_wall > since_wall}
        for slot in sorted([slot for slot in self._open if slot[0] < before_wall]):
            yield self._open.pop(slot).result()

    def results(self) -> list[Sum]:
        """Return the sums as they are now. They change when more is counted."""
        return [one.result() for one in self._open.values()]

    def _at(self, wall: float, shard: str, sender_region: str, receiver_region: str, build: str) -> _OpenSum:
        planned = bool(self._windows) and any(
            one.begin_wall <= wall < one.end_wall and one.covers(shard) for one in self._windows.values()
        )
        width_s = EXACT if wall < self.exact_before else MINUTE
        slot = (
            slot_of(wall, width_s),
            width_s,
            SumKey(shard, sender_region, receiver_region, build, planned=planned),
        )
        if (found := self._open.get(slot)) is None:
            found = self._open[slot] = _OpenSum(Sum(*slot))
        return found


class Summer:
    """Counts the rows of a journal from the Unix time `begin_wall` on, and then further events.

    Args:
        journal: has the plans of the runs.
        begin_wall: stored rows about earlier deliveries are not counted.
        exact_before: deliveries that were due before this Unix time get exact sums, all others sums by minute.
        only: the begin and the end of the due times that get sums. The rows around them still decide how they count.
    """

    def __init__(
        self,
        journal: Follower,
        begin_wall: float,
        exact_before: float,
        only: tuple[float, float] = (-inf, inf),
    ) -> None:
        self.sums = OpenSums(exact_before)
        self._replay = Replay(journal, begin_wall)
        self._begin_wall, self._only = begin_wall, only
        self.newest_wall = -inf
        """The latest due time that was counted."""

    def closed_wall(self, width_s: int = MINUTE) -> float:
        """Return the begin of the first sums of this width that still grow. Only a result that comes very late changes an earlier one."""
        settled_wall = self._replay.settled_wall
        return slot_of(settled_wall, width_s) if settled_wall > -inf else settled_wall

    def stored(
        self, journal: Follower, end_wall: float, last: tuple[float, float]
    ) -> Iterator[Transition | Closed]:
        """Yield the rows to pass to `add`, up to a due time and to the `last` positions of heartbeats and transitions."""
        begin_wall = self._begin_wall
        onsets = [one.onset_wall for one in journal.incidents(since_wall=begin_wall) if one.function == TEXT]
        back_wall = min([begin_wall, *onsets]) - SESSIONS_BACK_S
        transitions = journal.transitions_since(
            {
                Attached: back_wall,
                Detached: back_wall,
                Stalled: back_wall,
                Skipped: begin_wall,
                MaintenanceChanged: -inf,
            },
            end_wall + STEP_S,
            last[1],
        )
        heartbeats = journal.heartbeats_between(
            begin_wall, end_wall, positions_of(journal, begin_wall, end_wall, last[0])
        )
        rows = merge(transitions, heartbeats, key=_AT)
        return (row for row in rows if not isinstance(row, Skipped) or row.due_at >= begin_wall)

    def add(self, event: Transition | Closed | Completed, offset_s: float = 0.0) -> None:
        """Count the next event. Its times are Unix times; those of a `Completed` become so by adding `offset_s`."""
        if isinstance(event, MaintenanceChanged):
            self.sums.plan_work(event)
            return
        if not isinstance(event, Closed | Completed):
            if isinstance(event, COUNTED_TRANSITIONS):
                self._count_due(self._replay.count(event))
            return
        due_wall = event.heartbeat.due_wall
        self.newest_wall = max(self.newest_wall, due_wall)
        if isinstance(event, Completed):
            self.sums.count_completed(event)
            table = replace(event.arrivals, heartbeat=replace(event.heartbeat, due_at=due_wall))
            self._count_due(self._replay.count(replace(event, arrivals=table, at=event.at + offset_s)))
            return
        if self._only[0] <= due_wall < self._only[1]:
            self.sums.count(event)
        self._count_due(
            self._replay.count(replace(event, heartbeat=replace(event.heartbeat, due_at=due_wall)))
        )

    def add_stored(self, journal: Follower, rows: Iterable[Stored], offset_s: float = 0.0) -> None:
        """Count new rows of the journal as `add` does. A new result of a heartbeat replaces its earlier one.

        Availability that is final already stays as it is: a heartbeat that turns up so late has failed in any case.
        """
        for position, event in sorted(
            rows, key=lambda row: row[1].at + offset_s * (type(row[1]) is Completed)
        ):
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
        pending = OpenSums(-inf)
        for counted in self._replay.provisional(wall):
            pending.count_due(counted, self._replay.period_s)
        return coarser([*self.sums.results(), *pending.take()], MINUTE)

    def finish(self) -> Iterator[Sum]:
        """Remove and yield all sums, with what is known of the latest deliveries. Further events may follow."""
        self._count_due(self._replay.finish())
        return self.sums.take()

    def _count_due(self, counts: Iterable[Counted]) -> None:
        for counted in counts:
            if self._only[0] <= counted.due_at < self._only[1]:
                self.newest_wall = max(self.newest_wall, counted.due_at)
                self.sums.count_due(counted, self._replay.period_s)


def positions_of(
    journal: Follower, begin_wall: float, end_wall: float, last: float = inf
) -> tuple[float, float]:
    """Return two positions between which the heartbeats of a period are stored, the second at most `last`."""
    return journal.position_at(begin_wall - DISORDER_S), min(last, journal.position_at(end_wall + DISORDER_S))


def sums_of_rows(journal: Follower, begin_wall: float, end_wall: float, width_s: int) -> Iterator[Sum]:
    """Yield the sums of the rows about deliveries between two Unix times, in order. `width_s` is EXACT or MINUTE."""
    summer = Summer(journal, begin_wall - STEP_S, inf if width_s == EXACT else -inf, (begin_wall, end_wall))
    taken_wall = -inf
    for row in summer.stored(journal, end_wall + STEP_S, (inf, inf)):
        summer.add(row)
        if (closed_wall := summer.closed_wall(width_s)) > taken_wall:
            taken_wall = closed_wall
            yield from summer.sums.take(taken_wall)
    yield from summer.finish()


def slice_end(journal: Follower, begin_wall: float, last: int, slice_rows: int = SLICE_ROWS) -> float | None:
    """Return the end of the whole minutes from `begin_wall` on that have about `slice_rows` heartbeats.

    Returns None if the heartbeats up to the position `last` end so soon that these minutes may still grow.
    """
    rows = journal.heartbeats_after(journal.position_at(begin_wall) + slice_rows, 1)
    if not rows or rows[0].position >= last:
        return None
    end_wall = slot_of(max(rows[0].closed.heartbeat.due_wall, begin_wall), MINUTE) + MINUTE
    return end_wall if journal.position_at(end_wall + 2 * STEP_S) < last else None
