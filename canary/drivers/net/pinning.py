"""Leads the connections of a task to one address of a host name.

URLs keep the name, and so do the `Host` header, cookies and TLS. The fleet sets the pin around each call to
the driver of a shard with `address_per_node`, so a driver needs no code for that, unless its canaries share
connections.
"""

from contextvars import ContextVar
from typing import NamedTuple


class Pin(NamedTuple):
    host: str
    address: str
    ports: tuple[int, int] | None = None
    """The port in the URLs, and the one at which this address listens instead."""


PIN: ContextVar[Pin | None] = ContextVar("pin", default=None)
"""The pin of the current task, and of the tasks that it starts.

Use a connection again only under the pin with which it was opened.
"""


def pinned(host: str) -> str:
    """Return the address to which connections to `host` must go, or else `host`.

    Raises UnicodeError if that is no host name.
    """
    pin = PIN.get()
    # httpx decodes an international name, and `urlsplit` does not.
    is_pinned = pin is not None and pin.host.encode("idna") == host.encode("idna")
    return pin.address if pin is not None and is_pinned else host


def pinned_port(host: str, port: int) -> int:
    """Return the port to which connections to `host` and `port` must go. Raises as `pinned` does."""
    pin = PIN.get()
    if pin is None or pin.ports is None or pinned(host) == host:
        return port
    in_url, own = pin.ports
    return own if port == in_url else port
