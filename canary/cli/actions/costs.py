"""Compares a fleet with the limits of a whole application and of a provider's plan.

`canary config`, `init` and `run` print these lines.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import ceil, inf
from random import Random

from canary.config import Config, Shard
from canary.config.probes import DAY_S
from canary.extra_budget import REFILL_S, RESERVE, Extra, ExtraBudget
from canary.functions import Trait
from canary.lists import first_names_text, list_text
from canary.plan import Plan, make_plan
from canary.usage import Periods, Usage, periods_within, total_usage, usage_of


def application_lines(plan: Plan, only_excess: bool = False) -> Iterator[str]:
    """Yield a line for each application whose sends the chat limits: the fleet's share of that limit."""
    loads = {plan.config.shard(load.shard).application: load for load in plan.loads}
    for (_, name), load in loads.items():
        sends = load.application_sends_per_min
        limit = load.limits.sends_per_application_per_min
        if limit == inf or (only_excess and sends <= limit):
            continue
        line = (
            f"All regions together send {sends:.0f} messages a minute to the application `{name}`. "
            f"The usual limit is {limit:g}, which real users share."
        )
        if sends > limit:
            factor = ceil(2 * sends / limit)
            line += (
                " Unless your limit is higher, the chat will refuse messages: "
                f"make the periods {factor} times as long, which leaves half of it."
            )
        yield line


def questions_per_day(plan: Plan) -> dict[str, int]:
    """Return how many questions the assistant of each shard gets in a day, by the period alone."""
    paid = [group for group in plan.probes if Trait.COSTS_MONEY in group.function.traits]
    return {group.shard: ceil(len(group.routes) * DAY_S / group.function.period_s) for group in paid}


def question_lines(plan: Plan) -> Iterator[str]:
    """Yield a line for each shard whose assistant gets questions."""
    per_day = plan.config.probes.reply.per_day
    for shard, regular in questions_per_day(plan).items():
        if regular <= per_day:
            yield f"The assistant of {shard} gets {regular} questions a day; `per_day` allows {per_day}."
        else:
            hours = 24 * per_day / regular
            yield (
                f"The assistant of {shard} gets {per_day} questions a day, all in {hours:.1f} hours, "
                "and is then not tested. Raise `period` or `per_day` in [probes.reply]."
            )


def extra_line(plan: Plan) -> str:
    """Return the worst case of the heartbeats that a shard in trouble gets."""
    if not plan.config.heartbeat.extra_traffic:
        return "In an outage: no extra traffic (`extra_traffic = false`)."
    peak = max((plan.speedups[load.shard] for load in plan.loads if load.senders), default=1)
    if peak == 1:
        return "In an outage: no extra heartbeats; other extra calls have a budget."
    budgets_s = [  # the time in which a shard gets as many regular heartbeats as its budget pays for
        ExtraBudget(plan, load.shard).sizes[Extra.HEARTBEAT]
        / load.senders
        * plan.config.heartbeat.of(load.shard).period_s
        for load in plan.loads
        if load.senders
    ]
    times = min(1 + max(budgets_s) * (1 - RESERVE + 600 / REFILL_S) / 600, peak)
    return (
        f"In an outage: at most {ceil(10 * times) / 10:g} times the heartbeats in 10 min, "
        f"briefly {peak} times."
    )


def extra_budget_lines(plan: Plan) -> Iterator[str]:
    """Yield what the budget of extra traffic pays for, with one line for the shards that have the same."""
    shards: dict[str, list[str]] = {}
    for load in plan.loads if plan.config.heartbeat.extra_traffic else ():
        sizes = ExtraBudget(plan, load.shard).sizes
        text = " or ".join(f"{size} {extra.name.lower()}s" for extra, size in sizes.items() if size)
        shards.setdefault(text, []).append(load.shard)
    for text, names in shards.items():
        yield (
            f"Budget of extra traffic for {first_names_text(names, 3)}: {text}, "
            f"refilled in {REFILL_S / 60:g} min. `extra_traffic = false` in [heartbeat] switches it off."
        )


def is_hosted(shard: Shard) -> bool:
    """Return True if the shard is the service of a provider that bills for it.

    A server that only speaks its protocol is not.
    """
    return not shard.driver.hosted_domains or shard.is_at_provider


def included_calls(shard: Shard) -> float:
    """Return the calls in a month that the smallest plan of the shard's provider includes.

    Infinite if there is no such plan.
    """
    return shard.driver.limits.calls_per_month if is_hosted(shard) else inf


def bill_lines(config: Config, usage: Sequence[Usage]) -> Iterator[str]:
    """Yield a line for each hosted application: what `usage` adds to its bill."""
    by_application: dict[tuple[str, str], list[Usage]] = {}
    for used in usage:
        shard = config.shard(used.shard)
        if shard.driver.billed and is_hosted(shard):
            by_application.setdefault(shard.application, []).append(used)
    for (_, name), parts in by_application.items():
        total = total_usage(name, parts)
        yield (
            f"Estimated monthly use of the app `{name}`: {total.users} monthly active users, "
            f"up to {total.connections_max} connections, "
            f"{millions(total.calls)} calls and {total.stored_messages:,} stored messages."
        )


def budget_lines(config: Config) -> Iterator[str]:
    """Yield a line for each application in which the fleet makes more calls than the smallest plan includes.

    The line has periods that fit.
    """
    for application in dict.fromkeys(shard.application for shard in config.shards):
        shards = tuple(shard for shard in config.shards if shard.application == application)
        included = min(map(included_calls, shards))
        if included == inf:
            continue
        application_config = replace(config, shards=shards)
        plan = make_plan(application_config, Random(0))
        calls = sum(usage.calls for usage in usage_of([plan]))
        if calls <= included:
            continue
        periods = periods_within(application_config, int(included))
        if periods.calls <= included:
            remedy = f"With {periods_text(periods, _tables_to_slow(application_config, periods))} they fit."
        else:
            remedy = "No period is long enough."
        yield (
            f"The fleet makes about {millions(calls)} calls a month; "
            f"the smallest plan includes {millions(included)}. {remedy}"
        )


def _tables_to_slow(config: Config, periods: Periods) -> list[str]:
    """Return the tables that must get the period of heartbeats in `periods`."""
    with_own = {timing.shard for timing in config.heartbeat.shard_timings if timing.period_s}
    names = [shard.name for shard in config.shards]
    fast = [name for name in names if config.heartbeat.of(name).period_s <= periods.heartbeat_s]
    return sorted({f"[shards.{name}]" if name in with_own else "[heartbeat]" for name in fast})


def periods_text(periods: Periods, tables: Sequence[str] = ("[heartbeat]",)) -> str:
    probes = f' and `period = "{periods.probes_s:g}s"` in [probes]' if periods.probes_s else ""
    return f'`period = "{periods.heartbeat_s:g}s"` in {list_text(tables)}{probes}'


def millions(calls: float) -> str:
    return f"{calls / 1e6:.3g} million"
