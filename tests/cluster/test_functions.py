"""The functions of the chat besides new messages. Each is caused on one node and observed on another."""

import json
import os
from dataclasses import dataclass
from typing import Any

import httpx
import pytest


@dataclass
class Room:
    """A channel that Alice owns, with one message of hers. Bob is a member and watches it on node 2."""

    cluster: Any
    alice: str
    bob: Any
    id: str
    message: str

    @property
    def path(self) -> str:
        return f"/channels/messaging/{self.id}"

    def call(self, user, node, method, path, body=None, **query):
        return self.cluster.call(user, node, method, path, body, **query).raise_for_status().json()

    def send(self, **message):
        return self.cluster.send(self.alice, 1, self.id, **message).raise_for_status().json()["message"]

    def seen(self, kind):
        return self.bob.until(type=kind)[-1]

    def history(self, **wanted):
        state = self.call(self.alice, 3, "POST", f"{self.path}/query", {"state": True, "messages": wanted})
        return [message["id"] for message in state["messages"]]

    def replay(self):
        request = {"channel_cids": [f"messaging:{self.id}"], "last_sync_at": self.bob.hello["created_at"]}
        return [event["type"] for event in self.call(self.alice, 3, "POST", "/sync", request)["events"]]

    def stored(self):
        return self.cluster.http.get(f"{self.cluster.url(3)}/stored").json()

    def upload(self, data):
        return self.cluster.http.post(
            f"{self.cluster.url(1)}{self.path}/file",
            params={"api_key": self.cluster.up.ready["api_key"]},
            headers={"authorization": self.cluster.token(self.alice)},
            files={"file": ("a b.bin", data)},
        )


@pytest.fixture
def room(shared, connected, name) -> Room:
    alice, bob = name("alice"), name("bob")
    channel, client = shared.make_channel(alice, bob), connected(shared, bob, 2)
    watch = {"watch": True, "presence": True, "connection_id": client.connection}
    shared.call(bob, 3, "POST", f"/channels/messaging/{channel}/query", watch).raise_for_status()
    return Room(
        shared, alice, client, channel, shared.send(alice, 1, channel, text="one").json()["message"]["id"]
    )


def test_an_edit_changes_the_message_and_keeps_its_reactions(room):
    path = f"/messages/{room.message}"
    room.call(room.bob.user, 3, "POST", f"{path}/reaction", {"reaction": {"type": "like", "own": 1}})
    assert room.seen("reaction.new")["reaction"]["own"] == 1
    room.call(room.alice, 1, "PUT", path, {"set": {"text": "two", "own": 2}})
    assert room.seen("message.updated")["message"]["own"] == 2
    room.call(room.alice, 1, "POST", path, {"message": {"text": "three"}})
    stored = room.call(room.alice, 3, "GET", path)["message"]
    assert (stored["text"], stored["reaction_counts"], "own" in stored) == ("three", {"like": 1}, False)
    assert room.replay() == ["message.new", "reaction.new", "message.updated", "message.updated"]
    assert room.cluster.call(room.bob.user, 1, "PUT", path, {"set": {"text": "x"}}).status_code == 403
    assert room.cluster.call(room.alice, 1, "PUT", path, {"set": {"cid": "x"}}).status_code == 400


def test_a_reply_is_in_its_thread_only_and_a_hard_delete_removes_the_whole_thread(room):
    reply = room.send(text="reply", parent_id=room.message)
    assert room.bob.until(message=reply["id"])[-1]["type"] == "message.new"
    assert room.history() == [room.message]
    assert room.call(room.alice, 3, "GET", f"/messages/{room.message}/replies")["messages"] == [reply]
    assert room.cluster.send(room.alice, 1, room.id, parent_id=reply["id"]).json()["code"] == 21
    before = room.stored()["messages"]
    room.call(room.alice, 1, "DELETE", f"/messages/{room.message}", hard="true")
    assert room.seen("message.deleted")["hard_delete"]
    assert (room.stored()["messages"], room.replay()) == (before - 2, ["message.deleted"])


def test_unread_counts_rise_with_messages_that_are_not_silent_and_fall_with_the_read_marker(room):
    assert room.seen("message.new")["total_unread_count"] == 1
    room.send(silent=True)
    assert "total_unread_count" not in room.seen("message.new")
    room.send(text="two")
    assert room.seen("message.new")["total_unread_count"] == 2
    room.call(room.bob.user, 3, "POST", f"{room.path}/read", {"message_id": room.message})
    assert room.seen("message.read")["last_read_message_id"] == room.message
    assert room.seen("notification.mark_read")["total_unread_count"] == 1
    room.call(room.bob.user, 3, "POST", f"{room.path}/read", {})
    assert room.call(room.bob.user, 1, "GET", "/unread")["total_unread_count"] == 0


def test_presence_reaches_only_the_watchers_who_asked_for_it(room, connected):
    other = connected(room.cluster, room.bob.user, 3)
    room.cluster.watch(other, room.id, 3)
    alice = connected(room.cluster, room.alice, 1)
    changes = iter(lambda: room.seen("user.presence.changed")["user"], None)
    of_alice = (user["online"] for user in changes if user["id"] == room.alice)
    assert next(of_alice) is True
    alice.socket.close()
    assert next(of_alice) is False
    room.call(room.alice, 1, "POST", f"{room.path}/event", {"event": {"type": "typing.start"}})
    assert "user.presence.changed" not in [event["type"] for event in other.until(type="typing.start")]


def test_a_member_is_notified_when_it_is_added_and_gets_nothing_after_it_is_removed(room, connected, name):
    guest = connected(room.cluster, name("guest"), 3)
    room.call(room.alice, 1, "POST", room.path, {"add_members": [{"user_id": guest.user, "own": 1}]})
    assert room.seen("member.added")["user"]["id"] == guest.user
    assert guest.until(type="notification.added_to_channel")[-1]["member"]["own"] == 1
    room.cluster.watch(guest, room.id, 3)
    removal = {"remove_members": [guest.user]}
    assert room.cluster.call(room.bob.user, 1, "POST", room.path, removal).status_code == 403
    room.call(room.alice, 1, "POST", room.path, removal)
    told = guest.until(type="notification.removed_from_channel")
    assert [event["type"] for event in told[:-1]] == ["member.removed", "channel.kicked"]
    room.bob.until(message=room.send(text="secret")["id"])
    room.call(room.alice, 1, "POST", room.path, {"add_members": [guest.user]})
    assert [event["type"] for event in guest.until(type="notification.added_to_channel")][:-1] == []
    assert (
        room.cluster.call(name("outsider"), 1, "POST", f"{room.path}/query", {"watch": True}).status_code
        == 403
    )


def test_a_file_is_the_same_on_every_node_until_it_is_deleted(room):
    data = b"\r\n--\r" + os.urandom(100_000) + b"\r"
    url = room.upload(data).json()["file"]
    assert url.startswith(room.cluster.url(1))
    elsewhere = room.cluster.url(3) + httpx.URL(url).raw_path.decode()
    assert room.cluster.http.get(elsewhere).content == data
    before = room.stored()["files"]
    query = {"api_key": room.cluster.up.ready["api_key"], "url": url, "authorization": room.cluster.token()}
    room.cluster.http.delete(f"{room.cluster.url(2)}{room.path}/file", params=query).raise_for_status()
    assert (room.cluster.http.get(elsewhere).status_code, room.stored()["files"]) == (404, before - 1)


def test_a_search_finds_whole_words_in_the_channels_of_its_filter(room):
    wanted = room.send(text="A Needle, found")
    room.send(text="needles")
    payload = {"filter_conditions": {"cid": f"messaging:{room.id}"}, "query": "needle"}
    for user, found in ((room.bob.user, [wanted["id"]]), ("outsider", [])):
        results = room.call(user, 3, "GET", "/search", payload=json.dumps(payload))["results"]
        assert [result["message"]["id"] for result in results] == found


def test_the_history_is_paged_and_truncated_by_time(room):
    second, third = room.send(), room.send()
    assert room.history(created_at_before=third["created_at"], limit=1) == [second["id"]]
    assert room.history(created_at_after=second["created_at"]) == [third["id"]]
    room.call(
        None, 1, "POST", f"{room.path}/truncate", {"truncated_at": second["created_at"], "hard_delete": True}
    )
    assert (room.history(), room.replay()) == ([third["id"]], ["message.new", "channel.truncated"])


def test_nothing_remains_of_a_new_channel_after_a_hard_delete(room, name):
    before, room.id = room.stored(), name("fresh")
    room.call(room.alice, 1, "POST", f"{room.path}/query", {"data": {"members": [room.alice, room.bob.user]}})
    assert room.seen("notification.added_to_channel")["channel_id"] == room.id
    assert room.send()["id"] == room.seen("notification.message_new")["message_id"]
    room.upload(b"x").raise_for_status()
    room.call(room.alice, 1, "DELETE", room.path, hard_delete="true")
    assert room.seen("notification.channel_deleted")["channel_id"] == room.id
    assert room.stored() == before


def test_version_2_has_the_custom_fields_of_a_reaction_under_custom(room):
    request = {"reaction": {"type": "like", "custom": {"own": 1}}}
    answer = room.call(room.alice, 1, "POST", f"/api/v2/chat/messages/{room.message}/reaction", request)
    assert (answer["reaction"]["custom"], room.seen("reaction.new")["reaction"]["own"]) == ({"own": 1}, 1)
