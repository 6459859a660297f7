"""Find the installed drivers.

A driver is a module that a package names in the entry points of the group `canary.drivers`:

    [project.entry-points."canary.drivers"]
    acme = "acme_canary"

`Plugin` says what the module must contain. Canary's own drivers are found in the same way. A module is
imported when its driver is first needed. Each file of `canary.recipes` is a driver too, unless a package has
its name.
"""

from collections.abc import Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Protocol
from urllib.parse import urlsplit

from canary.capabilities import Capabilities
from canary.config import Shard
from canary.drivers import Driver
from canary.drivers.identities import with_identities
from canary.drivers.net.tls import warn_once
from canary.drivers.network import Network, Sockets, is_confidential, require_source_addresses
from canary.recipes import RECIPES

GROUP = "canary.drivers"
"""The group of entry points."""


class Plugin(Protocol):
    """What the module of a driver must define."""

    CAPABILITIES: Capabilities
    """A description of the protocol. Its `name` must equal the name of the entry point."""

    def open_driver(
        self, shard: Shard, fleet: str, period_s: float, network: Network | None = None
    ) -> AbstractAsyncContextManager[Driver]:
        """Return a context manager that yields the `Driver` for one shard.

        Entering it must not connect to the chat: `Driver.prepare` is the first call that may fail. Leaving it
        must close all connections.

        Pass `fleet` and `period_s` to `canary.wire.encode`, and `fleet` to `canary.wire.recognise`. Open
        every connection through `network`, so that tests can replace it and the shard's proxy, headers and
        TLS files apply. None means `canary.drivers.network.Sockets(shard=shard)`.
        """
        ...


class Drivers(Mapping[str, Capabilities]):
    """The installed drivers, as a mapping from name to capabilities.

    Reading an entry imports the driver's module, which may raise ImportError.
    """

    def __init__(self) -> None:
        self._found: dict[str, Path | EntryPoint] = dict(RECIPES)
        self._found |= {point.name: point for point in entry_points(group=GROUP)}

    def __getitem__(self, name: str) -> Capabilities:
        return _load(self._found[name]).CAPABILITIES

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._found))

    def __len__(self) -> int:
        return len(self._found)

    def open(
        self, shard: Shard, fleet: str, period_s: float, network: Network
    ) -> AbstractAsyncContextManager[Driver]:
        """Call `Plugin.open_driver` of the shard's driver.

        The shard's proxy, headers and TLS files are added to `network`.
        Logs a warning if an address of the shard has no TLS, and the `caution` of its driver.
        Raises UserError if its proxy, source addresses or TLS files cannot be used.
        """
        _warn_of_eavesdroppers(shard)
        if shard.driver.caution:
            warn_once(shard.driver.caution)
        if isinstance(network, Sockets):
            require_source_addresses(shard)
            network = network.for_shard(shard)
        plugin = _load(self._found[shard.driver.name])
        return with_identities(plugin.open_driver(shard, fleet, period_s, network), shard)


def _warn_of_eavesdroppers(shard: Shard) -> None:
    unsure = [url for url in shard.urls if urlsplit(url).scheme not in shard.driver.tls_schemes]
    if exposed := [url for url in unsure if not is_confidential(url)]:
        warn_once(
            f"shard {shard.name}: {exposed[0]} has no TLS, "
            "so an eavesdropper can read the test clients' messages and act "
            "in their name; use https://"
        )


def _load(point: Path | EntryPoint) -> Plugin:
    if isinstance(point, Path):
        from canary.drivers.custom.recipe import Recipe  # here because it loads a whole driver

        return Recipe(point)
    plugin: Plugin = point.load()
    if getattr(plugin, "CAPABILITIES", None) is None or plugin.CAPABILITIES.name != point.name:
        raise ImportError(
            f'{point.value} must define CAPABILITIES with name="{point.name}", as its entry point is called'
        )
    return plugin
