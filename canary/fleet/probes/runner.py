"""Starts the rounds of a shard's probes on time.

An *entry* is one address of a shard, with its own users. One of them, the *prober*, acts in most probes. A
*team* is up to three entries that probe each other. A *round* is one probe of each function of a
`ProbeSchedule`, from one entry. Those of its probes that share a step are a *batch*.

Each schedule has three kinds of rounds, and a task for each:

    regular  once in each period, at fixed times                                      `_keep_schedule`
    extra    when the judge requests one after a failure; the budget pays for it      `_keep_extra_rounds`
    opening  one extra round at the start, because the first regular one may be far   `_make_opening_round`

A brief run, which is a spot check (`canary check`) or a gate (`canary gate`), has only regular rounds.

A probe with the trait `OCCUPIES_RECEIVER` keeps its receiver offline or idle for most of a period. Its extra
probes are *short*: they leave out that long wait.
"""

from collections.abc import Sequence, Sized
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from math import inf

import trio

from canary.drivers import DriverError
from canary.drivers.probes import Post
from canary.events import AGENT_LATE, Excuse, ProbesDue
from canary.extra_budget import Extra
from canary.fleet.probes.accounts import AccountTests
from canary.fleet.probes.batch import TeamEntry
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.listener import Listener
from canary.fleet.probes.open_batches import OpenBatches
from canary.fleet.probes.probe import Probe
from canary.fleet.probes.rounds import INTERRUPTED, batches_of, give_up, report_obstacle
from canary.fleet.probes.schedule import ProbeSchedule, new_schedules
from canary.fleet.probes.shard import ProbedShard
from canary.fleet.probes.steps import needs_of
from canary.fleet.probes.upkeep import UserUpkeep
from canary.fleet.probes.users import ProbeUser
from canary.functions import Function, Trait
from canary.supervision import keep_running
from canary.wire import heartbeat_id

OPENING_S = 8.0
"""The opening rounds are spread over this time, as the regular ones are over their period."""

BUDGET_POLL_S = 1.0
"""An extra round that waits for the budget of extra traffic asks again at this interval."""

GATHER_S = 0.3
"""An extra round waits this long for requests about further functions, so that they share its steps."""

STAGGER_S = 1.0
"""The probers of a team begin an extra round of several functions this far apart.

A chat may limit a client's events in a second."""

SESSIONS_WAIT_S = 2.0
"""An extra round waits this long at most for sessions that are being replaced."""


class ShardProbes:
    """The probes of one shard. Await `upkeep.run` as long as the fleet runs, and `probe` beside it.

    `listener` is the agent's listener, or the reason why it has none. Each task starts again after a bug, and
    continues from the state in this object.
    """

    def __init__(self, shard: ProbedShard, listener: Listener | str) -> None:
        self._shard = shard
        self._run = shard.run
        self._listener = listener
        self._batches = OpenBatches(shard.config, listener, shard.run.rounds)
        self.upkeep = UserUpkeep(shard, self._batches)
        can_post = any(Post in needs_of(function, deletes=False).actions for function in shard.functions)
        self._account_tests = [
            AccountTests(entries, shard.run.epoch, can_post, shard.reporter.tell)
            for entries in shard.entries_by_team
            if shard.config.listed_functions  # otherwise its users only log in
        ]
        self._schedules: list[ProbeSchedule] = []
        """Empty until the probes can begin."""
        self._short_until: dict[str, float] = {}
        """For each function, until when the judge has requested that its regular probes are short too."""

    def request(self, due: ProbesDue) -> None:
        """Make extra probes soon."""
        if due.short_until_at is not None:
            self._short_until[due.function] = due.short_until_at
        for schedule in self._schedules:
            schedule.note_request(due)

    async def probe(self) -> None:
        """Run all rounds. If this is cancelled, the probes that are under way end as not judged."""
        await keep_running(self._shard.part, self._probe)

    async def _probe(self) -> None:
        try:
            await self.upkeep.may_schedule.wait()
            if not self._schedules:  # after a bug, they continue
                self._schedules = list(new_schedules(self._shard))
            with self._reading_hooks():
                async with trio.open_nursery() as nursery:
                    self._start_tasks(nursery)
        except Exception:  # a bug, after which `keep_running` calls this again
            give_up(self._batches.probes, INTERRUPTED)
            raise
        except BaseException:  # `trio.Cancelled`, or a group of them
            # Also those whose steps have ended, so that the stop waits for no deadline.
            for probe in self._batches.probes:
                probe.give_up("the agent has stopped")
            raise

    def _start_tasks(self, nursery: trio.Nursery) -> None:
        tasks = [self._keep_schedule]
        if not self._run.is_brief:
            self._shard.reporter.suspect = partial(self._test_account, nursery)
            tasks += [self._make_opening_round, self._keep_extra_rounds]
        for schedule in self._schedules:
            for task in tasks:
                nursery.start_soon(keep_running, self._shard.part, task, schedule, nursery)

    def _test_account(self, nursery: trio.Nursery, user: ProbeUser) -> None:
        for tests in self._account_tests:
            if tests.is_due(user):
                nursery.start_soon(keep_running, self._shard.part, tests.follow, user)

    def _reading_hooks(self) -> AbstractContextManager[None]:
        if isinstance(self._listener, Listener):
            return self._listener.reading(self._shard.chat.driver, self._shard.hooks.take)
        return nullcontext()

    # --- regular rounds -------------------------------------------------------------------------------------

    async def _keep_schedule(self, schedule: ProbeSchedule, nursery: trio.Nursery) -> None:
        """Start each further round of a schedule in `nursery`, at its time."""
        entry = schedule.entry
        while self._run.rounds is None or schedule.next_round < self._run.rounds:
            number, due_at = schedule.next_round, schedule.next_at
            await trio.sleep_until(due_at)
            schedule.next_round += 1  # first, so that a bug does not repeat the round
            schedule.name_nodes()
            probes = self._new_probes(schedule, schedule.functions, number, is_regular=True)
            # After a stall, all missed rounds would begin together. So one that is nearer to the next round
            # than to its own time is skipped.
            if trio.current_time() > due_at + schedule.period_s / 2:
                give_up(probes, AGENT_LATE, Excuse.AGENT_LATE)
            elif self.upkeep.obstacle is not None:  # the users are not prepared
                report_obstacle(entry, "prepare the users and channels", probes, self.upkeep.obstacle)
            else:
                self._suspect_offline_users(entry)
                for batch in batches_of(entry, probes):
                    self._batches.start(batch, nursery, is_regular=True)

    def _suspect_offline_users(self, entry: TeamEntry) -> None:
        """Test the account of each user that has had no session for longer than a restart explains."""
        for user in entry.users.values():
            lacks_session = user.keeps_session and not user.has_session
            if lacks_session and user.excuse is None:
                self._shard.reporter.suspect(user)

    # --- extra rounds ---------------------------------------------------------------------------------------

    async def _make_opening_round(self, schedule: ProbeSchedule, nursery: trio.Nursery) -> None:
        """Start the opening round in `nursery` once the users are prepared, unless a regular one is near."""
        await self.upkeep.prepared.wait()
        if not schedule.needs_opening:
            return
        schedule.needs_opening = False  # first, so that a bug does not repeat the round
        # A regular probe that occupies its receiver takes a minute or more, and no short one can run beside
        # it. So the opening round of such functions begins at once.
        if Trait.OCCUPIES_RECEIVER not in schedule.functions[0].traits:
            if schedule.next_at < trio.current_time() + OPENING_S:
                return
            await trio.sleep(schedule.phase * OPENING_S)
        with trio.move_on_at(schedule.next_at):
            await self._wait_for_budget(schedule.functions)
            schedule.name_nodes()
            if functions := self._free_functions(schedule):
                self._start_extra_round(schedule, functions, number=0, nursery=nursery)

    async def _keep_extra_rounds(self, schedule: ProbeSchedule, nursery: trio.Nursery) -> None:
        """Start a round of the requested functions in `nursery` after each request."""
        requests = schedule.requests
        while True:
            await requests.arrived.wait()
            await trio.sleep(GATHER_S)
            if len(requests.functions) > 1:
                await trio.sleep(STAGGER_S * schedule.place)
            await _wait_for_sessions(schedule.entries)
            await self._wait_for_budget(requests.functions)
            requested = requests.take_functions()
            functions = [
                function for function in self._free_functions(schedule) if function.name in requested
            ]
            if functions:
                number = schedule.choose_extra_round(functions, self._batches.running_probes())
                self._start_extra_round(schedule, functions, number, nursery)
            requests.preferred.clear()

    def _free_functions(self, schedule: ProbeSchedule) -> list[Function]:
        """Return the functions of which an extra probe can begin now."""
        if self.upkeep.obstacle is not None or self._shard.chat.is_limiting:
            return []
        # An extra probe has no time for a long wait, and does not queue behind a batch that it must not
        # overlap.
        quick = [function for function in schedule.functions if not function.needs_long_wait]
        if not self._shard.questioning.allows_extra():
            quick = [function for function in quick if Trait.COSTS_MONEY not in function.traits]
        return [function for function in quick if not self._batches.is_locked(schedule.entry, function)]

    def _start_extra_round(
        self, schedule: ProbeSchedule, functions: Sequence[Function], number: int, nursery: trio.Nursery
    ) -> None:
        probes = self._new_probes(schedule, functions, number, is_regular=False)
        for batch in batches_of(schedule.entry, probes):
            self._batches.start(batch, nursery, is_regular=False)

    async def _wait_for_budget(self, functions: Sized) -> None:
        # The request waits and is not dropped, because the judge requests only a few quick probes.
        budget = self._shard.budget
        while budget and not budget.spend(Extra.PROBE, trio.current_time(), len(functions)):  # noqa: ASYNC110
            await trio.sleep(BUDGET_POLL_S)  # the budget refills with time, so there is no event to wait for

    # --- the probes of a round ------------------------------------------------------------------------------

    def _new_probes(
        self, schedule: ProbeSchedule, functions: Sequence[Function], number: int, is_regular: bool
    ) -> list[Probe]:
        """Return a probe of each function. The `number` of the round chooses the receivers."""
        entry = schedule.entry
        seq = next(entry.round_numbers)  # it counts the rounds of all schedules of the entry
        first_user, *_ = entry.users.values()
        round_id = heartbeat_id(self._run.epoch, first_user.name, seq)
        probes = []
        for function in functions:
            actor, receivers = schedule.users_of(function, number)
            is_short = self._is_short(function, is_regular)
            probes.append(Probe(self._shard.reporter, function, round_id, seq, actor, receivers, is_short))
        return probes

    def _is_short(self, function: Function, is_regular: bool) -> bool:
        if is_regular:
            return trio.current_time() < self._short_until.get(function.name, -inf)
        return Trait.OCCUPIES_RECEIVER in function.traits


async def _wait_for_sessions(entries: Sequence[TeamEntry]) -> None:
    # A failed probe may just have caused a silent session to be replaced.
    users = []
    for entry in entries:
        users += [user for user in entry.users.values() if user.keeps_session]
    for user in users:
        with suppress(DriverError, NotJudged):
            await user.wait_for_session(user.lost_at + SESSIONS_WAIT_S)
