"""Receives the alerts of a rehearsal on this machine, to show what a person on call would have read."""

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from html import unescape
from urllib.request import getproxies

import msgspec
import trio

from canary.config import Alerts, Config, Destination, Secret
from canary.http.server import HttpResponse, HttpServer, ReceivedRequest, ServerLimits, listening_socket

MESSAGE_BYTES_MAX = 65_536


class _SlackMessage(msgspec.Struct):
    text: str


@asynccontextmanager
async def on_call(
    config: Config, show: Callable[[str, str], None], say: Callable[[str], None]
) -> AsyncIterator[Config]:
    """Serve a webhook in Slack's format on loopback.

    Yield `config` with it as the only destination, and without peers. `show` gets the first word of each
    message, such as `PAGE`, and its text. `say` gets the report of a bug.
    """

    async def answer(request: ReceivedRequest) -> HttpResponse:
        try:
            text = msgspec.json.decode(request.body, type=_SlackMessage).text
        except msgspec.DecodeError:
            return HttpResponse(400, "text/plain", b"invalid_payload")
        word, _, lines = unescape(text).partition("* ")
        show(word.removeprefix("*"), lines.rpartition("\n")[0])  # the last line names the agent
        return HttpResponse(200, "text/plain", b"ok")

    limits = ServerLimits(kept_bytes=MESSAGE_BYTES_MAX, read_bytes=MESSAGE_BYTES_MAX)
    with listening_socket("127.0.0.1", 0) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        _exempt_from_proxy(address)
        destination = Destination("on-call", "slack", (Secret(f"http://{address}"),))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(HttpServer(answer, say, limits).run, listener)
            yield replace(config, alerts=Alerts((destination,)), agent=replace(config.agent, peers=()))
            nursery.cancel_scope.cancel()


def _exempt_from_proxy(address: str) -> None:
    # Alerts follow HTTP_PROXY, and a proxy on another machine cannot reach this address.
    if variables := getproxies():
        os.environ["no_proxy"] = ",".join(filter(None, [variables.get("no"), address]))
