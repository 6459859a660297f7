"""Finds out whether an agent could start with a plan, without starting one.

For `canary config`, `canary init` and a reload.
"""

import errno
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import cast

import trio

from canary.config import Config, listen_address
from canary.drivers import AttachError, Driver, DriverError, Unauthorized, Unreachable, WrongProtocol
from canary.drivers.net.pinning import PIN
from canary.drivers.network import Network
from canary.drivers.plugins import Drivers
from canary.errors import UserError, innermost_errors
from canary.events import Canary
from canary.outputs.web.http_server import EndpointError, bind
from canary.outputs.web.web_config import read_web_config
from canary.plan import Plan

RELOAD_CONNECT_S = 20.0
"""The time limit for trying a shard before a reload. systemd waits 90 s for the end of a reload."""

NODES_TRIED = 3
"""The most addresses of one name that are tried, each within the time limit."""


class ShardRefused(UserError):
    """Raised if the canaries cannot connect to a shard with its new settings."""

    exit_code = 2


def check_web_config(config: Config) -> None:
    """Raise WebConfigError if the configuration names a web configuration that is not valid."""
    if config.metrics.web_config_file:
        read_web_config(Path(config.metrics.web_config_file))


def check_listen(config: Config) -> str:
    """Try the address `[metrics] listen`. Raises EndpointError if it is no address of this machine.

    Returns a remark if the port is in use or reserved, which need not be so for the agent. Otherwise returns
    an empty text.
    """
    listen = config.metrics.listen
    try:
        if listen:
            bind(listen).close()
    except EndpointError as error:
        port = listen_address(listen).port
        cause = getattr(error.__cause__, "errno", None)
        if cause == errno.EADDRINUSE and config.metrics.port_fallback:
            return f"Port {port} is in use, so a further agent will take another one."
        if cause == errno.EADDRINUSE:
            return f"Port {port} is in use. A running agent can reload this file; another one needs --listen."
        if cause == errno.EACCES:
            return (
                f"This user may not listen on port {port}. The agent needs that permission, "
                "or a port from 1024 on."
            )
        raise
    return ""


async def check_changed_shards(plan: Plan, running: Plan, network: Network) -> None:
    """Connect to each shard whose settings or canaries in `plan` differ from those of the `running` agent.

    Other shards are not tried, so an outage does not prevent a reload. Nor does a known address that is down,
    if another one works.

    Raises:
        UserError: inside an exception group, if a shard rejects its canaries, or if they cannot connect to a
            new address or to any.
    """

    async def check(shard: str) -> None:
        failed = await try_shard(plan, shard, network, RELOAD_CONNECT_S)
        known_urls = {canary.url for canary in _canaries(running, shard)}
        is_down = failed.keys() == {canary.url for canary in _canaries(plan, shard)}
        for url, error in failed.items():
            if isinstance(error, Unauthorized | WrongProtocol):
                raise ShardRefused(f"shard {shard}: {error}")
            if is_down or url not in known_urls:
                remedy = "correct its settings, or restart the agent to use them untried"
                raise ShardRefused(f"shard {shard}: {error}; {remedy}")

    async with trio.open_nursery() as nursery:
        for shard in (load.shard for load in plan.loads):
            has_other_canaries = _canaries(plan, shard) != _canaries(running, shard)
            if has_other_canaries or plan.config.shard(shard) != running.config.shard(shard):
                nursery.start_soon(check, shard)


async def try_shard(
    plan: Plan, shard: str, network: Network, within_s: float, on_node: Callable[[str], None] = lambda _: None
) -> Mapping[str, DriverError]:
    """Create the users and channels of a shard, and open and close one session at each of its addresses.

    No heartbeat is sent. Returns the error of each address that failed. Raises UserError if the shard's proxy
    or TLS files cannot be used. With `address_per_node`, one node that works is enough. `on_node` gets the
    node of each session.
    """
    settings = plan.config.shard(shard)
    if not settings.address_per_node:
        return await _try_addresses(plan, shard, network, within_s, on_node)
    from canary.agent import listed_pins

    url = settings.entries[0].url
    try:
        pins = await listed_pins(settings, network)
    except Unreachable as error:
        return {url: error}
    failures: list[Mapping[str, DriverError]] = []
    for pin in pins[:NODES_TRIED]:
        token = PIN.set(pin)
        try:
            failures.append(await _try_addresses(plan, shard, network, within_s, on_node))
        finally:
            PIN.reset(token)
        if url not in failures[-1]:
            return failures[-1]
    return failures[0]


async def _try_addresses(
    plan: Plan, shard: str, network: Network, within_s: float, on_node: Callable[[str], None]
) -> Mapping[str, DriverError]:
    config = plan.config
    canary_by_url = {canary.url: canary for canary in _canaries(plan, shard) if canary.member}
    # Each address counts as timed out until its attempt has ended.
    failed: dict[str, DriverError] = {
        url: AttachError(f"{url} did not complete the connection within {within_s:g} s")
        for url in canary_by_url
    }

    async def attach(driver: Driver, canary: Canary) -> None:
        if canary.is_at_way_in:
            PIN.set(None)  # only for this task
        try:
            async with driver.attach(canary) as session:
                on_node(session.node)
                del failed[canary.url]
        except* DriverError as errors:
            failed[canary.url] = cast(DriverError, innermost_errors(errors)[0])

    async with Drivers().open(
        config.shard(shard), config.fleet, config.heartbeat.of(shard).period_s, network
    ) as driver:
        with trio.move_on_after(within_s):
            try:
                await driver.prepare(plan.to_prepare(shard))
            except DriverError as error:
                return dict.fromkeys(canary_by_url, error)
            async with trio.open_nursery() as nursery:
                for canary in canary_by_url.values():
                    nursery.start_soon(attach, driver, canary)
    return failed


def _canaries(plan: Plan, shard: str) -> Sequence[Canary]:
    return [canary for canary in plan.canaries if canary.shard == shard]
