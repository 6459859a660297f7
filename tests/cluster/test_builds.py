"""The build local-fanout on the nodes of a real cluster."""

import time
from datetime import UTC, datetime, timedelta


def received_ids(client, marker):
    """Return the ids of the messages that a client receives, up to and including `marker`."""
    return [
        event["message"]["id"] for event in client.until(message=marker) if event["type"] == "message.new"
    ]


def test_local_fanout_delivers_only_on_the_accepting_node_but_stores_and_replays(shared, connected, name):
    """The fault of 9 December 2020: every message is stored and replayed, but two of three receivers do not
    get it.
    """
    since = (datetime.fromtimestamp(time.time(), UTC) - timedelta(seconds=60)).isoformat()
    shared.events("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0")
    try:
        users = [name(f"user{node}") for node in (1, 2, 3)]
        sender, channel = users[0], shared.make_channel(*users)
        clients = [connected(shared, user, node) for node, user in enumerate(users, 1)]
        for node, client in enumerate(clients, 1):
            assert shared.watch(client, channel, node).status_code == 201
        sent = {
            node: shared.send(sender, node, channel, text="x").json()["message"]["id"] for node in (1, 2, 3)
        }
        markers = {
            node: shared.send(sender, node, channel, text="marker").json()["message"]["id"]
            for node in (1, 2, 3)
        }
        for node, client in enumerate(clients, 1):
            assert received_ids(client, markers[node]) == [sent[node], markers[node]]
        stored = [
            shared.call(sender, 2, "GET", f"/messages/{message}").status_code for message in sent.values()
        ]
        assert stored == [200, 200, 200]
        body = {"channel_cids": [f"messaging:{channel}"], "last_sync_at": since}
        replayed = shared.call(sender, 3, "POST", "/sync", body).json()["events"]
        replayed_ids = {event["message"]["id"] for event in replayed if event["type"] == "message.new"}
        assert replayed_ids == {*sent.values(), *markers.values()}
        handed = [fact["node"] for fact in shared.delivery_log("hand") if fact["message"] == sent[1]]
        assert handed == ["us-east-1"], "the delivery log shows that only the accepting node delivered it"
    finally:
        shared.events("rollback", "--region", "us-east", "--pause", "0")
