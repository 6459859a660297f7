"""Calls the driver of one shard for the probes, and decides which of its errors count against the chat.

Most of this module is about rate limits. The driver raises SenderRefused for one, with the pause that the
chat asks for. That begins a *hold* for this user and this type of action:

* During the hold, `wait_turn` waits for its end if that is near. Otherwise the probe is not judged.
* A successful call ends the hold.
* If an action that has worked before is still refused after `LASTING_S`, although canary has kept the pauses,
  the hold is *lasting*. The probe then fails with `LastingLimit`.
"""

from collections import defaultdict, deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import cached_property

import trio

from canary.drivers import (
    DriverError,
    LoginExpired,
    LoginHeld,
    NodeLeft,
    OwnFault,
    Part,
    SenderRefused,
    SendRefused,
)
from canary.drivers.probes import Action, Performed, ProbeDriver, RatedProbes, Rationed, Withheld
from canary.errors import innermost_errors
from canary.events import Canary, Excuse
from canary.fleet.bugs import BugReporter, DriverBug
from canary.fleet.sender import ReportOwnFault

HOLD_WAIT_MAX_S = 6.0
"""A call waits this long at most for the end of a rate limit. A stock Synapse asks for 5 s."""

HOLD_MAX_S = 600.0
"""The longest pause that a chat can ask for. A stock Synapse asks for 333 s between invitations."""


LASTING_S = 30.0
"""Refusals that last this long are no longer explained by a rate limit, if each call came after the pause
that the chat asked for."""

MINUTE_S = 60.0

_Caller = tuple[str, type[Action]]
"""A user and a type of action."""


class LastingLimit(SendRefused):
    """Raised when a rate limit keeps refusing a call that has worked before."""


@dataclass(frozen=True, slots=True)
class _Hold:
    """A pause that a rate limit demands of one caller, with its refusals since the last success.

    The times are monotonic.
    """

    refusal: SenderRefused
    first_at: float
    last_at: float
    until: float
    """The end of the pause that the chat has asked for."""
    is_lasting: bool
    """True if the refusals have lasted for `LASTING_S`, and so count as a failure of the chat."""

    @property
    def is_from_chat(self) -> bool:
        """False if the driver itself has held the call back, so that the chat has not seen it."""
        return not isinstance(self.refusal, Rationed | LoginHeld | Withheld)

    @property
    def failure(self) -> LastingLimit:
        lasted_s = self.last_at - self.first_at
        return LastingLimit(
            f"{self.refusal}; refused for {lasted_s:.0f} s, "
            "although canary keeps to the rate limits and the call has worked before"
        )


class NotJudged(Exception):
    """Raised when a probe cannot go on, which proves nothing about its function. The text is the reason."""

    def __init__(self, reason: str, cause: Excuse | None = None) -> None:
        super().__init__(reason)
        self.cause = cause


class ProbedChat:
    """The driver of one shard, as the probes use it.

    The methods raise DriverError for a failure of the chat, and NotJudged for a rate limit, a login that is
    held back or has expired, a fault of this machine or a bug.

    `admit` gets each error that this machine may have caused, and returns whether the agent is at fault.
    """

    def __init__(self, driver: ProbeDriver, admit: ReportOwnFault, bugs: BugReporter) -> None:
        self.driver = driver
        self._report_own_fault = admit
        self._bugs = bugs
        self._holds: dict[_Caller, _Hold] = {}
        self._worked: set[type[Action]] = set()
        """The types of action that have succeeded in this run."""
        self._called_at: defaultdict[_Caller, deque[float]] = defaultdict(deque)
        """The times of each caller's recent calls."""

    @cached_property
    def _rated(self) -> RatedProbes | None:
        return self.driver if isinstance(self.driver, RatedProbes) else None

    async def wait_turn(self, user: Canary, action: Action) -> None:
        """Wait until the rate limits allow the action. Call this before `perform`, and before timing it."""
        hold = self._holds.get((user.name, type(action)))
        if hold is not None:
            if hold.until > trio.current_time() + HOLD_WAIT_MAX_S:
                if hold.is_lasting:
                    raise hold.failure
                raise _not_judged(hold.refusal)
            if hold.until > trio.current_time():
                await trio.sleep_until(hold.until)
        if self._rated is not None:
            async with self.calling(f"a probe of {user.name}"):
                await self._rated.wait_turn(user, action)

    def is_held(self, user: Canary, action: Action) -> bool:
        """Return True if the chat has asked the user to wait with this type of action."""
        hold = self._holds.get((user.name, type(action)))
        return hold is not None and hold.until > trio.current_time()

    @property
    def is_limiting(self) -> bool:
        """True during a hold from the chat, until its pause is over and its last refusal is a minute old."""
        now = trio.current_time()
        holds = (hold for hold in self._holds.values() if hold.is_from_chat)
        return any(now < max(hold.until, hold.last_at + MINUTE_S) for hold in holds)

    def calls_in_minute(self, user: Canary, kind: type[Action]) -> int:
        """Return how many actions of this type the user has made in the last minute."""
        return len(self._prune_calls((user.name, kind)))

    def _prune_calls(self, caller: _Caller) -> deque[float]:
        """Drop the times of a caller's calls that are older than a minute, and return the others."""
        called_at = self._called_at[caller]
        while called_at and called_at[0] < trio.current_time() - MINUTE_S:
            called_at.popleft()
        return called_at

    async def perform(self, user: Canary, action: Action) -> Performed:
        caller = user.name, type(action)
        self._prune_calls(caller).append(trio.current_time())
        async with self.calling(f"a probe of {user.name}"):
            try:
                performed = await self.driver.perform(user, action)
            except SenderRefused as refusal:
                hold = self._hold_after(caller, refusal)
                self._holds[caller] = hold
                if hold.is_lasting:
                    raise hold.failure from None
                raise
        self._holds.pop(caller, None)
        self._worked.add(type(action))
        return performed

    def _hold_after(self, caller: _Caller, refusal: SenderRefused) -> _Hold:
        """Return the caller's hold after a refusal. Refusals by the chat in a row continue one hold."""
        now = trio.current_time()
        earlier = self._holds.get(caller)
        hold = _Hold(refusal, now, now, now + min(refusal.again_s, HOLD_MAX_S), is_lasting=False)
        if earlier is None or not (earlier.is_from_chat and hold.is_from_chat):
            return hold
        has_waited = now >= max(earlier.until, earlier.first_at + LASTING_S)
        _, action_type = caller
        is_lasting = earlier.is_lasting or (has_waited and action_type in self._worked)
        return replace(hold, first_at=earlier.first_at, is_lasting=is_lasting)

    @asynccontextmanager
    async def calling(self, task: str) -> AsyncIterator[None]:
        """Convert every exception of the block, also a group, into a DriverError or NotJudged.

        `task` names the block in a bug report. If the block fails while it is cancelled, only the
        cancellation passes.
        """
        try:
            yield
        except Exception as error:  # noqa: BLE001 - a bug in one probe must not end the agent
            failure = self._failure_in(error, task)
            if isinstance(failure, DriverError) and await self._is_excused(failure):
                failure = _not_judged(failure)
            raise failure from None
        except BaseExceptionGroup as group:
            # A chat may close a session at the moment of the cancellation. No caller handles an error inside
            # such a group.
            errors, cancellation = group.split(Exception)
            if errors is None or cancellation is None:
                raise
            self._failure_in(errors, task)  # only to report a bug
            raise cancellation from None

    def _failure_in(self, error: Exception, task: str) -> DriverError | NotJudged:
        """Return the one error that stands for an exception or a group, and report a bug among them."""
        errors = [inner for inner in innermost_errors(error) if isinstance(inner, Exception)]
        excuses = [inner for inner in errors if isinstance(inner, NotJudged)]
        others = [inner for inner in errors if not isinstance(inner, NotJudged)]
        if not others:
            return excuses[0]
        failure = self._bugs.driver_error(ExceptionGroup(task, others), task)
        return excuses[0] if excuses else failure

    async def _is_excused(self, failure: DriverError) -> bool:
        if isinstance(failure, OwnFault):
            # While sessions work, the agent is not blamed for a failure of the forward proxy.
            # But such a failure says nothing about the chat either.
            return await self._report_own_fault(failure) or failure.part is Part.PROXY
        return isinstance(failure, SenderRefused | LoginExpired | NodeLeft | DriverBug)


def _not_judged(failure: DriverError) -> NotJudged:
    return NotJudged(str(failure), Excuse.RATIONED if isinstance(failure, Rationed) else None)
