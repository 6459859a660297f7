"""Runs one spot check for `canary check`: sends the heartbeats and probes, and returns the result with links to the traces of failures."""

from collections.abc import AsyncIterable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random

import trio

from canary.agent import Agent, View, run_agent, wall_offset_s
from canary.cli.actions.journal_file import CommandJournal
from canary.cli.console import say
from canary.cli.signals import run_until_signal
from canary.errors import UserError
from canary.events import CanaryName, Event, Probed
from canary.journal import follow
from canary.judge.spotcheck import Health, judge_spot_check, locate_losses
from canary.judge.spotcheck.functions import FunctionState
from canary.judge.spotcheck.latency import LatencyLimit
from canary.outputs.console.functions import function_text, having
from canary.outputs.console.summary import FollowUp, Summary, forbidden_text, summarise
from canary.outputs.traces.collected import collected_round_url, collected_url
from canary.outputs.traces.process import DRAIN_S, TraceExport, export_rest
from canary.plan import Plan, shape_of
from canary.probe_plan import ProbeGroup

CHECK_BEATS = 2
"""Heartbeats of each sender in a spot check. Two, because the first may be slow only for want of a warm cache."""

CHANNELS_S = 12.0
"""The longest time that a check spends on reaching all channels of a shard."""


class ReadForbidden(UserError):
    """Raised when the chat does not permit the canaries to read its history or replay. The text names the remedy."""

    exit_code = 2


class FunctionSwitchedOff(UserError):
    """Raised when the chat has switched off a function that the configuration lists. The text names the remedy."""

    exit_code = 2


def beats_for(plan: Plan, limits: Sequence[LatencyLimit]) -> int:
    """Return how many heartbeats each sender must send, to judge `limits`, and to reach all channels as far as `CHANNELS_S` allows."""
    routes = [count for load in plan.loads if (count := len(plan.routes_of(load.shard)))]
    # The first heartbeat of each sender does not count.
    needed = [1 - (-limit.deliveries_min // count) for limit in limits for count in routes]
    return max([CHECK_BEATS, *needed, *(_beats_for_channels(plan, load.shard) for load in plan.loads)])


def _beats_for_channels(plan: Plan, shard: str) -> int:
    channels = plan.config.shard(shard).channels
    senders = [canary.name for canary in plan.canaries if canary.shard == shard and canary.sends]
    unreached, beats = set(channels) if len(channels) > 2 else set(), 0
    while unreached and (beats + 1) * plan.config.heartbeat.period_s <= CHANNELS_S:
        unreached -= {shape_of(sender, beats, channels).channel for sender in senders}
        beats += 1
    return beats


@dataclass(frozen=True, slots=True)
class SpotCheck:
    """The settings of a spot check. Call `run` for each check."""

    plan: Plan
    again: str
    """The command that repeats the check."""
    beats: int = CHECK_BEATS
    """The number of heartbeats that each sender sends."""
    limits: Sequence[LatencyLimit] = ()
    export_s: float = DRAIN_S
    """How long the export of traces may take after the check."""
    _probed: list[Probed] = field(default_factory=list, init=False, compare=False)
    """The results of the probes of the last check."""
    _repeated: list[Probed] = field(default_factory=list, init=False, compare=False)
    """Those among them that an earlier check has made."""

    async def run(self, journal: CommandJournal, views: Sequence[View] = ()) -> tuple[Summary, float]:
        """Run the check, and return its summary and its duration in seconds.

        After Ctrl-C or SIGTERM, the summary contains the results up to then. `views` get all events while the check runs.
        """
        began_at = trio.current_time()
        events: list[Event] = []
        said: list[str] = []
        troubles: dict[CanaryName, str] | None = None
        with suppress(KeyboardInterrupt):
            troubles = await run_until_signal(partial(self.send, events, journal.path, said.append, views))
        summary = self.summary(events, troubles, journal.path)
        if summary.examples and await self._has_exported(journal, summary, said):
            kept = journal.path if journal.is_kept else None
            summary = self.summary(events, troubles, kept, self.plan.config.traces.view)
        return summary, round(trio.current_time() - began_at, 3)

    async def send(
        self,
        events: list[Event],
        journal: Path | None,
        say: Callable[[str], None],
        views: Sequence[View] = (),
    ) -> dict[CanaryName, str]:
        """Send the heartbeats, and return the canaries that have no session at the end, each with the reason.

        All events are appended to `events`, so the caller has them also if it cancels the call. `say` gets the agent's own problems.

        Each quick function is probed once through each node. A further call within its period repeats the last result instead, to
        keep the limits of the chat.
        """
        quick = [group for group in self.plan.probes if group.function.quick]
        recent = [self._recent(group) for group in quick]
        due = tuple(group for group, results in zip(quick, recent, strict=True) if not results)
        self._repeated[:] = [probed for results in recent for probed in results]
        events += self._repeated

        async def collect(channel: AsyncIterable[Event]) -> None:
            async for event in channel:
                events.append(event)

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
        self._probed[:] = [event for event in events if isinstance(event, Probed)]
        return troubles

    def _recent(self, group: ProbeGroup) -> list[Probed]:
        # Returns the last round of the group, unless the next is due or nothing of it was tried.
        found = [
            one for one in self._probed if (one.shard, one.function) == (group.shard, group.function.name)
        ]
        since_at = trio.current_time() - group.function.period_s
        return found if any(one.due_at > since_at and one.steps for one in found) else []

    def summary(
        self,
        events: Sequence[Event],
        troubles: dict[CanaryName, str] | None,
        journal: Path | None,
        view: str | None = None,
    ) -> Summary:
        """Return the result of the events of `send`. `troubles` is its result, or None if it was cancelled.

        The next step names a trace by the URL template `view`, or else in `journal`. If nothing has failed, raises ReadForbidden
        if the chat has never permitted a read, and FunctionSwitchedOff if it has switched off a function.
        """
        result = judge_spot_check(events, troubles, self.limits, self.plan.probes)
        if result.forbidden and result.health is not Health.FAILING:
            raise ReadForbidden(forbidden_text(result.forbidden[0]))
        if (off := having(result.functions, FunctionState.OFF)) and result.health is not Health.FAILING:
            raise FunctionSwitchedOff("\n".join(map(function_text, off)))
        follow_up = FollowUp(
            view=view,
            journal=str(journal) if journal else None,
            addresses={canary.name: canary.url for canary in self.plan.canaries},
            again=self.again,
            canaries=self.plan.canaries,
            shards=[self.plan.config.shard(load.shard) for load in self.plan.loads],
            heartbeats_min=beats_for(self.plan, self.limits),
            expected=len(self.plan.routes) * self.beats,
            probes=self.plan.probes,
            untraced={probed.id for probed in self._repeated},
        )
        scope = locate_losses(events, self.plan.config.detection.tolerated_loss)
        return summarise(events, troubles, scope, follow_up, self.limits)

    async def _has_exported(self, journal: CommandJournal, summary: Summary, said: list[str]) -> bool:
        # Returns False if the collector does not have the traces of the examples. The journal file is then kept, because it
        # is the only record of them.
        is_exported = False
        if not summary.interrupted and summary.health is not Health.SLOW:  # only failures are all exported
            # After Ctrl-C the result is complete, and the user does not want to wait for the collector.
            with suppress(KeyboardInterrupt):
                is_exported = await run_until_signal(partial(self._export, journal, summary, said))
        if not is_exported:
            journal.is_kept = True
            for line in said:
                say(f"canary: {line}")
        return is_exported

    async def _export(self, journal: CommandJournal, summary: Summary, said: list[str]) -> bool:
        traces = self.plan.config.traces
        if traces.endpoint is None:
            return False
        export = TraceExport(journal.path, traces.endpoint, traces.protocol, traces.successes)
        await export_rest(export, said.append, within_s=self.export_s)
        examples = [example.heartbeat for example in summary.examples]
        return await trio.to_thread.run_sync(_are_collected, journal.path, examples)


def _are_collected(journal: Path, examples: Sequence[str]) -> bool:
    # No link can lead to a trace that the collector refused for good. The journal only counts those.
    with follow(journal) as follower:
        urls = (
            collected_url(follower, closed)
            if (closed := follower.find(example))
            else collected_round_url(follower, example)
            for example in examples
        )
        return not follower.dropped() and all(urls)
