"""Checks host names, and reads the address on which a server listens, such as "127.0.0.1:9464" or ":9464"."""

import re
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from typing import NamedTuple

PORT_MAX = 65535
HOST_CHARS_MAX = 253
"""The maximum length of a host name in DNS."""
LABEL = re.compile(r"[A-Za-z0-9_-]{1,63}")
"""A part of a host name between two dots. DNS also has names with an underscore, as have containers."""

INTERNAL_SUFFIXES = (".internal", ".local", ".localhost", ".svc", ".lan", ".arpa")


class ListenAddress(NamedTuple):
    """The host and the port on which a server listens.

    `host` is an IP address without brackets, a name, or empty for all IPv4 and IPv6 addresses of the machine.
    Port 0 stands for any free port.
    """

    host: str
    port: int


def listen_address(text: str) -> ListenAddress:
    """Split an address like "127.0.0.1:9464", "[::1]:9464", "localhost:9464" or ":9464" into host and port.

    A port without a colon, such as "9464", is accepted too. Raises ValueError with examples of valid
    addresses.

    ":9464" and "[::]:9464" give the same result, as in Prometheus and its exporters.
    """
    host, _, port = text.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    is_port = re.fullmatch(r"\d{1,5}", port, re.ASCII) is not None and int(port) <= PORT_MAX
    if is_port and ":" in host:
        with suppress(ValueError):
            return ListenAddress("" if IPv6Address(host).is_unspecified else host, int(port))
    elif is_port and (not host or is_host(host)):
        return ListenAddress(host, int(port))
    raise ValueError(
        f'"{text}" is not an address to listen on; write it like "127.0.0.1:9464", "[::1]:9464", '
        'or ":9464" for all addresses'
    )


def is_host(host: str | None) -> bool:
    """Return True if `host` has the form of a host name or an IP address. No DNS lookup is made.

    httpx encodes a name in another alphabet, and accepts almost any ASCII. So the result must also be a name
    that DNS can have.
    """
    import httpx  # here because commands that read no configuration must start fast

    try:
        url = httpx.URL(host=host)
        name = url.raw_host.decode().removesuffix(".") if url.host else ""
    except httpx.InvalidURL, UnicodeError:  # `host` raises the second for invalid Punycode
        return False
    return is_address(name) or (len(name) <= HOST_CHARS_MAX and all(map(LABEL.fullmatch, name.split("."))))


def is_loopback(host: str) -> bool:
    """Return True if a host name or an IP address stands for this machine alone. No DNS lookup is made."""
    try:
        address = ip_address(host)
    except ValueError:
        name = host.lower().removesuffix(".")
        return name == "localhost" or name.endswith(".localhost")
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def is_address(host: str) -> bool:
    """Return True if this is an IP address without brackets."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_public_name(host: str) -> bool:
    """Return True if this name, in lower case, could be registered in the public DNS."""
    return "." in host and not host.endswith(INTERNAL_SUFFIXES) and not is_address(host)
