"""Finds the address of a Matrix homeserver: the configured one, or that to which its domain delegates.

Users know a homeserver by its name, such as `https://example.org`. If the server there is none itself, its
document `/.well-known/matrix/client` names the address of the client-server API.
"""

from typing import Any

import httpx
import msgspec
from msgspec.structs import replace

from canary.config.table import is_url
from canary.drivers import AttachError, WrongProtocol
from canary.drivers.calls import JUNK, Calls
from canary.drivers.codes import http_code
from canary.drivers.matrix.errors import problem_of
from canary.drivers.network import is_confidential
from canary.events import Canary

VERSIONS = "/_matrix/client/versions"
WELL_KNOWN = "/.well-known/matrix/client"
REDIRECTS_MAX = 5


class _Versions(msgspec.Struct):
    versions: list[str]


class _WellKnownDocument(msgspec.Struct):
    homeserver: Any = msgspec.field(name="m.homeserver", default=None)


def is_from_page(url: httpx.URL) -> bool:
    """Return whether a call needs the headers of CORS. `VERSIONS` is also asked of mere web sites."""
    return "/_matrix/" in url.path and not url.path.endswith(VERSIONS)


async def find_homeserver(canary: Canary, calls: Calls) -> str:
    """Return the base URL of the homeserver's API for `canary.url`.

    It is that address itself if a homeserver answers there, whatever its domain delegates to. Raises
    WrongProtocol if there is no homeserver, AttachError if no server answers, and OwnFault if this machine
    could not connect.
    """
    if await _is_homeserver(canary, calls):
        return canary.url
    if canary.entry:  # the addresses of another name would not be those of the nodes
        raise WrongProtocol(
            f"{canary.url} is no Matrix homeserver; with `address_per_node`, "
            "give the name of the homeserver's nodes"
        )
    where = str(httpx.URL(canary.url).join(WELL_KNOWN))
    response = await _get_document(canary, calls, where)
    if response.status_code == 404:
        raise WrongProtocol(
            f"{canary.url} is no Matrix homeserver, and {where} does not exist",
            code=http_code(response.status_code),
        )
    if response.status_code >= 500 or response.status_code == 429:
        raise AttachError(
            f"no answer from {where}: HTTP {response.status_code}", code=http_code(response.status_code)
        )
    address = _address_in(response, where, canary.url)
    if not await _is_homeserver(replace(canary, url=address), calls):
        raise WrongProtocol(f"{where} names {address}, which is no Matrix homeserver")
    return address


async def _is_homeserver(canary: Canary, calls: Calls) -> bool:
    response = await calls.attach(canary, calls.request(canary, "GET", VERSIONS), returns_redirects=True)
    if response.is_success:
        try:
            msgspec.json.decode(response.content, type=_Versions)
        except JUNK:
            return False
        return True
    problem = problem_of(response)
    if response.status_code >= 500 or problem.is_rate_limit:
        raise AttachError(
            f"{canary.url}{VERSIONS} gives no versions: {problem.text}", code=http_code(problem.status)
        )
    return bool(problem.code)


async def _get_document(canary: Canary, calls: Calls, where: str) -> httpx.Response:
    url = httpx.URL(where)
    for _ in range(REDIRECTS_MAX):
        request = calls.request(
            replace(canary, url=f"{url.scheme}://{url.netloc.decode()}"), "GET", url.raw_path.decode()
        )
        response = await calls.attach(canary, request, returns_redirects=True)
        if not response.has_redirect_location:
            return response
        url = url.join(response.headers["Location"])
        if not is_url(str(url)) or (is_confidential(where) and not is_confidential(str(url))):
            break
    raise WrongProtocol(f"{where} redirects to {url}, and not to a document")


def _address_in(response: httpx.Response, where: str, configured: str) -> str:
    if not response.is_success:
        raise WrongProtocol(
            f"{where} cannot be read: HTTP {response.status_code}", code=http_code(response.status_code)
        )
    try:
        homeserver = msgspec.json.decode(response.content, type=_WellKnownDocument).homeserver
    except JUNK:
        raise WrongProtocol(f"{where} is not a JSON object") from None
    address = homeserver.get("base_url") if isinstance(homeserver, dict) else None
    if not isinstance(address, str):
        raise WrongProtocol(f"{where} has no `base_url` in `m.homeserver`")
    address = address.rstrip("/")
    if "@" in address or not is_url(address):
        raise WrongProtocol(f"{where} names `{address[:200]}` as `base_url`, which is not a URL")
    if is_confidential(configured) and not is_confidential(address):
        raise WrongProtocol(f"{where} names {address}, which has no TLS: tokens would be sent in clear text")
    return address
