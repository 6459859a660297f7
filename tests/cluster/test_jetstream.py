"""The configuration of nats-server, and a shard that loses one of its servers."""

import json
import os
import signal
from pathlib import Path

import pytest

from cluster.jetstream import BinaryMissing, find_binary
from tests.support.proving import wait_until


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
