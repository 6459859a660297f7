"""The further lines of `canary config --details`.

They have the load against the chat's limits, the usage, and the delay of an alarm for each loss.
"""

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from urllib.request import getproxies

from rich.console import RenderableType
from rich.table import Table

from canary.cli.actions.config_sending import period_text
from canary.cli.actions.costs import application_lines, extra_budget_lines, is_hosted
from canary.cli.actions.footprint import Footprint
from canary.config.capacity import heartbeats_kept_s
from canary.events import Oracle
from canary.judge.detector.promise import Delay, LossExtent, Promise
from canary.judge.incident.maintenance import coming_windows
from canary.judge.probes.delays import function_delays
from canary.lists import first_names_text
from canary.outputs.console.terminal import FittedTable
from canary.outputs.text import duration_text, window_text
from canary.plan import Plan
from canary.usage import Usage

DIRECT = "direct"
"""How a shard without a forward proxy is reached."""

SHARDS_NAMED = 3
"""More shards with the same figures are only counted."""


def details(
    plan: Plan,
    further: Sequence[Plan],
    regions: tuple[str, ...],
    usage: Sequence[Usage],
    promised: Sequence[Promise],
    ways: Mapping[str, Mapping[str, str]],
    created: Iterable[Footprint] = (),
) -> Iterator[RenderableType]:
    """Yield the tables and paragraphs.

    `further` are the plans of the agents that run beside that of `plan` in `regions`.
    """
    yield FittedTable(_plan_table(plan))
    yield from _remote_lines(plan)
    yield from application_lines(plan)
    yield from extra_budget_lines(plan)
    yield ""
    yield FittedTable(_month_table(usage, regions, bool(further)))
    watched = [plan.config.shard(load.shard) for load in plan.loads]
    for billed in dict.fromkeys(shard.driver.billed for shard in watched if is_hosted(shard)):
        if billed:
            yield f"The provider bills for {billed}."
    yield ""
    yield FittedTable(_footprint_table(created))
    if plan.probes:
        yield ""
        yield FittedTable(_function_table(plan))
    for promise in promised:
        yield ""
        yield FittedTable(_promise_table(promise))
    yield ""
    yield _conditions_text(plan)
    if targets := plan.config.agent.control:
        yield (
            f"A silence of all shards counts as their failure only while {' or '.join(targets)} "
            "can be reached."
        )
    yield _journal_text(plan)
    yield _ways_text(ways)
    now = time.time()
    for window in coming_windows(plan.config.maintenance, [], now):
        yield window_text(window, window.begin_wall <= now)


def kept_s(plan: Plan) -> float:
    """Return for how long the journal keeps single heartbeats."""
    receivers = Counter(route.sender for route in plan.routes)
    probes = [
        (one.function.period_s, sum(user.sends for user in one.canaries), len(one.routes))
        for one in plan.probes
    ]
    senders = [
        (plan.config.heartbeat.of(canary.shard).period_s, receivers[canary.name])
        for canary in (*plan.canaries, *plan.remote_senders)
        if canary.sends
    ]
    return heartbeats_kept_s(plan.config.journal, senders, probes)


def _journal_text(plan: Plan) -> str:
    seconds = kept_s(plan)
    limit = "keep" if seconds == plan.config.journal.keep_s else "size_max"
    kept = f"{seconds / 86400:.1f} days" if seconds >= 86400 else duration_text(seconds)
    return (
        f"The journal keeps single heartbeats for about {kept} (`[journal] {limit}`), "
        "and their sums for 13 months."
    )


def _ways_text(ways: Mapping[str, Mapping[str, str]]) -> str:
    shards: dict[str, list[str]] = {}
    for shard, urls in ways.items():
        for way in dict.fromkeys(urls.values()):
            shards.setdefault(way, []).append(shard)
    lines = [
        f"Reached {'directly' if way == DIRECT else f'through the proxy {way}'}: {', '.join(names)}."
        for way, names in shards.items()
    ]
    if DIRECT in shards and getproxies().keys() - {"no"}:
        lines.append('The proxies in environment variables apply only to shards with `proxy = "env"`.')
    return "\n".join(lines)


def _plan_table(plan: Plan) -> Table:
    table = Table(title="load against the limits of the chat", box=None)
    # Two headers have line breaks, so that 80 columns have room for the names of the shards.
    for column in (
        "shard",
        "senders",
        "receivers",
        "outsiders",
        "routes",
        "live\nmessages/s\nper client",
        "sends/min\nper user",
    ):
        table.add_column(column, justify="left" if column == "shard" else "right")
    for load in plan.loads:
        limits = load.limits
        table.add_row(
            load.shard,
            str(load.senders),
            str(load.receivers),
            str(load.outsiders),
            str(len(plan.routes_of(load.shard))),
            f"{load.live_per_client_per_s:g} of {limits.live_per_client_per_s:g}",
            f"{load.calls_per_user_per_min:g} of {limits.calls_per_user_per_min:g}",
        )
    return table


def _remote_lines(plan: Plan) -> Iterator[str]:
    if plan.remote_senders:
        shards = ", ".join(dict.fromkeys(canary.shard for canary in plan.remote_senders))
        yield (
            f"On {shards}, {len(plan.remote_senders)} senders of other agents send too. "
            "This agent judges what its own clients receive."
        )


def _month_table(usage: Sequence[Usage], regions: tuple[str, ...], are_several: bool) -> Table:
    """Return a table of what one or several agents use together. Empty `regions` mean all."""
    where = f" in {', '.join(regions)}" if regions else ""
    whose = f" of all agents{where}" if are_several else ""
    table = Table(title=f"usage{whose} in a month of 30 days", box=None)
    for column in ("shard", "users", "connections", "messages", "stored", "calls"):
        table.add_column(column, justify="left" if column == "shard" else "right")
    for one in usage:
        figures = (f"{number:,}" for number in (one.messages, one.stored_messages, one.calls))
        table.add_row(one.shard, str(one.users), f"up to {one.connections_max}", *figures)
    return table


def _footprint_table(created: Iterable[Footprint]) -> Table:
    table = Table("shard", "command", title="left in the chat, at most", box=None)
    for column in ("users", "channels", "direct chats"):
        table.add_column(column, justify="right")
    for one in created:
        table.add_row(
            one.shard, one.command, *map(str, (len(one.users), len(one.channels), one.direct_chats))
        )
    return table


def _function_table(plan: Plan) -> Table:
    """Return a row for each function, or several if its shards have different periods or delays."""
    delays_s = {(delay.shard, delay.function): delay.mean_s for delay in function_delays(plan)}
    shards_by_row: dict[tuple[str, ...], list[str]] = {}
    for group in plan.probes:
        function = group.function
        delay = duration_text(delays_s[group.shard, function.name])
        row = (function.name, duration_text(function.period_s), "page" if function.pages else "ticket", delay)
        shards_by_row.setdefault(row, []).append(group.shard)
    table = Table("function", "probed every", "alert", "after", "shards", title="probes", box=None)
    for cells, shards in shards_by_row.items():
        table.add_row(*cells, first_names_text(shards, SHARDS_NAMED))
    return table


def _promise_table(promise: Promise) -> Table:
    """Return a table of the simulated seconds from the first lost heartbeat to the alarm.

    It has a row for each share of loss, and two columns for each `LossExtent`.
    """
    shards = promise.shards
    where = f"each of {len(shards)} shards" if len(shards) > SHARDS_NAMED else ", ".join(shards)
    table = Table(title=f"seconds until SUSPECT and PAGE on {where}: mean / 90th percentile", box=None)
    table.add_column("lost")
    for reach in LossExtent:
        table.add_column(f"{reach.value}\nSUSPECT", justify="right", no_wrap=True)
        table.add_column("\nPAGE", justify="right", no_wrap=True)
    for share in dict.fromkeys(one.share for one in promise.flagged):
        delays = [delay for one in promise.flagged if one.share == share for delay in (one.suspect, one.page)]
        table.add_row("all" if share == 1 else f"{share:.0%}", *map(_delay_text, delays))
    return table


def _delay_text(delay: Delay) -> str:
    digits = 1 if delay.nine_of_ten_s < 10 else 0
    return f"{delay.mean_s:.{digits}f} / {delay.nine_of_ten_s:.{digits}f}"


def _conditions_text(plan: Plan) -> str:
    heartbeat, detection = plan.config.heartbeat, plan.config.detection
    tolerated = f"{100 * detection.tolerated_loss:g} %"
    oracles = {oracle for load in plan.loads for oracle in plan.config.shard(load.shard).driver.oracles}
    names = {Oracle.STORED: "in the store", Oracle.REPLAYED: "in the replay"}
    places = " and ".join(name for oracle, name in names.items() if oracle in oracles)
    then = f"is looked up {places}" if places else "counts as missing"
    return (
        f"These times include half a period of {period_text(plan)} until the next heartbeat is due "
        "and, for PAGE, the pause "
        f"allowance of {heartbeat.pause_allowance_s:g} s. "
        f"A message that has not arrived by the end of the pause allowance {then}.\n"
        f"False alarms of the whole fleet: on average at most one PAGE in {_span(detection.page_budget_s)} "
        f"and one SUSPECT in {_span(detection.suspect_budget_s)}. This is proved, however the routes depend "
        f"on each other, for routes that lose at most {tolerated} and, for PAGE, pause no longer than "
        "allowed. If a shard is seen to lose more while it is healthy, three times that loss is tolerated, "
        "and detection takes longer there."
    )


def _span(seconds: float) -> str:
    for unit, length_s in (("d", 86400), ("h", 3600), ("min", 60)):
        if seconds >= length_s:
            return f"{seconds / length_s:g} {unit}"
    return f"{seconds:g} s"
