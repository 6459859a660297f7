"""What a full page of the history shows about the heartbeats that it lacks."""

import json
from contextlib import suppress

import httpx
import pytest
import trio

from canary.drivers import LookFailed, SendUnanswered
from canary.drivers.custom import open_driver
from tests.drivers.custom.chats import ONE, ChatServer, described

DESCRIPTION = """\
connect.path = "/ws"
send = { post = "/say", json = { room = "{room}", text = "{text}" } }
history = { get = "/history", list = "messages", limit = 10 }
"""


class Chat(ChatServer):
    """While `hangs`, a send gets no answer, and its message waits in `queued`."""

    path = "/ws"

    def __init__(self):
        super().__init__()
        self.stored, self.queued, self.hangs = [], [], False

    async def rest(self, request):
        if request.url.path == "/history":
            return httpx.Response(200, json={"messages": self.stored[-10:]})
        (self.queued if self.hangs else self.stored).append(json.loads(request.content))
        if self.hangs:
            await trio.sleep_forever()
        return httpx.Response(200, json={})


@pytest.mark.parametrize("have_hung", [True, False])
async def test_old_heartbeats_that_were_stored_late_do_not_prove_the_loss_of_a_newer_one(
    odd, beat, have_hung, autojump_clock
):
    chat, config = Chat(), described(DESCRIPTION)
    odd.websocket, odd.rest = chat.serve, chat.rest
    async with open_driver(config.shards[0], config.fleet, 1.0, odd) as driver, driver.attach(ONE):
        chat.hangs = have_hung
        for seq in range(10):
            with suppress(SendUnanswered):
                await driver.send(ONE, beat(ONE, seq, odd.wall()))
        await trio.sleep(1)
        chat.hangs, newer = False, beat(ONE, 10, odd.wall())
        await driver.send(ONE, newer)
        if have_hung:
            chat.stored += chat.queued
        else:
            chat.stored.pop()
        found = await driver.stored(ONE, [newer])
    assert (found.ids, found.unknown) == (set(), {newer.id} if have_hung else set())


@pytest.mark.parametrize("content_type", ["application/x-ndjson", "text/plain"])
@pytest.mark.parametrize("count", [1, 3])
async def test_a_history_may_be_json_lines(odd, beat, content_type, count, autojump_clock):
    chat, config = Chat(), described(DESCRIPTION.replace('list = "messages", ', ""))

    async def rest(request):
        if request.url.path != "/history":
            return await chat.rest(request)
        lines = "".join(f"{json.dumps(message)}\n" for message in chat.stored)
        return httpx.Response(200, content=lines, headers={"Content-Type": content_type})

    odd.websocket, odd.rest = chat.serve, rest
    async with open_driver(config.shards[0], config.fleet, 1.0, odd) as driver, driver.attach(ONE):
        *sent, unsent = (beat(ONE, seq, odd.wall()) for seq in range(count + 1))
        for heartbeat in sent:
            await driver.send(ONE, heartbeat)
        found = await driver.stored(ONE, [*sent, unsent])
        assert (found.ids, found.unknown) == ({heartbeat.id for heartbeat in sent}, set())
        chat.stored = [{"error": "the database is down"}]
        with pytest.raises(LookFailed):
            await driver.stored(ONE, sent)
