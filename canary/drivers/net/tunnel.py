"""Connections through a forward proxy, which the HTTP method CONNECT opens.

The result is a byte stream to the chat, through which HTTP calls and websockets go unchanged. A fault of the
proxy is distinguished from a fault of the chat.
"""

import ssl
from base64 import b64encode

import h11
import trio

from canary.config.proxies import Proxy
from canary.drivers import Part
from canary.drivers.net import resolver
from canary.drivers.own_fault import ProxyFault, own_fault
from canary.drivers.text import error_text


async def open_tunnel(
    proxy: Proxy, host: str, port: int, tls: ssl.SSLContext, agent: str, timeout_s: float
) -> trio.abc.HalfCloseableStream:
    """Open a connection to `host` and `port` through a forward proxy, and return its byte stream.

    `tls` verifies the certificate of an `https` proxy, and `agent` is the User-Agent for the proxy. Raises
    ProxyFault if the proxy does not answer or refuses, another OSError if it cannot reach the host or if this
    machine is the cause, and UnicodeError if `host` is not a host name.
    """
    stream: trio.abc.HalfCloseableStream | None = None
    name = host.encode("idna").decode()
    target = f"[{name}]:{port}" if ":" in name else f"{name}:{port}"
    try:
        with trio.move_on_after(timeout_s):
            stream = await _connect(proxy, tls)
            await _request_tunnel(stream, proxy, target, agent)
            return stream
    except BaseException:
        if stream is not None:
            await trio.aclose_forcefully(stream)
        raise
    if stream is None:
        raise ProxyFault(f"the proxy {proxy} does not answer within {timeout_s:g} s")
    await trio.aclose_forcefully(stream)
    raise TimeoutError(f"the proxy {proxy} did not connect to {target} within {timeout_s:g} s")


async def _connect(proxy: Proxy, tls: ssl.SSLContext) -> trio.abc.HalfCloseableStream:
    try:
        stream = await resolver.connect(proxy.host, proxy.port)
    except (OSError, ValueError) as error:  # trio encodes the name, which fails with a UnicodeError
        if (fault := own_fault(error)) and fault.part is Part.MACHINE:
            raise
        raise ProxyFault(f"the proxy {proxy} does not answer: {error_text(error)}") from error
    if proxy.scheme == "http":
        return stream
    secure = trio.SSLStream(stream, tls, server_hostname=proxy.host, https_compatible=True)
    try:
        await secure.do_handshake()
    except BaseException as error:
        await trio.aclose_forcefully(stream)
        if isinstance(error, trio.BrokenResourceError):
            raise ProxyFault(f"the proxy {proxy} accepts no TLS connection: {error_text(error)}") from error
        raise
    return trio.StapledStream(secure, secure)


async def _request_tunnel(stream: trio.abc.Stream, proxy: Proxy, target: str, agent: str) -> None:
    """Ask a forward proxy to connect `stream` to `target`, such as `chat.example:443`.

    When this function returns, the connection is open. Raises ProxyFault if the proxy refuses or gives no
    valid answer, and ConnectionError if it cannot reach the target.
    """
    headers = [("Host", target), ("User-Agent", agent)]
    if proxy.user is not None:
        credentials = b64encode(f"{proxy.user}:{proxy.password}".encode()).decode()
        headers.append(("Proxy-Authorization", f"Basic {credentials}"))
    connection = h11.Connection(h11.CLIENT)
    request = h11.Request(method="CONNECT", target=target, headers=headers)
    try:
        await stream.send_all(connection.send(request) + connection.send(h11.EndOfMessage()))
        while not isinstance(event := connection.next_event(), h11.Response):
            if event is h11.NEED_DATA:
                # Byte by byte, because what follows the answer belongs to the chat.
                connection.receive_data(bytes(await stream.receive_some(1)))
    except (h11.RemoteProtocolError, trio.BrokenResourceError) as error:
        raise ProxyFault(f"the proxy {proxy} gives no valid answer: {error_text(error)}") from error
    status = f"HTTP {event.status_code} {event.reason.decode('ascii', 'replace')}".rstrip()
    if event.status_code >= 500:
        # Proxies answer so if the host does not: RFC 9110, sections 15.6.3 to 15.6.5.
        raise ConnectionError(f"the proxy {proxy} cannot connect to {target}: {status}")
    if not 200 <= event.status_code < 300:
        remedy = "; check its user and password" if event.status_code == 407 else ""
        raise ProxyFault(f"the proxy {proxy} refuses to connect to {target}: {status}{remedy}")
