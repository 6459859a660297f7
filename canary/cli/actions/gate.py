"""`canary gate`: decides during a rollout whether a new build delivers as well as the old.

The exit code is the decision.
"""

import sys
from collections.abc import AsyncIterable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from math import isclose
from pathlib import Path
from random import Random

import msgspec
import trio
from rich.text import Text

from canary.agent import Agent, run_agent, wall_offset_s
from canary.api.spot_check import without_used_listener
from canary.cli.actions.journal_file import CommandJournal, journal_at
from canary.cli.configuration import load_plan
from canary.cli.console import exit_with, output_console, print_json, run_main, say, trace_command
from canary.cli.result_files import write_report
from canary.config import Config, ConfigError, Problem
from canary.drivers.logins.memory import logging_refusals
from canary.events import Acked, Attached, Closed, Event, HeartbeatId
from canary.journal import JournalError, follow
from canary.judge.failures import failures
from canary.judge.gate import Decision, Gate, Reason
from canary.judge.gate.crossing import DeclaredNodes
from canary.judge.gate.latency import TOLERANCE_S
from canary.outputs.console.background import background_output
from canary.outputs.console.decision import decision_text, junit, progress_text
from canary.outputs.console.terminal import TextConsole, WrappedText
from canary.outputs.text import same_line
from canary.plan import Plan, configured_name, gate_fleet

CANDIDATE_SEEN_WITHIN_S = 10.0
"""After this time without a node that runs the candidate, the gate prints a warning and continues."""

EVIDENCE_WAIT_S = 3.0
"""The gate decides before the deadline of the messages that are missing. If the user has named a journal, the
gate waits this long at most for the result of one, so that its trace can be shown. Otherwise it ends at once,
because a faulty build stays in use meanwhile.
"""

FIRST_RENEWAL_S = 20.0
"""Every session is renewed within this time, so that a build which stops accepting new ones shows before it
can be promoted.
"""

EXCLUDED_TO_TOLERATED_MIN = 5.0
"""Minimum ratio of --exclude-loss to the tolerated loss.

To distinguish losses that are closer takes hours.
"""


def gate(
    candidate: str,
    baseline: str | None,
    excluded_loss: float,
    timeout_s: float,
    shards: tuple[str, ...],
    junit_path: Path | None,
    config_path: str,
    as_json: bool,
    journal: Path | None = None,
    latency_tolerance_s: float = TOLERANCE_S,
    only: tuple[str, ...] = (),
) -> None:
    """Run `canary gate`. The arguments are its options; `excluded_loss` is a share from 0 to 1."""
    plan = load_plan(
        config_path, alter=lambda config: _gate_config(config, shards, excluded_loss, only), outsiders=False
    )
    plan = replace(plan if only else without_used_listener(plan), first_renewal_s=FIRST_RENEWAL_S)
    plan = replace(plan, compared_builds=(candidate, baseline) if baseline else (candidate,))
    config, nodes = plan.config, {canary.name: canary.node for canary in plan.canaries if canary.node}
    balanced = [config.shard(canary.shard) for canary in plan.canaries if canary.is_balanced]
    judge = Gate(
        candidate,
        baseline,
        excluded_loss,
        config.heartbeat,
        config.detection,
        latency_tolerance_s,
        nodes,
        plan.probes,
        {one.name: DeclaredNodes(configured_name(one), one.min_nodes, one.unnamed_nodes) for one in balanced},
    )
    plan = replace(
        plan, probes=tuple(one for one in plan.probes if one.function.quick), probe_rounds=sys.maxsize
    )
    with _journal_or_none(journal) as file:
        quiet = as_json or not sys.stderr.isatty()
        with background_output(has_log=False), logging_refusals():
            decision, took_s = run_main(partial(_judge, plan, judge, timeout_s, quiet, file))
        if decision.reason in (Reason.NOT_PERMITTED, Reason.FUNCTION_OFF):
            exit_with(same_line(decision.text))
        traced = _traced(file.path, decision) if file is not None else ()
        if file is not None and traced:
            file.is_kept = True
        if junit_path is not None:
            write_report(junit_path, junit(decision, took_s))
        if as_json:
            answer = {
                "answer": decision.answer.name.lower(),
                "exit": decision.answer.value,
                "took_s": took_s,
                "journal": str(file.path) if file is not None and file.is_kept else None,
            }
            print_json(msgspec.to_builtins(decision) | answer)
        else:
            shown = replace(decision, examples=traced) if traced else decision
            text = decision_text(shown, trace_command(file.path) if file is not None and traced else "")
            output_console().print(WrappedText(text), soft_wrap=True)
    sys.exit(decision.answer.value)


@dataclass(slots=True)
class _CandidateWarning:
    """Warns once if no node has reported the build `candidate` by the monotonic time `due_at`.

    It is then probably misspelt.
    """

    candidate: str
    due_at: float
    unreached_text: Callable[[], str] = str
    """Returns the nodes that cannot be asked for their build."""
    seen: set[str] = field(default_factory=set)
    """Builds that nodes have reported."""
    printed: bool = False

    def observe(self, event: Event) -> None:
        if isinstance(event, Attached | Acked):
            self.seen.add(event.build)
        if self.printed or event.at <= self.due_at or self.candidate in self.seen:
            return
        if unreached := self.unreached_text():
            self.printed = True
            say(f"canary: build `{self.candidate}` was not found yet; {same_line(unreached)}")
        elif self.seen:
            self.printed = True
            say(f"canary: no node runs build `{self.candidate}` yet; found: {', '.join(sorted(self.seen))}")


@contextmanager
def _journal_or_none(path: Path | None) -> Iterator[CommandJournal | None]:
    # A rollout must not wait because this machine has no place for temporary files.
    with ExitStack() as stack:
        try:
            file = stack.enter_context(journal_at(path, "gate"))
        except JournalError as error:
            if path is not None:
                exit_with(str(error))
            file = None
        yield file


def _traced(journal: Path, decision: Decision) -> tuple[HeartbeatId, ...]:
    # The examples whose results are in the journal. Only the first is printed, so failed ones come first.
    with suppress(JournalError), follow(journal) as follower:
        found = {example: closed for example in decision.examples if (closed := follower.find(example))}
        return tuple(sorted(found, key=lambda example: not failures(found[example])))
    return ()


@dataclass(slots=True)
class _EvidenceWait:
    """Waits after the decision for the verdict on a lost heartbeat, so that the output can name its trace.

    `is_complete` returns True when there is such a verdict, or `wait_s` after the decision.
    """

    wait_s: float
    closed: set[HeartbeatId] = field(default_factory=set)
    """Failed heartbeats whose results are known."""
    decided_at: float | None = None

    def observe(self, event: Event) -> None:
        if isinstance(event, Closed) and failures(event):
            self.closed.add(event.heartbeat.id)

    def is_complete(self, decision: Decision, now: float) -> bool:
        if self.decided_at is None:
            self.decided_at = now
        has_example = not self.closed.isdisjoint(decision.examples)
        return not decision.examples or has_example or now >= self.decided_at + self.wait_s


def _gate_config(
    config: Config, shards: tuple[str, ...], excluded_loss: float, only: tuple[str, ...] = ()
) -> Config:
    """Return a copy of `config` whose canaries have their own users and channels.

    Then they do not disturb running agents.
    Empty `shards` and `only` mean all. Raises ConfigError as `gate_fleet` does, and if `excluded_loss` is
    less than five times the configured `tolerated_loss`.
    """
    tolerated = config.detection.tolerated_loss
    least = EXCLUDED_TO_TOLERATED_MIN * tolerated
    # The message shows six digits of `least`, so a value that differs only beyond them is accepted.
    if excluded_loss < least and not isclose(excluded_loss, least, rel_tol=1e-5):
        problem = (
            f"{excluded_loss:g} is too close to the tolerated loss of {tolerated:g}; give at least {least:g}"
        )
        raise ConfigError([Problem("--exclude-loss", None, problem)])
    return gate_fleet(config, shards, only)


async def _judge(
    plan: Plan, judge: Gate, timeout_s: float, quiet: bool, journal: CommandJournal | None
) -> tuple[Decision, float]:
    """Send heartbeats until `judge` decides, and return the decision and the seconds that it took.

    The decision is INCONCLUSIVE after `timeout_s`. Heartbeats that are still open at the decision are
    ignored, because they can no longer change it. `quiet` shows no progress.
    """
    began_at = trio.current_time()
    warning = _CandidateWarning(judge.candidate, began_at + CANDIDATE_SEEN_WITHIN_S, judge.unreached_text)
    console = TextConsole(stderr=True)
    console.quiet = quiet
    evidence = _EvidenceWait(EVIDENCE_WAIT_S if journal is not None and journal.is_kept else 0.0)
    with console.status("attaching") as status, trio.move_on_after(timeout_s) as scope:

        async def observe(channel: AsyncIterable[Event]) -> None:
            async for event in channel:
                judge.observe(event)
                warning.observe(event)
                evidence.observe(event)
                if isinstance(event, Closed) and not quiet:
                    # A plain string would be read as markup.
                    status.update(Text(progress_text(judge.coverage())))
                decision = judge.advance(trio.current_time())
                if decision is not None and evidence.is_complete(decision, trio.current_time()):
                    scope.cancel()

        agent = Agent(
            plan,
            Random(),
            wall_offset_s(),
            console.print,
            journal.path if journal else None,
            traces=False,
            views=[observe],
        )
        agent.patient = True  # a disk that cannot be written is no reason to hold a rollout
        await run_agent(agent)
    now = trio.current_time()
    return judge.give_up(now), round(now - began_at, 3)
