"""Starts the tasks of one shard: lookups, preparation, removal of old heartbeats, and sessions."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import trio

from canary.drivers import Unauthorized, WrongProtocol
from canary.events import AuditDue, SearchDue
from canary.fleet.arguments import Fleet
from canary.fleet.auditor import keep_auditing
from canary.fleet.client import Client, keep_sessions
from canary.fleet.clocks import MachineClock
from canary.fleet.extra.reads import ReadLimit
from canary.fleet.extra.traffic import ExtraTraffic
from canary.fleet.parts import SharedParts
from canary.fleet.preparation import ShardPreparation
from canary.fleet.remote import StoreSearch
from canary.fleet.removal import added_senders, keep_removing
from canary.plan import Plan
from canary.supervision import keep_running

AUDITS_MAX = 1_000
"""The most lookup requests that wait for one shard.

Further ones are dropped, since the ledger repeats them.
"""


def start_shard(
    fleet: Fleet,
    shared: SharedParts,
    shard: str,
    clients: Sequence[Client],
    extra: ExtraTraffic,
    nursery: trio.Nursery,
) -> trio.MemorySendChannel[AuditDue | SearchDue]:
    """Start the tasks for those of `clients` that are on `shard`. Return the channel of its auditor."""
    driver = fleet.drivers[shard]
    shard_clients = [client for client in clients if client.canary.shard == shard]
    shard_clients.sort(key=lambda client: not fleet.plan.is_at_home(client.canary))  # the near ones first
    to_auditor, requests = trio.open_memory_channel[AuditDue | SearchDue](AUDITS_MAX)
    search = StoreSearch(driver, shared.readers[shard], shared.bugs) if shard in shared.readers else None
    audit = _auditor_of(fleet, shard, extra, shared.clock)
    nursery.start_soon(audit, driver, shard_clients, requests, shared.facts.put, shared.bugs, search)
    nursery.start_soon(_prepare_and_connect, fleet, shared, shard_clients, nursery)
    return to_auditor


async def _prepare_and_connect(
    fleet: Fleet, shared: SharedParts, clients: Sequence[Client], nursery: trio.Nursery
) -> None:
    """Prepare a shard, start the removal of its old heartbeats, and keep the sessions of its canaries."""
    shard = clients[0].canary.shard
    preparation = ShardPreparation(fleet, clients, shared.control, shared.bugs, nursery)
    await keep_running(preparation.part, preparation.run, fatal=(Unauthorized, WrongProtocol))
    driver = fleet.drivers[shard]
    settings = fleet.plan.config.shard(shard)
    # A sender in the shard's own region removes the heartbeats. An agent without one does so only if the chat
    # lets no other user delete its heartbeats.
    removers = [client.canary for client in clients if fleet.plan.is_at_home(client.canary)]
    if not removers and settings.driver.senders_remove:
        removers = [client.canary for client in clients if client.canary.sends]
    if removers:
        added = added_senders(settings, fleet.plan)
        nursery.start_soon(keep_removing, driver, settings, removers[0], fleet.network.wall, fleet.say, added)
    await keep_sessions(clients, nursery)


def _auditor_of(
    fleet: Fleet, shard: str, extra: ExtraTraffic, clock: MachineClock
) -> Callable[..., Awaitable[None]]:
    """Return `keep_auditing` with the settings of this shard."""
    plan = fleet.plan
    sample_s = _sample_s(plan, shard)
    limit = None
    # A spot check has no limit, because it sends few heartbeats and needs every answer.
    if not fleet.is_spot_check and shard in extra.budgets:
        askers = sum(canary.member for canary in plan.canaries if canary.shard == shard)
        reads_singly = getattr(fleet.drivers[shard], "reads_singly", False)
        timing = plan.config.heartbeat.of(shard)
        limit = ReadLimit(extra.budgets[shard], timing, sample_s, askers, reads_singly)
    answered = fleet.memory.oracles.setdefault(shard, set())
    return partial(
        keep_auditing, sample_s=sample_s, due_wall=clock.due_wall_at_chat, limit=limit, answered=answered
    )


def _sample_s(plan: Plan, shard: str) -> float:
    """Return the mean time between two lookups on a healthy shard.

    One in `audit_each` heartbeats is looked up. With 2 senders, a period of 1 s and an `audit_each` of 10,
    that is one in 5 s.
    """
    senders = sum(canary.sends for canary in (*plan.canaries, *plan.remote_senders) if canary.shard == shard)
    return plan.config.heartbeat.of(shard).period_s * plan.config.heartbeat.audit_each / max(senders, 1)
