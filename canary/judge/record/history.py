"""The record of recent tests. The diagnosis looks back in it to the onset, and `share/` counts shares.

`TrialHistory` keeps a `TrialRecord` for each test. A later event about the same test replaces its record.
While no incident is open, events are *postponed*: they are only appended to a queue, and become records when
a caller reads them.

    writing   `add` during an incident, else `postpone`; `correct` for late arrivals; `add_call`; `forget`
    reading   `of`, `since` and `has_arrived`; the attributes `calls`, `skipped` and `stalls`

Two types of event make records: an `Outcome` is the state of one delivery, and a `Trial` is the result of any
other test. Records are kept by their *source*, which is the `Aspect` that they test. A heartbeat's arrival at
one receiver has one record under `LIVE`, which also holds its faults, such as a duplicate.
"""

from collections import OrderedDict, defaultdict, deque
from collections.abc import Iterable
from itertools import count
from math import inf
from operator import attrgetter

from msgspec.structs import replace

from canary.events import (
    Aspect,
    CanaryName,
    ErrorClass,
    Kind,
    Outcome,
    Route,
    Settled,
    Skipped,
    Stalled,
    Trial,
    Tried,
    Verdict,
)
from canary.judge.batches import Deliveries, Expected, Successes
from canary.judge.record.trial_record import ARRIVED, EXPECTED, LIVE, TrialRecord, source_of

Results = Outcome | Trial | Expected | Deliveries | Successes


def single_results(event: Results) -> Iterable[Outcome | Trial]:
    if isinstance(event, Outcome | Trial):
        return (event,)
    return event.events() if isinstance(event, Successes) else event.outcomes()


class PostponedEvents:
    """Keeps at least the latest `kept` results, and drops the oldest events beyond that."""

    __slots__ = ("_events", "_kept", "_sizes", "size")

    def __init__(self, kept: int) -> None:
        self._kept = kept
        self._events: deque[Results] = deque()
        self._sizes: deque[int] = deque()
        """The number of results in each event. One queue of pairs would take much more memory."""
        self.size = 0
        """The number of results in all events."""

    def add(self, event: Results, size: int) -> None:
        self._events.append(event)
        self._sizes.append(size)
        self.size += size
        while self.size - self._sizes[0] >= self._kept:
            self.size -= self._sizes.popleft()
            self._events.popleft()

    def forget(self, before_at: float) -> None:
        while self._events and self._events[0].at < before_at:
            self.size -= self._sizes.popleft()
            self._events.popleft()

    def take(self) -> list[Outcome | Trial]:
        """Remove all events and return them, with a separate event for each result."""
        taken: list[Outcome | Trial] = []
        for event in self._events:
            taken += single_results(event)
        self._events.clear()
        self._sizes.clear()
        self.size = 0
        return taken


RECENT_MAX = 20_000
"""Records that are kept for each aspect. For outcomes, these are nine minutes of 36 routes at 1 Hz.

Only a loss below 2 % takes longer than that to raise its alarm, and its last nine minutes locate it well
enough. Trials of the other aspects are less frequent.
"""

CALLS_KEPT = STALLS_KEPT = 200
SKIPPED_KEPT = 1000

DISORDER_S = 30.0
"""Records are in the order of their due times, except by up to this time: a lookup is repeated until
`audit_window_s` after the deadline."""

TrialChange = tuple[Aspect, TrialRecord | None, TrialRecord]
"""The aspect of a trial, its record before an event (None if it is new), and its record after it."""

_Key = tuple[object, object]
"""(heartbeat, route) for a delivery, (heartbeat, number) for a lookup, and else (None, number)."""
_Records = OrderedDict[_Key, TrialRecord]


class TrialHistory:
    """Keeps each trial at least until its result is final. `kept` replaces `RECENT_MAX`."""

    def __init__(self, kept: int | None = None) -> None:
        self._kept = kept or RECENT_MAX
        self._records = {aspect: _Records() for aspect in Aspect}
        self._numbers = count()
        """Keys for the trials that no later event changes."""
        self._postponed = {aspect: PostponedEvents(self._kept) for aspect in Aspect}
        self._postponed[Aspect.ARRIVAL] = self._postponed[LIVE]  # they share their records
        self._late = deque[Settled](maxlen=self._kept)
        """The arrivals after the deadline whose records are not corrected yet."""
        self.corrected_at = -inf
        """When a heartbeat last arrived after its deadline."""
        self.calls = defaultdict[tuple[str, Aspect], deque[Tried]](lambda: deque(maxlen=CALLS_KEPT))
        """The new sessions and the reads of each shard as they were made. Not each becomes a trial."""
        self.skipped = deque[Skipped](maxlen=SKIPPED_KEPT)
        self.stalls = deque[Stalled](maxlen=STALLS_KEPT)

    def add_call(self, shard: str, call: Tried) -> None:
        """Store a call, unless it shows nothing about the chat.

        That is so if it is `excused`, as by a fault of the agent, or if it has a `remedy`: the chat has never
        permitted this call, which is an error in the configuration. A refusal by a rate limit is stored even
        if it is excused, because users meet that limit too.
        """
        calls = self.calls[shard, call.aspect]
        if call.is_unsent:
            # No request was made, because canary waits after the refusal of another kind of call. One entry
            # for the whole wait is enough.
            is_recorded = bool(calls) and is_rate_limited(calls[-1])
            if is_rate_limited(call) and not is_recorded:
                calls.append(call)
        elif not call.remedy and (is_rate_limited(call) or not call.excused):
            calls.append(call)

    def correct(self, settled: Settled) -> None:
        """Add the latency to the record of a heartbeat that has arrived after its deadline."""
        if settled.verdict is Verdict.LATE:
            self._late.append(settled)
            self.corrected_at = settled.at

    def has_arrived(self, record: TrialRecord, receivers: Iterable[CanaryName]) -> bool:
        """Return True if the heartbeat of `record` has reached one of these receivers in time."""
        self._catch_up(LIVE)
        deliveries = self._records[LIVE]
        for receiver in receivers:
            delivery = deliveries.get((record.heartbeat, Route(record.route.sender, receiver)))
            if delivery and delivery.live is ARRIVED:
                return True
        return False

    @property
    def complete_from_at(self) -> float:
        """The due time from which no delivery has been dropped for lack of room. -inf while there is room."""
        self._catch_up(LIVE)
        deliveries = self._records[LIVE]
        return _oldest(deliveries).due_at if len(deliveries) >= self._kept else -inf

    def postpone(self, event: Results) -> None:
        """Store trials, and process them only when the trials are read. Use this while no shard fails."""
        if isinstance(event, Deliveries):
            self._postponed[LIVE].add(event, len(event.places))
        elif isinstance(event, Successes):
            self._postponed[event.aspect].add(event, len(event.routes))
        elif isinstance(event, Trial):
            self._postponed[event.aspect].add(event, 1)
        elif isinstance(event, Outcome) and event.live is not EXPECTED:  # what is only expected shows nothing
            self._postponed[LIVE].add(event, 1)

    def forget(self, before_at: float) -> None:
        """Drop the trials from before this time."""
        for postponed in self._postponed.values():
            postponed.forget(before_at)
        for events in (self._late, self.skipped, self.stalls):
            while events and events[0].at < before_at:
                events.popleft()
        for records in self._records.values():
            while records and _oldest(records).due_at < before_at:
                records.popitem(last=False)

    def _catch_up(self, source: Aspect) -> None:
        """Apply the postponed events and the late arrivals to the records of one aspect."""
        if self._postponed[source].size:
            for event in sorted(self._postponed[source].take(), key=attrgetter("due_at")):
                self._add(source, event)
        records = self._records[source]
        while self._late and source is LIVE:
            late = self._late.popleft()
            if record := records.get((late.heartbeat, late.route)):
                records[late.heartbeat, late.route] = replace(record, latency_s=late.latency_s)

    def of(self, source: Aspect) -> Iterable[TrialRecord]:
        """Return the recent trials of one aspect, oldest first."""
        self._catch_up(source)
        return self._records[source].values()

    def since(self, source: Aspect, from_at: float) -> list[TrialRecord]:
        """Return the trials of one aspect that were due at `from_at` or later, oldest first."""
        self._catch_up(source)
        found: list[TrialRecord] = []
        stop_at = from_at - DISORDER_S
        # An `OrderedDict` is also a `dict`, and iterating it as one is faster: its own iterator hashes each
        # key again. Both have the same order, because `move_to_end` is never called.
        for record in reversed(dict.values(self._records[source])):
            if record.due_at >= from_at:
                found.append(record)
            elif record.due_at < stop_at:
                break
        return found[::-1]

    def add(self, event: Outcome | Trial) -> TrialChange:
        """Store a result. It may change a record: a lookup that found nothing, for example, is repeated."""
        source = LIVE if isinstance(event, Outcome) else source_of(event.aspect)
        self._catch_up(source)
        return self._add(source, event)

    def _add(self, source: Aspect, event: Outcome | Trial) -> TrialChange:
        """Merge an event into the record of its test, or make a new record.

        `at` stays that of the first result, and a latency stays unless the event has one. An `Outcome` sets
        `live` and `excuse`. A failed `Trial` puts its kind first in `failed`.
        """
        records = self._records[source]
        key: _Key
        if source is LIVE or isinstance(event, Outcome):
            key = event.heartbeat, event.route
        elif source is Aspect.LOOK:
            key = _lookup_key(event, records)
        else:
            key = None, next(self._numbers)
        before = records.get(key)
        known = before
        if known is None:
            # A `Trial` with the source `LIVE` is about an arrival. An `Outcome` replaces this state below.
            live = ARRIVED if source is LIVE else None
            known = TrialRecord(event.heartbeat, event.route, event.due_at, event.labels, live)
        had_result = before is not None and before.live is not EXPECTED
        at = known.at if had_result else event.at
        latency_s = known.latency_s if event.latency_s is None else event.latency_s
        # The latest event has the right labels: a fault names the session on which its heartbeat arrived.
        after = replace(known, route=event.route, labels=event.labels, at=at, latency_s=latency_s)
        if isinstance(event, Outcome):
            after = replace(after, live=event.live, excuse=event.excuse)
        elif event.failed:
            after = replace(after, failed={event.failed: event.reason, **known.failed}, code=event.code)
        records[key] = after
        # A delivery that is still awaited is not dropped, and neither are the records after it.
        while len(records) > self._kept and next(iter(records.values())).over:
            records.popitem(last=False)
        return source, before, after


def _oldest(records: _Records) -> TrialRecord:
    return next(iter(records.values()))


def _lookup_key(event: Trial, lookups: _Records) -> _Key:
    """Return the heartbeat, and the number of this lookup among its lookups.

    A lookup that finds nothing has two events: STALE after the first answer, and LOST or UNREPLAYED at the
    end. Both get the same key.
    """
    number = 0
    is_final = event.failed is Kind.LOST or event.failed is Kind.UNREPLAYED
    while before := lookups.get((event.heartbeat, number)):
        if is_final and before.failed.keys() == {Kind.STALE}:
            break
        number += 1
    return event.heartbeat, number


def is_rate_limited(call: Tried) -> bool:
    return call.code is not None and call.code.error_class is ErrorClass.RATE_LIMIT
