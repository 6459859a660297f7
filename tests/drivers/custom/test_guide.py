"""What `canary init` asks for, and what it finds out by itself."""

from random import Random

import pytest
from msgspec import structs
from websockets.frames import CloseCode

from canary.capabilities import Draft, DraftKey
from canary.cli.actions.description_trial import lines_to_add, with_keys
from canary.config import parse
from canary.drivers import DriverError
from canary.drivers.custom.guide import describe, recognise
from canary.drivers.custom.guide.trial import complete
from canary.drivers.plugins import Drivers
from canary.plan import make_plan
from tests.drivers.conftest import OddNetwork
from tests.drivers.custom.chats import HEAD, ONE, PHOENIX, ChatServer, PhoenixServer, driver_for
from tests.drivers.custom.drafts import URL, read, used

JOIN, SEND, PATH = "to join a room", "to post a message", "Path of the websocket"


def drafted(preset, answers):
    """Return the draft for these answers, by words of their questions. A list is given in turn."""

    def ask(question, usual, choices):
        answer = next((answer for words, answer in answers.items() if words in question), usual)
        return answer.pop(0) if isinstance(answer, list) else answer

    return describe({"preset": preset}, ask)


@pytest.mark.parametrize(
    ("preset", "answers", "keys"),
    [
        (
            "socket.io",
            {JOIN: '42["name","{user}"] then none', SEND: '4217["say","{text}"]'},
            {
                "connect.hello.frame": ["name", "{user}"],
                "subscribe.frame": None,
                "send.frame": ["say", "{text}"],
            },
        ),
        ("socket.io", {JOIN: "none"}, {"send.frame": ["message", {"text": "{text}"}]}),
        (
            "socket.io",
            {"has the room": "none", "has the text": "none"},
            {"send.frame": ["message", "{text}"]},
        ),
        (
            "socket.io",
            {SEND: ["[say,", '["say",{"t":"{text}","x":null}]']},
            {"send.frame": ["say", {"t": "{text}"}]},
        ),
        (
            "json",
            {JOIN: "/join {room}", SEND: "{text}"},
            {"subscribe.frame": "/join {room}", "send.frame": "{text}"},
        ),
        ("json", {PATH: "wss://chat.test/r/{room}"}, {"connect.path": "/r/{room}", "subscribe.frame": None}),
        ("json", {SEND: "POST /m/{room} t={text}"}, {"send.post": "/m/{room}", "send.form": {"t": "{text}"}}),
        (
            "stomp",
            {PATH: "/ws/123/ab_c/websocket", "has the text": '{"by":"{user}","say":"{text}"}'},
            {
                "connect.path": "/ws/websocket",
                "send.frame": {"destination": "/topic/{room}", "body": {"by": "{user}", "say": "{text}"}},
            },
        ),
        (
            "json",
            {"its login": "/in", "has the user": "_csrf=1&u={user}&p={secret}"},
            {
                "user": "monitor",
                "login": [
                    {"get": "/in", "take": {"csrf": "html:_csrf"}},
                    {"post": "/in", "form": {"_csrf": "{csrf}", "u": "{user}", "p": "{secret}"}},
                ],
            },
        ),
        (
            "json",
            {
                PATH: "/ws?me={id}",
                "its login": "/in",
                "User name": "{canary}",
                "a new user": "/up",
                "has {id}": "user.id",
            },
            {"register.post": "/up", "user": None, "login.take": {"token": "token", "id": "user.id"}},
        ),
    ],
)
def test_what_a_browser_shows_becomes_a_valid_description(preset, answers, keys):
    draft = drafted(preset, answers)
    assert {name: used(draft).get(name) for name in keys} == keys
    assert read(draft)[0].driver.description.framing.name == preset


class App(PhoenixServer):
    """A chat with the traits that `canary init` must find out. `texts` are the messages that it got."""

    token = None
    acknowledges, text_max, shouts, closes_older = True, 10_000, False, False
    cuts_at = None

    def __init__(self, **traits):
        super().__init__()
        vars(self).update(traits)
        self.texts = []

    def greet(self, client):
        for older in self.clients if self.closes_older else ():
            if older is not client and older.query == client.query and not older.protocol.close_sent:
                older.protocol.send_close()
                older.flush()

    def handle(self, client, frame):
        if frame[3] == "phx_join" and not self.answers_joins:
            client.topics[frame[2]] = frame[0], frame[4]
        super().handle(client, frame)

    def publish(self, sender, topic, event, payload):
        text = payload.get("body", "")
        self.texts.append(text)
        if len(text.encode()) > self.text_max:
            sender.protocol.send_close(CloseCode.MESSAGE_TOO_BIG)
            return False
        if self.shouts:
            text = text.replace("heartbeat", "HEARTBEAT")
        super().publish(sender, topic, event, {"html": f"<p>somebody: {text[: self.cuts_at]}</p>"})
        return self.acknowledges


def network_to(nursery, server):
    network = OddNetwork(nursery)
    network.websocket = server.serve
    return network


async def found_out(nursery, app, answers=()):
    """Return the keys that the trial adds or changes."""
    draft = drafted("phoenix", {PATH: "/socket/websocket?me={user}", **dict(answers)})
    completed = await complete(draft, read, network_to(nursery, app), lambda _: None)
    return {name: value for name, value in used(completed).items() if used(draft).get(name) != value}


@pytest.mark.parametrize(
    ("traits", "keys"),
    [
        ({}, {}),
        ({"echoes": False}, {"send.echo": False}),
        ({"acknowledges": False}, {"send.ack": "echo"}),
        ({"shouts": True}, {"verbatim": False}),
        ({"text_max": 512}, {"text_max": 500}),
        ({"cuts_at": 140}, {"text_max": 140}),
        ({"cuts_at": 200}, {"text_max": 200}),
        ({"cuts_at": 490}, {"text_max": 255}),  # 500 bytes of other alphabets have fewer characters
        ({"closes_older": True}, {"connect.overlap": False}),
        (
            {"answers_joins": False, "acknowledges": False, "echoes": False, "text_max": 255},
            {"subscribe.confirm": "probe", "send.ack": "echo", "send.echo": False, "text_max": 255},
        ),
    ],
)
async def test_the_trial_finds_the_traits_of_a_chat_with_few_messages(nursery, autojump_clock, traits, keys):
    app = App(**traits)
    assert await found_out(nursery, app) == keys
    heartbeats = [text for text in app.texts if "cnry1" in text]
    assert len(heartbeats) <= 10
    assert sum(len(text.encode()) > app.text_max for text in heartbeats) <= 1


@pytest.mark.parametrize("limit", [20, 120])
async def test_a_limit_below_any_heartbeat_is_named(nursery, autojump_clock, limit):
    with pytest.raises(DriverError, match="needs 140 characters"):
        await found_out(nursery, App(cuts_at=limit))


async def test_a_limit_without_room_for_long_names_is_refused_at_the_start(odd):
    async with driver_for(App(), PHOENIX + "text_max = 140", odd) as driver:
        with pytest.raises(DriverError, match="`text_max` is 140"):
            await driver.prepare([structs.replace(ONE, name="n" * 50)])


async def test_the_trial_finds_the_plain_websocket_of_sockjs(nursery, autojump_clock):
    assert await found_out(nursery, App(), {PATH: "/socket"}) == {"connect.path": "/socket/websocket"}


@pytest.mark.parametrize(
    ("answers", "complaint", "sent"),
    [
        ({PATH: "/other"}, "step `connect` was refused: HTTP 404", 0),
        ({"Topic": "no:{room}"}, "step `subscribe` was refused", 0),
        ({"Topic": "room:{user}"}, "no other user; check the step `subscribe`", 1),
        ({"has the text": "other"}, "no user got the message of the step `send`", 1),
    ],
)
async def test_a_mistake_ends_the_trial_and_names_the_step(nursery, autojump_clock, answers, complaint, sent):
    app = App()
    with pytest.raises(DriverError, match=complaint):
        await found_out(nursery, app, answers)
    assert len(app.texts) == sent


async def test_the_lines_that_the_trial_prints_complete_a_file(nursery, autojump_clock):
    text = HEAD + PHOENIX.replace('token = "{secret}"', 'me = "{user}"').replace("room:", "${KIND}:")

    def read_file(draft):
        config = parse(with_keys(text, "chat", draft.keys), {"SECRET": "s", "KIND": "room"}, str, Drivers())
        return config.shards[0], make_plan(config, Random(1)).canaries

    network = network_to(nursery, App(echoes=False, text_max=512))
    for lacking in ({"send.echo": False, "text_max": 500}, {}):
        found = await complete(Draft([], False), read_file, network, lambda _: None)
        assert used(found) == lacking
        text += "\n".join(lines_to_add(text, "chat", found.keys))


@pytest.mark.parametrize(
    ("send", "place"),
    [("[shards.c.send]", "[shards.c.send]"), ("send = {}", "line 2"), ("send = [{}]", "last step")],
)
def test_a_line_to_add_fits_the_form_of_its_table(send, place):
    comment, line = lines_to_add(f"[shards.c]\n{send}", "c", [DraftKey("send.echo", False, "")])
    assert (place in comment, line) == (True, "echo = false")


class AnyPath(ChatServer):
    """Accepts a websocket at every path, and crashes on any frame."""

    @property
    def path(self):
        return self.asked[-1][0]


async def test_recognition_sends_nothing_to_a_chat_that_accepts_any_websocket(nursery, autojump_clock):
    server = AnyPath()
    assert await recognise(URL, network_to(nursery, server)) == {}
    assert server.asked
    assert server.heard == []
