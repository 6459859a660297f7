"""Stream Chat's REST API: tokens, API versions, rate limits and error codes.

A call that the chat rejected before it read the message is repeated once: with a new token if the token was
rejected, and in the other version of the API if the path does not exist. Official clients do so too. It is no
retry of a heartbeat, because the chat has not received the heartbeat yet.
"""

import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from math import inf
from typing import Any
from urllib.parse import quote, urljoin

import httpx
import msgspec
import trio
from msgspec import structs

from canary.backoff import retry_after_s
from canary.config import Secret, Shard
from canary.drivers import AttachError, LookFailed, SenderRefused, SendRefused, Unauthorized, WrongProtocol
from canary.drivers.calls import JUNK, refused_lookup
from canary.drivers.cleanup_pace import CleanupPace
from canary.drivers.codes import LOGIN, REFUSED_BY_CHAT, http_code
from canary.drivers.lenient_json import read_json
from canary.drivers.logins import LoginPolicy, TooManyLogins, limit_in
from canary.drivers.logins.refusals import RefusingNodes
from canary.drivers.net.reuse import FOREIGN
from canary.drivers.network import AGENT, Network
from canary.drivers.node_names import named_build, named_node
from canary.drivers.stream.pacing import Pacer
from canary.drivers.text import unknown_error_text
from canary.drivers.tokens import IssuedTokens, sign_token
from canary.drivers.web.calls import ClientHeader, ShardCalls
from canary.events import UNKNOWN, Canary
from canary.wire import FIELD

CHAT = "Stream Chat"
TOKEN_LIFE_S = 3600.0
"""How long a token is valid."""
TOKEN_SKEW_S = 60.0
"""How far in the past the issue time of a token lies, so that a shard whose clock is a little slow accepts
it.
"""

SCARCE_SHARE, SCARCE_S = 0.1, 10.0
"""When the operator is warned of a rate limit: less than SCARCE_SHARE of it is left, and it is renewed only
after more than SCARCE_S seconds.

Then the calls are used up faster than they are renewed: at an even rate, the last tenth of a minute's calls
lasts six seconds.
"""
SCARCE_EVERY_S = 3600.0
"""The minimum time between two of these warnings."""

NO_SUCH_CALL = (404, 405, 410, 501)
"""HTTP statuses that mean that the path does not exist or does not support the method."""

PROXY_REFUSALS = (401, 403)
"""The HTTP statuses with which a proxy in front of the chat may refuse an expired token."""
HELPED_PAUSE_S, USELESS_PAUSE_S = 5.0, 60.0
"""How long a proxy's refusals of a user count against the chat after a new token has helped, and after it has
not.
"""


class Version(Enum):
    """A version of Stream Chat's REST API. Stream serves both from one store.

    They differ in the prefix of paths, and in the place of custom fields in a message.
    """

    V1 = ""
    V2 = "/api/v2"

    def path(self, path: str) -> str:
        """Return an API path with the prefix of this version: `/sync` is `/api/v2/chat/sync` in version 2."""
        shared = self is Version.V1 or path in ("/users", "/app")
        return f"{self.value}{path}" if shared else f"{self.value}/chat{path}"

    def message(self, message: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a message of version 1 in the format of this version, without changing `message` itself.

        In version 2, the fields that Stream Chat does not define are in an object `custom`.
        """
        if self is Version.V1:
            return message
        fields = {name: value for name, value in message.items() if name != FIELD}
        return fields | self.custom(FIELD, message[FIELD])

    def custom(self, name: str, value: object) -> dict[str, Any]:
        """Return what a message, reaction or channel must contain to have a custom field."""
        return {name: value} if self is Version.V1 else {"custom": {name: value}}

    def time(self, wall: float) -> str:
        """Convert Unix time to RFC 3339, such as `2020-12-09T11:30:00Z`."""
        # Answers of version 2 have nanoseconds instead. Stream's own SDKs send RFC 3339 in both versions.
        return datetime.fromtimestamp(wall, UTC).isoformat().replace("+00:00", "Z")


@dataclass(frozen=True, slots=True)
class ApiCall:
    """One call of Stream Chat's REST API, which can be sent to version 1 or version 2 of the API."""

    method: str
    path: str
    query: Mapping[str, str]
    body: Callable[[Version], Mapping[str, Any] | bytes] | None
    """Makes the body for a version of the API; a mapping is sent as JSON. None if the call has no body."""
    user: str = ""
    """The user whose token is sent. Empty for the server's token, whose calls do not count against a user's
    rate limit. Without the application's secret there is no such token, and the canary's own is sent.
    """
    headers: Mapping[str, str] = field(default_factory=dict)


def post(path: str, body: Mapping[str, Any], user: str = "", connection: str = "") -> ApiCall:
    """Return a POST whose body is the same in both versions.

    `connection` is the id of the websocket that it concerns.
    """
    return ApiCall("POST", path, {"connection_id": connection} if connection else {}, lambda _: body, user)


def channel_path(channel: str) -> str:
    """Return the path of a channel that is named `type:id`.

    The id of a direct conversation begins with `!`.
    """
    kind, _, name = channel.partition(":")
    return f"/channels/{quote(kind, safe='')}/{quote(name, safe='!')}"


def message_path(message: str) -> str:
    """Return the path of the message with this id."""
    return f"/messages/{quote(message, safe='')}"


def batches(names: Sequence[str], size: int) -> Iterator[Sequence[str]]:
    """Yield the names in parts of at most `size`."""
    return (names[start : start + size] for start in range(0, len(names), size))


def node_of(shard: Shard, canary: Canary, answer: httpx.Response) -> str:
    """Return the node that gave `canary` an answer."""
    return named_node(shard.node_place, answer.headers, answer.content) or canary.node or UNKNOWN


def _request_id(shard: Shard) -> ClientHeader:
    name = "x-client-request-id"
    warning = (
        f"shard {shard.name}: the preflight (CORS) does not allow the header `{name}`, so browsers block "
        'Stream\'s JavaScript SDK; allow it, or write `request_id_header = "required"` to be alerted'
    )
    return ClientHeader(name, "" if shard.options.get("request_id_header") == "required" else warning)


def build_of(shard: Shard, answer: httpx.Response) -> str:
    """Return the build of the node that gave an answer."""
    return named_build(shard.build_place, answer.headers, answer.content) or UNKNOWN


class Api:
    """A client for Stream Chat's REST API, shared by all canaries of one shard."""

    def __init__(self, shard: Shard, network: Network) -> None:
        self.tokens = StreamTokenSigner(shard.secret, network)
        self.logins = LoginPolicy(shard)
        self.pacer = Pacer()
        self.cleanup_pace = CleanupPace()
        self._issued = IssuedTokens(shard, network) if shard.token_command else None
        self._shard = shard
        self._network = network
        headers = {"X-Stream-Client": AGENT, "stream-auth-type": "jwt"}
        self._calls = ShardCalls(shard, network, CHAT, _is_from_user, headers, _request_id(shard))
        self._version = Version.V1
        self._scarce_at = 0.0
        self._renewable_at: dict[str, float] = {}
        """From when a proxy's refusal renews the token of each user again. The server has the empty name."""
        self._unproven: set[str] = set()
        """The users whose token was renewed for a proxy, and has not been accepted since."""
        self._refusing = defaultdict[str, RefusingNodes](RefusingNodes)
        """By user, from its first refusal on."""

    async def aclose(self) -> None:
        """Close all HTTP connections."""
        await self._calls.aclose()

    async def close_idle(self, canary: Canary) -> None:
        await self._calls.close_idle(canary)

    @property
    def is_server(self) -> bool:
        """Whether the shard has the application's secret, which signs the server's token.

        Without it, all calls are a user's.
        """
        return self._issued is None

    async def user_token(self, name: str, *, may_wait: bool = True) -> str:
        """Return the token of the user `name`.

        With `may_wait`, the `token_command` may run to renew one that is still valid.
        """
        if self._issued is None:
            return self.tokens.user(name)
        return await self._issued.user(name, may_wait=may_wait)

    def renew_token(self, refused: str, code: int) -> None:
        """Discard a token that the chat rejected with the error `code`, so that later calls use a new one.

        The tokens of other users may be discarded too: see `StreamTokenSigner.renew`.
        """
        if self._issued is None:
            self.tokens.renew(refused, code)
        else:
            self._issued.renew(refused)

    async def renew_for_proxy(self, user: str, refused: str) -> bool:
        """Renew the token of a user that a proxy has refused. Return True if there is another one to try.

        The answer does not show whether the token has expired. Call `note_accepted` if a token is accepted.
        """
        now = trio.current_time()
        if now >= self._renewable_at.get(user, -inf):
            self._renewable_at[user] = now + USELESS_PAUSE_S
            self._unproven.add(user)
            self.renew_token(refused, TOKEN_EXPIRED)
        return await self._token(user, may_wait=False) != refused

    def note_accepted(self, user: str) -> None:
        if user in self._unproven:
            self._unproven.remove(user)
            self._renewable_at[user] = trio.current_time() + HELPED_PAUSE_S

    async def attach(self, canary: Canary, call: ApiCall) -> httpx.Response:
        """Make a call to `canary.url` that prepares a session, for example one that creates a channel.

        Return the answer. Raises AttachError if the call does not succeed, and OwnFault if this machine could
        not connect.
        """
        return self._accepted(canary, await self._exchange(self._calls.attach, canary, call))

    def _accepted(self, canary: Canary, response: httpx.Response) -> httpx.Response:
        if not response.is_success or not _is_object(response.content):
            where = urljoin(canary.url, response.request.url.path)
            error = refused_attach(problem_of(response), where, self._shard)
            if (limit := limit_in(response.status_code, response.headers, str(error))) is None:
                raise error
            limit.again_s = limit.again_s or self.wait_s(response)
            raise limit
        return response

    async def attach_reading[T](self, canary: Canary, call: ApiCall, kind: type[T]) -> T:
        """Make a call as `attach` does, and return its answer as `kind`."""
        return _read(await self.attach(canary, call), call, kind)

    async def attach_reading_if_offered[T](self, canary: Canary, call: ApiCall, kind: type[T]) -> T | None:
        """Make a call as `attach_reading` does.

        Return None if the chat does not have the call, or a proxy forbids it.
        """
        response = await self._exchange(self._calls.attach, canary, call)
        if response.status_code in (*NO_SUCH_CALL, 403):
            return None
        return _read(self._accepted(canary, response), call, kind)

    async def connect_ahead(self, canary: Canary, needed_at: float) -> None:
        """Open the connection for a heartbeat that is due at the monotonic time `needed_at`."""
        await self._calls.connect_ahead(canary, needed_at)

    async def send(self, canary: Canary, call: ApiCall) -> tuple[httpx.Response, float]:
        """Make the call that sends a heartbeat.

        Return the response, whatever its status, and its monotonic arrival time. Raises SendRefused if the
        server could not be reached, SendUnanswered if the request was sent but not answered, SenderRefused if
        a proxy has refused a token that was then renewed, and OwnFault if this machine could not connect.
        """
        answered_at = 0.0

        async def send(canary: Canary, request: httpx.Request) -> httpx.Response:
            nonlocal answered_at
            response, answered_at = await self._calls.send(canary, request)
            return response

        return await self._exchange(send, canary, call, is_send=True), answered_at

    async def download(self, canary: Canary, url: str) -> tuple[httpx.Response, float]:
        """Get an uploaded file, without a token. Returns and raises as `send` does.

        A file that one of the shard's addresses serves is asked for at `canary.url`.
        """
        own = next((known for known in self._shard.urls if url.startswith(f"{known}/")), None)
        if own is not None:
            return await self._calls.send(canary, self._calls.request(canary, "GET", url.removeprefix(own)))
        if not url.startswith(("https://", "http://")):
            raise SendRefused(f"the address of the file is no URL: {url[:80]}", violation=True)
        # The query is a signature, which no error may show.
        host, path = re.findall(r"(?s)(\w+://[^/?#]*)(.*)", url)[0]
        store = structs.replace(canary, url=host)
        request = self._calls.request(store, "GET", path)
        request.extensions[FOREIGN] = True
        return await self._calls.send(store, request)

    def wait_s(self, response: httpx.Response) -> float:
        """Return the seconds until the rate limit is renewed that caused this answer with status 429."""
        # Stream's budget for the time of queries reports its end in `Retry-After`.
        wait_s = max(retry_after_s(response.headers.get("retry-after", "").strip()), 1.0)
        allowance = _rate_limit_in(response.headers)
        if allowance is None or allowance.remaining:
            return wait_s
        return max(wait_s, min(allowance.reset - self._network.wall(), 60.0))

    async def look(self, asker: Canary, call: ApiCall) -> httpx.Response:
        """Make the call of a lookup and return its successful response. Raises LookFailed otherwise."""
        response = await self._exchange(self._calls.look, asker, call)
        if not response.is_success:
            problem = problem_of(response)
            if problem.code == INVALID_INPUT and BEYOND_REPLAY.search(problem.message):
                raise BeyondReplay(problem.text)
            remedy = (
                "give the test clients' role the permission `read-channel` for the type of their channels"
            )
            raise refused_lookup(response.status_code, problem.text, remedy)
        return response

    async def _exchange(
        self,
        ask: Callable[[Canary, httpx.Request], Awaitable[httpx.Response]],
        canary: Canary,
        call: ApiCall,
        is_send: bool = False,
    ) -> httpx.Response:
        # A call that was rejected because of its path or token is repeated once: the chat has not read it
        # yet.
        version = self._version
        # A send does not wait for the renewal of a token that is still valid: the delay would count as the
        # chat's.
        may_wait = not is_send
        response = await ask(canary, await self._request(canary, call, version, may_wait))
        if response.status_code in NO_SUCH_CALL:
            other = Version.V1 if version is Version.V2 else Version.V2
            second = await ask(canary, await self._request(canary, call, other, may_wait))
            if second.is_success:
                self._version = other
            return response if second.status_code in NO_SUCH_CALL else second
        user = self._caller(canary, call)
        if response.status_code not in PROXY_REFUSALS:
            self.note_accepted(user)
            if user in self._refusing:
                self._refusing[user].note_accepted(node_of(self._shard, canary, response))
            return response
        problem, node = problem_of(response), node_of(self._shard, canary, response)
        code, refused = problem.code, response.request.headers["Authorization"]
        if code in (WRONG_SIGNATURE, None) and self._refusing[user].blames(node, problem.message):
            return response
        if code in REFUSED_TOKENS:
            self.renew_token(refused, code)
            return await ask(canary, await self._request(canary, call, version, may_wait))
        if code is not None or not await self.renew_for_proxy(user, refused):
            return response
        if is_send:  # a heartbeat is never sent twice
            raise SenderRefused(f"a proxy refused the token: {problem_of(response).text}", code=LOGIN)
        response = await ask(canary, await self._request(canary, call, version, may_wait))
        if response.is_success:
            self.note_accepted(user)
        return response

    def remark(self, response: httpx.Response) -> str:
        """Return a warning if this answer shows that at most a tenth of a rate limit is left.

        Otherwise it is empty.
        There is at most one warning an hour, and none if the limit is renewed within 10 s.
        """
        allowance, now = _rate_limit_in(response.headers), self._network.wall()
        if allowance is None or now < self._scarce_at:
            return ""
        if allowance.remaining > allowance.limit * SCARCE_SHARE or allowance.reset < now + SCARCE_S:
            return ""
        self._scarce_at = now + SCARCE_EVERY_S
        return (
            f"{self._shard.name} has {allowance.remaining} of {allowance.limit} calls left until "
            f"{allowance.until}, and refuses heartbeats beyond that"
        )

    def _caller(self, canary: Canary, call: ApiCall) -> str:
        return call.user or ("" if self.is_server else canary.name)

    async def _token(self, user: str, may_wait: bool) -> str:
        return await self.user_token(user, may_wait=may_wait) if user else self.tokens.server()

    async def _request(
        self, canary: Canary, call: ApiCall, version: Version, may_wait: bool
    ) -> httpx.Request:
        user = self._caller(canary, call)
        token = await self._token(user, may_wait)
        named = {"user_id": user} if user else {}
        return self._calls.request(
            canary,
            call.method,
            version.path(call.path),
            {"api_key": self._shard.options["api_key"], **named, **call.query},
            {"Authorization": token, **call.headers},
            call.body(version) if call.body else None,
        )


def _is_from_user(url: httpx.URL) -> bool:
    return "user_id" in url.params


def _read[T](response: httpx.Response, call: ApiCall, kind: type[T]) -> T:
    try:
        return read_json(response.content, kind)
    except JUNK as error:
        raise AttachError(f"the answer to {call.path} is not {CHAT}'s: {error}", violation=True) from None


def _is_object(content: bytes) -> bool:
    try:
        return isinstance(read_json(content), dict)
    except JUNK:
        return False


# --- limits -------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _RateLimit:
    limit: int
    remaining: int
    reset: int

    @property
    def until(self) -> str:
        return f"{datetime.fromtimestamp(self.reset, UTC):%H:%M:%S} UTC"


_FIRST_NUMBER = re.compile(r"\s*([0-9]{1,10})\s*(?:,|$)")


def _rate_limit_in(headers: Mapping[str, str]) -> _RateLimit | None:
    # If several proxies count calls, each appends its own numbers to the headers. The first number is the
    # shard's. It has at most ten digits, which is enough for the seconds of Unix time until the year 2286. A
    # longer one has another unit.
    numbers = []
    for name in ("x-ratelimit-limit", "x-ratelimit-remaining", "x-ratelimit-reset"):
        if (first := _FIRST_NUMBER.match(headers.get(name, ""))) is None:
            return None
        numbers.append(int(first[1]))
    return _RateLimit(*numbers)


# --- errors -------------------------------------------------------------------------------------------------


class Error(msgspec.Struct):
    """Stream Chat's description of an error: a code, and a message for people."""

    code: int
    message: str


_decode_error = msgspec.json.Decoder(Error).decode


@dataclass(frozen=True, slots=True)
class StreamErrorResponse:
    """An error answer of the REST API.

    `code` is Stream Chat's error code, or None if another server answered.
    """

    status: int
    code: int | None
    message: str

    @property
    def text(self) -> str:
        code = "" if self.code is None else f", code {self.code}"
        return f"HTTP {self.status}{code}: {self.message}"


def problem_in(status: int, content: bytes | bytearray) -> StreamErrorResponse:
    """Return the error in an answer with this status and body.

    One of another server, such as a proxy, has no code.
    """
    try:
        error = _decode_error(content)
    except JUNK:
        return StreamErrorResponse(status, None, unknown_error_text(content))
    return StreamErrorResponse(status, error.code, error.message[:200])


def problem_of(response: httpx.Response) -> StreamErrorResponse:
    """Return the error in an answer, as `problem_in` does.

    For status 429, the text also says how much of the rate limit is left and when it is renewed.
    """
    problem = problem_in(response.status_code, response.content)
    allowance = _rate_limit_in(response.headers) if response.status_code == 429 else None
    if allowance is None:
        return problem
    if allowance.remaining:
        # Stream also limits calls per second, which the headers do not show.
        budget = (
            f"another limit is used up; {allowance.remaining} of {allowance.limit} calls remain until "
            f"{allowance.until}"
        )
    else:
        budget = f"the rate limit of {allowance.limit} calls is used up until {allowance.until}"
    return StreamErrorResponse(problem.status, problem.code, f"{budget} ({problem.message})")


REMEDIES = {
    2: "the shard does not know this `api_key`: check `api_key` of shard `{shard}`",
    5: (
        "the shard cannot read the token: check that `api_key` and the secret of shard `{shard}` "
        "belong together"
    ),
    40: (
        "the token was new, so this machine's clock is an hour or more behind the server's: "
        "correct the wrong one"
    ),
    41: "the token was new, so this machine's clock is ahead of the server's: correct the wrong one",
    42: "the token was new, so this machine's clock is ahead of the server's: correct the wrong one",
    43: "the secret of shard `{shard}` is not the one of this `api_key`: check `secret_env` or `secret_file`",
}
"""Stream's error code -> what the operator must do."""
NOT_YET = (41, 42)
TOKEN_EXPIRED = 40
WRONG_SIGNATURE = 43
REFUSED_TOKENS = (TOKEN_EXPIRED, WRONG_SIGNATURE, *NOT_YET)
"""Error codes after which a new token may be accepted."""

INVALID_INPUT, DOES_NOT_EXIST = 4, 16
"""Error codes with many causes, which only the message tells apart."""
BEYOND_REPLAY = re.compile("too old|too many events", re.IGNORECASE)
USER_IS_GONE = re.compile(r"\buser.*\b(deleted|deactivated)\b", re.IGNORECASE)
NEW_USERS = (
    "Stream does not create a deleted or deactivated user again: restore the user, "
    "or rename the region in the configuration, which gives its test clients new user ids"
)


class BeyondReplay(LookFailed):
    """Raised when `/sync` refuses a time that is more than 30 days or too many events ago.

    The chat works as it should.
    """


class TokenRefused(Unauthorized):
    """Raised when Stream Chat rejects a token, but may accept a new one. `stream_code` is the API's code."""

    def __init__(self, reason: str, remedy: str, stream_code: int) -> None:
        super().__init__(reason, remedy)
        self.stream_code = stream_code


class ProxyRefused(WrongProtocol):
    """Raised for a status of `PROXY_REFUSALS` from a server that is not Stream Chat.

    It may accept a new token.
    """


def refusal(problem: StreamErrorResponse, where: str, shard: Shard) -> AttachError:
    """Return the error to raise if the server at `where` rejects a canary.

    It is TokenRefused if a new token may help, Unauthorized if the operator must correct something, and else
    AttachError.
    """
    reason = f"{where} refused the test client: {problem.text}"
    if problem.code in (INVALID_INPUT, DOES_NOT_EXIST) and USER_IS_GONE.search(problem.message):
        return Unauthorized(reason, NEW_USERS)
    if problem.status == 429:
        return TooManyLogins(reason, code=http_code(429))
    if problem.code not in REMEDIES:
        return AttachError(reason, code=http_code(problem.status) or REFUSED_BY_CHAT)
    remedy = REMEDIES[problem.code].format(shard=shard.name)
    if shard.token_command and problem.code != 2:
        remedy = f"the shard does not accept what `token_command` of shard `{shard.name}` issues"
    if problem.code in REFUSED_TOKENS:
        return TokenRefused(reason, remedy, problem.code)
    return Unauthorized(reason, remedy)


def refused_attach(problem: StreamErrorResponse, where: str, shard: Shard) -> AttachError:
    """Return the error to raise after a failed REST call or websocket handshake.

    It is WrongProtocol if the answer does not come from Stream Chat, and else that of `refusal`.
    """
    if problem.code is None and problem.status < 500 and problem.status != 429:
        error = ProxyRefused if problem.status in PROXY_REFUSALS else WrongProtocol
        return error(
            f"{where} does not speak Stream Chat's protocol: HTTP {problem.status}",
            code=http_code(problem.status),
        )
    return refusal(problem, where, shard)


# --- tokens -------------------------------------------------------------------------------------------------


class StreamTokenSigner:
    """Creates and keeps Stream Chat's tokens: one for each user, and the server's.

    A token is kept until half of its life is over or the chat rejects one. Tokens are dated by the wall clock
    as it was at the start, continued by the monotonic clock. So a wall clock that is set wrongly during the
    run does no harm.

    After a rejection `renew` switches to the machine's current clock, and back the next time: the clock may
    have been wrong at the start, or the machine was suspended for an hour that the monotonic clock did not
    count. All tokens issued before some moment may also have been revoked, so the tokens after `renew` have a
    later issue time.
    """

    def __init__(self, secret: Secret | str, network: Network) -> None:
        self._secret = secret if isinstance(secret, Secret) else Secret(secret)
        self._network = network
        self._offset_s = self._first_offset_s = self._machine_offset_s()
        self._issued_from = -inf
        """The earliest issue time of new tokens, in monotonic seconds. A shard whose clock is slow would
        reject them as not yet valid.
        """
        self._kept: dict[str, tuple[str, float]] = {}

    def user(self, name: str) -> str:
        """Return the access token with which the user `name` connects to Stream Chat."""
        return self._token(name, {"user_id": name})

    def server(self) -> str:
        """Return the token of the application's server.

        It has administrator rights, and the chat does not count its calls.
        """
        return self._token("", {"server": True})  # no canary has the empty name

    def renew(self, refused: str, code: int) -> None:
        """Discard all tokens after the chat has rejected `refused`, so that new ones are created when needed.

        The others have the same secret and clock, so the chat would reject them too. The error code `code`
        shows whether the signature or the date was wrong. If it was the date, new tokens are dated by the
        other clock, as the class describes.
        """
        if all(refused != token for token, _ in self._kept.values()):
            return  # another canary's call has already renewed them
        began_with = self._offset_s == self._first_offset_s
        other_s = self._machine_offset_s() if began_with else self._first_offset_s
        lags = code in NOT_YET and abs(other_s - self._offset_s) < TOKEN_SKEW_S
        self._issued_from = -inf if lags else trio.current_time()
        if code != 43:
            self._offset_s = other_s
        self._kept.clear()

    def _machine_offset_s(self) -> float:
        return self._network.wall() - trio.current_time()

    def _token(self, key: str, claims: Mapping[str, Any]) -> str:
        now = trio.current_time() + self._offset_s
        token, renew_at = self._kept.get(key, ("", now))
        if now >= renew_at:
            issued = max(now - TOKEN_SKEW_S, self._issued_from + self._offset_s)
            times = {"iat": int(issued), "exp": int(now + TOKEN_LIFE_S)}
            token = sign_token({**claims, **times}, self._secret)
            self._kept[key] = (token, now + TOKEN_LIFE_S / 2)
        return token
