"""The access token of one canary's user on a Matrix homeserver, and how it is renewed.

There are three sources of tokens:

    registration secret   the driver creates the user with Synapse's shared secret, and logs in with a
                          password
    a list of tokens      the shard's secret contains a token for each canary, with `login = "tokens"`
    `token_command`       a program prints the token

With the registration secret the driver can keep its tokens in a directory, as other Matrix clients do. A
restarted agent then logs in no user again, which a homeserver allows only a few times.
"""

import hmac
import os
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain, count
from math import inf
from pathlib import Path
from typing import Any, ClassVar, cast

import httpx
import msgspec
import trio
from msgspec.structs import replace

from canary.config import Shard
from canary.drivers import AttachError, LoginHeld, OwnFault, Unauthorized
from canary.drivers.calls import JUNK, Calls
from canary.drivers.logins import LoginPolicy, Renewal
from canary.drivers.matrix.errors import REMEDIES, decode_success, problem_of
from canary.drivers.matrix.limits import LOGINS, Allowance, Use, write_private
from canary.drivers.net.stopwatch import login_wait
from canary.drivers.network import AGENT
from canary.drivers.tokens import IssuedTokens
from canary.events import Canary

CLIENT = "/_matrix/client/v3"
REGISTER = "/_synapse/admin/v1/register"
"""Synapse's API for the registration of users with a shared secret."""
AUTHENTICATION_SERVICE = "/_matrix/client/v1/auth_metadata"
"""Only a homeserver that leaves logins to an authentication service answers this call with success."""
DEVICE = "canary"
"""Each login uses this device again, so that no old ones pile up on the server.

`Devices` has the exception.
"""
THIS_DEVICE = {"device_id": DEVICE, "initial_device_display_name": AGENT}
PROBING_DEVICE = {"device_id": "canary-probe"}
REFRESHABLE = {"refresh_token": True}
"""Asks a login for a refresh token. A registration must not: Synapse fails if its tokens do not expire."""

SECRET, TOKENS = "secret", "tokens"
"""The values of the option `login`: the shard's secret is the registration secret, or a list of access
tokens.
"""
CHECK_SUFFIX = "-check"
"""Ends the name of a canary of `canary check`.

Without a listed token, it uses that of the agent's canary, in rooms of its own.
"""
ANY_CALL = "call"
"""For `Renewal`.

A homeserver names an invalid token as the cause, so the kinds of calls need not be judged apart.
"""
RENEW_EVERY_S = 10.0
"""The pause after a failed attempt to renew a token that is still valid."""
SHORTENED = 0.75
"""A refreshed token whose life is less than this share of the previous token's shows that the login is about
to end.

No token outlives Synapse's `session_lifetime`, so near its end each refresh at half of the life halves the
life.
"""


class MatrixTokens(msgspec.Struct):
    """The access token of a Matrix user, with the refresh token that renews it if there is one."""

    access_token: str
    user_id: str = ""
    refresh_token: str = ""
    """Renews the access token.

    Empty if the homeserver gives none, because its tokens do not expire or need a login.
    """
    expires_in_ms: float | None = None
    url: str = ""
    """The homeserver that issued the token. It is sent to no other."""


class Devices:
    """The devices on which the users of one driver log in.

    On Dendrite a login ends the previous one of its device. So drivers of this process that have the same
    user at the same time, as in `canary driver-check`, get different devices: `canary`, `canary-2` and so on.
    """

    _in_use: ClassVar[set[tuple[str, str]]] = set()
    """User and device, of all drivers."""

    def __init__(self) -> None:
        self._own: dict[str, str] = {}

    def of(self, user: str) -> str:
        if user not in self._own:
            names = chain([DEVICE], (f"{DEVICE}-{number}" for number in count(2)))
            self._own[user] = next(name for name in names if (user, name) not in self._in_use)
            self._in_use.add((user, self._own[user]))
        return self._own[user]

    def release(self) -> None:
        self._in_use.difference_update(self._own.items())
        self._own.clear()


class _Nonce(msgspec.Struct):
    nonce: str


class _User(msgspec.Struct):
    user_id: str


@dataclass(slots=True)
class MatrixLogin:
    """The login of one canary at a homeserver: it gets access tokens and renews them."""

    canary: Canary
    calls: Calls
    shard: Shard
    name: str = ""
    """The full user id, `@canary:server`. Empty before the first login."""
    token: str = field(default="", repr=False)
    """The access token. Empty before the first login."""
    password: str = field(default="", repr=False)
    """The password that the homeserver accepted last. Empty before the first login."""
    issued: IssuedTokens | None = field(default=None, repr=False)
    """The tokens of the shard's `token_command`, if it has one."""
    allowance: Allowance | None = field(default=None, kw_only=True, repr=False)
    """Counts the logins. With it, a user is registered first, and logs in only if it exists."""
    device: str = field(default=DEVICE, kw_only=True)
    _refresh_token: str = field(default="", repr=False)
    _renew_at: float = inf
    """When half of the token's life is over, in monotonic seconds."""
    _life_ms: float = 0.0
    """The life of the token when it was issued. 0 if it is unknown."""
    _lock: trio.Lock = field(default_factory=trio.Lock, repr=False)
    policy: LoginPolicy = field(default=cast(LoginPolicy, None), kw_only=True, repr=False)
    """That of the driver. By default the account has one of its own."""
    renewal: Renewal = field(default_factory=Renewal, kw_only=True, repr=False)
    _number: int = field(default=0, init=False)
    """The `Renewal.number` of `token`."""
    _is_registration_tried: bool = field(default=False, init=False)

    def __post_init__(self) -> None:
        self.policy = self.policy or LoginPolicy(self.shard)

    async def log_in(self) -> None:
        """Get a new access token and store it in `token`.

        With the registration secret, create the user if it does not exist. Raises AttachError if there is no
        new token, and OwnFault if this machine could not ask for one.
        """
        await self._replace(self.token, is_valid=False)

    async def renew(self, refused: str) -> None:
        """Replace the access token `refused`, which was rejected or expires soon, by a new one.

        Do nothing if a concurrent call has replaced it already. Raises AttachError if there is no new token,
        LoginHeld if the login must wait, and OwnFault if this machine could not ask for one.
        """
        if refused == self.token:
            number = self.renewal.number
            self.renewal.refused(ANY_CALL, self._number)
            if self.renewal.number == number == self._number and has_password(self.shard):
                # Further logins would use up the homeserver's limit, and so hide its failure.
                raise AttachError(
                    f"{self.canary.url} rejects the access token that it has just given to {self.name}"
                )
        await self._replace(refused, is_valid=False)

    async def _replace(self, token: str, is_valid: bool) -> None:
        with login_wait():
            async with self._lock:
                if self.token == token:
                    await self._take_new_tokens(token, is_valid)

    async def _take_new_tokens(self, token: str, is_valid: bool) -> None:
        tokens = await self._new_tokens(token, is_valid)
        self.name, self.token = tokens.user_id or self.name, tokens.access_token
        self._refresh_token, self._number = tokens.refresh_token, self.renewal.number
        self._life_ms = life_ms = inf if tokens.expires_in_ms is None else tokens.expires_in_ms
        self._renew_at = trio.current_time() + life_ms / 2000

    async def renew_in_time(self) -> None:
        """Replace the access token by a new one if half of its life is over.

        If there is no new token, raise no error and keep the present one, which is still valid.
        """
        if trio.current_time() >= self._renew_at:
            self._renew_at = trio.current_time() + RENEW_EVERY_S
            with suppress(AttachError, LoginHeld, OwnFault):
                await self._replace(self.token, is_valid=True)

    def probing_login(self) -> dict[str, Any]:
        """Return the body of a login with the password on another device, which keeps this token valid."""
        return {
            **self._proof(self.password or self._derived_password),
            **self._device_fields,
            **PROBING_DEVICE,
        }

    async def reissue(self) -> None:
        """Take a new token from the `token_command`, if there is one.

        Raises InvalidRequest or OwnFault if it gives none.
        """
        if self.issued is not None:
            self.issued.renew(self.token)
            self.token = await self.issued.user(self.canary.name)

    async def _new_tokens(self, refused: str, is_valid: bool) -> MatrixTokens:
        if self.issued is not None:
            return await self._issued_token(self.issued, refused)
        login = self.shard.options["login"]
        if login == TOKENS:
            return await self._listed_token(refused)
        if login != SECRET:
            raise Unauthorized(
                f"`login` of shard `{self.shard.name}` is `{login}`", f"write `{SECRET}` or `{TOKENS}`"
            )
        if not refused:
            self._require_place()
            if kept := self._read_kept():
                return kept
        tokens = await self._refresh_or_log_in(is_valid)
        tokens.url = self.canary.url
        self._keep(tokens)
        return tokens

    # --- tokens from outside --------------------------------------------------------------------------------

    async def _issued_token(self, issued: IssuedTokens, refused: str) -> MatrixTokens:
        issued.renew(refused)
        token = await issued.user(self.canary.name)
        if token == refused:
            raise Unauthorized(
                f"{self.canary.url} rejects the access token of {self.name}",
                f"check what `token_command` of shard `{self.shard.name}` issues",
            )
        return await self._identified(token)

    async def _listed_token(self, refused: str) -> MatrixTokens:
        (name, token), shard = listed_token(self.shard, self.canary.name), self.shard.name
        if not token:
            raise Unauthorized(
                f"there is no access token for the test client {name}",
                f"add a line `{name} TOKEN` to the secret of shard `{shard}`",
            )
        if token == refused:
            raise Unauthorized(
                f"{self.canary.url} rejects the access token of {self.name or name}",
                f"write a new one into the secret of shard `{shard}`",
            )
        return await self._identified(token)

    async def _identified(self, token: str) -> MatrixTokens:
        headers = {"Authorization": f"Bearer {token}"}
        request = self.calls.request(self.canary, "GET", f"{CLIENT}/account/whoami", headers=headers)
        remedies = dict.fromkeys(
            ("M_UNKNOWN_TOKEN", "M_FORBIDDEN"),
            f"the access token of the test client {self.canary.name} is not valid; get a new one",
        )
        with self.policy.token(self.canary.name, self.canary.url):
            response = await self.calls.attach(self.canary, request)
            return MatrixTokens(token, decode_success(response, _User, self.shard, remedies).user_id)

    # --- tokens that were kept ------------------------------------------------------------------------------

    @property
    def _place(self) -> Path | None:
        directory = self.shard.options["sessions"]
        return Path(directory, f"{self.canary.name}.json") if directory else None

    def _require_place(self) -> None:
        # Checked at the start alone: a disk that fills up later must not end a session.
        if self._place is None:
            return
        try:
            self._place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            problem = "" if os.access(self._place.parent, os.W_OK) else "no write permission"
        except OSError as error:
            problem = error.strerror or str(error)
        if problem:
            raise Unauthorized(
                f"cannot keep access tokens in {self._place.parent}: {problem}",
                f"correct `sessions` of shard `{self.shard.name}`",
            )

    def _read_kept(self) -> MatrixTokens | None:
        if self._place is None:
            return None
        try:
            kept = msgspec.json.decode(self._place.read_bytes(), type=MatrixTokens)
        except (OSError, *JUNK):
            return None
        if kept.expires_in_ms is not None:
            kept.expires_in_ms = 0  # it counted from a time that is not known
        return kept if kept.url == self.canary.url and kept.user_id else None

    def _keep(self, tokens: MatrixTokens) -> None:
        # Without the file the next start needs a login, and that is all.
        if self._place is not None:
            with suppress(OSError):
                write_private(self._place, msgspec.json.encode(tokens))

    # --- the registration secret ----------------------------------------------------------------------------

    async def _refresh_or_log_in(self, is_valid: bool) -> MatrixTokens:
        # A homeserver allows few logins. So while the access token is valid, a refresh that failed is only
        # repeated later.
        try:
            with self.policy.limited("refresh", self.canary.url):
                tokens = await self._refresh()
        except AttachError, LoginHeld:
            if is_valid:
                raise
            tokens = None
        if tokens is None:
            return await self._log_in_with_password()
        if tokens.expires_in_ms is not None and tokens.expires_in_ms < SHORTENED * self._life_ms < inf:
            with suppress(AttachError, LoginHeld, OwnFault):  # the next refresh leads here again
                return await self._log_in_with_password()
        return tokens

    async def _refresh(self) -> MatrixTokens | None:
        """Get new tokens with the refresh token.

        Return None if there is none, or if the homeserver rejects it.
        """
        if not self._refresh_token:
            return None
        door, body = self._canary_at_main_process, {"refresh_token": self._refresh_token}
        request = self.calls.request(door, "POST", f"{CLIENT}/refresh", body=body)
        response = await self.calls.attach(door, request)
        # The specification names 401. Synapse answers 403 to a token that is expired or used, and its workers
        # answer 404.
        if response.is_client_error and not problem_of(response).is_rate_limit:
            return None
        tokens = decode_success(response, MatrixTokens, self.shard)
        tokens.user_id = self.name
        tokens.refresh_token = tokens.refresh_token or self._refresh_token
        return tokens

    async def _log_in_with_password(self) -> MatrixTokens:
        """Log in, and create the user if it does not exist.

        The password is computed from the registration secret.
        """
        if self.allowance and (registered := await self._register_once()):
            return registered
        try:
            return await self._present_password()
        except LoginHeld:
            # Synapse limits logins, and not this kind of registration.
            if registered := await self._register_once():
                return registered
            raise

    async def _present_password(self) -> MatrixTokens:
        password = self._derived_password
        is_forbidden = False

        def is_refusal(error: AttachError) -> bool:
            # The homeserver has counted the failed login, also if the registration after it gets no answer.
            return is_forbidden or isinstance(error, Unauthorized)

        async with self.policy.password(self.canary.name, self.canary.url, is_refusal):
            response = await self._post_login(password)
            is_forbidden = problem_of(response).code == "M_FORBIDDEN"
            if is_forbidden and self.password not in ("", password):
                return await self._log_in_with_previous(password)
            if is_forbidden or response.status_code == 404:  # 404: there are no logins with a password
                response = await self._register(password)
            tokens = decode_success(response, MatrixTokens, self.shard, REMEDIES)
        self.password = password
        return tokens

    async def _log_in_with_previous(self, password: str) -> MatrixTokens:
        """Log in with the password from before the secret was changed.

        Replace it by `password` if the homeserver permits.
        """
        response = await self._post_login(self.password)
        tokens = decode_success(response, MatrixTokens, self.shard, REMEDIES)
        if await self._change_password(tokens, self.password, password):
            self.password = password
        return tokens

    async def _post_login(self, password: str) -> httpx.Response:
        if self.allowance:
            self.allowance.count(login_at(self.shard))
        body = {**self._proof(password), **self._device_fields, **REFRESHABLE}
        request = self.calls.request(self.canary, "POST", f"{CLIENT}/login", body=body)
        return await self.calls.attach(self.canary, request)

    async def _register_once(self) -> MatrixTokens | None:
        """Create the user without a login.

        Return None if it exists, if that fails, or if it was tried before.
        """
        if self.name or self._is_registration_tried:
            return None
        password = self._derived_password
        try:
            response = await self._register(password)
        except AttachError:
            return None
        self._is_registration_tried = True
        if not response.is_success:
            return None
        self.password = password
        return decode_success(response, MatrixTokens, self.shard)

    @property
    def _device_fields(self) -> dict[str, str]:
        return {**THIS_DEVICE, "device_id": self.device}

    def _proof(self, password: str) -> dict[str, Any]:
        return {
            "type": "m.login.password",
            "identifier": {"type": "m.id.user", "user": self.canary.name},
            "password": password,
        }

    async def _change_password(self, tokens: MatrixTokens, previous: str, password: str) -> bool:
        change = {"auth": self._proof(previous), "new_password": password, "logout_devices": False}
        door, path = self._canary_at_main_process, f"{CLIENT}/account/password"
        headers = {"Authorization": f"Bearer {tokens.access_token}"}
        request = self.calls.request(door, "POST", path, headers=headers, body=change)
        return (await self.calls.attach(door, request)).is_success

    @property
    def _canary_at_main_process(self) -> Canary:
        # Workers do not answer all calls.
        return replace(self.canary, url=self.shard.options["admin_url"] or self.canary.url)

    async def _register(self, password: str) -> httpx.Response:
        door = self._canary_at_main_process
        response = await self.calls.attach(door, self.calls.request(door, "GET", REGISTER))
        if response.status_code == 404:
            raise await self._no_registration(door)
        nonce = decode_success(response, _Nonce, self.shard).nonce
        vouched = "\0".join([nonce, self.canary.name, password, "notadmin"]).encode()
        user = {"nonce": nonce, "username": self.canary.name, "password": password, "admin": False}
        body = {**user, "mac": hmac.digest(self._secret, vouched, "sha1").hex(), **self._device_fields}
        # The answer is that of a login.
        return await self.calls.attach(door, self.calls.request(door, "POST", REGISTER, body=body))

    async def _no_registration(self, door: Canary) -> Unauthorized:
        shard = self.shard.name
        request = self.calls.request(self.canary, "GET", AUTHENTICATION_SERVICE)
        if (await self.calls.attach(self.canary, request)).is_success:
            return Unauthorized(
                f"{self.canary.url} leaves logins to an authentication service",
                f'give shard `{shard}` access tokens, with `login = "tokens"`',
            )
        return Unauthorized(
            f"{door.url}{REGISTER} does not exist",
            f"set `admin_url` of shard `{shard}` to the address of Synapse's main process",
        )

    @property
    def _derived_password(self) -> str:
        return hmac.digest(self._secret, f"password of {self.canary.name}".encode(), "sha256").hex()

    @property
    def _secret(self) -> bytes:
        return self.shard.secret.reveal().encode()


def has_password(shard: Shard) -> bool:
    """Return whether the users of a shard log in with a password, and get no tokens from outside."""
    return not shard.token_command and shard.options["login"] == SECRET


def login_at(shard: Shard) -> Use:
    """Return what a login counts against. All addresses of a shard may lead to one process."""
    return LOGINS, min(shard.urls)


def listed_token(shard: Shard, canary: str) -> tuple[str, str]:
    """Return the name and the token in a canary's line of the secret. The token is empty without a line."""
    lines = (line.split() for line in shard.secret.reveal().splitlines())
    tokens = {words[0]: words[1] for words in lines if len(words) == 2}
    if canary not in tokens and canary.removesuffix(CHECK_SUFFIX) in tokens:
        canary = canary.removesuffix(CHECK_SUFFIX)
    return canary, tokens.get(canary, "")
