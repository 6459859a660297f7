"""Decides which attempts get a trace: a share of the successful ones, and the failed ones at a bounded rate.

An attempt is a connection, a history read, or the end of a session. Heartbeats have their own traces.

The fleet decides and not the exporter, so that an incident names only traces that exist.
"""

import re
from collections.abc import Callable, Mapping
from itertools import count

import trio

from canary.config.records import NodeFrom
from canary.drivers import DriverError
from canary.drivers.codes import code_of
from canary.drivers.net.tracing import Tracing
from canary.drivers.node_names import named_build, named_node, node_and_build_of
from canary.events import UNKNOWN, Attempted, Canary, HeartbeatId, Operation, is_sampled, trace_id

WINDOW_S, FAILURES_MAX = 60.0, 10
"""A shard gets at most so many traces of failures within this time."""
SIMILAR_MAX = 6
"""Once a shard has so many traces in the window, the rest of `FAILURES_MAX` is kept for new sorts of
failure.

For example, a deploy ends sessions and refuses connections at each node. If its build then fails the
login, that must still have a trace.
"""

STAGES_MAX = 50
"""Of an attempt with more stages, the last ones are kept. They include the one that has ended it."""

NamePlaces = tuple[NodeFrom | None, NodeFrom | None]
"""Where an HTTP answer names its node, and where its build."""


class Attempts:
    """Creates the attempts of a run, and passes those that get a trace to `tell`, which must not wait.

    `epoch` is the id of the run. `successes` is the share of the successful attempts that get a trace.
    `places` has those of each shard.
    """

    def __init__(
        self,
        epoch: str = "",
        successes: float = 0.0,
        tell: Callable[[Attempted], None] = lambda _: None,
        places: Mapping[str, NamePlaces] = {},
    ) -> None:
        self._places = places
        self._epoch = epoch
        self._successes = successes
        self._tell = tell
        self._numbers = count(1)
        self._traced: dict[str, list[Attempted]] = {}
        """The latest failures with a trace, by shard."""

    def begin(self, operation: Operation, canary: Canary, traceparent: str = "") -> Attempt:
        """Return the `with` block of an attempt.

        With a `traceparent`, the server's spans join that span and not the attempt.
        """
        name = HeartbeatId(f"{self._epoch}.{canary.name}.{operation.value}-{next(self._numbers)}")
        places = self._places.get(canary.shard, (None, None))
        return Attempt(name, operation, canary, traceparent, self._report, places)

    def _report(self, attempt: Attempted) -> None:
        if attempt.error:
            gets_trace = self._admit_failure(attempt)
        else:
            gets_trace = is_sampled(trace_id(attempt.id), self._successes)
        if gets_trace:
            self._tell(attempt)

    def _admit_failure(self, failure: Attempted) -> bool:
        """Return whether this failure gets a trace, and if so, count it."""
        recent_at = failure.at - WINDOW_S
        recent = [traced for traced in self._traced.get(failure.shard, ()) if traced.at >= recent_at]
        if any(_is_repetition(failure, traced) for traced in recent):
            return False
        sort = _sort_of(failure)
        is_known_sort = any(_sort_of(traced) == sort for traced in recent)
        limit = SIMILAR_MAX if is_known_sort else FAILURES_MAX
        if len(recent) >= limit:
            return False
        self._traced[failure.shard] = [*recent, failure]
        return True


def _is_repetition(failure: Attempted, earlier: Attempted) -> bool:
    is_same_call = failure.operation == earlier.operation and failure.node == earlier.node
    return is_same_call and failure.error == earlier.error


def _sort_of(failure: Attempted) -> tuple[Operation, object]:
    """Return a value that is equal for failures which probably have the same cause."""
    failed_stages = {(stage.name, stage.error_type) for stage in failure.stages if stage.error_type}
    if failed_stages:
        return failure.operation, failed_stages
    # The errors of two nodes or users usually differ only in numbers.
    return failure.operation, re.sub(r"\d+", "", failure.error)


class Attempt(Tracing):
    """One attempt. It gets no trace unless `end` is called, inside its `with` block or after it."""

    __slots__ = ("_canary", "_operation", "_places", "_report")

    def __init__(
        self,
        name: HeartbeatId,
        operation: Operation,
        canary: Canary,
        traceparent: str,
        report: Callable[[Attempted], None],
        places: NamePlaces,
    ) -> None:
        super().__init__(traceparent, name)
        self._operation = operation
        self._canary = canary
        self._report = report
        self._places = places

    def node_and_build(self, failure: DriverError | None = None) -> tuple[str, str]:
        """Return `Tried.node` and `Tried.build` of this attempt. Call this before `end`.

        Behind a load balancer, they are what the failure names, or else the last HTTP answer. Otherwise the
        node is the configured one.
        """
        if not self._canary.is_balanced:
            return self._canary.node or UNKNOWN, ""
        named = (UNKNOWN, UNKNOWN) if failure is None else node_and_build_of(failure)
        if named != (UNKNOWN, UNKNOWN) or self.last_answer is None:
            return named
        status, headers, body = self.last_answer
        if failure is not None and status is not None:
            code = code_of(failure)
            if code is None or code.status != status:
                return named  # the failure came after that answer, on another connection
        node_from, build_from = self._places
        return named_node(node_from, headers, body) or UNKNOWN, named_build(
            build_from, headers, body
        ) or UNKNOWN

    def end(self, error: str = "", node: str | None = None) -> None:
        """Stop recording. `error` is empty after a success. The default `node` is the configured one."""
        canary = self._canary
        if node is None or node == UNKNOWN:
            node = canary.node
        stages = tuple(self.stages[-STAGES_MAX:])
        self.is_open = False
        self.stages.clear()  # the block of a session lasts long
        self.last_answer = None
        self._report(
            Attempted(
                self.attempt,
                self._operation,
                canary.name,
                canary.region,
                canary.shard,
                node,
                self.began_at,
                trio.current_time(),
                error,
                stages,
            )
        )
