"""Scheduled runs as a form of the simulation: `canary run --for`, with a kept, lost or old journal.

One fault of the chat spans several runs. The checks of permanent agents apply, and it must page once.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial
from random import Random

import trio

from tests.simulation.disruptions import FAULTS
from tests.simulation.whole import exemptions, promises
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.messages import messages_true
from tests.simulation.whole.play import (
    Options,
    Run,
    Script,
    draw_with_chat,
    follow_ticket,
    simulated,
    with_further_nodes,
)
from tests.support.pagerduty import PagerDutyAlerts

FOR_S, EVERY_S = 120.0, 900.0
"""As in the files of `deploy/`."""

RECOVERY_RUNS_MAX = 12
"""The runs after a repair within which all must be resolved. They allow for the proof of a small loss."""

LASTING_FAULTS = (*FAULTS, *("all down", "killed", "functions broken", "deaf on old sessions") * 3)
MISHAPS = ("", "", "kill", "stop", "reload")
"""The methods of `Host` that may hit a run during the fault."""


@dataclass(frozen=True)
class Story:
    fault: str
    keeps_journal: bool
    begins_s: float = EVERY_S / 2
    """From the start of the first run to that of the fault."""
    mishap: str = ""
    mishap_after_s: float = 0.0
    """From the start of the third run."""
    journal_at_repair: str = "same"
    """`lost`, or `old` for that of the first run."""


def draw_scheduled(seed: int) -> tuple[Options, Story]:
    random = Random(f"scheduled {seed}")
    options = replace(draw_with_chat(seed), agents=1, period_s=2.0, renew_s=180.0, resolve_hold_s=120.0)
    return with_further_nodes(options), Story(
        fault=random.choice(LASTING_FAULTS),
        keeps_journal=random.random() < 0.6,
        begins_s=random.choice([EVERY_S / 2, EVERY_S + random.uniform(0, FOR_S)]),
        mishap=random.choice(MISHAPS),
        mishap_after_s=random.uniform(1, FOR_S),
        journal_at_repair=("same", "lost", "old", "same")[seed % 4],
    )


def on_schedule(options: Options, script: Script) -> AbstractContextManager[Run]:
    """Simulate a machine on which only `script` starts agents, with `run_once`."""
    return simulated(replace(options, is_scheduled=True), script)


async def run_once(run: Run, keeps_journal: bool = True, for_s: float = FOR_S) -> None:
    """Make one run, and wait until the next is due."""
    (host,) = run.hosts
    if not keeps_journal:
        host.lose_journal()
    run.site.nursery.start_soon(host.run, for_s)
    await trio.sleep(EVERY_S)
    assert not host.is_running


def played(options: Options, story: Story) -> AbstractContextManager[Run]:
    return on_schedule(options, partial(_play, story))


async def _play(story: Story, run: Run) -> None:
    (host,) = run.hosts
    repaired = trio.Event()

    async def break_chat() -> None:
        await trio.sleep(story.begins_s)
        await run.source.play_kind(story.fault, 3 * EVERY_S)
        repaired.set()

    async def disturb_run() -> None:
        await trio.sleep(2 * EVERY_S + story.mishap_after_s)
        getattr(host, story.mishap)()

    run.site.nursery.start_soon(break_chat)
    if story.mishap:
        run.site.nursery.start_soon(disturb_run)
    await run_once(run, story.keeps_journal)
    old = host.copy_journal()
    while not repaired.is_set():
        await run_once(run, story.keeps_journal)
    if story.journal_at_repair == "old":
        host.restore_journal(old)
    elif story.journal_at_repair == "lost":
        host.lose_journal()
    for _ in range(RECOVERY_RUNS_MAX):
        follow_ticket(run)
        await run_once(run, story.keeps_journal)
        if not any(alert.destination == "pager" for alert in run.site.internet.open_alerts()):
            break


def pager_of(run: Run) -> PagerDutyAlerts:
    return PagerDutyAlerts(alert.body for alert in run.site.internet.alerts if alert.destination == "pager")


def scheduled_failures(run: Run) -> list[str]:
    return [*promises.failures(run), *messages_true(run), *paged_once(run)]


def pages_of(run: Run) -> list[Alert]:
    """Return the messages with which the pager has woken a person."""
    pages = [event for event in pager_of(run).opened if event["payload"]["severity"] == "critical"]
    return [alert for alert in run.site.internet.alerts if any(alert.body is page for page in pages)]


def paged_once(run: Run) -> Iterator[str]:
    """Check that only one run has woken a person. Within that run, a growing failure may page again."""
    pages = pages_of(run)
    for page in pages:
        if page.at // EVERY_S > pages[0].at // EVERY_S and not exemptions.may_page_again(run):
            summary = page.body["payload"]["summary"]
            yield f"paged once: at {pages[0].at:.0f} s, and again at {page.at:.0f} s: {summary}"
