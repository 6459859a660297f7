"""Each faulty build has exactly its documented fault on a real node, and the delivery log records the
truth.
"""

import asyncio
import json
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from cluster.builds import BUILDS, UnknownBuild, build_named, chance
from cluster.hub import Socket, frame
from cluster.protocol import ApiError
from tests.cluster.conftest import Client
from tests.support.proving import wait_until

pytestmark = pytest.mark.slow

FAULTY = 3
"""The number of the node with the faulty build. Node 1 runs a good build."""
SILENCE_S = 0.4
"""Seconds after which a missing event counts as withheld. On a good node, it arrives within milliseconds."""


@dataclass
class Conversation:
    """Two members who watch one channel: `near` is connected to the good node, `far` to the faulty one."""

    cluster: Any
    channel: str
    near: Any
    far: Any

    def send(self, node=1, **message):
        """Send a message with a server token, which has no rate limit, and return its id."""
        answer = self.cluster.send(
            None, node, self.channel, user_id=self.near.user, **{"text": "x", **message}
        )
        assert answer.status_code == 201, answer.text
        return answer.json()["message"]["id"]

    def received(self, client):
        """Return the messages that a client receives before a marker event that is sent now.

        No fault affects the marker.
        """
        path = f"/channels/messaging/{self.channel}/event"
        body = {"event": {"type": "marker", "user_id": self.near.user}}
        assert self.cluster.call(None, 1, "POST", path, body).status_code == 201
        return [event["message"] for event in client.until(type="marker") if "message" in event]

    def received_ids(self, client):
        return [message["id"] for message in self.received(client)]

    def read(self, message, node=FAULTY):
        return self.cluster.call(None, node, "GET", f"/messages/{message}")

    def replayed(self, node=FAULTY):
        since = (datetime.fromtimestamp(time.time(), UTC) - timedelta(seconds=60)).isoformat()
        body = {"channel_cids": [f"messaging:{self.channel}"], "last_sync_at": since}
        events = self.cluster.call(None, node, "POST", "/sync", body).json()["events"]
        return [event["message"]["id"] for event in events if event["type"] == "message.new"]

    def log_lines(self, what, **fields):
        """Return the lines of the delivery log with these fields."""
        return [
            line
            for line in self.cluster.delivery_log()
            if line["what"] == what and fields.items() <= line.items()
        ]


@pytest.fixture
def start_conversation(broken, connected, name):
    """Return a function that deploys a build to the faulty node and connects two members of a channel."""

    def go(build, channel="", near="", far=""):
        broken.deploy(build, FAULTY)
        near, far = near or name("near"), far or name("far")
        channel = channel or broken.make_channel(near, far)
        clients = connected(broken, near, 1), connected(broken, far, FAULTY)
        for client, node in zip(clients, (1, FAULTY), strict=True):
            assert broken.watch(client, channel, node).status_code == 201
        return Conversation(broken, channel, *clients)

    return go


@pytest.fixture(scope="module", autouse=True)
def late_conversation(broken):
    """A message that was accepted while node 2 ran late-8s.

    The last test of this file checks when it was delivered.
    """
    broken.deploy("late-8s", 2)
    channel = broken.make_channel("late")
    client = Client(broken, "late", 2)
    broken.watch(client, channel, 2)
    broken.send(None, 1, channel, text="x", id="sent-late", user_id="late")
    yield Conversation(broken, channel, client, client)
    client.socket.close()


# Live events ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("build", "share"), [("drop-5", 0.05), ("drop-20", 0.20)])
def test_drop_builds_withhold_their_share_of_the_messages(start_conversation, name, build, share):
    conversation = start_conversation(build)
    ids = [name("m") for _ in range(4000)]
    withheld = [message for message in ids if chance(message, conversation.far.user) < share]
    assert 0.5 * share < len(withheld) / len(ids) < 1.7 * share
    delivered = [message for message in ids if message not in withheld]
    sent = [conversation.send(id=message) for message in (*withheld[:3], *delivered[:3])]
    assert conversation.received_ids(conversation.near) == sent
    assert conversation.received_ids(conversation.far) == delivered[:3]
    assert not conversation.log_lines("hand", message=withheld[0], connection=conversation.far.connection)
    assert conversation.replayed() == sent


def test_twice_delivers_each_message_two_times(start_conversation):
    conversation = start_conversation("twice")
    sent = conversation.send()
    assert conversation.received_ids(conversation.far) == [sent, sent]
    assert conversation.received_ids(conversation.near) == [sent]
    assert len(conversation.log_lines("hand", message=sent, connection=conversation.far.connection)) == 2


def test_swapped_delivers_the_messages_of_a_sender_in_swapped_pairs(start_conversation):
    conversation = start_conversation("swapped")
    sent = [conversation.send(FAULTY) for _ in range(4)]
    assert [event["message"]["id"] for event in conversation.near.until(message=sent[2])] == [
        sent[place] for place in (1, 0, 3, 2)
    ]
    assert conversation.replayed(1) == sent


def test_altered_changes_the_live_text_but_not_the_stored_one(start_conversation):
    conversation = start_conversation("altered")
    sent = conversation.send(text="hello")
    assert [message["text"] for message in conversation.received(conversation.far)] == ["hello?"]
    assert [message["text"] for message in conversation.received(conversation.near)] == ["hello"]
    assert conversation.read(sent).json()["message"]["text"] == "hello"


def test_leak_delivers_messages_to_a_client_outside_the_channel(start_conversation, broken, connected, name):
    conversation = start_conversation("leak")
    outsider, safe = connected(broken, name("eve"), FAULTY), connected(broken, name("mallory"), 1)
    sent = conversation.send()
    assert outsider.until(message=sent)[-1]["type"] == "message.new"
    assert conversation.received_ids(conversation.far) == [sent]
    with pytest.raises(TimeoutError):
        safe.next_event(SILENCE_S)
    assert wait_until(lambda: conversation.log_lines("hand", message=sent, connection=outsider.connection))


def test_one_user_withholds_all_messages_from_that_user(start_conversation, broken, connected, name):
    user = name("far")
    conversation = start_conversation(f"one-user:{user}", far=user)
    other = connected(broken, conversation.near.user, FAULTY)
    broken.watch(other, conversation.channel, FAULTY)
    sent = conversation.send()
    assert conversation.received_ids(conversation.far) == []
    assert conversation.received_ids(other) == [sent]


def test_one_channel_withholds_all_messages_of_that_channel(start_conversation, broken, name):
    near, far = name("near"), name("far")
    channel = broken.make_channel(near, far)
    conversation = start_conversation(f"one-channel:{channel}", channel, near, far)
    other = Conversation(broken, broken.make_channel(near, far), conversation.near, conversation.far)
    broken.watch(conversation.far, other.channel, FAULTY)
    conversation.send()
    sent = other.send()
    assert other.received_ids(conversation.far) == [sent]


def test_one_user_without_an_argument_affects_a_quarter_of_the_users():
    message = frame({"type": "message.new", "cid": "messaging:room", "message": {"id": "m"}})

    async def share_received():
        sockets = [Socket(f"c{number}", f"user-{number}") for number in range(400)]
        for socket in sockets:
            build_named("one-user").send(socket, message)
        return sum(socket.outbound.qsize() for socket in sockets) / len(sockets)

    assert 0.65 < asyncio.run(share_received()) < 0.85


@pytest.mark.parametrize("label", ["tenth-of-users", "tenth-of-users:down"])
def test_a_tenth_of_the_users_get_no_message_and_if_they_are_down_no_answer(label):
    message = frame({"type": "message.new", "cid": "messaging:room", "message": {"id": "m"}})

    async def deaf_and_refused() -> tuple[set[str], set[str]]:
        build, deaf, refused = build_named(label), set(), set()
        for user in (f"user-{number}" for number in range(400)):
            build.send(socket := Socket("c", user), message)
            if socket.outbound.empty():
                deaf.add(user)
            try:
                await build.before_call("SendMessage", user, 0.0)
            except ApiError:
                refused.add(user)
        return deaf, refused

    deaf, refused = asyncio.run(deaf_and_refused())
    assert 25 < len(deaf) < 55
    assert refused == (deaf if label.endswith("down") else set())


@pytest.mark.parametrize(
    ("build", "affected", "spared"),
    [("large", "x" * 4500, "x" * 2000), ("non-ascii", "naïve", "naive")],
    ids=["large", "non-ascii"],
)
def test_a_build_withholds_only_messages_with_its_kind_of_text(start_conversation, build, affected, spared):
    conversation = start_conversation(build)
    withheld, delivered = conversation.send(text=affected), conversation.send(text=spared)
    assert conversation.received_ids(conversation.far) == [delivered]
    assert conversation.received_ids(conversation.near) == [withheld, delivered]


def test_old_connections_withholds_messages_only_from_old_websockets(start_conversation, broken, connected):
    conversation = start_conversation("old-connections:2")
    wait_until(lambda: conversation.send() not in conversation.received_ids(conversation.far))
    young = connected(broken, conversation.far.user, FAULTY)
    broken.watch(young, conversation.channel, FAULTY)
    sent = conversation.send()
    assert conversation.received_ids(young) == [sent]
    assert sent not in conversation.received_ids(conversation.far)


# Websockets -------------------------------------------------------------------------------------------------


def answers_ping(client):
    client.socket.send(json.dumps([{"type": "health.check"}]))
    try:
        return client.next(SILENCE_S)["type"] == "health.check"
    except TimeoutError:
        return False


def test_deaf_answers_pings_but_delivers_no_events(start_conversation):
    conversation = start_conversation("deaf")
    sent = conversation.send()
    assert conversation.received_ids(conversation.near) == [sent]
    with pytest.raises(TimeoutError):
        conversation.far.next_event(SILENCE_S)
    assert answers_ping(conversation.far)
    assert not conversation.log_lines("hand", connection=conversation.far.connection)


def test_half_open_sends_nothing_after_the_hello(start_conversation):
    conversation = start_conversation("half-open")
    conversation.send()
    assert not answers_ping(conversation.far)
    assert not conversation.far.socket.ping().wait(SILENCE_S)
    assert conversation.near.socket.ping().wait(5.0)
    assert not conversation.log_lines("close", connection=conversation.far.connection)


def test_no_hello_sends_no_hello(broken, connected, name):
    broken.deploy("no-hello", FAULTY)
    with pytest.raises(TimeoutError):
        connected(broken, name("alice"), FAULTY, hello_within_s=SILENCE_S)


def test_no_health_check_still_delivers_events(start_conversation):
    conversation = start_conversation("no-health-check")
    assert not answers_ping(conversation.far)
    sent = conversation.send()
    assert conversation.received_ids(conversation.far) == [sent]


def test_close_1000_closes_websockets_with_code_1000(start_conversation):
    conversation = start_conversation("close-1000:1")
    assert conversation.far.close_code() == 1000


def test_no_new_sessions_refuses_clients_and_keeps_serving_those_that_it_has(
    start_conversation, broken, connected, name
):
    conversation = start_conversation("no-new-sessions:1")
    time.sleep(1)
    assert connected(broken, name("alice"), FAULTY).hello["error"]["StatusCode"] == 503
    assert conversation.log_lines("refuse", build="no-new-sessions:1", call="Connect", status=503)
    sent = conversation.send()
    assert conversation.received_ids(conversation.far) == [sent]


# Store and replay -------------------------------------------------------------------------------------------


def test_unstored_acknowledges_and_delivers_a_message_but_does_not_store_it(start_conversation):
    conversation = start_conversation("unstored")
    sent = conversation.send(FAULTY)
    assert conversation.received_ids(conversation.near) == [sent]
    assert conversation.read(sent).status_code == conversation.read(sent, 1).status_code == 404
    assert conversation.replayed(1) == []
    assert [fact["stored"] for fact in conversation.log_lines("accept", message=sent)] == ["no"]
    assert len(conversation.log_lines("omit", message=sent, answer="read")) == 2


def test_a_read_of_several_messages_logs_each_id_and_those_that_are_missing(start_conversation, broken):
    conversation = start_conversation("unstored")
    stored, unstored = conversation.send(), conversation.send(FAULTY)
    path = f"/channels/messaging/{conversation.channel}/messages"
    assert broken.call(None, 1, "GET", path, ids=f"{stored},{unstored}").status_code == 200
    assert conversation.log_lines("ask", message=stored)
    assert conversation.log_lines("ask", message=unstored)
    assert not conversation.log_lines("omit", message=stored)
    assert conversation.log_lines("omit", message=unstored, answer="read")


def test_lost_acknowledges_a_message_but_neither_delivers_nor_stores_it(start_conversation):
    conversation = start_conversation("lost")
    sent = conversation.send(FAULTY)
    assert conversation.received_ids(conversation.near) == conversation.received_ids(conversation.far) == []
    assert conversation.read(sent, 1).status_code == 404


def test_unreplayed_omits_a_stored_message_from_the_replay(start_conversation):
    conversation = start_conversation("unreplayed")
    sent = conversation.send()
    assert conversation.read(sent).status_code == 200
    assert (conversation.replayed(), conversation.replayed(1)) == ([], [sent])
    (asked,) = conversation.log_lines("ask", message=sent)
    (omitted,) = conversation.log_lines("omit", message=sent)
    assert (omitted["answer"], omitted["node"]) == ("replay", asked["node"])


def test_lagging_replica_returns_a_message_after_three_seconds(start_conversation):
    conversation = start_conversation("lagging-replica")
    sent, started = conversation.send(), time.monotonic()
    assert (conversation.read(sent).status_code, conversation.read(sent, 1).status_code) == (404, 200)
    assert conversation.replayed() == []
    assert [line["answer"] for line in conversation.log_lines("omit", message=sent)] == ["read", "replay"]
    wait_until(lambda: conversation.read(sent).status_code == 200)
    assert time.monotonic() - started > 2.5
    assert conversation.replayed() == [sent]


def test_no_history_delivers_a_message_and_answers_its_read_with_503(start_conversation):
    conversation = start_conversation("no-history")
    sent = conversation.send()
    assert conversation.received_ids(conversation.far) == [sent]
    assert (conversation.read(sent).status_code, conversation.read(sent, 1).status_code) == (503, 200)
    (refused,) = conversation.log_lines("refuse", build="no-history")
    assert (refused["call"], refused["status"]) == ("GetMessage", 503)
    assert refused["t"] - 1 < refused["began"] <= refused["t"]


def test_a_mistake_of_the_client_is_not_logged_as_a_refusal(start_conversation):
    conversation = start_conversation("good-2")
    assert conversation.read("never-sent").status_code == 404
    assert not conversation.log_lines("refuse", build="good-2")


# REST calls -------------------------------------------------------------------------------------------------


def test_lost_ack_stores_and_delivers_a_message_but_answers_500(start_conversation, broken, name):
    conversation = start_conversation("lost-ack")
    given = {"id": name("m"), "text": "x", "user_id": conversation.near.user}
    denied = broken.send(None, FAULTY, conversation.channel, **given)
    assert (denied.status_code, denied.json()["code"]) == (500, -1)
    assert conversation.received_ids(conversation.near) == [given["id"]]
    assert "already exists" in broken.send(None, 1, conversation.channel, **given).json()["message"]
    assert conversation.log_lines("accept", message=given["id"])


def test_too_many_alternates_between_refusing_and_serving_calls(broken, name):
    broken.deploy("too-many:1", FAULTY)

    def answer(status):
        # Each call has a new user, so that the real rate limit is never reached.
        answer = broken.call(name("alice"), FAULTY, "GET", "/rate_limits")
        return answer if answer.status_code == status else None

    assert wait_until(lambda: answer(429)).json()["code"] == 9
    assert broken.call(None, FAULTY, "GET", "/rate_limits").status_code == 200
    assert wait_until(lambda: answer(200))
    assert wait_until(lambda: answer(429))


@pytest.mark.parametrize(("build", "code"), [("token-expired", 40), ("clock-skew", 42)])
def test_a_node_with_a_wrong_clock_refuses_valid_tokens(
    start_conversation, broken, connected, name, build, code
):
    conversation = start_conversation(build)
    user, now_s = name("alice"), int(time.time())
    token = broken.token(user, iat=now_s - 60, exp=now_s + 3600)
    assert broken.call(user, 1, "GET", "/rate_limits", token=token).status_code == 200
    refused = broken.call(user, FAULTY, "GET", "/rate_limits", token=token)
    assert (refused.status_code, refused.json()["code"]) == (401, code)
    client = connected(broken, user, FAULTY, token=token)
    assert client.hello["error"]["code"] == code
    assert conversation.log_lines("refuse", build=build, call="Connect", status=401)


def test_slow_delays_calls_and_events(start_conversation):
    conversation = start_conversation("slow")
    sent, started = conversation.send(), time.monotonic()
    conversation.read(sent)
    assert time.monotonic() - started > 1.4
    conversation.far.until(message=sent)
    (accepted,) = conversation.log_lines("accept", message=sent)
    connection = conversation.far.connection
    (handed,) = wait_until(lambda: conversation.log_lines("hand", message=sent, connection=connection))
    assert handed["t"] - accepted["t"] > 1.4


def test_late_8s_delivers_messages_eight_seconds_late(late_conversation):
    (accepted,) = late_conversation.log_lines("accept", message="sent-late")
    (handed,) = wait_until(lambda: late_conversation.log_lines("hand", message="sent-late"), 15.0)
    assert 8.0 < handed["t"] - accepted["t"] < 12.0


# Builds by name ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("label", "reason"),
    [
        ("nonsense", "unknown build 'nonsense'; there are good-1, good-2"),
        ("good-1:2", "good-1 takes no argument"),
        ("old-connections:soon", "old-connections takes SECONDS"),
        ("old-connections:0", "old-connections takes SECONDS"),
        ("one-user:a.b", "one-user takes USER"),
        ("one-user:", "one-user takes USER"),
    ],
)
def test_an_invalid_build_name_is_refused_with_a_reason(label, reason):
    with pytest.raises(UnknownBuild, match=reason):
        build_named(label)


def test_every_build_is_found_by_its_name_and_has_a_one_line_description():
    for name, build in BUILDS.items():
        assert build_named(name).name == name
        assert build.__doc__, name
        summary = build.__doc__.splitlines()[0]
        assert summary.endswith("."), name
        assert len(summary) < 110, name


def test_the_limits_of_an_application_allow_a_thirtieth_of_a_minute_in_each_second():
    async def is_allowed(endpoint: str, user: str | None, now_s: float) -> bool:
        try:
            await build.before_call(endpoint, user, now_s)
        except ApiError:
            return False
        return True

    build = build_named("application-limits")
    calls = [("DeleteFile", user, 7.5) for user in ("ann", "bob", "eve", None)] + [("DeleteFile", "ann", 8.0)]
    assert [asyncio.run(is_allowed(*call)) for call in calls] == [True, True, False, True, True]
