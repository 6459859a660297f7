"""The rules of Stream Chat's protocol that need no network: times, errors, tokens, limits, channel types.

Only the check of tokens reads the clock; all other functions are pure. The rules follow the public behaviour
of Stream's API, version 1. Where that behaviour is not documented, a comment says so.
"""

import json
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import lru_cache
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from jwt.types import Options

# The key names the app and is not a secret. The secret is generated for each cluster.
API_KEY = "proving-ground"

ERRORS_URL = "https://getstream.io/chat/docs/api_errors_response"

# Limits as Stream documents them, except those that a comment marks as our own.
CIDS_PER_SYNC_MAX = 255
EVENTS_PER_SYNC_MAX = 1000
SYNC_AGE_MAX_S = 30 * 24 * 3600
CHANNELS_PER_QUERY_MAX = 30
MESSAGES_PER_QUERY_MAX = 300
MEMBERS_PER_QUERY_MAX = 100
MESSAGES_PER_READ_MAX = 50
MEMBERS_PER_CALL_MAX = 100
MESSAGE_ID_CHARS_MAX = 255
MESSAGE_TEXT_CHARS_MAX = 5000
CHANNEL_ID_CHARS_MAX = 64
CALLS_PER_MINUTE_MAX = 60
# Sent in the rate-limit headers of calls with a server token. Stream documents it as the limit of the whole
# app; this cluster does not enforce it.
APP_CALLS_PER_MINUTE = 10_000
# Our own limit. Stream documents 5 KB of custom data; twelve times that leaves room for text and attachments.
BODY_BYTES_MAX = 64 * 1024
# Our own limit; Stream's is 100 MB. A file is stored as one event in Base64, and nats-server accepts 1 MB.
FILE_BYTES_MAX = 512 * 1024


class ApiError(Exception):
    """A failed call, as it is reported to the client: HTTP status, Stream's error code and a message."""

    def __init__(self, status: int, code: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.message = message

    def body(self, endpoint: str, duration: str = "0.00ms") -> dict[str, Any]:
        """Return the error as the JSON object that Stream sends.

        `endpoint` is the name of the call, such as "SendMessage"; `duration` is the time it took, such as
        "1.25ms".
        """
        return {
            "code": self.code,
            "message": f'{endpoint} failed with error: "{self.message}"',
            "StatusCode": self.status,
            "duration": duration,
            "more_info": ERRORS_URL,
            "details": [],
        }


def bad_input(message: str) -> ApiError:
    """Return the error for an invalid argument: status 400, code 4."""
    return ApiError(400, 4, message)


def not_found(message: str) -> ApiError:
    """Return the error for an object that does not exist: status 404, code 16."""
    return ApiError(404, 16, message)


def not_allowed(message: str) -> ApiError:
    """Return the error for a missing permission: status 403, code 17."""
    return ApiError(403, 17, message)


def connection_not_found(connection_id: str) -> ApiError:
    """Return the error for an unknown websocket connection: status 400, code 46."""
    return ApiError(400, 46, f"connection_id {connection_id} not found, reconnect and repeat")


# Times ------------------------------------------------------------------------------------------------------


def rfc3339(wall_ns: int) -> str:
    """Format nanoseconds since 1970 as a UTC time, without trailing zeros, as Go's RFC3339Nano does."""
    seconds, ns = divmod(wall_ns, 1_000_000_000)
    whole = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    fraction = f"{ns:09d}".rstrip("0")
    return f"{whole}.{fraction}Z" if fraction else f"{whole}Z"


def microseconds(wall_ns: int) -> int:
    """Round nanoseconds down to whole microseconds.

    Stream gives messages, users and channels times in microseconds, and events times in nanoseconds.
    """
    return wall_ns // 1000 * 1000


def parse_rfc3339(text: object) -> int:
    """Return an RFC 3339 time as nanoseconds since 1970, precise to the microsecond.

    Raises ApiError if `text` is not a time with a time zone.
    """
    if isinstance(text, str):
        try:
            moment = datetime.fromisoformat(text)
        except ValueError:
            moment = None
        if moment is not None and moment.tzinfo is not None:
            since = moment - datetime(1970, 1, 1, tzinfo=UTC)
            return ((since.days * 86400 + since.seconds) * 1_000_000 + since.microseconds) * 1000
    raise bad_input(f"{text!r} is not an RFC3339 time")


def duration_text(duration_s: float) -> str:
    """Format seconds as milliseconds with two decimals, such as "12.50ms"."""
    return f"{duration_s * 1000:.2f}ms"


# Authentication ---------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Caller:
    """The sender of a call, known from its verified token.

    `user` is the id of the user that the token belongs to. It is None for a server token, which may act for
    every user.
    """

    user: str | None

    @property
    def is_server(self) -> bool:
        return self.user is None


def authenticate(api_key: str | None, token: str | None, secret: str, clock_ahead_s: float = 0.0) -> Caller:
    """Verify the API key and the token of a call, and return its sender.

    `clock_ahead_s` is the error of the clock that tokens are checked with, in seconds; it is negative if the
    clock is behind. Raises ApiError with status 401 and the code that Stream's SDKs react to.
    """
    if api_key != API_KEY:
        raise ApiError(401, 2, f"api_key {api_key!r} not found")
    if not token:
        raise ApiError(401, 5, "no token: neither the Authorization header nor ?authorization= is set")
    claims = _claims(token, secret, clock_ahead_s)
    if "exp" in claims and clock_ahead_s >= 0 and int(claims["exp"]) <= time.time() + clock_ahead_s:
        raise ApiError(401, 40, "token is expired")
    user = claims.get("user_id")
    if isinstance(user, str) and user:
        return Caller(user)
    if claims.get("server") is True:
        return Caller(None)
    raise ApiError(401, 5, "the token names neither a user_id nor the server")


@lru_cache(maxsize=4096)
def _claims(token: str, secret: str, clock_ahead_s: float) -> Mapping[str, Any]:
    # Cached, because decoding took a seventh of a node's time. So the caller must check whether the token has
    # expired since. PyJWT takes a third of the time that a command needs to start, and only nodes use it.
    import jwt

    # PyJWT cannot be given a clock, but a negative leeway shifts its clock. With a clock that is ahead,
    # tokens expire earlier; with one that is behind, they become valid later. No other effect of a wrong
    # clock matters here.
    options: Options = {"verify_aud": False, "verify_exp": clock_ahead_s >= 0}
    options["verify_iat"] = options["verify_nbf"] = clock_ahead_s <= 0
    try:
        # By the standard, `iat` (issued at) does not limit a token's validity. Stream refuses a time in the
        # future all the same, with code 42.
        return jwt.decode(token, jwt.Key.from_secret(secret), options=options, leeway=-abs(clock_ahead_s))
    except jwt.ExpiredSignatureError:
        raise ApiError(401, 40, "token is expired") from None
    except jwt.ImmatureSignatureError as error:
        code = 42 if "iat" in str(error) else 41
        raise ApiError(401, code, "token used before its issue or not-before time") from None
    except jwt.InvalidSignatureError:
        raise ApiError(401, 43, "token signature is invalid") from None
    except jwt.InvalidTokenError as error:
        raise ApiError(401, 5, f"token is malformed: {error}") from None


@dataclass(slots=True)
class Allowance:
    """The number of calls that one user has made to one endpoint in the current minute."""

    used: int = 0

    @property
    def remaining(self) -> int:
        """The number of calls that are still allowed in this minute."""
        return max(CALLS_PER_MINUTE_MAX - self.used, 0)


@dataclass(slots=True)
class RateLimits:
    """Counts calls per user and endpoint, in windows that start at full minutes.

    Calls with a server token are not limited. Each node counts only its own calls. Stream counts at its edge,
    so a user who spreads calls over three nodes may make three times as many here.
    """

    _minute: int = 0
    _allowances: dict[tuple[str, str], Allowance] = field(default_factory=dict)

    def spend(self, caller: Caller, endpoint: str, now_s: float) -> tuple[dict[str, str], bool]:
        """Count one call, and return the rate-limit headers for its answer and whether the call is allowed.

        `now_s` is the current time in seconds since 1970.
        """
        is_allowed = True
        if caller.user is not None:
            allowance = self._allowance(caller.user, endpoint, int(now_s // 60))
            allowance.used += 1
            is_allowed = allowance.used <= CALLS_PER_MINUTE_MAX
        # Header names are in lower case because Stream's Python SDK looks for no other spelling.
        left = self.peek(caller, endpoint, now_s)
        return {f"x-ratelimit-{key}": str(value) for key, value in left.items()}, is_allowed

    def peek(self, caller: Caller, endpoint: str, now_s: float) -> dict[str, int]:
        """Return limit, remaining calls and reset time (seconds since 1970) without counting a call."""
        reset_s = (int(now_s // 60) + 1) * 60
        if caller.user is None:
            return {"limit": APP_CALLS_PER_MINUTE, "remaining": APP_CALLS_PER_MINUTE, "reset": reset_s}
        remaining = self._allowance(caller.user, endpoint, int(now_s // 60)).remaining
        return {"limit": CALLS_PER_MINUTE_MAX, "remaining": remaining, "reset": reset_s}

    def _allowance(self, user: str, endpoint: str, minute: int) -> Allowance:
        if minute != self._minute:
            # Counts of past minutes are dropped, so the table holds the callers of one minute at most.
            self._allowances.clear()
            self._minute = minute
        return self._allowances.setdefault((user, endpoint), Allowance())


# Channels ---------------------------------------------------------------------------------------------------

# Channels of these types are readable by every user. All others are readable by their members and their
# creator.
PUBLIC_TYPES = frozenset({"livestream"})
# Types for synthetic traffic. Their `config` switches delivery receipts off, so SDKs send none by themselves.
SYNTHETIC_TYPES = frozenset({"canary"})
CAPABILITIES = [
    *("read-channel", "send-message", "send-custom-events", "read-events", "delivery-events"),
    *("typing-events", "connect-events", "send-reaction", "send-reply", "upload-file", "search-messages"),
    *("update-own-message", "delete-own-message"),
]


def channel_config(channel_type: str) -> dict[str, Any]:
    """Return the `config` object that Stream sends with a channel of this type."""
    has_receipts = channel_type not in SYNTHETIC_TYPES
    return {
        "name": channel_type,
        "read_events": True,
        "delivery_events": has_receipts,
        "custom_events": True,
        "typing_events": True,
        "connect_events": True,
        "push_notifications": False,
        "search": True,
        "reactions": True,
        "replies": True,
        "quotes": False,
        "mutes": False,
        "uploads": True,
        "url_enrichment": False,
        "max_message_length": MESSAGE_TEXT_CHARS_MAX,
        "message_retention": "infinite",
        "commands": [],
    }


def own_capabilities(channel_type: str) -> list[str]:
    """Return the names of the actions that a user may take in a channel of this type."""
    disabled = {"delivery-events"} if channel_type in SYNTHETIC_TYPES else set()
    return [name for name in CAPABILITIES if name not in disabled]


# JSON -------------------------------------------------------------------------------------------------------


def json_object(raw: bytes | str) -> dict[str, Any]:
    """Parse a JSON object; an empty text counts as an empty object.

    Raises ApiError if `raw` is not JSON or not an object.
    """
    try:
        value = json.loads(raw) if raw.strip() else {}
    except ValueError:
        raise bad_input("the body is not JSON") from None
    if not isinstance(value, dict):
        raise bad_input("the body is not a JSON object")
    return value


def section(document: Mapping[str, Any], key: str) -> dict[str, Any]:
    """Return the object under `key`, or an empty one if the key is missing or null.

    Raises ApiError if the value is not an object.
    """
    value = document.get(key)
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise bad_input(f"{key} must be an object")
    return value


def text_list(document: Mapping[str, Any], key: str) -> list[str]:
    """Return the list of strings under `key`, or an empty one if the key is missing.

    Raises ApiError if the value is not a list of strings.
    """
    value = document.get(key) or []
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise bad_input(f"{key} must be a list of strings")
    return value


def user_in(document: Mapping[str, Any]) -> str | None:
    """Return the user id that a request names as `user_id` or `user.id`, or None.

    Raises ApiError if the id is not a string.
    """
    named = document.get("user_id") or section(document, "user").get("id")
    if named is not None and not isinstance(named, str):
        raise bad_input("user id must be a string")
    return named


def whole_number(document: Mapping[str, Any], key: str, default: int, most: int) -> int:
    """Return the integer under `key`, or `default` if the key is missing.

    Raises ApiError if the value is not an integer between 0 and `most`.
    """
    value = document.get(key, default)
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= most:
        raise bad_input(f"{key} must be a whole number between 0 and {most}")
    return value
