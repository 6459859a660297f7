"""Finds out why Apprise could not send a message.

Its log and its errors may contain the URL, so neither is quoted.
"""

import os
import re
import smtplib
import socket
import ssl
from collections.abc import Iterator, Sequence
from http.client import HTTPException

from canary.http.certificates import certificate_remedy
from canary.outputs.alerts.attempt import ABOUT_TEXT, REDIRECT, AttemptResult
from canary.outputs.web.causes import causes

TRUST = "to trust a private authority, set REQUESTS_CA_BUNDLE"


def failure_of(log: str, errors: Sequence[BaseException]) -> AttemptResult:
    """Return the result of a failed attempt, from Apprise's log and the exceptions that it has handled."""
    # ntfy's own codes have five digits, and begin with the HTTP status.
    if found := re.search(r"\berror=([1-5]\d\d)(\d\d)?\b", log):
        status = int(found[1])
        return AttemptResult(
            "retry", _status_text(status), may_be_about_text=status < 300 or status in ABOUT_TEXT
        )
    is_refused = any(isinstance(one, smtplib.SMTPDataError) and one.smtp_code >= 500 for one in errors)
    return AttemptResult("retry", _failure_text(log, errors), may_be_about_text=is_refused)


def _failure_text(log: str, errors: Sequence[BaseException]) -> str:
    for error in errors:
        if text := _error_text(error):
            return text
    if re.search(r"\bno\b.{0,40}\bto notify", log, re.IGNORECASE):
        return "the URL names no valid recipient"
    if errors:
        return f"Apprise failed with {type(errors[0]).__name__}"
    return "Apprise could not send it; `apprise -vv -b test URL` shows why"


def _status_text(status: int) -> str:
    if status < 300:
        return f"HTTP {status}, but the answer does not confirm the message"
    return f"HTTP {status}, {REDIRECT}" if status < 400 else f"HTTP {status}"


def _error_text(error: BaseException) -> str:
    import requests

    if isinstance(error, requests.ConnectTimeout):
        return "cannot connect: timed out"
    texts = [text for cause in _wrapped(error) if (text := _cause_text(cause))]
    if not texts:
        return ""
    return f"at the proxy: {texts[0]}" if isinstance(error, requests.exceptions.ProxyError) else texts[0]


def _wrapped(error: BaseException) -> Iterator[BaseException]:
    # urllib3 keeps some errors only as the argument of another one.
    for cause in causes(error):
        yield cause
        yield from (argument for argument in cause.args if isinstance(argument, BaseException))


def _cause_text(cause: BaseException) -> str:
    match cause:
        case ssl.SSLCertVerificationError():
            remedy = certificate_remedy(cause) or f"; {TRUST}"
            return f"the server's certificate is not accepted: {cause.verify_message}{remedy}"
        case ssl.SSLError():
            return f"TLS failed: {getattr(cause, 'reason', None) or type(cause).__name__}"
        case socket.gaierror():
            return f"the host name cannot be resolved: {cause.strerror}"
        case TimeoutError():
            return "no answer in time; `rto=SECONDS` in the URL sets the timeout"
        case smtplib.SMTPAuthenticationError():
            return f"SMTP {cause.smtp_code}, the login is refused"
        case smtplib.SMTPResponseException():
            return f"SMTP {cause.smtp_code}"
        case smtplib.SMTPRecipientsRefused():
            return "the mail server refuses the recipient"
        case ConnectionResetError() | smtplib.SMTPServerDisconnected():
            return "the connection was closed before the end of the answer"
        case HTTPException():
            return "the answer is not valid HTTP"
        case OSError(errno=int(number)):
            return f"cannot connect: {os.strerror(number)}"
        case OSError() if tunnel := re.match(r"Tunnel connection failed: (\d{3})", str(cause)):
            return f"HTTP {tunnel[1]}"
        case OSError() if str(cause).startswith("Could not find a suitable TLS CA"):
            return "the file in REQUESTS_CA_BUNDLE does not exist"
    return ""
