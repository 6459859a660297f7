"""The network as drivers use it: connections, names, certificates, and the errors of a connection that fails.

Drivers reach the outside world only through a `Network`. `Sockets` is the real one. Tests pass another, such
as `canary.testing.memory.MemoryNetwork`. This module contains no chat protocol.
"""

import socket
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from typing import Protocol
from urllib.parse import urljoin, urlsplit
from urllib.request import getproxies

import httpx
import trio

import canary as package
from canary.config import Shard
from canary.config.addresses import is_loopback
from canary.config.proxies import FROM_ENVIRONMENT, Proxy, UnusableProxy, parse_proxy, proxy_from_environment
from canary.config.table import is_url
from canary.drivers import AttachError, Unreachable, WrongProtocol
from canary.drivers.codes import BROKEN_OFF, TIMEOUT
from canary.drivers.http2_check import Http2Check
from canary.drivers.net import resolver
from canary.drivers.net.dates import ServerDates
from canary.drivers.net.identity import IDENTITY
from canary.drivers.net.idle_timeouts import IdleTimeouts
from canary.drivers.net.path import PathMeter
from canary.drivers.net.pinning import pinned, pinned_port
from canary.drivers.net.reuse import Dial, DialledTransport
from canary.drivers.net.tls import SystemTls
from canary.drivers.net.tracing import stage
from canary.drivers.net.tunnel import open_tunnel
from canary.drivers.own_fault import own_fault
from canary.drivers.text import client_rejection, error_text, speaks_no_tls, tls_cause
from canary.errors import UserError
from canary.events import WAY_IN, Canary
from canary.open_files import as_test_client

AGENT = f"canary-fleet/{package.__version__} (synthetic heartbeats)"
"""The `User-Agent` of all requests."""

CONNECT_S = 3.5
"""Timeout of a TCP connection.

A lost SYN is sent again after 1 s and after 3 s, so two of them may be lost.
"""
DIAL_S = 5.0
"""Timeout of the lookup of a name and the connection together."""
IDLE_S = 2.5
"""How long an idle HTTP connection is kept for reuse. Most servers close idle connections after 5 s or more,
and `IdleTimeouts` learns a shorter time. A heartbeat written at that moment would end as SendUnanswered
although the chat is healthy.
"""


PORTS = {"http": 80, "ws": 80, "https": 443, "wss": 443, "xmpp": 5222, "xmpps": 5223}
"""URL scheme -> the port if the URL names none. A driver declares its own in `Capabilities.ports`; those of
XMPP remain here for programs that pass none.
"""


class ProxyError(UserError):
    """Raised when a configured forward proxy cannot be used, such as when its type is not supported."""

    exit_code = 2


class SourceAddressError(UserError):
    """Raised when a configured source address is not one of this machine."""

    exit_code = 2


class Network(Protocol):
    """The interface through which a driver opens connections and reads the time.

    `Sockets` is the real network.
    """

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        """Open a TCP connection and return its byte stream, without TLS. Raises OSError if that fails."""
        ...

    def transport(self) -> httpx.AsyncBaseTransport:
        """Return a new transport for an `httpx.AsyncClient`: the object that opens its HTTP connections.

        The caller must close the transport. Closing the client does so.
        """
        ...

    def tls(self) -> ssl.SSLContext:
        """Return the TLS settings for connections to `https` addresses.

        It is always the same object, because creating one takes 40 ms.
        """
        ...

    def wall(self) -> float:
        """Return the current Unix time in seconds."""
        ...


class Sockets:
    """The real `Network`: TCP, TLS and HTTP, with the proxy, HTTP headers and TLS files of `shard`.

    `tls` replaces the default TLS settings and the shard's TLS files, for example to trust a private
    certificate authority. By default the system's authorities are trusted, and read again when they change.

    Connections are direct if there is no `shard`, or if it has no `proxy`. HTTP_PROXY and HTTPS_PROXY apply
    only if the `proxy` is `env`.
    """

    def __init__(self, tls: ssl.SSLContext | None = None, shard: Shard | None = None) -> None:
        self._shard = shard
        self._ports = PORTS if shard is None else {**PORTS, **shard.driver.ports}
        files = (shard.ca_file, shard.certificate_file, shard.key_file) if shard is not None else ()
        self._tls = tls or SystemTls(*files)
        self._idle_timeouts = IdleTimeouts()
        self.http2_check = Http2Check(self.dial, self._tls, lambda: {"User-Agent": AGENT, **self.headers})
        self.dates = ServerDates()
        """The `Date` of each chat server, also of those that `for_shard` leads to."""
        self.paths: dict[str, PathMeter] = {}
        """The meter of each shard that `for_shard` has got, if its path can be measured."""
        self._path: PathMeter | None = None

    def for_shard(self, shard: Shard) -> Sockets:
        """Return the network to one shard, with its proxy, HTTP headers and TLS files.

        Raises TlsFileError if a TLS file cannot be used, and ProxyError if the proxy cannot be used.
        """
        has_files = shard.ca_file or shard.certificate_file
        network = Sockets(None if has_files else self._tls, shard)
        network.dates = self.dates
        proxies = [network.proxy_to(url) for url in shard.urls]
        self.paths.pop(shard.name, None)
        if sys.platform == "linux" and not any(proxies) and not shard.driver.opens_pages:
            nodes = [entry for entry in shard.entries if is_url(entry.url, network._ports)]
            names = {address_of(entry.url, network._ports): entry.node for entry in nodes}
            if shard.way_in and is_url(shard.way_in.url, network._ports):
                names[address_of(shard.way_in.url, network._ports)] = WAY_IN
            network._path = self.paths[shard.name] = PathMeter(names)
        return network

    @property
    def headers(self) -> dict[str, str]:
        """Return the shard's configured headers, sent with every HTTP request and websocket handshake."""
        headers = self._shard.headers if self._shard is not None else {}
        return {name: value.reveal() for name, value in headers.items()}

    def proxy_to(self, url: str) -> Proxy | None:
        """Return the forward proxy through which the current task connects to `url`. None: directly.

        Raises ProxyError if the proxy cannot be used.
        """
        proxies = self.proxies_to(url)
        return IDENTITY.get().choose(proxies) if proxies else None

    def proxies_to(self, url: str) -> list[Proxy]:
        """Return all forward proxies that `proxy_to` chooses from. Raises as that method."""
        shard = self._shard
        if shard is None or shard.proxy is None or not is_url(url, self._ports):
            return []
        try:
            if (settings := shard.sources)[0] != FROM_ENVIRONMENT:
                return [parse_proxy(setting, "") for setting in settings]
            # Of the environment, HTTP_PROXY applies to plain HTTP and websockets, HTTPS_PROXY to all else.
            scheme = "http" if urlsplit(url).scheme in ("http", "ws") else "https"
            proxy = proxy_from_environment(_url_at(scheme, *address_of(url, self._ports)), getproxies())
            return [proxy] if proxy else []
        except UnusableProxy as error:
            raise ProxyError(f"shard {shard.name}: {error}") from error

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        with stage("tcp", host, port) as reached:
            connect = partial(self._connect, host, port)
            if self._path is not None and self._proxy_at(host, port) is None:
                connect = partial(self._path.at(host, port).dial, connect)
            with as_test_client():
                stream = await connect()
            if isinstance(stream, trio.SocketStream):
                with suppress(OSError):  # the server has reset the connection already
                    reached.address = stream.socket.getpeername()[0]
            return stream

    async def _connect(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        proxy = self._proxy_at(host, port)
        try:
            # The proxy is chosen by the name, and gets the address.
            host, port = pinned(host), pinned_port(host, port)
            if proxy is not None:
                return await open_tunnel(proxy, host, port, self._tls, AGENT, CONNECT_S)
            addresses = self._shard.source_addresses if self._shard is not None else ()
            source = IDENTITY.get().choose(addresses) if addresses else None
            return await resolver.connect(host, port, CONNECT_S, source)
        except ValueError as error:  # the name is encoded, which fails with a UnicodeError
            raise socket.gaierror(socket.EAI_NONAME, f"`{host}` is not a host name") from error

    def _proxy_at(self, host: str, port: int) -> Proxy | None:
        if self._shard is None or self._shard.proxy is None:
            return None
        urls = (url for url in self._shard.urls if is_url(url, self._ports))
        known = (url for url in urls if address_of(url, self._ports) == (host, port))
        return self.proxy_to(next(known, _url_at("http" if port == 80 else "https", host, port)))

    def transport(self) -> httpx.AsyncBaseTransport:
        return DialledTransport(
            self.dial, self._tls, lambda: self.headers, IDLE_S, self.dates, self._idle_timeouts
        )

    def tls(self) -> ssl.SSLContext:
        return self._tls

    def wall(self) -> float:
        return time.time()


def ways_to(shards: Iterable[Shard], network: Network) -> list[Dial]:
    """Return a dial function for each way to these shards: direct, or through a proxy.

    Shards with one proxy share one.
    """
    if not isinstance(network, Sockets):
        return [network.dial]
    # A source address may have a route only to the chat.
    by_proxy = {shard.proxy: replace(shard, source_addresses=()) for shard in shards}
    return [Sockets(network.tls(), shard).dial for shard in by_proxy.values()]


def require_source_addresses(shard: Shard) -> None:
    """Raise SourceAddressError unless this machine has each of the shard's `source_addresses`."""
    for address in shard.source_addresses:
        try:
            with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as unconnected:
                unconnected.bind((address, 0))
        except OSError as error:
            raise SourceAddressError(
                f"shards.{shard.name}.source_addresses: this machine cannot use {address}: {error.strerror}; "
                "list only addresses that `ip address` shows"
            ) from error


def headers_of(network: Network) -> Mapping[str, str]:
    """Return the configured HTTP headers for a websocket handshake."""
    return getattr(network, "headers", {})


def note_call(network: Network, request: httpx.Request, result: httpx.Response | Exception) -> None:
    """Pass the result of a call to `Http2Check.note`, which may raise, if the network is the real one."""
    if isinstance(network, Sockets):
        network.http2_check.note(request, result)


async def addresses_of(network: Network, host: str, ip_version: int = 0) -> tuple[str, ...]:
    """Return the addresses of a host name, sorted. Raises OSError if it has none, or if the resolver fails.

    All are of one family, because a node may have one of each: that of `ip_version`, which is 4 or 6, or
    else the one that this machine prefers. A network for tests may have a method `resolve(host)` that answers
    in place of the system.
    """
    if (resolve := getattr(network, "resolve", None)) is not None:
        return tuple(sorted(await resolve(host)))
    answers = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    wanted = {4: socket.AF_INET, 6: socket.AF_INET6}.get(ip_version, answers[0][0])
    addresses = {str(address[0]) for family, *_, address in answers if family == wanted}
    if not addresses:
        raise socket.gaierror(socket.EAI_NONAME, f"no address of IPv{ip_version}")
    return tuple(sorted(addresses))


async def count_nodes(url: str, network: Network) -> int:
    """Return how many nodes the host name of a valid URL seems to list.

    0 unless it has several addresses, all of them private. Several public addresses are usually those of a
    load balancer or a CDN.
    """
    addresses: tuple[str, ...] = ()
    with trio.move_on_after(DIAL_S), suppress(OSError):
        addresses = await addresses_of(network, urlsplit(url).hostname or "")
    is_private = not any(ip_address(address).is_global for address in addresses)
    return len(addresses) if len(addresses) > 1 and is_private else 0


async def dial(network: Network, url: str, ports: Mapping[str, int] = PORTS) -> trio.abc.HalfCloseableStream:
    """Open a TCP connection to the host of `url` and return its byte stream, without TLS.

    `ports` has the default port of each scheme. Raises Unreachable if there is no connection within 5 s, and
    OwnFault if this machine is the cause.
    """
    try:
        with trio.fail_after(DIAL_S):
            return await network.dial(*address_of(url, ports))
    except OSError as error:
        raise own_fault(error) or Unreachable(f"nothing answers at {url}: {error_text(error)}") from error
    except trio.TooSlowError:
        raise Unreachable(f"nothing answers at {url} within {DIAL_S:g} s", code=TIMEOUT) from None


def _url_at(scheme: str, host: str, port: int) -> str:
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"


def address_of(url: str, ports: Mapping[str, int] = PORTS) -> tuple[str, int]:
    """Return host and port of a URL, with the default port of its scheme if it names none."""
    parts = urlsplit(url)
    assert parts.hostname is not None, f"{url} was checked by config"
    return parts.hostname, parts.port or ports[parts.scheme]


def is_confidential(url: str) -> bool:
    """Return True if no other machine can read what is sent to `url`: it uses TLS, or stays on this one."""
    parts = urlsplit(url)
    return parts.scheme in ("https", "wss", "xmpps") or is_loopback(parts.hostname or "")


async def through_first(doors: Sequence[Canary], act: Callable[[Canary], Awaitable[None]]) -> None:
    """Call `act` with one canary for each address in turn, until a call does not raise Unreachable.

    Raises Unreachable if no address answers, and any other exception of `act` at once.
    """
    for door in (doors := list({door.url: door for door in doors}.values())):
        try:
            await act(door)
            return
        except Unreachable:
            if door is doors[-1]:
                raise


def redirect_text(url: str, location: str) -> str:
    """Return the text of the error to raise when `url` answers with a redirect to `location`.

    Only scheme, host and path of the target are shown, because its query may repeat a token from the request.
    """
    try:
        target = urlsplit(urljoin(url, location))
        shown = target._replace(netloc=target.netloc.rpartition("@")[2], query="", fragment="").geturl()
    except ValueError:
        shown = "an invalid address"
    return (
        f"{url} redirects to {shown}, and redirects are not followed; "
        "configure the address of the chat itself"
    )


def no_answer(error: BaseException, where: str, chat: str) -> AttachError:
    """Return the error to raise after an HTTP request or a websocket handshake to `where` has failed.

    It is WrongProtocol if a retry cannot help: one side rejects the certificate of the other, or the server
    does not speak TLS or HTTP. Else it is Unreachable. `chat` is the protocol's name for the text, such as
    `Matrix`.
    """
    if isinstance(tls_cause(error), ssl.SSLCertVerificationError):
        return WrongProtocol(f"{where} cannot be trusted: {error_text(error)}")
    if speaks_no_tls(error):
        return WrongProtocol(f"{where} does not speak TLS; is it {where.partition('s:')[0]}://?")
    if client_rejection(error):
        return WrongProtocol(f"{where} cannot be used: {error_text(error)}")
    if isinstance(error, httpx.RemoteProtocolError) and not any(text in str(error) for text in BROKEN_OFF):
        return WrongProtocol(f"{where} does not speak {chat}'s protocol: {error_text(error)}")
    return Unreachable(f"no answer from {where}: {error_text(error)}")
