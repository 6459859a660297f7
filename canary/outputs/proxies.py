"""The forward proxies through which alerts, traces and metrics are sent.

The environment variables HTTPS_PROXY, HTTP_PROXY, ALL_PROXY and NO_PROXY select them, by the rule in
`canary.config.proxies`.
"""

import ssl
from importlib.util import find_spec
from urllib.parse import quote
from urllib.request import getproxies

import httpx

from canary.config.proxies import PORTS, Proxy, proxy_from_environment

SOCKS = {"socks5": 1080, "socks5h": 1080}
"""The proxies that httpx can use only if the package `socksio` is installed: scheme -> default port."""


def proxy_to(url: str) -> Proxy | None:
    """Return the forward proxy for HTTP requests to a URL, or None if the URL is reached directly.

    Raises UnusableProxy if HTTP requests cannot use the configured proxy.
    """
    return proxy_from_environment(url, getproxies(), PORTS | SOCKS if find_spec("socksio") else PORTS)


def with_proxy(reason: str, proxy: Proxy | None) -> str:
    """Return the reason of a failed request with its forward proxy, if it used one.

    The proxy may be the cause.
    """
    return reason if proxy is None else f"{reason}; sent through the proxy {proxy}"


def httpx_proxy(proxy: Proxy | None, tls: ssl.SSLContext | None) -> httpx.Proxy | None:
    """Convert a forward proxy to its httpx form.

    `tls` is for the connection to an `https` proxy; None means the defaults.
    """
    if proxy is None:
        return None
    credentials = None if proxy.user is None else (proxy.user, proxy.password)
    secure = tls or ssl.create_default_context() if proxy.scheme == "https" else None
    return httpx.Proxy(str(proxy), auth=credentials, ssl_context=secure)


def grpc_proxy_options(url: str) -> list[tuple[str, str | int]]:
    """Return the options that make a gRPC channel to `url` use the forward proxy of the environment.

    If these variables select no proxy for the URL, the options make the channel connect directly. Raises
    UnusableProxy if the proxy is not an `http` proxy, because gRPC supports no other type.
    """
    variables = getproxies()
    if "grpc" in variables:  # gRPC's own variable `grpc_proxy`, which gRPC reads itself
        return []
    if (proxy := proxy_from_environment(url, variables, {"http": PORTS["http"]})) is None:
        return [("grpc.enable_http_proxy", 0)]
    if proxy.user is None:
        return [("grpc.http_proxy", str(proxy))]
    credentials = f"{quote(proxy.user, safe='')}:{quote(proxy.password, safe='')}"
    return [("grpc.http_proxy", str(proxy).replace("://", f"://{credentials}@", 1))]
