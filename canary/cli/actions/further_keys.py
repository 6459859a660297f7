"""Tries the keys with which a shard would test more, for `canary check` and `canary init`."""

from collections.abc import Sequence
from contextlib import suppress

import trio

from canary.agent import listed_pins
from canary.capabilities import DraftKey
from canary.cli.chat import toml_value
from canary.config import Shard
from canary.drivers import DriverError, Unreachable
from canary.drivers.net.pinning import PIN
from canary.drivers.network import Sockets
from canary.drivers.web.shard_trial import try_shard_keys
from canary.plan import Plan


async def further_keys(plan: Plan, shard: Shard) -> Sequence[DraftKey]:
    """Try the keys at the first address of a shard. Raises DriverError."""
    try_further = shard.driver.guide.try_further if shard.driver.guide else None
    if try_further is None and not shard.driver.browser_keys:
        return ()
    canary = next(canary for canary in plan.canaries if canary.shard == shard.name and canary.member)
    network, pin = Sockets(shard=shard), None
    if shard.address_per_node:
        with suppress(Unreachable):
            pin = (await listed_pins(shard, network))[0]
    token = PIN.set(pin)
    try:
        if try_further is None:
            return await try_shard_keys(plan.config, shard, plan.to_prepare(shard.name), network)
        return await try_further(shard, canary, network, plan.config.heartbeat.of(shard.name).period_s)
    finally:
        PIN.reset(token)


async def further_advice(plan: Plan) -> list[str]:
    """Try all shards of a plan at the same time, and return a line for each key."""
    lines: dict[str, list[str]] = {load.shard: [] for load in plan.loads}

    async def try_shard(name: str) -> None:
        shard = plan.config.shard(name)
        try:
            lines[name] = [_advice(name, key) for key in await further_keys(plan, shard)]
        except DriverError as error:
            lines[name] = [f"{name}: {untried_text(shard, error)}"]

    async with trio.open_nursery() as nursery:
        for name in lines:
            nursery.start_soon(try_shard, name)
    return [line for of_shard in lines.values() for line in of_shard]


def untried_text(shard: Shard, error: DriverError) -> str:
    remedy = " Run `canary check --trial`." if shard.driver.guide else ""
    return f"Connecting as a browser does could not be tried: {error}.{remedy}"


def _advice(shard: str, key: DraftKey) -> str:
    line = f"`{key.name} = {toml_value(key.value)}`"
    if key.is_used:
        return f"{shard}: {key.means} To monitor that, write {line}."
    return f"WARNING  Browsers may be unable to chat on {shard}. {key.means} To be alerted, write {line}."
