"""The configuration of nats-server, and a shard that loses one of its servers."""

import asyncio
import json
import os
import signal
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest
from nats.errors import NoServersError

from cluster.addresses import NATS_PORT, Layout
from cluster.jetstream import BinaryMissing, configuration, find_binary, start_server
from cluster.stack import accepts_connections
from cluster.store import Store, await_routes
from tests.support.proving import HANG_S, wait_until, want_nats_server


def test_a_nats_server_is_found_on_path_then_beside_python_then_in_the_folder_of_debian(
    tmp_path, monkeypatch
):
    places = [tmp_path / name for name in ("path", "python", "debian")]
    monkeypatch.setenv("PATH", str(places[0]))
    monkeypatch.setattr("sysconfig.get_path", lambda *_: str(places[1]))
    for place in places:
        place.mkdir()
        (place / "nats-server").write_text("")
        (place / "nats-server").chmod(0o755)
    for place in places:
        assert find_binary(debian_place=str(places[2])) == str(place / "nats-server")
        (place / "nats-server").unlink()
    with pytest.raises(BinaryMissing):
        find_binary(debian_place=str(places[2]))


@pytest.mark.slow
def test_acknowledged_messages_survive_the_loss_of_a_nats_server(
    start, cluster_of, connected, name, tmp_path
):
    up = start(tmp_path / "state", "--net", 46, "--regions", "lossy")
    up.wait_ready()
    cluster = cluster_of(up, "lossy")
    user = name("alice")
    channel = cluster.make_channel(user)
    watcher = connected(cluster, user, 2)
    cluster.watch(watcher, channel, node=2)
    message = cluster.send(None, 3, channel, text="x", user_id=user).json()["message"]["id"]
    servers = json.loads((up.state / "cluster.json").read_text())["processes"]
    lost = servers["nats:lossy-1"]["pid"]
    os.kill(lost, signal.SIGSTOP)
    threads = list(Path(f"/proc/{lost}/task").glob("*/status"))  # on a busy machine, some run for a while
    wait_until(lambda: all("State:\tT" in thread.read_text() for thread in threads))
    cut_off = cluster.call(None, 1, "GET", f"/messages/{message}")
    assert (cut_off.status_code, cut_off.json()["code"]) == (408, 23), (
        "a node without its store must not answer from memory"
    )
    os.kill(lost, signal.SIGKILL)
    for node in (1, 2, 3):
        wait_until(
            lambda node=node: cluster.call(None, node, "GET", f"/messages/{message}").status_code == 200, 30
        )
    # The node of the lost server continues with the remaining servers.
    after = cluster.send(None, 1, channel, text="x", user_id=user).json()["message"]["id"]
    assert watcher.until(message=after)[-1]["type"] == "message.new"
    up.process.terminate()
    assert up.ended() == 0


def test_opening_the_stream_stores_nothing(tmp_path):
    layout = Layout(("waiting",), 1, net=46)
    node = layout.shard("waiting")[0]

    async def go():
        server = await start_server(want_nats_server(), layout, node, tmp_path, tmp_path / "stderr")
        try:
            store = await connect(node)
            assert await store.join(1, lambda sequence, event: None) == 0
            assert await store.last_sequence() == 0
            assert await store.append({"type": "message.new"}) == 1
            assert await store.join(1, lambda sequence, event: None) == 1
            await store.close()
        finally:
            await server.terminate(HANG_S)

    async def connect(node):
        while True:  # until the server listens
            with suppress(NoServersError):
                return await Store.connect(node.nats_url, node.name)

    asyncio.run(go())


def test_the_wait_for_routes_ends_only_if_each_server_reaches_all(tmp_path):
    layout = Layout(("one", "other"), 2, net=46)
    first, second, third, _ = nodes = list(layout.nodes())

    async def go():
        async with AsyncExitStack() as stack, asyncio.timeout(HANG_S):
            for node in nodes:
                server = await start_server(want_nats_server(), layout, node, tmp_path, tmp_path / "stderr")
                stack.push_async_callback(server.terminate, HANG_S)
                while not await accepts_connections(node.host, NATS_PORT):  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            await await_routes([first.nats_url, second.nats_url])
            with pytest.raises(TimeoutError):  # no route joins two shards
                await asyncio.wait_for(await_routes([first.nats_url, second.nats_url, third.nats_url]), 0.3)

    asyncio.run(go())


def test_a_nats_server_has_routes_to_its_peers_and_no_cluster_section_without_peers(tmp_path):
    alone = Layout(("a",), 1)
    assert "cluster" not in json.loads(configuration(alone, alone.shard("a")[0], tmp_path))
    three = Layout(("a", "b"), 3)
    first, second, third = three.shard("b")
    settings = json.loads(configuration(three, second, tmp_path))
    assert settings["cluster"]["routes"] == [first.route_url, third.route_url]
    assert settings["listen"] == "127.2.0.2:4222"
