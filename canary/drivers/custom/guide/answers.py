"""Reads what an operator has copied from the network panel of a browser.

Each function raises ValueError with a remedy.
"""

import json
import re
from typing import Any
from urllib.parse import parse_qsl

from canary.drivers.custom.guide.recognition import SOCKJS_SUFFIX
from canary.drivers.custom.templates import PLACEHOLDER

SOCKET_IO_PREFIX = re.compile(r"\A42(/[^,]*,)?[0-9]*(?=\[)")
SOCKJS_SESSION = re.compile(r"/[0-9]{3}/\w+/websocket(?=\?|\Z)")
"""The server number and the session that SockJS's own client puts into the path."""
ADDRESS = re.compile(r"\A(wss?|https?)://[^/]*")
REQUEST = re.compile(r"(POST|PUT|PATCH) +(\S+) *(.*)")


def read_path(answer: str) -> str:
    """Return the path of a websocket, without an address and a session of SockJS."""
    return SOCKJS_SESSION.sub(SOCKJS_SUFFIX, ADDRESS.sub("", answer)) or "/"


def read_json(answer: str) -> Any:
    """Return the list or object in an answer, or None if the answer is a name or other text."""
    text = SOCKET_IO_PREFIX.sub("", answer)
    if not text.startswith(("[", "{")) or PLACEHOLDER.match(text):
        return None
    try:
        return _without_nulls(json.loads(text))
    except (ValueError, RecursionError) as error:
        raise ValueError(
            f"That is not JSON ({error}); put names and placeholders in double quotes."
        ) from None


def read_body(answer: str) -> dict[str, Any]:
    """Return the key `json` or `form` of a request with this body. Empty if the answer is only a name."""
    if (document := read_json(answer)) is not None:
        return {"json": document}
    if "=" in answer:
        return {"form": dict(parse_qsl(answer, keep_blank_values=True))}
    return {}


def read_request(answer: str) -> dict[str, Any]:
    """Return the keys of a step for an answer such as `POST /messages {"text":"{text}"}`.

    Empty if it is no request.
    """
    request = REQUEST.fullmatch(answer)
    if request is None:
        return {}
    method, path, body = request.groups()
    return {method.lower(): path, **(read_body(body) or {"body": body})}


def _without_nulls(document: Any) -> Any:
    # TOML has no null. A missing field is the closest to it.
    if isinstance(document, dict):
        return {key: _without_nulls(value) for key, value in document.items() if value is not None}
    if isinstance(document, list):
        if None in document:
            raise ValueError("a list cannot have null")
        return [_without_nulls(item) for item in document]
    return document
