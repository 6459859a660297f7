"""Texts for events, alerts and labels: of errors, and of what a chat sends.

`DriverError` cleans the reason of every error, and a driver cleans the names that the chat gives its nodes
and builds.
"""

import re
import ssl
from html import unescape

from canary.http.certificates import certificate_remedy

NAME_CHARS_MAX = 253
"""The maximum length of the name of a node, build or connection. A name in DNS has at most 253 characters."""

READ_CHARS_MAX = 2**16
"""How much of a text from outside is read to show its beginning.

An answer may have megabytes, and cleaning them would stall the agent.
"""

ESCAPES = re.compile(
    r"(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]"  # a colour, or a movement of the cursor
    r"|(?:\x1b\]|\x9d)[^\x07\x1b\x9c]*(?:\x07|\x1b\\|\x9c)?"  # a window title, or a link
    r"|\x1b[ -/]*[0-~]"
)
"""The escape sequences of terminals (ECMA-48). Without their first character they would remain as `[31m`."""


CLIENT_REJECTED = re.compile(r"ALERT_(\w*CERTIFICATE\w*|UNKNOWN_CA|ACCESS_DENIED)")
"""The reasons of OpenSSL for a server that does not accept the client's certificate, or demands one: RFC
8446, section 6.2.
"""


def clean_text(text: str, chars_max: int) -> str:
    """Return a text as one line of printable characters.

    A line longer than `chars_max` is cut and ends with `…`. Escape sequences of terminals are removed. Other
    characters that a terminal, a page or a parser could act upon become spaces: control characters, line
    ends, marks that change the direction of text, and lone surrogates.
    """
    text = text[: max(READ_CHARS_MAX, chars_max + 1)]
    if not text.isprintable():
        text = ESCAPES.sub("", text)
        text = "".join(letter if letter.isprintable() else " " for letter in text)
    text = " ".join(text.split())
    return text if len(text) <= chars_max else f"{text[: chars_max - 1]}…"


def body_text(body: bytes | bytearray) -> str:
    """Return the beginning of an HTTP body as text.

    Of an HTML page, such as a proxy's error page, return only the words. These are its first heading or
    preformatted text, else its title, else all its text. A paragraph right after the heading is included,
    because Django gives the reason there.
    """
    text = body[:READ_CHARS_MAX].decode(errors="replace").strip("\ufeff \t\r\n")
    if not text.startswith("<"):
        return text
    text = re.sub(r"(?is)<(script|style)\b.*?(?:</\1>|\Z)", " ", text)
    element = r"(?is)<({})\b[^<>]*>(.*?)(?:</\1>|\Z)(\s*<p>[^<]*|)"
    parts = (re.search(element.format(tags), text) for tags in ("h1|pre", "title"))
    text = next((part[2] + part[3] for part in parts if part), text)
    return " ".join(unescape(re.sub(r"<[^<>]*>?", " ", text)).split())


def kind_and_size(data: bytes | bytearray) -> str:
    """Describe data that must not be quoted, because a user of the chat may have written a part of it."""
    kinds = {b"{": "JSON", b"[": "JSON", b"<": "markup"}
    return f"{len(data)} bytes of {kinds.get(bytes(data[:100].lstrip()[:1]), 'text')}"


def unknown_error_text(body: bytes | bytearray) -> str:
    """Return a few words of an answer that is no error of the chat's protocol, such as a proxy's page.

    Nested JSON is not quoted, because it may be a page of messages under a wrong status.
    """
    text = body_text(body)
    is_nested = text.startswith(("{", "[")) and ("[" in text or "{" in text[1:])
    return kind_and_size(body) if is_nested else text[:80] or "no text"


def clean_name(text: str) -> str:
    """Return a name from the chat as one clean line of at most 253 characters.

    It may be that of a node, build or connection.
    """
    return clean_text(text, NAME_CHARS_MAX)


def tls_cause(error: BaseException | None) -> ssl.SSLError | None:
    """Return the TLS error that caused an exception, or None if the exception has another cause."""
    # httpx, httpcore and trio each wrap the TLS error once without repeating its text.
    while error is not None and not isinstance(error, ssl.SSLError):
        error = error.__cause__ or error.__context__
    return error


def client_rejection(error: BaseException) -> str:
    """Return why the server did not accept this client's TLS certificate, such as `certificate expired`.

    Return an empty string if the error has another cause.
    """
    secure = tls_cause(error)
    alert = CLIENT_REJECTED.search(secure.reason or "") if secure is not None else None
    return alert[1].replace("_", " ").lower() if alert else ""


def speaks_no_tls(error: BaseException) -> bool:
    """Return whether an exception was raised because the server answered without TLS."""
    secure = tls_cause(error)
    return secure is not None and secure.reason == "WRONG_VERSION_NUMBER"


def error_text(error: BaseException) -> str:
    """Return the text of an exception, or its class name if it has no text.

    If TLS failed, the result describes that error instead, because httpx and trio do not repeat it: for
    example, `its certificate fails: certificate has expired`.
    """
    secure = tls_cause(error)
    if isinstance(secure, ssl.SSLCertVerificationError):
        return f"its certificate fails: {secure.verify_message}{certificate_remedy(secure)}"
    if reason := client_rejection(error):
        return f"it does not accept canary's client certificate: {reason}"
    if speaks_no_tls(error):
        return "it does not speak TLS"
    return str(secure or error) or type(error).__name__
