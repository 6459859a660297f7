"""Warns of settings that are each valid, and together cause a false page or prevent a true one.

`canary config` shows these warnings, and `canary run` prints them at its start.
"""

from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import urlsplit

from canary.cli.actions.routing import NOT_BETWEEN_RUNS, routing_warnings
from canary.config import Config
from canary.config.addresses import is_loopback, listen_address
from canary.events import Oracle
from canary.plan import Plan, first_removal_s
from canary.usage import Usage


def pitfall_warnings(plan: Plan, listen: str | None) -> Iterator[str]:
    """Yield the warnings for an agent that serves its peers at `listen`. None: it need not serve them."""
    yield from plan.config.warnings
    yield from routing_warnings(plan)
    if listen is not None:
        yield from _peers_warnings(plan.config.agent.peers, listen)
    yield from _webhook_warnings(plan.config)
    yield from _control_warnings(plan.config)


def storage_warnings(config: Config, usage: Iterable[Usage]) -> Iterator[str]:
    """Yield a warning for the shards whose heartbeats stay in the chat: one for each remedy."""
    by_remedy: dict[str, list[Usage]] = {}
    for used in usage:
        shard = config.shard(used.shard)
        # A chat with a page keeps its messages, whether or not canary reads them again.
        stores = Oracle.STORED in shard.driver.oracles or shard.driver.opens_pages
        remedy = shard.driver.clean_up if stores else ""
        if shard.driver.removes_heartbeats:
            remedy = "remove `keep_heartbeats = false` from the shard"
        if remedy and used.stored_messages and not shard.keep_heartbeats_s:
            by_remedy.setdefault(remedy, []).append(used)
    for remedy, parts in by_remedy.items():
        place = parts[0].shard if len(parts) == 1 else f"{len(parts)} shards"
        count = sum(used.stored_messages for used in parts)
        yield f"Canary leaves {count:,} messages a month in {place}. To delete old ones: {remedy}."


def schedule_warnings(plan: Plan, for_s: float) -> Iterator[str]:
    """Yield a warning for each key that cannot have its effect in `canary run --for`."""
    if not plan.config.alerts.destinations:
        return  # a trial, and no scheduled watch
    if plan.config.agent.peers and {region.name for region in plan.config.regions} - _own_regions(plan):
        for destination in plan.config.alerts.destinations:
            if destination.min_regions > 1:
                yield f"alerts.{destination.name}.{NOT_BETWEEN_RUNS} Use permanent agents, or `after`."
    for shard in (plan.config.shard(load.shard) for load in plan.loads):
        if not (keep_s := shard.keep_heartbeats_s):
            continue
        problem = f"shards.{shard.name}.keep_heartbeats deletes nothing in this run"
        if shard.driver.to_remove_earlier and for_s <= keep_s:
            yield f"{problem}, which cannot find earlier heartbeats: {shard.driver.to_remove_earlier}."
        elif for_s <= first_removal_s(keep_s):
            yield f"{problem}, because deleting begins after {first_removal_s(keep_s):g} s."


def _own_regions(plan: Plan) -> set[str]:
    return {canary.region for canary in plan.canaries}


def whole_fleet_warnings(config: Config) -> Iterator[str]:
    """Yield the warnings for an agent that was started with neither --region nor --shard."""
    has_instances = any(region.instances for region in config.regions)
    if len(config.regions) > 1 and len(config.agent.peers) > 1 and not has_instances:
        yield (
            "[agent] peers lists several agents, but this one runs all regions. It shares its chat users "
            "with the others, and measures every region from here. Start it with --region NAME."
        )


def _peers_warnings(peers: Sequence[str], listen: str) -> Iterator[str]:
    if peers and not listen:
        yield (
            "[agent] peers is set, but this agent listens on no address, so its peers will page that it is "
            'silent. Set [metrics] listen = ":9464", or give `canary run` an address with --listen.'
        )
    elif peers and all(_is_out_of_reach(listen, peer) for peer in peers):
        yield (
            f"This agent listens only on {listen}, so its peers on other machines will page that it is "
            f'silent. Set [metrics] listen = ":{listen_address(listen).port}".'
        )


def _webhook_warnings(config: Config) -> Iterator[str]:
    listen = config.probes.listen
    if listen and _is_out_of_reach(listen, config.probes.url):
        yield (
            f"[probes] listen is {listen}, so the chat's webhooks to [probes] url cannot arrive. "
            f'Set [probes] listen = ":{listen_address(listen).port}".'
        )


def _control_warnings(config: Config) -> Iterator[str]:
    targets = set(map(_host, config.agent.control))
    chat_hosts = {_host(url) for shard in config.shards for url in shard.urls}
    if not targets or all(map(is_loopback, chat_hosts)):
        return
    if any(map(is_loopback, targets)):
        yield (
            "[agent] control names this machine, which answers even without a network. A failure of the "
            "network will page as one of the chat. Name only servers on other machines."
        )
    elif targets <= chat_hosts:
        yield (
            "[agent] control names only the chat's own hosts. If these go down, canary blames its own "
            "network and not the chat. Name a server that does not depend on the chat."
        )


def _is_out_of_reach(listen: str, url: str) -> bool:
    """Return True if `url` leads to the port of `listen` from outside, where that port is not open.

    A URL with another port may be that of a reverse proxy, which can reach loopback.
    """
    try:
        host, port = listen_address(listen)
    except ValueError:  # from --listen; the agent reports it when it opens the port
        return False
    return is_loopback(host) and not is_loopback(_host(url)) and urlsplit(url).port == port


def _host(url: str) -> str:
    return urlsplit(url).hostname or ""
