"""Carries out the requests to a running cluster: status, deploy, rollback, fault, heal, down.

Commands send them over the socket of `control.py`; requests and answers are JSON. The last event of every
answer has the field `ok`. If it is false, `reason` says why. An event with `mistake` means that the request
was invalid and nothing was done.
"""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from dataclasses import dataclass, field
from typing import Any

from cluster.builds import UnknownBuild, build_named
from cluster.deploy import Gate, GateResult, roll
from cluster.faults import ActiveFaults, Fault, FaultFailed, InvalidFault, make_fault
from cluster.gate import GateCommand
from cluster.stack import Region, Stack, last_line

Event = dict[str, Any]


class InvalidRequest(Exception):
    """The request cannot be carried out, and nothing was done."""


@dataclass(slots=True)
class RunningDeploy:
    """A deploy that is in progress in one region, with the means to interrupt it."""

    task: asyncio.Task[None]
    interrupted: asyncio.Event
    is_rolling_back: bool = False
    """Whether the gate refused the build, so that the deploy is rolling it back by itself."""


@dataclass(slots=True)
class RequestHandler:
    """Carries out requests to a running cluster, and keeps track of its deploys and faults."""

    stack: Stack
    stop_requested: asyncio.Event
    faults: ActiveFaults = field(init=False)
    _deploys: dict[str, RunningDeploy] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.faults = ActiveFaults(self.stack)

    async def handle(self, request: Event) -> AsyncIterator[Event]:
        """Carry out one request, and yield an event for each step."""
        try:
            async for event in self._carry_out(request):
                yield event
        except InvalidRequest as error:
            yield {"event": "error", "ok": False, "mistake": True, "reason": str(error)}

    def _carry_out(self, request: Event) -> AsyncIterator[Event]:
        match request["do"]:
            case "status":
                return self._status()
            case "deploy":
                return self._deploy(request)
            case "rollback":
                return self._rollback(request)
            case "fault":
                return self._fault(request)
            case "heal":
                return self._heal(request)
            case "down":
                return self._down()
        raise AssertionError(f"no command sends {request['do']!r}")

    async def _status(self) -> AsyncIterator[Event]:
        yield {"event": "status", "ok": True, **await self.stack.describe(), "faults": self.faults.states()}

    async def _down(self) -> AsyncIterator[Event]:
        self.stop_requested.set()
        yield {"event": "stopping", "ok": True}

    async def _fault(self, request: Event) -> AsyncIterator[Event]:
        try:
            faults = [make_fault(self.stack, request["kind"], target) for target in request["targets"]]
            for fault in faults:
                self.faults.check_not_broken(fault)
        except InvalidFault as refusal:
            raise InvalidRequest(str(refusal)) from None
        for fault in faults:
            try:
                await self.faults.begin(fault, request["for_s"])
            except FaultFailed as error:
                yield {"event": "fault", "ok": False, "reason": str(error)}
                return
            yield _fault_event(fault, fault.state)

    async def _heal(self, request: Event) -> AsyncIterator[Event]:
        """End the faults on the given targets, or all faults if none is given."""
        for target in request["targets"] or list(self.faults.states()):
            fault = self.faults.find(target)
            if fault is None:
                continue
            try:
                await self.faults.heal(fault)
            except FaultFailed as error:
                yield {"event": "fault", "ok": False, "reason": str(error)}
                return
            yield _fault_event(fault, "healed")
        yield {"event": "done", "ok": True}

    # Deploys ------------------------------------------------------------------------------------------------

    async def _deploy(self, request: Event) -> AsyncIterator[Event]:
        build: str = request["build"]
        try:
            build_named(build)
        except UnknownBuild as error:
            raise InvalidRequest(str(error)) from None
        wanted = self._nodes(request)
        for region in wanted:
            if region in self._deploys:
                raise InvalidRequest(
                    f"a deploy is under way in {region}; wait for its end, or stop it with `rollback`"
                )
        builds = {region: dict.fromkeys(nodes, build) for region, nodes in wanted.items()}
        for region, node_builds in builds.items():
            history = self.stack.regions[region].deploy_history
            history.append({**history[-1], **node_builds})
        gate = request.get("gate")
        if gate is None:
            steps = self._roll_in_parallel(builds, request["pause_s"])
        else:
            gate_runner = self._gate(GateCommand(gate, request["cwd"], request["path"]))
            steps = self._roll_in_sequence(builds, request["pause_s"], gate_runner)
        async for event in steps:
            yield event

    async def _rollback(self, request: Event) -> AsyncIterator[Event]:
        """Return to the builds before the last deploy. A deploy in progress is stopped first."""
        regions = [region for region in self._regions(request) if len(region.deploy_history) > 1]
        if not regions:
            raise InvalidRequest("nothing was deployed, so there is nothing to roll back")
        for region in regions:
            if (running := self._deploys.get(region.region)) and running.is_rolling_back:
                raise InvalidRequest(f"{region.region} is already being rolled back")
        for region in regions:
            await self._interrupt(region.region)
            region.deploy_history.pop()
        builds = {region.region: region.deploy_history[-1] for region in regions}
        async for event in self._roll_in_parallel(builds, request["pause_s"], skip_current=True):
            yield event

    def _nodes(self, request: Event) -> dict[str, list[str]]:
        """Return the nodes that a deploy applies to, by region.

        These are the nodes that the request names, or else all nodes of its regions.
        """
        regions = self._regions(request)
        if not request.get("nodes"):
            return {region.region: list(region.nodes) for region in regions}
        known = [node for region in regions for node in region.nodes]
        unknown = [node for node in request["nodes"] if node not in known]
        if unknown:
            raise InvalidRequest(f"no node {', '.join(unknown)}; there are {', '.join(known)}")
        found = {
            region.region: [node for node in region.nodes if node in request["nodes"]] for region in regions
        }
        return {region: nodes for region, nodes in found.items() if nodes}

    def _regions(self, request: Event) -> list[Region]:
        """Return the regions that a request names, or all regions if it names none."""
        names = request["regions"] or list(self.stack.regions)
        unknown = [name for name in names if name not in self.stack.regions]
        if unknown:
            raise InvalidRequest(f"no region {', '.join(unknown)}; there are {', '.join(self.stack.regions)}")
        return [self.stack.regions[name] for name in dict.fromkeys(names)]

    async def _interrupt(self, region: str) -> None:
        """Stop the deploy that is in progress in a region, if there is one, and wait for its end."""
        running = self._deploys.get(region)
        if running is not None:
            running.interrupted.set()
            await running.task

    async def _roll_in_parallel(
        self, builds: dict[str, dict[str, str]], pause_s: float, *, skip_current: bool = False
    ) -> AsyncIterator[Event]:
        """Roll builds out in several regions at the same time.

        The deploy continues if the command that requested it disconnects.
        """
        output = _RollOutput()

        async def run(region: str, interrupted: asyncio.Event) -> None:
            try:
                await output.collect(
                    roll(
                        self.stack.regions[region],
                        builds[region],
                        pause_s,
                        interrupted,
                        skip_current=skip_current,
                    )
                )
            finally:
                del self._deploys[region]

        for region in builds:
            interrupted = asyncio.Event()
            task = asyncio.create_task(output.collect_until_end(run(region, interrupted)))
            self._deploys[region] = RunningDeploy(task, interrupted)
        async for event in output.events(len(builds)):
            yield event
        yield _result(output.event_names)

    async def _roll_in_sequence(
        self, builds: dict[str, dict[str, str]], pause_s: float, gate: Gate
    ) -> AsyncIterator[Event]:
        """Roll builds out in one region after the other, with a gate after each node.

        At most one node at a time therefore runs a build that the gate has not approved there. If the gate
        refuses the build, all nodes return to their previous builds.
        """
        output, interrupted = _RollOutput(), asyncio.Event()

        async def run() -> None:
            try:
                for region, node_builds in builds.items():
                    shard = self.stack.regions[region]
                    await output.collect(roll(shard, node_builds, pause_s, interrupted, gate=gate))
                    if output.event_names[-1] != "deployed":
                        break
                if output.event_names[-1] == "refused":
                    await self._roll_back(list(builds), output)
            finally:
                for region in builds:
                    del self._deploys[region]

        task = asyncio.create_task(output.collect_until_end(run()))
        for region in builds:
            self._deploys[region] = RunningDeploy(task, interrupted)
        async for event in output.events(1):
            yield event
        yield _result(output.event_names)

    async def _roll_back(self, regions: list[str], output: _RollOutput) -> None:
        """Return all nodes of these regions to the builds before the current deploy."""
        for name in regions:
            self._deploys[name].is_rolling_back = True
        for name in regions:
            region = self.stack.regions[name]
            region.deploy_history.pop()
            before = region.deploy_history[-1]
            if any(region.build_of(node) != before[node] for node in region.nodes):
                await output.collect(roll(region, before, 0.0, asyncio.Event(), skip_current=True))

    def _gate(self, command: GateCommand) -> Gate:
        """Return a gate that runs a shell command."""

        async def run(node: str, build: str, before: str, interrupted: asyncio.Event) -> GateResult:
            assert self.stack.state is not None
            output = self.stack.state.stderr(f"gate-{node}")
            variables = {"CLUSTER_NODE": node, "CLUSTER_BUILD": build, "CLUSTER_BEFORE": before}
            code = await command.run(output, variables, interrupted)
            return GateResult(code, last_line(output, preferred=("PROMOTE", "ROLL BACK", "INCONCLUSIVE")))

        return run


class _RollOutput:
    """Collects the events of running deploys, and passes them on to the command that requested them.

    Deploys do not wait for the command, which may have disconnected.
    """

    def __init__(self) -> None:
        self.event_names: list[str] = []
        """The names of all events so far, in order."""
        self._events: asyncio.Queue[Event | None] = asyncio.Queue()

    async def collect(self, steps: AsyncIterator[Event]) -> None:
        """Store every event of one deploy."""
        async for event in steps:
            self.event_names.append(event["event"])
            self._events.put_nowait(event)

    async def collect_until_end(self, rolling: Coroutine[Any, Any, None]) -> None:
        """Run a deploy, and mark its end in the queue of events."""
        try:
            await rolling
        finally:
            self._events.put_nowait(None)

    async def events(self, rolls: int) -> AsyncIterator[Event]:
        """Yield the collected events until `rolls` deploys have ended."""
        while rolls:
            event = await self._events.get()
            if event is None:
                rolls -= 1
            else:
                yield event


def _result(event_names: list[str]) -> Event:
    """Return the last event of an answer, which says how the deploys ended.

    The reasons are listed with the most severe first. A refused build has been rolled back, unless a node
    failed during the rollback.
    """
    unfinished = [end for end in ("failed", "refused", "held", "interrupted") if end in event_names]
    if not unfinished:
        return {"event": "done", "ok": True}
    return {"event": "done", "ok": False, "reason": ", ".join(unfinished), "held": unfinished == ["held"]}


def _fault_event(fault: Fault, state: str) -> Event:
    return {"event": "fault", "ok": True, "fault": fault.kind, "target": fault.target, "state": state}
