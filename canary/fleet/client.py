"""Keeps the session of one canary: opens it, renews it, and reports its beginning and its end.

Begin at `Client._run_session`, which opens one session and reads it until it ends. `_keep_connected`
repeats that, with pauses. The judge gets `Attached` when a session begins, and `Detached` when the canary
loses its session or cannot open one. The heartbeats are handled by `sender.py` and `receiver.py`.

    state of the canary                 `_current`   `trouble`    `attached`
    has not tried to connect yet        None         None         False
    has a working session               set          None         True
    has a session that is silent        set          the reason   False
    has lost it, or cannot open one     None         the reason   False

A session is replaced from time to time, because some faults spare old sessions and others spare new ones.
Such a renewal runs in a second task:

1. The task opens a new session while the current one stays open. The result is reported as `Tried`.
2. The `Placer` may decline the new session, for example because of its node. It is then closed.
3. Otherwise it becomes the current session. The replaced one is read for a moment longer (`phase_out`), and
   is then released: canary stops reading it, and its end is no failure.

A renewal is *regular*, every `renew_s`, or *early*, on request. Both sessions may receive the same heartbeat,
so the canary must be *prepared*: it remembers the latest arrivals. `renewal_times` has the times.

A *reserve* canary has a session only while a further node needs one. It then *serves*, until it is
*withdrawn* (`reserve.py`). All other canaries always serve.
"""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import cached_property, partial
from math import inf
from random import Random
from typing import NoReturn, Protocol

import trio
from msgspec import structs

from canary.backoff import backoff_s
from canary.drivers import DirectSession, Driver, DriverError, OwnFault, Part, SessionEnded
from canary.drivers.codes import TIMEOUT
from canary.drivers.driver import as_direct
from canary.drivers.net.stopwatch import Stopwatch
from canary.drivers.polls import ON_POLL
from canary.drivers.silence import ON_SILENCE, SessionSilent
from canary.events import (
    UNKNOWN,
    Acked,
    Alive,
    Aspect,
    Canary,
    CanaryName,
    Detached,
    Fact,
    Operation,
    Sent,
    Tried,
)
from canary.fleet.answers import OWN_MATTERS
from canary.fleet.attempts import Attempt, Attempts
from canary.fleet.bugs import BugReporter, DriverBug
from canary.fleet.in_flight import InFlight
from canary.fleet.phase_out import OVERLAP_S, OpenSession, OverlapEnd, PhaseOut
from canary.fleet.receiver import HeartbeatReceiver, ReportReceipt, queue_for
from canary.fleet.remote import RemoteReader, SendHistory
from canary.fleet.renewal_times import RenewalTimes
from canary.fleet.replaced import ReplacedSessions
from canary.fleet.sender import ReportFact, ReportOwnFault, Sender
from canary.fleet.session_facts import attached_fact, detached_fact, failed_attempt, successful_attempt
from canary.supervision import isolated, keep_running

BACKOFF_FIRST_S, BACKOFF_MAX_S = 0.1, 2.0
"""The first and the longest pause between two attempts to connect. The pause doubles with each attempt, and
is reset by a session that has outlasted the longest one.

A canary is back soon after a short restart of its node, and within seconds after a long one. A few canaries
that reconnect every two seconds are no load. Each pause is drawn at random from the upper half of its range.
"""

ORDERLY_MIN_S = 5.0
"""The end of a shorter session is a failure, however the chat closes it."""

ALIVE_EVERY_S = 0.5
"""The shortest time between two reported signs of life of a session. A received heartbeat counts as one."""

PART = "sessions"
"""The name under which the supervisor counts the bugs in this module."""

TakeResult = Callable[[Tried], None]


class Placer(Protocol):
    """Decides about the sessions of a canary; see `canary.fleet.placement`."""

    def keeps(self, client: Client) -> bool:
        """Return True if the present session must not be replaced."""
        ...

    def has_room(self) -> bool:
        """Return whether a further canary may open a second session now."""
        ...

    def observe(self, client: Client, fact: Fact) -> None:
        """Take a fact of a canary, after the judge has got it. `Sent` and `Acked` are left out."""
        ...

    def note_session(self, client: Client, node: str) -> None:
        """Record a session that has just opened, whether or not it will be used."""
        ...

    def accepts(self, client: Client, node: str, is_forced: bool) -> bool:
        """Return whether the canary uses a session that has just opened. If `is_forced`, it has no choice."""
        ...


class Client:
    """One running canary: keeps a session open, and sends and receives heartbeats.

    Run `keep_session` in a task of its own. If the canary also sends, run `sender.keep_sending` in another.
    A fleet uses `keep_sessions` instead, which calls `start` and `renew_if_due` for many clients.

    While the client runs, these methods request a further session:

        renew_early      to replace the current one, if the placer accepts the new one
        move             to replace it in any case, because the canary has another address
        change_user      to replace it in any case, with a session of another account
        connect_beside   only to test connecting

    Args:
        tell: gets the facts that the canary observes.
        admit: gets the failures that this machine may have caused.
        renew_s: the session is replaced at this interval.
        in_flight: the heartbeats that are under way.
        receive: gets the facts about receipts in place of `tell`, at the moment of arrival.
        history: needed if other agents receive what this canary sends.
        reader: needed if this canary receives what other agents send.
        first_renewal_s: the first renewal is within this time, if it is shorter than `renew_s`.
        attempts: makes the traces of this canary's sessions, reads and visits.
    """

    def __init__(
        self,
        canary: Canary,
        driver: Driver,
        tell: ReportFact,
        admit: ReportOwnFault,
        random: Random,
        renew_s: float,
        in_flight: InFlight | None = None,
        bugs: BugReporter | None = None,
        receive: ReportReceipt | None = None,
        history: SendHistory | None = None,
        reader: RemoteReader | None = None,
        *,
        first_renewal_s: float = inf,
        attempts: Attempts | None = None,
    ) -> None:
        self.canary = canary
        self.driver = driver
        self.attempts = attempts or Attempts()
        self.placer: Placer | None = None  # without one, every new session is accepted
        self.is_serving = not canary.is_reserve  # False while a reserve canary is not needed
        self._tell_judge = tell
        self._admit = admit
        self._receive = receive
        self._history = history
        self._in_flight = in_flight or InFlight(0.0, 0.0)
        self._bugs = bugs or BugReporter()
        self._seed = random.random()  # see `_draw`
        self._nursery: trio.Nursery | None = None  # runs the task of each session; None before `start`

        # The current session.
        self._current: OpenSession | None = None
        """None while the canary has no session. A session that it replaced may still be read."""
        self.user = canary
        """The canary, named after the account of its newest session. Calls to the chat take this."""
        self.opened_at = -inf  # when its newest session opened
        self.last_node = UNKNOWN  # the node of that session, also after its end
        self._first_session: trio.Event | None = trio.Event()  # set and dropped when a session has opened

        # The loss of a session.
        self.trouble: str | None = None
        """Why the canary has no working session. None if it has one, or has not tried yet."""
        self._has_ended_orderly = False  # after an orderly end, the next session opens without a pause
        self._violation_at = -inf  # when the shard last broke its protocol with this canary

        # The next session.
        self.is_connecting = False  # whether a task opens a session, or waits before it does
        self._take_result: TakeResult | None = None  # see `connect_beside`
        self._next_user = canary
        self._must_move = False  # True from a call of `move` until the next session has opened
        self._renewal = RenewalTimes(renew_s, first_renewal_s, self._in_flight.deadline_s)
        if canary.entry:  # its shard has `address_per_node`, so its node may leave at any time
            self._renewal.stay_prepared()

        self._replaced = ReplacedSessions(self._in_flight.deadline_s)
        self._receiver = HeartbeatReceiver(self, self._in_flight, self._renewal, self._replaced, reader)

    async def _tell(self, fact: Fact) -> None:
        await self._tell_judge(fact)
        self._tell_placer(fact)

    def _tell_placer(self, fact: Fact) -> None:
        if self.placer is not None and type(fact) not in (Sent, Acked):
            with isolated(PART):
                self.placer.observe(self, fact)

    @cached_property
    def sender(self) -> Sender:
        """The `Sender` of this canary. It is created at its first use, because most canaries do not send."""
        return Sender(
            self.canary,
            self.driver,
            self._tell,
            self._admit,
            self._in_flight,
            lambda: self.attached,
            self._bugs,
            self._history,
        )

    @property
    def attached(self) -> bool:
        """Whether this canary has a session now, which is not silent."""
        return self._current is not None and self.trouble is None

    @property
    def node(self) -> str:
        """The node of the canary's session. Empty if it has none."""
        return "" if self._current is None else self._current.session.node

    def name_of(self, node: str) -> str:
        """Return the name that alerts have for the node of a failed call.

        The chat may call the canary's node otherwise than the configuration does.
        """
        return self.last_node if node == self.canary.node and self.last_node != UNKNOWN else node

    @property
    def build(self) -> str:
        """The build of that node."""
        return "" if self._current is None else self._current.session.build

    @property
    def heard_at(self) -> float:
        """When a heartbeat last arrived."""
        return self._receiver.heard_at

    @property
    def has_two_sessions(self) -> bool:
        """Whether a second session is being opened, or a replaced one is still read."""
        return self.attached and (self.is_connecting or self.is_closing)

    @property
    def is_closing(self) -> bool:
        """Whether a replaced or withdrawn session is still read."""
        return self._replaced.still_read > 0

    @property
    def must_use_newest_session(self) -> bool:
        """Whether the chat serves only a user's newest session, so that canary cannot decline a new one."""
        return getattr(self.driver, "serves_newest_session", False)

    def uses(self, name: str) -> bool:
        """Return True if this is the account of the canary's newest session, or of its next one."""
        return name in (self.user.name, self._next_user.name)

    def sign_of_life(self) -> Alive | None:
        """Return when data last arrived on the session, or None if nothing new has. Call this every 0.5 s.

        Heartbeats do not count, because each of them is reported separately. Data on a replaced session does
        not count, because it does not prove that the new one works.
        """
        if self._current is None:
            return None
        alive_at = self._current.session.alive_at
        if alive_at <= self._receiver.alive_at + ALIVE_EVERY_S:
            return None
        self._receiver.alive_at = alive_at
        return Alive(self.canary.name, alive_at)

    async def wait_attached(self) -> None:
        """Wait until this canary has opened its first session."""
        if self._first_session is not None:
            await self._first_session.wait()

    # --- the start, and requests for a further session ------------------------------------------------------

    async def keep_session(self) -> None:
        """Open a session, and a new one whenever it ends. Never return."""
        async with trio.open_nursery() as sessions:
            await keep_sessions([self], sessions)

    def start(self, sessions: trio.Nursery) -> None:
        """Begin to open a session in a task of `sessions`."""
        # The first renewal is at a random time, so that the canaries do not all renew their sessions at once.
        self._renewal.plan_first(trio.current_time(), self._draw())
        self._nursery = sessions
        if self.is_serving:
            self._start_session_task(sessions)

    def renew_if_due(self, sessions: trio.Nursery) -> float:
        """Begin to replace the session if its renewal is due. Return when to call this method again."""
        now = trio.current_time()
        renewal = self._renewal
        if now < renewal.due_at:
            return renewal.due_at
        if self.placer is not None and renewal.may_wait_for_room and not self.placer.has_room():
            renewal.wait_for_room(now)
        else:
            renewal.plan_next(now)
            if self._may_renew():
                self._start_session_task(sessions)
        return renewal.due_at

    def prepare_renewal(self) -> None:
        """Remember arrivals for a while, so that their copies are recognised after an early renewal."""
        self._renewal.prepare_early(trio.current_time(), has_had_session=self._first_session is None)

    def renew_early(self, permits: Callable[[float], bool] = lambda _: True) -> bool:
        """Begin to replace the session now, if that is possible. Return whether the renewal has begun.

        It is not possible while the canary has no session or two, shortly before a regular renewal, or
        before it is prepared. So the first of a series of calls usually returns False.

        `permits` is called last, with the time, and may still refuse. That lets the caller pay from a
        budget only for a renewal that takes place.
        """
        self.prepare_renewal()
        now = trio.current_time()
        is_ready = self._may_renew() and not self.is_closing and self._renewal.permits_early(now)
        if is_ready and self._nursery is not None and permits(now):
            self._start_session_task(self._nursery)
            return True
        return False

    @property
    def may_connect_beside(self) -> bool:
        """Whether the canary has exactly one session, and a second one would disturb nothing."""
        has_one_session = self.attached and not self.has_two_sessions
        is_renewal_near = self._renewal.is_regular_near(trio.current_time())
        return has_one_session and not (is_renewal_near or self.must_use_newest_session)

    def connect_beside(
        self, permits: Callable[[float], bool] = lambda _: True, take_result: TakeResult | None = None
    ) -> bool:
        """Begin a test of connecting and return True, if the canary `may_connect_beside`.

        The new session is closed at once, so it needs no preparation. `permits` is as in `renew_early`.
        `take_result` gets the result in place of the judge and the placer.
        """
        if self.may_connect_beside and self._nursery is not None and permits(trio.current_time()):
            self._start_session_task(self._nursery, is_test=True)
            self._take_result = take_result
            return True
        return False

    def postpone_renewal(self) -> None:
        """Delay the regular renewal, if it is so near that it would prevent an early one."""
        self._renewal.postpone_if_near(trio.current_time())

    def move(self) -> None:
        """Renew early, and accept the new session in any case, because the canary has another address now."""
        self._must_move = True
        self.renew_early()

    def change_user(self, name: CanaryName) -> None:
        """Open the next session as this account.

        A spare account connects at once, because the present one fails. The return to the canary's own
        account is an early renewal.
        """
        self._next_user = structs.replace(self.canary, name=name)
        if name == self.canary.name:
            self.renew_early()
        elif self._current is not None and not self.is_connecting and self._nursery is not None:
            self._start_session_task(self._nursery)

    def _may_renew(self) -> bool:
        if not self.attached or self.is_connecting:
            return False
        if self._must_move or not self.must_use_newest_session:
            return True
        # The new session cannot be declined, so the renewal would end the present one in any case.
        return self.placer is None or not self.placer.keeps(self)

    # --- the task of a session ------------------------------------------------------------------------------

    def _start_session_task(self, nursery: trio.Nursery, is_test: bool = False) -> None:
        self.is_connecting = True
        self._take_result = None
        nursery.start_soon(self._keep_connected, nursery, is_test, name=self.canary.name)

    async def _keep_connected(self, nursery: trio.Nursery, is_test: bool) -> None:
        """Open a session and read it, and reconnect when it ends. Return once another task has taken over.

        There is one task for each session and none for each canary, because a task takes 5 kB of memory.
        """
        failures = 0
        while True:
            opened_at = inf  # no session has opened
            with isolated(PART) as guard:
                opened_at = await self._run_session(nursery, is_test)
            is_test = False
            if guard.failed and self._current is None:
                # The judge may not have received the end of the session.
                await keep_running(PART, self._report_bug)
            if self._current is not None or self.is_connecting:
                return  # another task has the newest session, or opens one
            if not self.is_serving:
                return
            self.is_connecting = True
            if trio.current_time() > opened_at + BACKOFF_MAX_S:
                failures = 0  # only after a session that has lasted, so that short ones do not loop quickly
            if self._has_ended_orderly:  # without a pause, the canary hardly misses a heartbeat
                self._has_ended_orderly = False
                continue
            failures += 1
            with isolated(PART):
                await trio.sleep(self._draw(partial(backoff_s, failures, BACKOFF_FIRST_S, BACKOFF_MAX_S)))

    async def _report_bug(self) -> None:
        if self._current is None:
            self.trouble = None  # so that `report_detached` cannot take this end as already reported
            await self.report_detached(DriverBug("a bug in canary ended the session"))

    def _draw(self, draw: Callable[[Random], float] = Random.random) -> float:
        """Return a random number, by default from 0 to 1. A `Random` takes 3 kB, so no canary keeps one."""
        random = Random(self._seed)
        drawn = draw(random)
        self._seed = random.random()
        return drawn

    async def _run_session(self, nursery: trio.Nursery, is_test: bool) -> float:
        """Open a session, and read it until it ends or is released.

        Return the time at which it opened, or inf if it has failed to open or was declined. With
        `is_test`, the session is declined unless the canary has lost its current one meanwhile.
        """
        opened = None
        opened_at = inf
        failure = None
        is_declined = False
        is_end_reported = False
        watch = Stopwatch()
        user = self._next_user
        attempt = self.attempts.begin(Operation.CONNECT, user)
        try:
            with attempt, watch:
                async with self.driver.attach(user) as session:
                    watch.is_open = False  # the time of connecting ends here
                    attempt.end(node=session.node)
                    is_renewal = self._current is not None
                    # A driver sends over its newest session, which is now this one. If it is declined, no
                    # `await` may come before it closes, or a heartbeat could be sent over it.
                    is_declined = not self._decide_on_session(user, session.node, is_test)
                    if not is_declined:
                        self._accept_user(user)
                        opened = self._make_current(as_direct(session), nursery)
                        await self._report_attached(opened.session, watch.began_at, is_renewal)
                        opened_at = trio.current_time()
                        ending = await self._read_until_end_or_release(opened)
                        await self._report_end(opened, ending)
                        is_end_reported = True
        except* Exception as errors:  # noqa: BLE001 - a bug in one session must not end the agent
            failure = self._bugs.driver_error(errors, f"the session of canary {self.canary.name}")
        # An error in closing a session that was declined, or whose end is reported, does not count.
        if is_declined:
            await self._report_declined(watch.began_at, session.node)
        elif failure is not None and not is_end_reported:
            if opened is None:
                await self._end_failed_attempt(attempt, failure, watch.began_at)
            else:
                await self._report_broken_session(opened, failure)
        failure = None  # its traceback refers to this frame, so both would wait for a garbage collection
        return opened_at

    # --- the opening of a session ---------------------------------------------------------------------------

    def _decide_on_session(self, user: Canary, node: str, is_test: bool) -> bool:
        """Pass the session that `user` has just opened to the placer. Return whether the canary uses it."""
        if self.placer is not None:
            with isolated(PART):
                self.placer.note_session(self, node)
        if is_test and self.attached:
            return False
        is_forced = self._needs_new_session(user)
        self._must_move = False
        with isolated(PART):
            return self.placer is None or self.placer.accepts(self, node, is_forced)
        return True  # after a bug in the placer

    def _needs_new_session(self, user: Canary) -> bool:
        """Return True if the canary cannot do without the session that `user` has just opened."""
        if not self.is_serving:
            return False
        has_other_address_or_user = self._must_move or user.name != self.user.name
        return not self.attached or self.must_use_newest_session or has_other_address_or_user

    async def _report_declined(self, began_at: float, node: str) -> None:
        """Report a declined session as a successful attempt to connect, if the canary serves."""
        self.is_connecting = False
        if self.is_serving:
            await self._report_attempt(successful_attempt(self.canary, began_at, node))

    async def _end_failed_attempt(self, attempt: Attempt, failure: DriverError, began_at: float) -> None:
        """Trace and report that a session has failed to open."""
        node, build = attempt.node_and_build(failure)
        try:
            if not isinstance(failure, OWN_MATTERS):
                attempt.end(str(failure), self.name_of(node))
            await self._report_failed_attempt(failure, began_at, node, build)
        finally:
            self.is_connecting = False

    async def _report_failed_attempt(
        self, failure: DriverError, began_at: float, node: str, build: str
    ) -> None:
        is_excused = isinstance(failure, OWN_MATTERS)
        if isinstance(failure, OwnFault):
            # `_admit` returns False for a failing proxy while sessions still work. The proxy is not the
            # chat's fault either, so the attempt is excused.
            is_excused = await self._admit(failure) or failure.part is Part.PROXY
        tried = failed_attempt(self.canary, began_at, node, build, failure, excused=is_excused)
        if self._current is None:
            await self.report_detached(failure, tried)
        else:  # only a renewal or a test has failed
            await self._report_attempt(tried)

    async def _report_attempt(self, attempt: Tried) -> None:
        if self._take_result is None:
            await self._tell(attempt)
        else:
            self._take_result(attempt)

    def _accept_user(self, user: Canary) -> None:
        if user is not self.user and self.canary.sends:
            self.sender.user = user
        self.user = user

    def _make_current(self, session: DirectSession, nursery: trio.Nursery) -> OpenSession:
        now = trio.current_time()
        opened = OpenSession(session)
        if self._current is not None:
            self._phase_out(self._current, nursery)
        elif self.trouble:  # it reconnects after a gap
            self._receiver.expects_from = now
        self._current = opened
        self.is_connecting = False
        self.trouble = None
        self._receiver.alive_at = self.opened_at = now
        self._has_ended_orderly = False
        return opened

    async def _report_attached(self, session: DirectSession, began_at: float, is_renewal: bool) -> None:
        now = trio.current_time()
        self.last_node = session.node
        if self._history is not None:
            self._history.attach(session.node, session.build)
        await self._tell(attached_fact(self.canary, self.user, session, now))
        if is_renewal:
            await self._tell(Tried(self.canary.name, Aspect.CONNECT, began_at, now, node=session.node))
        if self._first_session is not None:
            self._first_session.set()
            self._first_session = None

    # --- the reading of a session ---------------------------------------------------------------------------

    async def _read_until_end_or_release(self, opened: OpenSession) -> SessionEnded | None:
        """Report the heartbeats that arrive. Return the error that ends the session, or None if released."""
        session = opened.session
        reporting = queue_for(self._tell) if self._receive is None else nullcontext(self._receive)
        async with reporting as report:
            # The driver finds these two callbacks in context variables of this task.
            silence_token = ON_SILENCE.set(partial(self._report_silence, opened))
            poll_token = ON_POLL.set(partial(self._report_poll, opened))
            try:
                if not opened.is_released:
                    on_receipt = partial(self._receiver.report_receipt, report, (session.connection,))
                    await session.pass_receipts(on_receipt)
            except SessionEnded as error:
                # The session keeps its error, so the traceback would keep both until a garbage collection.
                error.__traceback__ = None
                return None if opened.is_released else error
            finally:
                ON_SILENCE.reset(silence_token)
                ON_POLL.reset(poll_token)
                self._replaced.mark_over(opened)
        return None  # released

    async def _report_silence(self, opened: OpenSession, silence: SessionSilent | None) -> None:
        """Report that a session has become silent or, if `silence` is None, that it receives data again."""
        if opened is not self._current:
            return
        if silence:
            self.trouble = str(silence)
            self._trace_end(opened, silence)
            await self._tell(structs.replace(self._detached_fact(silence), is_silent=True))
        elif self.trouble:
            self.trouble = None
            await self._tell(attached_fact(self.canary, self.user, opened.session, trio.current_time()))

    async def _report_poll(self, opened: OpenSession, node: str, is_settled: bool) -> None:
        """Report which node has answered a long poll of this session.

        Behind a load balancer, each poll may reach another node. `is_settled` means that the polls stay on
        `node`. It then becomes the session's node, which a new `Attached` reports.
        """
        if opened is not self._current or not self.canary.is_balanced:
            return
        await self._tell(Alive(self.canary.name, opened.session.alive_at, node))
        if is_settled and node != opened.session.node:
            opened.session.node = node
            await self._report_attached(opened.session, trio.current_time(), is_renewal=False)

    # --- the end of a session -------------------------------------------------------------------------------

    async def _report_end(self, opened: OpenSession, ending: DriverError | None) -> None:
        # If `ending` is None, the session was replaced and released, so there is nothing to report.
        if opened is self._current:
            assert ending is not None, "only a replaced session is released"
            self._trace_end(opened, ending)
            await self.report_detached(ending)
        elif ending is not None and self._receiver.may_still_arrive(opened.replaced_at):
            await self._report_broken_replaced_session(opened, ending)

    async def _report_broken_session(self, opened: OpenSession, failure: DriverError) -> None:
        """Report an error that was raised after the session had opened, and before its end was reported."""
        self._replaced.mark_over(opened)
        # Without a current session, a bug may have interrupted the report of the end.
        if self._current is None:
            await self.report_detached(failure)
        else:
            await self._report_end(opened, failure)

    def _trace_end(self, opened: OpenSession, ending: DriverError) -> None:
        """Make a trace of the end of a session, which spans the time since its last sign of life."""
        if not isinstance(ending, OWN_MATTERS):
            attempt = self.attempts.begin(Operation.SESSION, self.user)
            attempt.began_at = opened.session.alive_at
            attempt.end(str(ending), opened.session.node)

    async def report_detached(self, ending: DriverError, attempt: Tried | None = None) -> None:
        """Record and report that the error `ending` has ended or prevented this canary's session.

        This closes nothing. The same reason is reported once, however many attempts fail with it. `attempt`
        is the failed attempt to connect, if there was one.
        """
        reason = str(ending)
        is_reported = self.trouble == reason and self._current is None
        has_lasted = self.attached and trio.current_time() >= self.opened_at + ORDERLY_MIN_S
        self._has_ended_orderly = has_lasted and isinstance(ending, SessionEnded) and ending.is_orderly
        self._current = None
        self.trouble = reason
        if ending.violation:
            self._violation_at = trio.current_time()
        # Without the arrivals, a replaced session that is still read would report its heartbeats again.
        if not self.is_closing:
            self._receiver.forget_arrivals()
        if not is_reported:
            await self._tell(structs.replace(self._detached_fact(ending), attempt=attempt))

    def _detached_fact(self, ending: DriverError) -> Detached:
        return detached_fact(self.canary, ending, is_orderly=self._has_ended_orderly)

    # --- a session that was replaced ------------------------------------------------------------------------

    def _phase_out(self, opened: OpenSession, nursery: trio.Nursery) -> None:
        self._replaced.add(opened)
        nursery.start_soon(self._release_after_overlap, opened)

    async def _release_after_overlap(self, opened: OpenSession) -> None:
        try:
            await self._wait_out_overlap(opened)
        except Exception as error:  # noqa: BLE001 - a bug in one session must not end the agent
            self._bugs.driver_error(error, f"the replaced session of canary {self.canary.name}")
        opened.release()

    async def _wait_out_overlap(self, opened: OpenSession) -> None:
        renew_s = self._renewal.interval_s
        phase_out = PhaseOut(
            opened, renew_s, self._in_flight.overdue_s, self._receiver.may_still_arrive, self._awaits_answer
        )
        if await phase_out.wait() is OverlapEnd.SILENT:
            # The judge excuses a short gap between two sessions, unless it comes with a protocol violation. A
            # few silent seconds can have ordinary causes. But if the shard has broken its protocol within the
            # last renewal interval, the silence counts as a further violation.
            is_violation = trio.current_time() < self._violation_at + renew_s
            reason = "no sign of life from the session before it was replaced"
            await self._report_broken_replaced_session(
                opened, SessionEnded(reason, violation=is_violation, code=TIMEOUT)
            )

    def _awaits_answer(self, sent_until: float) -> bool:
        return self.canary.sends and self.sender.awaits_answer(sent_until)

    async def _report_broken_replaced_session(self, opened: OpenSession, ending: DriverError) -> None:
        """Report that a replaced session has ended or fallen silent while heartbeats were expected.

        The judge gets `Detached`, which excuses these heartbeats, and then `Attached` for the current
        session.
        """
        if self._current is None or not self.attached:
            return  # the canary is already reported as detached
        self._trace_end(opened, ending)
        # The new session has provably worked from the end of the shortest overlap until its last sign of
        # life. Heartbeats that were sent in this `covered` time must arrive over it, and are not excused.
        ready_at = self.opened_at + OVERLAP_S
        alive_at = self._current.session.alive_at
        covered = (ready_at, alive_at) if ready_at < alive_at else None
        # The placer does not get this fact: the canary still has its current session.
        await self._tell_judge(structs.replace(self._detached_fact(ending), covered=covered))
        if self._current is not None:
            await self._tell(
                attached_fact(self.canary, self.user, self._current.session, trio.current_time())
            )


async def keep_sessions(clients: Sequence[Client], nursery: trio.Nursery) -> NoReturn:
    """Keep a session open for each of these canaries, and renew it when due, in tasks of `nursery`."""
    for client in clients:
        client.start(nursery)
    await keep_running(PART, _keep_renewing, clients, nursery)
    raise AssertionError("the renewals never end")


async def _keep_renewing(clients: Sequence[Client], nursery: trio.Nursery) -> NoReturn:
    due_at = -inf
    while True:
        await trio.sleep_until(due_at)
        due_at = min([client.renew_if_due(nursery) for client in clients])


async def wait_first_attempts(clients: Sequence[Client], within_s: float) -> None:
    """Wait until each of these canaries has a session or has failed to open one, or `within_s` has passed."""
    # An event would take memory in every client, for this rare wait.
    with trio.move_on_after(within_s):
        while not all(client.attached or client.trouble for client in clients):  # noqa: ASYNC110 - see above
            await trio.sleep(0.1)
