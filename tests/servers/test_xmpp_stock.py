"""The XMPP driver on a prosody and an ejabberd with the settings that Debian ships."""

import os
import re
import ssl
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio
import trustme
from msgspec import structs

from canary.config import Shard
from canary.drivers import LookFailed, Unauthorized
from canary.drivers.network import Sockets
from canary.drivers.xmpp import CAPABILITIES, open_driver
from canary.drivers.xmpp.accounts import XmppAccounts
from canary.drivers.xmpp.extensions import configure_rooms, join_rooms, room_of
from canary.drivers.xmpp.xmlstream import StanzaError
from canary.events import Canary, CanaryName, Stamp
from tests.servers.fleet import FULL, fleet_on, is_page, watching
from tests.servers.functions import listing, not_working, switched_off, watch_healthy
from tests.servers.stock import PASSWORD, Stock, beat, shard_of, stock_ejabberd, stock_prosody
from tests.support import proving
from tests.support.proving import HANG_S, wait_until

pytestmark = pytest.mark.servers

Start = Callable[..., AbstractContextManager[Stock]]
BANNED_AFTER = 20
"""Failed logins after which ejabberd bans an address for an hour."""


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture(scope="module", params=[stock_prosody, stock_ejabberd], ids=["prosody", "ejabberd"])
def server(
    request: pytest.FixtureRequest, authority: trustme.CA, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Stock]:
    with request.param(tmp_path_factory.mktemp("stock") / "server", authority) as server:
        yield server


@pytest.fixture
def network(authority: trustme.CA) -> Sockets:
    tls = ssl.create_default_context()
    authority.configure_trust(tls)
    return Sockets(tls)


def new_canaries(count: int, url: str, sends: bool = True) -> list[Canary]:
    run = f"{time.time_ns():x}"
    return [Canary(CanaryName(f"c{run}-{number}"), "here", "stock", url, sends) for number in range(count)]


@pytest.mark.parametrize("way", ["starttls", "tls", "websocket"])
async def test_heartbeats_are_delivered_and_found_over_each_kind_of_connection(
    server: Stock, network: Sockets, way: str
):
    sender, receiver = canaries = new_canaries(2, server.urls[way])
    async with open_driver(
        shard_of(server), "drill", 2.0, network
    ) as driver:  # ejabberd's limit allows no more
        await driver.prepare(canaries)
        async with driver.attach(sender), driver.attach(receiver) as session:
            heartbeat = beat(sender)
            accepted = await driver.send(sender, heartbeat)
            with trio.fail_after(5):
                receipt = await anext(session.receipts())
            found = await driver.stored(receiver, [heartbeat])
    assert (receipt.heartbeat, receipt.intact) == (heartbeat.id, True)
    assert receipt.stamp is not Stamp.USER
    assert accepted.build == server.version
    assert found.ids == {heartbeat.id}


REGIONS = """
fleet = "drill"
[heartbeat]
period = "2s"
[regions.eu]
watches = ["chat"]
[regions.us]
watches = ["chat"]
[shards.chat]
region = "eu"
driver = "xmpp"
canaries = 2
domain = "{server.domain}"
url = "{server.websocket}"
min_nodes = 1
secret_env = "XMPP"
ca_file = "{authority}"
archive = "always"
"""
MUTE = """
> for _, session in pairs(prosody.full_sessions) do
    if session.streamid == "{name}" then
        session.priority = -1
        require "util.presence".recalc_resource_map(prosody.bare_sessions[session.username .. "@" .. session.host])
    end
end
"""  # noqa: E501 - a line of another language
"""A command for prosody's shell: the session with this id gets no more messages."""


@pytest.mark.long
def test_the_first_heartbeats_wait_for_the_measurement_of_the_rate_limit(
    server: Stock, authority: trustme.CA, tmp_path: Path
):
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    config = tmp_path / "regions.toml"
    config.write_text(REGIONS.format(server=server, authority=tmp_path / "ca.pem"))
    done = proving.canary("run", "--region", "eu", "--for", "25s", cwd=tmp_path, XMPP=PASSWORD)
    assert "availability 100%" in done.stderr


def test_an_agent_judges_the_deliveries_from_another_region(
    server: Stock, authority: trustme.CA, tmp_path: Path
):
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    config = REGIONS.format(server=server, authority=tmp_path / "ca.pem")
    with fleet_on(tmp_path / "eu", config, {"XMPP": PASSWORD}, "--region", "eu") as eu:
        before = {event["heartbeat"] for event in eu.events("received")}
        with fleet_on(tmp_path / "us", config, {"XMPP": PASSWORD}, "--region", "us") as us:
            doors = ("chat-door-1", "chat-door-2")
            routes = {(f"eu-at-{sender}", f"us-at-{receiver}") for sender in doors for receiver in doors}
            wait_until(lambda: routes == {tuple(one["route"].values()) for one in us.events("settled")})
            assert us.verdicts().keys() == {"delivered"}
            waited = before & {event["heartbeat"] for event in us.events("received")}
            assert not waited, "the server had kept heartbeats for an agent that did not run"
            if server.domain == "prosody.test":
                session = us.events("attached", lambda event: event["canary"] == "us-at-chat-door-2")[-1]
                command = " ".join(MUTE.format(name=session["connection"]).split())
                shell = ["prosodyctl", "--config", "./prosody.cfg.lua", "shell", command]
                subprocess.run(shell, cwd=server.place, check=True, timeout=HANG_S)
                us.wait_page(HANG_S)
                assert us.events("incident")[-1]["incident"]["kind"] == "undelivered"
            else:
                assert us.events("alarm", is_page) == []
        assert eu.events("alarm") == []


async def test_a_room_archives_what_is_sent_to_it(server: Stock, network: Sockets):
    (canary,) = new_canaries(1, server.websocket)
    async with open_driver(shard_of(server, f"conference.{server.domain}"), "drill", 1.0, network) as driver:
        await driver.prepare([canary])
        async with driver.attach(canary):
            await driver.send(canary, sent := beat(canary))
            found = await driver.stored(
                canary, [sent, beat(canary)]
            )  # raises LookFailed if the archive is off
    assert found.ids == {sent.id}


async def test_by_default_nothing_goes_into_the_small_archive_of_ejabberd(server: Stock, network: Sockets):
    (canary,) = new_canaries(1, server.websocket)
    for rooms in ("", f"conference.{server.domain}"):
        async with open_driver(shard_of(server, rooms, "auto"), "drill", 1.0, network) as driver:
            await driver.prepare([canary])
            async with driver.attach(canary) as session:
                accepted = await driver.send(canary, sent := beat(canary))
                with trio.fail_after(HANG_S):
                    assert (await anext(session.receipts())).heartbeat == sent.id
        async with open_driver(shard_of(server, rooms), "drill", 1.0, network) as driver:
            await driver.prepare([canary])
            async with driver.attach(canary):
                await driver.send(canary, later := beat(canary))
                found = await driver.stored(canary, [sent, later])
        is_small = server.domain == "ejabberd.test"
        assert found.ids == ({later.id} if is_small else {sent.id, later.id})
        assert ("SQL database" in accepted.remark) is is_small


def test_a_check_is_healthy_with_the_default_for_the_archive(
    server: Stock, authority: trustme.CA, tmp_path: Path
):
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    config = REGIONS.format(server=server, authority=tmp_path / "ca.pem")
    (tmp_path / "regions.toml").write_text(config.replace('archive = "always"', ""))
    done = proving.canary("check", "--region", "eu", cwd=tmp_path, XMPP=PASSWORD)
    assert done.code == 0, done


def in_new_rooms(server: Stock) -> Shard:
    return replace(shard_of(server, f"conference.{server.domain}"), channel=f"canary:r{time.time_ns():x}")


def member(server: Stock, region: str) -> Canary:
    return structs.replace(new_canaries(1, server.websocket)[0], name=f"{region}-at-{time.time_ns():x}")


@asynccontextmanager
async def visit(shard: Shard, user: Canary, network: Sockets) -> AsyncIterator[None]:
    """Stay in the shard's rooms without a password. A new one stays open to all."""
    accounts = XmppAccounts(shard, network)
    await accounts.create_if_missing(user.url, user.name)
    async with accounts.connected(user.url) as connection:
        stream = await (await accounts.log_in(connection, user.url, user.name)).bind(resumable=False)
        stream.listen(lambda *_: None)
        rooms = [room_of(channel, shard.options["rooms"]) for channel in shard.channels]
        await configure_rooms(stream, await join_rooms(stream, rooms, user.name), {"persistentroom": "1"})
        yield


@pytest.mark.parametrize("is_earlier", [False, True], ids=["new", "open to all"])
async def test_canarys_rooms_refuse_a_stranger_and_admit_another_agent(
    server: Stock, network: Sockets, is_earlier: bool
):
    shard, creator = in_new_rooms(server), member(server, "here")
    if is_earlier:
        async with visit(shard, creator, network):
            pass
    for canary in (creator, member(server, "far")):
        async with open_driver(shard, "drill", 1.0, network) as driver:
            await driver.prepare([canary])
            async with driver.attach(canary):
                assert not any((await driver.people(canary)).values())
    with pytest.RaisesGroup(
        pytest.RaisesExc(StanzaError, match="not-authorized"), allow_unwrapped=True, flatten_subgroups=True
    ):
        async with visit(shard, *new_canaries(1, server.websocket), network):
            pass


async def test_a_persons_room_stays_open_and_its_occupants_are_reported(server: Stock, network: Sockets):
    shard, canary, (ada, bob) = (
        in_new_rooms(server),
        member(server, "here"),
        new_canaries(2, server.websocket),
    )
    async with visit(shard, ada, network), open_driver(shard, "drill", 1.0, network) as driver:
        await driver.prepare([canary])
        async with visit(shard, bob, network), driver.attach(canary):
            found = await driver.people(canary)
    assert [sorted(names) for names in found.values()] == [[ada.name, bob.name]] * 2


WITHOUT_ROOMS = [name for name, support in CAPABILITIES.functions.items() if not support.needs_key]


def probing(server: Stock, authority: trustme.CA, has_rooms: bool) -> tuple[str, dict[str, str]]:
    """Return a configuration with all functions, and its environment."""
    authority.cert_pem.write_to_path(ca_file := server.place / "ca.pem")
    keys = {"domain": server.domain, "ca_file": str(ca_file), "archive": "always"}
    keys |= {"rooms": f"conference.{server.domain}"} if has_rooms else {}
    config = watching(
        "xmpp",
        {"n1": server.websocket if has_rooms else server.urls["starttls"]},
        listing(CAPABILITIES.functions if has_rooms else WITHOUT_ROOMS),
        **keys,
    )
    return config.replace('period = "1s"', 'period = "5s"'), {
        "CHAT_SECRET": PASSWORD
    }  # as `canary init` writes it


@pytest.mark.parametrize("has_rooms", [False, True], ids=["one-to-one", "rooms"])
def test_all_functions_of_a_healthy_server_work(
    server: Stock, authority: trustme.CA, tmp_path: Path, has_rooms: bool
):
    assert not_working(tmp_path, *probing(server, authority, has_rooms)) == {}


@pytest.mark.long
@pytest.mark.skipif(not FULL, reason="only with CANARY_SERVERS=full")
@pytest.mark.parametrize(("start", "module"), [(stock_ejabberd, "mod_offline"), (stock_prosody, "offline")])
def test_without_offline_messages_the_catch_up_fails(
    authority: trustme.CA, tmp_path: Path, start: Start, module: str
):
    with start(tmp_path / "server", authority, without=module) as server:
        found = not_working(tmp_path, *probing(server, authority, has_rooms=True))
    assert found["catch_up"]["state"] == "failed"
    assert found.keys() == {"catch_up"}


@pytest.mark.long
@pytest.mark.skipif(not FULL, reason="only with CANARY_SERVERS=full")
@pytest.mark.parametrize(
    ("start", "module", "function"),
    [
        (stock_ejabberd, "mod_push", "push"),
        (stock_ejabberd, "mod_http_upload", "attachment"),
        (stock_prosody, "cloud_notify", "push"),
        (stock_prosody, "http_file_share", "attachment"),
    ],
)
def test_a_missing_module_is_named(
    authority: trustme.CA, tmp_path: Path, start: Start, module: str, function: str
):
    with start(tmp_path / "server", authority, without=module) as server:
        found = switched_off(tmp_path, *probing(server, authority, has_rooms=True))
    assert found.keys() == {function}
    assert f"`{module}`" in found[function]


@pytest.mark.long
@pytest.mark.skipif(not FULL, reason="it takes half an hour")
def test_the_functions_of_a_healthy_server_cause_no_incident(
    server: Stock, authority: trustme.CA, tmp_path: Path
):
    watch_healthy(tmp_path, *probing(server, authority, has_rooms=True), CAPABILITIES.functions)
    [log] = [path for name in ("log", "ejabberd.log") if (path := server.place / name).exists()]
    assert not re.search("flood|exceed|banned|too many|quota", log.read_text(), re.IGNORECASE)


async def test_many_new_accounts_do_not_ban_the_agent(server: Stock, network: Sockets):
    canaries = new_canaries(BANNED_AFTER + 2, server.websocket, sends=False)
    async with open_driver(shard_of(server), "drill", 1.0, network) as driver:
        await driver.prepare(canaries)
        async with driver.attach(canaries[-1]):
            pass


@pytest.mark.long
async def test_a_prosody_that_demands_invitations_is_named_with_the_remedy(
    authority: trustme.CA, network: Sockets, tmp_path: Path
):
    with stock_prosody(tmp_path / "server", authority, registers=False) as server:
        async with open_driver(shard_of(server), "drill", 1.0, network) as driver:
            with pytest.raises(Unauthorized, match=r"refuses to create it .* allow registration"):
                await driver.prepare(new_canaries(2, server.websocket))


@pytest.mark.long
async def test_an_ejabberd_that_limits_new_accounts_is_named_with_the_remedy(
    authority: trustme.CA, network: Sockets, tmp_path: Path
):
    with stock_ejabberd(tmp_path / "server", authority, limits_accounts=True) as server:
        first, second = new_canaries(2, server.websocket, sends=False)
        async with open_driver(shard_of(server), "drill", 1.0, network) as driver:
            await driver.prepare([first])
            with pytest.raises(Unauthorized, match=r"refuses to create it .*quickly"):
                await driver.prepare([first, second])


@pytest.mark.parametrize("way", ["starttls", "websocket"])
@pytest.mark.long
async def test_twelve_canaries_on_a_server_that_limits_them_get_an_error_and_no_false_page(
    server: Stock, network: Sockets, way: str
):
    rate = {"prosody.test": r"(9\.\d|10)", "ejabberd.test": r"(2\.\d|3|3\.\d)"}[server.domain]
    async with open_driver(shard_of(server), "drill", 1.0, network) as driver:
        with pytest.raises(Unauthorized, match=rf"reads only {rate} kB/s .* exempt the test clients"):
            await driver.prepare(new_canaries(12, server.urls[way]))


@pytest.mark.parametrize("start", [stock_prosody, stock_ejabberd])
@pytest.mark.long
async def test_twelve_canaries_that_are_exempt_from_the_limit_may_send(
    authority: trustme.CA, network: Sockets, tmp_path: Path, start: Start
):
    canaries = new_canaries(12, "")
    with start(tmp_path / "server", authority, exempt=[canary.name for canary in canaries]) as server:
        async with open_driver(shard_of(server), "drill", 1.0, network) as driver:
            await driver.prepare([structs.replace(canary, url=server.websocket) for canary in canaries])


@pytest.mark.long
async def test_ejabberd_without_sql_stores_nothing_once_its_archive_has_2_gb(
    authority: trustme.CA, network: Sockets, tmp_path: Path
):
    """The test lengthens the archive's file with a hole, which takes no space on the disk."""
    with stock_ejabberd(tmp_path / "server", authority) as server:
        (canary,) = new_canaries(1, server.websocket)
        async with open_driver(shard_of(server), "drill", 1.0, network) as driver:
            await driver.prepare([canary])
            async with driver.attach(canary):
                sent = [beat(canary), beat(canary)]
                await driver.send(canary, sent[0])
                archive = server.place / "mnesia/archive_msg.DAT"
                await trio.to_thread.run_sync(wait_until, archive.exists)
                os.truncate(archive, 2_000_000_001)
                await driver.send(canary, sent[1])
                found = await driver.stored(canary, sent)
        assert found.ids == {sent[0].id}
        wait_until(lambda: "MAM archives too large" in (server.place / "ejabberd.log").read_text())


@pytest.mark.parametrize("start", [stock_prosody, stock_ejabberd])
@pytest.mark.long
async def test_an_archive_that_is_off_is_no_proof_of_a_loss(
    authority: trustme.CA, network: Sockets, tmp_path: Path, start: Start
):
    with start(tmp_path / "server", authority, archive=False) as server:
        (canary,) = new_canaries(1, server.websocket)
        async with open_driver(shard_of(server), "drill", 1.0, network) as driver:
            await driver.prepare([canary])
            async with driver.attach(canary):
                await driver.send(canary, heartbeat := beat(canary))
                with pytest.raises(LookFailed, match="keeps no archive of the test clients' accounts"):
                    await driver.stored(canary, [heartbeat])
                assert "enable its archive" in (await driver.send(canary, beat(canary))).remark
