"""Reports each *step* of a probe, which is one call or wait, as a `ProbeStep` with its time and its error.

`step` encloses any block, and `perform` makes a call of the driver. A step can belong to several probes, as
when they all refer to one message.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from math import inf
from re import findall
from typing import Protocol

import trio

from canary.drivers import DriverError, SendUnanswered
from canary.drivers.calls import CALL_S, slow_text, waiting_up_to
from canary.drivers.codes import TIMEOUT, code_of
from canary.drivers.net.tracing import Tracing
from canary.drivers.probes import (
    Action,
    Ask,
    Download,
    FunctionOff,
    ListChannels,
    Performed,
    ReadHistory,
    Search,
    StaleSetting,
    Upload,
)
from canary.events import ProbeStep
from canary.fleet.probes.chat import LastingLimit, NotJudged, ProbedChat
from canary.fleet.probes.users import ProbeUser

TIMED_ACTIONS = (ListChannels, ReadHistory, Search, Download, Upload)
"""The calls for whose answer a real user waits. They may take until the deadline, so that a slow answer is
not reported as missing."""


class StepOwner(Protocol):
    """What a step uses of a `Probe`."""

    slow_users: set[ProbeUser]

    @property
    def slow_s(self) -> float: ...

    def report(self, fact: ProbeStep) -> None: ...

    def suspect(self, user: ProbeUser) -> None: ...

    def calling(self) -> AbstractContextManager[None]: ...


@contextmanager
def step(
    name: str, user: ProbeUser, probes: Sequence[StepOwner], span_id: str = "", slow_s: float = inf
) -> Iterator[None]:
    """Report the block as a `ProbeStep` of each of these probes, unless it is cancelled.

    The step is slow if it takes longer than `slow_s`.
    """
    began_at = trio.current_time()

    def report(error: Exception | None) -> None:
        done = _ended_step(name, user, began_at, span_id, slow_s, error)
        for probe in probes:
            probe.report(done)
            if done.is_slow:
                probe.slow_users.add(user)
        # A `remedy` means that the function is switched off in the chat.
        may_be_fault_of_account = isinstance(error, DriverError) and not (done.is_slow or done.remedy)
        if may_be_fault_of_account:
            probes[0].suspect(user)

    try:
        yield
    except (DriverError, NotJudged) as error:
        report(error)
        raise
    report(None)


def _ended_step(
    name: str, user: ProbeUser, began_at: float, span_id: str, slow_s: float, error: Exception | None
) -> ProbeStep:
    now = trio.current_time()
    is_slow = now > began_at + slow_s
    if error is not None:
        error_text = str(error)
    elif is_slow:
        error_text = slow_text(now - began_at)
    else:
        error_text = ""
    return ProbeStep(
        name,
        user.name,
        began_at,
        now,
        error=error_text,
        remedy=error.remedy if isinstance(error, FunctionOff) else "",
        span_id=span_id,
        is_stale_setting=isinstance(error, StaleSetting),
        is_slow=is_slow,
        is_rate_limited=isinstance(error, LastingLimit),
        code=code_of(error) if isinstance(error, DriverError) else None,
    )


async def perform(
    chat: ProbedChat, user: ProbeUser, action: Action, probes: Sequence[StepOwner], until: float
) -> Performed:
    """Make one call as a step of these probes.

    Raises as `ProbedChat.perform` does, and SendUnanswered at the monotonic time `until`.
    """
    name = " ".join(findall("[A-Z][^A-Z]*", type(action).__name__)).lower()  # MarkRead: "mark read"
    _, _, span_id, _ = action.traceparent.split("-")  # version, trace id, span id, flags
    limit_s = until - trio.current_time()
    slow_s = probes[0].slow_s if isinstance(action, TIMED_ACTIONS) else inf
    timeout_s = CALL_S
    if isinstance(action, (*TIMED_ACTIONS, Ask)):  # the answer to a question may begin only with the reply
        timeout_s = limit_s + 1  # so that the probe's deadline ends the call, and not the driver's timeout
    with step(name, user, probes, span_id, slow_s), probes[0].calling():
        with trio.move_on_at(until), waiting_up_to(timeout_s), Tracing(action.traceparent):
            return await chat.perform(user.canary, action)
        raise SendUnanswered(f"no answer within {limit_s:.0f} s", code=TIMEOUT)
