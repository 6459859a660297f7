"""Faults that are applied to a cluster from outside, such as killed processes and cut links.

A process can be killed, stopped or slowed, a nats-server killed, and a link stalled or cut. A fault has a
kind and a target, and each target can have one fault at a time. A fault lasts until it is healed, until its
time limit, or until the cluster stops. The delivery log (`cluster.jsonl`) has a line before a fault begins
and one after it was healed, so a fault has no effect outside the time between them. A deploy also heals the
nodes that it restarts.
"""

import asyncio
import signal
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import ClassVar

from cluster.addresses import NodeAddress
from cluster.children import ChildProcess
from cluster.deliveries import DeliveryLog
from cluster.deploy import NotHealthy
from cluster.stack import Region, Stack, StackError

# A slow node runs for one eleventh of the time. No real load makes a node as slow, but it still passes every
# health check that waits for two seconds.
SLOW_STOPPED_S = 1.0
SLOW_RUNNING_S = 0.1


class InvalidFault(Exception):
    """The fault is impossible, and nothing was changed. The message gives the reason."""


class FaultFailed(Exception):
    """A fault could not be applied or healed. The message gives the reason."""


class Fault(ABC):
    """A fault of one kind on one target.

    The first line of a subclass's docstring is its text in `python -m cluster fault --help`. Creating a fault
    raises InvalidFault if the target does not exist.
    """

    kind: ClassVar[str]
    targets: ClassVar[str]
    """The kind of target: NODE, REGION or LINK."""
    state: ClassVar[str]
    """How `status` describes the target while the fault lasts."""

    def __init__(self, stack: Stack, target: str) -> None:
        self.stack = stack
        self.target = target

    async def affected(self) -> Sequence[str]:
        """Return the names of the affected nodes, or of the link. Called once, before `begin`."""
        return [self.target]

    @abstractmethod
    async def begin(self) -> None:
        """Apply the fault. Raises FaultFailed."""

    @abstractmethod
    async def heal(self) -> None:
        """End the fault, even if the target has been restarted meanwhile. Raises FaultFailed."""


# Nodes ------------------------------------------------------------------------------------------------------


class NodeFault(Fault):
    """A fault of the process of one chat node. The node's nats-server is not affected."""

    targets = "NODE"

    def __init__(self, stack: Stack, target: str) -> None:
        super().__init__(stack, target)
        self.region = _region_of(stack, target)

    def child(self) -> ChildProcess:
        """Return the process of the node."""
        child = self.region.running[self.target].child
        assert child is not None, "a cluster that takes orders has started every node"
        return child


class KillNode(NodeFault):
    """Kill the node's process without a drain. Healing starts the node again with the same build."""

    kind = "kill"
    state = "killed"

    async def begin(self) -> None:
        await self.region.kill(self.target)

    async def heal(self) -> None:
        if self.child().is_running:
            return
        try:
            await self.region.start(self.target, self.region.build_of(self.target))
        except NotHealthy as error:
            raise FaultFailed(str(error)) from None


class PauseNode(NodeFault):
    """Stop the node's process with SIGSTOP. Its connections stay open, but it does not answer."""

    kind = "pause"
    state = "paused"

    async def begin(self) -> None:
        self.paused = self.child()
        self.paused.send_signal(signal.SIGSTOP)

    async def heal(self) -> None:
        self.paused.send_signal(signal.SIGCONT)


class SlowNode(NodeFault):
    """Slow the node down. Its process runs for only 0.1 s of each 1.1 s, so it is up to a second late."""

    kind = "slow"
    state = "slow"

    async def begin(self) -> None:
        self.slowed = self.child()
        self.slowing = asyncio.create_task(self._slow())

    async def _slow(self) -> None:
        while True:
            self.slowed.send_signal(signal.SIGSTOP)
            await asyncio.sleep(SLOW_STOPPED_S)
            self.slowed.send_signal(signal.SIGCONT)
            await asyncio.sleep(SLOW_RUNNING_S)

    async def heal(self) -> None:
        self.slowing.cancel()
        self.slowed.send_signal(signal.SIGCONT)


# Stores -----------------------------------------------------------------------------------------------------


class StoreFault(Fault):
    """A fault that kills some of a region's nats-servers. Healing starts them again."""

    targets = "REGION"
    state = "without some nats-servers"

    def __init__(self, stack: Stack, target: str) -> None:
        super().__init__(stack, target)
        if target not in stack.regions:
            raise InvalidFault(f"no region {target}; there are {', '.join(stack.regions)}")
        self.servers = stack.layout.shard(target)
        self.affected_servers: Sequence[NodeAddress] = ()
        if len(self.servers) < 3:
            raise InvalidFault(f"{target} has no replicas; this fault needs at least three nodes per region")

    async def affected(self) -> Sequence[str]:
        self.affected_servers = await self.choose()
        return [server.name for server in self.affected_servers]

    @abstractmethod
    async def choose(self) -> Sequence[NodeAddress]:
        """Return the nats-servers to kill."""

    async def begin(self) -> None:
        await asyncio.gather(*(self.stack.kill_server(server) for server in self.affected_servers))

    async def heal(self) -> None:
        for server in self.affected_servers:
            await self.stack.start_server(server)
        try:
            await asyncio.gather(*(self.stack.await_server(server) for server in self.affected_servers))
        except StackError as error:
            raise FaultFailed(str(error)) from None


class KillLeader(StoreFault):
    """Kill the nats-server that leads the region's Raft group. The others elect a new leader."""

    kind = "leader"
    state = "without its leader"

    async def choose(self) -> Sequence[NodeAddress]:
        # nats-py takes a fifth of a second to import, and no other request to a running cluster needs it.
        from cluster.store import StoreError, leader

        try:
            name = await leader([server.nats_url for server in self.servers])
        except (StoreError, TimeoutError, OSError) as error:
            raise FaultFailed(f"{self.target} did not report its leader: {type(error).__name__}") from None
        found = [server for server in self.servers if server.name == name]
        if not found:
            raise FaultFailed(f"{self.target} has no leader at the moment; try again")
        return found


class KillMajority(StoreFault):
    """Kill all nats-servers of the region except the first. Without a majority, nothing can be stored."""

    kind = "quorum"
    state = "without a quorum"

    async def choose(self) -> Sequence[NodeAddress]:
        return self.servers[1:]


# Links ------------------------------------------------------------------------------------------------------


class LinkFault(Fault):
    """A fault of the link from the clients of one region to the nodes of another.

    The opposite direction is a separate link.
    """

    targets = "LINK"

    def __init__(self, stack: Stack, target: str) -> None:
        super().__init__(stack, target)
        client_region, _, node_region = target.partition("->")
        try:
            self.link = stack.wan.link(client_region, node_region)
        except KeyError:
            links = ", ".join(stack.wan.states()) or "none, there is one region only"
            raise InvalidFault(f"no link {target}; there are: {links}") from None

    async def heal(self) -> None:
        await self.link.heal()


class StallLink(LinkFault):
    """Hold back every byte on the link, both ways, with its connections open.

    Healing delivers them in order.
    """

    kind = "stall"
    state = "stalled"

    async def begin(self) -> None:
        self.link.stall()


class CutLink(LinkFault):
    """Reset the connections on the link, and refuse new ones."""

    kind = "cut"
    state = "cut"

    async def begin(self) -> None:
        await self.link.cut()


FAULTS: dict[str, type[Fault]] = {
    fault.kind: fault
    for fault in (KillNode, PauseNode, SlowNode, KillLeader, KillMajority, StallLink, CutLink)
}


def make_fault(stack: Stack, kind: str, target: str) -> Fault:
    """Return the fault of this kind on this target. Raises InvalidFault if the target does not exist."""
    return FAULTS[kind](stack, target)


class ActiveFaults:
    """The faults that are currently applied to a cluster, at most one per target."""

    def __init__(self, stack: Stack) -> None:
        self._stack = stack
        self._on: dict[str, Fault] = {}
        self._timers: dict[str, asyncio.Task[None]] = {}
        self._log: DeliveryLog | None = None

    def states(self) -> dict[str, str]:
        """Return the state of each target that has a fault, such as {"us-east-2": "paused"}."""
        return {target: fault.state for target, fault in self._on.items()}

    def find(self, target: str) -> Fault | None:
        """Return the fault on a target, or None."""
        return self._on.get(target)

    def check_not_broken(self, fault: Fault) -> None:
        """Raise InvalidFault if the target of this fault already has one."""
        if fault.target in self._on:
            state = self._on[fault.target].state
            raise InvalidFault(
                f"{fault.target} is already {state}; heal it with `python -m cluster fault heal "
                f"{fault.target}`"
            )

    async def begin(self, fault: Fault, for_s: float | None) -> None:
        """Apply a fault, and heal it after `for_s` seconds unless that is None. Raises FaultFailed."""
        self._on[fault.target] = fault
        try:
            affected = await fault.affected()
        except FaultFailed:
            del self._on[fault.target]
            raise
        self._note("fault", fault, affected)
        await fault.begin()
        if for_s is not None:
            self._timers[fault.target] = asyncio.create_task(self._heal_after(for_s, fault))

    async def heal(self, fault: Fault) -> None:
        """Heal a fault. Raises FaultFailed if that fails; it can then be tried again."""
        timer = self._timers.pop(fault.target, None)
        if timer is not None and timer is not asyncio.current_task():
            timer.cancel()
        await fault.heal()
        self._note("heal", fault, ())
        del self._on[fault.target]

    async def close(self) -> None:
        """End all faults because the cluster stops.

        Stopped processes are continued, because they must run to shut down. Killed ones are not started
        again.
        """
        for timer in self._timers.values():
            timer.cancel()
        for fault in self._on.values():
            if isinstance(fault, PauseNode | SlowNode):
                await fault.heal()
            self._note("heal", fault, ())
        if self._log is not None:
            self._log.close()

    async def _heal_after(self, for_s: float, fault: Fault) -> None:
        await asyncio.sleep(for_s)
        # If healing fails, the fault stays listed in `status`, and the operator can heal it with a command.
        with suppress(FaultFailed):
            await self.heal(fault)

    def _note(self, what: str, fault: Fault, affected: Sequence[str]) -> None:
        if self._log is None:
            self._log = DeliveryLog(self._stack.log, "cluster", "")
        self._log.write(what, fault=fault.kind, target=fault.target, hit=",".join(affected))


def _region_of(stack: Stack, node: str) -> Region:
    for region in stack.regions.values():
        if node in region.running:
            return region
    nodes = [node.name for node in stack.layout.nodes()]
    raise InvalidFault(f"no node {node}; there are {', '.join(nodes)}")
