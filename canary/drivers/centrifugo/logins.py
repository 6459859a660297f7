"""Connects the users of a shard to Centrifugo with their tokens."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial

from canary.config import Shard
from canary.drivers import AttachError, SessionEnded, Unauthorized, WrongProtocol
from canary.drivers.centrifugo.connection import CentrifugoConnection
from canary.drivers.centrifugo.messages import (
    CHAT,
    DENIED,
    EXPIRED,
    INVALID_TOKEN,
    LIMIT_EXCEEDED,
    NOT_AVAILABLE,
    TOO_MANY_REQUESTS,
    UNKNOWN_CHANNEL,
    CommandError,
    close_code,
)
from canary.drivers.logins import LoginPolicy, TooManyLogins
from canary.drivers.logins.refusals import connects_elsewhere, names_expiry
from canary.drivers.net.tracing import stage
from canary.drivers.network import Network
from canary.drivers.node_names import named_build, named_node
from canary.drivers.tokens import IssuedTokens, sign_token
from canary.drivers.web.handshake import open_shard_websocket
from canary.drivers.websocket import DatedConnection, logging_in
from canary.events import UNKNOWN, Canary

ENDPOINT = "/connection/websocket"
TOKEN_LIFE_S = 86400.0
"""How long a token is valid.

The server closes a connection whose token has expired; sessions are renewed long before.
"""
NAMESPACE = (
    "`history_size`, `history_ttl`, `force_recovery`, `allow_subscribe_for_client`, "
    "`allow_publish_for_subscriber` and `allow_history_for_subscriber`"
)


class Logins:
    """Opens the connections of one shard."""

    def __init__(self, shard: Shard, network: Network) -> None:
        self._shard = shard
        self._network = network
        self._policy = LoginPolicy(shard)
        self._issued = IssuedTokens(shard, network) if shard.token_command else None

    @asynccontextmanager
    async def connected[C: CentrifugoConnection](
        self, canary: Canary, make: Callable[[DatedConnection], C]
    ) -> AsyncIterator[C]:
        """Connect a user for an `async with` block, and yield what `make` returns for its websocket.

        Raises AttachError, LoginHeld and OwnFault.
        """
        async with AsyncExitStack() as stack:
            with self._policy.token(canary.name, canary.url):
                connection = await self._connect_with_valid_token(stack, canary, make)
            yield connection

    async def _connect_with_valid_token[C: CentrifugoConnection](
        self, stack: AsyncExitStack, canary: Canary, make: Callable[[DatedConnection], C]
    ) -> C:
        token = await self._token(canary)
        try:
            return await self._connect(stack, canary, make, token)
        except Unauthorized as refusal:
            if self._issued is None:
                raise  # a token that canary has just signed has not expired
            self._issued.renew(token)
            if (new_token := await self._token(canary)) == token:
                raise
            connection = await self._connect(stack, canary, make, new_token)
            again = partial(self._connect, canary=canary, make=make, token=token)
            if not names_expiry(str(refusal)) and await connects_elsewhere(canary, again):
                raise
            return connection

    async def _connect[C: CentrifugoConnection](
        self, stack: AsyncExitStack, canary: Canary, make: Callable[[DatedConnection], C], token: str
    ) -> C:
        path = websocket_path(self._shard)
        url = canary.url.removesuffix(path)  # the URL of the chat's own clients includes the path
        refusal = partial(_refused_handshake, f"{url}{path}")
        async with AsyncExitStack() as opening:
            websocket = await opening.enter_async_context(
                open_shard_websocket(self._shard, self._network, url, path, CHAT, refusal)
            )
            headers = websocket.headers  # `make` discards them
            connection = make(websocket)
            with stage("login"), self.attaching(canary.url):
                greeting = await connection.connect(token)
            connection.node = named_node(self._shard.node_from, headers, greeting) or connection.node
            if self._shard.build_from is not None:
                connection.build = named_build(self._shard.build_from, headers, greeting) or UNKNOWN
            stack.push_async_exit(opening.pop_all())
        if self._issued is not None:
            connection.has_token_expired = partial(self._issued.has_expired, canary.name, token)
        return connection

    @contextmanager
    def attaching(self, url: str) -> Iterator[None]:
        """Limit a `with` block that sets up a session to 5 s, and convert its errors to AttachError."""
        with self.as_attach_errors(url), logging_in(url):
            yield

    @contextmanager
    def as_attach_errors(self, url: str) -> Iterator[None]:
        try:
            yield
        except SessionEnded as error:
            if close_code(error.__cause__) == INVALID_TOKEN:
                raise Unauthorized(f"{url} refused the token", _remedy(self._shard)) from error
            raise AttachError(
                f"{url} opened a websocket and ended it: {error}", violation=error.violation
            ) from error
        except CommandError as error:
            raise _refused(error, url, self._shard) from error

    async def _token(self, canary: Canary) -> str:
        if self._issued is not None:
            return await self._issued.user(canary.name)
        claims = {"sub": canary.name, "exp": int(self._network.wall() + TOKEN_LIFE_S)}
        named = {"aud": self._shard.options.get("audience"), "iss": self._shard.options.get("issuer")}
        claims |= {claim: value for claim, value in named.items() if value}
        return sign_token(claims, self._shard.secret)

    async def fetch_token(self, canary: Canary) -> None:
        """Have the token of a canary ready.

        Call it before the chat's time begins, because `token_command` may be slow.
        """
        if self._issued is not None:
            await self._issued.user(canary.name)


def websocket_path(shard: Shard) -> str:
    return "/" + shard.options.get("websocket_path", ENDPOINT).lstrip("/")


def _refused_handshake(where: str, status: int, _: bytes) -> AttachError:
    if status >= 500 or status == 429:
        return AttachError(f"{where} refused the test client: HTTP {status}")
    remedy = "; if a proxy has its websocket at another path, set `websocket_path`" if status == 404 else ""
    return WrongProtocol(f"{where} does not speak {CHAT}'s protocol: HTTP {status}{remedy}")


def _remedy(shard: Shard) -> str:
    if shard.token_command:
        return f"the server does not accept what `token_command` of shard `{shard.name}` issues"
    return (
        f"the secret of shard `{shard.name}` is not the server's `client.token.hmac_secret_key`, "
        "or `audience` or `issuer` is not the server's"
    )


def _refused(error: CommandError, url: str, shard: Shard) -> AttachError:
    reason = f"{url} refused the test client: {error}"
    if error.code == TOO_MANY_REQUESTS:
        return TooManyLogins(reason)
    if error.code == EXPIRED:
        return Unauthorized(
            reason,
            "the token is valid by this machine's clock, which is behind the server's: correct the wrong one",
        )
    if error.code in (UNKNOWN_CHANNEL, DENIED, NOT_AVAILABLE):
        namespace = shard.channel.partition(":")[0]
        return Unauthorized(
            reason,
            f"the server needs a channel namespace `{namespace}` with {NAMESPACE}",
            code=error.error_code,
        )
    if error.code == LIMIT_EXCEEDED:
        return Unauthorized(
            reason,
            "lower `channels`, or raise the server's `client.channel_limit` for all users",
            code=error.error_code,
        )
    return AttachError(reason)
