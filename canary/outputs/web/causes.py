"""Finds the original error behind a failed request to another server."""

from collections.abc import Iterator

import httpx

from canary.errors import innermost_errors
from canary.http.certificates import certificate_remedy


def causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error, then the error that caused it, and so on."""
    cause: BaseException | None = error
    while cause is not None:
        cause = innermost_errors(cause)[0]  # trio groups the errors of all addresses of a host
        yield cause
        cause = cause.__cause__ or cause.__context__


def cause_text(error: BaseException) -> str:
    """Return the text of the original error behind a failed request, such as of the name lookup or of TLS.

    The text may contain a host name, but no URL, because the URL may be a secret.
    """
    system_errors = [cause for cause in causes(error) if isinstance(cause, OSError)]
    if system_errors:
        return str(system_errors[-1]) + certificate_remedy(system_errors[-1])
    if not isinstance(error, httpx.RemoteProtocolError):
        return type(error).__name__
    # The error's own text may contain a part of the answer.
    is_cut = any(text in str(error) for text in ("disconnected", "closed connection"))
    return "closed before the end of the answer" if is_cut else "the answer is not valid HTTP"
