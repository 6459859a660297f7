"""Real Socket.IO chats that lack an echo, an acknowledgement, a store, long texts, new rooms or new
accounts.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.servers.custom.drills import NO_STORE, checks_not_passed
from tests.servers.custom.stacks import SimpleChats
from tests.support.proving import canary

pytestmark = pytest.mark.servers

ANSWERS = """
    subscribe.expect = { ok = true }
    send.expect = { ok = true }
"""
NO_ANSWERS = """
    subscribe.confirm = "probe"
    send.ack = "echo"
"""
CHATS = {
    "no-store": ANSWERS,
    "no-echo": f"{ANSWERS}send.echo = false",
    "no-answer": NO_ANSWERS,
    "short-texts": f"{ANSWERS}text_max = 300",
    "existing-rooms": f"{ANSWERS}rooms = [7, 8]",
    "one-account": f'{ANSWERS}user = "monitor"',
    "rendered": f"{ANSWERS}verbatim = false",
    "minimal": f"{NO_ANSWERS}send.echo = false\ntext_max = 300\nrooms = [7]\n"
    'user = "monitor"\nverbatim = false',
}
"""The namespace of each chat in `apps/simple_chats.js` -> what its description adds to the common lines."""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleChats]:
    with SimpleChats(tmp_path_factory.mktemp("simple") / "node") as server:
        yield server


def config(server: SimpleChats, *chats: str) -> str:
    """Return a regions.toml with a shard for each chat."""
    shards = [
        f"""
        [shards.{chat}]
        region = "here"
        driver = "custom"
        preset = "socket.io"
        secret_env = "CHAT_SECRET"
        nodes = {{ {chat}-a = "{server.urls["n1"]}", {chat}-b = "{server.urls["n1"]}" }}
        connect = {{ namespace = "{chat}", auth = {{ user = "{{user}}", password = "{{secret}}" }} }}
        subscribe.frame = ["join", "{{room}}"]
        send.frame = ["say", "{{room}}", "{{text}}"]
        {CHATS[chat]}
        """
        for chat in chats
    ]
    return "\n".join([f"regions.here.watches = {list(chats)}", *shards])


def test_all_are_healthy(server: SimpleChats, tmp_path: Path):
    (tmp_path / "regions.toml").write_text(config(server, *CHATS))
    # Enough heartbeats that some are large, and some are not ASCII.
    done = canary("check", "--heartbeats", 8, cwd=tmp_path, secret=server.secret, CHAT_SECRET=server.secret)
    assert (done.code, "HEALTHY" in done.stdout) == (0, True), done.stdout + done.stderr


def test_the_driver_check_passes_on_a_chat_that_lacks_everything(server: SimpleChats, tmp_path: Path):
    unshown = checks_not_passed(server, config(server, "minimal"), tmp_path)
    assert unshown.keys() == NO_STORE | {"outsiders", "altered", "probes-are-no-heartbeats"}
