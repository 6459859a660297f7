"""Prepares a shard: its driver creates the accounts and channels of the canaries, in one call for all.

One broken node or locked account fails that call, and must not stop the tests of the others. So after a
refusal, `ShardPreparation.run` tries `prepare_through_another_node`, and then `prepare_a_part`.
"""

from collections.abc import Awaitable, Callable, Sequence
from itertools import count
from math import inf

import trio

from canary.backoff import backoff_s
from canary.drivers import AttachError, DriverError, OwnFault, Unauthorized, Unreachable, WrongProtocol
from canary.events import Canary, Operation
from canary.fleet.answers import OWN_MATTERS
from canary.fleet.arguments import Fleet
from canary.fleet.bugs import BugReporter
from canary.fleet.client import BACKOFF_FIRST_S, BACKOFF_MAX_S, Client
from canary.fleet.control import ControlTargets
from canary.supervision import keep_running

Prepare = Callable[[Sequence[Canary]], Awaitable[DriverError | None]]
"""Makes the driver's call for these canaries, and returns its error or None."""

PARTS_EVERY_S = 60.0
"""If a shard refuses to be prepared, the agent searches at this interval for the canaries that it accepts.
Once it has found some, it tries the refused ones again at the same interval."""

ALONE_MAX = 3
"""The most canaries that each function here tries as the first of a call, alone or with the others.

If so many are refused, the secret is probably wrong. Further attempts could get this machine banned.
"""


class ShardPreparation:
    """Prepares the shard of `clients`. The later attempts for refused canaries run in `nursery`."""

    def __init__(
        self,
        fleet: Fleet,
        clients: Sequence[Client],
        control: ControlTargets,
        bugs: BugReporter,
        nursery: trio.Nursery,
    ) -> None:
        self._fleet = fleet
        self._clients = clients
        self._control = control
        self._bugs = bugs
        self._nursery = nursery
        self._shard = clients[0].canary.shard
        self.part = f"preparation of shard {self._shard}"
        """The name under which the supervisor counts its bugs."""

    async def run(self) -> None:
        """Repeat the preparation until it has worked for all canaries, or for some.

        Raises Unauthorized and WrongProtocol. A fleet that is `patient` keeps trying after these too.
        """
        fleet = self._fleet
        canaries = fleet.plan.to_prepare(self._shard)
        is_balanced = canaries[0].is_balanced and fleet.plan.config.shard(self._shard).expects_several_nodes
        # When to search for the canaries that the shard accepts: at the first refusal, or never in a spot
        # check, which ends with the error instead.
        search_at = inf if fleet.is_spot_check else -inf
        for failures in count(1):
            failure = await self._prepare(canaries)
            if failure is None:
                return
            is_refused = isinstance(failure, AttachError) and not isinstance(failure, Unreachable)
            # Behind a load balancer, the refusal may come from one broken node. Others are tried only once.
            may_work_elsewhere = is_refused and failures == 1 and is_balanced
            if may_work_elsewhere and await prepare_through_another_node(self._prepare, canaries):
                return
            if is_refused and trio.current_time() >= search_at:
                if await self._begin_with_a_part(canaries, failure):
                    return
                search_at = trio.current_time() + PARTS_EVERY_S
            if isinstance(failure, Unauthorized | WrongProtocol) and not fleet.patient:
                raise failure from None
            await self._report_failure(failure)
            await trio.sleep(backoff_s(failures, BACKOFF_FIRST_S, BACKOFF_MAX_S, fleet.random))

    async def _prepare(self, canaries: Sequence[Canary]) -> DriverError | None:
        attempt = self._clients[0].attempts.begin(Operation.CONNECT, self._clients[0].canary)
        try:
            with attempt:
                await self._fleet.drivers[self._shard].prepare(canaries)
        except Exception as error:  # noqa: BLE001 - a bug that one shard triggers must not end the monitoring of the others
            failure = self._bugs.driver_error(error, f"the {self.part}")
            if not isinstance(failure, OWN_MATTERS):
                attempt.end(str(failure), node="")  # the driver may have tried several nodes
            return failure
        return None

    async def _begin_with_a_part(self, canaries: Sequence[Canary], refusal: DriverError) -> bool:
        """Return True if the chat accepts some of the canaries. A task then keeps trying the others."""
        accepted = await prepare_a_part(self._prepare, canaries)
        if not accepted:
            return False
        self._fleet.say(f"canary: a part of shard {self._shard} fails, and the rest is tested: {refusal}")
        self._nursery.start_soon(keep_running, self.part, self._prepare_the_rest, canaries, accepted)
        return True

    async def _prepare_the_rest(self, canaries: Sequence[Canary], accepted: Sequence[Canary]) -> None:
        refused = [canary for canary in canaries if canary not in accepted]
        # The refused canaries try to connect meanwhile, and fail as they would in a running agent.
        while refused and await self._prepare([*accepted, *refused]) is not None:  # noqa: ASYNC110 - only a new attempt shows a change of the chat
            await trio.sleep(PARTS_EVERY_S)

    async def _report_failure(self, failure: DriverError) -> None:
        """Report the canaries as detached, so that the judge counts the failure."""
        if isinstance(failure, OwnFault):
            await self._control.admit(failure)
        for client in self._clients:
            if client.is_serving:
                await client.report_detached(failure)


async def prepare_through_another_node(prepare: Prepare, canaries: Sequence[Canary]) -> bool:
    """Repeat a refused preparation behind a load balancer, and return True if that works.

    Each attempt begins with another canary, because a driver pauses the account that a node has refused.
    """
    members = [canary for canary in canaries if canary.member]
    from_the_second = members[1:] + members[:1]
    for first in from_the_second[:ALONE_MAX]:
        others = [canary for canary in canaries if canary is not first]
        if await prepare([first, *others]) is None:
            return True
    return False


async def prepare_a_part(prepare: Prepare, canaries: Sequence[Canary]) -> list[Canary]:
    """Prepare as many of these canaries as the chat accepts, and return them.

    A driver prepares through the address of the first canary, so the result begins with one that was accepted
    alone.
    """
    first = await _find_accepted(prepare, canaries)
    if first is None:
        return []
    accepted = [first]
    for canary in canaries:
        if canary is not first and await prepare([first, canary]) is None:
            accepted.append(canary)
    if await prepare(accepted) is not None:
        # The chat accepts them in pairs but not together, for example because of their load. So the cause
        # is not a single address or account that could be left out.
        return []
    return accepted


async def _find_accepted(prepare: Prepare, canaries: Sequence[Canary]) -> Canary | None:
    """Return a member that the chat accepts alone, or None. Different addresses are tried first."""
    # The call for all has probably failed at the first address, so the addresses are tried in reverse order.
    # Each is tried with its first canary, and the other canaries follow.
    members = [canary for canary in reversed(canaries) if canary.member]
    one_at_each_address = {canary.url: canary for canary in members}.values()
    in_order = list(dict.fromkeys([*one_at_each_address, *members]))
    for canary in in_order[:ALONE_MAX]:
        if await prepare([canary]) is None:
            return canary
    return None
