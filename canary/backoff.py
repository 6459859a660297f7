"""Computes how long to wait before the next attempt to reach a chat, a collector or an alert destination."""

import re
import time
from datetime import UTC
from email.utils import parsedate_to_datetime
from random import Random

_RATE_LIMIT = re.compile(
    r"rate.?limit|throttl(ed|ing)|\bflood(ing|.?wait|\b)|slow.?down|\btoo.?(fast|quick|often|frequent|much.?text|many.?(requests|messages))"
    r"|\bHTTP 429\b|closed with 4429\b",
    re.IGNORECASE,
)


def backoff_s(failures: int, first_s: float, max_s: float, random: Random) -> float:
    """Return how many seconds to wait after `failures` failed attempts in a row (1 or more).

    The wait doubles with each failure, from `first_s` up to `max_s`. It is then shortened by up to half at
    random, so that agents that failed together do not retry together.
    """
    doublings = min(failures - 1, 100)  # a float overflows at 1024, which an outage of some hours reaches
    return min(max_s, first_s * 2.0**doublings) * random.uniform(0.5, 1.0)


def retry_after_s(text: str) -> float:
    """Return how many seconds to wait, according to the value of an HTTP `Retry-After` header.

    The value is a number of seconds or a date. The result is 0 if the value is invalid.
    """
    if text.isdecimal():
        return float(text)
    try:
        date = parsedate_to_datetime(text)
        # The form of asctime names no zone, and is in UTC (RFC 9110, section 5.6.7).
        return max(0.0, date.replace(tzinfo=date.tzinfo or UTC).timestamp() - time.time())
    except ValueError, OverflowError:
        return 0.0


def names_rate_limit(error: str) -> bool:
    """Return True if an error or a close reason of a chat means that the client sends too fast.

    Websockets have no close code for that, and most chats no error code, so only the chat's words show it.
    """
    return _RATE_LIMIT.search(error) is not None
