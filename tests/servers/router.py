"""The reverse proxy in front of a homeserver's workers: `python -m tests.servers.router HOST PORT PATTERN=URL
...`.

A request goes to the URL of the first pattern that is in its path. If nothing answers there, it gets status
502.
"""

import sys

import httpx
import trio

from canary.drivers.network import Sockets
from canary.http.server import HttpResponse, HttpServer, ReceivedRequest, ServerLimits, listening_socket


async def main(host: str, port: str, *words: str) -> None:
    routes = dict(word.split("=") for word in words)
    client = httpx.AsyncClient(transport=Sockets().transport(), timeout=None)

    async def forward(request: ReceivedRequest) -> HttpResponse:
        url = next(url for pattern, url in routes.items() if pattern in request.path)
        try:
            answer = await client.request(
                request.method,
                f"{url}{request.path}?{request.query}",
                headers=request.headers,
                content=request.body,
            )
        except httpx.TransportError:
            return HttpResponse(502, "text/plain", b"Bad Gateway")
        return HttpResponse(answer.status_code, answer.headers["content-type"], answer.content)

    limits = ServerLimits(64, 64, kept_bytes=2**17)
    await HttpServer(forward, print, limits).run(listening_socket(host, int(port)))


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
