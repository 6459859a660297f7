"""The span in which the current task calls the chat: its W3C trace context, and the stages of an attempt.

The fleet opens a `Tracing` around each call to a driver that has a span. `Calls` and `open_websocket` send
its headers, so a driver needs no code for that. A driver may name the parts of its login with `stage`.
"""

import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from secrets import token_hex
from typing import Self

import httpx
import trio
from msgspec import UNSET, UnsetType

from canary.events import HeartbeatId, Stage, span_id, trace_id

TRACESTATE = "canary=true"
"""Marks a trace as canary's. Servers copy it to their spans, where a sampler can read it."""

SPAN = re.compile(r"00-([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-[0-9a-f][13579bdf]")
"""A W3C `traceparent` whose span is recorded: the last bit of the flags is set."""

_CURRENT: ContextVar[tuple[Tracing, str, Reached | None] | None] = ContextVar("span", default=None)
"""With the id and the fields of the innermost stage. The id is empty outside all stages."""


class Tracing:
    """A `with` block whose calls belong to the span `traceparent`.

    Without one, they belong to the trace of the `attempt` with this id.
    Stages are recorded if there is an `attempt`. Tasks that outlast the block belong to no span afterwards.
    """

    __slots__ = (
        "attempt",
        "began_at",
        "begun",
        "http_version",
        "is_open",
        "last_answer",
        "stages",
        "traceparent",
    )

    def __init__(self, traceparent: str = "", attempt: HeartbeatId = HeartbeatId("")) -> None:  # noqa: B008 - a text
        self.traceparent, self.attempt = traceparent, attempt
        self.began_at = trio.current_time()
        self.is_open = True
        self.stages: list[Stage] = []
        self.begun = 0
        """The number of stages that have begun."""
        self.http_version: str | UnsetType = UNSET
        """That of the latest HTTP request in the block: `1.1` or `2`."""
        self.last_answer: tuple[int | None, httpx.Headers, bytes] | None = None
        """The status, the headers and the body of the chat's latest HTTP answer in an attempt."""

    def __enter__(self) -> Self:
        _CURRENT.set((self, "", None))
        return self

    def __exit__(self, *_: object) -> None:
        self.is_open = False


def default_span(parent: str) -> AbstractContextManager[object]:
    """Return a block in the span `parent`, unless a span is open.

    Programs that call a driver themselves open none.
    """
    return nullcontext() if traceparent() else Tracing(parent)


@contextmanager
def untraced() -> Iterator[None]:
    """Run a block whose calls belong to no span."""
    outer = _CURRENT.get()
    _CURRENT.set(None)
    try:
        yield
    finally:
        _CURRENT.set(outer)


def traceparent() -> str:
    """Return the `traceparent` of the current span, or an empty string if there is none."""
    tracing, stage_id, _ = _CURRENT.get() or (None, "", None)
    if tracing is None or not tracing.is_open:
        return ""
    if tracing.traceparent or not tracing.attempt:
        return tracing.traceparent
    return f"00-{trace_id(tracing.attempt)}-{stage_id or span_id('root', tracing.attempt)}-01"


def unsampled_traceparent() -> str:
    """Return a valid `traceparent` that asks the server to record nothing."""
    return f"00-{token_hex(16)}-{token_hex(8)}-00"


def trace_headers() -> dict[str, str]:
    """Return the HTTP headers that make the server's spans children of the current span, if there is one."""
    parent = traceparent()
    return {"traceparent": parent, "tracestate": TRACESTATE} if parent else {}


def server_span_id(named: object, heartbeat: HeartbeatId) -> str:
    """Return the span id in a `traceparent` from the chat.

    Empty unless that span is recorded and in the heartbeat's trace.
    """
    span = SPAN.fullmatch(named) if isinstance(named, str) else None
    return span[2] if span is not None and span[1] == trace_id(heartbeat) else ""


@dataclass(slots=True)
class Reached:
    """The fields of a `Stage` that become known while it runs."""

    address: str = ""
    status: int = 0
    http_version: str | UnsetType = UNSET


def is_recording() -> bool:
    """Return whether `stage` has an effect in the current task."""
    current = _CURRENT.get()
    return current is not None and current[0].is_open and bool(current[0].attempt)


def record_http_version(version: str) -> None:
    """Keep the version of a request that is about to be sent, for the current span and stage."""
    if (current := _CURRENT.get()) is not None and current[0].is_open:
        current[0].http_version = version
        if current[2] is not None:
            current[2].http_version = version


def record_answer(status: int, headers: httpx.Headers, body: bytes = b"", is_stream: bool = False) -> None:
    """Keep an HTTP answer of the chat as `last_answer` of the current attempt, if there is one.

    No status is kept for a websocket or an event stream that opens: any later failure may be on it.
    """
    if (current := _CURRENT.get()) is not None and is_recording():
        current[0].last_answer = None if is_stream or status == 101 else status, headers, body


@contextmanager
def stage(name: str, host: str = "", port: int = 0, method: str = "") -> Iterator[Reached]:
    """Record the block as a `Stage` of the current attempt, if there is one.

    An exception or a status from 400 on makes it fail.
    """
    reached, outer = Reached(), _CURRENT.get()
    if outer is None or not is_recording():
        yield reached
        return
    tracing, parent_id, _ = outer
    tracing.begun += 1
    own_id = span_id(f"stage:{tracing.begun}", tracing.attempt)
    began_s, error_type = trio.current_time() - tracing.began_at, ""
    _CURRENT.set((tracing, own_id, reached))
    try:
        yield reached
    except BaseException as error:
        error_type = _error_type(error)
        raise
    finally:
        _CURRENT.set(outer)
        if tracing.is_open:
            tracing.stages.append(
                Stage(
                    name,
                    own_id,
                    parent_id,
                    began_s,
                    ended_s=trio.current_time() - tracing.began_at,
                    error_type=str(reached.status) if reached.status >= 400 else error_type,
                    host=host,
                    port=port,
                    address=reached.address,
                    method=method,
                    status=reached.status,
                    http_version=reached.http_version,
                )
            )


def _error_type(error: BaseException) -> str:
    if isinstance(error, BaseExceptionGroup):
        return _error_type(error.exceptions[0])
    # trio wraps the errors of TCP and TLS in these two.
    if type(error) in (OSError, trio.BrokenResourceError) and error.__cause__ is not None:
        return _error_type(error.__cause__)
    return "no_answer" if isinstance(error, trio.Cancelled | trio.TooSlowError) else type(error).__name__
