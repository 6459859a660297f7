"""Get the tokens with which canaries prove to a chat who they are: JSON Web Tokens (JWT), except for Matrix.

Either the agent has the chat's secret and signs the tokens, or a program that the operator names in
`token_command` issues them. That program is started without a shell. Its contract:

    input   its arguments, in which `{user}` is replaced by the id of the user
    output  one token for this user on standard output, at most 8 KiB, within 5 s, and exit code 0
"""

import errno
import os
import re
import signal
import subprocess
import warnings
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from math import inf
from typing import Any

import jwt
import trio

from canary.config import Secret, Shard
from canary.drivers import DriverError, OwnFault, Part
from canary.drivers.calls import InvalidRequest
from canary.drivers.logins import short_pause_s
from canary.drivers.net.stopwatch import own_wait
from canary.drivers.network import Network

PLACEHOLDER = "{user}"
"""Stands for the id of the user in the arguments of `token_command`."""

COMMAND_S = 5.0
"""The maximum duration of one run of `token_command`."""
COMMANDS_MAX = 8
"""The maximum number of runs at a time. At the start of an agent, all canaries need a token."""
OUTPUT_BYTES_MAX = 8192
"""The maximum size of a token. It is sent in a header, and servers accept headers of 8 KiB."""
RETRY_S = 5.0
"""The minimum time between two runs of `token_command` for one user if it fails, or if the chat refuses its
tokens. It grows with each failure in a row, because the program may present a password, or ask a server that
limits its requests.
"""
EXPIRY_S = 10.0
"""A token is not used for a new call if it expires within this time, because the call may take half of it."""

NO_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EAGAIN)
"""Errors of this machine, for which no program is to blame."""


def sign_token(claims: Mapping[str, Any], secret: Secret) -> str:
    """Return a JSON Web Token with these claims, signed with `secret` by HMAC-SHA256.

    Raises InvalidRequest if `secret` is a public or private key, because HMAC needs a shared secret.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", UserWarning)  # a short secret: the chat's operator has chosen it
        try:
            return jwt.encode(dict(claims), _signing_key(secret.reveal()))
        except jwt.InvalidKeyError as error:
            raise InvalidRequest(f"the secret of this shard cannot sign tokens: {error}") from error


@lru_cache
def _signing_key(secret: str) -> jwt.Key:
    # Cached, because the library first tries to read it as each kind of public and private key.
    return jwt.Key.load(secret, "HS256")


@dataclass(slots=True)
class _Kept:
    # What the last run of the command gave for one user.

    token: str = ""
    renew_at: float = -inf
    """Half of the token's life is over. Then a call that can wait gets a new one."""
    expires_at: float = -inf
    retry_at: float = -inf
    failures: int = 0
    """The runs in a row that gave no token."""
    error: DriverError | None = None
    """The reason why the last run gave no token."""


class IssuedTokens:
    """Gets access tokens from a shard's `token_command`, and keeps each until it expires or is refused.

    All times are monotonic seconds.
    """

    def __init__(self, shard: Shard, network: Network) -> None:
        self._shard = shard
        self._network = network
        self._kept: dict[str, _Kept] = {}
        self._running: dict[str, trio.Lock] = {}
        self._limiter = trio.CapacityLimiter(COMMANDS_MAX)

    async def user(self, name: str, *, may_wait: bool = True) -> str:
        """Return a valid access token for the user `name`, and run the `token_command` if none is kept.

        With `may_wait`, it also runs when half of the token's life is over. Sends must not wait for that,
        since the delay would be measured as the chat's. Raises InvalidRequest if the program gives no usable
        token, and OwnFault if this machine cannot start a program.
        """
        kept = self._kept.setdefault(name, _Kept())
        if not may_wait and trio.current_time() < kept.expires_at:
            return kept.token  # also while another call renews it
        with own_wait():
            async with self._running.setdefault(name, trio.Lock()):  # concurrent calls share one run
                now = trio.current_time()
                if now >= (kept.renew_at if may_wait else kept.expires_at) and now >= kept.retry_at:
                    await self._renew(name, kept)
        if trio.current_time() < kept.expires_at:
            return kept.token
        assert kept.error is not None, "only a failure leaves no valid token"
        raise kept.error.with_traceback(None)  # or the traceback would grow with each call

    def renew(self, refused: str) -> None:
        """Discard a token that the chat rejected, so that `user` gets a new one.

        A token that is newer than 5 s is kept: another one would be refused as well.
        """
        for kept in self._kept.values():
            if kept.token == refused and trio.current_time() >= kept.retry_at:
                kept.renew_at = kept.expires_at = -inf

    def has_expired(self, name: str, token: str) -> bool:
        """Return whether a token that `user` returned for `name` is past its life, or has been replaced."""
        kept = self._kept[name]
        return token != kept.token or trio.current_time() >= kept.expires_at

    async def _renew(self, name: str, kept: _Kept) -> None:
        try:
            async with self._limiter:
                token = await self._issue(name)
            life_s = self._life_s(token, name)
            now = trio.current_time()
            kept.failures = 0
            kept.token, kept.expires_at = token, now + life_s - EXPIRY_S
            kept.renew_at = min(now + life_s / 2, kept.expires_at)
            kept.retry_at = min(now + RETRY_S, kept.expires_at)
        except DriverError as error:
            kept.error = error
            kept.failures += 1
            kept.retry_at = trio.current_time() + max(RETRY_S, short_pause_s(kept.failures + 1))

    def _life_s(self, token: str, name: str) -> float:
        """Return for how many more seconds an access token is valid, or infinity if it does not expire.

        Raises InvalidRequest if it is not a usable token of the user `name`.
        """
        claim = self._shard.driver.user_claim
        if self._shard.driver.opaque_tokens:
            if not re.fullmatch("[!-~]+", token):
                raise self._error(name, "its output is not a token")
            return inf
        try:
            claims = jwt.decode(token, options={"verify_signature": False})
            expiry = float(claims.get("exp", inf))
        except jwt.InvalidTokenError, TypeError, ValueError:
            raise self._error(name, "its output is not a JSON Web Token") from None
        if claims.get(claim) != name:
            raise self._error(name, f"the claim `{claim}` of its token is not this user")
        life_s = expiry - self._network.wall()
        if not life_s > EXPIRY_S:
            raise self._error(name, f"its token expires within {EXPIRY_S:g} s by this machine's clock")
        return life_s

    async def _issue(self, name: str) -> str:
        command = [word.replace(PLACEHOLDER, name) for word in self._shard.token_command]
        pipe = subprocess.PIPE
        try:
            # A session of its own, so that its children can be ended with it.
            process = await trio.lowlevel.open_process(
                command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, start_new_session=True
            )
        except OSError as error:
            if error.errno in NO_RESOURCES:
                raise OwnFault(
                    f"this machine cannot start a program: {error.strerror}", Part.MACHINE
                ) from error
            raise self._error(name, f"it cannot be started: {error.strerror}") from error
        try:
            with trio.fail_after(COMMAND_S):
                output, errors = await _outputs(process)
                await process.wait()
        except BaseException as error:
            _kill(process)
            with trio.CancelScope(shield=True):
                await process.wait()
            if isinstance(error, trio.TooSlowError):
                raise self._error(name, f"it did not end within {COMMAND_S:g} s") from None
            raise
        if len(output) > OUTPUT_BYTES_MAX:
            raise self._error(name, f"its output is larger than {OUTPUT_BYTES_MAX >> 10} KiB")
        if process.returncode:
            raise self._error(name, f"exit code {process.returncode}: {_last_line(errors)}")
        return output.decode(errors="replace").strip()

    def _error(self, name: str, reason: str) -> InvalidRequest:
        # The cause comes first, because alerts quote the beginning.
        return InvalidRequest(
            f"`token_command` ({self._shard.token_command[0]}) failed: {reason}; "
            f"shard `{self._shard.name}` was not asked, because user `{name}` has no token"
        )


async def _outputs(process: trio.Process) -> tuple[bytes, bytes]:
    # Returns standard output and the last 8 KiB of the error output. Kills the program if its standard output
    # is larger than 8 KiB.
    output, errors = bytearray(), bytearray()

    async def read_errors() -> None:
        assert process.stderr is not None
        async with process.stderr:
            async for part in process.stderr:
                errors[:] = (errors + part)[-OUTPUT_BYTES_MAX:]

    assert process.stdout is not None
    async with process.stdout, trio.open_nursery() as nursery:
        nursery.start_soon(read_errors)
        async for part in process.stdout:
            output += part
            if len(output) > OUTPUT_BYTES_MAX:
                _kill(process)
                break
    return bytes(output), bytes(errors)


def _kill(process: trio.Process) -> None:
    """Kill a program and its child processes."""
    with suppress(
        ProcessLookupError, PermissionError
    ):  # all have ended; macOS reports zombies as not permitted
        os.killpg(process.pid, signal.SIGKILL)


def _last_line(errors: bytes) -> str:
    lines = errors.decode(errors="replace").split("\n")
    return next((line.strip()[:200] for line in reversed(lines) if line.strip()), "no error output")
