"""Reads the store and the replay of one shard, and reports the results.

Begin at `ShardLookups.look_up_batch`, which `auditor.py` calls for each batch of requests:

1. `_confirm` tries to find the whole batch in store and replay with one call, as is usual.
2. If that fails, `_look_up` reads each of the two, called an *oracle*, separately.

The answer for each heartbeat is reported as `Looked`, and the success or failure of the read as `Tried`. The
*asker* is the canary that reads.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from operator import attrgetter
from typing import NamedTuple

import trio
from msgspec import structs

from canary.bounded import put_bounded
from canary.drivers import Driver, DriverError, LookForbidden, LookImpossible, OwnFault, QuickLookup
from canary.drivers.calls import CALL_S, slow_text, waiting_up_to
from canary.drivers.codes import TIMEOUT, code_of
from canary.drivers.net.stopwatch import Stopwatch
from canary.drivers.net.tracing import Tracing
from canary.events import (
    Aspect,
    AuditDue,
    Canary,
    CanaryName,
    Heartbeat,
    HeartbeatId,
    Looked,
    Operation,
    Oracle,
    Tried,
    span_id,
)
from canary.fleet.attempts import Attempt
from canary.fleet.bugs import BugReporter, DriverBug
from canary.fleet.client import Client
from canary.fleet.read_pauses import ReadPauses
from canary.fleet.sender import ReportFact
from canary.supervision import isolated

PART = "lookups"
"""The name under which the supervisor counts the bugs in lookups. The ledger repeats the requests that one
has interrupted."""

SLOW_MAX_S = 10.0
"""The timeout of a read that follows a failed one. It is longer than the usual `CALL_S`, so that the alert
can say whether answers are slow or missing."""

CONFIRM_S = 1.0
"""Timeout of the one request that confirms a whole batch. After it, store and replay are asked separately,
because only one of them may fail to answer."""

REPLAY_MARGIN_S = 5.0
"""The replay is requested from this long before the oldest heartbeat.

It is not known whether the chat includes the start time itself, nor how far the clocks of agent and shard
differ."""

DueWall = Callable[[Heartbeat], float]

_OWN_FAILURES = (LookImpossible, OwnFault, DriverBug)
"""The errors of a read that do not count against the chat."""


class _SlowAnswer(DriverError):
    """A read has succeeded, but only after the usual timeout."""

    code = TIMEOUT


TRACED_MAX = 1000
"""The latest lookups whose repetitions add no spans of the server to a trace."""


class _AuditSpan(NamedTuple):
    """The span of a lookup, in the trace of the first heartbeat that it asks for."""

    heartbeat: Heartbeat
    oracle: Oracle
    id: str

    @classmethod
    def of(cls, heartbeat: Heartbeat, oracle: Oracle, asker: Canary) -> _AuditSpan:
        return cls(
            heartbeat, oracle, span_id(f"{oracle.value}:{asker.name}:{trio.current_time()}", heartbeat.id)
        )

    @property
    def traceparent(self) -> str:
        return f"00-{self.heartbeat.trace_id}-{self.id}-01"

    def mark(self, look: Looked, tracing: Tracing) -> Looked:
        """Return a result with the id of this span, if it is the result for the span's heartbeat."""
        if look.heartbeat == self.heartbeat.id and look.oracle is self.oracle:
            return structs.replace(look, span_id=self.id, http_version=tracing.http_version)
        return look


class ShardLookups:
    """Makes the reads of one shard. Their results go to `tell`, and update `pauses`.

    `due_wall` returns the Unix time of a heartbeat, from which its replay is requested. `answered` has the
    oracles that have ever answered, and is updated in place.
    """

    def __init__(
        self,
        driver: Driver,
        members: Mapping[CanaryName, Client],
        pauses: ReadPauses,
        tell: ReportFact,
        bugs: BugReporter,
        due_wall: DueWall,
        answered: set[Oracle] | None,
    ) -> None:
        self._driver = driver
        self._members = members
        self._pauses = pauses
        self._tell = tell
        self._bugs = bugs
        self._due_wall = due_wall
        self._answered_oracles = set() if answered is None else answered
        """The oracles that have answered any canary, also in earlier runs."""
        self._has_found_all = True
        """Whether the last lookup found all its heartbeats. If not, `_confirm` would probably fail too."""
        self._traced: dict[tuple[HeartbeatId, Oracle, CanaryName], None] = {}
        """The lookups that may be repeated, and whose heartbeat's trace has the server's spans already."""

    @cached_property
    def _quick(self) -> QuickLookup | None:
        # Cached, because the test of a protocol is slow.
        return self._driver if isinstance(self._driver, QuickLookup) else None

    async def look_up_batch(self, asker: Canary, batch: Sequence[AuditDue]) -> None:
        if await self._confirm(asker, batch):
            return
        async with trio.open_nursery() as nursery:
            for oracle in Oracle:
                heartbeats = [request.heartbeat for request in batch if oracle in request.oracles]
                if heartbeats and self._pauses.may_read(asker.name, oracle):
                    nursery.start_soon(self._look_up, asker, oracle, heartbeats)

    async def _confirm(self, asker: Canary, batch: Sequence[AuditDue]) -> bool:
        """Look up a batch in store and replay with one call. Return True if all of it is in both.

        Otherwise report nothing, not even a failed call, because the separate lookups follow.
        """
        is_failing = any(self._pauses.is_failing(asker.name, oracle) for oracle in Oracle)
        if is_failing or not self._has_found_all:
            return False
        # A request for only one of the two oracles needs the separate lookup.
        if any(len(request.oracles) < len(Oracle) for request in batch):
            return False
        watch = Stopwatch(excludes_login=True)
        node = None
        span = _AuditSpan.of(batch[0].heartbeat, Oracle.STORED, asker)
        tracing = Tracing(span.traceparent)
        try:
            if self._quick is not None:
                with trio.move_on_after(CONFIRM_S), tracing, watch:
                    node = await self._quick.has_all(
                        self._members[asker.name].user, [request.heartbeat for request in batch]
                    )
        except* Exception as errors:  # noqa: BLE001 - as in `_look_up`
            self._bugs.driver_error(errors, f"a lookup in shard {asker.shard}")
        if node is None:  # a heartbeat is missing, the call has failed, or the driver has no such call
            return False
        began_at = watch.began_at
        at = trio.current_time()
        self._answered_oracles.update(Oracle)
        for request in batch:
            for oracle in Oracle:
                look = Looked(request.heartbeat.id, oracle, True, began_at, at, node, asker.name)
                await self._tell(span.mark(look, tracing))
        await self._tell(Tried(asker.name, Aspect.READ, began_at, at, oracle=Oracle.STORED, node=node))
        return True

    async def _look_up(self, asker: Canary, oracle: Oracle, heartbeats: list[Heartbeat]) -> None:
        watch = Stopwatch(excludes_login=True)
        failure = None
        client = self._members[asker.name]
        is_failing = self._pauses.is_failing(asker.name, oracle)
        # The server's spans can join only one trace. Usually that is of a heartbeat which is asked for the
        # first time. After a failed read the next will probably fail too, so they join the attempt's own
        # trace, which shows that failure.
        new = (one for one in heartbeats if (one.id, oracle, asker.name) not in self._traced)
        span = next((_AuditSpan.of(heartbeat, oracle, asker) for heartbeat in new), None)
        attempt = client.attempts.begin(
            Operation.READ, asker, "" if is_failing or not span else span.traceparent
        )
        try:
            with attempt, watch, waiting_up_to(SLOW_MAX_S if is_failing else CALL_S):
                answers = await _facts_from_driver(self._driver, client, oracle, heartbeats, self._due_wall)
        except* Exception as errors:  # noqa: BLE001 - a bug in one lookup must not end the agent; the ledger repeats the request
            failure = self._bugs.driver_error(errors, f"a lookup in shard {asker.shard}")
        if failure is not None:
            await self._report_failure(asker, oracle, attempt, watch.began_at, failure)
            return
        began_at = watch.began_at
        at = trio.current_time()
        self._answered_oracles.add(oracle)
        self._has_found_all = all(answer.found for answer in answers)
        if span and not self._has_found_all:
            put_bounded(self._traced, (span.heartbeat.id, oracle, asker.name), None, TRACED_MAX)
        for answer in answers:
            await self._tell(span.mark(answer, attempt) if span else answer)
        # This read has succeeded only thanks to the longer timeout. Its answers are valid, but the read
        # counts as failed, as it would have with the usual timeout.
        if is_failing and at > began_at + CALL_S:
            await self._report_failure(
                asker, oracle, attempt, began_at, _SlowAnswer(slow_text(at - began_at))
            )
            return
        self._pauses.note_success(asker.name, oracle)
        node, build = attempt.node_and_build()
        await self._tell(Tried(asker.name, Aspect.READ, began_at, at, oracle=oracle, node=node, build=build))

    async def _report_failure(
        self, asker: Canary, oracle: Oracle, attempt: Attempt, began_at: float, failure: DriverError
    ) -> None:
        at = trio.current_time()
        if not isinstance(failure, LookImpossible):  # an impossible lookup is no load for the chat
            self._pauses.note_failure(asker.name, oracle, at)
        is_own = isinstance(failure, _OWN_FAILURES)
        remedy = ""
        if isinstance(failure, LookForbidden) and oracle not in self._answered_oracles:
            remedy = failure.remedy  # a read that has never worked is a configuration error
        is_slow = isinstance(failure, _SlowAnswer)
        node, build = attempt.node_and_build(failure)
        if not is_own and not remedy:
            attempt.end(str(failure), self._members[asker.name].name_of(node))
        await self._tell(
            Tried(
                asker.name,
                Aspect.READ,
                began_at,
                at,
                error=str(failure),
                oracle=oracle,
                excused=is_own,
                remedy=remedy,
                is_slow=is_slow,
                code=code_of(failure),
                node=node,
                build=build,
                is_unsent=failure.is_unsent,
            )
        )


async def read_again(
    asker: Client,
    oracle: Oracle,
    heartbeat: Heartbeat,
    tell: ReportFact,
    bugs: BugReporter,
    is_for_alert: bool,
) -> None:
    """Look up an earlier heartbeat again, and report only whether the read has worked.

    `extra.row_tests` calls this to test the history. If `is_for_alert`, the result raises and ends no
    alarm.
    """
    failure = None
    answers: list[Looked] = []
    watch = Stopwatch(excludes_login=True)
    with isolated(PART):
        attempt = asker.attempts.begin(Operation.READ, asker.canary)
        due_wall = attrgetter("due_wall")
        try:
            with attempt, watch:
                answers = await _facts_from_driver(asker.driver, asker, oracle, [heartbeat], due_wall)
        except* Exception as errors:  # noqa: BLE001 - as in `_look_up`
            failure = bugs.driver_error(errors, f"a lookup in shard {heartbeat.shard}")
        name = asker.canary.name
        at = trio.current_time()
        node, build = attempt.node_and_build(failure)
        call = Tried(
            name,
            Aspect.READ,
            watch.began_at,
            at,
            oracle=oracle,
            is_for_alert=is_for_alert,
            node=node,
            build=build,
        )
        if answers:
            await tell(call)
        elif failure is not None and not isinstance(failure, _OWN_FAILURES):
            await tell(structs.replace(call, error=str(failure), code=code_of(failure)))


async def _facts_from_driver(
    driver: Driver, asker: Client, oracle: Oracle, heartbeats: list[Heartbeat], due_wall: DueWall
) -> list[Looked]:
    with Stopwatch(excludes_login=True) as watch:
        if oracle is Oracle.STORED:
            found = await driver.stored(asker.user, heartbeats)
        else:
            since_wall = min(map(due_wall, heartbeats)) - REPLAY_MARGIN_S
            found = await driver.replayed(asker.user, heartbeats, since_wall)
    began_at = watch.began_at
    at = trio.current_time()
    # The answer proves nothing about the heartbeats in `found.unknown`.
    answered = [heartbeat.id for heartbeat in heartbeats if heartbeat.id not in found.unknown]
    return [
        Looked(
            heartbeat_id,
            oracle,
            heartbeat_id in found.ids,
            began_at,
            at,
            found.node,
            asker.canary.name,
            heartbeat_id in found.stranded,
        )
        for heartbeat_id in answered
    ]
