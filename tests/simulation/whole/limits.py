"""The rate limits and the logins of the simulated chat. Canary's real `Limit` decides how a driver waits."""

from dataclasses import dataclass, field

from canary.drivers import LookFailed, SenderRefused, SendRefused
from canary.drivers.logins import LockedOut, TooManyLogins
from canary.drivers.logins.limits import Limit
from canary.events import Canary

REFUSAL = "HTTP 429"


@dataclass
class Limiter:
    """What one shard refuses to all its users."""

    waits_s: dict[str, float] = field(default_factory=dict)
    """For each of `login`, `attach`, `send` and `read` that it refuses: the wait that it asks for, or 0."""
    key: int = 0
    """When it changes, all logins expire."""


class LimitedCalls:
    """The calls of one driver, as they meet a `Limiter`."""

    def __init__(self, limiter: Limiter) -> None:
        self._limiter = limiter
        self._limits = {"login": Limit("login"), "attach": Limit("session")}
        self._keys: dict[str, int] = {}

    def admit(self, call: str, user: Canary) -> None:
        """Log the user in if necessary, and raise what a driver raises if a limit refuses the call."""
        if call == "attach":
            self._log_in(user)
            self._pass_limit(call, user)
        elif call == "send":
            try:
                self._log_in(user)
            except LockedOut as error:
                raise SendRefused(str(error)) from error
            if call in self._limiter.waits_s:
                raise SenderRefused(REFUSAL, self._limiter.waits_s[call])
        elif call in ("read", "replay") and "read" in self._limiter.waits_s:
            raise LookFailed(REFUSAL)

    def _log_in(self, user: Canary) -> None:
        if self._keys.get(user.name) != self._limiter.key:
            self._pass_limit("login", user)
            self._keys[user.name] = self._limiter.key

    def _pass_limit(self, call: str, user: Canary) -> None:
        with self._limits[call].respected(user.url, user.name):
            if call in self._limiter.waits_s:
                raise TooManyLogins(REFUSAL, self._limiter.waits_s[call])
