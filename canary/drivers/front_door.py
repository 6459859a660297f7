"""Recognises the answers that a cache or a firewall gives in place of the chat."""

import re

import httpx

from canary.drivers.codes import http_code
from canary.drivers.driver import LookFailed, LookImpossible, SendRefused, Unreachable

CHALLENGE_HEADERS = {
    "cf-mitigated": ("challenge",),  # Cloudflare
    "x-amzn-waf-action": ("challenge", "captcha"),  # AWS WAF, with the status 202 or 405
}

AGE_MAX_S = 2
"""A copy of this age is as good as the chat's answer, because a lookup is repeated for longer."""

HIT_HEADERS = ("x-cache", "x-cache-status", "cf-cache-status")
HIT = re.compile(r"hit|stale|updating", re.IGNORECASE)
"""nginx sends no `Age`, so only such a header shows its cache."""


class Challenged(Unreachable, SendRefused, LookFailed):
    """Raised when a firewall answers with its challenge for bots. The request has not reached the chat."""


def challenge_in(url: str, status: int, headers: httpx.Headers) -> Challenged | None:
    """Return the error for an answer from `url` that is a challenge for bots, or else None."""
    if status == httpx.codes.OK or not any(
        headers.get(name) in values for name, values in CHALLENGE_HEADERS.items()
    ):
        return None
    return Challenged(
        f"a firewall in front of {url} challenges canary as a bot (HTTP {status}), which browsers may pass; "
        "exempt canary's address from that rule",
        code=http_code(status),
    )


def reject_cached(response: httpx.Response) -> None:
    """Raise LookImpossible if a successful answer may be too old to show that a message is missing."""
    age = response.headers.get("age", "")
    if re.fullmatch(r"[0-9]{1,10}", age):
        is_old = int(age) > AGE_MAX_S
    else:
        is_old = any(HIT.search(response.headers.get(name, "")) for name in HIT_HEADERS)
    if is_old and response.is_success:
        raise LookImpossible(
            f"a cache in front of {response.request.url.host} has answered with an earlier copy; "
            "exempt the chat's history from caching"
        )
