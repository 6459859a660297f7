"""Runs one spot check for `canary check`.

It sends the heartbeats and probes, and returns the result with links to the traces of failures.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import trio
from msgspec import structs

from canary.agent import View
from canary.api import spot_check
from canary.cli.actions.further_keys import further_advice
from canary.cli.actions.journal_file import CommandJournal
from canary.cli.console import say
from canary.cli.signals import run_until_signal
from canary.events import CanaryName, Event
from canary.journal import follow
from canary.judge.spotcheck import Health
from canary.outputs.console.background import background_output
from canary.outputs.console.summary import Summary
from canary.outputs.traces.collected import collected_round_url, collected_url
from canary.outputs.traces.process import DRAIN_S, TraceExport, export_rest


@dataclass(frozen=True, slots=True)
class CommandCheck(spot_check.SpotCheck):
    """The spot check of `canary check`, which a signal can end and which exports traces.

    Call `run` for each check.
    """

    export_s: float = DRAIN_S
    """How long the export of traces may take after the check."""
    tries_further: bool = False
    """Whether a healthy result gets warnings that name the keys which would test more."""

    async def run(self, journal: CommandJournal, views: Sequence[View] = ()) -> tuple[Summary, float]:
        """Run the check, and return its summary and its duration in seconds.

        After Ctrl-C or SIGTERM, the summary contains the results up to then. `views` get all events while the
        check runs.
        """
        began_at = trio.current_time()
        events: list[Event] = []
        said: list[str] = []
        troubles: dict[CanaryName, str] | None = None
        warn = said.append if views else say  # a view may be drawing on the terminal
        with suppress(KeyboardInterrupt), background_output(has_log=False):
            troubles = await run_until_signal(partial(self.send, events, journal.path, warn, views))
        summary = self.summary(events, troubles, journal.path)
        if summary.examples and await self._has_exported(journal, summary, said):
            kept = journal.path if journal.is_kept else None
            summary = self.summary(events, troubles, kept, self.plan.config.traces.view)
        if self.tries_further and summary.health is Health.HEALTHY and not summary.interrupted:
            with suppress(KeyboardInterrupt):  # the result is complete
                advice = await run_until_signal(partial(further_advice, self.plan))
                summary = structs.replace(summary, warnings=[*advice, *summary.warnings])
        return summary, round(trio.current_time() - began_at, 3)

    async def _has_exported(self, journal: CommandJournal, summary: Summary, said: list[str]) -> bool:
        # Returns False if the collector does not have the traces of the examples. The journal file is then
        # kept, because it is the only record of them.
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
        export = TraceExport(
            journal.path, traces.endpoint, traces.protocol, traces.successes, traces.short_names
        )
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
