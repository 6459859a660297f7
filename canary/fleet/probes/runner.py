"""Prepares the users of a shard's probes, and starts each prober's rounds on time.

The functions of a round run side by side, so none delays another. The schedule is fixed: a function that is suspect is not probed
more often, and a probe is skipped if the last one of its prober is still under way.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from random import Random

import trio

from canary.backoff import backoff_s
from canary.config import Shard
from canary.drivers import DriverError
from canary.drivers.probes import RemoveMember
from canary.events import AGENT_LATE, Excuse
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.listener import Listener
from canary.fleet.probes.play import give_up, obstruct, play, scenes_of
from canary.fleet.probes.probe import Probe, Reporter
from canary.fleet.probes.scene import Lane, Scene, head_of
from canary.fleet.probes.users import BACKOFF_FIRST_S, Inbox, ListenerWitness, User
from canary.functions import Function, Reach, Role, Trait
from canary.probe_plan import ProbeGroup, Team, addressed_place, changes_membership, roles_of
from canary.wire import heartbeat_id

CONNECTED = (Role.PROBER, Role.PEER, Role.IDLE, Role.LONG_IDLE)
"""The users that always have a session."""

START_S = 5.0
"""The first probes wait this long at most for the sessions, and as long for the first sweep."""

PREPARE_MAX_S = 60.0
"""The longest pause between two attempts to prepare the users."""

PREPARING = "the users and channels of the probes are still being prepared"

SWEEP_EVERY_S, SWEEP_AGE_S = 600.0, 300.0
"""What is older than `SWEEP_AGE_S` belongs to no probe that is under way, also if the chat's clock differs."""


@dataclass(frozen=True, slots=True)
class ProbeRun:
    """What the probes of all shards of one run have in common."""

    epoch: str
    rounds: int | None
    """As `Plan.probe_rounds`."""
    random: Random
    say: Callable[[str], None]
    is_up: Callable[[str], bool]
    """Returns whether a canary has a session on the shard of this name, which proves that `Driver.prepare` has succeeded."""


class ShardProbes:
    """The probes of one shard. Run `keep_users` as long as the fleet runs, and `probe` beside it.

    `listener` is the agent's listener, or the reason why it has none.
    """

    def __init__(
        self,
        shard: Shard,
        groups: Sequence[ProbeGroup],
        reporter: Reporter,
        run: ProbeRun,
        listener: Listener | str,
    ) -> None:
        self._shard = shard
        self._functions = [group.function for group in groups]
        self._teams = groups[0].teams
        self._reporter = reporter
        self._chat = reporter.chat
        self._run = run
        self._is_up = partial(run.is_up, shard.name)
        self._listener = listener
        self._hooks = Inbox()
        self._lanes = [self._lanes_of(team) for team in self._teams]
        self._obstacle: DriverError | NotJudged | None = NotJudged("no test user has a session on the shard")
        """Why the users are not prepared. None if they are."""
        self._ready = trio.Event()
        """Set when the probes can begin, or when the first attempt to prepare them has failed."""
        self._busy: set[tuple[Lane, str]] = set()
        self._latest: dict[tuple[Lane, str], Probe] = {}

    def _lanes_of(self, team: Team) -> list[Lane]:
        return [
            Lane(
                team,
                {
                    role: User(canary, team.channels_of(canary), self._chat, self._hooks)
                    for role in roles_of(self._functions)
                    for canary in [team.users[role][place]]
                },
                self._chat,
                self._shard.driver.deletes_probes,
                is_brief=self._run.rounds is not None,
            )
            for place in range(team.size)
        ]

    # --- users and leftovers ---------------------------------------------------------------------------------------

    async def keep_users(self) -> None:
        """Prepare the users, keep their sessions, and remove what earlier probes have left. Never return."""
        await self._prepare()
        lanes = [lane for lanes in self._lanes for lane in lanes]
        connected = [user for lane in lanes for role, user in lane.users.items() if role in CONNECTED]
        async with AsyncExitStack() as stack, trio.open_nursery() as nursery:
            if isinstance(self._listener, Listener):
                stack.enter_context(self._listener.reading(self._chat.driver, self._hooks.take))
            for user in connected:
                nursery.start_soon(user.keep_session, self._run.random)
            with trio.move_on_after(START_S):
                for user in connected:
                    await user.tried.wait()
            with trio.move_on_after(START_S):
                await self._remove_leftovers(lanes)
            self._obstacle = None
            self._ready.set()
            while True:
                await trio.sleep(SWEEP_EVERY_S)
                await self._sweep(SWEEP_AGE_S)
                for user in connected:
                    if (
                        user.trouble
                        and trio.current_time() > user.lost_at + SWEEP_EVERY_S / 2
                        and self._is_up()
                    ):
                        self._run.say(f"{user.name}, a user of the probes, cannot connect: {user.trouble}")

    async def _prepare(self) -> None:
        users = [user for team in self._teams for users in team.users.values() for user in users]
        channels = {channel: members for team in self._teams for channel, members in team.channels.items()}
        while not self._is_up():
            self._ready.set()
            await trio.sleep(BACKOFF_FIRST_S)
        self._obstacle = NotJudged(PREPARING)
        for failures in count(1):
            try:
                async with self._chat.calling(f"the preparation of the probes of shard {self._shard.name}"):
                    await self._chat.driver.prepare_probes(users, channels)
                self._obstacle = NotJudged(PREPARING)
                return
            except (DriverError, NotJudged) as error:
                self._obstacle = error
            self._ready.set()
            await trio.sleep(backoff_s(failures, BACKOFF_FIRST_S, PREPARE_MAX_S, self._run.random))

    async def _remove_leftovers(self, lanes: Sequence[Lane]) -> None:
        # A run that was killed may have left a guest in a channel, and adding it again would cause no event.
        async def remove(lane: Lane, guest_place: int) -> None:
            prober, guest = lane.users[Role.PROBER].canary, lane.team.users[Role.PEER][guest_place]
            action = f"{self._run.epoch}.{prober.name}.start.{guest_place}"
            with suppress(DriverError, NotJudged):
                await self._chat.perform(
                    prober, RemoveMember(*head_of(action, lane.team.own_channel(prober)), guest)
                )

        async with trio.open_nursery() as nursery:
            # Another spot check may be using the same users.
            nursery.start_soon(self._sweep, 0.0 if self._run.rounds is None else SWEEP_AGE_S)
            if changes_membership(self._functions):
                for lane in lanes:
                    for place in range(lane.team.size):
                        nursery.start_soon(remove, lane, place)

    async def _sweep(self, age_s: float) -> None:
        before_wall = trio.current_time() + self._reporter.wall_offset_s - age_s
        try:
            async with self._chat.calling(f"the clean-up of shard {self._shard.name}"):
                for team in self._teams:
                    users = [user for users in team.users.values() for user in users]
                    await self._chat.driver.sweep(users, list(team.channels), before_wall)
        except (DriverError, NotJudged) as error:
            if self._is_up():
                self._run.say(
                    f"what earlier probes left on shard {self._shard.name} was not removed: {error}"
                )

    # --- the schedule ----------------------------------------------------------------------------------------------

    async def probe(self) -> None:
        """Run all rounds. If this is cancelled, the probes that are under way end as not judged."""
        try:
            await self._ready.wait()
            async with trio.open_nursery() as nursery:
                for schedule in self._schedules():
                    nursery.start_soon(self._keep_schedule, *schedule, nursery)
        except BaseException:  # `trio.Cancelled`, or a group of them
            for probe in self._latest.values():
                probe.give_up("the agent has stopped")
            raise

    def _schedules(self) -> Iterator[tuple[Sequence[Lane], int, Sequence[Function], float]]:
        # Yields a team's lanes, the place of one of them, the functions that share its rounds, and when the first is due.
        together: dict[tuple[float, bool], list[Function]] = {}
        for function in self._functions:
            together.setdefault((function.period_s, Trait.OCCUPIES_RECEIVER in function.traits), []).append(
                function
            )
        now, probers = trio.current_time(), sum(map(len, self._lanes))
        for (period_s, is_long), functions in together.items():
            # The start is random, so that shards and agents do not probe at the same moments.
            before, gap_s = self._run.random.random(), period_s / probers if self._run.rounds is None else 0.0
            for lanes in self._lanes:
                for place in range(len(lanes)):
                    yield lanes, place, functions, now + (before + (0 if is_long else place)) * gap_s
                before += len(lanes)

    async def _keep_schedule(
        self,
        lanes: Sequence[Lane],
        place: int,
        functions: Sequence[Function],
        first_at: float,
        nursery: trio.Nursery,
    ) -> None:
        lane, period_s = lanes[place], functions[0].period_s
        for number in count() if self._run.rounds is None else range(self._run.rounds):
            await trio.sleep_until(due_at := first_at + number * period_s)
            for each in lanes:
                each.name_nodes()
            following = lanes[addressed_place(place, number, len(lanes))]
            probes = self._probes(
                functions, lane, {Reach.ALL: lanes, Reach.NEXT: [following], Reach.OWN: [lane]}
            )
            if trio.current_time() > due_at + period_s / 2:
                give_up(probes, AGENT_LATE, Excuse.AGENT_LATE)
            elif self._obstacle is not None:
                obstruct(lane, "prepare the users and channels", probes, self._obstacle)
            else:
                for scene in scenes_of(lane, probes):
                    self._start(scene, nursery)

    def _probes(
        self, functions: Sequence[Function], lane: Lane, seeing: Mapping[Reach, Sequence[Lane]]
    ) -> list[Probe]:
        seq, probes = next(lane.rounds), []
        round_id = heartbeat_id(self._run.epoch, next(iter(lane.users.values())).name, seq)
        for function in functions:
            cast = function.users
            receivers = [other.users[role] for other in seeing[cast.reach] for role in cast.receivers]
            if Trait.EXPECTS_NO_DELIVERY in function.traits:
                receivers.append(lane.users[cast.actor])
            probes.append(Probe(self._reporter, function, round_id, seq, lane.users[cast.actor], receivers))
        return probes

    def _start(self, scene: Scene, nursery: trio.Nursery) -> None:
        async def run() -> None:
            await play(scene)
            self._busy.remove(key)

        key = (scene.lane, name := scene.probes[0].function.name)
        if self._shard.driver.functions[name].needs_listener:
            if isinstance(self._listener, str):
                give_up(scene.probes, self._listener)
                return
            scene.listener = ListenerWitness(self._listener)
        if key in self._busy:
            give_up(scene.probes, "the last probe is still under way")
            return
        self._busy.add(key)
        self._latest |= {(scene.lane, probe.function.name): probe for probe in scene.probes}
        nursery.start_soon(run)
