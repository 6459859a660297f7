"""What the clean-up of Stream leaves alone.

`test_stream_on_cluster.py` has what it deletes on the test cluster.
"""

import json
from datetime import datetime
from email.utils import formatdate

import httpx
import pytest
import trio
from msgspec import structs

from canary import wire
from canary.drivers import DriverError
from canary.drivers.probes import FIELD
from canary.drivers.stream import open_driver
from canary.events import Heartbeat
from tests.drivers.conftest import CANARIES, FLEET, SHARD, OddNetwork

CHANNEL = SHARD.channels[0]
SENDER = structs.replace(CANARIES[0], name="us-east-at-n1")
BEFORE_WALL = 1000.0
EPOCH = "1970-01-01T00:00:00Z"


class Channel:
    """A chat with one channel. Its messages are one second apart, and older than BEFORE_WALL."""

    def __init__(self, creator, *messages, replies=(), now_wall=2000.0, **fields):
        self.properties = {"cid": CHANNEL, "created_by": {"id": creator}, "created_at": 10**9, **fields}
        self.messages = [
            {**message, "created_at": second * 10**9} for second, message in enumerate(messages, start=10)
        ]
        self.replies = replies
        self.date = formatdate(now_wall, usegmt=True)
        self.deletions = []

    def answer(self, request):
        path, body = request.url.path, json.loads(request.content or "{}")
        document = {}
        if request.method == "DELETE" or path.endswith("/truncate"):
            self.deletions.append(body.get("truncated_at", path))
            until_ns = datetime.fromisoformat(body.get("truncated_at", EPOCH)).timestamp() * 1e9
            self.messages = [
                one
                for one in self.messages
                if one["created_at"] > until_ns and path != f"/messages/{one['id']}"
            ]
        elif path.endswith("/replies"):
            document = {"messages": self.replies}
        elif path.endswith("/query"):
            document = {"messages": self.page(body["messages"])}
        else:
            document = {"channels": [{"channel": self.properties, "messages": self.messages}]}
        return httpx.Response(200, json=document, headers={"date": self.date})

    def page(self, bound):
        ids = [message["id"] for message in self.messages]
        if "id_lt" in bound:
            return self.messages[: ids.index(bound["id_lt"])]
        return self.messages[ids.index(bound["id_gt"]) + 1 :] if "id_gt" in bound else self.messages


@pytest.fixture
async def driver_of(nursery, autojump_clock):
    def opened(channel):
        network = OddNetwork(nursery)
        network.rest = channel.answer
        return open_driver(SHARD, FLEET, 1.0, network)

    return opened


def heartbeat(sender, seq=1, **changes):
    beat = Heartbeat(wire.heartbeat_id("e1", sender, seq), sender, SHARD.name, seq, 0.0, 0.0)
    return wire.encode(beat, FLEET, 1.0) | {"user": {"id": sender}} | changes


def probe_message(author, **changes):
    return {"id": f"by-{author}", "user": {"id": author}, FIELD: "p1"} | changes


@pytest.mark.parametrize(
    "copy",
    [
        heartbeat(SENDER.name, 2, id="hers", user={"id": "alice"}),
        heartbeat(SENDER.name, 2, user={"id": "alice"}),
        heartbeat(SENDER.name, 2, user=None),
        heartbeat("alice"),
        heartbeat(SENDER.name, 2, id="e1.meet-at-noon.2", user={"id": "meet-at-noon"}),
        heartbeat(SENDER.name, 2, reply_count=1),
    ],
    ids=["forwarded", "with its id", "no author", "encoded anew", "named like a test client", "replied to"],
)
async def test_a_channel_is_truncated_only_up_to_a_message_of_a_person(driver_of, copy):
    own = [heartbeat("us-east-at-gone", text="changed by the chat"), heartbeat("europe-at-n1")]
    own += [heartbeat(SENDER.name, 4, user={"id": f"{SENDER.region}-user-chat-7"})]
    channel = Channel("us-east-at-gone", *own, copy, heartbeat(SENDER.name, 3))
    async with driver_of(channel) as driver:
        await driver.remove_heartbeats(SENDER, BEFORE_WALL)
    until, later = channel.deletions
    assert (until[:23], later) == ("1970-01-01T00:00:12.001", f"/messages/e1.{SENDER.name}.3")
    assert [message["id"] for message in channel.messages] == [copy["id"]]


async def test_the_backlog_of_a_renamed_region_goes_in_steps_after_the_chat_was_slow(driver_of, beat):
    class SlowSends(Channel):
        async def answer(self, request):
            await trio.sleep(9 if request.url.path.endswith("/message") else 0)
            return super().answer(request)

    authors = ["old-at-n1", "old-user-chat-3"] * 350
    backlog = [heartbeat("old-at-n1", seq, user={"id": author}) for seq, author in enumerate(authors)]
    async with driver_of(channel := SlowSends("old-at-n1", *backlog)) as driver:
        with pytest.raises(DriverError, match="no answer"):
            await driver.send(SENDER, beat(SENDER))
        with trio.move_on_after(10):
            await driver.remove_heartbeats(SENDER, BEFORE_WALL)
        assert channel.deletions == []
        await driver.remove_heartbeats(SENDER, BEFORE_WALL)
    assert [until[14:23] for until in channel.deletions] == ["04:19.001", "10:34.001", "11:49.001"]


async def test_in_a_persons_channel_heartbeats_are_deleted_one_by_one(driver_of):
    hers, ours = heartbeat("alice"), heartbeat(SENDER.name)
    async with driver_of(channel := Channel("alice", hers, ours)) as driver:
        await driver.remove_heartbeats(SENDER, BEFORE_WALL)
    assert channel.deletions == [f"/messages/{ours['id']}"]


@pytest.mark.parametrize("creator", ["alice", SENDER.name])
async def test_nothing_is_deleted_by_a_wrong_clock(driver_of, creator):
    channel = Channel(creator, heartbeat(SENDER.name), now_wall=900.0)
    async with driver_of(channel) as driver:
        with pytest.raises(DriverError, match="correct the clock"):
            await driver.remove_heartbeats(SENDER, BEFORE_WALL)
    assert channel.deletions == []


@pytest.mark.parametrize("person", ["", "creator", "author", "replier"])
async def test_a_sweep_keeps_a_message_if_a_person_is_involved(driver_of, person):
    names = dict.fromkeys(["creator", "author", "replier"], SENDER.name) | {person: "alice"}
    message = probe_message(names["author"], reply_count=1)
    channel = Channel(names["creator"], message, replies=[probe_message(names["replier"])])
    async with driver_of(channel) as driver:
        await driver.sweep([SENDER], [CHANNEL], BEFORE_WALL)
    assert channel.deletions == ([] if person else [f"/messages/{message['id']}"])


@pytest.mark.parametrize("person", ["", "creator", "author"])
async def test_a_sweep_keeps_a_channel_if_a_person_is_involved(driver_of, person):
    names = dict.fromkeys(["creator", "author"], SENDER.name) | {person: "alice"}
    channel = Channel(names["creator"], probe_message(names["author"]), **{FIELD: "p1"})
    async with driver_of(channel) as driver:
        await driver.sweep([SENDER], [], BEFORE_WALL)
    assert channel.deletions == ([] if person else ["/channels/canary/heartbeats"])
