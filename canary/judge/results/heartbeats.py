"""The tests of the rows send and receive, and the time over which they are counted.

While all is well, a finding is only appended to a queue. Results are made from the queues during an incident.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import product, takewhile
from math import floor, inf
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.events import (
    Aspect,
    ErrorClass,
    ErrorCode,
    HeartbeatId,
    Kind,
    Labels,
    Live,
    Outcome,
    Refused,
    Route,
    Settled,
    Trial,
    Unanswered,
    Verdict,
)
from canary.judge.batches import Deliveries, Successes
from canary.judge.crossings import Crossings
from canary.judge.results.calls import SilentSession
from canary.judge.results.rows import Result

BATCHES_KEPT = 2048
"""The latest batches of each type, for all shards together. The ledger keeps their tables in any case."""

EVENTS_KEPT, EVENTS_KEPT_S = 50_000, 600.0
"""The limits for the events about single routes, of which a healthy chat has nearly none."""

WINDOW_S = (6.0, 60.0)
"""The shortest and the usual longest time over which a row is counted."""

FAILURES = (5, 40)
"""A row with an alarm is counted over the longest time until it has the second number of failures. Chance
then changes its share by about a sixth. It is counted beyond that time until it has the first number."""

ROUNDING_S = 1e-3
"""The limits of a window can be due times, which rounding must not move to the other side."""

SlowBound = Callable[[str, Route], float]
"""Returns the latency above which a delivery on this shard and route is slow, in seconds."""

_Single = Outcome | Trial | Settled


class Window(NamedTuple):
    """The tests that were due after `from_at` and by `until_at`."""

    results: list[Result]
    from_at: float
    until_at: float


class HeartbeatResults:
    """Keeps the latest findings about heartbeats. Pass each finding of the ledger to `observe`."""

    def __init__(self, slow_bound_s: SlowBound) -> None:
        self._slow_bound_s = slow_bound_s
        self._deliveries = deque[Deliveries](maxlen=BATCHES_KEPT)
        self._sends = deque[Successes](maxlen=BATCHES_KEPT)
        self._singles = deque[_Single](maxlen=EVENTS_KEPT)
        self._codes: dict[HeartbeatId, ErrorCode | None] = {}
        """The class of error of each failed send."""

    def observe(self, findings: Iterable[object]) -> None:
        for finding in findings:
            if type(finding) is Deliveries:
                self._deliveries.append(finding)
            elif type(finding) is Successes:
                if finding.aspect is Aspect.SEND:
                    self._sends.append(finding)
            elif isinstance(finding, _Single) and _is_a_result(finding):
                self._singles.append(finding)
                while self._singles[0].at < finding.at - EVENTS_KEPT_S:
                    self._singles.popleft()

    def observe_answer(self, answer: Refused | Unanswered) -> None:
        put_bounded(self._codes, answer.heartbeat, answer.code, BATCHES_KEPT)

    @property
    def complete_from_at(self) -> float:
        """The time from which no result has been dropped for lack of room."""
        queues = (self._deliveries, self._sends, self._singles)
        return max((queue[0].at for queue in queues if len(queue) == queue.maxlen), default=-inf)

    def sends(self, shard: str, from_at: float) -> list[Result]:
        """Return the sends that were answered or given up from this time on, by their due times."""
        # The latency counts from the send, and not from the due time, so that it has no delay of the agent.
        began_at = {one.arrivals.heartbeat.id: one.arrivals.began_at for one in self._batches(shard, from_at)}
        results = []
        for sent in takewhile(lambda one: one.at >= from_at, reversed(self._sends)):
            if (labels := sent.labels[0]).shard == shard and sent.heartbeat:
                latency_s = max(sent.at - began_at.get(sent.heartbeat, sent.due_at), 0.0)
                results.append(self._success(sent.due_at, sent.at, sent.routes[0], labels, latency_s))
        for trial in self._events(shard, from_at):
            if isinstance(trial, Trial) and trial.aspect is Aspect.SEND and trial.heartbeat:
                code = self._codes.get(trial.heartbeat, ErrorCode(ErrorClass.TIMEOUT))
                results.append(_failure(trial, trial.failed)._replace(code=code, reason=trial.reason))
        return sorted(results, key=lambda result: result.due_at)

    def deliveries(self, shard: str, from_at: float, is_overdue_slow: bool) -> list[Result]:
        """Return the deliveries that were judged from this time on, by their due times.

        One that is overdue may still arrive by the deadline. It counts as missing, unless `is_overdue_slow`.
        """
        results: dict[tuple[HeartbeatId | None, Route], Result] = {}
        for batch in self._batches(shard, from_at):
            table = batch.arrivals
            for place in batch.places:
                route, latency_s = table.routes[place], table.received_at[place] - table.began_at
                results[table.heartbeat.id, route] = self._success(
                    table.heartbeat.due_at, batch.at, route, table.labels[place], latency_s
                )
        for event in self._events(shard, from_at):
            key = event.heartbeat, event.route
            before = results.get(key)
            if result := self._after_event(before, event, is_overdue_slow):
                results[key] = result._replace(at=before.at) if before else result
            elif isinstance(event, Outcome):
                results.pop(key, None)
        return sorted(results.values(), key=lambda result: result.due_at)

    def tested_nodes(self, shard: str, after_at: float) -> tuple[str, ...]:
        """Return the nodes of receivers that are tested by the heartbeats which were due after this time."""
        batches = (one for one in self._batches(shard, after_at) if one.arrivals.heartbeat.due_at > after_at)
        labels = (one.arrivals.labels[at] for one in batches for at in one.places)
        paths, crossings = sorted({(one.sender.node, one.receiver.node) for one in labels}), Crossings()
        for sender, receiver in paths:
            crossings.note(sender, receiver, inf)
        nodes = {receiver for _, receiver in paths}
        accept_sends = any(sender in nodes for sender, _ in paths)
        return tuple(sorted(nodes.difference(crossings.untested(nodes, after_at, accept_sends))))

    def _after_event(self, before: Result | None, event: _Single, is_overdue_slow: bool) -> Result | None:
        """Return the result of a delivery after a further event. None if the event gives it no result."""
        match event:
            case Outcome(live=Live.ARRIVED):
                return self._success(
                    event.due_at, event.at, event.route, event.labels, event.latency_s or 0.0
                )
            case Outcome(live=Live.OVERDUE) if is_overdue_slow:
                return _failure(event, None)._replace(is_slow=True)
            case Outcome(live=Live.OVERDUE | Live.MISSED):
                return _failure(event, Kind.UNDELIVERED)
            case Settled() if before:
                return before._replace(failed=Kind.LATE, latency_s=event.latency_s)
            case Trial(aspect=Aspect.ARRIVAL | Aspect.LEAK):
                return _failure(event, event.failed)
        return None

    def _success(self, due_at: float, at: float, route: Route, labels: Labels, latency_s: float) -> Result:
        is_slow = latency_s > self._slow_bound_s(labels.shard, route)
        nodes = labels.sender.node, labels.receiver.node
        return Result(due_at, at, route.receiver, None, latency_s, is_slow, None, "", *nodes, route.sender)

    def _batches(self, shard: str, from_at: float) -> Iterator[Deliveries]:
        recent = takewhile(lambda one: one.at >= from_at, reversed(self._deliveries))
        return (one for one in recent if one.arrivals.heartbeat.shard == shard)

    def _events(self, shard: str, from_at: float) -> list[_Single]:
        recent = takewhile(lambda one: one.at >= from_at, reversed(self._singles))
        return [one for one in recent if one.labels.shard == shard][::-1]


def _is_a_result(event: _Single) -> bool:
    if isinstance(event, Outcome):
        return event.live is not Live.EXPECTED
    if isinstance(event, Settled):
        return event.verdict is Verdict.LATE
    # The detector's trials for slow arrivals are only a sample of them.
    is_of_heartbeat = event.aspect in (Aspect.SEND, Aspect.ARRIVAL, Aspect.LEAK)
    return is_of_heartbeat and event.failed not in (None, Kind.LATE)


def _failure(event: Outcome | Trial, kind: Kind | None) -> Result:
    nodes, route = (event.labels.sender.node, event.labels.receiver.node), event.route
    return Result(event.due_at, event.at, route.receiver, kind, None, False, None, "", *nodes, route.sender)


def with_silences(
    results: list[Result], silences: Sequence[SilentSession], deadline_s: float
) -> list[Result]:
    """Add the deliveries that open sessions have missed while they got no data, as from a frozen node.

    The ledger excuses these, because they show nothing about the fan-out. Users miss them all the same.
    """
    if not silences:
        return results
    accepted = {(one.sender, one.due_at): one for one in results}
    known = {(one.sender, one.due_at, one.canary): one for one in results}
    for silence, one in product(silences, accepted.values()):
        if silence.noticed_at <= one.due_at + deadline_s < silence.until_at:
            missed = Result(one.due_at, one.at, silence.canary, Kind.UNDELIVERED, sender=one.sender)
            missed = missed._replace(sender_node=one.sender_node, receiver_node=silence.node)
            known.setdefault((one.sender, one.due_at, silence.canary), missed)
    return sorted(known.values(), key=lambda result: result.due_at)


def recent_window(
    results: Sequence[Result], since_at: float, until_at: float, period_s: float, has_alarm: bool
) -> Window:
    """Return the latest tests between the two times. `results` are sorted by their due times.

    The window has whole periods if it can, so that each sender has the same weight.
    """
    end_at = until_at + ROUNDING_S
    due = [one for one in results if since_at - ROUNDING_S <= one.due_at <= end_at]
    periods = floor((end_at - since_at) / period_s)
    if periods < 1:
        return _in_whole_rounds(Window(due, since_at - ROUNDING_S, end_at))
    (shortest_s, longest_s), (fewest, enough) = WINDOW_S, FAILURES
    first, failures = len(due), 0
    for number in range(1, periods + 1):
        length_s = number * period_s
        while first and due[first - 1].due_at > end_at - length_s:
            first -= 1
            failures += bool(due[first].failed or due[first].is_slow)
        needed = (fewest if length_s >= longest_s else enough) if has_alarm else 0
        if length_s >= shortest_s and failures >= needed:
            break
    window = Window(due[first:], end_at - length_s, end_at)
    return _in_whole_rounds(window) if length_s < shortest_s else window


def _in_whole_rounds(window: Window) -> Window:
    """Drop a few heartbeats so that each sender has as many as the others, if a failure remains then.

    A suspect shard gets extra heartbeats, so a short window can begin or end within a round.
    """
    heartbeats = sorted({(one.due_at, one.sender) for one in window.results})
    senders = {sender for _, sender in heartbeats}
    surplus = len(heartbeats) % max(len(senders), 1)
    if not surplus:
        return window
    without_oldest = heartbeats[surplus - 1][0] + ROUNDING_S, window.until_at
    without_newest = window.from_at, heartbeats[-surplus][0] - ROUNDING_S
    for from_at, until_at in (without_oldest, without_newest):
        counts = Counter(sender for due_at, sender in heartbeats if from_at <= due_at <= until_at)
        rest = [one for one in window.results if from_at <= one.due_at <= until_at]
        is_even = len({counts[sender] for sender in senders}) == 1
        if is_even and any(one.failed or one.is_slow for one in rest):
            return Window(rest, from_at, until_at)
    return window
