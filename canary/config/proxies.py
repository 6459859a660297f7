"""The rule by which HTTPS_PROXY, HTTP_PROXY, ALL_PROXY and NO_PROXY select a forward proxy for an address.

Chats, alerts, traces and metrics all use it. The HTTP libraries have rules of their own, which differ in
networks such as 10.0.0.0/8 and in IPv6 addresses.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import unquote, urlsplit

from canary.config.addresses import is_host

PORTS = {"http": 80, "https": 443}
"""URL scheme -> default port. Also the schemes of proxies that can be used."""

FROM_ENVIRONMENT = "env"
"""The value of a shard's key `proxy` for the proxy that the environment variables select."""

EXCEPTION = re.compile(r"(?:(?P<scheme>\w+)://)?(?P<host>\[[^\]]*\]|[^:]*)(?::(?P<port>\d+))?")
"""One entry of NO_PROXY that is not an IP address: a host or domain, with an optional scheme and port."""


class UnusableProxy(ValueError):
    """Raised if the URL of an HTTP forward proxy is invalid, or if its scheme is not supported.

    The text of the error contains no credentials.
    """


@dataclass(frozen=True, slots=True)
class Proxy:
    """A forward proxy for HTTP, with its address and its credentials."""

    scheme: str
    host: str
    port: int
    user: str | None = field(default=None, repr=False)
    """The user name, or None if the proxy needs no credentials."""
    password: str = field(default="", repr=False)
    origin: str = field(default="", compare=False)
    """The environment variable or configuration key that named the proxy."""

    def __str__(self) -> str:
        """Return the proxy's URL without credentials."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}"


def parse_proxy(text: str, origin: str, schemes: Mapping[str, int] = PORTS) -> Proxy:
    """Parse the URL of a forward proxy, such as `http://user:password@proxy.example:3128`.

    The default scheme is `http`. `origin` names the variable or key with the URL in errors. `schemes` maps
    each allowed scheme to its default port. Raises UnusableProxy if the URL is invalid or has another scheme.
    """
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        if parts.scheme in schemes and parts.hostname and is_host(parts.hostname) and parts.port != 0:
            user = None if parts.username is None else unquote(parts.username)
            port = parts.port or schemes[parts.scheme]
            return Proxy(parts.scheme, parts.hostname, port, user, unquote(parts.password or ""), origin)
        reason = "names no valid host" if parts.scheme in schemes else f"is of the type {parts.scheme}://"
    except ValueError:  # a bracket that is not closed, a port above 65535
        reason = "is not a URL"
    where = f"{origin}: " if origin else ""
    raise UnusableProxy(
        f"{where}this proxy {reason}; give the address of an HTTP proxy, such as http://proxy.example:3128"
    )


def split_proxies(text: str) -> list[str]:
    """Return the URLs in a shard's `proxy`. Spaces, line ends or commas separate them."""
    return re.split(r"[\s,]+(?=\w+://)", text)


def proxy_from_environment(
    url: str, variables: Mapping[str, str], schemes: Mapping[str, int] = PORTS
) -> Proxy | None:
    """Return the forward proxy that the environment selects for a URL, or None if it is reached directly.

    HTTPS_PROXY applies to `https` URLs, HTTP_PROXY to `http` URLs, and ALL_PROXY to those whose own variable
    is not set. `variables` is the result of `urllib.request.getproxies()`: `https` for HTTPS_PROXY, `no` for
    NO_PROXY, and so on. `schemes` and UnusableProxy are as in `parse_proxy`.
    """
    try:
        scheme, _ = urlsplit(url).scheme, urlsplit(url).port
    except ValueError:
        return None  # the HTTP library reports the invalid URL
    chosen = next((name for name in (scheme, "all") if variables.get(name)), None)
    if chosen is None or is_exempt(url, variables.get("no", "")):
        return None
    return parse_proxy(variables[chosen].strip(), f"{chosen.upper()}_PROXY", schemes)


def is_exempt(url: str, exceptions: str) -> bool:
    """Return True if `exceptions`, the value of NO_PROXY, exempts a URL from the proxy.

    Entries are separated by commas or spaces. An entry is `*` for all hosts, a host name (which includes its
    subdomains), `.example.com` for subdomains alone, an IP address, or a network such as `10.0.0.0/8`. All
    but networks can have a port: `example.com:8443`. Addresses and networks match only URLs that contain an
    IP address, because names are not looked up.
    """
    parts = urlsplit(url)
    host, port = (parts.hostname or "").rstrip("."), parts.port or PORTS.get(parts.scheme)
    return any(
        _matches(entry.lower(), parts.scheme, host, port)
        for entry in re.split(r"[,\s]+", exceptions)
        if entry
    )


def _matches(entry: str, scheme: str, host: str, port: int | None) -> bool:
    if entry == "*":
        return True
    address = _address(host)
    if _is_in_network(address, entry):
        return True
    parts = EXCEPTION.fullmatch(entry)
    if (
        parts is None
        or parts["scheme"] not in (None, "all", scheme)
        or parts["port"] not in (None, str(port))
    ):
        return False
    name = parts["host"].removeprefix("*")
    if address is not None:
        return _is_in_network(address, name)
    return host == name or host.endswith(name if name.startswith(".") else f".{name}")


def _address(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None


def _is_in_network(address: IPv4Address | IPv6Address | None, network: str) -> bool:
    try:
        return address is not None and address in ip_network(network.strip("[]"), strict=False)
    except ValueError:
        return False
