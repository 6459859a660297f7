"""The footprint names the accounts that log in, because people delete users by it."""

from pathlib import Path
from random import Random

import pytest

from canary.cli.actions.footprint import footprints
from canary.config import parse
from canary.drivers.custom import open_driver
from canary.drivers.plugins import Drivers
from canary.plan import make_plan
from tests.drivers.conftest import OddNetwork, open_and_close
from tests.drivers.custom.chats import PHOENIX, PhoenixServer, described

NAMING = PHOENIX.replace("token =", 'user = "{user}", token =')
SHARD = '[shards.chat]\nregion = "eu"\nsecret_env = "S"\nnodes.n1 = "https://chat.test"\n'


def named(config, *regions):
    plan = make_plan(config, Random(0), regions)
    return {one.command: one.users for one in footprints([plan], regions, Path("regions.toml"))}


def accounts(count):
    listed = ", ".join(f'{{ user = "u{number}", secret_env = "SECRET" }}' for number in range(count))
    return f"accounts = [{listed}]"


@pytest.mark.parametrize(
    "description",
    [
        PHOENIX,
        NAMING,
        NAMING + accounts(2),
        NAMING + accounts(9),
        NAMING + 'user = "{short}@example.com"',
        NAMING + 'user = "monitor"',
        NAMING + "send.echo = false\nconnect.overlap = false",
    ],
    ids=["no user", "usual", "few accounts", "many accounts", "template", "one user", "second accounts"],
)
async def test_a_described_chat_sees_exactly_the_named_users(description, nursery, autojump_clock):
    config, network, server = described(description), OddNetwork(nursery), PhoenixServer()
    network.websocket = server.serve
    async with open_driver(config.shards[0], "drill", 1.0, network) as driver:
        for canary in make_plan(config, Random(0)).canaries:
            await open_and_close(driver.attach(canary))
    assert named(config)["run"] == sorted({query["user"] for _, query in server.asked if "user" in query})


def test_on_matrix_the_listed_tokens_decide():
    tokens = f"eu-at-n1 syt_bW9uaXRvcg_{'a' * 20}_0aB1cD\neu-outside-n1 mct_opaque"
    text = f'regions.eu.watches = ["chat"]\n{SHARD}driver = "matrix"\nlogin = "tokens"'
    users = named(parse(text, {"S": tokens}, str, Drivers()))
    assert users["run"] == users["check"] == ["eu-outside-n1", "monitor"]


@pytest.mark.parametrize(("typed", "count"), [("{user}", 2), ("{guest}", 0)])
def test_a_browser_has_the_users_that_it_types(typed, count):
    keys = f'user = "web-{{canary}}"\nbox = "#box"\nlogin = [{{ fill = "#name", text = "{typed}" }}]'
    text = f'[shards.chat]\ndriver = "browser"\nurl = "https://chat.test"\ncanaries = 2\n{keys}'
    users = named(parse(f'heartbeat.period = "10s"\n{text}', {}, str, Drivers()))["run"]
    assert [user[:4] for user in users] == ["web-"] * count


def test_on_xmpp_another_region_uses_the_accounts_of_the_senders():
    regions = 'regions = { eu.watches = ["chat"], us.watches = ["chat"] }'
    config = parse(f'{regions}\n{SHARD}driver = "xmpp"\ndomain = "chat.test"', {"S": "s"}, str, Drivers())
    assert named(config, "us")["run"] == ["eu-at-n1"]
