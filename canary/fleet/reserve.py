"""The canaries that occupy the further nodes of a shard with one `url`.

The *members* of a region are its canaries that are in the channels. The *planned* ones always run. A reserve
canary has no account and no session until a node needs it. `placement` decides that behind a load balancer,
and `nodes` for pods. They move it through these states:

    idle --enlist--> connecting --session accepted--> serving --withdraw or dismiss--> idle

While it serves, it is a member like any other. A failed or declined attempt leads back to idle.

The names of the serving canaries are stored. If the agent restarts during a failure, these canaries are
recalled: they are enlisted first, even if no node is vacant, because the failure may have shown on them.

The reserve adds no heartbeats. The planned senders keep their schedule, and all members of the region send
what is due in rotation. So a heartbeat's id names a planned sender, and `Heartbeat.sender` the canary that
has sent it. Other agents see only the planned senders, whose node changes.
"""

from collections.abc import Callable, Sequence
from math import inf
from random import Random
from typing import cast

import trio
from msgspec.structs import replace

from canary.drivers import DirectSession, DriverError, FurtherUsers, NodeLeft, Unauthorized
from canary.events import UNKNOWN, Canary, Tried, Withdrawn
from canary.events.fleet_memory import FleetMemory
from canary.fleet.client import Client
from canary.fleet.sender import Sender
from canary.judge.roster import stretch_of
from canary.plan import Plan

FIRST_PAUSE_S, PAUSE_MAX_S = 1.0, 10.0
"""The pause after a failed attempt to enlist a canary. It begins short, because a node may be restarting."""

REFUSED_PAUSE_S = 900.0
"""The pause after the refusal of an account."""

SWAP_CHANCE = 0.1
"""The chance that the second canary of the rotation sends before the first. Channel and size vary in
a fixed cycle, so with a fixed rotation a node could always get the same ones."""


class ReserveClient(Client):
    """A canary of the reserve. It is idle, connects after `enlist`, and serves once a session is accepted.

    Until it serves, its failures do not count against the chat: its account may not be permitted.
    """

    reserve: Reserve
    _has_account = False

    @property
    def is_idle(self) -> bool:
        """Whether it has been started, and neither has a session nor opens one."""
        is_busy = self.is_serving or self.is_connecting or self.is_closing
        is_started = self._nursery is not None
        return is_started and not is_busy

    def enlist(self, permits: Callable[[float], bool] = lambda _: True) -> bool:
        """Begin one attempt to open a session, and return True. The canary must be idle.

        Returns False before its start, or if `permits` returns False for the present time.
        """
        if self._nursery is None or not permits(trio.current_time()):
            return False
        self._renewal.stay_prepared()
        self._receiver.expects_from = trio.current_time()
        self._start_session_task(self._nursery)
        return True

    async def withdraw(self) -> None:
        """End its service, unless it has two sessions. Its session closes after the heartbeats under way."""
        if self._current and self._nursery and self.attached and not self.has_two_sessions:
            self._phase_out(self._current, self._nursery)
            await self._end_service(is_closed=False)

    async def dismiss(self) -> None:
        """End its service, and close its session at once. That voids its heartbeats under way."""
        if not self.is_serving:
            return
        if self._current is not None:
            self._current.release()
        await self._end_service(is_closed=True)

    async def _end_service(self, is_closed: bool) -> None:
        """Report `Withdrawn`. `is_closed` is False if its session still receives the heartbeats under way."""
        self._current = None
        self.trouble = None
        self.is_serving = False
        self.reserve.note_withdrawn(self)
        await self._tell(Withdrawn(self.canary.name, trio.current_time(), is_closed))

    async def report_detached(self, ending: DriverError, attempt: Tried | None = None) -> None:
        """As in `Client`. Before the canary serves, a failure only pauses the growth of the reserve.

        `attempt` is the failed attempt to connect. `placement` gets it. The judge gets it only if a named
        node has refused the account, and then only as data for an alert (`is_for_alert`), which raises no
        alarm.
        """
        if self.is_serving:
            await super().report_detached(ending, attempt)
            return
        self.reserve.note_failure(ending)
        if attempt and attempt.node != UNKNOWN and isinstance(ending, Unauthorized):
            # The refusal is excused, because its account may not exist. The attempts of the other canaries
            # show whether the node is at fault.
            await self._tell(replace(attempt, excused=True, is_for_alert=True))
        elif attempt:
            self._tell_placer(attempt)

    async def _add_account(self) -> None:
        if not self._has_account:
            await cast(FurtherUsers, self.driver).add_users([self.canary], self.reserve.creator)
            self._has_account = True

    async def _run_session(self, nursery: trio.Nursery, is_test: bool) -> float:
        """As `Client._run_session`, but add the account first. Returns inf if no session was accepted."""
        try:
            await self._add_account()
        except* Exception as errors:  # noqa: BLE001 - a bug in a driver must not end the agent
            self.reserve.note_failure(self._bugs.driver_error(errors, f"adding canary {self.canary.name}"))
            self.is_connecting = False
        if not self._has_account:
            return inf
        opened_at = await super()._run_session(nursery, is_test)
        if self.is_idle:
            await cast(FurtherUsers, self.driver).close_user(self.canary)
        return opened_at

    def _accept_user(self, user: Canary) -> None:
        super()._accept_user(user)
        self.is_serving = True

    async def _report_attached(self, session: DirectSession, began_at: float, is_renewal: bool) -> None:
        await super()._report_attached(session, began_at, is_renewal)
        self.reserve.note_serving(self)  # only now the judge has its routes


class Reserve:
    """The reserve of one shard. Implements `canary.fleet.sender.Rota`.

    Args:
        members: all members of its region, the planned ones too.
        is_in_doubt: returns whether a shard is suspect or has an open incident.
        by_build: the builds alternate in sending, because a gate waits for the one with the fewest messages.
    """

    def __init__(
        self,
        plan: Plan,
        members: Sequence[Client],
        memory: FleetMemory,
        is_in_doubt: Callable[[str], bool],
        say: Callable[[str], None],
        by_build: bool = False,
    ) -> None:
        self.clients = [client for client in members if isinstance(client, ReserveClient)]
        self.shard = members[0].canary.shard
        self.creator = plan.to_prepare(self.shard)[0]
        """The canary through which the driver adds the accounts."""
        self._is_in_doubt = is_in_doubt
        self._say = say
        self._by_build = by_build
        self._stored_names = memory.reserves
        """The names of the reserve canaries that serve, or did when the last run ended. The set is part of
        `memory`, so it must be changed in place."""
        # Without an open failure, no canary of the last run needs to be recalled.
        if self.may_shrink:
            self.recall_none()
        self._rotation = [client for client in members if client.is_serving]
        """The members in service. The first sends next."""
        self.planned = tuple(self._rotation)
        """The members that are not of the reserve."""
        self.is_held = False
        """True while no canary may be enlisted, because the last one has failed its trial."""
        self._random = Random(plan.phase_s.get(members[0].canary.name, 0.0))
        self._paused_until = -inf
        self._pause_s = FIRST_PAUSE_S
        self._has_warned = False
        for client in self.clients:
            client.reserve = self
        for member in self._rotation:
            if member.canary.sends:
                member.sender.rota = self

    @property
    def can_grow(self) -> bool:
        """Whether a further canary may be enlisted now.

        The reserve is never used on a chat that serves only a user's newest session.
        """
        is_paused = self.is_held or trio.current_time() < self._paused_until
        if is_paused or self.clients[0].must_use_newest_session:
            return False
        return self.serving < len(self.clients)

    @property
    def serving(self) -> int:
        """The number of reserve canaries in service."""
        return len(self._rotation) - len(self.planned)

    @property
    def idle(self) -> list[ReserveClient]:
        """The canaries that may be enlisted now."""
        if not self.can_grow:
            return []
        return [client for client in self.clients if client.is_idle]

    @property
    def connected(self) -> list[Client]:
        """The members that have a session."""
        return [client for client in self._rotation if client.attached]

    @property
    def members(self) -> Sequence[Client]:
        """The members in service."""
        return self._rotation

    def pause_until(self, at: float) -> None:
        """Enlist no canary before this time."""
        self._paused_until = max(self._paused_until, at)

    @property
    def may_shrink(self) -> bool:
        """Whether canaries may be withdrawn. False while the shard is suspect or has an open incident.

        Only the routes on which a failure has shown can prove its end, so their canaries must stay.
        """
        return not self._is_in_doubt(self.shard)

    @property
    def stretch(self) -> float:
        """The periods between two heartbeats through one node.

        For example, 3 planned members and 3 of the reserve share 3 heartbeats a period, so the result is 2.
        """
        return stretch_of(client.canary for client in self._rotation)

    def next_idle(self) -> ReserveClient | None:
        """Return the canary to enlist next. A recalled one comes first."""
        return max(self.idle, key=self.is_recalled, default=None)

    def is_recalled(self, client: Client) -> bool:
        """Return True if a failure may have shown on this canary, so that it is needed on any node."""
        return client.canary.name in self._stored_names and not self.may_shrink

    def recall_none(self) -> None:
        """Forget which canaries served in an earlier run."""
        self._stored_names -= {client.canary.name for client in self.clients if not client.is_serving}

    def next_sender(self) -> Sender | None:
        """Return the next sender of the rotation, or None while no reserve canary serves."""
        if not self.serving:
            return None
        ready = self.connected
        if not ready:
            return None
        # Prefer another build than that of the last sender, which is at the end of the rotation.
        if self._by_build:
            last_build = self._rotation[-1].build
            on_other_builds = [client for client in ready if client.build != last_build]
            if on_other_builds:
                ready = on_other_builds
        swaps = len(ready) > 1 and self._random.random() < SWAP_CHANCE
        client = ready[1] if swaps else ready[0]
        self._rotation.remove(client)
        self._rotation.append(client)
        return client.sender

    def note_serving(self, client: ReserveClient) -> None:
        self._stored_names.add(client.canary.name)
        if client not in self._rotation:
            self._rotation.insert(0, client)  # it sends next, so its node is tested soon
            self._pause_s = FIRST_PAUSE_S

    def note_withdrawn(self, client: ReserveClient) -> None:
        self._stored_names.discard(client.canary.name)
        self._rotation.remove(client)

    def note_failure(self, failure: DriverError) -> None:
        if isinstance(failure, NodeLeft):  # the next attempt is at another node
            return
        is_refused = isinstance(failure, Unauthorized)
        pause_s = REFUSED_PAUSE_S if is_refused else self._pause_s
        self.pause_until(trio.current_time() + pause_s)
        self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)
        if is_refused and not self._has_warned:
            self._has_warned = True
            self._say(
                f"canary: {self.shard} refuses a test client for a further node, "
                f"so the others visit the nodes in turn: {failure}"
            )


def members_beside_reserve(clients: Sequence[Client]) -> dict[str, list[Client]]:
    """Return, for each shard with a reserve, the members on the nodes in the region of that reserve."""
    regions = {client.canary.shard: client.canary.region for client in clients if client.canary.is_reserve}
    members: dict[str, list[Client]] = {shard: [] for shard in regions}
    for client in clients:
        canary = client.canary
        if canary.member and not canary.is_at_way_in and regions.get(canary.shard) == canary.region:
            members[canary.shard].append(client)
    return members
