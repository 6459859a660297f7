"""A small chat for each driver and preset, in which a stranger can write anything to all clients."""

import json
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import httpx
import trio
from websockets.exceptions import InvalidState
from websockets.protocol import State

from tests.drivers.conftest import HELLO, OddNetwork
from tests.drivers.custom.chats import PHOENIX, PUSHER, SECRET, ChatServer
from tests.drivers.matrixserver import Homeserver
from tests.drivers.xmppserver import TcpXmppServer, XmppServer
from tests.support.stranger import MARK, ODD_VALUES, WORDS, Stranger

SAID = json.dumps({"id": "s1", "text": WORDS})
ODD_JSON = [f'{SAID[:-1]},\r"more":{value.decode()}}}' for value in ODD_VALUES.values()]
ODD_JSON += ["null", "7", "[[]]", json.dumps({"id": [], "text": {WORDS: 1}, "canary": WORDS})]
HUGE = json.dumps({"text": WORDS + "." * 9 * 2**20})
FROM_STRANGER = f'xmlns="jabber:client" from="{MARK}@chat.test/a"'
UNWRITABLE = trio.BrokenResourceError, trio.ClosedResourceError, trio.BusyResourceError, InvalidState


class Chat:
    """Is its own network. `keys` are those of its shard."""

    keys: str
    stranger: Stranger
    url = "http://127.0.0.1:1"
    answers = delivers = True
    status = 200
    """Of answers over HTTP, which keep their bodies."""

    async def talk(self) -> None:
        """Let the stranger write something generated, and a copy of the last heartbeat."""

    async def talk_oddly(self) -> None:
        """Let the stranger write all that the chat's own clients tolerate."""


@dataclass(frozen=True)
class Script:
    """A protocol. `event` has `%s` for a message. `replies` has a template of `re` for each request."""

    keys: str
    path: str
    event: str
    replies: dict[str, str]
    hello: str = ""
    odd_frames: tuple[str, ...] = ()
    message_in: Callable[[str], str] = lambda sent: json.dumps(
        {"text": re.search('heartbeat [^"]*|cnry0 [^"]*', sent)[0]}, ensure_ascii=False
    )
    forms: tuple[str | bytes, ...] = ()
    """Further frames that a user can cause. `%s` stands for JSON, and `%t` for plain text."""
    copy: Callable[[dict, Stranger], str] | None = None
    """Returns the frame with which a user forwards a message. By default, its text is quoted."""


def custom(preset: str, subscribe: str, send: str) -> str:
    return f'preset = "{preset}"\nconnect.path = "/ws/"\nsubscribe = {subscribe}\nsend = {send}\n'


AS_CALLS = (
    '{ frame = ["join", "{room}"], refused = ["error"] }',
    '{ frame = ["say", "{text}"], refused = ["error"] }',
)
BROKEN = "{" + WORDS
DESCRIBED = {
    "json": Script(
        custom(
            "json",
            '{ frame.join = "{room}", expect.ok = true }',
            '{ frame.say = "{text}", refused.ok = false }',
        ),
        "/ws/",
        "%s",
        {'"join"': f'{{"ok":true,"last":{SAID}}}'},
        odd_frames=(BROKEN, WORDS, ""),
        forms=("%t", b"\xff%t", '{"ok":false,"error":%s}'),
    ),
    "lines": Script(
        custom(
            "json",
            '{ frame = "JOIN {room}", expect = "JOINED", refused = "* denied *" }',
            '{ frame = "SAY {text}", expect = "SENT", refused = "* denied *" }',
        ),
        "/ws/",
        "MSG %s",
        {"^JOIN": "JOINED", "^SAY": "SENT"},
        forms=("MSG %t",),
    ),
    "socket.io": Script(
        custom("socket.io", *AS_CALLS),
        "/ws/",
        '42["message",%s]',
        {"^40": '40{"sid":"s"}', r"^42(\d+)": rf'43\1[{{"recent":[{SAID}]}}]'},
        '0{"sid":"s","pingInterval":25000,"pingTimeout":20000}',
        ("42", "42[7]"),
        forms=('42["error",%s]', f'42["{MARK}",%s]', '427["ask",%s]'),
    ),
    "signalr": Script(
        custom("signalr", *AS_CALLS),
        "/ws/",
        '{"type":1,"target":"message","arguments":[%s]}\x1e',
        {'"protocol"': "{}\x1e", r'"invocationId":"\d+"': '{"type":3,\\g<0>}\x1e'},
        odd_frames=('{"type":99}\x1e',),
        forms=('{"type":1,"target":"error","arguments":[%s]}\x1e',),
    ),
    "actioncable": Script(
        custom("actioncable", '{ frame = { channel = "C", room = "{room}" } }', '{ frame.text = "{text} " }'),
        "/ws/",
        '{"identifier":"i","message":%s}',
        {'"subscribe",(.*)': r'{"type":"confirm_subscription",\1'},
        '{"type":"welcome"}',
        (BROKEN, '{"type":7,"identifier":{}}'),
    ),
    "graphql-ws": Script(
        custom("graphql-ws", '{ frame.query = "all" }', '{ frame.query = "{text}" }'),
        "/ws/",
        '{"id":"1","type":"next","payload":{"data":%s}}',
        {
            "connection_init": '{"type":"connection_ack"}',
            r'("id":"\d+").*cnry': r'{\1,"type":"next","payload":{}}',
        },
    ),
    "stomp": Script(
        custom(
            "stomp",
            '{ frame.destination = "{room}" }',
            '{ frame = { destination = "{room}", body.text = "{text}" } }',
        ),
        "/ws/",
        "MESSAGE\n\n%s\0",
        {"^CONNECT": "CONNECTED\n\n\0", r"receipt:(\d+)": "RECEIPT\nreceipt-id:\\1\n\n\0"},
        odd_frames=(f"MESSAGE\n\n{BROKEN}\0", "NEWS\n\n\0", f"MESSAGE\na:{MARK * 20_000}\n\n\0"),
        forms=("MESSAGE\nerror:%s\nreceipt-id:1\n\n%t\0", b"MESSAGE\n\n\xff%t\0"),
    ),
    "phoenix": Script(
        PHOENIX,
        "/socket/websocket",
        '[null,null,"room:lobby","new_msg",%s]',
        {"^([^,]*,){3}": r'\g<0>"phx_reply",{"status":"ok"}]'},
        odd_frames=(BROKEN, "[1.5,null,null,7,{}]"),
        forms=(b"\2\1\1ab%t", b"\4\1\1\0\1a\xff%s", b"\4\1\1\0\1ab%t"),
    ),
    "pusher": Script(
        PUSHER,
        "/app/app-key",
        '{"event":"client-error","data":%s}',
        {'subscribe.*("channel":"[^"]*")': r'{"event":"pusher_internal:subscription_succeeded",\1}'},
        '{"event":"pusher:connection_established","data":{"socket_id":"1.1"}}',
        (BROKEN, '{"channel":7}'),
        forms=(f'{{"event":"client-{MARK}","data":%s}}',),
    ),
    "sse": Script(
        'preset = "sse"\nconnect.path = "/events"\nsend = { post = "/message", json.text = "{text}" }\n',
        "/events",
        "data:%s\n\n",
        {},
        odd_frames=(f"data:{BROKEN}\n\n",),
        forms=("event:error\ndata:%s\n\n", f"event:{MARK}\ndata:%s\n\n"),
    ),
}
DESCRIBED_KEYS = 'driver = "custom"\noutsiders = false\nhistory = { get = "/history", list = "messages" }\n'

STREAM = Script(
    'driver = "stream"\napi_key = "key"',
    "/connect",
    '{"type":"message.new","message":%s}',
    {"health": HELLO},
    HELLO,
    (BROKEN, json.dumps({"type": "my_event", "error": {"code": 1, "message": WORDS}})),
    lambda sent: json.dumps(json.loads(sent)["message"]),
    forms=('{"type":"my_event","error":%s}',),
    copy=lambda message, stranger: STREAM.event % json.dumps(message | {"id": stranger.text()}),
)
CENTRIFUGO = Script(
    'driver = "centrifugo"',
    "/connection/websocket",
    '{"push":{"channel":"c","pub":{"data":%s}}}',
    {
        r'("id":\d+),"connect"': r'{\1,"connect":{"client":"c","version":"6"}}',
        r'("id":\d+),("subscribe"|"unsubscribe"|"publish"|"history")': (
            rf'{{\1,\2:{{"recoverable":true,"epoch":"e","publications":[{{"offset":1,"data":{SAID}}}]}}}}'
        ),
    },
    odd_frames=('{"push":{"channel":"lobby","unsubscribe":{}}}', '{"push":{"join":7}}'),
    message_in=lambda sent: json.dumps(json.loads(sent)["publish"]["data"]),
    copy=lambda message, _: CENTRIFUGO.event % f'{json.dumps(message)},"info":{{"user":"{MARK}"}}',
)


class ScriptedChat(Chat, OddNetwork, ChatServer):
    def __init__(self, script: Script, keys: str, nursery: trio.Nursery) -> None:
        OddNetwork.__init__(self, nursery)
        ChatServer.__init__(self)
        self.keys, self.path, self._script = keys + script.keys, script.path, script
        self.websocket, self.rest = self.serve, self._answer
        self._stored = [SAID]

    def decode(self, data):
        return data.decode()

    def greet(self, client):
        if self._script.hello:
            self._write(client, self._script.hello)

    def handle(self, client, frame):
        if re.search("heartbeat |cnry0 |join|JOIN", frame):
            self._write(client, self._generated())  # between a request and its answer
        for request, reply in self._script.replies.items() if self.answers else ():
            for found in re.finditer(request, frame):
                self._write(client, found.expand(reply))
        self._publish(frame)

    def _answer(self, request):
        sent = self._publish(request.content.decode())
        page = f'"messages":[{",".join(self._stored[:4] + self._stored[4:][-20:])}]'
        body = f'{{{page},"message":{sent},"users":[],"events":[],"channels":[]}}'
        return httpx.Response(self.status, content=body)

    def _publish(self, sent: str) -> str:
        if not re.search("heartbeat |cnry0 ", sent):
            return "null"
        self._stored.append(message := self._script.message_in(sent))
        if self.answers and self.delivers:
            self._broadcast(self._script.event % message)
        return message

    def _write(self, client, frame: str | bytes) -> None:
        if client.protocol.state is State.OPEN:
            if isinstance(frame, bytes):
                client.protocol.send_binary(frame)
            else:
                client.protocol.send_text(frame.encode())
            client.flush()

    def _broadcast(self, frame: str) -> None:
        for client in self.clients:
            self._write(client, frame)

    def _generated(self) -> str | bytes:
        form = self.stranger.choice([self._script.event, *self._script.forms])
        parts = {"%s": json.dumps(self.stranger.value()), "%t": self.stranger.text()}
        if isinstance(form, bytes):
            return re.sub(b"%[st]", lambda found: parts[found[0].decode()].encode(), form)
        return re.sub("%[st]", lambda found: parts[found[0]], form)

    async def talk(self):
        self._broadcast(self._generated())
        last, script = json.loads(self._stored[-1]), self._script
        if script.copy:
            self._broadcast(script.copy(last, self.stranger))
        else:
            self._broadcast(script.event % json.dumps({"text": self.stranger.quotation(last["text"])}))

    async def talk_oddly(self):
        self._stored[1:1] = ODD_JSON[:3]
        for frame in (*(self._script.event % one for one in ODD_JSON), *self._script.odd_frames):
            self._broadcast(frame)
        self._broadcast(self._script.event % HUGE)  # last, because it may end the session


class EventStreamChat(ScriptedChat):
    async def serve(self, stream):
        client, events = trio.open_memory_channel(10_000)
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
            self.clients.append(client)
            async for event in events:
                await stream.send_all(event)

    def _write(self, client, frame):
        client.send_nowait(frame.replace("\r", "\ndata:").encode())


class MatrixChat(Chat, OddNetwork):
    keys = 'driver = "matrix"'

    def __init__(self, nursery: trio.Nursery) -> None:
        super().__init__(nursery)
        self._server, self.rest = Homeserver(secret=SECRET), self._answer
        self._odd = list(ODD_JSON)

    async def _answer(self, request):
        if request.method == "PUT" and not (self.answers and self.delivers):
            await trio.sleep(0 if self.answers else 60)
            return httpx.Response(200, json={"event_id": "$lost"})
        answer = await self._server.answer(request)
        body = re.sub(r'"odd (\d+)"', lambda odd: self._odd[int(odd[1])], answer.text)
        return httpx.Response(max(answer.status_code, self.status), content=body)

    def _write(self, content) -> None:
        events = self._server.events
        for room in [*self._server.rooms][:1]:
            events.append({"content": content, "sender": "@a:b", "room": room, "event_id": f"${len(events)}"})

    async def talk(self):
        for event in [one for one in self._server.events if one["sender"] != "@a:b"][-1:]:
            self._write(event["content"])
        self._write(f"odd {len(self._odd)}")
        self._odd.append(json.dumps(self.stranger.value()))

    async def talk_oddly(self):
        for number in range(len(ODD_JSON)):
            self._write(f"odd {number}")


class XmppChat(Chat, XmppServer):
    keys = 'driver = "xmpp"\ndomain = "chat.test"'
    _last = ""

    async def _write(self, inside: str) -> None:
        await self._say(f"<message {FROM_STRANGER}>{inside}</message>")

    async def _say(self, stanza: str) -> None:
        for connection in self.connections:
            if connection.taken > 1:  # it has logged in
                with suppress(*UNWRITABLE):
                    await connection.say(stanza)

    def _echo_after_false_error(self, message) -> list[str]:
        error = f"<error><not-acceptable/><text>{WORDS}</text></error>"
        false = f'<message {FROM_STRANGER} type="error" id="{message.get("id")}">{error}</message>'
        self._last = self.heard[-1]
        return [false, self._last]

    async def talk(self):
        ignored = ["message"] * (not self.delivers) + ["message", "iq", "r"] * (not self.answers)
        self.odd = {"message": self._echo_after_false_error} | dict.fromkeys(ignored, lambda _: [])
        name = self.stranger.choice(["message", "message", "presence", "iq"])
        kind = self.stranger.choice(["chat", "error", "unavailable", "result"])
        await self._say(f'<{name} {FROM_STRANGER} type="{kind}">{self.stranger.xml()}</{name}>')
        if last := self._last:
            await trio.sleep(0.01)  # a copy follows its original
            await self._say(last.replace(" id=", f' from="{MARK}@chat.test/a" id=', 1))

    async def talk_oddly(self):
        await self._write(f"<body>{WORDS}{'&quot;' * 200_000}</body>")
        await self._write("<a>" * 20_000 + WORDS + "</a>" * 20_000)
        await self._write("".join(f"<a{number}/>" for number in range(6000)))
        await self._write(f'<a xmlns="{"u" * 2000}"/>')
        await self._write(f'<heartbeat xmlns="urn:x-canary:heartbeat">{ODD_JSON[0]}</heartbeat>')


class TcpXmppChat(XmppChat, TcpXmppServer):
    url = "xmpp://127.0.0.1"

    def __init__(self, nursery: trio.Nursery) -> None:
        super().__init__(nursery)
        self.has_tls = False


CHATS = {
    **{preset: partial(ScriptedChat, script, DESCRIBED_KEYS) for preset, script in DESCRIBED.items()},
    "sse": partial(EventStreamChat, DESCRIBED["sse"], DESCRIBED_KEYS),
    "stream": partial(ScriptedChat, STREAM, ""),
    "centrifugo": partial(ScriptedChat, CENTRIFUGO, ""),
    "matrix": MatrixChat,
    "xmpp": XmppChat,
    "xmpp over TCP": TcpXmppChat,
}
