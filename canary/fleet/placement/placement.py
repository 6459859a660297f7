"""Carries out `rules` for the canaries of one region on one shard: opens, accepts and closes sessions.

A load balancer chooses the node of each session. So a canary can only open a *candidate* beside its session,
see where it lands, and accept or decline it. `searches` proposes the candidates, and `schedule` the tests of
connecting.

A node without a canary is *vacant*. A canary of the *reserve* is *idle* until such a node needs it, and then
*serves*. If the canaries cannot cover all nodes, they move from node to node in *turns*. They are *spreading*
if the shard seems to have several nodes.

The life of a candidate:

1. `advance` or `test` chooses it, and `_open` has its `Client` connect. Only one is under way at a time.
2. When the session is open, the client calls `note_session` and `accepts` with its node.
3. `_end_candidate` notices that the attempt has ended. If no session has opened, a pause follows.

A client also opens sessions by itself: its regular renewals, and after it has lost a session. Those pass
step 2 too. A *test* of connecting is a session that is closed at once, unless it is a candidate as well.

The class `Searches` looks for nodes. `needs.is_searching` and `SessionStep.SEARCH` are about another search:
the judge looks for a failure that has lost its *witnesses*, the sessions on which it has shown.

`pay` is always a function that gets the time, and returns whether the budget permits one further session.
"""

from collections.abc import Callable, Collection
from functools import partial
from itertools import count
from math import inf

import trio
from msgspec.structs import replace

from canary.events import Detached, Fact, Tried
from canary.extra_budget import Extra, ExtraBudget
from canary.fleet.client import Client
from canary.fleet.placement.admission import ReserveAdmission
from canary.fleet.placement.goals import Candidate, Goal
from canary.fleet.placement.occupancy import Occupancy, is_named
from canary.fleet.placement.rules import KEEPING, SessionStep
from canary.fleet.placement.schedule import ConnectSchedule
from canary.fleet.placement.search_pace import SearchPace
from canary.fleet.placement.searches import Searches
from canary.fleet.reserve import ReserveClient
from canary.judge.turns import STEP_S, TURN_S

UNNOTICED_S = 10.0
"""A balancer may need this long to notice that a node has stopped. Until then, it refuses some sessions."""

HURRIED_STEP_S = 0.05
"""The pause between two candidates at the start, and in a spot check."""

FREQUENT_RENEWAL_S = 60.0
"""With renewals at most this far apart, an account needs no further tests of connecting."""

NODE_TEST_EACH = 4
"""In a shard with `public_url`, one in so many regular tests of connecting goes to a node directly."""


class SessionPlacement:
    """Implements `canary.fleet.client.Placer`.

    Call `test` about once a second. Behind a load balancer, call `advance` before it.
    """

    def __init__(
        self, occupancy: Occupancy, schedule: ConnectSchedule, admission: ReserveAdmission | None
    ) -> None:
        self.occupancy = occupancy
        self.schedule = schedule
        self._admission = admission
        self._pace = SearchPace(occupancy)
        self._searches = Searches(occupancy, self._pace)
        self._candidate: Candidate | None = None
        """The latest one that `searches` has proposed, until its attempt has ended."""
        self._paused_until = -inf
        self._regular_tests = count(1)

    def observe(self, client: Client, fact: Fact) -> None:
        """Pass on the results of attempts to connect. A `Tried` is one that was made beside a session."""
        if type(fact) is Tried and client.is_serving:
            self.schedule.note_result(client, fact)
            if fact.error and not fact.excused:
                self.occupancy.drains.note_failed_attempt()
        else:
            refusal = _refusal_by_node(client, fact)
            if refusal is not None:
                self.schedule.note_result(client, refusal)
        if self._admission is not None:
            self._admission.observe(client, fact)

    def note_session(self, client: Client, node: str) -> None:
        if client.canary.is_balanced:
            self.occupancy.note_candidate(client, node)

    # --- which new session is accepted ----------------------------------------------------------------------

    def keeps(self, client: Client) -> bool:
        return self.occupancy.step(client) in KEEPING

    def accepts(self, client: Client, node: str, is_forced: bool) -> bool:
        """Return whether the canary uses its new session on `node`. If `is_forced`, it has no other."""
        occupancy = self.occupancy
        step = occupancy.step(client, has_ended=is_forced)
        is_spread_over_nodes = occupancy.spreads(client)
        is_wanted = self._evaluate_session(client, node, step)
        match step:
            case SessionStep.OPEN | SessionStep.LEAVE:
                is_accepted = True
            case SessionStep.CLOSE:
                is_accepted = False
            case SessionStep.KEEP if client.is_serving:
                is_accepted = False
            case SessionStep.KEEP_OR_SPREAD if client.is_serving:
                is_accepted = is_spread_over_nodes and is_wanted and occupancy.covers_more(client, node)
            case _:  # RENEW, SEARCH, or a canary of the reserve that has no session to keep yet
                is_accepted = is_wanted
        if is_accepted and is_spread_over_nodes:
            occupancy.note_arrival(client, node)
            self._pace.note_renewal(client)  # any accepted session makes up for a declined renewal
        if is_accepted and self._admission and isinstance(client, ReserveClient) and not client.is_serving:
            self._admission.put_on_trial(client)
        return is_accepted

    def _evaluate_session(self, client: Client, node: str, step: SessionStep) -> bool:
        """Return whether a new session on this node serves the purpose for which it was opened.

        The result is also recorded, for the pace of the next candidates.
        """
        occupancy = self.occupancy
        candidate = self._candidate
        if candidate is not None and candidate.client is client and not candidate.is_answered:
            return self._evaluate_candidate(candidate, node)
        if not occupancy.spreads(client):
            return True
        if step is SessionStep.SEARCH:
            needs = occupancy.needs
            shard = client.canary.shard
            # To find a failure that has lost its witnesses, the canary may leave its own node vacant.
            may_vacate = needs.is_searching(shard) and node not in needs.failing_nodes(shard)
            return may_vacate or occupancy.loses_nothing(client, node)
        return self._evaluate_regular_renewal(client, node)

    def _evaluate_candidate(self, candidate: Candidate, node: str) -> bool:
        candidate.is_answered = True
        # A node without a name can renew a session. It is no reason to add a canary of the reserve.
        is_wanted = candidate.wants(node) if is_named(node) else candidate.client.is_serving
        if is_wanted:
            self._pace.note_reached(candidate.goal)
        return is_wanted

    def _evaluate_regular_renewal(self, client: Client, node: str) -> bool:
        occupancy = self.occupancy
        if self._searches.turn_taking.is_needed() and not occupancy.has_stayed(client):
            return False  # a turn has brought it to its node, which it has not tested for long enough
        if occupancy.may_renew_on(client, node):
            return True
        self._pace.note_declined_renewal(client)
        return False

    # --- when a session is opened or closed -----------------------------------------------------------------

    def has_room(self) -> bool:
        """Return whether a further canary may open a second session now.

        Behind a load balancer with several nodes, only one at a time may, so that the agent stays within a
        connection limit. A spot check is exempt.
        """
        occupancy = self.occupancy
        has_balanced_nodes = occupancy.is_behind_one_address and occupancy.is_spreading
        if not has_balanced_nodes or occupancy.is_spot_check:
            return True
        if self.schedule.is_in_burst(trio.current_time()):
            # A test of the burst is nearly always open. A renewal that waited for them would never begin.
            return not any(client.is_closing for client in occupancy.clients)
        return not self._has_second_session

    @property
    def _has_second_session(self) -> bool:
        """Whether any canary has two sessions. That of a withdrawn canary counts while it is still read."""
        return any(client.has_two_sessions or client.is_closing for client in self.occupancy.clients)

    async def advance(self, now: float, budget: ExtraBudget) -> None:
        """Take the steps that are due, as far as `budget` permits."""
        occupancy = self.occupancy
        pay = partial(budget.spend, Extra.RENEWAL)
        for client in reversed(occupancy.clients):
            if not client.is_serving:
                continue
            step = occupancy.step(client)
            may_leave_drained_node = step is SessionStep.LEAVE and not self._has_second_session
            if step is SessionStep.SEARCH or may_leave_drained_node:
                client.renew_early(pay)
            elif step is SessionStep.CLOSE and isinstance(client, ReserveClient):
                await client.withdraw()
        if occupancy.is_spreading:
            # A client can renew early only after some seconds of preparation. So all are kept prepared.
            for client in occupancy.clients:
                client.prepare_renewal()
            occupancy.advance(now)
            self._pace.note_vacancies()
            if self.has_room() and self._is_ready(now):
                self._open_next(now, budget)

    def test(self, now: float, budget: ExtraBudget) -> None:
        """Begin the tests that the schedule has for now. Behind one address, they begin one at a time."""
        if self.schedule.is_urgent(now):
            # The budget pauses ordinary extra traffic while the chat seems overloaded, as it does in most
            # failures. These tests must locate the failure, so they are exempt from that pause.
            self._begin_extra_tests(now, budget.spend_on_alert)
        elif not self.occupancy.needs.is_searching(self.occupancy.shard.name):
            # The search for a failure without witnesses gets the whole budget. Its sessions are tests too.
            self._begin_extra_tests(now, partial(budget.spend, Extra.RENEWAL))
        if not self.schedule.is_due(now):
            return
        if self.occupancy.is_behind_one_address and self._has_second_session:
            return
        self._begin_regular_test(now)

    def _begin_extra_tests(self, now: float, pay: Callable[[float], bool]) -> None:
        for client in self.schedule.extra(now):
            has_begun = self._begin_test(client, now, pay)
            if has_begun and client.canary.is_balanced:
                return  # one at a time; the next call begins the next

    def _begin_test(self, client: Client, now: float, pay: Callable[[float], bool]) -> bool:
        # If the chat serves only a user's newest session, a test would displace the present one. Such a
        # canary tests with a renewal, and so does one that is a web page.
        must_renew = client.must_use_newest_session or self.occupancy.shard.driver.opens_pages
        has_begun = client.renew_early(pay) if must_renew else client.connect_beside(pay)
        if has_begun:
            self.schedule.note_attempt(client, now)
        return has_begun

    def _begin_regular_test(self, now: float) -> None:
        """Begin one test. If possible it is a candidate, which also looks for nodes."""
        self._end_candidate(now)
        if self.occupancy.is_spreading and self._candidate is None:
            for candidate in self._searches.for_test(now):
                if self._open(candidate, now, _without_budget):
                    return
        for client in self._regular_testers():
            if client.connect_beside():
                self.schedule.note_attempt(client, now)
                return

    def _regular_testers(self) -> list[Client]:
        """Return the connected members of the channels, in the order in which they are asked to test.

        They alternate, because their addresses or accounts may lead to different nodes. Behind one address,
        frequent renewals already try each account. Then the order is fixed. The way in, which users take,
        gets most tests. The others find a node that its load balancer never gives to this client.
        """
        members = self.schedule.members()
        is_turn_of_nodes = next(self._regular_tests) % NODE_TEST_EACH == 0
        members.sort(key=lambda client: client.canary.is_at_way_in == is_turn_of_nodes)
        if self.occupancy.is_behind_one_address and self.occupancy.turns.renew_s <= FREQUENT_RENEWAL_S:
            members.sort(key=self.occupancy.clients.index, reverse=True)
        return members

    def _open_next(self, now: float, budget: ExtraBudget) -> None:
        for candidate in self._searches.candidates(now):
            pay = partial(self._pay, candidate.goal, budget)
            if self._pace.is_due(candidate, now) and self._open(candidate, now, pay):
                return

    def _pay(self, goal: Goal, budget: ExtraBudget, now: float) -> bool:
        if self._pace.seeks_stopped(goal, now):
            return budget.spend_on_stopped_node(now)
        return budget.spend(Extra.RENEWAL, now)

    def hurry(self, now: float, goals: Collection[Goal]) -> bool:
        """Open a candidate for one of `goals` without pause or budget. Return False if none is left to do.

        This replaces `advance` before the first heartbeats, and in a spot check.
        """
        if not self._is_ready(now):
            return self._candidate is not None
        candidates = []
        for candidate in self._searches.candidates(now):
            if candidate.goal in goals and self._pace.is_promising(candidate.goal, now):
                candidates.append(candidate)
        if self.has_room():
            for candidate in candidates:
                if self._open(candidate, now, _without_budget):
                    break
        return bool(candidates)

    def _is_ready(self, now: float) -> bool:
        """Return False while a candidate opens, and for a while after one has failed."""
        self._end_candidate(now)
        return self._candidate is None and now >= self._paused_until

    def _end_candidate(self, now: float) -> None:
        """Forget the candidate if its attempt has ended, and pause if that has failed."""
        candidate = self._candidate
        if candidate is None or candidate.client.is_connecting:
            return
        if not candidate.is_answered:
            self._paused_until = now + self._pause_s(candidate.client, now)
        self._candidate = None

    def _pause_s(self, client: Client, now: float) -> float:
        """Return the pause after a candidate that has failed."""
        # `peak_at` is the last moment before a node lost its canary.
        is_restart = self.occupancy.awaits_node(now) and now < self.occupancy.peak_at + UNNOTICED_S
        # The pause is short while a node restarts, and during the burst of tests after a failure. It is also
        # short after the attempt of an idle canary, because the reserve has a pause of its own.
        if is_restart or not client.is_serving or self.schedule.is_in_burst(now):
            return STEP_S
        return TURN_S

    def _open(self, candidate: Candidate, now: float, pay: Callable[[float], bool]) -> bool:
        """Begin to open the session of a candidate. Return False if its canary or the budget cannot."""
        client = candidate.client
        if self._pace.seeks_stopped(candidate.goal, now):
            client.postpone_renewal()  # a regular renewal that is nearly due would prevent this one
        if isinstance(client, ReserveClient) and client.is_idle:
            has_begun = (self._admission is None or self._admission.permits_addition) and client.enlist(pay)
        else:
            has_begun = client.renew_early(pay)
        if not has_begun:
            return False
        self._candidate = candidate
        self._pace.note_opening(candidate, now)
        if client.is_serving or candidate.goal is Goal.EXPLORE:
            self.schedule.note_attempt(client, now)
        return True


def _without_budget(now: float) -> bool:
    """Permit a session that the budget need not pay for."""
    return True


def _refusal_by_node(client: Client, fact: Fact) -> Tried | None:
    """Return the failed attempt of a canary without a session, if a node behind a balancer has answered it.

    Such an attempt counts as a failed test. If no node has answered, the cause is usually a restart, which
    further tests could only mistake for an outage.
    """
    attempt = fact.attempt if isinstance(fact, Detached) else fact
    if not (isinstance(attempt, Tried) and client.canary.is_balanced and is_named(attempt.node)):
        return None
    if attempt.is_for_alert:
        # A node has refused a canary of the reserve. The judge excuses that, because the account may not
        # exist. The schedule must count it, so that the other canaries test whether the node is at fault.
        return replace(attempt, excused=False)
    return attempt
