"""Decides which cookies a browser keeps from a chat that is on another site than the page.

Chromium keeps only those with `SameSite=None; Secure`, and treats a cookie without `SameSite` as `Lax`.
"""

from functools import cache

import httpx
from publicsuffixlist import PublicSuffixList

from canary.config.addresses import is_address, is_loopback, is_public_name
from canary.drivers.net.tls import warn_once
from canary.drivers.text import clean_text
from canary.drivers.web.cors import CrossOrigin

NAME_CHARS = 40


def without_refused_cookies(
    answer: httpx.Response, rules: CrossOrigin, is_front_door: bool
) -> httpx.Response:
    """Return the headers of `answer` with only the cookies that the users' browsers keep.

    Canary may connect to another address than users do. If that is possible, a cookie is kept and only causes
    a warning. `is_front_door` is False for the address of a single node.
    """
    cookies, page, chat = answer.headers.get_list("set-cookie"), httpx.URL(rules.origin), answer.request.url
    refused = [cookie for cookie in cookies if not _allows_other_sites(cookie)]
    is_cross_site = _site(page) != _site(chat) if rules.is_cross_site is None else rules.is_cross_site
    if not (refused and is_cross_site):
        return answer
    name = clean_text(refused[0].partition("=")[0], NAME_CHARS)
    lack = f"the cookie {name} lacks `SameSite=None; Secure`, so browsers at {rules.origin} drop it"
    if not (rules.is_cross_site or (is_front_door and _are_for_users(page, chat))):
        warn_once(f"{lack} if the chat is on another site; write `connect.cross_site = true` or `false`")
        return answer
    warn_once(
        f"{lack}, as canary does; if users reach the chat on that site, write `connect.cross_site = false`"
    )
    kept = [("set-cookie", cookie) for cookie in cookies if cookie not in refused]
    return httpx.Response(200, headers=httpx.Headers(kept, answer.headers.encoding), request=answer.request)


def _allows_other_sites(cookie: str) -> bool:
    attributes = {"".join(attribute.lower().split()) for attribute in cookie.split(";")[1:]}
    return {"samesite=none", "secure"} <= attributes


def _site(url: httpx.URL) -> tuple[str, str]:
    domain = None if is_address(url.host) else _public_suffixes().privatesuffix(url.host)
    return url.scheme, domain or url.host


@cache
def _public_suffixes() -> PublicSuffixList:
    return PublicSuffixList()  # the package's own copy of the list; nothing is downloaded


def _are_for_users(*urls: httpx.URL) -> bool:
    """Return True if all are public addresses, or all are on this machine."""
    return all(map(_is_public, urls)) or all(is_loopback(url.host) for url in urls)


def _is_public(url: httpx.URL) -> bool:
    return url.scheme == "https" and is_public_name(url.host)
