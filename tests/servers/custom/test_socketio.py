"""The preset `socket.io` on three real nodes with the Redis adapter."""

import pytest

from tests.servers.custom.drills import NO_REPLAY, SeveralNodes
from tests.servers.custom.stacks import SocketIo
from tests.servers.fleet import watching
from tests.support.proving import canary

pytestmark = pytest.mark.servers

EVENTS = """
    send.take = { target = "id" }
    events.edit.frame = ["edit", { room = "{room}", id = "{target}", text = "{text}" }]
    events.edit.expect = { ok = true }
    events.edit.arrives = ["edited", { id = "{target}", text = "{text}" }]
    events.reaction.frame = ["react", { room = "{room}", id = "{target}", emoji = "+1" }]
    events.reaction.arrives = ["reacted", { id = "{target}", user = "{user}" }]
    events.typing = { frame = ["typing", "{room}"], arrives = ["typing", { user = "{user}" }] }
"""


class TestSocketIo(SeveralNodes):
    kind = SocketIo
    unshown = NO_REPLAY

    def test_described_events_are_probed_and_edits_that_stay_on_one_node_are_named(self, stack, tmp_path):
        path = tmp_path / "regions.toml"
        path.write_text(watching("custom", stack.urls, stack.description + EVENTS))
        stack.kill("n2")
        stack.start("n2", "--local-edits")
        done = canary("check", "--config", path, "--json", CHAT_SECRET=stack.secret)
        states = {one["function"]: one["state"] for one in done.json["functions"]}
        assert (done.code, states) == (1, {"edit": "failed", "reaction": "ok", "typing": "ok"}), done
        assert "n2" in done.json["diagnosis"]
        assert done.json["delivered"] == done.json["judged"]
