"""Timeouts and errors of sends and lookups that go over a websocket session.

For those over HTTP see `canary.drivers.calls`.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from canary.drivers import (
    AttachError,
    DriverError,
    LoginExpired,
    LoginHeld,
    LookFailed,
    LookImpossible,
    OwnFault,
    SendRefused,
    SendUnanswered,
    SessionEnded,
)
from canary.drivers.calls import CALL_S, call_limit_s
from canary.drivers.codes import TIMEOUT, code_of
from canary.drivers.net.stopwatch import WaitedTooLong, chat_timeout
from canary.events import Canary


@contextmanager
def sending(limit_s: float = CALL_S) -> Iterator[None]:
    """Limit a `with` block that sends a heartbeat to `limit_s`, and convert its errors.

    Put the whole send into the block, with the attach if there is no session yet. AttachError becomes
    SendRefused, because nothing was sent. SessionEnded and the timeout become SendUnanswered. LoginExpired
    and other errors pass unchanged.
    """
    try:
        with chat_timeout(limit_s):
            yield
    except AttachError as error:
        raise SendRefused(f"no session: {error}") from error
    except LoginExpired:
        raise
    except SessionEnded as error:
        raise ended_unanswered(error) from error
    except trio.TooSlowError:
        raise late_answer(limit_s) from None
    except WaitedTooLong:
        raise LoginHeld("the send has waited too long for a token or for its turn") from None


def ended_unanswered(error: Exception) -> SendUnanswered:
    """Return the error for a heartbeat whose session ended before the chat answered."""
    code = code_of(error) if isinstance(error, DriverError) else None
    return SendUnanswered(f"the session ended before an answer came: {error}", code=code)


def late_answer(limit_s: float = CALL_S) -> SendUnanswered:
    """Return the error for a heartbeat that the chat did not answer within `limit_s`."""
    return SendUnanswered(f"no answer within {limit_s:g} s", code=TIMEOUT)


@contextmanager
def looking(asker: Canary) -> Iterator[None]:
    """Limit a `with` block that looks up heartbeats to `call_limit_s`, and convert its errors to LookFailed.

    The error for a timeout names `asker.url`.
    """
    try:
        with chat_timeout(call_limit_s(), excludes_login=True):
            yield
    except LookFailed:
        raise
    except OwnFault as error:
        raise LookImpossible(str(error)) from error
    except WaitedTooLong:
        raise LookImpossible("the lookup has waited too long for a login or for its turn") from None
    except DriverError as error:
        if error.is_unsent:  # canary waits with new sessions or logins, and the tests of those report why
            raise LookImpossible(str(error)).as_unsent() from error
        raise LookFailed(str(error)) from error
    except trio.TooSlowError:
        raise LookFailed(f"no answer from {asker.url} within {call_limit_s():g} s", code=TIMEOUT) from None
