"""Two agents on an XMPP server without rooms: one sends, and the other has only receivers."""

from dataclasses import replace
from xml.etree.ElementTree import Element

import pytest
from msgspec import structs
from websockets.protocol import State

from canary import wire
from canary.drivers.xmpp import open_driver
from canary.events import Canary, CanaryName, ReportingHeartbeat, SenderReport
from tests.drivers.conftest import open_and_close
from tests.drivers.xmpp.accounts import CANARY, PASSWORD, SHARD, stanza
from tests.drivers.xmpp.archive_server import ServerWithArchive

HOME = replace(SHARD, region="eu")
SENDER = structs.replace(CANARY, name=CanaryName("eu-at-n1"), region="eu")
RECEIVER = Canary(CanaryName("us-at-n1"), "us", "chat", CANARY.url, sends=False, node="n1")


@pytest.fixture
async def server(nursery):
    """Run a server that delivers a message to all sessions of an account."""
    server = ServerWithArchive(nursery)

    def deliver(message: Element) -> list[str]:
        server.archive.append(server.heard[-1])
        account = message.get("to", "").partition("@")[0]
        for connection in server.connections:
            if connection._account == account and connection._protocol.state is State.OPEN:
                nursery.start_soon(connection.say, server.heard[-1])
        return []

    server.odd["message"] = deliver
    server.passwords.clear()
    return server


async def test_receivers_of_another_agent_log_in_to_the_accounts_of_the_region_that_sends(
    server, beat, autojump_clock
):
    heartbeat = ReportingHeartbeat(**structs.asdict(beat(SENDER, 1, 1.6e9)), report=SenderReport(node="n1"))
    async with open_driver(HOME, "drill", 1.0, server) as eu, open_driver(HOME, "drill", 1.0, server) as us:
        await us.prepare([RECEIVER])
        await eu.prepare([SENDER])
        async with eu.attach(SENDER) as own, us.attach(RECEIVER) as other:
            await eu.send(SENDER, heartbeat)
            for session in (own, other):
                assert (await anext(session.receipts())).heartbeat == heartbeat.id
            (found,) = await us.recent(RECEIVER, 1.6e9)
            assert wire.read_origin(found).report.node == "n1"
            assert (await us.stored(RECEIVER, [heartbeat])).ids == {heartbeat.id}
    assert server.passwords.keys() == {"eu-at-n1"}
    assert set(server.archives) == {"eu-at-n1@chat.test"}
    assert len(server.archive) == 1, "the sender writes nothing for the other agent"


async def test_two_agents_may_register_the_same_account_at_the_same_time(server, autojump_clock):
    def register_second(_: Element) -> list[str]:
        del server.odd["iq"]
        server.passwords["eu-at-n1"] = PASSWORD
        return [stanza("iq", "<error><conflict/></error>", type="error", id="register")]

    server.odd["iq"] = register_second
    async with open_driver(HOME, "drill", 1.0, server) as driver:
        await driver.prepare([RECEIVER])
        await open_and_close(driver.attach(RECEIVER))
