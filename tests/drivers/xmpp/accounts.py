"""The shard, the canary and the stanzas of the XMPP tests."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from msgspec import structs

from canary.config import Secret, Shard
from canary.drivers.xmpp import CAPABILITIES, XmppDriver, open_driver
from canary.events import Canary, CanaryName

PASSWORD = "only the canaries know it"
SHARD = Shard(
    name="chat",
    region="here",
    driver=CAPABILITIES,
    options={"domain": "chat.test", "rooms": ""},
    secret=Secret(PASSWORD),
    channel="canary:heartbeats",
    entries=(),
)
CANARY = Canary(CanaryName("tweety"), "here", "chat", "http://127.0.0.1:1/ws", sends=True, node="n1")
IN_ROOMS = replace(SHARD, options={"domain": "chat.test", "rooms": "rooms.test"})


async def prepare(network, canary: Canary = CANARY, shard: Shard = SHARD) -> None:
    """Open a driver, prepare one canary, and close the driver."""
    async with open_driver(shard, "drill", 1.0, network) as driver:
        await driver.prepare([canary])


@asynccontextmanager
async def prepared(server, shard: Shard = SHARD) -> AsyncIterator[XmppDriver]:
    """Open a driver for `CANARY`, whose account exists.

    It does not measure the server's rate limit, which takes longer than most tests.
    """
    server.passwords[CANARY.name] = PASSWORD
    async with open_driver(shard, "drill", 1.0, server) as driver:
        await driver.prepare([structs.replace(CANARY, sends=False)])
        yield driver


def stanza(kind: str, inside: str = "", **attributes: str) -> str:
    words = "".join(f' {name}="{value}"' for name, value in attributes.items())
    return f'<{kind} xmlns="jabber:client"{words}>{inside}</{kind}>'


class Room:
    """Two chat rooms that treat each client as the first that enters."""

    def __init__(self) -> None:
        self.nick = ""
        self.is_new = False

    def enter(self, presence):
        if "to" not in presence.attrib:
            return []
        self.nick = presence.get("to")
        codes = '<status code="110"/>' + '<status code="201"/>' * self.is_new
        user = f'<x xmlns="http://jabber.org/protocol/muc#user">{codes}</x>'
        return [stanza("presence", user, **{"from": self.nick})]
