"""One fleet on all four servers as they are installed: half an hour without a false page.

Only `CANARY_SERVERS=full` runs it. Each server has the settings of its package, and what canary's how-to for
it asks for.
"""

import json
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
import trustme

from tests.servers.centrifugo import AUDIENCE, ISSUER, Centrifugo
from tests.servers.ejabberd import SCHEMA
from tests.servers.fleet import FULL, fleet_on, is_page
from tests.servers.postgres import postgres_running
from tests.servers.stock import stock_ejabberd, stock_prosody
from tests.servers.synapse import installed_running
from tests.support.proving import canary

pytestmark = [
    pytest.mark.servers,
    pytest.mark.long,
    pytest.mark.skipif(not FULL, reason="it takes half an hour"),
]

HEALTHY_S = 1800.0
MEMBERS = 6
"""Canaries of each server that send and receive.

As many more only detect leaks, so each server has twelve.
"""
XMPP = ("prosody", "ejabberd")
DATABASE = "127.0.22.40"


def config_of(urls: dict[str, str], place: Path) -> str:
    more = {
        "synapse": f'driver = "matrix"\nsecret_env = "SYNAPSE"\nsessions = "{place / "sessions"}"\n'
        "users = 24\n",
        "centrifugo": (
            f'driver = "centrifugo"\nsecret_env = "CENTRIFUGO"\naudience = "{AUDIENCE}"\n'
            f'issuer = "{ISSUER}"\nusers = 24\n'
        ),
    } | {
        name: f'driver = "xmpp"\nsecret_env = "XMPP"\ndomain = "{name}.test"\n'
        f'ca_file = "{place / "ca.pem"}"\n'
        for name in XMPP
    }
    shards = "".join(
        f'[shards.{name}]\nregion = "here"\ncanaries = {MEMBERS}\nurl = "{url}"\nunnamed_nodes = true\n'
        f"{more[name]}"
        for name, url in urls.items()
    )
    # Synapse as installed accepts no more messages from a user.
    return f'fleet = "drill"\n[heartbeat]\nperiod = "5s"\n[regions.here]\nwatches = {list(urls)}\n{shards}'


def names_of(place: Path) -> list[str]:
    """Return the names of the canaries, which the XMPP servers exempt from their rate limits."""
    urls = {name: f"https://{name}.test/ws" for name in XMPP}
    (place / "regions.toml").write_text(config_of(urls, place))
    done = canary("config", "--config", place / "regions.toml", "--json", XMPP="a password")
    assert done.code == 0, done.stderr
    return [one["name"] for one in json.loads(done.stdout)["canaries"]]


def test_twelve_canaries_on_each_server_as_installed_cause_no_page(tmp_path: Path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    names = names_of(tmp_path)
    with ExitStack() as stack:
        synapse = stack.enter_context(installed_running(tmp_path / "synapse"))
        centrifugo = stack.enter_context(Centrifugo(tmp_path / "centrifugo"))
        prosody = stack.enter_context(stock_prosody(tmp_path / "prosody", authority, exempt=names))
        stack.enter_context(postgres_running(DATABASE)).make_database("ejabberd", SCHEMA)
        ejabberd = stack.enter_context(
            stock_ejabberd(tmp_path / "ejabberd", authority, exempt=names, database=DATABASE)
        )
        urls = {
            "synapse": synapse.url,
            "centrifugo": centrifugo.urls["n1"],
            "prosody": prosody.websocket,
            "ejabberd": ejabberd.websocket,
        }
        secrets = {"SYNAPSE": synapse.secret, "CENTRIFUGO": centrifugo.secret, "XMPP": "a password"}
        fleet = stack.enter_context(fleet_on(tmp_path / "fleet", config_of(urls, tmp_path), secrets))
        fleet.begin()
        time.sleep(HEALTHY_S)
        print(f"\n{HEALTHY_S:g} healthy seconds: {dict(fleet.verdicts())}")
        assert fleet.events("alarm", is_page) == fleet.events("incident") == []
        assert fleet.verdicts()["delivered"] > 0.95 * 4 * MEMBERS**2 * HEALTHY_S / 5
