"""Finds out whether the added canaries have used up the connections that an address or account may have.

If refusals or drops begin as the reserve grows, and are not confined to a node or build, the latest canaries
are given back. Their connections are free at once. If the failures go on, the canaries return. If not, the
reserve stays below the limit. The witnesses of an open incident are never given back.

The clients of another agent can fill a limit at any time. So a few canaries make room after the first
`Refusals`. If that does not help, a `Lockout` gives back all added canaries. A limit that refuses nothing
shows by evictions: each new session ends the oldest one. Several in a row begin a test.

A limit that is nearly full shows only in `Counts`. If too few connections are left, that begins a test too.
If sends fail and the count is unclear, canaries make room. At a known limit, they do so without a count.
"""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import NoReturn

import trio

from canary.config import Heartbeats
from canary.events import UNACCEPTED, Acked, Attached, Discovered, Fact, Kind
from canary.events.fleet_memory import ConnectionLimit
from canary.fleet.client import Client
from canary.fleet.placement.counts import SPARE_CONNECTIONS, Counts
from canary.fleet.placement.limit_signs import (
    FAILURES,
    RATE_LIMITED,
    REACTION_S,
    Failure,
    LimitSigns,
    Sign,
    remote_failure,
)
from canary.fleet.placement.lockout import Lockout, Refusals
from canary.fleet.placement.needs import Needs
from canary.fleet.placement.silence import Silence
from canary.fleet.placement.spare import Finding
from canary.fleet.reserve import Reserve
from canary.judge.extra_budget import Budget, Extra
from canary.judge.turns import STEP_S

QUIET_MIN_S, QUIET_PERIODS = 60.0, 10
"""A number of added canaries is harmless after the longer of these times without a failure."""

INCIDENT_DOUBT_S = 10.0
"""During an incident, failures never pause. Added canaries are then harmless after this time."""

CURED_S = 10.0
"""After a lockout or a count, or with a known limit, a test ends after so long without a failure. Another
agent may soon take the free connections."""

TEST_SESSIONS = 12
"""A test opens so many candidates, because a node that refuses sessions fails only some of them."""

ROOM_FOR_AN_AGENT = 4 + SPARE_CONNECTIONS
"""Another agent needs connections for three members and an outsider."""

UNPAID_EVERY_S = 30.0
"""The time between two candidates during a rate limit."""

BY_A_LIMIT = UNACCEPTED | {Kind.UNCONNECTABLE, Kind.DETACHED}

UNEXPLAINED_S = 10.0
"""After a send has failed without a second session, such a session explains no failed send for this long."""

START_S = 10.0
"""Refusals so soon after the start may come from the connections of the planned canaries."""

RESTART_S = 30.0
"""After a drop that suggests a restart, that explains failures for this long, or until the reserve grows."""

FIRST_PAUSE_S, PAUSE_MAX_S = 3600.0, 86400.0
"""The time until a limit is tried again. It doubles with each attempt."""


@dataclass(frozen=True, slots=True)
class _Test:
    began_at: float
    added: int
    """The reserve canaries in service when the failures began."""
    added_max: int
    """The limit if they stop."""
    quiet_s: float
    reason: str
    is_for_evictions: bool

    def concerns(self, failure: Failure) -> bool:
        """Return whether it can refute the test. A deploy ends sessions too, but with another error."""
        return not self.is_for_evictions or failure.reason == self.reason


class Headroom:
    """Sets `serving_max` of one shard's reserve. Await `run`, and report each new session and each fact.

    Args:
        limits: by shard, from earlier runs. It is updated in place.
        is_check: one refused session begins a test and is excused, because it would fail a spot check.
    """

    def __init__(
        self,
        reserve: Reserve,
        timing: Heartbeats,
        limits: dict[str, ConnectionLimit],
        needs: Needs,
        wall: Callable[[], float],
        say: Callable[[str], None],
        is_check: bool,
    ) -> None:
        self._reserve, self._limits, self._needs = reserve, limits, needs
        self._wall, self._say, self._is_check = wall, say, is_check
        self._quiet_s = max(QUIET_MIN_S, QUIET_PERIODS * timing.period_s)
        self._harmless = self._added = 0
        """How many reserve canaries have served without failures, and how many serve now."""
        self._quiet_from = self._grown_at = self._restart_at = -inf
        self._restart_error = ""
        self._began_at = trio.current_time()
        self._silence = Silence(reserve.planned, timing.period_s)
        self._unexplained_at = -inf
        """The latest failed send that no added connection explains."""
        self.signs = LimitSigns(reserve.planned)
        self._failures: list[Failure] = []
        self._refusals = Refusals()
        may_count = timing.extra_traffic and not is_check
        self._counts = Counts(reserve, self.signs, self._quiet_s, may_count)
        self._held_until = self._unpaid_at = self._suspected_at = -inf
        self._lockout: Lockout | None = None
        self._test: _Test | None = None
        self._overlap_error: str | None = None
        """How a limit has ended several overlaps, until that begins a test."""
        self._sessions_wanted = 0
        self._wake = trio.Event()
        reserve.serving_max = self._added_max

    @property
    def is_tight(self) -> bool:
        """Whether a limit is known or being tested."""
        return self._reserve.serving_max < len(self._reserve.clients)

    @property
    def has_suspected_limit(self) -> bool:
        """Whether it is tight, or has lately been so or met HTTP 429. Another agent can spoil a test."""
        return self.is_tight or trio.current_time() < self._suspected_at + self._quiet_s

    @property
    def lacks_spare(self) -> bool:
        """Whether a limit leaves at most `SPARE_CONNECTIONS` even without added canaries, or may do so."""
        gives_back_all = self._reserve.serving_max == 0 < self._added_max
        return gives_back_all or (self._limit is not None and self._limit.lacks_spare)

    @property
    def needs_candidate(self) -> bool:
        """True until a new session has shown that connections are left, so that no send has to show it."""
        has_grown = self._reserve.serving > max(self._added, self._harmless)
        is_wanted = has_grown or self._sessions_wanted > 0 or self._may_be_full or self._is_uninformed
        return is_wanted and len(self._failures) < FAILURES

    @property
    def _is_uninformed(self) -> bool:
        """Whether the added canaries could fill a limit unnoticed. An incident explains the silence too."""
        is_silent = self._added > 0 and self._silence.needs_attempt
        return is_silent and not self._needs.open_kinds(self._reserve.shard)

    @property
    def _may_be_full(self) -> bool:
        """Whether the start of this agent or of another may just have filled a limit, without a page yet."""
        if self._test or self._is_check or not self._refusals.are_unexplained:
            return False
        is_starting = trio.current_time() < self._began_at + START_S
        has_just_connected = is_starting and any(client.attached for client in self._reserve.planned)
        if not self._added and not has_just_connected:
            return False
        return not self._has_paged

    @property
    def _has_paged(self) -> bool:
        """Whether an incident is open that a limit could cause."""
        return bool(self._needs.open_kinds(self._reserve.shard) & BY_A_LIMIT)

    @property
    def pause_s(self) -> float:
        """The pause after such a candidate has failed. In a test, the closed sessions may still count."""
        return REACTION_S if self._test else 0.0

    @property
    def may_starve_others(self) -> bool:
        """Whether candidates in quick succession could keep the last connection from another agent's sends.

        This agent learns of such a refused send only from an accepted one.
        """
        has_remote_senders = any(client.has_remote_senders for client in self._reserve.planned)
        return has_remote_senders and self._is_in_doubt and not self._is_check

    @property
    def _is_in_doubt(self) -> bool:
        return self._test is not None or self._added > self._harmless

    @property
    def excuses_refusal(self) -> bool:
        """Whether the session that was just refused begins a test, whose sessions count in its place."""
        return self._is_check and self._test is None and self._suggests_limit()

    def permits_unpaid(self, budget: Budget, now: float) -> bool:
        """Return True for a rare candidate during a rate limit, and count it.

        A full connection limit may refuse the reads with that answer. Only an attempt to connect shows it.
        """
        is_due = now >= self._unpaid_at + UNPAID_EVERY_S
        if _is_rate_limited(budget, now) and is_due and self._added and not self._has_paged:
            self._unpaid_at = now
            return True
        return False

    def note_candidate(self) -> None:
        self._silence.note_attempt()

    def note_session(self) -> None:
        self._count_added(trio.current_time())
        self._sessions_wanted = max(self._sessions_wanted - 1, 0)
        if self._refusals.exist:  # a count has waited for this
            self._wake.set()
        self._refusals = Refusals()
        if self._test is None:  # a limit that is reached refuses every attempt
            self._failures = [one for one in self._failures if one.sign is not Sign.NO_SESSION]
        if self._lockout and self._lockout.is_refusing:
            self._lockout = None

    def note_remote_sends(self, heartbeat: Discovered) -> None:
        if heartbeat.arrived:
            self._silence.note_heartbeat()
        if failure := remote_failure(heartbeat):
            self._counts.note_failure(failure, is_warning=True)
            self._wake.set()

    def note_full_overlaps(self, error: str) -> None:
        """Ask for a test. Without overlaps, too few failures may follow to begin one."""
        if self._added and self._test is None:
            self._overlap_error = error

    def observe(self, client: Client, fact: Fact, failure: Failure | None) -> None:
        if isinstance(fact, Acked):
            self._refusals.note_accepted_send()
            return
        self._count_added(fact.at)
        is_refused = failure is not None and failure.sign is Sign.NO_SESSION
        if self._added > self._harmless and (is_refused or isinstance(fact, Attached)):
            # A renewal may hold the last connection, which only the sends of another agent would show.
            self._sessions_wanted = max(self._sessions_wanted, 1)
        if failure is None or (self._test and fact.at < self._test.began_at + REACTION_S):
            return
        if failure.suggests_restart:
            self._restart_at, self._restart_error = fact.at, failure.reason
        if failure.is_rate_limit:
            self._suspected_at = fact.at
        self._refusals.add(client, failure)
        self._counts.note_failure(failure, is_warning=failure.is_rate_limit)
        if failure.sign is not Sign.NOT_SENT:
            if self._lockout is None or self._lockout.is_over(fact.at):
                self._lockout = Lockout(fact.at, self._needs.witnesses())
            self._lockout.add(client, failure)
        if self._may_be_own(failure):
            self._failures = [*self._failures[1 - FAILURES :], failure]
            self._quiet_from = fact.at
        elif failure.sign is Sign.NOT_SENT:
            self._unexplained_at = fact.at
            self._failures = [one for one in self._failures if one.sign is not Sign.NOT_SENT]
        elif failure.sign is Sign.DISPLACED:  # a rolling deploy ends the oldest session only by chance
            self._failures = [one for one in self._failures if one.reason != failure.reason]
        self._wake.set()

    def _may_be_own(self, failure: Failure) -> bool:
        """Return whether a failure counts towards a test, or against the limit during one."""
        if self._test is not None and not self._test.concerns(failure):
            return False
        if failure.sign is not Sign.NOT_SENT:
            return self._is_in_doubt or failure.is_eviction
        if self._is_in_doubt and not self._needs.open_kinds(self._reserve.shard) & UNACCEPTED:
            return True
        # With one connection left, sends fail only while a second session has it.
        return self.signs.has_second_session and failure.at > self._unexplained_at + UNEXPLAINED_S

    def _count_added(self, now: float) -> None:
        if self._reserve.serving > max(self._added, self._harmless):
            self._quiet_from = self._grown_at = now
            self._sessions_wanted, self._restart_at = 1, -inf
        self._added = self._reserve.serving

    async def run(self) -> NoReturn:
        while True:
            with trio.move_on_after(STEP_S):
                await self._wake.wait()
            self._wake, now = trio.Event(), trio.current_time()
            self._count_added(now)
            self._counts.expire_warning(now)
            if self.is_tight:
                self._suspected_at = now
            if self._added and self._lockout and self._is_due(self._lockout):
                await self._test_all(self._lockout)
            elif self._test is not None:
                self._judge_test(self._test, now)
            elif self._overlap_error is not None:
                await self._test_latest(self._overlap_error)
            elif now < self._restart_at + RESTART_S:
                await self._allow_for_restart()
            elif self._suggests_limit():
                await self._test_failures()
            elif self._may_be_full and not self._added and self._refusals.attempts >= FAILURES:
                self._wait_for_others(now)
            elif self._needs_room:
                await self._make_room(self._refusals.include_sends)
            elif self._limit and self._may_starve_sends(now):
                await self._make_room(explains_sends=True)
            elif self._may_be_nearly_full(now):
                await self._count()
            elif now >= self._quiet_from + self._quiet_s or self._ends_doubt_early(now):
                self._harmless = max(self._harmless, self._added)
                self._failures, self._sessions_wanted = [], 0
            if self._may_grow(now):
                self._let_grow(now)
                if self._counts.is_due_for_growth(now):
                    await self._count()

    @property
    def _needs_room(self) -> bool:
        return self._may_be_full and self._added > 0 and self._refusals.are_everywhere

    def _may_starve_sends(self, now: float) -> bool:
        """Return True if the added canaries may hold the connections that the sends of any agent lack."""
        can_make_room = self._added > 0 and now >= self._held_until and not self._has_paged
        return can_make_room and self._counts.do_sends_fail_widely(now)

    async def _allow_for_restart(self) -> None:
        """Forget the failures that a restart explains, and react to the others.

        It explains neither evictions with another error, nor sends that are refused on several nodes.
        """
        evictions = (one for one in self._failures if one.is_eviction)
        self._failures = [one for one in evictions if one.reason != self._restart_error]
        self._sessions_wanted = 0
        self._counts.forget_failures()
        if not self._refusals.include_a_send:
            self._refusals = Refusals()
        if self._suggests_limit():
            await self._test_failures()
        elif self._needs_room and self._refusals.include_sends:
            await self._make_room(explains_sends=True)

    def _may_be_nearly_full(self, now: float) -> bool:
        """Return True if no node explains some recent failures, and a session has opened since."""
        can_free_connections = (self._added > 0 or self.is_tight) and not self.lacks_spare
        if not can_free_connections or self._refusals.exist or self._has_paged:
            return False
        return self._counts.is_due_for_failures(now)

    def _may_grow(self, now: float) -> bool:
        # While attempts fail, a returning canary could only take what another agent gives back in its test.
        return self._test is None and now >= self._held_until and not self._refusals.attempts

    def _ends_doubt_early(self, now: float) -> bool:
        """Return True if an incident is open, and the latest canary was added `INCIDENT_DOUBT_S` ago."""
        has_waited = self._added > self._harmless and now >= self._grown_at + INCIDENT_DOUBT_S
        return has_waited and bool(self._needs.open_kinds(self._reserve.shard))

    def _suggests_limit(self) -> bool:
        refused = [one for one in self._failures if one.sign is Sign.NO_SESSION]
        is_limited = sum(one.is_rate_limit for one in refused) >= RATE_LIMITED
        are_enough = len(self._failures) == FAILURES or is_limited or (self._is_check and bool(refused))
        eviction_errors = {one.reason for one in self._failures if one.is_eviction}
        do_all_fit = all(one.fits_limit for one in self._failures) and len(eviction_errors) <= 1
        return self._added > 0 and are_enough and do_all_fit and not self.signs.are_confined(self._failures)

    def _is_due(self, lockout: Lockout) -> bool:
        return lockout.needs_test(self._reserve.planned) and not self.signs.are_confined(lockout.failures)

    def _wait_for_others(self, now: float) -> None:
        """Add no canary until an agent that makes room has found the limit."""
        self._refusals.are_handled = True
        self._reserve.serving_max, self._held_until = 0, now + 2 * self._quiet_s

    async def _make_room(self, explains_sends: bool) -> None:
        """Give back the latest canaries for a while. A cure proves no limit: a short outage ends too."""
        self._refusals.are_handled = True
        kept = self._needs.witnesses()
        if not explains_sends:  # so a failure on a session may be that of its node
            kept |= self._needs.just_failed()
        await self._reserve.give_back(self._added - ROOM_FOR_AN_AGENT, kept)
        self._harmless = self._reserve.serving
        self._held_until = self._reserve.returns_at = trio.current_time() + self._quiet_s

    def _let_grow(self, now: float) -> None:
        if self._reserve.serving_max < self._added_max:
            self._reserve.serving_max = self._added_max
            self._counts.note_warning(now)

    async def _count(self) -> None:
        free = await self._counts.count()
        if free.finding is Finding.LIMIT:
            await self._test_latest(free.refusal, free.number)
        elif free.finding is not Finding.NO_LIMIT and self._may_starve_sends(trio.current_time()):
            # The candidates of another agent may keep taking the last connection. The sends would page first.
            await self._make_room(explains_sends=True)

    async def _test_failures(self) -> None:
        are_evictions = all(one.is_eviction for one in self._failures)
        await self._test_latest(self._failures[0].reason, is_for_evictions=are_evictions)

    async def _test_latest(self, reason: str, free: int = 0, is_for_evictions: bool = False) -> None:
        added_max = max(self._added + free - SPARE_CONNECTIONS, 0)
        quiet_s = CURED_S if free or self.is_tight else self._quiet_s
        self._begin_test(added_max, quiet_s, reason, is_for_evictions)
        # The reserve may have grown far beyond the limit before the first call met it.
        await self._reserve.give_back(min(added_max, self._harmless), self._needs.witnesses())

    async def _test_all(self, lockout: Lockout) -> None:
        lockout.is_tested = True
        self._begin_test(0, CURED_S, lockout.failures[-1].reason, is_for_evictions=False)
        # A canary that is refused frees no connection, and its node may be down.
        detached = [one.canary.name for one in self._reserve.clients if lockout.is_refusing and not one.node]
        await self._reserve.give_back(0, {*lockout.witnesses, *detached})

    def _begin_test(self, added_max: int, quiet_s: float, reason: str, is_for_evictions: bool) -> None:
        now = trio.current_time()
        self._refusals.are_handled = True
        self._overlap_error = None
        self._test = _Test(now, self._added, added_max, quiet_s, reason, is_for_evictions)
        self._failures, self._sessions_wanted, self._quiet_from = [], TEST_SESSIONS, now

    def _judge_test(self, test: _Test, now: float) -> None:
        # Evictions that go on show that the limit is still full, for example with another agent's sessions.
        if len(self._failures) == FAILURES and not any(one.is_eviction for one in self._failures):
            self._harmless = test.added
        elif now >= self._quiet_from + test.quiet_s and self._sessions_wanted < TEST_SESSIONS:
            self._harmless = self._reserve.serving
            self._reserve.recall_none()
            self._note_limit(test)
            self._reserve.serving_max = self._added_max
        else:
            return
        self._test, self._failures, self._sessions_wanted = None, [], 0
        self._held_until = -inf
        self._counts.forget_failures()

    def _note_limit(self, test: _Test) -> None:
        shard, added_max = self._reserve.shard, max(test.added_max, self._reserve.serving)
        known = self._limits.get(shard)
        pause_s = min(2 * known.pause_s, PAUSE_MAX_S) if known else FIRST_PAUSE_S
        lacks_spare = test.added == test.added_max == 0
        self._limits[shard] = ConnectionLimit(added_max, self._wall(), pause_s, lacks_spare)
        if known is None:
            self._say(
                f"canary: {shard} seems to limit the connections of an address or account: {test.reason}. "
                "That stopped when canary closed the test clients that it had added. Fewer test clients now "
                "visit the nodes in turn, so a faulty node pages later. Raise the limit, or set `canaries`."
            )

    @property
    def _limit(self) -> ConnectionLimit | None:
        """The known limit, until it is tried again."""
        limit = self._limits.get(self._reserve.shard)
        return limit if limit and self._wall() < limit.found_wall + limit.pause_s else None

    @property
    def _added_max(self) -> int:
        return self._limit.added_max if self._limit else len(self._reserve.clients)


def _is_rate_limited(budget: Budget, now: float) -> bool:
    """Return whether HTTP 429 has emptied the budget. A full connection limit may be the cause."""
    return bool(budget.sizes[Extra.RENEWAL]) and not budget.may_bypass_pause(now)
