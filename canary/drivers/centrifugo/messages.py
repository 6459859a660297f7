"""The messages of a Centrifugo server, their limits and their error codes."""

from typing import Any

import msgspec
from websockets.exceptions import ConnectionClosed

from canary.drivers import (
    DriverError,
    SendRefused,
    SendUnanswered,
    SessionEnded,
)
from canary.drivers.calls import JUNK
from canary.drivers.codes import RATE_LIMIT, REFUSED_BY_CHAT, CodedError
from canary.drivers.lenient_json import read_with

CHAT = "Centrifugo"
PAGE, PAGE_MAX = 20, 160
"""Publications in the first page of a history, and the maximum in later ones and in a recovery.

Most lookups are for a heartbeat of the last seconds. Centrifugo recovers nothing if more than 300
publications are missing, and new ones may arrive meanwhile. It also ends a connection for which more than
1 MiB waits. A publication has 2 KB on average, and 5 KB at most.
"""
NO_RESULT = "the chat replied without a result"


class ReplyError(msgspec.Struct):
    code: int
    message: str


class _Connected(msgspec.Struct):
    client: str
    version: str
    ping: int = 0
    node: Any = None
    data: Any = None
    """What the application's connect proxy has added."""


class _Publisher(msgspec.Struct, frozen=True, gc=False):
    user: str = ""


class Publication(msgspec.Struct, gc=False):
    data: Any = None
    offset: int = 0
    info: _Publisher = _Publisher()

    @property
    def message(self) -> dict[str, Any]:
        return self.data if isinstance(self.data, dict) else {}  # other clients may publish anything


class Subscribed(msgspec.Struct):
    epoch: str = ""
    offset: int = 0
    recoverable: bool = False
    recovered: bool = False
    publications: list[Publication] = []


class _History(msgspec.Struct):
    epoch: str
    publications: list[Publication] = []
    offset: int = 0


class _Published(msgspec.Struct):
    pass


class _Unsubscribed(msgspec.Struct):
    reason: str = ""


class _Client(msgspec.Struct):
    user: str = ""


class _JoinPush(msgspec.Struct):
    info: _Client = msgspec.field(default_factory=_Client)


class Push(msgspec.Struct, gc=False):
    channel: str = ""
    pub: Publication | None = None
    unsubscribe: _Unsubscribed | None = None
    subscribe: Publication | None = None
    """The server has subscribed this client. It has the `data` that the server API was given."""
    join: _JoinPush | None = None


class CommandReply(msgspec.Struct, gc=False):
    id: int = 0
    error: ReplyError | None = None
    push: Push | None = None
    connect: _Connected | None = None
    subscribe: Subscribed | None = None
    publish: _Published | None = None
    history: _History | None = None


_decode = msgspec.json.Decoder(CommandReply).decode


def decoded(line: bytes, is_connected: bool) -> CommandReply:
    """Decode a line. After the login, an unreadable one is ignored, as by the client in a browser."""
    try:
        return read_with(_decode, line)
    except JUNK:
        if is_connected:
            return CommandReply()
        raise SessionEnded(f"the chat sent data that is not {CHAT}'s protocol", violation=True) from None


def result_of[T](result: T | None) -> T:
    if result is None:
        raise SessionEnded(NO_RESULT, violation=True)
    return result


# --- errors -------------------------------------------------------------------------------------------------

INTERNAL, UNKNOWN_CHANNEL, DENIED, LIMIT_EXCEEDED, NOT_AVAILABLE, EXPIRED = 100, 102, 103, 106, 108, 109
"""Error codes in replies."""
TOO_MANY_REQUESTS = 111
"""The error code of a rate limit."""
CONNECTION_EXPIRED = 3005
"""The close code of a websocket whose token has expired."""
INVALID_TOKEN = 3500
"""The close code of a websocket whose token is not valid."""
STAY_AWAY = (range(3500, 4000), range(4500, 5000))
"""The close codes after which official clients do not reconnect."""


class CommandError(CodedError):
    """Raised when Centrifugo answers a command with an error. `code` is Centrifugo's error code."""

    def __init__(self, error: ReplyError) -> None:
        super().__init__(f"code {error.code}: {error.message[:200]}")
        self.code = error.code
        self.error_code = RATE_LIMIT if error.code == TOO_MANY_REQUESTS else REFUSED_BY_CHAT


def not_accepted(error: CommandError) -> DriverError:
    # A node answers "internal error" if its Redis did not answer in time. Redis may have stored the
    # heartbeat.
    return (SendUnanswered if error.code == INTERNAL else SendRefused)(str(error))


def close_code(error: BaseException | None) -> int:
    """Return the close code that the server sent, given the exception of the ended websocket.

    0 if it sent none.
    """
    return error.rcvd.code if isinstance(error, ConnectionClosed) and error.rcvd is not None else 0
