"""The table `reply` of a description, and the forms in which a reply arrives."""

import gzip
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
import pytest
import trio

from canary.config import ConfigError
from canary.drivers import DriverError
from canary.drivers.calls import waiting_up_to
from canary.drivers.custom import open_driver
from canary.drivers.probes import Ask, EndConversation
from canary.fleet.probes.steps.reply import ReplyProgress
from tests.drivers.custom.chats import ONE, ChatServer, described

CHANNEL = "canary:ask"
CHAT = """\
connect.path = "/ws"
subscribe = { frame = { join = "{room}" }, confirm = "open" }
send = { post = "/send", json.text = "{text}", take.target = "id" }
reply.question = "Capital?"
reply.contains = "Paris"
"""
END = 'reply.end.match = { type = "done", to = "{target}" }\n'
CHUNKS = 'reply.chunk = { match = { type = "delta", to = "{target}" }, text = "text" }\n' + END
IN_ANSWER = 'reply.ask = { post = "/ask", json.text = "{text}" }\nreply.in_answer = true\n'
SSE = IN_ANSWER + 'reply.chunk.text = "1.text"\nreply.end.match = ["message", "[DONE]"]\n'
EVENTS = b'data: {"text":"Pa"}\n\ndata: {"text":"ris"}\n\n'


class Server(ChatServer):
    path = "/ws"

    def handle(self, client, frame) -> None:
        pass


class Body(httpx.AsyncByteStream):
    def __init__(self, *parts: bytes | Exception, pause_s: float = 0.1) -> None:
        self._parts, self._pause_s = parts, pause_s
        self.is_closed = False

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for part in self._parts:
            await trio.sleep(self._pause_s)
            if isinstance(part, Exception):
                raise part
            yield part

    async def aclose(self) -> None:
        self.is_closed = True


@asynccontextmanager
async def attached(odd, description: str, server: Server | None = None):
    odd.websocket = (server or Server()).serve
    async with (
        open_driver(described(CHAT + description).shards[0], "drill", 1.0, odd) as driver,
        driver.attach_probe(ONE, [CHANNEL]),
    ):
        yield driver


async def reply_of(driver) -> ReplyProgress:
    with waiting_up_to(15):
        reply = (await driver.perform(ONE, Ask("q1", CHANNEL, ""))).reply
    progress = ReplyProgress(reply.asked_at, reply.expected)
    with trio.move_on_after(15):
        while progress.ended_at is None:
            progress.add(await reply.receive())
    await reply.aclose()
    return progress


@pytest.mark.parametrize(
    ("description", "events"),
    [
        (CHUNKS, [("delta", "Pa"), ("delta", "ris"), ("done", "")]),
        (CHUNKS.replace("chunk", "edit"), [("delta", "Pa"), ("delta", "Paris"), ("done", "")]),
        (END + 'reply.end.text = "text"', [("done", "Paris")]),
    ],
    ids=["chunks", "edits", "one message"],
)
async def test_a_reply_on_the_session_may_overtake_the_answer_and_is_told_from_others(
    odd, autojump_clock, description, events
):
    server = Server()

    async def answer(request: httpx.Request) -> httpx.Response:
        for kind, text in events:
            server.clients[0].send({"type": kind, "to": 6, "text": "Rome"})
            server.clients[0].send({"type": kind, "to": 7, "text": text})
        await trio.sleep(1)
        return httpx.Response(201, json={"id": 7})

    odd.rest = answer
    async with attached(odd, description, server) as driver:
        progress = await reply_of(driver)
    assert (progress.problem, progress.chunks, progress.ended_at) == ("", len(events) - 1, progress.asked_at)
    assert json.loads(odd.requests[0].content) == {"text": "Capital?"}


@pytest.mark.parametrize(
    ("description", "content_type", "parts", "problem"),
    [
        (SSE, "text/event-stream", [EVENTS[:9], EVENTS[9:], b"data: [DONE]\n\n"], ""),
        (SSE, "text/event-stream", [EVENTS], "without the event `end`"),
        (SSE, "text/event-stream", [EVENTS, httpx.ReadError("reset")], "the connection broke"),
        (SSE + 'reply.failed = ["error"]', "text/event-stream", [b"event: error\ndata: 1\n\n"], "an error"),
        (SSE, "text/event-stream", [b":" * 2**20] * 9, "at most 8 MiB"),
        (IN_ANSWER + 'reply.chunk.text = "a"', "application/x-ndjson", [b'{"a":"Pa"}\n{"a"', b':"ris"}'], ""),
        (IN_ANSWER + 'reply.end.text = "a"', "application/json", [b'{\n"a":', b'"Paris"\n}\n'], ""),
        (IN_ANSWER + 'reply.chunk.text = "."', "text/plain", [b"\xc3", b"\xa0 Pa", b"ris"], ""),
    ],
    ids=["events", "no end", "reset", "error", "huge", "lines", "document", "text"],
)
async def test_a_reply_in_the_answer(odd, autojump_clock, description, content_type, parts, problem):
    body = Body(*parts)
    odd.rest = lambda request: httpx.Response(200, headers={"content-type": content_type}, stream=body)
    async with attached(odd, description) as driver:
        progress = await reply_of(driver)
    assert progress.ended_at == pytest.approx(progress.asked_at + 0.1 * len(parts), abs=0.11)
    assert problem in progress.problem if problem else not progress.problem
    assert body.is_closed


async def test_a_packed_answer_may_begin_later_than_other_calls_may(odd, autojump_clock):
    async def answer(request: httpx.Request) -> httpx.Response:
        await trio.sleep(8)
        headers = {"content-type": "text/event-stream", "content-encoding": "gzip"}
        return httpx.Response(200, headers=headers, stream=Body(gzip.compress(EVENTS + b"data: [DONE]\n\n")))

    odd.rest = answer
    async with attached(odd, SSE) as driver:
        progress = await reply_of(driver)
    assert (progress.problem, progress.first_at) == ("", pytest.approx(progress.asked_at + 8.1))


CONVERSATION = """\
reply.ask = [
  { get = "/models", take.model = "id" },
  { post = "/chats", take.chat = "id" },
  { post = "/chats/{chat}/{model}", json.text = "{text}" },
]
reply.end = { match.chat = "{chat}", text = "text" }
reply.remove.delete = "/chats/{chat}"
"""


@pytest.mark.parametrize(
    ("more", "failing", "calls"),
    [
        ("", "/chats/7/7", ["GET /models", "POST /chats", "POST /chats/7/7", "DELETE /chats/7"]),
        ("", "/chats", ["GET /models", "POST /chats"]),
        ('values.model = "m"', "/chats/7/m", ["POST /chats", "POST /chats/7/m", "DELETE /chats/7"]),
    ],
)
async def test_a_question_that_fails_leaves_no_conversation(odd, autojump_clock, more, failing, calls):
    odd.rest = lambda request: httpx.Response(500 if request.url.path == failing else 200, json={"id": 7})
    async with attached(odd, CONVERSATION + more) as driver:
        with pytest.raises(DriverError):
            await reply_of(driver)
        await driver.perform(ONE, EndConversation("e1", CHANNEL, "", "q1"))
    assert [f"{request.method} {request.url.path}" for request in odd.requests] == calls


async def test_the_sweep_repeats_a_failed_removal_until_it_works(odd, autojump_clock):
    statuses = iter([503, 200])
    odd.rest = lambda request: httpx.Response(
        next(statuses) if request.method == "DELETE" else 200, json={"id": 7}
    )
    deletion = 'events.delete = { delete = "/messages/{target}", arrives.deleted = "{target}" }\n'
    async with attached(odd, CHUNKS + deletion) as driver:
        await reply_of(driver)
        with pytest.raises(DriverError):
            await driver.perform(ONE, EndConversation("e1", CHANNEL, "", "q1"))
        for _ in range(2):
            await driver.sweep([ONE], [CHANNEL], 0.0)
    assert [request.url.path for request in odd.requests] == ["/send", "/messages/7", "/messages/7"]


@pytest.mark.parametrize(
    ("description", "key"),
    [
        (CHUNKS.removesuffix(END), "end"),
        (END, "chunk"),
        (END + 'reply.chunk.text = "a"', "chunk.match"),
        (CHUNKS + 'reply.edit = { match = 1, text = "a" }', "edit"),
        (CHUNKS + "reply.in_answer = true", "in_answer"),
        (SSE.replace("{text}", "hi"), "ask"),
        (CHUNKS.replace("{target}", "{asked}", 1), "chunk.match"),
    ],
)
def test_a_mistake_in_the_table_is_reported_at_its_key(description, key):
    with pytest.raises(ConfigError) as raised:
        described(CHAT + description)
    assert [problem.path for problem in raised.value.problems] == [f"shards.chat.reply.{key}"]


def test_a_reply_is_probed_only_if_it_is_listed_and_its_period_fits_the_cap():
    assert "reply" not in [function.name for function in described(CHAT + CHUNKS).shards[0].functions]
    listed = described(f'{CHAT}{CHUNKS}functions = ["reply"]\n[probes.reply]\nper_day = 30')
    assert listed.shards[0].functions[-1].period_s == 3 * 3600  # three nodes, and a fifth is kept back


def test_a_pattern_that_fits_other_replies_in_an_existing_room_is_a_caveat():
    untied = CHUNKS.replace(', to = "{target}"', "")
    caveats = [
        described(CHAT + text).shards[0].driver.functions["reply"].caveat
        for text in (untied, f'{CHUNKS}rooms = ["a"]', f'{untied}rooms = ["a"]')
    ]
    assert list(map(bool, caveats)) == [False, False, True]
