"""Keeps the users of a shard ready for the probes.

At the start, it creates the users and channels, opens the sessions, and *sweeps*: it deletes what earlier
probes have left. After that, it keeps the sessions open, moves users to other nodes, and repeats the sweep.

An *entry* is one address of the shard, with a user for each `Role`. A *team* is the users and channels of up
to three entries.
"""

from contextlib import suppress
from itertools import count

import trio

from canary.backoff import backoff_s
from canary.drivers import DriverError
from canary.drivers.probes import RemoveMember
from canary.extra_budget import Extra
from canary.fleet.probes.batch import TeamEntry, action_fields
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.open_batches import OpenBatches
from canary.fleet.probes.shard import ProbedShard
from canary.fleet.probes.users import BACKOFF_FIRST_S, ProbeUser
from canary.functions import Role
from canary.probe_plan import changes_membership, roles_of
from canary.supervision import keep_running

CONNECTED = (Role.PROBER, Role.PEER, Role.IDLE, Role.LONG_IDLE)
"""The users that always have a session."""

START_S = 5.0
"""The first probes wait this long at most for the sessions, and as long for the first sweep."""

SEARCH_POLL_S = 2.0
"""Behind a load balancer, it is checked at this interval whether a user must move to another node."""

PREPARE_MAX_S = 60.0
"""The longest pause between two attempts to prepare the users."""

PREPARING = "the users and channels of the probes are still being prepared"

SWEEP_EVERY_S, SWEEP_AGE_S = 600.0, 300.0
"""The interval of the sweep, and the age from which it deletes.

What is so old belongs to no probe that is under way, also if the chat's clock differs."""


class UserUpkeep:
    """The users of one shard. Await `run` as long as the fleet runs. After a bug, it starts again."""

    def __init__(self, shard: ProbedShard, batches: OpenBatches) -> None:
        self._shard = shard
        self._batches = batches
        self._chat = shard.chat
        self._run = shard.run
        self._connected: list[ProbeUser] = []
        """The users that always have a session."""
        roles = [role for role in roles_of(shard.config.listed_functions) if role in CONNECTED]
        for entry in shard.entries:
            self._connected += [user for role, user in entry.users.items() if role in roles]
        self.obstacle: DriverError | NotJudged | None = NotJudged("no test client has a session on the shard")
        """Why the users are not prepared. None if they are."""
        self.may_schedule = trio.Event()
        """Set when the users are prepared, or cannot be so far. Regular rounds then report `obstacle`."""
        self.prepared = trio.Event()
        """Set only when the users are prepared."""

    async def run(self) -> None:
        """Prepare the users, keep their sessions, and remove what earlier probes have left. Never return."""
        await keep_running(self._shard.part, self._keep_users)

    async def _keep_users(self) -> None:
        part = self._shard.part
        # A restart after a bug does not repeat the preparation and the first sweep. Probes may be under way,
        # and what they have created must not be taken for leftovers.
        is_prepared = self.obstacle is None
        try:
            if not is_prepared:
                await self._prepare()
            async with trio.open_nursery() as nursery:
                for user in self._connected:
                    nursery.start_soon(keep_running, part, user.keep_session, self._run.random)
                if not is_prepared:
                    await self._open_probing()
                if any(user.canary.is_balanced for user in self._connected):
                    nursery.start_soon(keep_running, part, self._keep_moving_users)
                nursery.start_soon(keep_running, f"clean-up of the {part}", self._keep_sweeping)
        finally:
            # If each start meets a bug, the probes must still be reported as not judged.
            self.may_schedule.set()

    async def _open_probing(self) -> None:
        with trio.move_on_after(START_S):
            for user in self._connected:
                await user.first_attempt_done.wait()
        with trio.move_on_after(START_S):
            await self._remove_leftovers()
        self.obstacle = None
        self.prepared.set()
        self.may_schedule.set()

    async def _keep_moving_users(self) -> None:
        """Replace the sessions of the users that must reach another node, between their probes."""
        budget = self._shard.budget
        if not budget:
            return
        while True:
            await trio.sleep(SEARCH_POLL_S)
            busy = set[ProbeUser]()
            for probe in self._batches.running_probes():
                busy.update((probe.actor, *probe.receivers))
            for user in self._connected:
                is_due = user.has_session and self._run.needs_new_session(user.canary, user.attached)
                if is_due and user not in busy and budget.spend(Extra.RENEWAL, trio.current_time()):
                    user.replace_session()

    async def _keep_sweeping(self) -> None:
        while True:
            await trio.sleep(SWEEP_EVERY_S)
            await self._sweep(SWEEP_AGE_S)
            self._report_unconnected()

    def _report_unconnected(self) -> None:
        """Log the users that have had no session for half a sweep's interval, while the shard is up."""
        lost_before_at = trio.current_time() - SWEEP_EVERY_S / 2
        for user in self._connected:
            if not user.has_session and user.lost_at < lost_before_at and self._shard.is_up():
                self._run.say(
                    f"canary: {user.name}, a user of the probes, cannot connect: {user.offline_reason}"
                )

    async def _prepare(self) -> None:
        users = [user for team in self._shard.teams for user in team.all_users]
        channels = {
            channel: members for team in self._shard.teams for channel, members in team.channels.items()
        }
        while not self._shard.is_up():
            self.may_schedule.set()
            await trio.sleep(BACKOFF_FIRST_S)
        self.obstacle = NotJudged(PREPARING)
        task = f"the preparation of the probes of shard {self._shard.config.name}"
        for failures in count(1):
            try:
                async with self._chat.calling(task):
                    await self._chat.driver.prepare_probes(users, channels)
                self.obstacle = NotJudged(PREPARING)  # until `_open_probing` has ended
                return
            except (DriverError, NotJudged) as error:
                self.obstacle = error
            self.may_schedule.set()
            await trio.sleep(backoff_s(failures, BACKOFF_FIRST_S, PREPARE_MAX_S, self._run.random))

    async def _remove_leftovers(self) -> None:
        # A spot check leaves what is new, because another one may be using the same users.
        age_s = SWEEP_AGE_S if self._run.is_brief else 0.0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sweep, age_s)
            if changes_membership(self._shard.functions):
                for entry in self._shard.entries:
                    for guest_place in range(entry.team.size):
                        nursery.start_soon(self._remove_guest, entry, guest_place)

    async def _remove_guest(self, entry: TeamEntry, guest_place: int) -> None:
        # A probe of membership adds a user to a channel, the guest. A run that was killed may have left it
        # there, and adding it again would cause no event.
        prober = entry.users[Role.PROBER].canary
        guest = entry.team.users[Role.PEER][guest_place]
        action_id = f"{self._run.epoch}.{prober.name}.start.{guest_place}"
        removal = RemoveMember(*action_fields(action_id, entry.team.own_channel(prober)), guest)
        with suppress(DriverError, NotJudged):
            await self._chat.perform(prober, removal)

    async def _sweep(self, age_s: float) -> None:
        if not self._shard.config.listed_functions:
            return  # logins leave nothing
        before_wall = trio.current_time() + self._shard.reporter.wall_offset_s - age_s
        try:
            async with self._chat.calling(f"the clean-up of shard {self._shard.config.name}"):
                for team in self._shard.teams:
                    await self._chat.driver.sweep(team.all_users, list(team.channels), before_wall)
        except (DriverError, NotJudged) as error:
            if self._shard.is_up():
                name = self._shard.config.name
                self._run.say(f"canary: what earlier probes left on shard {name} was not removed: {error}")
