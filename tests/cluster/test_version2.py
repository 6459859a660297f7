"""Version 2 of the REST API beside version 1: the same data in other JSON shapes."""

import time
from datetime import UTC, datetime

import pytest


@pytest.fixture
def channel(shared, name) -> tuple[str, str]:
    """A user and the id of a channel whose only member is that user."""
    user = name("alice")
    return user, shared.make_channel(user)


def test_a_message_sent_in_version_2_can_be_read_in_both_versions(shared, channel):
    user, room = channel
    since = time.time_ns() - 60 * 10**9
    path, message = f"/chat/channels/messaging/{room}", {"text": "x", "custom": {"own": [1]}, "lost": True}
    sent = shared.call(user, 1, "POST", f"/api/v2{path}/message", {"message": message}).json()["message"]
    assert sent["custom"] == {"own": [1]}
    assert since < sent["created_at"] < time.time_ns()
    old = shared.call(user, 2, "GET", f"/messages/{sent['id']}").json()["message"]
    assert (old["own"], "lost" in old, "custom" in old) == ([1], False, False)
    read = shared.call(user, 3, "GET", f"/api/v2{path}/messages", ids=sent["id"]).json()["messages"]
    assert read == [sent]
    cids = [f"messaging:{room}"]
    for last_sync_at in (since, datetime.fromtimestamp(since / 1e9, UTC).isoformat()):
        request = {"channel_cids": cids, "last_sync_at": last_sync_at}
        events = shared.call(user, 2, "POST", "/api/v2/chat/sync", request).json()["events"]
        assert [event["message"] for event in events if event["type"] == "message.new"] == [sent]
    request = {"channel_cids": cids, "last_sync_at": "yesterday"}
    assert shared.call(user, 2, "POST", "/api/v2/chat/sync", request).status_code == 400


def test_an_update_adds_members_to_an_existing_channel_and_a_query_does_not(shared, channel, name):
    user, room = channel
    bob, path = name("bob"), f"/channels/messaging/{room}"
    query = {"data": {"created_by_id": user, "members": [bob]}}
    assert shared.call(None, 1, "POST", f"{path}/query", query).status_code == 201
    assert shared.call(bob, 1, "POST", f"{path}/query", {}).status_code == 403
    added = {"add_members": [{"user_id": bob}]}
    assert shared.call(None, 2, "POST", path, added).status_code == 201
    assert shared.call(bob, 3, "POST", f"{path}/query", {}).status_code == 201


def test_the_build_version_2_serves_only_version_2_and_the_websocket(shared, connected, channel):
    user, room = channel
    shared.deploy("version-2", 3)
    try:
        connected(shared, user, 3)
        assert shared.send(user, 3, room, text="x").status_code == 404
        answer = shared.call(None, 3, "POST", "/api/v2/users", {"users": {user: {"id": user}}})
        assert answer.status_code == 201
    finally:
        shared.deploy("good-1", 3)
