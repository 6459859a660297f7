"""Builds the spans of one closed heartbeat, after the fact, with explicit times. `spans.py` describes them.

Six details are for Jaeger's pages, as of version 2.13:

* Jaeger returns the spans of a trace in random order, and its pages sort the children of a span by their
  start in microseconds. So no two of them start in the same microsecond.
* Jaeger adds a clock-skew warning to a child that begins before its parent, and to one that is shorter than
  its parent and ends after it (`calculateSkew` in `cmd/query/app/querysvc/internal/adjuster/clockskew.go`).
  So a summary that is added later begins with the root, and lasts longer.
* Jaeger adds a warning to a span without a duration.
* A row shows `peer.service` only if the span is of the kind `client` and has no children.
* The critical path cuts a span at the end of its parent (`sanitizeOverFlowingChildren` in jaeger-ui). A
  delivery outlasts its request. So `receive` is below the root, and has only a link to the server's span.
* The critical path begins at the child that ends last. So the last slow `receive` ends after an answer that
  came together with it. A shorter `send` would end before the server's span, which causes a skew warning.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import chain

from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.trace.status import Status, StatusCode
from opentelemetry.util.types import AttributeValue

from canary.events import ACCEPTED, FAILED, UNKNOWN, Closed, Kind, Settled, Verdict, span_id
from canary.journal import Author
from canary.judge.failures import (
    Failure,
    failures,
    leak_failure,
    look_failure,
    route_failures,
    send_failures,
)
from canary.judge.spotcheck import UNJUDGED
from canary.outputs.otlp.sdk import finished_span
from canary.outputs.traces import spans
from canary.outputs.traces.deploys import Deploys
from canary.outputs.traces.links import service_of
from canary.outputs.traces.lookups import lookup_series, was_never_stored
from canary.outputs.traces.spans import AUDIT, LEAK, RECEIVE, ROOT, SEND, WORST_FIRST, Attributes, SpanType

SPREAD_US = 1000
"""Agents that receive the same heartbeat do not know each other's spans. So that these do not begin in the
same microsecond, nor before `send`, each is delayed by this and by up to as much again, which follows from
its id.
"""

SERVER_CLOCK_ERROR_MAX_S = 60.0
"""If the begin of a server's span differs by more from the time of the send, it is ignored."""

TOGETHER_SHARE = 0.05
"""An answer came together with a delivery if it followed within this share of the delivery's duration."""

SEND_SHARE = 0.8
"""The send is the slow step of a delivery if it took this share of the time."""

MESSAGING_SYSTEM = "chat"
SLOW = "slow"
SLOWER = "within the deadline, and far slower than usual"
SLOW_SEND = "all deliveries waited until the chat had accepted the message"
LOST_AT_SEND = "this node accepted the message, and no lookup has found it in the store"
ELSEWHERE = "elsewhere"
FAILED_ELSEWHERE = "another agent reports that a delivery failed or was slow"

_NO_REACH = UNJUDGED | {Verdict.REJECTED}


def spans_of(closed: Closed, author: Author, deploys: Deploys | None = None) -> list[ReadableSpan]:
    """Return the spans that the agent `author` adds to the trace of a heartbeat, the root first.

    All ids follow from the heartbeat's id, so the spans of all agents form one trace. Only the sending agent
    adds the root. Another agent adds a summary span if it saw a failed or slow delivery. That is below the
    root if the root is known to show a failure, and otherwise a root itself.
    """
    is_sender = not closed.remote
    builder = _TraceBuilder(closed, author, deploys or Deploys(), has_summary(closed))
    builder.is_below_root = builder.has_summary and bool(closed.reported_wall)
    below = [
        *([builder.send(SEND.name)] if is_sender else []),
        *(builder.receive(settled, RECEIVE.name) for settled in closed.settled),
        *map(builder.audit, lookup_series(closed)),
        *(builder.leak(number) for number in range(len(closed.leaks))),
    ]
    return [builder.top(), *below] if is_sender or builder.has_summary else below


def has_summary(closed: Closed) -> bool:
    """Return True if another agent sent the heartbeat, and it failed or was slow at this one."""
    return closed.remote and _worst_failure(closed) is not None


def spans_since(
    closed: Closed, before: Closed, author: Author, deploys: Deploys | None = None
) -> list[ReadableSpan]:
    """Return the spans to add to a trace after the heartbeat's result has changed from `before`.

    A late arrival is such a change.
    The first span sums up the new result, because the root was exported with the old one. The others are the
    routes whose verdict or flags changed, with new span ids, later lookups and leaks, and the send
    if the heartbeat has turned out to be lost there.
    """
    builder = _TraceBuilder(closed, author, deploys or Deploys(), has_summary=True)
    builder.is_below_root = not closed.remote and any(one.verdict in FAILED for one in before.settled)
    builder.slow_send_s = _slow_send_s(before)  # as `send` was exported
    exported = {(settled.route, _result_words(before, settled)) for settled in before.settled}
    is_lost_since = builder.is_lost_at_send and not closed.remote and not was_never_stored(before)
    added = [
        *([builder.send(f"{SEND.name} ({Kind.LOST.value})")] if is_lost_since else []),
        *(
            builder.receive(settled, f"{RECEIVE.name} ({', '.join(_result_words(closed, settled))})")
            for settled in closed.settled
            if (settled.route, _result_words(closed, settled)) not in exported
        ),
        *map(builder.audit, lookup_series(closed, len(before.looks))),
        *(builder.leak(number) for number in range(len(before.leaks), len(closed.leaks))),
    ]
    return [builder.top(), *added] if added else []


@dataclass(slots=True)
class _TraceBuilder:
    # Times ending in `_us` are Unix times in microseconds. All other spans must be built before `top`, which
    # lasts as long as they do.

    closed: Closed
    author: Author
    deploys: Deploys
    has_summary: bool
    """The spans are below a summary of this result, and not directly below the root."""
    is_below_root: bool = False
    """The summary is a child of the root, and not a second root."""
    starts_us: set[int] = field(default_factory=set)
    ends_us: int = 0
    named_ids: dict[str, str] = field(default_factory=dict)
    """By role, the ids of the spans that a lookup has named to the server."""
    slow_send_s: float = field(init=False)
    is_lost_at_send: bool = field(init=False)

    def __post_init__(self) -> None:
        self.slow_send_s = _slow_send_s(self.closed)
        self.is_lost_at_send = was_never_stored(self.closed)

    @property
    def sender_region(self) -> str:
        return self.closed.settled[0].labels.sender.region if self.closed.settled else ""

    @property
    def due_us(self) -> int:
        return _microseconds(self.closed.heartbeat.due_at)

    @property
    def begins_us(self) -> int:
        """The earliest start of a span below the root."""
        if not self.is_below_root:
            return self.due_us
        return self.due_us + 1 + self._changes() + self._spread_us(self.top_role)

    @property
    def top_role(self) -> str:
        # Each agent has a summary for each of its results.
        summary = f"summary:{self.author.instance_id or self._agent_region()}:{_microseconds(self.closed.at)}"
        return summary if self.has_summary else "root"

    def top(self) -> ReadableSpan:
        """Return the root span, or the summary of a result that became known after its export."""
        closed, heartbeat = self.closed, self.closed.heartbeat
        worst = min(closed.settled, key=lambda settled: WORST_FIRST.index(settled.verdict), default=None)
        failed = _worst_failure(closed)
        attributes: Attributes = self._common() | {
            spans.SEND_LAG: closed.sent_at - heartbeat.due_at,
            spans.ANSWER: closed.answer,
        }
        attributes |= self._accepting_node()
        if any(is_slower(closed, settled) for settled in closed.settled):
            attributes[spans.SLOW] = True
        name, start_us = ROOT.name, self.begins_us
        if worst:
            # A heartbeat that arrived everywhere can still be missing in the store.
            verdict = Verdict.LOST if failed and failed.kind is Kind.LOST else worst.verdict
            attributes |= {spans.VERDICT: verdict.value, spans.REASON: (failed or worst).reason}
            if self.has_summary:
                name = f"{ROOT.name} ({_word(failed) if failed else verdict.value})"
        if self.has_summary and not self.is_below_root:
            # The newest summary is the first row, and the root comes after all of them.
            start_us -= 1 + self._changes() + self._spread_us(self.top_role)
        attributes |= _failure_attributes(failed)
        expected = [settled.verdict for settled in closed.settled if settled.verdict not in _NO_REACH]
        if expected:
            attributes[spans.REACH] = expected.count(Verdict.DELIVERED) / len(expected)
        ends_us, status = max(self.ends_us, _microseconds(closed.at)), _status(failed)
        if closed.reported_wall and not self.has_summary:
            # The other agent's spans have ended by then. The critical path would cut them at an earlier end.
            ends_us = max(ends_us, _microseconds(closed.reported_wall))
            if not failed:
                attributes |= {spans.FAILED_AT_ALL: True, spans.ERROR_TYPE: ELSEWHERE}
                attributes[spans.REASON] = FAILED_ELSEWHERE
                status = Status(StatusCode.ERROR, FAILED_ELSEWHERE)
        return self._readable(
            ROOT, name, self.top_role, start_us, ends_us, attributes, status, self._agent_region()
        )

    def send(self, name: str) -> ReadableSpan:
        closed, heartbeat = self.closed, self.closed.heartbeat
        attributes = self._common() | _messaging(closed, "send", heartbeat.sender)
        attributes |= {spans.ANSWER: closed.answer} | peer_attributes(closed.node)
        if closed.http_version:
            attributes[spans.HTTP_VERSION] = closed.http_version
        for failed in send_failures(closed):
            attributes |= _failure_attributes(failed)
        if closed.node is not None and closed.build is not None:
            attributes |= {spans.NODE: closed.node, spans.BUILD: closed.build}
        answered_at = closed.answered_at if closed.answered_at is not None else closed.at
        status = Status() if closed.answer == ACCEPTED else Status(StatusCode.ERROR, closed.answer)
        if self.is_lost_at_send:
            attributes |= {spans.FAILED_AT_ALL: True, spans.KIND: Kind.LOST.value}
            status = Status(StatusCode.ERROR, f"{Kind.LOST.value}: {LOST_AT_SEND}")
        elif self.slow_send_s:
            attributes |= {spans.FAILED_AT_ALL: True, spans.KIND: Kind.LATE.value}
            status = Status(StatusCode.ERROR, f"{SLOW}: {SLOW_SEND}")
        return self._child(SEND, name, name, closed.sent_at, answered_at, attributes, status)

    def receive(self, settled: Settled, name: str) -> ReadableSpan:
        """Return the span of one route."""
        attributes = self._common() | _messaging(self.closed, "receive", settled.route.receiver)
        attributes |= self._latency_error(settled) | self._network(settled) | _route_attributes(settled)
        attributes |= self._delivering_node(settled) | self._fan_out(settled)
        slow = _slow_failure(self.closed, settled)
        failed = next(iter(route_failures(settled)), slow)
        attributes |= _failure_attributes(failed) | ({spans.SLOW: True} if slow else {})
        status = Status() if failed and self._has_waited_for_send(settled) else self._own_status(failed)
        role = f"{name}:{settled.route.receiver}"
        begins_at, ends_at = self._receive_begins_at(settled), self._receive_ends_at(settled)
        if self.closed.remote:
            begins_at += max(0.0, min((SPREAD_US + self._spread_us(role)) / 1e6, (ends_at - begins_at) / 2))
        if settled.received_at is None and settled.verdict in UNJUDGED:
            # Otherwise it would look like a success that took as long as the deadline.
            ends_at = begins_at
            status = Status(StatusCode.ERROR, f"{settled.verdict.value}: {settled.reason}")
        return self._child(
            RECEIVE,
            name,
            role,
            begins_at,
            ends_at,
            attributes,
            status,
            settled.labels.receiver.region,
            settled.fan_out_span_id,
        )

    def _own_status(self, failed: Failure | None) -> Status:
        """Return the status of a `receive` or a lookup, which has no error for a loss that `send` shows."""
        return Status() if failed and failed.kind is Kind.LOST and self.is_lost_at_send else _status(failed)

    def _has_waited_for_send(self, settled: Settled) -> bool:
        if not self.slow_send_s or settled.received_at is None or settled.flags:
            return False
        return self.slow_send_s >= SEND_SHARE * (settled.received_at - self.closed.sent_at)

    def _receive_begins_at(self, settled: Settled) -> float:
        closed = self.closed
        if closed.remote:  # the root may have ended, so the span must begin with it
            return closed.heartbeat.due_at
        if settled.received_at is None and closed.answered_at is not None:
            return closed.answered_at
        return closed.sent_at

    def _receive_ends_at(self, settled: Settled) -> float:
        closed, received_at = self.closed, settled.received_at
        if received_at is None:
            return settled.at
        if not _is_delayed(closed, settled) or closed.remote or closed.answered_at is None:
            return received_at
        # Jaeger's critical path begins at the span that ends last. So the last `receive` of a slow heartbeat
        # ends a microsecond after an answer to `send` that came together with it.
        is_last = all(one.received_at is None or one.received_at <= received_at for one in closed.settled)
        is_together = 0 <= closed.answered_at - received_at <= TOGETHER_SHARE * (received_at - closed.sent_at)
        return (_microseconds(closed.answered_at) + 1) / 1e6 if is_last and is_together else received_at

    def _accepting_node(self) -> Attributes:
        closed = self.closed
        node, build = closed.node, closed.build
        if (
            node is None and closed.settled
        ):  # a refusal names no node, and the routes have the one that was asked
            sender = closed.settled[0].labels.sender
            node, build = sender.node, sender.build
        return self.deploys.attributes(closed.heartbeat.shard, node, build, closed.at)

    def _delivering_node(self, settled: Settled) -> Attributes:
        if settled.verdict is Verdict.REJECTED:  # a search must not blame a node that never got the message
            return {}
        receiver = settled.labels.receiver
        return self.deploys.attributes(self.closed.heartbeat.shard, receiver.node, receiver.build, settled.at)

    def _fan_out(self, settled: Settled) -> Attributes:
        if settled.fan_out_wall is None:
            return {}
        after_s = settled.fan_out_wall - self.closed.sent_at
        return {spans.FAN_OUT: after_s} if abs(after_s) < SERVER_CLOCK_ERROR_MAX_S else {}

    def _latency_error(self, settled: Settled) -> Attributes:
        error_s = self.closed.latency_error_s
        is_known = self.closed.remote and settled.latency_s is not None and error_s is not None
        return {spans.LATENCY_ERROR: error_s} if is_known and error_s is not None else {}

    def _network(self, settled: Settled) -> Attributes:
        if not (round_trip_s := self.closed.round_trip_s):
            return {}
        attributes: Attributes = {spans.ROUND_TRIP: round_trip_s}
        if settled.latency_s is not None and self.closed.latency_error_s is not None:
            network_s = round_trip_s / 2 if self.closed.remote else round_trip_s
            attributes[spans.NETWORK_SHARE] = network_s / max(settled.latency_s, network_s)
        return attributes

    def audit(self, numbers: Sequence[int]) -> ReadableSpan:
        """Return the span of a lookup and its repetitions."""
        looks = [self.closed.looks[number] for number in numbers]
        look = next((one for one in looks if one.span_id), looks[0])
        attributes = self._common() | {spans.ORACLE: look.oracle.value, spans.FOUND: look.found}
        attributes |= {spans.NODE: look.node} | peer_attributes(look.node)
        if look.http_version:
            attributes[spans.HTTP_VERSION] = look.http_version
        if look.asker:
            attributes[spans.ASKER] = look.asker
        if len(looks) > 1:
            attributes[spans.LOOKUPS] = len(looks)
        failed = look_failure(self.closed, numbers[-1])
        role = f"audit:{look.asker}:{numbers[0]}"  # each agent counts its own lookups of a heartbeat
        if look.span_id:
            self.named_ids[role] = look.span_id
        return self._child(
            AUDIT,
            f"{AUDIT.name} {look.oracle.value}",
            role,
            looks[0].began_at,
            looks[-1].at,
            attributes | _failure_attributes(failed),
            self._own_status(failed),
            self._regions().get(look.asker),
        )

    def leak(self, number: int) -> ReadableSpan:
        # The span ends with the record of the heartbeat, because the time of the receipt is not known.
        failed = leak_failure(self.closed, number)
        outsider = failed.route.receiver
        attributes = self._common() | _messaging(self.closed, "receive", outsider)
        attributes |= {spans.ROUTE_RECEIVER: outsider} | _failure_attributes(failed)
        return self._child(
            LEAK,
            LEAK.name,
            f"leak:{outsider}",
            self.closed.sent_at,
            self.closed.at,
            attributes,
            _status(failed),
        )

    def _agent_region(self) -> str:
        # An agent that has not sent the heartbeat has the canaries of one region, which received it.
        settled = self.closed.settled
        return settled[0].labels.receiver.region if self.closed.remote and settled else self.sender_region

    def _changes(self) -> int:
        # Grows with each change of the result.
        closed = self.closed
        changed = sum(len(settled.flags) + (settled.upgrades is not None) for settled in closed.settled)
        return changed + len(closed.looks) + len(closed.leaks)

    def _regions(self) -> dict[str, str]:
        regions: dict[str, str] = {self.closed.heartbeat.sender: self.sender_region}
        return regions | {one.route.receiver: one.labels.receiver.region for one in self.closed.settled}

    def _common(self) -> Attributes:
        heartbeat = self.closed.heartbeat
        return {
            spans.HEARTBEAT: heartbeat.id,
            spans.SEQUENCE: heartbeat.seq,
            spans.CHANNEL: heartbeat.shape.channel,
            spans.SIZE: heartbeat.shape.size,
            spans.TEXT: heartbeat.shape.text,
            spans.ROUTE_SENDER: heartbeat.sender,
            **spans.SYNTHETIC_TEST,
        }

    def _child(
        self,
        form: SpanType,
        name: str,
        role: str,
        begins_at: float,
        ends_at: float,
        attributes: Attributes,
        status: Status,
        region: str | None = None,
        linked_id: str = "",
    ) -> ReadableSpan:
        # The parent is the root or the summary. `linked_id` is a span of a server.
        start_us = max(self.begins_us, _microseconds(begins_at))
        while start_us in self.starts_us:
            start_us += 1
        self.starts_us.add(start_us)
        end_us = max(start_us + 1, _microseconds(ends_at))
        self.ends_us = max(self.ends_us, end_us)
        region = self.sender_region if region is None else region
        return self._readable(form, name, role, start_us, end_us, attributes, status, region, linked_id)

    def _spread_us(self, role: str) -> int:
        return int(self._own_id(role), 16) % SPREAD_US if self.closed.remote else 0

    def _readable(
        self,
        form: SpanType,
        name: str,
        role: str,
        start_us: int,
        end_us: int,
        attributes: Attributes,
        status: Status,
        region: str,
        linked_id: str = "",
    ) -> ReadableSpan:
        if status.status_code is StatusCode.ERROR:
            attributes = {spans.ERROR_TYPE: attributes.get(spans.KIND, "_OTHER"), **attributes}
        return finished_span(
            name,
            trace_id=self.closed.heartbeat.trace_id,
            span_id=self._own_id(role),
            parent_id=self._parent_id(role),
            linked_id=linked_id,
            resource=resource_of(self.author, region, self.closed.heartbeat.shard),
            attributes=attributes,
            kind=form.kind,
            status=status,
            start_us=start_us,
            end_us=end_us,
        )

    def _parent_id(self, role: str) -> str:
        if role != self.top_role:
            return self._own_id(self.top_role)
        return self._own_id("root") if self.is_below_root else ""

    def _own_id(self, role: str) -> str:
        return self.named_ids.get(role) or span_id(role, self.closed.heartbeat.id)


def _microseconds(at: float) -> int:
    return round(at * 1e6)


def _messaging(closed: Closed, operation: str, client: str) -> Attributes:
    return {
        spans.SYSTEM: MESSAGING_SYSTEM,
        spans.OPERATION_NAME: operation,
        spans.OPERATION_TYPE: operation,
        spans.MESSAGE_ID: closed.message_id or closed.heartbeat.id,
        spans.DESTINATION: closed.heartbeat.shape.channel,
        spans.CLIENT_ID: client,
    }


def peer_attributes(node: str | None) -> Attributes:
    return {spans.PEER: node, spans.PEER_NAME: node} if node and node != UNKNOWN else {}


def _route_attributes(settled: Settled) -> Attributes:
    sender, receiver = settled.labels.sender, settled.labels.receiver
    known: dict[str, AttributeValue | None] = {
        spans.ROUTE_RECEIVER: settled.route.receiver,
        spans.ROUTE_SENDER_REGION: sender.region,
        spans.ROUTE_SENDER_NODE: sender.node,
        spans.ROUTE_SENDER_BUILD: sender.build,
        spans.ROUTE_RECEIVER_REGION: receiver.region,
        spans.ROUTE_RECEIVER_NODE: receiver.node,
        spans.ROUTE_RECEIVER_BUILD: receiver.build,
        spans.ROUTE_SAME_NODE: settled.labels.same_node,
        spans.ROUTE_SAME_REGION: sender.region == receiver.region,
        spans.VERDICT: settled.verdict.value,
        spans.REASON: settled.reason,
        spans.SESSION: settled.labels.session,
        spans.LIVE: settled.received_at is not None,
        spans.STORED: settled.stored,
        spans.REPLAYED: settled.replayed,
        spans.LATENCY: settled.latency_s,
        spans.STAMP: settled.stamp and settled.stamp.value,
        spans.FLAGS: _flags(settled) or None,
        spans.UPGRADES: settled.upgrades and settled.upgrades.value,
    }
    attributes = {key: value for key, value in known.items() if value is not None}
    return attributes | peer_attributes(receiver.node)


def is_slower(closed: Closed, settled: Settled) -> bool:
    """Return whether a delivery was slow: within the deadline, and far above the usual latency."""
    return settled.verdict is Verdict.DELIVERED and settled.route.receiver in (closed.slower_at or ())


def _is_delayed(closed: Closed, settled: Settled) -> bool:
    return settled.verdict is Verdict.LATE or is_slower(closed, settled)


def _slow_send_s(closed: Closed) -> float:
    """Return the duration of the send if it has delayed all deliveries, and else 0.

    A chat may confirm a send only after its slowest delivery. The other deliveries are prompt then.
    """
    if closed.remote or closed.answer != ACCEPTED or closed.answered_at is None:
        return 0.0
    arrivals = [(one.received_at, one) for one in closed.settled if one.received_at is not None]
    if not any(_is_delayed(closed, settled) for _, settled in arrivals):
        return 0.0
    send_s, first_s = closed.answered_at - closed.sent_at, min(at for at, _ in arrivals) - closed.sent_at
    delayed_s = min(at for at, settled in arrivals if _is_delayed(closed, settled)) - closed.sent_at
    return send_s if min(send_s, first_s) >= SEND_SHARE * delayed_s else 0.0


class _Slow(Failure):
    """A slow delivery. Its kind is `late`, as in its incident."""


def _slow_failure(closed: Closed, settled: Settled) -> Failure | None:
    is_slow = is_slower(closed, settled)
    return _Slow(Kind.LATE, settled.heartbeat, settled.route, SLOWER) if is_slow else None


def _worst_failure(closed: Closed) -> Failure | None:
    slow = (failed for settled in closed.settled if (failed := _slow_failure(closed, settled)))
    return next(chain(failures(closed), slow), None)


def _word(failed: Failure) -> str:
    return SLOW if isinstance(failed, _Slow) else failed.kind.value


def _result_words(closed: Closed, settled: Settled) -> tuple[str, ...]:
    return settled.verdict.value, *_flags(settled), *([SLOW] if is_slower(closed, settled) else [])


def _flags(settled: Settled) -> list[str]:
    return sorted(flag.value for flag in settled.flags)


def _failure_attributes(failed: Failure | None) -> Attributes:
    return (
        {spans.FAILED_AT_ALL: True, spans.KIND: failed.kind.value} if failed else {spans.FAILED_AT_ALL: False}
    )


def _status(failed: Failure | None) -> Status:
    return Status(StatusCode.ERROR, f"{_word(failed)}: {failed.reason}") if failed else Status()


@cache
def resource_of(author: Author, region: str, shard: str) -> Resource:
    """Return the resource of an agent's spans. The SDK adds the attributes of OTEL_RESOURCE_ATTRIBUTES."""
    attributes = {
        spans.SERVICE: service_of(region),
        spans.NAMESPACE: author.fleet,
        spans.INSTANCE: author.instance_id or author.agent,
        spans.VERSION: author.version,
        spans.REGION: region,
        spans.FLEET: author.fleet,
        spans.SHARD: shard,
        spans.SYSTEM: MESSAGING_SYSTEM,
    }
    own = Resource.create({name: value for name, value in attributes.items() if value})
    return Resource({spans.HOST: author.agent}).merge(own) if author.agent else own
