"""Applies the settings and commands of the how-to pages to servers that have a person's old messages.

The settings are read from the pages. `test_footprint.py` does the same for the clean-ups.
"""

import json
import re
import signal
import sqlite3
import ssl
import subprocess
from contextlib import closing
from dataclasses import replace

import httpx
import pytest
import trustme
import yaml
from msgspec import structs

from canary.config import Secret
from canary.drivers import Unauthorized
from canary.drivers.network import Sockets
from canary.drivers.xmpp import open_driver
from canary.events import Canary
from tests.outputs.receiver import Receiver
from tests.servers import centrifugo, ejabberd
from tests.servers.postgres import USER, postgres_running
from tests.servers.sites import on_ejabberd
from tests.servers.stock import PASSWORD, beat, shard_of, stock_ejabberd, stock_prosody
from tests.servers.synapse import Person, installed_running, register
from tests.support.proving import HANG_S, ROOT, canary, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long]

CANARY = "office-at-chat-door-1"
FAST_S = 0.05
"""A period that exceeds the default rate limit of both XMPP servers."""


def block(page, language):
    return re.search(rf"```{language}\n(.*?)```", (ROOT / "docs/howto" / page).read_text(), re.DOTALL)[1]


def merged(present, new):
    if isinstance(present, dict) and isinstance(new, dict):
        return present | {key: merged(present.get(key), value) for key, value in new.items()}
    return new


class XmppClient:
    """Acts for any account, with canary's driver."""

    def __init__(self):
        self.authority, self._tls = trustme.CA(), ssl.create_default_context()
        self.authority.configure_trust(self._tls)

    async def write(self, server, name, period_s=5.0, password=PASSWORD):
        """Log in or register, and return a message that was sent.

        Raises Unauthorized if the rate limit forbids the period.
        """
        user = Canary(name, "here", "stock", server.websocket, True)
        shard = replace(shard_of(server), secret=Secret(password))
        async with open_driver(shard, "drill", period_s, Sockets(self._tls)) as driver:
            await driver.prepare([user])
            async with driver.attach(user):
                await driver.send(user, message := beat(user))
        return message

    async def finds(self, server, message):
        user = Canary(message.sender, "here", "stock", server.websocket, True)
        async with open_driver(shard_of(server), "drill", 5.0, Sockets(self._tls)) as driver:
            return message.id in (await driver.stored(user, [message])).ids

    async def check_only_canaries_are_exempt(self, server):
        assert await self.finds(server, await self.write(server, CANARY, FAST_S))
        with pytest.raises(Unauthorized, match="reads only"):
            await self.write(server, "alice", FAST_S)


def ejabberdctl(host, *words):
    """Make the call of the script `ejabberdctl`, which itself works only for the system's installation."""
    assert ejabberd.call(host, f"ejabberd_ctl process [{json.dumps(words)}]") == "0"


def prosodyctl(server, *words, typed=""):
    command = ["prosodyctl", "--config", "./prosody.cfg.lua", *words]
    subprocess.run(command, cwd=server.place, input=typed, text=True, check=True, timeout=HANG_S)


async def test_ejabberd(tmp_path):
    client = XmppClient()
    with (
        postgres_running("127.0.22.41") as database,
        stock_ejabberd(tmp_path / "server", client.authority, limits_accounts=True) as server,
    ):
        ejabberdctl(server.host, "register", "alice", server.domain, PASSWORD)
        old = await client.write(server, "alice")
        assert await client.finds(server, old)

        database.make_database("ejabberd", ejabberd.SCHEMA)
        advice = yaml.safe_load(block("xmpp.md", "yaml"))
        del advice["listen"]  # Debian's file has this listener
        advice |= {"sql_type": "pgsql", "sql_server": "127.0.22.41", "sql_username": USER}
        advice["modules"]["mod_muc"] = {"max_user_conferences": 500}
        path = server.place / "ejabberd.yml"
        path.write_text(yaml.safe_dump(merged(yaml.safe_load(path.read_text()), advice), sort_keys=False))
        ejabberdctl(server.host, "reload_config")

        await client.check_only_canaries_are_exempt(server)
        await client.write(server, "stranger")
        assert not await client.finds(server, old)
        ejabberdctl(server.host, "export2sql", server.domain, str(tmp_path / "export.sql"))
        database.query("ejabberd", (tmp_path / "export.sql").read_text())
        ejabberdctl(server.host, "change_password", CANARY, server.domain, "new")
        await client.write(server, CANARY, password="new")
        assert await client.finds(server, old)


def test_restarts_of_one_ejabberd_after_the_other_end_a_split(tmp_path):
    with on_ejabberd(tmp_path) as site:
        cluster = site.servers
        old = set(cluster.database.query("ejabberd", "SELECT id FROM archive"))
        cluster.disconnect_nodes()
        assert cluster.call("n1", "ejabberd_admin list_cluster []").count("@") == 1
        for name, host in ejabberd.NODES.items():
            log = cluster.place / name / "console"
            starts = log.read_text().count("is started in the node")
            ejabberdctl(host, "restart")
            wait_until(
                lambda log=log, starts=starts: log.read_text().count("is started in the node") > starts
            )
        done = canary("check", "--only", "text", cwd=tmp_path, **site.environ)
        assert done.code == 0, done.stdout + done.stderr
        assert set(cluster.database.query("ejabberd", "SELECT id FROM archive")) > old > set()


async def test_prosody(tmp_path):
    client, place, as_installed = XmppClient(), tmp_path / "server", 'storage = "internal"'
    with stock_prosody(place, client.authority, registers=False, more=as_installed) as server:
        for name in ("alice", CANARY):
            prosodyctl(server, "register", name, server.domain, PASSWORD)
        old = await client.write(server, "alice")
        assert await client.finds(server, old)

    _, _, without_modules = block("xmpp.md", "lua").partition("}")
    advice = without_modules.replace("chat.example.com", server.domain)
    with stock_prosody(place, client.authority, more=advice) as server:
        await client.check_only_canaries_are_exempt(server)
        await client.write(server, "stranger")
        assert not await client.finds(server, old)

        expired = [await client.write(server, name) for name in ("alice", CANARY)]
        with closing(sqlite3.connect(place / "archive.sqlite", isolation_level=None)) as archive:
            archive.execute('UPDATE prosodyarchive SET "when" = "when" - 8 * 86400')
            expired = [structs.replace(one, due_wall=one.due_wall - 8 * 86400) for one in expired]
        recent = await client.write(server, "alice")
        assert [await client.finds(server, one) for one in expired] == [True, True]
        tasks = f'prosody.hosts["{server.domain}"].modules.mam.module.items.task'
        prosodyctl(server, "shell", f"> for _, task in ipairs({tasks}) do task:run() end")
        assert [await client.finds(server, one) for one in (*expired, recent)] == [False, False, True]

        prosodyctl(server, "passwd", f"{CANARY}@{server.domain}", typed="new\nnew\n")
        await client.write(server, CANARY, password="new")

    with stock_prosody(place, client.authority, more=as_installed) as server:
        assert await client.finds(server, old)


def test_synapse(tmp_path):
    place, host, texts = tmp_path / "server", "127.0.26.13", [str(number) for number in range(30)]
    with installed_running(place, host) as server:
        alice = Person(server.url, register(server.url, server.secret, "alice", is_admin=True))
        room = alice.call("POST", "createRoom")["room_id"]
        alice.write(room, "old")

    with Receiver() as hooks, Receiver() as private:
        service = {"url": hooks.url, "as_token": "a", "hs_token": "h"}
        path = tmp_path / "canary.yaml"
        path.write_text(json.dumps(yaml.safe_load(block("matrix.md", "text")) | service))
        advice = yaml.safe_load(block("matrix.md", "yaml"))
        advice |= {"app_service_config_files": [str(path)], "ip_range_whitelist": ["127.0.0.1"]}
        with installed_running(place, host, **advice) as server:
            for text in texts:  # as installed, the eleventh is refused
                alice.write(room, text)
            peer = Person(server.url, register(server.url, server.secret, "office-peer-n1"))
            pusher = dict.fromkeys(
                ("app_id", "app_display_name", "device_display_name", "pushkey", "lang"), "en"
            )
            alice.call(
                "POST",
                "pushers/set",
                kind="http",
                data={"url": f"{private.url}/_matrix/push/v1/notify"},
                **pusher,
            )
            peer.write(peer.call("POST", "createRoom", invite=["@alice:acme.example"])["room_id"], "probe")
            private.wait(lambda _: private.requests)
            hooks.wait(lambda _: any(b"probe" in request.body for request in hooks.requests))
            alice.call("POST", "/_synapse/admin/v1/deactivate/@office-peer-n1:acme.example")
            assert alice.stored(room) == ["old", *texts]
        assert not any(room.encode() in request.body for request in hooks.requests)


def test_centrifugo(tmp_path):
    (advice,) = json.loads(block("centrifugo.md", "json"))["channel"]["namespaces"]
    with centrifugo.Centrifugo(tmp_path / "servers") as servers:

        def call(method, **body):
            url, key = f"{servers.urls['n1']}/api/{method}", {"X-API-Key": centrifugo.API_KEY}
            return httpx.post(url, json=body, headers=key, trust_env=False).json().get("result")

        def history(channel):
            return call("history", channel=channel, limit=10).get("publications", [])

        call("publish", channel="probes:alice", data="old")
        path = servers.place / "n1.json"
        config = json.loads(path.read_text())
        config["channel"]["namespaces"].append(advice | {"name": "added", "history_ttl": "1s"})
        path.write_text(json.dumps(config))
        servers.processes["n1"].send_signal(signal.SIGHUP)
        wait_until(lambda: call("publish", channel="added:heartbeats", data="heartbeat"))
        wait_until(lambda: not history("added:heartbeats"))
        config["client"] |= {"channel_limit": 500, "recovery_max_publication_limit": 1000}
        path.write_text(json.dumps(config))
        servers.kill("n1")
        servers.run(
            "n1", [str(centrifugo.PROGRAM), "--config", str(path)], servers.host("n1"), centrifugo.HTTP_PORT
        )
        assert [one["data"] for one in history("probes:alice")] == ["old"]
