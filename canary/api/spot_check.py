"""Plans and runs a spot check.

`canary.api.check` and the commands `check` and `init` use it; `gate` uses some of its functions.
"""

import errno
from collections.abc import AsyncIterable, Callable, Sequence
from dataclasses import dataclass, field, replace
from math import ceil
from pathlib import Path
from random import Random

import trio

from canary.agent import Agent, View, run_agent, wall_offset_s
from canary.config import Config, listen_address
from canary.errors import UserError
from canary.events import CanaryName, Detached, Event, Probed
from canary.http.server import listening_socket
from canary.journal import JournalError
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck import Health, judge_spot_check, locate_losses
from canary.judge.spotcheck.latency import LatencyLimit
from canary.outputs.console.follow_up import FollowUp
from canary.outputs.console.functions import function_text, having
from canary.outputs.console.summary import Summary, forbidden_text, summarise
from canary.plan import Plan, make_plan, shape_of, spot_check
from canary.probe_plan import ProbeGroup

CHECK_BEATS = 2
"""Heartbeats of each sender in a spot check.

Two, because the first may be slow only because a cache is cold.
"""

CHANNELS_S = 12.0
"""The longest time that a check spends on reaching all channels of a shard."""

REPEATS_MAX = 8
"""How often a check begins again because of a rollout. Each time, another node has been replaced."""


class ReadForbidden(UserError):
    """Raised when the chat does not permit the canaries to read its history or replay.

    The text names the remedy.
    """

    exit_code = 2


class FunctionSwitchedOff(UserError):
    """Raised when the chat has switched off a function that the configuration lists.

    The text names the remedy.
    """

    exit_code = 2


def beats_for(plan: Plan, limits: Sequence[LatencyLimit]) -> int:
    """Return how many heartbeats each sender must send.

    They suffice to judge `limits`, and to reach all channels as far as `CHANNELS_S` allows.
    """
    route_counts = [count for load in plan.loads if (count := len(plan.routes_of(load.shard)))]
    # The first heartbeat of each sender does not count.
    for_limits = [1 + ceil(limit.deliveries_min / count) for limit in limits for count in route_counts]
    for_channels = [_beats_for_channels(plan, load.shard) for load in plan.loads]
    return max([CHECK_BEATS, *for_limits, *for_channels])


def _beats_for_channels(plan: Plan, shard: str) -> int:
    channels = plan.config.shard(shard).channels
    senders = [canary.name for canary in plan.canaries if canary.shard == shard and canary.sends]
    if len(channels) <= 2:
        return 0
    unreached = set(channels)
    beats = 0
    while unreached and (beats + 1) * plan.config.heartbeat.of(shard).period_s <= CHANNELS_S:
        unreached -= {shape_of(sender, beats, channels).channel for sender in senders}
        beats += 1
    return beats


def plan_check(
    config: Config, regions: tuple[str, ...], shards: tuple[str, ...], only: tuple[str, ...]
) -> Plan:
    """Return the plan that checks these shards from these regions, and probes the functions in `only`.

    Empty means all. Raises ConfigError if the configuration lacks one of the names.
    """
    plan = make_plan(spot_check(config, regions, shards, only), Random(), regions)
    return plan if only else without_used_listener(plan)


def without_used_listener(plan: Plan) -> Plan:
    """Return the plan of a spot check or gate.

    It leaves out push and webhooks if their address `[probes] listen` is in use.
    A running agent has the address then, and probes them. They are marked as not quick, so that the result
    names them as not checked.
    """

    def needs_listener(group: ProbeGroup) -> bool:
        return plan.config.shard(group.shard).driver.functions[group.function.name].needs_listener

    if not any(map(needs_listener, plan.probes)) or not _is_in_use(plan.config.probes.listen):
        return plan
    groups = []
    for group in plan.probes:
        if needs_listener(group):
            group = replace(group, function=replace(group.function, quick=False))
        groups.append(group)
    return replace(plan, probes=tuple(groups))


def _is_in_use(address: str) -> bool:
    try:
        listening_socket(*listen_address(address)).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def require_new(path: Path, command: str) -> Path:
    """Return `path`.

    Raise JournalError if it exists, because the run could resolve the open incident of an agent.
    """
    if path.exists():
        raise JournalError(f"{path} exists already; a {command} needs a journal of its own: name a new file")
    return path


@dataclass(frozen=True, slots=True)
class SpotCheck:
    """The settings of a spot check. For each check, call `send` and then `summary`."""

    plan: Plan
    again: str
    """The command that repeats the check."""
    beats: int = CHECK_BEATS
    """The number of heartbeats that each sender sends."""
    limits: Sequence[LatencyLimit] = ()
    _probed: list[Probed] = field(default_factory=list, init=False, compare=False)
    """The results of the probes of the last check."""
    _repeated: list[Probed] = field(default_factory=list, init=False, compare=False)
    """Those among them that an earlier check has made."""

    async def send(
        self,
        events: list[Event],
        journal: Path | None,
        say: Callable[[str], None],
        views: Sequence[View] = (),
    ) -> dict[CanaryName, str]:
        """Send the heartbeats, and return the canaries that have no session at the end, each with the reason.

        All events are put into `events`, so the caller has them also if it cancels the call. `say` gets the
        agent's own problems.

        Each quick function is probed once through each node. A further call within its period repeats the
        last result instead, to keep the limits of the chat. If a rollout of pods has disturbed the check, it
        begins again, with new heartbeats and `events`.
        """
        quick = [group for group in self.plan.probes if group.function.quick]
        recent = [self._recent(group) for group in quick]
        due = tuple(group for group, results in zip(quick, recent, strict=True) if not results)
        self._repeated[:] = [probed for results in recent for probed in results]

        async def collect(channel: AsyncIterable[Event]) -> None:
            async for event in channel:
                events.append(event)

        for repeats in range(REPEATS_MAX + 1):
            events[:] = self._repeated
            agent = Agent(
                replace(self.plan, probes=due, probe_rounds=1),
                Random(),
                wall_offset_s(),
                say=say,
                journal=journal,
                traces=False,  # only where something failed, and then when the answer is known
                views=[collect, *views],
                beats=self.beats,
            )
            troubles = await run_agent(agent)
            if repeats == REPEATS_MAX or not await self._was_disturbed(events, troubles, agent):
                break
            say("canary: nodes were replaced during the check, so it begins again")
        self._probed[:] = [event for event in events if isinstance(event, Probed)]
        return troubles

    async def _was_disturbed(
        self, events: list[Event], troubles: dict[CanaryName, str], agent: Agent
    ) -> bool:
        result = judge_spot_check(events, troubles, self.limits, self.plan.probes)
        return result.may_be_from_a_stop and await agent.rollout.has_disturbed(
            has_failed=result.health is Health.FAILING,
            has_lost_session=any(isinstance(event, Detached) for event in events),
            say=agent.say,
        )

    def _recent(self, group: ProbeGroup) -> list[Probed]:
        # Returns the last round of the group, unless the next is due or nothing of it was tried.
        key = (group.shard, group.function.name)
        results = [probed for probed in self._probed if (probed.shard, probed.function) == key]
        since_at = trio.current_time() - group.function.period_s
        is_recent = any(probed.due_at > since_at and probed.steps for probed in results)
        return results if is_recent else []

    def summary(
        self,
        events: Sequence[Event],
        troubles: dict[CanaryName, str] | None,
        journal: Path | None,
        view: str | None = None,
    ) -> Summary:
        """Return the result of the events of `send`. `troubles` is its result, or None if it was cancelled.

        The next step names a trace by the URL template `view`, or else in `journal`. If nothing has failed,
        raises ReadForbidden if the chat has never permitted a read, and FunctionSwitchedOff if it has
        switched off a function.
        """
        result = judge_spot_check(events, troubles, self.limits, self.plan.probes)
        if result.forbidden and result.health is not Health.FAILING:
            raise ReadForbidden(forbidden_text(result.forbidden[0]))
        if (off := having(result.functions, FunctionState.OFF)) and result.health is not Health.FAILING:
            raise FunctionSwitchedOff("\n".join(map(function_text, off)))
        follow_up = FollowUp(
            view=view,
            journal=str(journal) if journal else None,
            addresses={canary.name: canary.url for canary in (*self.plan.canaries, *self.plan.reserve)},
            again=self.again,
            canaries=self.plan.canaries,
            shards=[self.plan.config.shard(load.shard) for load in self.plan.loads],
            heartbeats_min=beats_for(self.plan, self.limits),
            expected=len(self.plan.routes) * self.beats,
            probes=self.plan.probes,
            untraced={probed.id for probed in self._repeated},
            tolerated_latency_s=self.plan.config.detection.tolerated_latency_s,
        )
        scope = locate_losses(events, self.plan.config.detection.tolerated_loss)
        return summarise(events, troubles, scope, follow_up, self.limits)
