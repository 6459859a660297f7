"""Keeps foreign web pages from reading an agent that is meant to be open only to its own machine.

The author of a page can let its name resolve to a loopback address (DNS rebinding). The browser then lets
the page read the agent's answers. Such a request has the page's name in its header `Host`.
"""

import re
from collections.abc import Iterable
from socket import gethostname
from urllib.parse import urlsplit

from canary.config.addresses import is_loopback, is_public_name
from canary.http.server import ReceivedRequest


class OwnNames:
    """The host names under which an agent is asked. The arguments are keys of the configuration."""

    def __init__(self, listen: str = "", external_url: str = "", peers: Iterable[str] = ()) -> None:
        external_host = urlsplit(external_url).hostname or ""
        self._is_forwarded = is_loopback(external_host)
        """A loopback port leads to the agent's container, where requests arrive at another address."""
        self._names = {external_host, _host(listen), gethostname().lower()}
        self._names.update(urlsplit(peer).hostname or "" for peer in peers)

    def is_rebound(self, request: ReceivedRequest) -> bool:
        """Return True if the request has come through loopback, under an unknown public name."""
        host = _host(request.headers.get("host", ""))
        is_through_loopback = self._is_forwarded or is_loopback(request.local_address)
        return is_through_loopback and is_public_name(host) and host not in self._names


def _host(host_and_port: str) -> str:
    return re.sub(r":\d*\Z", "", host_and_port).strip("[]").lower()
