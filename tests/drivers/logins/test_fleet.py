"""A whole fleet on a described chat whose logins expire, are limited or are refused: what pages, and what the
chat has to bear.
"""

from collections import Counter
from dataclasses import replace
from functools import partial
from math import inf
from random import Random

import httpx
import pytest
import trio

from canary.config import Secret
from canary.drivers import AttachError, LookFailed
from canary.drivers.custom import open_driver
from canary.events import Acked, Alarm, Attached, Blind, Detached, IncidentId, Kind, Tier, Unanswered
from canary.fleet import Fleet, run_fleet
from canary.judge.watch import Watch
from canary.plan import make_plan
from tests.drivers.custom.chats import ONE, SECRET, described
from tests.drivers.logins.chat import FORM, FRAME, HISTORY, LOGIN, NO, POST, SESSION, WINDOW_S, Chat, close


async def watch(odd, chat, description, timeline, read_secret=None):
    """Run a fleet on two nodes until `timeline` returns, and return its events."""
    odd.websocket, odd.rest = chat.serve, chat.rest
    config, random, events = described(description), Random(1), []
    config = replace(config, shards=(replace(config.shards[0], entries=config.shards[0].entries[:2]),))
    shard = replace(config.shards[0], secret=Secret(SECRET, read_secret))
    plan, offset_s = make_plan(config, random), odd.wall() - trio.current_time()
    judge = Watch(plan.config, plan.canaries, plan.routes, offset_s, lambda wall: IncidentId(f"{wall:.0f}"))
    async with open_driver(shard, config.fleet, 1.0, odd) as driver, trio.open_nursery() as nursery:
        fleet = Fleet(
            plan, {shard.name: driver}, judge, [events.append], random, "e1", offset_s, odd, say=pytest.fail
        )
        nursery.start_soon(run_fleet, fleet)
        await timeline()
        nursery.cancel_scope.cancel()
    return events


def pages(events):
    return [event for event in events if isinstance(event, Alarm) and event.tier is Tier.PAGE]


def connected(events):
    last = {event.canary: event for event in events if isinstance(event, Attached | Detached)}
    return [isinstance(event, Attached) for event in last.values()]


REFUSALS = {
    "401": (POST, lambda: httpx.Response(401)),
    "403": (POST, lambda: httpx.Response(403)),
    "redirect": (POST, lambda: httpx.Response(302, headers={"Location": "/login"})),
    "login page": (POST, lambda: httpx.Response(200, text="<form>")),
    "error in the ack": (FRAME, lambda client: client.send(NO)),
    "close with 4401": (FRAME, lambda client: close(client, 4401)),
    "ordinary close": (FRAME, lambda client: close(client, 1000)),
}


@pytest.mark.parametrize("form", REFUSALS)
async def test_an_expired_login_is_renewed_without_an_alarm_or_a_repeated_heartbeat(
    odd, form, autojump_clock
):
    send, refusal_form = REFUSALS[form]
    chat = Chat(refusal_form, life_s=12)
    events = await watch(odd, chat, LOGIN + SESSION + send, partial(trio.sleep, 16))
    assert not [event for event in events if isinstance(event, Alarm | Blind)]
    assert set(chat.texts.values()) == {1}
    assert len(chat.texts) * 0.85 < sum(isinstance(event, Acked) for event in events) < len(chat.texts)


@pytest.mark.parametrize("form", REFUSALS)
async def test_the_same_refusal_with_a_new_login_pages(odd, form, autojump_clock):
    send, refusal_form = REFUSALS[form]
    chat = Chat(refusal_form)

    async def timeline():
        await trio.sleep(3)
        chat.is_broken = True
        await trio.sleep(8)

    assert pages(await watch(odd, chat, "test_login = false\n" + LOGIN + SESSION + send, timeline))
    assert len(chat.login_times) <= 4 + 2 * 2


async def test_a_limit_of_logins_is_respected_and_pages_not(odd, autojump_clock):
    chat = Chat()
    chat.logins_max = 3
    events = await watch(odd, chat, LOGIN + SESSION + FRAME, partial(trio.sleep, WINDOW_S + 10))
    assert chat.limited <= 2
    assert not pages(events)
    assert any(isinstance(event, Detached) and event.bug for event in events)
    assert connected(events) == [True] * 4


@pytest.mark.parametrize(
    ("login", "form"),
    [
        pytest.param(LOGIN, lambda: httpx.Response(401), id="401"),
        pytest.param(LOGIN, lambda: httpx.Response(200, json={"ok": False}), id="200 without a token"),
        pytest.param(FORM, lambda: httpx.Response(302, headers={"Set-Cookie": "session=guest"}), id="form"),
    ],
)
async def test_a_changed_password_locks_no_account_and_the_new_one_is_used_at_once(
    odd, login, form, autojump_clock
):
    chat, secret = Chat(), [SECRET]
    chat.wrong_password_form = form

    async def timeline():
        await trio.sleep(3)
        chat.change_password("new-word")
        await trio.sleep(20)
        secret[0] = "new-word"
        await trio.sleep(3)

    events = await watch(odd, chat, login + SESSION + FRAME, timeline, lambda: secret[0])
    assert max(chat.wrong_passwords.values()) <= 2
    assert pages(events)
    assert connected(events) == [True] * 4


async def test_an_agent_whose_sends_were_held_back_for_a_moment_does_not_become_blind(odd, autojump_clock):
    chat = Chat(lambda: httpx.Response(401))

    async def timeline():
        await trio.sleep(WINDOW_S - 3)
        chat.logins_max, chat.expiries = 4, dict.fromkeys(chat.expiries, -inf)
        await trio.sleep(70)

    events = await watch(odd, chat, LOGIN + SESSION + POST, timeline)
    assert sum(isinstance(event, Unanswered) and event.bug for event in events) > 4
    assert not [event for event in events if isinstance(event, Alarm | Blind)]


@pytest.mark.parametrize("retry_after", ["", "2", "300"])
@pytest.mark.parametrize("ends_sessions", [False, True])
async def test_a_limit_that_lets_no_user_log_in_pages_for_the_chat(
    odd, retry_after, ends_sessions, autojump_clock
):
    chat = Chat(lambda: httpx.Response(401))

    async def timeline():
        await trio.sleep(8)
        chat.expiries, chat.retry_after = {}, retry_after
        if ends_sessions:
            chat.change_password(SECRET)
        await trio.sleep(65)

    events = await watch(odd, chat, LOGIN + SESSION + POST, timeline)
    assert pages(events)[0].kind is (Kind.DETACHED if ends_sessions else Kind.REJECTED)
    assert not [event for event in events if isinstance(event, Blind)]
    assert chat.limited <= {"": 12, "2": 66, "300": 4}[retry_after]


class BalancedChat(Chat):
    """While `is_broken`, every third session and read reaches a node that refuses all logins."""

    def __init__(self, life_s=inf):
        super().__init__(life_s=life_s)
        self.asked_for, self.refused = Counter(), Counter()

    def accepts(self, call, token):
        self.asked_for[call] += 1
        is_accepted = self.is_valid(token) and not (self.is_broken and self.asked_for[call] % 3 == 0)
        self.refused[call] += not is_accepted
        return is_accepted

    def refusal(self, client):
        return 0 if self.accepts("connect", client.query["token"]) else 401

    def rest(self, request):
        if request.url.path != "/history":
            return super().rest(request)
        is_accepted = self.accepts("read", request.url.params["token"])
        return httpx.Response(200, json={"messages": []}) if is_accepted else httpx.Response(401)


class ChatWithTickets(BalancedChat):
    """A login opens one session."""

    def refusal(self, client):
        status = super().refusal(client)
        self.expiries.pop(client.query["token"], None)
        return status


async def failed_calls(odd, beat, chat, call, is_broken=False):
    """Make three calls and then twenty more, through one address. Return how many of those have failed."""
    odd.websocket, odd.rest = chat.serve, chat.rest
    config = described(LOGIN + SESSION + FRAME + HISTORY)
    failures = 0
    async with open_driver(config.shards[0], config.fleet, 1.0, odd) as driver:
        for number in range(23):
            chat.is_broken = is_broken and number >= 3
            try:
                if call == "read":
                    await driver.stored(ONE, [beat(ONE)])
                else:
                    async with driver.attach(ONE):
                        pass
            except AttachError, LookFailed:
                failures += 1
            await trio.sleep(20)
    return failures


@pytest.mark.parametrize("call", ["connect", "read"])
async def test_each_refusal_of_a_valid_login_by_one_node_counts(odd, beat, call, autojump_clock):
    chat = BalancedChat()
    assert await failed_calls(odd, beat, chat, call, is_broken=True) == chat.refused[call] >= 6
    assert len(chat.login_times) == 1


@pytest.mark.parametrize("call", ["connect", "read"])
async def test_an_expired_login_is_no_failure_behind_one_address(odd, beat, call, autojump_clock):
    chat = BalancedChat(life_s=90)
    assert await failed_calls(odd, beat, chat, call) == 0
    assert len(chat.login_times) == 5


async def test_a_login_that_opens_only_one_session_is_not_tried_a_third_time(odd, beat, autojump_clock):
    chat = ChatWithTickets()
    assert await failed_calls(odd, beat, chat, "connect") == 0
    assert chat.refused["connect"] == len(chat.login_times) - 1
