"""One probe: turns its calls and waits into the facts that the judge of its function needs.

The *judge* decides on alarms, and treats a probe like a heartbeat. A probe's *main call* is the one whose
result the receivers must see, such as an edit. That result often arrives as a *signal*: an event of the chat,
whose type is a `Notice`. The functions in `steps/` use the methods of `Probe` in this order:

    method    what happens                        fact for the judge
    call      a call prepares the probe
    send      the main call begins (`begin`)      `Sent`; the deadline counts from here
              the chat answers it (`accept`)      `Acked`
    observe   each receiver waits (`expect`)      `Alive`, as long as its connection works
              its result arrives (`receive`)      `Received`

If a step raises DriverError, `rounds.py` calls `fail`. Before `Acked`, that gives `Refused` or `Unanswered`.
After it, the failure shows as a missing `Received`. If a step raises NotJudged, `rounds.py` calls `give_up`.

`step_report.py` also reports each call and each wait by itself.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf

import trio

from canary.drivers import AttachError, DriverError, OwnFault, SendRefused
from canary.drivers.calls import CALL_S
from canary.drivers.codes import code_of
from canary.drivers.node_names import node_and_build_of
from canary.drivers.probes import (
    Action,
    Notice,
    Performed,
    Signal,
)
from canary.events import (
    Acked,
    Alive,
    Attached,
    CanaryName,
    Excuse,
    Excused,
    Heartbeat,
    HeartbeatId,
    ProbeFact,
    ProbeStep,
    Received,
    Refused,
    Sent,
    Skipped,
    Stamp,
    Unanswered,
    Visited,
)
from canary.fleet.probes.chat import NotJudged, ProbedChat
from canary.fleet.probes.inbox import LateWait, Matches
from canary.fleet.probes.signal_source import SignalSource
from canary.fleet.probes.signal_wait import SignalWait
from canary.fleet.probes.step_report import perform, step
from canary.fleet.probes.users import HOOKS, ProbeUser
from canary.functions import Function

EARLY_S = 0.25
"""A wait ends this long before the deadline, so that the judge has its `ProbeStep` when it decides."""

SLOW_SHARE = 1 / 3
"""A call for whose answer a real user waits (`TIMED_ACTIONS`) is slow if it takes longer than this share of
the deadline, and longer than `CALL_S`, the timeout of all other calls."""

AFTER_CALL_S = 0.5
"""A probe begins to wait for its signal within this time after the answer to its call."""


class Missed(DriverError):
    """Raised when the result of a probe has not arrived in time."""


@dataclass(frozen=True, slots=True)
class Seen:
    """The result of a probe at one receiver."""

    at: float
    intact: bool = True


@dataclass(slots=True)
class Reporter:
    """What the probes of one shard have in common. `tell` passes a fact to the judge without waiting."""

    chat: ProbedChat
    tell: Callable[[ProbeFact | Visited], None]
    wall_offset_s: float
    sessions: dict[tuple[str, CanaryName], Attached] = field(default_factory=dict)
    """By function and user, the last session that was reported to the judge."""
    calling_until: dict[str, float] = field(default_factory=dict)
    """By function, until when a signal may be for a probe that does not wait yet. See `Probe.calling`."""
    suspect: Callable[[ProbeUser], None] = lambda user: None
    """Gets the user of each step that fails, and starts a test of its account. See `accounts.py`."""


class Probe:
    """One use of one function by `actor`, whose result each of `receivers` must see.

    `seq` is the number of its round. With `is_short`, it omits the long wait that its function usually has.
    """

    def __init__(
        self,
        reporter: Reporter,
        function: Function,
        round_id: str,
        seq: int,
        actor: ProbeUser,
        receivers: Sequence[ProbeUser],
        is_short: bool = False,
    ) -> None:
        self.function = function
        self.is_short = is_short
        self.id = HeartbeatId(f"{round_id}.{function.name}")
        self.actor = actor
        self.receivers = receivers
        self.sent_at = inf
        """Infinite until `begin`."""
        self.released = trio.Event()
        """Set when the probe no longer needs what it shares with others, such as the target."""
        self.has_ended = False
        """True when its steps have ended, so that a later bug does not excuse its result."""
        self.slow_users: set[ProbeUser] = set()
        """The users that have had a slow call."""
        self._reporter = reporter
        self._chat = reporter.chat
        self._seq = seq
        self._due_at = trio.current_time()
        self._is_announced = False
        """Whether the judge has `Sent` or `Skipped`."""
        self._is_answered = False
        """Whether the judge has the chat's answer to the probe: `Acked`, `Refused` or `Unanswered`."""
        self._awaited: set[ProbeUser] = set()
        """The receivers whose result the judge waits for."""

    @property
    def step_deadline_at(self) -> float:
        """The monotonic time by which a step that begins now must end.

        Before `begin`, each step has a whole deadline. After it, all steps share the probe's deadline.
        """
        limit_s = self.function.deadline_s
        start_at = min(self.sent_at, trio.current_time())
        early_s = min(EARLY_S, limit_s / 4)
        return start_at + limit_s - early_s

    @property
    def slow_s(self) -> float:
        """The time after which one of `TIMED_ACTIONS` is slow."""
        return max(SLOW_SHARE * self.function.deadline_s, CALL_S)

    @property
    def is_open(self) -> bool:
        """True while its steps run, or the judge may wait for one of its results."""
        if not self.has_ended:
            return True
        return bool(self._awaited) and trio.current_time() < self.sent_at + self.function.deadline_s

    def suspect(self, user: ProbeUser) -> None:
        """Request a test of whether the user's account fails; see `canary.fleet.probes.accounts`."""
        self._reporter.suspect(user)

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Enclose a call, whose signal may arrive before its answer.

        During the block and for `AFTER_CALL_S`, the inbox does not pass a signal straight to an earlier probe
        of this function that has missed its own.
        """
        calling_until = self._reporter.calling_until
        calling_until[self.function.name] = inf
        try:
            yield
        finally:
            calling_until[self.function.name] = trio.current_time() + AFTER_CALL_S

    def report(
        self,
        fact: Sent
        | Skipped
        | Acked
        | Refused
        | Unanswered
        | Attached
        | Alive
        | Received
        | Excused
        | ProbeStep,
    ) -> None:
        is_first_fact = isinstance(fact, Sent | Skipped)
        receivers = tuple(user.name for user in self.receivers) if is_first_fact else ()
        now = trio.current_time()
        self._reporter.tell(ProbeFact(self.function.name, fact, now, self.id, receivers, self.is_short))

    # --- the actor ------------------------------------------------------------------------------------------

    async def call(self, user: ProbeUser, action: Action) -> Performed:
        """Make a call that prepares the probe, or with which a receiver reads its result."""
        await self._chat.wait_turn(user.canary, action)
        return await perform(self._chat, user, action, [self], self.step_deadline_at)

    async def send(self, action: Action) -> Performed:
        """Make the call whose result the receivers must see."""
        await self._chat.wait_turn(self.actor.canary, action)
        self.begin()
        performed = await perform(self._chat, self.actor, action, [self], self.step_deadline_at)
        self.accept(performed)
        return performed

    def begin(self) -> None:
        """Report that the probe is sent. Its deadline begins."""
        for user in (self.actor, *self.receivers):
            self.report_session(user)
        now = trio.current_time()
        self.sent_at = now
        self._is_announced = True
        self._awaited = set(self.receivers)
        sender = self.actor.canary
        wall = now + self._reporter.wall_offset_s
        self.report(Sent(Heartbeat(self.id, sender.name, sender.shard, self._seq, now, wall), now))

    def report_session(self, user: ProbeUser) -> None:
        """Report the node of a user's last session, unless the judge of this function knows it."""
        key = (self.function.name, user.name)
        if self._reporter.sessions.get(key) is not user.attached:
            self._reporter.sessions[key] = user.attached
            self.report(user.attached)

    def accept(self, performed: Performed) -> None:
        """Report that the chat has accepted the probe."""
        self._is_answered = True
        self.report(Acked(self.id, max(performed.at, self.sent_at), performed.node, performed.build))

    def fail(self, error: DriverError, preface: str = "") -> None:
        """Report the probe as refused or unanswered. Does nothing once the chat's answer is reported."""
        if self._is_answered:
            return
        if not self._is_announced:
            self.begin()
        self._is_answered = True
        now, reason = trio.current_time(), f"{preface}{error}"
        node, build = node_and_build_of(error)
        if isinstance(error, SendRefused | AttachError | OwnFault):
            self.report(Refused(self.id, now, reason, code=code_of(error), node=node, build=build))
        else:  # the chat may have performed the action
            self.report(Unanswered(self.id, now, reason, code=code_of(error), node=node, build=build))

    def give_up(self, reason: str, cause: Excuse | None = None) -> None:
        """Report the probe as not judged. Results that the judge already has still count."""
        now = trio.current_time()
        is_call_under_way = bool(self._awaited) and not self._is_answered
        if not self._is_announced:  # the main call has not begun
            self._is_announced = True
            self.report(Skipped(self.actor.name, self._seq, self._due_at, now, reason, cause=cause))
        elif is_call_under_way:
            self._awaited = set()
            self._is_answered = True
            self.report(Refused(self.id, now, reason, excused=True, cause=cause))
        elif now < self.sent_at + self.function.deadline_s:  # later, the judge has decided
            for user in self.receivers:
                self.excuse(user, reason, cause)

    # --- the receivers --------------------------------------------------------------------------------------

    async def observe(self, see: Callable[[ProbeUser], Awaitable[Seen]]) -> None:
        """Run `see` for all receivers side by side, and report its results.

        `see` waits for the result at one receiver. Without one, it raises DriverError or NotJudged.
        """

        async def observe_at(user: ProbeUser) -> None:
            try:
                self.receive(user, await see(user))
            except NotJudged as excuse:
                self.excuse(user, str(excuse), excuse.cause)
            except Missed:
                return  # the judge notices at the deadline that `Received` is missing
            except DriverError:
                # The receiver's own call has failed. The judge counts a missing result only with `Alive`.
                self.report(Alive(user.name, trio.current_time()))

        async with trio.open_nursery() as nursery:
            for user in self.receivers[1:]:
                nursery.start_soon(observe_at, user)
            await observe_at(self.receivers[0])

    def receive(self, user: ProbeUser, seen: Seen) -> None:
        if self.stop_awaiting(user):
            self.report(Received(self.id, user.name, max(seen.at, self.sent_at), Stamp.USER, seen.intact))

    def excuse(self, user: ProbeUser, reason: str, cause: Excuse | None) -> None:
        if self.stop_awaiting(user):
            self.report(Excused(self.id, user.name, trio.current_time(), reason, cause=cause))

    def stop_awaiting(self, user: ProbeUser) -> bool:
        """Stop waiting for a receiver's result. Return False if none was awaited."""
        if user not in self._awaited:
            return False
        self._awaited.remove(user)
        return True

    async def expect(
        self,
        user: ProbeUser,
        notice: Notice,
        key: str,
        since: float = inf,
        fits: Callable[[Signal], bool] | None = None,
        source: SignalSource | None = None,
    ) -> Signal:
        """Wait for a signal of the type `notice` to `user`, with this `key`.

        Raises Missed at the deadline, and NotJudged if the connection has not worked all the time. A signal
        that comes after the deadline is still reported as the result.

        Args:
            since: accepts signals from this monotonic time on, if it is before `sent_at`.
            fits: a further condition for the signal.
            source: the connection that must carry it, if that is not the user's session.
        """
        if notice in HOOKS:
            inbox = user.hooks
            awaiting = user.awaiting()  # a missing push or webhook does not show that the session is dead
        else:
            inbox = user.inbox
            awaiting = user.awaiting(needs_signal_since=self._due_at)

        def matches(signal: Signal) -> bool:
            return signal.notice is notice and signal.key == key and (fits is None or fits(signal))

        earliest_at = min(since, self.sent_at)
        wait = SignalWait(user, source or user, inbox, matches, earliest_at, self.step_deadline_at)
        with step(f"receive {notice.noun}", user, [self]), awaiting:
            signal = await wait.run(self.report)
            if signal is None:
                inbox.add_late_wait(notice, key, self._late_wait(user, matches))
                raise Missed(f"no {notice.noun} within {self.function.deadline_s:g} s")
            if signal.unverifiable is not None:  # it has arrived, but the driver could not verify it
                raise signal.unverifiable
            return signal

    def _late_wait(self, user: ProbeUser, matches: Matches) -> LateWait:
        def receive(signal: Signal) -> None:
            self.receive(user, Seen(signal.at))

        def is_later_probe_calling() -> bool:
            return trio.current_time() < self._reporter.calling_until.get(self.function.name, -inf)

        return LateWait(trio.current_time(), matches, receive, is_later_probe_calling)
