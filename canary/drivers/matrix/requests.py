"""Sends the requests of probes, and turns error answers into the errors of `Driver.send`."""

from collections.abc import Collection
from typing import Any, NamedTuple

import httpx
from msgspec.structs import replace

from canary.config.table import is_url
from canary.drivers import SendRefused, SendUnanswered
from canary.drivers.calls import RETURNS_REDIRECTS, decode_acknowledgement
from canary.drivers.matrix.actions import MatrixRequest, switched_off
from canary.drivers.matrix.errors import CHAT, problem_of
from canary.drivers.matrix.homeserver import Account
from canary.drivers.net.reuse import FOREIGN
from canary.drivers.network import is_confidential
from canary.drivers.node_names import answered_by


class Answer(NamedTuple):
    response: httpx.Response
    at: float

    def decoded[T](self, kind: type[T]) -> T:
        """Return the JSON body as `kind`.

        Raises SendRefused or SendUnanswered if the answer is an error or of another type.
        """
        return decode_acknowledgement(self.response, kind, CHAT, lambda response: problem_of(response).text)


async def send(account: Account, call: MatrixRequest, allowed: Collection[int] = ()) -> Answer:
    """Make a call once, as a user. Return an answer with success or an `allowed` status.

    Raises the errors of `ProbeDriver.perform`.
    """
    token = call.token or account.token
    options, door = account.shard.options, account.canary
    if call.path.startswith("/_synapse/"):
        door = replace(door, url=options["admin_url"] or door.url)
    elif call.is_routed:
        door = replace(door, url=options["router_url"] or options["admin_url"] or door.url)
    headers = {"Authorization": f"Bearer {token}"}
    if isinstance(call.body, bytes):
        headers["Content-Type"] = "application/octet-stream"
    request = account.calls.request(door, call.method, call.path, call.query, headers, call.body)
    request.extensions[RETURNS_REDIRECTS] = call.may_redirect
    answer = Answer(*await account.calls.send(door, request))
    if answer.response.has_redirect_location:
        return await _follow(account, answer.response)
    if not answer.response.is_success and answer.response.status_code not in allowed:
        with answered_by(account.node_of(answer.response), account.build_of(answer.response)):
            if not call.token and (refused := await account.refused_sender(answer.response, token)):
                raise refused
            if off := switched_off(answer.response, call):
                raise off
            answer.decoded(dict[str, Any])  # raises
    return answer


async def _follow(account: Account, redirect: httpx.Response) -> Answer:
    """Get a file from the address to which the homeserver redirects, such as that of a CDN."""
    source = redirect.request.url
    try:
        target = source.join(redirect.headers["Location"])
    except httpx.InvalidURL, ValueError:
        raise SendRefused("the homeserver redirects the download to an invalid address") from None
    # Errors show only the origin, because the rest of the URL may permit the access.
    origin = f"{target.scheme}://{target.netloc.decode()}"
    if not is_url(origin):
        raise SendRefused("the homeserver redirects the download to an address that is no http or https URL")
    if is_confidential(str(source)) and not is_confidential(origin):
        raise SendRefused(f"the homeserver redirects the download to {origin}, which has no TLS")
    there = replace(account.canary, url=origin)
    request = account.calls.request(there, "GET", target.raw_path.decode())
    request.extensions[FOREIGN] = (target.scheme, target.netloc) != (source.scheme, source.netloc)
    request.extensions[RETURNS_REDIRECTS] = True  # a further one is an error below
    answer = Answer(*await account.calls.send(there, request))
    if not answer.response.is_success:
        failure = SendUnanswered if answer.response.is_server_error else SendRefused
        raise failure(
            f"{origin}, to which the homeserver redirects the download, "
            f"answers HTTP {answer.response.status_code}"
        )
    return answer
