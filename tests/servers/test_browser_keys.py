"""`origin` and `compression` of the built-in drivers, on real servers behind a proxy that breaks them."""

import json
import tomllib
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

import pytest
import trio

from tests.servers.centrifugo import AUDIENCE, ISSUER, PAGE, Centrifugo
from tests.servers.synapse import installed_running
from tests.support.proving import HANG_S, canary

pytestmark = pytest.mark.servers


class BreakingProxy:
    """Renames the header `hidden` in the answers of one server."""

    def __init__(self, server_url: str) -> None:
        self.hidden = b""
        self._server = urlsplit(server_url)

    async def start(self, nursery: trio.Nursery) -> str:
        (listener,) = await nursery.start(partial(trio.serve_tcp, self._serve, 0, host="127.0.0.1"))
        return f"http://127.0.0.1:{listener.socket.getsockname()[1]}"

    async def _serve(self, client: trio.SocketStream) -> None:
        async def forward(source, sink, hidden):
            with suppress(trio.BrokenResourceError):
                async for data in source:
                    await sink.send_all(data.replace(hidden, b"X-Hidden") if hidden else data)
            both.cancel_scope.cancel()

        server = await trio.open_tcp_stream(self._server.hostname, self._server.port)
        async with server, trio.open_nursery() as both:
            both.start_soon(forward, client, server, b"")
            both.start_soon(forward, server, client, self.hidden)


async def run_canary(place, secret, *words):
    command = partial(canary, *words, cwd=place, within_s=2 * HANG_S, secret=secret, CHAT=secret)
    return await trio.to_thread.run_sync(command)


class _Centrifugo(Centrifugo):
    network = "127.0.123"  # test_centrifugo.py may run at the same time


async def test_compression_and_origin_on_centrifugo(tmp_path, nursery):
    with _Centrifugo(tmp_path / "cluster") as cluster:
        proxy, run = BreakingProxy(cluster.urls["n1"]), partial(run_canary, tmp_path, cluster.secret)
        chat = [await proxy.start(nursery), "--driver=centrifugo", "--secret-env=CHAT"]
        chat += [f"--set=audience={AUDIENCE}", f"--set=issuer={ISSUER}", "--set=min_nodes=1"]

        async def written(name):
            done = await run("init", *chat, f"--set=origin={PAGE}/chat", "--functions=text", "--config", name)
            assert done.code == 0, done.stderr
            return tomllib.loads((tmp_path / name).read_text())["shards"]["chat"]

        assert (await written("regions.toml"))["compression"] is True
        refused = await run("check", *chat, "--set=origin=https://other.test")
        assert "refuses a websocket from the page https://other.test" in refused.stdout + refused.stderr

        proxy.hidden = b"Sec-WebSocket-Extensions"
        assert "compression" not in await written("broken.toml")
        done = await run("check", *chat, "--json")
        warning = json.loads(done.stdout)["warnings"][0]
        assert (done.code, warning.startswith("WARNING"), "`compression = true`" in warning) == (
            0,
            True,
            True,
        )


@pytest.mark.long
async def test_a_proxy_that_breaks_cors_fails_only_a_matrix_shard_with_an_origin(tmp_path, nursery):
    with installed_running(tmp_path / "homeserver") as synapse:
        proxy, run = BreakingProxy(synapse.url), partial(run_canary, tmp_path, synapse.secret)
        chat = [await proxy.start(nursery), "--driver=matrix", "--secret-env=CHAT", "--set=sessions=kept"]
        check = partial(run, "check", *chat, "--heartbeats=2", "--set=min_nodes=1")
        done = await check(f"--set=origin={PAGE}")
        assert done.code == 0, done.stdout + done.stderr

        proxy.hidden = b"Access-Control-Allow-Origin"
        assert (await check()).code == 0
        done = await check(f"--set=origin={PAGE}")
        assert done.code == 1, done.stdout + done.stderr
        assert "lacks the header `Access-Control-Allow-Origin`" in done.stdout
