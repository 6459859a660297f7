"""Tries the keys with which a shard of an installed driver connects as a browser does."""

from collections.abc import Sequence
from dataclasses import replace
from urllib.parse import urlsplit

from msgspec import structs

from canary.capabilities import DraftKey
from canary.config import Config, Shard
from canary.config.table import WEB
from canary.drivers import DriverError, LoginHeld, OwnFault, SenderRefused
from canary.drivers.network import Network
from canary.drivers.plugins import Drivers
from canary.drivers.web.trial import COMPRESSION, pass_long_message, quiet_keys
from canary.events import Canary


async def try_shard_keys(
    config: Config, shard: Shard, canaries: Sequence[Canary], network: Network
) -> list[DraftKey]:
    """Return those of `Capabilities.browser_keys` that would test more. `canaries` are as for `prepare`.

    Raises DriverError if the trial shows nothing about them, for example because it fails without them too.
    """
    canary = next((one for one in canaries if one.member and urlsplit(one.url).scheme in WEB), None)
    if canary is None or COMPRESSION.key not in shard.driver.browser_keys or shard.compression is not None:
        return quiet_keys(shard)
    sender, period_s = structs.replace(canary, sends=True), config.heartbeat.of(shard.name).period_s

    async def error_with(compression: bool) -> DriverError | None:
        changed = replace(shard, compression=compression)
        try:
            async with Drivers().open(changed, config.fleet, period_s, network) as driver:
                await driver.prepare([sender])
                async with driver.attach(sender) as session:
                    await pass_long_message(driver, session, sender, shard.channels[0], network.wall())
        except SenderRefused, LoginHeld, OwnFault:
            raise
        except DriverError as error:
            return error
        return None

    if error := await error_with(compression=True):
        if other_error := await error_with(compression=False):
            raise other_error
        error = await error_with(compression=True)  # the first failure may have been chance
    return [COMPRESSION.result(error), *quiet_keys(shard)]
