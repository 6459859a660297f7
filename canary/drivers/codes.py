"""Finds the class of a driver's error: in its `code`, its type, or the exceptions that caused it."""

import re
import socket
import ssl

import httpx
import trio
from websockets.exceptions import ConnectionClosed, InvalidStatus

from canary.backoff import names_rate_limit
from canary.drivers.driver import (
    ClientFault,
    DriverError,
    LoginExpired,
    NodeLeft,
    OwnFault,
    SenderRefused,
    SendRefused,
    SessionEnded,
    Unauthorized,
)
from canary.drivers.own_fault import ProxyFault
from canary.events import ErrorClass, ErrorCode

NAME_NOT_FOUND = ErrorCode(ErrorClass.NAME_NOT_FOUND)
NO_POD_READY = ErrorCode(ErrorClass.NO_POD_READY)
NO_POD_SELECTED = ErrorCode(ErrorClass.NO_POD_SELECTED)
CONNECTION_REFUSED = ErrorCode(ErrorClass.CONNECTION_REFUSED)
CERTIFICATE = ErrorCode(ErrorClass.CERTIFICATE)
TIMEOUT = ErrorCode(ErrorClass.TIMEOUT)
CLOSED = ErrorCode(ErrorClass.CLOSED)
RATE_LIMIT = ErrorCode(ErrorClass.RATE_LIMIT)
LOGIN = ErrorCode(ErrorClass.LOGIN)
REFUSED_BY_CHAT = ErrorCode(ErrorClass.REFUSED_BY_CHAT)
SCRIPT = ErrorCode(ErrorClass.SCRIPT)
PAGE_CHANGED = ErrorCode(ErrorClass.PAGE_CHANGED)

BROKEN_OFF = ("disconnected", "closed connection", "reset the request")
"""What the transport of canary and that of httpx report if the connection ended before the answer did.

It is the only RemoteProtocolError that the network can cause."""

CAUSES_MAX = 20
"""How far a chain of causes is followed. It is a circle if an error was raised again out of its group."""

_QUOTE_NO_CHAT = (
    NAME_NOT_FOUND,
    NO_POD_READY,
    NO_POD_SELECTED,
    CONNECTION_REFUSED,
    CERTIFICATE,
    SCRIPT,
    PAGE_CHANGED,
)
_URL = re.compile(r"\w+://\S+")


class CodedError(Exception):
    """Base class of a driver's internal exceptions. A DriverError that one causes gets its `error_code`."""

    error_code: ErrorCode | None = REFUSED_BY_CHAT


def http_code(status: int) -> ErrorCode | None:
    """Return the code of an HTTP answer with this status. None if the status reports no failure."""
    special = {401: ErrorClass.LOGIN, 429: ErrorClass.RATE_LIMIT}
    return ErrorCode(special.get(status, ErrorClass.HTTP_STATUS), status) if status >= 300 else None


def code_of(error: DriverError) -> ErrorCode | None:
    """Return the class of an error, or None if nothing shows it.

    Many chats report a rate limit only in words, with any status or close code. So these words decide first.
    """
    code = _code(error, CAUSES_MAX)
    if code not in _QUOTE_NO_CHAT and names_rate_limit(_URL.sub("", str(error))):
        return _with_status(ErrorClass.RATE_LIMIT, code)
    return code


def is_rate_limit(code: ErrorCode | None) -> bool:
    return code is not None and code.error_class is ErrorClass.RATE_LIMIT


def is_closed_by_us(error: ConnectionClosed) -> bool:
    # A close frame that answers the chat's own does not count.
    return error.sent is not None and not error.rcvd_then_sent


def _code(error: BaseException | None, depth: int) -> ErrorCode | None:
    if error is None or depth == 0:
        return None
    if isinstance(error, BaseExceptionGroup):  # one error for each address of a name
        return next(filter(None, (_code(inner, depth // 2) for inner in error.exceptions)), None)
    # `from None` hides the context only from tracebacks.
    cause = error.__cause__ or error.__context__
    if isinstance(error, DriverError):
        return _code_of_driver_error(error, cause, depth)
    return _code_of_library_error(error, cause, depth)


def _code_of_driver_error(error: DriverError, cause: BaseException | None, depth: int) -> ErrorCode | None:
    # A subclass may use the name `code` for something else.
    if isinstance(error.code, ErrorCode):
        return error.code
    if isinstance(error, OwnFault | ClientFault | NodeLeft):
        return None
    inherited = _code(cause, depth - 1)
    match error:
        case Unauthorized() | LoginExpired():
            return _with_status(ErrorClass.LOGIN, inherited)
        case SenderRefused() if error.again_s > 0:
            return _with_status(ErrorClass.RATE_LIMIT, inherited)
        case SendRefused() if cause is None and not error.violation:
            return REFUSED_BY_CHAT
        case SessionEnded() if cause is None and not error.violation:
            return CLOSED
    return inherited


def _code_of_library_error(error: BaseException, cause: BaseException | None, depth: int) -> ErrorCode | None:
    match error:
        case CodedError():
            return error.error_code
        case InvalidStatus():
            return http_code(error.response.status_code)
        case ssl.SSLCertVerificationError():
            return CERTIFICATE
        case socket.gaierror():
            return NAME_NOT_FOUND if error.errno in (socket.EAI_NONAME, socket.EAI_NODATA) else None
        case ConnectionRefusedError():
            return CONNECTION_REFUSED
        case TimeoutError() | trio.TooSlowError() | httpx.TimeoutException():
            return TIMEOUT
        case ConnectionError() | EOFError() | ssl.SSLEOFError() | ssl.SSLZeroReturnError():
            return CLOSED
        case ProxyFault() | ssl.SSLError():
            return None
        case ConnectionClosed() if error.sent or error.rcvd:
            return None if is_closed_by_us(error) else CLOSED
        case ConnectionClosed() | trio.BrokenResourceError() | httpx.ReadError() if error.__cause__ is None:
            return CLOSED
        case httpx.RemoteProtocolError() if any(text in str(error) for text in BROKEN_OFF):
            return CLOSED
    return _code(cause, depth - 1)


def _with_status(error_class: ErrorClass, other: ErrorCode | None) -> ErrorCode:
    return ErrorCode(error_class, other.status if other else 0)
