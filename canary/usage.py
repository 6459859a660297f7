"""Estimates what a healthy fleet uses of a chat in a month, and finds the periods that fit a budget of calls.

Providers bill for users, calls and stored messages. The estimate leaves out what depends on events: extra
heartbeats and lookups during a failure, spot checks and gates. It also leaves out the deletion of old
heartbeats and of leftovers, which is about one call in a hundred.
Behind a load balancer it assumes `min_nodes` nodes, except for the most connections.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import inf
from random import Random
from typing import NamedTuple

from canary.config import Config, Shard
from canary.config.records import ShardTiming
from canary.plan import MONTH_S, VISIT_ROUND_S, Load, Plan, calls_to_connect, connect_every_s, make_plan
from canary.probe_plan import probe_users

HEARTBEAT_PERIODS_S = (*range(1, 11), 12, 15, 20, 30, 45, 60)
PROBE_PERIODS_S = (0, 120, 180, 300, 600, 900, 1800, 3600)
"""The periods that are tried for a budget. With 0 each function keeps its own."""


@dataclass(frozen=True, slots=True)
class Usage:
    """What some agents together use of one shard in 30 days."""

    shard: str
    users: int
    connections_max: int
    messages: int
    """Heartbeats and messages of probes that are sent."""
    stored_messages: int
    """Those of them that canary has not deleted at the end."""
    calls: int
    """All requests, with those that send a message or open a session."""
    probe_calls: int
    """The part of `calls` that probes make."""


@dataclass(frozen=True, slots=True)
class Periods:
    """The values of `[heartbeat] period` and `[probes] period`, and the calls that they cause in 30 days."""

    heartbeat_s: float
    probes_s: float
    """0: each function keeps its own."""
    calls: int


def usage_of(plans: Sequence[Plan]) -> list[Usage]:
    """Return the usage of each shard by the agents with these plans."""
    parts: dict[str, list[Usage]] = {}
    for plan in plans:
        for load in plan.loads:
            parts.setdefault(load.shard, []).append(_usage(plan, load))
    totals = []
    for shard, of_shard in parts.items():
        total, accounts_max = total_usage(shard, of_shard), plans[0].config.shard(shard).driver.accounts_max
        totals.append(replace(total, users=min(total.users, accounts_max)) if accounts_max else total)
    return totals


def total_usage(shard: str, parts: Sequence[Usage]) -> Usage:
    """Return the sum of `parts`, under the name `shard`."""
    return Usage(
        shard,
        users=sum(part.users for part in parts),
        connections_max=sum(part.connections_max for part in parts),
        messages=sum(part.messages for part in parts),
        stored_messages=sum(part.stored_messages for part in parts),
        calls=sum(part.calls for part in parts),
        probe_calls=sum(part.probe_calls for part in parts),
    )


def _usage(plan: Plan, load: Load) -> Usage:
    shard, timing = plan.config.shard(load.shard), plan.config.heartbeat.of(load.shard)
    groups = [group for group in plan.probes if group.shard == shard.name]
    probers = len(probe_users(groups))
    probe_calls = sum(group.calls * MONTH_S / group.function.period_s for group in groups)
    probe_messages = sum(group.messages * MONTH_S / group.function.period_s for group in groups)
    heartbeats = load.messages_per_month
    lookups = load.live_per_client_per_s * MONTH_S / timing.audit_each * len(shard.driver.oracles)
    renewals = (load.outsiders + load.receivers * calls_to_connect(shard)) * MONTH_S / timing.renew_s
    visits = load.spare_users * calls_to_connect(shard) * MONTH_S / VISIT_ROUND_S
    # The agents of all regions share the spare users, so only the one at home counts them.
    is_home = any(canary.shard == shard.name and plan.is_at_home(canary) for canary in plan.canaries)
    spare_users = load.spare_users if is_home else 0
    reserve = sum(canary.shard == shard.name for canary in plan.reserve) if shard.expects_several_nodes else 0
    further_users = min(max(shard.min_nodes - len(shard.entries), 0), reserve)
    kept_share = min(1.0, (shard.keep_heartbeats_s or inf) / MONTH_S)
    kept_probe_messages = 0 if shard.driver.deletes_probes else probe_messages
    return Usage(
        shard.name,
        users=load.users + further_users + spare_users + probers,
        connections_max=load.connections_max + 2 * reserve + probers,
        messages=round(heartbeats + probe_messages),
        stored_messages=round(heartbeats * kept_share + kept_probe_messages),
        calls=round(
            heartbeats
            + lookups
            + renewals
            + _connect_tests(plan, load) * calls_to_connect(shard)
            + visits
            + probe_calls
        ),
        probe_calls=round(probe_calls),
    )


def _connect_tests(plan: Plan, load: Load) -> float:
    """Return the regular tests of connecting in a month. Each renewal of a member takes the place of one."""
    regions = {canary.region for canary in plan.canaries if canary.shard == load.shard}
    tests = len(regions) * MONTH_S / connect_every_s(plan.config, plan.config.shard(load.shard))
    return max(tests - load.receivers * MONTH_S / plan.config.heartbeat.of(load.shard).renew_s, 0.0)


def periods_within(config: Config, calls_max: int) -> Periods:
    """Return the shortest periods with which the first agents make at most so many calls in 30 days.

    They are no shorter than those of `config`.
    Probes get at most half of the calls, unless heartbeats need less. If no periods fit, return the longest
    ones, with their calls.
    """
    configured_s = min(config.heartbeat.of(shard.name).period_s for shard in config.shards)
    heartbeat_calls = _calls(config, configured_s, 0).heartbeats
    probe_calls_max = max(calls_max / 2, calls_max - heartbeat_calls)
    # Each loop leaves the first period that fits, or else the longest.
    for probes_s in PROBE_PERIODS_S:
        if _calls(config, configured_s, probes_s).probes <= probe_calls_max:
            break
    longer_s = [period_s for period_s in HEARTBEAT_PERIODS_S if period_s > configured_s]
    for heartbeat_s in (configured_s, *longer_s):
        calls = sum(_calls(config, heartbeat_s, probes_s))
        if calls <= calls_max:
            break
    return Periods(heartbeat_s, max(probes_s, config.probes.period_s), calls)


class _Calls(NamedTuple):
    heartbeats: int
    probes: int


def _calls(config: Config, heartbeat_s: float, probes_s: float) -> _Calls:
    """Return the calls in 30 days if no heartbeat and no probe has a shorter period than these."""
    timings = tuple(
        ShardTiming(shard.name, max(config.heartbeat.of(shard.name).period_s, heartbeat_s))
        for shard in config.shards
    )
    timing = replace(config.heartbeat, shard_timings=timings)
    shards = tuple(_with_slower_probes(shard, probes_s) for shard in config.shards)
    plan = make_plan(replace(config, shards=shards, heartbeat=timing), Random(0))
    total = total_usage("", usage_of([plan]))
    return _Calls(heartbeats=total.calls - total.probe_calls, probes=total.probe_calls)


def _with_slower_probes(shard: Shard, period_min_s: float) -> Shard:
    functions = tuple(
        replace(function, period_s=max(function.period_s, period_min_s)) for function in shard.functions
    )
    return replace(shard, functions=functions)
