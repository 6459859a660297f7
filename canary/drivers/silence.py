"""Reports a silent session, which stays open for as long as the chat's own client would wait.

TCP survives a gap in the network, and then delivers what it has held back. A session that was closed would
miss that. The judge cannot wait so long, so a session reports its silence to the task that reads it.
"""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar

import trio

from canary.drivers import SessionEnded
from canary.drivers.codes import TIMEOUT
from canary.errors import innermost_errors

PATIENCE_S = 20.0
"""A silent session ends after this time if the limit of the chat's client is not known, or if it has none."""


class SessionSilent(SessionEnded):
    """Raised by a check that finds no sign of life. `silent_s` is how long one has been missing."""

    def __init__(self, reason: str, silent_s: float, *, violation: bool = True) -> None:
        super().__init__(reason, violation=violation, code=TIMEOUT)
        self.silent_s = silent_s


OnSilence = Callable[[SessionSilent | None], Awaitable[None]]
"""Called when a session falls silent, and with None when it answers again. It may raise SessionEnded."""


async def _ignore(silence: SessionSilent | None) -> None:
    """Do nothing."""


ON_SILENCE: ContextVar[OnSilence] = ContextVar("on silence", default=_ignore)
"""A task sets this before it reads a session. So the wrappers of a session need no code to pass it on."""


async def report_silence(silence: SessionSilent | None) -> None:
    """Report that the session which this task reads is silent. With None, report that it answers again."""
    await ON_SILENCE.get()(silence)


async def answer_or_silence[T](poll: Callable[[], Awaitable[T]], within_s: float) -> T:
    """Return the result of a long poll. While it takes more than `within_s`, report a silence."""
    silence = None

    async def report_when_due() -> None:
        nonlocal silence
        await trio.sleep(within_s)
        silence = SessionSilent(f"no answer within {within_s:g} s", within_s, violation=False)
        await report_silence(silence)

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(report_when_due)
            answer = await poll()
            nursery.cancel_scope.cancel()
    except ExceptionGroup as group:
        error = innermost_errors(group)[0]
        raise error from error.__cause__
    if silence:
        await report_silence(None)
    return answer
