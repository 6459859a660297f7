"""Reads the HTTP headers that the configuration adds to the requests to a shard or a webhook."""

import re
from collections.abc import Collection

from canary.config.records import Secret
from canary.config.table import Table

HEADER = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
"""The name of an HTTP header: a token of RFC 9110, section 5.6.2."""

OWN_HEADERS = (
    "accept-encoding",
    "connection",
    "content-length",
    "content-type",
    "host",
    "traceparent",
    "transfer-encoding",
    "upgrade",
    "user-agent",
)
"""The HTTP headers that canary sets in every request. A driver can have more: `Capabilities.headers`."""


def read_headers(table: Table, own: Collection[str]) -> dict[str, Secret]:
    """Return the headers in `table`.

    `own` has the names, in lower case, that canary sets besides `OWN_HEADERS`.
    """
    headers: dict[str, Secret] = {}
    for key in table:
        name = re.sub("_(env|file)$", "", key)
        if name.lower() in {known.lower() for known in headers}:
            table.problem(key, "gives this header a second time")
        elif not HEADER.fullmatch(name):
            table.problem(key, "is not the name of an HTTP header")
        elif name.lower() in (*OWN_HEADERS, *own) or name.lower().startswith("sec-websocket-"):
            table.problem(key, "canary sets this header itself")
        elif name != key:  # the value is in a variable or a file
            headers[name] = table.secret(name, header_value)
        else:
            headers[name] = _plain_header(table, name)
        table.known.add(key)
    return headers


def _plain_header(table: Table, name: str) -> Secret:
    try:
        return Secret(header_value(table.text(name)))
    except ValueError as error:
        table.problem(name, str(error))
        return Secret("")


def header_value(text: str) -> str:
    """Return `text` without spaces around it, or raise ValueError if it cannot be the value of a header."""
    if not text.isascii() or not text.isprintable():
        raise ValueError("must be of ASCII letters and signs, on one line")
    return text.strip()  # HTTP clients refuse such spaces, with an error that quotes the value
