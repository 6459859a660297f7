"""Reads the keys of a shard that concern its load balancer: the names of nodes, and how canaries differ."""

import re
from contextlib import suppress
from ipaddress import ip_address

from canary.capabilities import Capabilities
from canary.config.forms import TEXT_OR_TEXTS
from canary.config.headers import HEADER
from canary.config.proxies import FROM_ENVIRONMENT, parse_proxy, split_proxies
from canary.config.records import NodeFrom, Secret, Shard
from canary.config.table import Table

NODE_FORMS = "`header:NAME`, `cookie:NAME` or `field:PATH`"
BUILD_FORMS = "`header:NAME` or `field:PATH`"
KEY_PATTERNS = {"header": HEADER, "cookie": HEADER, "field": re.compile(r"[^.\s]+(\.[^.\s]+)*")}


def read_node_from(table: Table, driver: Capabilities) -> NodeFrom | None:
    """Return the key `node_from`, or else what the driver's own keys state."""
    return _read_place(table, "node_from", driver.node_from, NODE_FORMS, "header:X-Node")


def read_build_from(table: Table, driver: Capabilities) -> NodeFrom | None:
    """Return the key `build_from`, or else what the driver's own keys state."""
    return _read_place(table, "build_from", driver.build_from, BUILD_FORMS, "header:X-Build")


def _read_place(table: Table, name: str, default: str, forms: str, example: str) -> NodeFrom | None:
    text = table.text(name, "", forms)
    kind, _, key = (text or default).partition(":")
    if f"`{kind}:" in forms and KEY_PATTERNS[kind].fullmatch(key.strip()):
        if kind == "field":
            table.check_path(name, key.strip())
        return NodeFrom(kind, key.strip())
    if text:
        table.problem(name, f'must be {forms}, such as "{example}"')
    return None


def read_sticky_cookies(table: Table) -> tuple[str, ...]:
    names = table.texts("sticky_cookies", (), "a list of names of cookies")
    if not all(map(HEADER.fullmatch, names)):
        table.problem("sticky_cookies", 'must list only names, without values, such as ["SERVERID"]')
    return names


def read_source_addresses(table: Table) -> tuple[str, ...]:
    texts = table.texts("source_addresses", (), "a list of IP addresses")
    with suppress(ValueError):
        addresses = [ip_address(text) for text in texts]
        if len({address.version for address in addresses}) > 1:
            table.problem("source_addresses", "mixes IPv4 and IPv6; list the kind that reaches the chat")
        return tuple(dict.fromkeys(map(str, addresses)))
    table.problem("source_addresses", 'must list single IP addresses, such as ["10.0.1.5", "10.0.2.5"]')
    return ()


def read_ip_version(table: Table) -> int:
    table.note("ip_version", "4 or 6", 0, {"enum": [4, 6, "4", "6"]})
    table.known.add("ip_version")
    version = str(table.values.get("ip_version", ""))  # a variable gives a text
    if version in ("4", "6"):
        return int(version)
    if table.has("ip_version"):
        table.problem("ip_version", "must be 4 or 6")
    return 0


def read_proxy(table: Table) -> Secret | None:
    """Return the key `proxy`. A list becomes one text for `split_proxies`."""
    if table.any_of("proxy_env", "proxy_file"):
        return table.secret("proxy", _valid_proxies)
    words = "the URL of a proxy, a list of such URLs, or `env`"
    table.note("proxy", words, "", TEXT_OR_TEXTS)
    if isinstance(table.values.get("proxy"), list):
        urls = table.texts("proxy", (), words)
        if not urls or not all("://" in url for url in urls):
            table.problem("proxy", 'a list must have whole URLs, such as "http://proxy.example:3128"')
            return None
        value = " ".join(urls)
    else:
        value = table.text("proxy", "", words)
    if "@" in value:  # the value is not shown: it contains a password
        table.problem("proxy", "must not contain credentials; use `proxy_env` or `proxy_file`")
    elif value and value != FROM_ENVIRONMENT:
        try:
            _valid_proxies(value)
        except ValueError as error:
            table.problem("proxy", str(error))
    return Secret(value) if value else None


def _valid_proxies(text: str) -> str:
    for url in split_proxies(text):
        parse_proxy(url, "")
    return text


def check_balancing(table: Table, shard: Shard) -> None:
    """Report the keys of this module that cannot have an effect on this shard."""
    if shard.source_addresses and shard.proxy:
        table.problem("source_addresses", "the chat sees only the proxy's address; list several in `proxy`")
    if shard.ip_version and not shard.address_per_node:
        table.problem("ip_version", "needs `address_per_node`; other connections try both versions")
    urls = [entry.url for entry in shard.entries if entry.url]
    for name, place in (("node_from", shard.node_from), ("build_from", shard.build_from)):
        if place and place.kind != "field" and urls and not any(url.startswith("http") for url in urls):
            table.problem(name, "only HTTP has headers and cookies; give the address of the websocket")
