"""Builds the spans of a round of probes, after the fact.

`spans.py` describes them, and `builder.py` what Jaeger needs of their times. The probes of a round end
minutes apart, and each is exported when it has ended. So the root sums up only the probes that are exported
with it. If a later one is the first to fail, it gets a second root.
"""

from collections.abc import Iterator, Sequence
from hashlib import blake2b
from typing import NamedTuple

from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.trace.status import Status, StatusCode

from canary.events import End, Kind, Probed, round_of, trace_id
from canary.journal import Author
from canary.outputs.functions import failure_text
from canary.outputs.otlp.sdk import finished_span
from canary.outputs.traces import spans
from canary.outputs.traces.builder import peer_attributes, resource_of
from canary.outputs.traces.deploys import Deploys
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


def round_spans(
    probes: Sequence[Probed], author: Author, wanted: range | None = None, deploys: Deploys | None = None
) -> list[ReadableSpan]:
    """Return the spans of a round, or only of the probes with the indexes `wanted`.

    The root belongs to the first one. A step that several probes share has one span, below the first of them.
    """
    wanted = range(len(probes)) if wanted is None else wanted
    deploys, known = deploys or Deploys(), probes[: wanted.stop]
    began_at = min(_began_at(probed) for probed in probes) - TICK_S
    failed = next((number for number, probed in enumerate(known) if probed.has_failed), None)
    shown, root_id = known[failed or 0], _root_id(probes[0])
    result = []
    if 0 in wanted:
        root = _root(ROUND.name, root_id, began_at, known, shown, deploys)
        result.append(_readable(root, "", shown, author))
    elif failed in wanted and (kind := _kind(shown)):
        # It begins earlier, so that it is the first row and names the trace.
        root_id = _id(f"summary:{shown.id}")
        root = _root(f"{ROUND.name} ({kind.value})", root_id, began_at - TICK_S, [shown], shown, deploys)
        result.append(_readable(root, "", shown, author))
    for number in wanted:
        earlier_steps = {step.span_id for earlier in probes[:number] for step in earlier.steps}
        for span in probe_spans(probes[number], author, deploys, root_id):
            if f"{span.context.span_id:016x}" not in earlier_steps:
                result.append(span)
    return result


def _root(
    name: str, span_id: str, began_at: float, below: Sequence[Probed], shown: Probed, deploys: Deploys
) -> _Part:
    # `shown` is the first probe that failed, if any did.
    attributes = _node(shown.sender, shown, deploys)
    kind = _kind(shown)
    if kind:
        attributes[spans.FUNCTION] = shown.function
    ended_at = max(_ended_at(probed) for probed in below) + TICK_S
    error = f"{shown.function}: {failure_text(shown)}" if kind else ""
    return _Part(ROUND, name, span_id, began_at, ended_at, attributes, error, kind)


def probe_spans(
    probed: Probed, author: Author, deploys: Deploys | None = None, root_id: str = ""
) -> list[ReadableSpan]:
    """Return the span of one probe, and then those of its steps and results, in order of time."""
    deploys = deploys or Deploys()
    children = sorted([*_steps(probed, deploys), *_results(probed, deploys)], key=lambda part: part.begins_at)
    probe = _Part(
        PROBE,
        f"{PROBE.name} {probed.function}",
        _id(probed.id),
        _began_at(probed),
        _ended_at(probed),
        _peer(probed.sender, probed, deploys) | _reply_attributes(probed),
        _error(probed),
        _kind(probed),
    )
    child_spans = [_readable(child, probe.span_id, probed, author) for child in children]
    return [_readable(probe, root_id or _root_id(probed), probed, author), *child_spans]


def _reply_attributes(probed: Probed) -> Attributes:
    if not any(step.part for step in probed.steps):
        return {}
    times = {spans.REPLY_TIMES[part]: round(took_s, 6) for part, took_s in probed.reply_times_s.items()}
    return {spans.GEN_AI_OPERATION: "chat", **times}


def _began_at(probed: Probed) -> float:
    # A step may begin before the probe is due.
    return min([probed.due_at, *(step.began_at for step in probed.steps)])


def _ended_at(probed: Probed) -> float:
    children = [*_steps(probed, Deploys()), *_results(probed, Deploys())]
    return max([probed.due_at, *(child.ends_at for child in children)]) + TICK_S


def _kind(probed: Probed) -> Kind | None:
    # Returns the kind of the first failure.
    return next((observation.failed for observation in probed.observations if observation.failed), None)


def _error(probed: Probed) -> str:
    if _kind(probed):
        return failure_text(probed)
    if any(observation.is_judged for observation in probed.observations):
        return ""
    return f"not judged: {failure_text(probed)}"


def _steps(probed: Probed, deploys: Deploys) -> Iterator[_Part]:
    users = [probed.sender, *(observation.receiver for observation in probed.observations)]
    ends = {user.canary: user for user in users}
    for number, step in enumerate(probed.steps):
        yield _Part(
            STEP,
            f"{STEP.name} {step.name}",
            step.span_id or _id(f"step:{number}:{probed.id}"),
            step.began_at,
            step.at,
            {spans.USER: step.canary}
            | (_peer(ends[step.canary], probed, deploys) if step.canary in ends else {}),
            step.error,
            _kind(probed) if step.error else None,
        )


def _results(probed: Probed, deploys: Deploys) -> Iterator[_Part]:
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
            {spans.USER: receiver.canary} | _peer(receiver, probed, deploys),
            observation.reason or observation.failed.value,
            observation.failed,
        )


def _node(user: End, probed: Probed, deploys: Deploys) -> Attributes:
    return deploys.attributes(probed.shard, user.node, user.build, probed.at)


def _peer(user: End, probed: Probed, deploys: Deploys) -> Attributes:
    return _node(user, probed, deploys) | peer_attributes(user.node)


def _root_id(probed: Probed) -> str:
    return _id(round_of(probed.id))


def _id(role: str) -> str:
    # Computed from the probe's id, so that a span which is exported twice has the same id.
    return blake2b(role.encode(), digest_size=8).hexdigest()


def _readable(part: _Part, parent_id: str, probed: Probed, author: Author) -> ReadableSpan:
    attributes: Attributes = {spans.USER: probed.sender.canary, spans.FAILED_AT_ALL: bool(part.kind)}
    attributes |= spans.SYNTHETIC_TEST | part.attributes
    if parent_id:
        attributes |= {spans.PROBE_ID: probed.id, spans.FUNCTION: probed.function}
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
