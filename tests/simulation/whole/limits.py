"""The limits and the logins of the simulated chat. Canary's real `Limit` decides how a driver waits."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf

from canary.drivers import DriverError, LookFailed, SenderRefused, SendRefused
from canary.drivers.codes import http_code
from canary.drivers.logins import LockedOut, TooManyLogins
from canary.drivers.logins.limits import Limit
from canary.events import Canary
from tests.simulation.chat import DirectSession

REFUSAL = "HTTP 429"


@dataclass
class Limiter:
    """What one shard refuses to all its users."""

    waits_s: dict[str, float] = field(default_factory=dict)
    """For each of `login`, `attach`, `send` and `read` that it refuses: the wait that it asks for, or 0."""
    key: int = 0
    """When it changes, all logins expire."""
    address_max: float = inf
    """The connections of all agents together, as behind one NAT. A further session or call is refused."""
    calls_need_connection: bool = True
    """False if the calls use the connection of their session, so that only new sessions are refused."""
    answers_429: bool = False
    """True if that refusal looks like a rate limit without a time to wait."""
    account_max: float = inf
    """The sessions of an account that all canaries share. A further one ends the oldest."""
    sessions: list[DirectSession] = field(default_factory=list)
    _handshakes: int = 0

    def require_connection(self, call: str, error: type[DriverError]) -> None:
        if self._lacks_connection(call) and not self.answers_429:
            raise error("HTTP 503: too many connections", code=http_code(503))

    def limits_rate(self, call: str) -> bool:
        return call in self.waits_s or (self.answers_429 and self._lacks_connection(call))

    def _lacks_connection(self, call: str) -> bool:
        is_full = len(self.sessions) + self._handshakes >= self.address_max
        return is_full and (self.calls_need_connection or call == "attach")

    @contextmanager
    def handshake(self) -> Iterator[None]:
        """A connection counts before its session is open, so sessions that open together cannot all pass."""
        self._handshakes += 1
        try:
            yield
        finally:
            self._handshakes -= 1

    @contextmanager
    def counting(self, session: DirectSession) -> Iterator[None]:
        self.sessions.append(session)
        if len(self.sessions) > self.account_max:
            self.sessions.pop(0).end("the account has too many sessions")
        try:
            yield
        finally:
            if session in self.sessions:
                self.sessions.remove(session)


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
            if self._limiter.limits_rate(call):
                raise SenderRefused(REFUSAL, self._limiter.waits_s.get(call, 0.0))
        elif call in ("read", "replay") and self._limiter.limits_rate("read"):
            raise LookFailed(REFUSAL)

    def _log_in(self, user: Canary) -> None:
        if self._keys.get(user.name) != self._limiter.key:
            self._pass_limit("login", user)
            self._keys[user.name] = self._limiter.key

    def _pass_limit(self, call: str, user: Canary) -> None:
        with self._limits[call].respected(user.url, user.name):
            if self._limiter.limits_rate(call):
                raise TooManyLogins(REFUSAL, self._limiter.waits_s.get(call, 0.0))
