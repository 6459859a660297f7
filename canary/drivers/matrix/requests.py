"""Sends the requests of probes, and turns error answers into the errors of `Driver.send`."""

from collections.abc import Collection
from typing import Any, NamedTuple

import httpx
from msgspec.structs import replace

from canary.drivers.calls import T, decode_acknowledgement
from canary.drivers.matrix.actions import MatrixRequest, switched_off
from canary.drivers.matrix.errors import CHAT, problem_of
from canary.drivers.matrix.homeserver import Account


class Answer(NamedTuple):
    response: httpx.Response
    at: float

    def decoded(self, kind: type[T]) -> T:
        """Return the JSON body as `kind`. Raises SendRefused or SendUnanswered if the answer is an error or of another type."""
        return decode_acknowledgement(self.response, kind, CHAT, lambda response: problem_of(response).text)


async def send(
    account: Account, call: MatrixRequest, traceparent: str = "", allowed: Collection[int] = ()
) -> Answer:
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
    if traceparent:
        headers["traceparent"] = traceparent
    if isinstance(call.body, bytes):
        headers["Content-Type"] = "application/octet-stream"
    request = account.calls.request(door, call.method, call.path, call.query, headers, call.body)
    answer = Answer(*await account.calls.send(door, request))
    if not answer.response.is_success and answer.response.status_code not in allowed:
        if not call.token and (refused := await account.refused_sender(answer.response, token)):
            raise refused
        if off := switched_off(answer.response, call):
            raise off
        answer.decoded(dict[str, Any])  # raises
    return answer
