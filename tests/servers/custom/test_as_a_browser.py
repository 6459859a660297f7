"""Chromium with Socket.IO's own client, and the driver `custom`, must agree on which chats work."""

import json
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import httpx
import pytest
import trio

from canary.config import parse
from canary.drivers import DriverError
from canary.drivers.custom import open_driver
from canary.drivers.custom.guide import recognise
from canary.drivers.custom.web.polling import Polling
from canary.drivers.network import Sockets
from canary.drivers.plugins import Drivers
from canary.events import Heartbeat, HeartbeatId, Shape
from canary.plan import make_plan
from tests.servers.custom.stacks import WebFaults
from tests.support.browser import Browser, browser
from tests.support.proving import HANG_S, canary, canary_running, wait_until

pytestmark = pytest.mark.servers

USUAL = {"transports": ["polling", "websocket"], "credentials": True}
NO_COOKIES = {"credentials": False}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with WebFaults(tmp_path_factory.mktemp("web") / "node") as server:
        yield server.urls["n1"]


@pytest.fixture(scope="module")
def page(site: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with browser(tmp_path_factory.mktemp("web") / "chromium") as chromium:
        chromium.open(site, 800, 600)
        wait_until(lambda: chromium.evaluate("typeof chat") == "function")
        yield chromium


def url_of(site: str, chat: str) -> str:
    return str(httpx.URL(site).copy_with(port=httpx.get(f"{site}/ports", trust_env=False).json()[chat]))


def shard_text(site: str, chat: str, **connect: Any) -> str:
    keys = "\n".join(f"connect.{key} = {json.dumps(value)}" for key, value in connect.items())
    return f"""
        [shards.{chat}]
        driver = "custom"
        preset = "socket.io"
        url = "{url_of(site, chat)}"
        unnamed_nodes = true
        login = {{ put = "/login", json = {{}}, headers.Authorization = "a", take.token = "token" }}
        subscribe.frame = ["join", "{{room}}"]
        send.frame = ["say", "{{room}}", "{{text}}"]
        connect.origin = "{site}"
        {keys}
    """


def use_call(site: str, chat: str, **options: Any) -> str:
    return f"chat('{url_of(site, chat)}', {json.dumps(USUAL | options)})"


async def outcome(text: str) -> str:
    """Return the transport over which a heartbeat has arrived intact, or else the error."""
    config = parse(text, {}, str, Drivers())
    user, shard = make_plan(config, Random(1)).canaries[0], config.shards[0]
    shape = Shape(shard.channels[0], "large", "unicode")
    heartbeat = Heartbeat(HeartbeatId(f"run.{user.name}.0"), user.name, shard.name, 0, 0.0, 0.0, shape)
    try:
        with trio.fail_after(HANG_S):
            async with open_driver(shard, "drill", 1.0) as driver, driver.attach(user) as session:
                await driver.send(user, heartbeat)
                assert (await anext(session)).intact
                return "polling" if isinstance(session.connections[0].transport, Polling) else "websocket"
    except DriverError as error:
        return str(error)


@pytest.mark.parametrize(
    ("chat", "options", "transport"),
    [
        ("plain", {}, "websocket"),
        ("plain", {"transports": ["polling"]}, "polling"),
        ("sticky", {}, "websocket"),
        ("not-sticky", {"transports": ["websocket"]}, "websocket"),
        ("only-polling", {}, "polling"),
        ("only-websockets", {"transports": ["websocket"]}, "websocket"),
        ("no-upgrade", {}, "polling"),
        ("wildcards", NO_COOKIES, "websocket"),
        ("no-credentials", NO_COOKIES, "websocket"),
        ("packed", {}, "websocket"),
    ],
)
async def test_both_can_chat(site, page, chat, options, transport):
    assert page.evaluate(use_call(site, chat, **options)) is True
    assert (
        await outcome(
            shard_text(site, chat, cors=True, compression=transport == "websocket", **USUAL | options)
        )
        == transport
    )


@pytest.mark.parametrize(
    ("chat", "options", "words"),
    [
        ("not-sticky", {}, "sticky sessions"),
        ("sticky", NO_COOKIES, "`connect.credentials = true`"),
        ("only-websockets", {}, "`connect.transports`"),
        ("only-polling", {"transports": ["websocket", "polling"]}, "`connect.transports`"),
        ("only-polling", {"transports": ["websocket"]}, "`connect.transports`"),
        ("no-origin", {}, "lacks the header `Access-Control-Allow-Origin`"),
        ("other-origin", {}, "/`, which must be exactly"),
        ("origin-twice", {}, ", http://"),
        ("wildcards", {}, "`Access-Control-Allow-Origin: *`"),
        ("no-credentials", {}, "`Access-Control-Allow-Credentials: true`"),
        ("no-method", {}, "`PUT` in the header `Access-Control-Allow-Methods`"),
        ("no-header", {}, "`authorization` in the header `Access-Control-Allow-Headers`"),
        ("no-preflight", {}, "(OPTIONS) is HTTP 401"),
        ("packed-wrongly", {}, "decompression failed"),
    ],
)
async def test_both_fail_and_canary_names_the_cause(site, page, chat, options, words):
    assert page.evaluate(use_call(site, chat, **options)) is False
    assert words in await outcome(shard_text(site, chat, cors=True, compression=True, **USUAL | options))


def test_both_are_dropped_by_an_idle_timeout_unless_the_server_pings(site, page, tmp_path: Path):
    chats, out = ("times-out", "pings-in-time"), tmp_path / "out"
    shards = [shard_text(site, chat) + 'functions = ["idle_session"]\ncanaries = 1' for chat in chats]
    (tmp_path / "regions.toml").write_text("".join(shards))
    with canary_running("run", "--listen", f"{WebFaults.network}.99:9464", out=out, cwd=tmp_path) as agent:
        calls = ", ".join(use_call(site, chat, quietMs=9000) for chat in chats)
        assert page.evaluate(f"Promise.all([{calls}])") == [False, True]
        wait_until(lambda: "on shard times-out, idle connections keep ending" in agent.err.read_text())
    assert "on shard pings-in-time, idle" not in agent.err.read_text()


async def test_a_server_without_websockets_needs_no_key(site):
    assert await recognise(url_of(site, "only-polling"), Sockets()) == {"preset": "socket.io"}
    assert await outcome(shard_text(site, "only-polling")) == "polling"


def test_a_file_without_the_keys_stays_healthy_and_the_check_names_them(site, tmp_path: Path):
    chats = ("sticky", "not-sticky", "no-header", "packed-wrongly")
    (tmp_path / "regions.toml").write_text("".join(shard_text(site, chat) for chat in chats))
    done = canary("check", "--json", cwd=tmp_path)
    assert done.code == 0, done.stdout + done.stderr
    lines = json.loads(done.stdout)["warnings"]
    warnings = [line for line in lines if line.startswith("WARNING")]
    for line, chat, key in zip(warnings, chats[1:], ("transports", "cors", "compression"), strict=True):
        assert f"on {chat}." in line
        assert f"To be alerted, write `connect.{key} = " in line
    assert any(line.startswith("sticky:") and "`connect.credentials = true`" in line for line in lines)
