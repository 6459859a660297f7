"""Tries the keys of `connect` that make canary connect as a browser does, if a description lacks them.

They are off by default, because only the operator can see what the chat's own client does. All are tried
together, with one user and one heartbeat. Only if that fails is each tried in turn.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import httpx
import trio
from msgspec import structs

from canary.capabilities import DraftKey
from canary.config import Shard
from canary.drivers import DriverError, OwnFault, SenderRefused
from canary.drivers.custom.clients import LEAVING_S
from canary.drivers.custom.description import POLLING, WEBSOCKET, Description
from canary.drivers.custom.driver import CustomDriver
from canary.drivers.custom.guide.testbed import FLEET, PAUSE_S
from canary.drivers.network import Network
from canary.drivers.web.cors import CorsError, origin_of
from canary.drivers.web.trial import COMPRESSION, Behaviour, pass_long_message, quiet_keys
from canary.events import Canary

PREFIX = "connect."
BALANCED_SESSIONS = 4
"""The sessions that try polling through a load balancer. One may reach the same node each time by chance."""


TRANSPORTS = Behaviour(
    "transports",
    [POLLING, WEBSOCKET],
    f'["{WEBSOCKET}"]',
    "Long polling, with which Socket.IO's client begins,",
    "your clients use only websockets",
)
CORS = Behaviour(
    "cors", True, "false", "CORS, as browsers check it,", "browsers reach the chat at the page's own origin"
)


async def try_browser_keys(shard: Shard, canary: Canary, network: Network, period_s: float) -> list[DraftKey]:
    """Return the keys that would test more. One that fails is not `is_used`, and `means` has the error.

    Raises DriverError if the trial shows nothing about them, for example because it fails without them too.
    """
    trial = _KeyTrial(
        shard, structs.replace(canary, sends=True, member=True), network, max(period_s, PAUSE_S)
    )
    keys = await _tried_keys(_unset(shard.driver.description, canary), trial)
    return [*keys, *quiet_keys(shard, PREFIX)]


async def _tried_keys(behaviours: Sequence[Behaviour], trial: _KeyTrial) -> list[DraftKey]:
    if not behaviours or await trial.error_with({one.key: one.on for one in behaviours}) is None:
        return [one.result(None, PREFIX) for one in behaviours]
    if (error := await trial.error_with({})) is not None:
        raise error
    keys, working = [], dict[str, Any]()
    for behaviour in behaviours:
        settings = working | {behaviour.key: behaviour.on}
        error = await trial.error_with(settings)
        if behaviour is CORS and _may_lack_cookies(trial.shard.driver.description, error):
            error = await trial.error_with(settings | {"credentials": True})
            if error is None:
                keys.append(DraftKey("connect.credentials", True, "The requests need their cookies."))
        keys.append(behaviour.result(error, PREFIX))
        working = settings if error is None else working
    return keys


def _unset(description: Description, canary: Canary) -> list[Behaviour]:
    connect, framing = description.connect, description.framing
    may_poll = framing.can_poll and connect.transports != (WEBSOCKET,)
    has_websocket = not framing.is_event_stream and connect.transports != (POLLING,)
    urls = [canary.url] if may_poll or framing.is_event_stream else []
    urls += [canary.url if step.url.startswith("/") else step.url for step in description.page_requests]
    crosses = connect.page_origin and any(origin_of(httpx.URL(url)) != connect.page_origin for url in urls)
    conditions = (
        (TRANSPORTS, may_poll and not connect.transports),
        (COMPRESSION, has_websocket and connect.compression is None),
        (CORS, crosses and connect.cors is None),
    )
    return [behaviour for behaviour, applies in conditions if applies]


def _may_lack_cookies(description: Description, error: BaseException | None) -> bool:
    if error is None or description.connect.credentials is not None or description.has_credentials:
        return False
    while error is not None and not isinstance(error, CorsError):
        error = error.__cause__
    return error is None


@dataclass(frozen=True, slots=True)
class _KeyTrial:
    shard: Shard
    canary: Canary
    network: Network
    pause_s: float
    """The time before each heartbeat."""

    async def error_with(self, settings: dict[str, Any]) -> DriverError | None:
        """Return why no message passes with these fields of `Connect`. Raises SenderRefused and OwnFault."""
        capabilities = self.shard.driver
        connect = replace(capabilities.description.connect, **settings)
        description = replace(capabilities.description, connect=connect)
        shard = replace(self.shard, driver=replace(capabilities, description=description))
        driver = CustomDriver(shard, FLEET, self.pause_s, self.network)
        sessions = BALANCED_SESSIONS if TRANSPORTS.key in settings and self.canary.is_balanced else 1
        try:
            await trio.sleep(self.pause_s)
            await self._pass_message(driver, description)
            for _ in range(sessions - 1):
                await trio.sleep(LEAVING_S)
                async with driver.attach(structs.replace(self.canary, sends=False)):
                    pass
        except SenderRefused, OwnFault:
            raise
        except DriverError as error:
            return error
        finally:
            with trio.CancelScope(shield=True):
                await driver.aclose()
        return None

    async def _pass_message(self, driver: CustomDriver, description: Description) -> None:
        canary = self.canary
        if description.sends_frames and not description.echo:
            await driver.prepare([canary])  # it finds out whether a second account must send
        async with driver.attach(canary) as session:
            channel, wall = self.shard.channels[0], self.network.wall()
            heartbeat = await pass_long_message(driver, session, canary, channel, wall)
            if description.connect.cors and description.history is not None:
                await driver.stored(canary, [heartbeat])
