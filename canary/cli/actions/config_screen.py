"""The one screen of `canary config`: what is watched, the load, the time until an alert, and warnings."""

from collections.abc import Iterator, Sequence

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from canary.cli.actions.alert_times import alert_times
from canary.cli.actions.config_sending import period_text, sending_lines
from canary.cli.actions.costs import bill_lines, extra_line, millions, question_lines
from canary.cli.actions.node_times import drain_lines, sessions_max
from canary.cli.actions.routing import routing_lines
from canary.config import Shard
from canary.config.document import DEFAULT_FLEET
from canary.judge.detector.promise import Promise
from canary.lists import first_names_text
from canary.outputs.console.terminal import FittedTable
from canary.plan import Plan
from canary.usage import Usage, total_usage

SHARD_ROWS_MAX = 5
"""With more shards, the last row is the sum of the others."""

NAMES_MAX = 2
"""The most regions that are named. The others are counted."""


def screen(
    plan: Plan,
    further: Sequence[Plan],
    usage: Sequence[Usage],
    promised: Sequence[Promise],
    warnings: Sequence[str],
) -> Iterator[RenderableType]:
    """Yield the parts of the screen.

    `further` are the plans of the agents that run beside that of `plan`; `usage` includes theirs.
    """
    config = plan.config
    names = [f"fleet {config.fleet}"] if config.fleet != DEFAULT_FLEET else []
    names += [f"agent {plan.instance}"] if plan.instance else []
    subject = ", ".join(names) or "The plan"
    load = f"a heartbeat of each sender every {period_text(plan)}, at most {sessions_max(plan)} connections"
    yield Text(f"{subject}: {load}", "bold")
    yield FittedTable(_shard_table(plan, usage))
    if any(shard.users for shard in config.shards):
        yield "The accounts are those of `users`, and further ones that test for leaks or probe functions."
    yield from drain_lines(plan)
    yield from sending_lines(plan)
    for beside in further:
        yield f"Accounts and calls include a further agent: canary run --instance {beside.instance}"
    yield from bill_lines(config, usage)
    yield from question_lines(plan)
    yield extra_line(plan)
    yield ""
    yield FittedTable(_time_table(plan, promised))
    yield from routing_lines(config)
    if warnings:
        yield ""
    for warning in warnings:
        yield Text.assemble(("Warning: ", "yellow"), warning)


def _shard_table(plan: Plan, usage: Sequence[Usage]) -> Table:
    table = Table(box=None, pad_edge=False)
    for heading in ("shard", "nodes", "watched from"):
        table.add_column(heading)
    for heading in ("functions", "accounts", "calls a month"):
        table.add_column(heading, justify="right", no_wrap=True)
    named = usage if len(usage) <= SHARD_ROWS_MAX else usage[: SHARD_ROWS_MAX - 1]
    for used in named:
        shard = plan.config.shard(used.shard)
        regions = dict.fromkeys(canary.region for canary in plan.canaries if canary.shard == shard.name)
        table.add_row(
            shard.name,
            _nodes_text(shard),
            first_names_text(list(regions), NAMES_MAX),
            _functions_text(plan, shard),
            str(used.users),
            millions(used.calls),
        )
    if others := usage[len(named) :]:
        total = total_usage(f"{len(others)} more", others)
        table.add_row(total.shard, "", "", "", str(total.users), millions(total.calls))
    return table


def _nodes_text(shard: Shard) -> str:
    if shard.kubernetes_service:
        return "from Kubernetes"
    if shard.address_per_node:
        return "from DNS"
    if shard.min_nodes:
        return f"at least {shard.min_nodes}"
    return str(len(shard.entries)) if shard.entries[0].node else "one address"


def _functions_text(plan: Plan, shard: Shard) -> str:
    probed = sum(group.shard == shard.name for group in plan.probes)
    return f"text + {probed}" if probed else "text"


def _time_table(plan: Plan, promised: Sequence[Promise]) -> Table:
    table = Table(box=None, pad_edge=False)
    table.add_column("failure")
    table.add_column("alert after, on average", no_wrap=True)
    for failure, delay in alert_times(plan, promised).items():
        table.add_row(failure, delay)
    return table
