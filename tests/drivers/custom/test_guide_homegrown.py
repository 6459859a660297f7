"""What `canary init` and `--trial` find by themselves on homegrown chats behind a load balancer."""

import json
from itertools import count, cycle
from random import Random

import httpx
import pytest
from websockets.http11 import Request

from canary.capabilities import Draft
from canary.cli.actions.description_trial import lines_to_add, with_keys
from canary.config import parse
from canary.drivers import DriverError
from canary.drivers.custom.guide import describe
from canary.drivers.custom.guide.origins import NO_NAMES, ONE_NODE
from canary.drivers.custom.guide.trial import complete
from canary.drivers.drafts import UnfinishedDraft
from canary.drivers.plugins import Drivers
from canary.plan import make_plan
from tests.drivers.conftest import OddNetwork
from tests.drivers.custom.chats import ChatServer
from tests.drivers.custom.drafts import URL, read, used

ANSWERS = {
    "Path of the websocket": "/live",
    "its login": 'POST /in {"name":"{user}","pw":"{secret}"}',
    "User name": "ann bob",
    "to join a room": '{"op":"enter","chan":"{room}"}',
    "to post a message": 'POST /chans/{room}/posts {"body":"{text}"}',
}
NODES = ("red", "green", "blue")


class Homegrown(ChatServer):
    """Each request and connection reaches the next node. The attributes are the traits of a chat."""

    path = "/live"
    nodes, rooms, history_path = NODES, None, "/chans/{room}/posts"
    passing, answers_joins, is_oldest_first = "token", True, False
    node_header, build_header, in_handshake = "X-Box", "X-App-Release", True
    node_field = build_field = ""

    def __init__(self, **traits):
        super().__init__()
        vars(self).update(traits)
        self.turns, self.numbers = cycle(self.nodes), count(1)
        self.stored, self.logins, self.users = [], 0, {}

    def headers(self, node):
        number = next(self.numbers)
        noise = {"X-Request-Id": f"r{number}", "X-Took": f"{number % 2}ms", "X-Api-Version": "2.0.0"}
        named = {self.node_header: node, self.build_header: "4f2a9c1"}
        return noise | {name: value for name, value in named.items() if name}

    def login_answer(self, user):
        return httpx.Response(200, json={"refresh_token": "refresh-1", "data": {"jwt": f"pass-of-{user}"}})

    def _receive(self, client, data):
        if data.startswith(b"GET"):
            client.protocol.receive_data(data)
            (request,) = client.protocol.events_received()
            self._accept(client, request)
        else:
            super()._receive(client, data)

    def _accept(self, client, request: Request):
        node, response = next(self.turns), client.protocol.accept(request)
        response.headers.update(self.headers(node) if self.in_handshake else {})
        client.protocol.send_response(response)
        given = {**httpx.URL(request.path).params, **request.headers}
        self.users[client] = given.get(self.passing, "").partition("pass-of-")[2]
        if self.users[client] or self.passing == "frame":
            named = {self.node_field: node, self.build_field: "4f2a9c1"}
            about = {name: value for name, value in named.items() if name}
            client.send({"op": "welcome", "sid": f"s{next(self.numbers)}", "v": 1, "about": about})
        else:
            client.protocol.send_close(4401)
        client.flush()

    def handle(self, client, frame):
        if frame["op"] == "auth":
            self.users[client] = frame["key"].removeprefix("pass-of-")
        elif frame["op"] == "say":
            client.send({"op": "said", "nonce": frame["nonce"], "id": next(self.numbers)})
            self.publish(frame["chan"], frame["body"])
        elif self.users[client] and (self.rooms is None or frame["chan"] in self.rooms):
            client.topics[frame["chan"]] = None
            if self.answers_joins:
                client.send({"op": "entered", "chan": frame["chan"], "members": len(self.clients)})

    def publish(self, room, text):
        self.stored.append({"op": "post", "chan": room, "body": text})
        for client in self.members(room):
            client.send(self.stored[-1])

    def rest(self, request):
        response = self._answer(request)
        response.headers.update(self.headers(next(self.turns)))
        return response

    def _answer(self, request):
        path = request.url.path
        if path == "/in":
            self.logins += 1
            body = json.loads(request.content)
            return self.login_answer(body["name"]) if body["pw"] == "sesame" else httpx.Response(401)
        if "pass-of-" not in request.headers.get("authorization", "") + request.headers.get("cookie", ""):
            return httpx.Response(401)
        room = path.split("/")[2]
        if request.method == "POST":
            self.publish(room, json.loads(request.content)["body"])
            return httpx.Response(201, json={"id": len(self.stored)})
        if path != self.history_path.format(room=room):
            return httpx.Response(405)
        limit = int(request.url.params.get("limit", 20))
        page = self.stored[:limit] if self.is_oldest_first else self.stored[-limit:]
        return httpx.Response(200, json={"pinned": [], "page": {"posts": page}})


def network_to(nursery, chat):
    network = OddNetwork(nursery)
    network.websocket, network.rest = chat.serve, chat.rest
    return network


async def initialised(nursery, chat, answers=()):
    """Return the completed draft, and the questions."""
    answers, questions = ANSWERS | dict(answers), []

    def ask(question, usual, choices):
        questions.append(question)
        return next((answer for words, answer in answers.items() if words in question), usual)

    return await complete(describe({}, ask), read, network_to(nursery, chat), lambda _: None), questions


async def test_five_answers_give_the_whole_description(nursery, autojump_clock):
    chat = Homegrown()
    draft, questions = await initialised(nursery, chat)
    assert len(questions) == 5
    assert chat.logins <= 4  # a chat may allow only five in a minute
    assert (draft.nodes, draft.gaps) == (set(NODES), [])
    assert used(draft) == used(draft) | {
        "accounts": [{"user": "ann"}, {"user": "bob"}],
        "login.take": {"token": "data.jwt"},
        "connect.query": {"token": "{token}"},
        "subscribe.expect": {"op": "entered", "chan": "{room}"},
        "history.get": "/chans/{room}/posts?limit={limit}",
        "history.list": "page.posts",
        "node_from": "header:X-Box",
        "build_from": "header:X-App-Release",
    }


def with_cookie(user):
    return httpx.Response(200, json={"name": user}, headers={"Set-Cookie": f"sid=pass-of-{user}"})


IN_FRAME = {"node_field": "name", "build_field": "commit"}
SAY = '{"op":"say","chan":"{room}","body":"{text}","nonce":"{uuid}"}'


@pytest.mark.parametrize(
    ("traits", "answers", "keys"),
    [
        (
            {"passing": "authorization"},
            {},
            {"connect.query": None, "connect.headers": {"Authorization": "Bearer {token}"}},
        ),
        ({"passing": "t"}, {"Name under which": "t"}, {"connect.query": {"t": "{token}"}}),
        ({"passing": "t"}, {"Path of the websocket": "/live?t={token}"}, {"connect.query": None}),
        (
            {"passing": "cookie", "login_answer": with_cookie},
            {},
            dict.fromkeys(["login.take", "connect.query", "send.headers", "history.headers"]),
        ),
        (
            {"passing": "frame"},
            {"to join a room": '{"op":"auth","key":"{token}"} then {"op":"enter","chan":"{room}"}'},
            {"connect.hello.frame": {"op": "auth", "key": "{token}"}, "connect.query": None},
        ),
        ({"answers_joins": False}, {}, {"subscribe.expect": None}),
        ({}, {"to post a message": SAY}, {"send.expect": {"op": "said", "nonce": "{uuid}"}}),
        (
            {"rooms": [7]},
            {"Existing room": "7", "to post a message": SAY},
            {"rooms": [7], "subscribe.expect": {"op": "entered", "chan": "{room}"}},
        ),
        (
            {"history_path": "/log/{room}"},
            {"newest": "/log/{room}"},
            {"history.get": "/log/{room}?limit={limit}"},
        ),
        ({"is_oldest_first": True}, {}, {"history.get": None}),
        (
            {"node_header": "", "build_header": "", **IN_FRAME},
            {},
            {"node_from": "field:about.name", "build_from": "field:about.commit", "send.take": None},
        ),
        (
            {"in_handshake": False, **IN_FRAME},
            {},
            {
                "node_from": "field:about.name",
                "send.take": {"node": "header:X-Box", "build": "header:X-App-Release"},
            },
        ),
        ({"build_header": ""}, {}, {"node_from": "header:X-Box", "build_from": None}),
    ],
)
async def test_the_trial_finds_the_traits_of_a_chat(nursery, autojump_clock, traits, answers, keys):
    draft, _ = await initialised(nursery, Homegrown(**traits), answers)
    assert {name: used(draft).get(name) for name in keys} == keys


async def test_a_failed_trial_keeps_the_token_that_it_has_found(nursery, autojump_clock):
    with pytest.raises(UnfinishedDraft, match="no user got the message") as failure:
        await initialised(nursery, Homegrown(rooms=[7]))
    assert used(failure.value.draft)["login.take"] == {"token": "data.jwt"}


async def test_a_wrong_password_is_tried_once(nursery, autojump_clock):
    chat = Homegrown()
    with pytest.raises(DriverError, match="step `login` was refused"):
        await initialised(nursery, chat, {"its login": 'POST /in {"name":"{user}","pw":"x{secret}"}'})
    assert chat.logins == 1


FILE = f"""\
[shards.chat]
driver = "custom"
url = "{URL}"
secret_env = "SECRET"
user = "ann"
login = {{ post = "/in", json = {{ name = "{{user}}", pw = "{{secret}}" }}, take.token = "data.jwt" }}
connect.path = "/live?token={{token}}"
subscribe.frame = {{ op = "enter", chan = "{{room}}" }}
send.post = "/chans/{{room}}/posts"
send.json.body = "{{text}}"
send.headers.Authorization = "Bearer {{token}}"
"""


async def tried(nursery, chat, text):
    def read_file(draft):
        config = parse(with_keys(text, "chat", draft.keys), {"SECRET": "sesame"}, str, Drivers())
        return config.shards[0], make_plan(config, Random(1)).canaries

    return await complete(Draft([], False), read_file, network_to(nursery, chat), lambda _: None)


async def test_a_file_lacks_nothing_only_with_the_lines_that_name_nodes(nursery, autojump_clock):
    first = await tried(nursery, Homegrown(), FILE)
    assert {"node_from", "build_from", "subscribe.expect", "history.get"} <= used(first).keys()
    second = await tried(nursery, Homegrown(), FILE + "\n".join(lines_to_add(FILE, "chat", first.keys)))
    assert (second.keys, second.gaps) == ([], [])


async def test_a_line_that_finds_nothing_is_replaced(nursery, autojump_clock):
    text = f'{FILE}node_from = "header:X-Other"\n'
    keys = [key for key in (await tried(nursery, Homegrown(), text)).keys if key.name == "node_from"]
    comment, line = lines_to_add(text, "chat", keys)
    assert (comment.endswith("in place of line 12:"), line) == (True, 'node_from = "header:X-Box"')


@pytest.mark.parametrize(
    ("traits", "line", "gaps"),
    [
        ({"node_header": ""}, "", [NO_NAMES]),
        ({"nodes": ["red"], "node_header": "X-Pod"}, "", [ONE_NODE]),
        ({"nodes": ["red"]}, "min_nodes = 1", []),
    ],
)
async def test_the_trial_reports_if_an_outage_would_not_be_named(nursery, autojump_clock, traits, line, gaps):
    assert [*(await tried(nursery, Homegrown(**traits), FILE + line)).gaps] == gaps
