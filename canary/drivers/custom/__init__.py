"""Driver for a chat that the configuration describes: `driver = "custom"`.

    reading.py       tables of `regions.toml` -> `description.py`
    framings/        what each realtime library adds around the application's messages
    accounts.py      the login, and other HTTP steps
    attaching.py     opens a `session.py`, which has one or more `connections.py`
    clients.py       keeps the sessions, and runs the steps that send
    history.py       lookups
    probes.py        the functions besides new messages
    guide.py         the questions of `canary init`

A heartbeat is only text here: `canary.drivers.tags`. So the description need not state where a received message has its text.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    asynccontextmanager,
)
from dataclasses import replace

import trio
from msgspec import structs

from canary import wire
from canary.capabilities import Acceptance, Capabilities, Limits, Repeat
from canary.config import Shard
from canary.config.table import Table
from canary.drivers import (
    Accepted,
    AttachError,
    Found,
    LookImpossible,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.channels import by_channel, channel_of
from canary.drivers.custom.clients import Clients, Submission
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import Description
from canary.drivers.custom.guide import GUIDE
from canary.drivers.custom.history import Page, read_page
from canary.drivers.custom.probes import CustomProbes, functions_of, gaps_of
from canary.drivers.custom.reading import read_description
from canary.drivers.custom.session import CustomSession
from canary.drivers.exchanges import looking
from canary.drivers.network import Network, Sockets, through_first
from canary.drivers.tags import encode_text
from canary.drivers.text import clean_name
from canary.events import UNKNOWN, Canary, Heartbeat, Oracle


def _of_shard(table: Table) -> Capabilities:
    description, uses_secret = read_description(table)
    has_store = description.history is not None
    # An outsider is a user that does not subscribe. That shows a leak only if subscribing is what admits a user.
    has_outsiders = (
        "{canary}" in description.user
        and bool(description.subscribe)
        and not description.connect.is_for_one_room
    )
    has_outsiders = table.flag("outsiders", has_outsiders)
    limits = [
        (not has_store, "it has no `history`, so a message that does not arrive may be stored or lost"),
        (has_store, "it has no replay of missed messages"),
        (
            description.ack == "echo",
            "it does not acknowledge messages, so one that reaches no client may be refused or lost",
        ),
        (not has_outsiders, "it has no outsiders, so messages that reach other users are not noticed"),
        (not description.verbatim, "only the end of each text is compared"),
    ]
    return replace(
        CAPABILITIES,
        title=f"a described chat ({description.framing.name})",
        oracles=(Oracle.STORED,) if has_store else (),
        acceptance=Acceptance.STORED if has_store and description.stores else Acceptance.TAKEN,
        needs_secret=uses_secret,
        has_outsiders=has_outsiders,
        has_acknowledgement=description.ack != "echo",
        compares_text=description.verbatim,
        not_judged=tuple(text for applies, text in limits if applies),
        description=description,
        functions=functions_of(description),
        gaps=gaps_of(description),
        deletes_probes="delete" in description.events,
    )


CAPABILITIES = Capabilities(
    name="custom",
    title="any chat over websockets that `regions.toml` describes",
    oracles=(Oracle.STORED,),
    acceptance=Acceptance.TAKEN,
    repeat=Repeat.REPEATED,
    identity="the name under `nodes`, or what a step takes as `node`",
    limits=Limits(
        20,
        240,
        "caution, because the limits of a described chat are unknown; choose a period that yours allows",
    ),
    secret="the value of `{secret}` in the description, such as the password of the canaries' accounts",
    opaque_tokens=True,
    of_shard=_of_shard,
    guide=GUIDE,
    gaps=gaps_of(None),
)


@asynccontextmanager
async def open_driver(
    shard: Shard, fleet: str, period_s: float, network: Network | None = None
) -> AsyncIterator["CustomDriver"]:
    kind = CustomDriver if shard.driver.description.history is None else SearchingDriver
    driver = kind(shard, fleet, period_s, network or Sockets(shard=shard))
    try:
        yield driver
    finally:
        with trio.CancelScope(shield=True):
            await driver.aclose()


class CustomDriver(CustomProbes):
    """Implements `canary.drivers.Driver`, `EarlyConnection` and `ProbeDriver`."""

    def __init__(self, shard: Shard, fleet: str, period_s: float, network: Network) -> None:
        self._shard, self._fleet, self._period_s = shard, fleet, period_s
        self._description: Description = shard.driver.description
        self._rooms = {
            channel: self._description.room_of(channel, at) for at, channel in enumerate(shard.channels)
        }
        super().__init__(
            self._description, Clients(shard, fleet, network, [*dict.fromkeys(self._rooms.values())])
        )
        self._accounts = self._clients.accounts

    async def aclose(self) -> None:
        await self._accounts.calls.aclose()

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        """Register the users, and open one session, so that a wrong secret or description is found at the start."""

        async def prepare_through(door: Canary) -> None:
            await self._clients.register(canaries, door.url)
            await self._try_session(structs.replace(canaries[0], url=door.url, sends=False))

        await through_first(canaries, prepare_through)

    async def _try_session(self, canary: Canary) -> None:
        try:
            async with self.attach(canary):
                return
        except (Unauthorized, WrongProtocol, Unreachable):
            raise
        except AttachError:
            return  # the chat may be failing, which the canaries then report

    def attach(self, canary: Canary) -> AbstractAsyncContextManager[CustomSession]:
        return self._clients.attach(canary, self._clients.rooms)

    async def connect_ahead(self, canary: Canary, needed_at: float) -> None:
        if self._description.send.method:
            await self._accounts.connect_ahead(canary, self._description.send, needed_at)

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        description, room = self._description, self._rooms[channel_of(heartbeat, self._shard)]
        text = encode_text(heartbeat, self._fleet, self._period_s, description.text_max)
        submission = Submission(description.send, room, {"text": text}, description.ack, heartbeat.id)
        accepted, _ = await self._clients.submit(canary, submission)
        return accepted

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        found, unknown, pages = set(), set(), dict[Room, Page]()
        with self._clients.without_secrets(), looking(asker):
            for channel, asked in by_channel(heartbeats, self._shard):
                if (room := self._rooms[channel]) not in pages:
                    pages[room] = await self._page(asker, room)
                found |= {one.id for one in asked} & {one.id for one in pages[room].heartbeats}
                unknown |= {one.id for one in asked if one.due_wall <= pages[room].since_wall}
        return Found(frozenset(found), clean_name(asker.node) or UNKNOWN, frozenset(unknown - found))

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        raise LookImpossible("a described chat has no replay")

    async def _page(self, asker: Canary, room: Room) -> Page:
        if self._description.history is None:
            raise LookImpossible("the description has no `history`")
        return await read_page(self._accounts, self._description.history, asker, room, self._fleet)


class SearchingDriver(CustomDriver):
    """The driver of a chat with a history. Implements `canary.drivers.HeartbeatSearch` too."""

    async def recent(self, asker: Canary, since_wall: float) -> Sequence[wire.Recognised]:
        with self._clients.without_secrets(), looking(asker):
            pages = [await self._page(asker, room) for room in dict.fromkeys(self._rooms.values())]
        return [seen for page in pages for seen in page.heartbeats]
