"""What the probes of Matrix make of unusual answers and hooks.

`tests/servers/test_matrix_functions.py` runs them on a real Synapse.
"""

import json
from dataclasses import replace

import httpx
import pytest
import trio

from canary.config import Secret
from canary.drivers import SenderRefused, SendRefused, SendUnanswered, probes
from canary.drivers.matrix import open_driver
from canary.drivers.matrix.hooks import PUSH_PATH, SECRET, read_push
from canary.drivers.matrix.signals import redaction_key
from canary.drivers.net.reuse import FOREIGN
from canary.drivers.probes import FIELD, FunctionOff, HookRequest, Notice
from canary.functions import FUNCTIONS
from tests.drivers.conftest import CANARIES, FLEET
from tests.drivers.matrixserver import CHAT, OPTIONS, Homeserver, InMemory, refused

USER = CANARIES[0]
HEAD = ("k1.a.1.edit.0", "canary:team", "00-1-2-01")


def opened(homeserver, **changes):
    shard = replace(CHAT, functions=(FUNCTIONS["login"],), **changes)
    return open_driver(shard, FLEET, 5.0, InMemory({"*": homeserver}))


def hook(path, body, **headers):
    return HookRequest(
        "PUT", path, headers, body if isinstance(body, bytes) else json.dumps(body).encode(), 1.0
    )


async def test_new_users_need_no_login_and_probes_stop_before_the_limit_of_logins(autojump_clock):
    homeserver = Homeserver()
    async with opened(homeserver) as driver:
        await driver.prepare_probes(CANARIES, {})
        assert (len(homeserver.passwords), homeserver.asked("/login")) == (3, [])
        for _ in range(5):
            await driver.perform(USER, probes.LogIn(*HEAD))
        with pytest.raises(SenderRefused, match="rc_login"):
            await driver.perform(USER, probes.LogIn(*HEAD))
    assert [json.loads(login.content)["device_id"] for login in homeserver.asked("/login")] == [
        "canary-probe"
    ] * 5
    assert len(homeserver.asked("/logout")) == 5


async def test_a_listed_token_is_proved_without_a_login(autojump_clock):
    homeserver = Homeserver(tokens={"ann": "t1"})
    listed = {"options": OPTIONS | {"login": "tokens"}, "secret": Secret(f"{USER.name} t1")}
    async with opened(homeserver, **listed) as driver:
        await driver.perform(USER, probes.LogIn(*HEAD))
        homeserver.tokens.clear()
        with pytest.raises(SenderRefused, match="no longer valid"):
            await driver.perform(USER, probes.LogIn(*HEAD))
    assert homeserver.asked("/login") == []


@pytest.mark.parametrize(
    ("answer", "error", "remedy"),
    [
        (refused(404, "M_UNRECOGNIZED"), FunctionOff, "`router_url`"),
        (refused(403, "M_FORBIDDEN"), FunctionOff, "permit"),
        (refused(429, "M_LIMIT_EXCEEDED"), SenderRefused, ""),
        (refused(500, "M_UNKNOWN"), SendUnanswered, ""),
        (httpx.Response(200, json={"content_uri": 1}), SendUnanswered, ""),
    ],
)
async def test_an_upload_goes_to_the_router_and_its_errors_are_told_apart(
    answer, error, remedy, autojump_clock
):
    homeserver = Homeserver(odd=lambda request: answer if request.url.host == "router.test" else None)
    async with opened(homeserver, options=OPTIONS | {"router_url": "http://router.test"}) as driver:
        with pytest.raises(error) as raised:
            await driver.perform(USER, probes.Upload(*HEAD, b"data"))
    assert remedy in getattr(raised.value, "remedy", "")


async def test_presence_that_is_confirmed_and_dropped_is_switched_off(autojump_clock):
    dropped = httpx.Response(200, json={"presence": "offline"})
    homeserver = Homeserver(odd=lambda request: dropped if "/presence/" in request.url.path else None)
    async with opened(homeserver) as driver:
        with pytest.raises(FunctionOff, match="ignores changes of presence"):
            await driver.perform(USER, probes.Appear(*HEAD))


@pytest.mark.parametrize(("token", "intact"), [("Bearer h1", True), ("Bearer h2", False), ("ä", False)])
async def test_a_transaction_yields_only_the_ids_of_probes(token, intact):
    events = [{"content": {"body": "private"}}, {"content": 7}, {"content": {FIELD: "p1", "body": "text"}}]
    async with opened(Homeserver(), secrets={"hs_token": Secret("h1")}) as driver:
        (signal,) = driver.read_hook(
            hook("/_matrix/app/v1/transactions/4", {"events": events}, authorization=token)
        ).signals
        assert driver.read_hook(hook("/_matrix/app/v1/transactions/5", b"\xff")).signals == ()
        assert driver.read_hook(hook("/other", {"events": events})) is None
    assert (signal.notice, signal.key, signal.text, signal.intact) == (Notice.WEBHOOK, "p1", None, intact)


@pytest.mark.parametrize(
    ("data", "intact"),
    [
        ({FIELD: "p1", SECRET: "s1"}, [True]),
        ({FIELD: "p1", SECRET: 1}, [False]),
        ({FIELD: "p0", SECRET: "s0"}, []),
        (3, []),
    ],
)
def test_a_push_counts_only_from_the_pusher_of_its_probe(data, intact):
    answer = read_push(
        hook(PUSH_PATH, {"notification": {"content": {FIELD: "p1"}, "devices": [{"data": data}]}}), "s1"
    )
    assert [signal.intact for signal in answer.signals] == intact
    assert json.loads(answer.body) == {"rejected": []}


@pytest.mark.parametrize(
    ("notification", "refs"), [({"event_id": "$1"}, ["$1"]), ({"counts": {"unread": 0}}, [])]
)
def test_a_push_without_content_names_its_event(notification, refs):
    devices = [{"data": {FIELD: "p1", SECRET: "s1"}}]
    answer = read_push(hook(PUSH_PATH, {"notification": {**notification, "devices": devices}}), "s1")
    assert [(signal.key, signal.ref) for signal in answer.signals] == [("p1", ref) for ref in refs]


@pytest.mark.parametrize(
    "event",
    [{"content": {}, "redacts": "$1"}, {"content": {"redacts": "$1"}}],
    ids=["before room version 11", "from room version 11"],
)
async def test_a_redaction_is_recognised_by_its_target(event, autojump_clock):
    def answer(request):
        if request.url.params.get("since") != "1":
            return None
        rooms = {"join": {"!room": {"timeline": {"events": [{"type": "m.room.redaction", **event}]}}}}
        return httpx.Response(200, json={"next_batch": "2", "rooms": rooms})

    signals = []
    async with opened(Homeserver(odd=answer)) as driver, driver.attach_probe(USER, (), "1") as session:
        with trio.move_on_after(1):
            await session.pass_signals(signals.append)
    assert [(signal.notice, signal.key) for signal in signals] == [(Notice.DELETED, redaction_key("$1"))]


def redirecting(*locations: str) -> Homeserver:
    """Return a homeserver that redirects a download to each location in turn, and then gives the file."""
    answers = [httpx.Response(307, headers={"Location": location}) for location in locations]
    answers.append(httpx.Response(200, content=b"file"))
    return Homeserver(odd=lambda request: answers.pop(0) if "/download/" in request.url.path else None)


async def test_a_download_follows_a_redirect_without_the_token(autojump_clock):
    homeserver = redirecting("https://cdn.test/download/1?signature=s")
    async with opened(homeserver) as driver:
        assert (await driver.perform(USER, probes.Download(*HEAD, "mxc://canary.test/1"))).data == b"file"
    followed = homeserver.requests[-1]
    assert followed.url == "https://cdn.test/download/1?signature=s"
    assert "authorization" not in followed.headers
    assert followed.extensions[FOREIGN]


@pytest.mark.parametrize(
    ("locations", "problem"),
    [
        (["https://cdn.test/download/1?signature=s", "https://cdn.test/download/2"], "answers HTTP 307"),
        (["http://cdn.test/download/1?signature=s"], "has no TLS"),
        (["ftp://cdn.test/download/1"], "no http or https URL"),
    ],
)
async def test_a_download_follows_no_second_or_unsafe_redirect(locations, problem, autojump_clock):
    async with opened(
        redirecting(*locations), options=OPTIONS | {"router_url": "https://router.test"}
    ) as driver:
        with pytest.raises(SendRefused, match=problem) as raised:
            await driver.perform(USER, probes.Download(*HEAD, "mxc://canary.test/1"))
    assert "signature" not in str(raised.value)
