"""The official Python SDK (PyPI `stream-chat`), unmodified, against the cluster.

That SDK uses only the REST API: it has no websocket. So it does users, tokens, channels, watching, sending,
reading and replay. The websocket is opened with the library `websockets` and a token that the SDK created.
The SDK calls node 1, the websocket is on node 2, and stored messages are read through node 3.
"""

import json
import os
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Queue
from urllib.parse import urlencode

import httpx
import pytest
from stream_chat import StreamChat
from stream_chat.base.exceptions import StreamAPIException
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect

from tests.support.proving import HANG_S, cluster_running, wait_until

pytestmark = pytest.mark.sdk

LIVE_WITHIN_S = 5.0
WEBHOOK_NET = 61


@dataclass(frozen=True, slots=True)
class Room:
    """A channel of alice and bob with three SDK clients, one for each node."""

    clients: tuple[StreamChat, ...]
    channel_id: str

    @property
    def cid(self) -> str:
        return f"messaging:{self.channel_id}"

    def on(self, node: int):
        """Return the SDK's channel object that calls the node with this number."""
        return self.clients[node - 1].channel("messaging", self.channel_id)

    def watch(self, connection_id: str) -> None:
        """Start a watch through node 1. The websocket may be on any node."""
        self.clients[0].post(
            f"channels/messaging/{self.channel_id}/query",
            params={"user_id": "bob", "connection_id": connection_id},
            data={"watch": True, "state": True},
        )

    def send(self) -> str:
        message_id = str(uuid.uuid4())
        answer = (
            self.clients[0]
            .channel("messaging", self.channel_id)
            .send_message({"id": message_id, "text": "hello"}, "alice")
        )
        assert answer["message"]["id"] == message_id
        return message_id


@pytest.fixture
def room(shard) -> Iterator[Room]:
    clients = tuple(StreamChat(shard.api_key, shard.secret, base_url=url) for url in shard.urls)
    clients[0].upsert_users([{"id": "alice", "name": "Alice"}, {"id": "bob"}])
    room = Room(clients, f"sdk-python-{uuid.uuid4().hex[:12]}")
    clients[0].channel("messaging", room.channel_id, {"members": ["alice", "bob"]}).create("alice")
    yield room
    for client in clients:
        client.session.close()


@contextmanager
def bobs_socket(shard, room: Room) -> Iterator[tuple[ClientConnection, dict]]:
    """Yield Bob's open websocket on node 2, and its hello."""
    token = room.clients[1].create_token("bob")
    query = {
        "json": json.dumps({"user_id": "bob", "user_details": {"id": "bob"}}),
        "api_key": shard.api_key,
        "authorization": token,
        "stream-auth-type": "jwt",
    }
    url = shard.urls[1].replace("http", "ws", 1)
    with connect(f"{url}/connect?{urlencode(query)}") as socket:
        yield socket, json.loads(socket.recv(LIVE_WITHIN_S))


def wait_message(socket: ClientConnection, message_id: str) -> dict:
    """Return the event `message.new` of this message.

    Raises TimeoutError if no event arrives for LIVE_WITHIN_S.
    """
    while True:
        event = json.loads(socket.recv(LIVE_WITHIN_S))
        if event["type"] == "message.new" and event["message"]["id"] == message_id:
            return event


def replayed_ids(room: Room, since: datetime) -> list[str]:
    """Return the ids of the messages that node 3 replays to Bob. The SDK has no method for /sync."""
    body = {"channel_cids": [room.cid], "last_sync_at": since.isoformat(), "user_id": "bob"}
    answer = room.clients[2].post("sync", data=body)
    return [event["message"]["id"] for event in answer["events"] if event["type"] == "message.new"]


def test_a_token_minted_by_the_sdk_opens_a_socket_that_names_its_node(shard, room):
    with bobs_socket(shard, room) as (socket, hello):
        assert hello["type"] == "health.check"
        assert hello["me"]["id"] == "bob"
        assert "us-east-2" in hello["connection_id"]
        assert socket.response is not None
        assert socket.response.headers["x-chat-node"] == "us-east-2"


def test_a_message_sent_on_one_node_arrives_live_on_another(shard, room):
    with bobs_socket(shard, room) as (socket, hello):
        room.watch(hello["connection_id"])
        event = wait_message(socket, room.send())
    assert event["cid"] == room.cid
    assert event["user"]["id"] == "alice"


def test_a_sent_message_is_read_back_through_every_node(room):
    message_id = room.send()
    for client in room.clients:
        assert client.get_message(message_id)["message"]["text"] == "hello"


def test_sending_an_id_twice_is_refused_with_code_4(room):
    message = {"id": room.send(), "text": "hello"}
    for client in room.clients:
        with pytest.raises(StreamAPIException) as refusal:
            client.channel("messaging", room.channel_id).send_message(message, "alice")
        assert (refusal.value.status_code, refusal.value.error_code) == (400, 4)
        assert "already exists" in refusal.value.error_message


def test_sync_replays_what_was_sent_since(room):
    sent = [room.send(), room.send()]
    newest = room.clients[0].get_message(sent[1])["message"]["created_at"]
    after = datetime.fromisoformat(newest)
    assert replayed_ids(room, after - timedelta(minutes=1)) == sent
    assert replayed_ids(room, after + timedelta(seconds=5)) == []


def test_a_message_is_edited_answered_and_deleted_through_different_nodes(room):
    first, second, third = room.clients
    message_id = room.send()
    second.update_message({"id": message_id, "text": "replaced", "user_id": "alice"})
    third.update_message_partial(message_id, {"set": {"mood": "good"}}, "alice")
    room.on(1).send_reaction(message_id, {"type": "like"}, "bob")
    room.on(2).send_reaction(message_id, {"type": "sad"}, "bob")
    room.on(3).delete_reaction(message_id, "sad", "bob")
    reply = room.on(2).send_message({"text": "reply", "parent_id": message_id}, "bob")["message"]
    stored = first.get_message(message_id)["message"]
    assert (stored["text"], stored["mood"], stored["reply_count"]) == ("replaced", "good", 1)
    assert [one["type"] for one in room.on(3).get_reactions(message_id)["reactions"]] == ["like"]
    assert room.on(3).get_replies(message_id, limit=5)["messages"] == [reply]
    assert [one["message"]["id"] for one in third.search({"cid": room.cid}, "replaced")["results"]] == [
        message_id
    ]
    second.delete_message(message_id)
    assert third.get_message(message_id)["message"]["type"] == "deleted"
    second.delete_message(message_id, hard=True)
    with pytest.raises(StreamAPIException, match="does not exist"):
        third.get_message(reply["id"])


def test_an_added_member_has_the_channel_and_its_unread_count_until_it_is_removed(room):
    guest, third = f"guest-{room.channel_id}", room.clients[2]
    room.on(1).add_members([guest])
    room.send()
    assert third.unread_counts(guest)["total_unread_count"] == 1
    room.on(2).mark_read(guest)
    assert third.unread_counts(guest)["total_unread_count"] == 0
    of_guest = {"members": {"$in": [guest]}}
    assert [one["channel"]["cid"] for one in third.query_channels(of_guest)["channels"]] == [room.cid]
    room.on(2).remove_members([guest])
    assert third.query_channels(of_guest)["channels"] == []


def test_a_user_with_a_socket_is_online(shard, room):
    with bobs_socket(shard, room):
        wait_until(lambda: room.clients[2].query_users({"id": "bob"})["users"][0]["online"])


def test_files_messages_and_channels_leave_the_store_when_they_are_deleted(shard, room, tmp_path):
    def stored() -> tuple[int, int, int]:
        counts = httpx.get(f"{shard.urls[2]}/stored").json()
        return counts["files"], counts["messages"], counts["channels"]

    files, messages, channels = stored()
    (tmp_path / "file").write_bytes(data := os.urandom(2000))
    url = room.on(1).send_file(str(tmp_path / "file"), "random.bin", {"id": "alice"})["file"]
    assert httpx.get(url.replace(shard.urls[0], shard.urls[1])).content == data
    old, _ = room.send(), room.send()
    assert stored() == (files + 1, messages + 2, channels)
    room.on(2).delete_file(url)
    room.on(2).truncate(
        hard_delete=True, truncated_at=room.clients[0].get_message(old)["message"]["created_at"]
    )
    assert stored() == (files, messages + 1, channels)
    room.on(2).delete(hard=True)
    assert stored() == (files, messages, channels - 1)


def test_a_webhook_is_repeated_after_an_error_and_has_a_signature_that_the_sdk_accepts(tmp_path):
    requests = Queue()

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            requests.put((self.headers, self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(500 if self.headers["x-webhook-attempt"] == "1" else 200)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        options = ["--regions", "one", "--nodes", 1, "--webhook", f"http://127.0.0.1:{server.server_port}/"]
        with cluster_running(tmp_path / "cluster", WEBHOOK_NET, *options) as cluster:
            client = StreamChat(
                cluster.ready["api_key"], cluster.secret, base_url=cluster.nodes("one")["one-1"]["url"]
            )
            with client.session:
                assert len(client.get_app_settings()["app"]["event_hooks"]) == 1
                client.channel("messaging", "hooked").create("alice")
                client.channel("messaging", "hooked").send_message({"text": "hello"}, "alice")
            (first, _), (second, body) = requests.get(timeout=HANG_S), requests.get(timeout=HANG_S)
        server.shutdown()
    assert (second["x-webhook-id"], second["x-webhook-attempt"]) == (first["x-webhook-id"], "2")
    assert client.verify_webhook(body, second["x-signature"])
    assert json.loads(body)["message"]["text"] == "hello"


def test_rate_limit_headers_are_read_by_the_sdk(room):
    limit = room.clients[0].get_message(room.send()).rate_limit()
    assert limit is not None
    assert 0 <= limit.remaining <= limit.limit
    assert limit.limit > 0


def test_a_client_receives_messages_again_after_its_node_was_restarted(shard, room):
    with bobs_socket(shard, room) as (socket, hello):
        room.watch(hello["connection_id"])
        before = wait_message(socket, room.send())
        build = shard.roll()
        with pytest.raises(ConnectionClosed) as closed:
            wait_message(socket, "none")
    assert closed.value.rcvd is not None
    assert closed.value.rcvd.code == 1001

    missed = room.send()
    assert missed in replayed_ids(room, datetime.fromisoformat(before["message"]["created_at"]))
    with bobs_socket(shard, room) as (socket, hello):
        assert build in hello["connection_id"]
        room.watch(hello["connection_id"])
        wait_message(socket, room.send())
