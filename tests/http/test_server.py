"""The HTTP server after a bug. `tests/outputs/web/test_http_server.py` has its limits."""

from random import Random

import trio
from trio.testing import wait_all_tasks_blocked

from canary.http.server import HttpResponse, HttpServer, listening_socket
from canary.supervision import supervising


async def ask(port, path):
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
        await stream.send_all(b"GET %b HTTP/1.1\r\nHost: a\r\n\r\n" % path)
        return await stream.receive_some()


async def answer(request):
    return HttpResponse(200, "text/plain", {"/": b"page"}[request.path])


class FailingOnce(HttpServer):
    """Has a bug outside the isolation of its first connection."""

    has_failed = False

    async def _serve_isolated(self, stream):
        if not self.has_failed:
            self.has_failed = True
            await stream.receive_some()
            raise KeyError
        await super()._serve_isolated(stream)


async def test_it_answers_at_the_same_address_after_bugs_and_frees_it_at_the_end(mock_clock):
    listener = listening_socket("127.0.0.1", 0)
    port, server = listener.getsockname()[1], FailingOnce(answer, print, part="pages")
    with supervising(lambda _: None, Random(1)) as supervisor:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.run, listener)
            assert await ask(port, b"/") == b""
            await wait_all_tasks_blocked()
            mock_clock.jump(2)
            assert (await ask(port, b"/")).endswith(b"page")
            mock_clock.jump(1)
            assert await ask(port, b"/bug") == b""
            assert server.interrupted_at == 3
            assert (await ask(port, b"/")).endswith(b"page")
            nursery.cancel_scope.cancel()
    assert supervisor.bugs == {"pages": 2}
    assert listener.fileno() == -1
