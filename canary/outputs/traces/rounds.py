"""Builds the spans of a round of probes, after the fact. `spans.py` describes them, and `builder.py` what Jaeger needs of their times.

The probes of a round end minutes apart, and each is exported when it has ended. So the root only marks the begin of the round:
Jaeger adds no clock-skew warning to a child that is longer than its parent.
"""

from collections.abc import Iterator, Sequence
from hashlib import blake2b
from typing import NamedTuple

from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.trace.status import Status, StatusCode

from canary.events import UNKNOWN, Kind, Probed, round_of, trace_id
from canary.journal import Author
from canary.outputs.functions import failure_text
from canary.outputs.otlp.sdk import finished_span
from canary.outputs.traces import spans
from canary.outputs.traces.builder import resource_of
from canary.outputs.traces.spans import PROBE, RESULT, ROUND, STEP, Attributes, SpanType

TICK_S = 1e-6
"""The resolution of the times of spans."""


class _Part(NamedTuple):
    # A span without what all spans of a probe have in common. Times are Unix times.

    form: SpanType
    name: str
    span_id: str
    begins_at: float
    ends_at: float
    attributes: Attributes
    error: str = ""
    kind: Kind | None = None


def round_spans(probes: Sequence[Probed], author: Author, wanted: range | None = None) -> list[ReadableSpan]:
    """Return the spans of a round, or only of the probes with the indexes `wanted`. The root belongs to the first one.

    A step that several probes share has one span, below the first of them.
    """
    wanted = range(len(probes)) if wanted is None else wanted
    began_at = min(_began_at(probed) for probed in probes)
    root = _Part(ROUND, ROUND.name, _root_id(probes[0]), began_at - TICK_S, began_at, {})
    result = [_readable(root, "", probes[0], author)] if 0 in wanted else []
    for number in wanted:
        earlier_steps = {step.span_id for earlier in probes[:number] for step in earlier.steps}
        for span in probe_spans(probes[number], author):
            if f"{span.context.span_id:016x}" not in earlier_steps:
                result.append(span)
    return result


def probe_spans(probed: Probed, author: Author) -> list[ReadableSpan]:
    """Return the span of one probe, and then those of its steps and results, in order of time."""
    children = sorted([*_steps(probed), *_results(probed)], key=lambda part: part.begins_at)
    ended_at = max([probed.due_at, *(child.ends_at for child in children)])
    probe = _Part(
        PROBE,
        f"{PROBE.name} {probed.function}",
        _id(probed.id),
        _began_at(probed),
        ended_at + TICK_S,
        _node(probed.sender.node),
        _error(probed),
        _kind(probed),
    )
    child_spans = [_readable(child, probe.span_id, probed, author) for child in children]
    return [_readable(probe, _root_id(probed), probed, author), *child_spans]


def _began_at(probed: Probed) -> float:
    # A step may begin before the probe is due.
    return min([probed.due_at, *(step.began_at for step in probed.steps)])


def _kind(probed: Probed) -> Kind | None:
    # Returns the kind of the first failure.
    return next((observation.failed for observation in probed.observations if observation.failed), None)


def _error(probed: Probed) -> str:
    if _kind(probed):
        return failure_text(probed)
    if any(observation.is_judged for observation in probed.observations):
        return ""
    return f"not judged: {failure_text(probed)}"


def _steps(probed: Probed) -> Iterator[_Part]:
    users = [probed.sender, *(observation.receiver for observation in probed.observations)]
    nodes = {user.canary: user.node for user in users}
    for number, step in enumerate(probed.steps):
        yield _Part(
            STEP,
            f"{STEP.name} {step.name}",
            step.span_id or _id(f"step:{number}:{probed.id}"),
            step.began_at,
            step.at,
            {spans.USER: step.canary} | _node(nodes.get(step.canary, UNKNOWN)),
            step.error,
            _kind(probed) if step.error else None,
        )


def _results(probed: Probed) -> Iterator[_Part]:
    # Yields a span for each failure that no failed step of its two users shows already.
    with_failed_step = {step.canary for step in probed.steps if step.error}
    for observation in probed.observations:
        receiver = observation.receiver
        if not observation.failed or with_failed_step & {probed.sender.canary, receiver.canary}:
            continue
        latency_s = observation.latency_s
        yield _Part(
            RESULT,
            RESULT.name,
            _id(f"result:{receiver.canary}:{probed.id}"),
            probed.due_at,
            probed.at if latency_s is None else probed.due_at + latency_s,
            {spans.USER: receiver.canary} | _node(receiver.node),
            observation.reason or observation.failed.value,
            observation.failed,
        )


def _node(node: str) -> Attributes:
    return {spans.NODE: node, spans.PEER: node} if node != UNKNOWN else {}


def _root_id(probed: Probed) -> str:
    return _id(round_of(probed.id))


def _id(role: str) -> str:
    # Computed from the probe's id, so that a span which is exported twice has the same id.
    return blake2b(role.encode(), digest_size=8).hexdigest()


def _readable(part: _Part, parent_id: str, probed: Probed, author: Author) -> ReadableSpan:
    attributes: Attributes = {spans.USER: probed.sender.canary} | part.attributes
    if parent_id:
        attributes |= {
            spans.PROBE_ID: probed.id,
            spans.FUNCTION: probed.function,
            spans.FAILED_AT_ALL: bool(part.kind),
        }
    if part.kind:
        attributes[spans.KIND] = part.kind.value
    if part.error:
        attributes[spans.ERROR_TYPE] = part.kind.value if part.kind else "_OTHER"
    start_us = round(part.begins_at * 1e6)
    return finished_span(
        part.name,
        trace_id=trace_id(probed.id),
        span_id=part.span_id,
        parent_id=parent_id,
        resource=resource_of(author, probed.sender.region, probed.shard),
        attributes=attributes,
        kind=part.form.kind,
        status=Status(StatusCode.ERROR, part.error) if part.error else Status(),
        start_us=start_us,
        end_us=max(start_us + 1, round(part.ends_at * 1e6)),
    )
