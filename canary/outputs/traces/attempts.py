"""Builds the spans of an attempt, such as one to connect, after the fact. `spans.py` describes them."""

from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.trace.status import Status, StatusCode

from canary.events import Attempted, Stage, span_id, trace_id
from canary.journal import Author
from canary.outputs.otlp.sdk import finished_span
from canary.outputs.traces import spans
from canary.outputs.traces.builder import resource_of


def failing_stage(attempt: Attempted) -> Stage | None:
    """Return the stage at which an attempt has failed: the innermost of the last one with an error."""
    found = None
    for stage in reversed(attempt.stages if attempt.error else ()):
        if stage.error_type and (found is None or stage.parent_id == found.span_id):
            found = stage
    return found


def attempt_spans(attempt: Attempted, author: Author) -> list[ReadableSpan]:
    """Return the root span, and those of the stages in the order in which they began."""
    cause = failing_stage(attempt)
    error_type = cause.error_type if cause else "_OTHER" if attempt.error else ""
    root_id = span_id("root", attempt.id)
    root = Stage(attempt.operation.value, root_id, "", 0.0, attempt.at - attempt.began_at, error_type)
    result = [_readable(root, "", attempt.error, attempt, author)]
    # A stage that was still running at the end of the attempt is missing.
    known = {stage.span_id for stage in attempt.stages}
    for stage in sorted(attempt.stages, key=lambda stage: (stage.began_s, -stage.ended_s)):
        parent_id = stage.parent_id if stage.parent_id in known else root_id
        error = attempt.error if stage is cause else stage.error_type
        result.append(_readable(stage, parent_id, error, attempt, author))
    return result


def _readable(stage: Stage, parent_id: str, error: str, attempt: Attempted, author: Author) -> ReadableSpan:
    fields: spans.Attributes = {
        spans.ATTEMPT_ID: attempt.id,
        spans.USER: attempt.canary,
        spans.NODE: attempt.node,
        spans.ERROR_TYPE: stage.error_type,
        spans.SERVER_ADDRESS: stage.host,
        spans.SERVER_PORT: stage.port,
        spans.PEER_ADDRESS: stage.address,
        spans.HTTP_METHOD: stage.method,
        spans.HTTP_STATUS: stage.status,
        spans.HTTP_VERSION: stage.http_version or "",
    }
    known = {name: value for name, value in fields.items() if value}
    start_us, end_us = (
        round((attempt.began_at + since_s) * 1e6) for since_s in (stage.began_s, stage.ended_s)
    )
    return finished_span(
        stage.name,
        trace_id=trace_id(attempt.id),
        span_id=stage.span_id,
        parent_id=parent_id,
        resource=resource_of(author, attempt.region, attempt.shard),
        attributes=known | spans.SYNTHETIC_TEST | {spans.FAILED_AT_ALL: bool(error and attempt.error)},
        kind=(spans.STAGE if parent_id else spans.ATTEMPT).kind,
        status=Status(StatusCode.ERROR, error) if error else Status(),
        start_us=start_us,
        end_us=max(start_us + 1, end_us),
    )
