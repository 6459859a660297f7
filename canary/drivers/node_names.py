"""Reads the node and the build from an answer of the chat, at the shard's `node_from` and `build_from`.

A name holds only for the answer that has it: a load balancer may pass the next request to another node.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

import httpx

from canary.config.records import NodeFrom
from canary.drivers.driver import DriverError
from canary.drivers.lenient_json import pick, read_json
from canary.drivers.net.identity import IDENTITY, cookies_set_by
from canary.drivers.net.tls import warn_once
from canary.drivers.text import clean_name
from canary.events import UNKNOWN

NO_HEADERS = httpx.Headers()

GREETING_FRAMES = 3
"""The frames of a connection that are searched for a field. Later ones may be the messages of users."""

BETWEEN_NODES = re.compile(r", | : ")
"""After a retry, nginx's `$upstream_addr` lists each node that was tried. The last one has answered."""

READABLE_COOKIE = re.compile(r".{0,12}|[a-z0-9]{1,11}([-_.:/\[\]]+[a-z0-9]{1,11})+/?")
"""A value that is too short for a secret, or that consists of short words, as an address does."""
HASHED_COOKIE = re.compile(r"([0-9a-f]{8})[0-9a-f]{5,8}")
"""Traefik's hash of a node's address. Only its beginning is used, because a short secret looks the same."""
COOKIE_DATES = re.compile(r"(\|[A-Za-z0-9+/]{5}|[-_.:|~][12][0-9]{9}([0-9]{3})?){1,2}\Z")
"""With `maxidle` or `maxlife`, HAProxy appends the times of the last and of the first request, in base 64.
Other load balancers may append a Unix time."""


@dataclass(slots=True)
class ObservedAnswers:
    headers: list[httpx.Headers] = field(default_factory=list)
    """Those of each answer in which a driver has looked for a name."""
    cookies: dict[str, set[str]] = field(default_factory=dict, repr=False)
    """The values of each cookie that any answer has set."""


_OBSERVED: ContextVar[ObservedAnswers | None] = ContextVar("observed", default=None)


def named_node(node_from: NodeFrom | None, headers: httpx.Headers = NO_HEADERS, body: Any = None) -> str:
    """Return the node that an answer names, or an empty text. `body` is JSON, as bytes or decoded."""
    if (observed := _OBSERVED.get()) is not None and headers:
        observed.headers.append(headers)
        observe_cookies(headers)
    match node_from:
        case NodeFrom("header", name):
            return last_node(headers.get(name, ""))
        case NodeFrom("cookie", name):
            return _node_in_cookie(name, headers)
        case NodeFrom("field", path):
            return _name_in_field(path, body)
    return ""


def named_build(build_from: NodeFrom | None, headers: httpx.Headers = NO_HEADERS, body: Any = None) -> str:
    """Return the build that an answer names, or an empty text. `body` is JSON, as bytes or decoded."""
    match build_from:
        case NodeFrom("header", name):
            return clean_name(headers.get(name, ""))
        case NodeFrom("field", path):
            return _name_in_field(path, body)
    return ""


@contextmanager
def answered_by(node: str, build: str) -> Iterator[None]:
    """Run a block that reads one answer or uses one connection, and put its names into any DriverError."""
    try:
        yield
    except DriverError as error:
        error.node, error.build = node, build
        raise


def node_and_build_of(error: DriverError) -> tuple[str, str]:
    """Return the node and the build that an error or its cause names. Each may be `unknown`."""
    named = error.__cause__ if not error.node and isinstance(error.__cause__, DriverError) else error
    return named.node or UNKNOWN, named.build or UNKNOWN


def last_node(text: str) -> str:
    """Return the last of the nodes that a text from the chat lists, as a clean name."""
    return clean_name(BETWEEN_NODES.split(text)[-1])


def name_in_cookie(value: str) -> str:
    """Return the node's name in the value of a cookie. Empty if the value may be a secret."""
    value = COOKIE_DATES.sub("", value.strip('"'))
    if hashed := HASHED_COOKIE.fullmatch(value):
        return hashed[1]
    return clean_name(value) if READABLE_COOKIE.fullmatch(value) else ""


@contextmanager
def observing_answers() -> Iterator[ObservedAnswers]:
    """Collect the answers in the block, so that `canary init` can suggest `node_from`."""
    observed = ObservedAnswers()
    token = _OBSERVED.set(observed)
    try:
        yield observed
    finally:
        _OBSERVED.reset(token)


def observe_cookies(headers: httpx.Headers) -> None:
    if (observed := _OBSERVED.get()) is not None:
        for name, value in cookies_set_by(headers).items():
            observed.cookies.setdefault(name, set()).add(value)


def _node_in_cookie(name: str, headers: httpx.Headers) -> str:
    # A load balancer sets its cookie only if the request had none for the node that answers.
    value = cookies_set_by(headers).get(name) or IDENTITY.get().cookie(name)
    node = name_in_cookie(value)
    if value and not node:
        warn_once(
            f"`node_from`: the cookie {name} may be a secret or differ for each client, so it names no node; "
            "let the load balancer add a header, and list the cookie in `sticky_cookies`"
        )
    return node


def _name_in_field(path: str, body: Any) -> str:
    try:
        value = pick(read_json(body) if isinstance(body, bytes) else body, path)
    except ValueError:
        return ""
    return clean_name(str(value)) if type(value) in (str, int) else ""
