"""Finds the URL at which people open the live page of an agent."""

from socket import gethostname

from canary.config.addresses import is_loopback, listen_address
from canary.config.records import Metrics
from canary.outputs.web.web_config import own_certificate


def page_url(metrics: Metrics, listen: str) -> str:
    """Return the URL that alerts link to for an agent that listens on `listen`.

    It is empty if there is none.
    """
    if metrics.external_url:
        return f"{metrics.external_url}/"
    if not listen:
        return ""
    return default_page_url(listen, has_tls=bool(own_certificate(metrics.web_config_file)))


def default_page_url(listen: str, has_tls: bool) -> str:
    """Return the URL of the live page at the address `listen`, empty if other machines cannot open it.

    An agent that listens on all addresses is named by its host name.
    """
    host, port = listen_address(listen)
    if host in ("", "0.0.0.0"):
        host = gethostname()
    if port == 0 or is_loopback(host):
        return ""
    return _url(host, port, has_tls)


def served_url(metrics: Metrics, host: str, port: int) -> str:
    """Return the URL of the live page for the operator, given the address of its socket."""
    if metrics.external_url:
        return f"{metrics.external_url}/"
    host = "127.0.0.1" if host in ("::", "0.0.0.0") else host
    return _url(host, port, has_tls=bool(own_certificate(metrics.web_config_file)))


def _url(host: str, port: int, has_tls: bool) -> str:
    if ":" in host:  # IPv6
        host = f"[{host}]"
    scheme = "https" if has_tls else "http"
    return f"{scheme}://{host}:{port}/"
