"""Opens the sessions of canaries on XMPP, and sends and looks up heartbeats."""

from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from functools import partial
from itertools import chain
from math import inf
from xml.etree.ElementTree import Element
from xml.sax.saxutils import escape

import msgspec
import trio
from msgspec import structs

from canary import wire
from canary.config import Shard
from canary.drivers import (
    Accepted,
    AttachError,
    Found,
    LookFailed,
    LookForbidden,
    LookImpossible,
    Receipt,
    RemoteRoomError,
    SendRefused,
    SessionEnded,
    Unauthorized,
)
from canary.drivers.authors import FirstAuthors, regions_of
from canary.drivers.calls import CALL_S, JUNK
from canary.drivers.channels import ask_each, channel_of
from canary.drivers.codes import RATE_LIMIT, REFUSED_BY_CHAT
from canary.drivers.exchanges import looking, sending
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.stopwatch import own_turn, own_wait
from canary.drivers.net.tracing import stage
from canary.drivers.network import Network, through_first
from canary.drivers.people import HeartbeatRooms
from canary.drivers.text import clean_name
from canary.drivers.websocket import CLOSE_WITHIN_S, HELLO_S, logging_in
from canary.drivers.xmpp import small_archive
from canary.drivers.xmpp.extensions import (
    ARCHIVE,
    FORWARD,
    NO_MODULE,
    NOT_THERE,
    ORIGIN,
    PAGES,
    REMOTE_FAILURES,
    configure_rooms,
    data_form,
    is_archiving,
    is_bounce,
    join_rooms,
    nick_of,
    node_and_build,
    room_of,
)
from canary.drivers.xmpp.probes import XmppProbes
from canary.drivers.xmpp.rate import ByteRateLimit, measure_limit
from canary.drivers.xmpp.rooms import (
    WRONG_PASSWORD,
    is_unprotected,
    private_settings,
    protect_own,
    room_password,
)
from canary.drivers.xmpp.xmlstream import (
    CLIENT,
    LostStream,
    StanzaError,
    XmlConnection,
    XmlStream,
    element,
    new_id,
    problem_in,
)
from canary.events import UNKNOWN, Canary, CanaryName, Heartbeat, HeartbeatId, Shape

HEARTBEAT = "urn:x-canary:heartbeat"
"""The namespace of the XML element that contains the heartbeat's custom field, as JSON."""

PAGE = 250
"""Messages requested from an archive at a time. Servers may return fewer."""
SEARCHED_MAX = 20_000
"""The most messages that one search keeps: those of an hour in a busy archive."""
RATE_S = 15.0
"""Time limit for measuring how fast the server reads from a client. Without such a limit on the server it
takes some milliseconds, with the defaults of prosody and ejabberd 4 to 6 s.
"""
NEW_ROOMS_MAX = 8
"""The rooms that one session creates.

Many more would not fit into the time of a login, or the 20 kB that ejabberd reads at once.
"""
REST = 3
"""After a search in an archive, the address is left alone for REST times as long as the search took.

An archive can only be read from a point in time on, not by message id. So a search reads many messages, and
some servers do nothing else meanwhile.
"""
SLACK_S = 5.0
"""An archive is read from this long before the oldest heartbeat, because the server's clock may differ from
this machine's.
"""
REPORT_ROOM = 1.5
"""One to one, heartbeats contain a report for other agents only if the server reads this many times as fast
as they need without it.

A report makes a heartbeat of average size longer by a tenth, and by half while many heartbeats fail.
"""
PEOPLE_MAX = 100
"""The most people that a session remembers in its rooms."""
NOT_PERMITTED = ("forbidden", "not-allowed", "not-authorized")
"""The error conditions with which a server refuses a search to this user."""


class WrongRoomPassword(AttachError):
    """Raised when a room has another password than that which follows from the shard's secret."""


class XmppDriver(XmppProbes):
    """The `canary.drivers.Driver` for the XMPP servers of one shard. Create it with `open_driver`."""

    starts_slowly = False

    def __init__(self, shard: Shard, fleet: str, period_s: float, network: Network) -> None:
        super().__init__(shard, network)
        self._shard = shard
        self._fleet = fleet
        self._authors = FirstAuthors()
        self._period_s = period_s
        rooms = shard.options["rooms"]
        self._rooms = {channel: room_of(channel, rooms) for channel in shard.channels if rooms}
        """Channel -> address of its room. Empty if canaries talk one to one."""
        self._password = room_password(shard)
        self.speedup_max = inf
        """How many times as often as usual a canary may send while a failure is suspected.

        The fleet reads this.
        """
        self._has_room_for_reports = True
        """Whether heartbeats may contain a report for other agents."""
        self._is_guest = False
        """Whether the canaries of this agent log in to the accounts of the shard's own region."""
        self._members: tuple[CanaryName, ...] = ()
        self._sessions: dict[tuple[CanaryName, str], list[XmppSession]] = {}
        """By user and address: the sessions that receive heartbeats, oldest first."""
        self._lost: dict[CanaryName, LostStream] = {}
        self._people_of_lost: dict[CanaryName, set[tuple[str, str]]] = {}
        """`XmppSession.people` of the lost streams. A room does not repeat them to a resumed one."""
        self._remark: str | None = None
        """The warning that the server keeps no archive. Empty once the operator has it."""
        self._turns: dict[str, _ArchiveTurns] = {}
        """Address -> the order of searches in the archives there."""

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        self._is_guest = _are_guests(self._shard, canaries)
        self._members = tuple(dict.fromkeys(self._user(canary) for canary in canaries if canary.member))
        await through_first(canaries, partial(self._prepare, canaries))

    async def _prepare(self, canaries: Sequence[Canary], door: Canary) -> None:
        for canary in canaries:
            await self._accounts.create_if_missing(door.url, self._user(canary))
        await self._create_rooms(door.url, canaries)
        if (
            sender := next((canary for canary in canaries if canary.sends and canary.member), None)
        ) is not None:
            await self._check_rate(structs.replace(sender, url=door.url))

    async def add_users(self, users: Sequence[Canary], creator: Canary) -> None:
        """Implement `canary.drivers.FurtherUsers`. Each session joins the rooms itself."""
        for user in users:
            await self._accounts.create_if_missing(user.url, user.name)

    async def close_user(self, user: Canary) -> None:
        # A stream that is resumed minutes later would deliver the heartbeats of that time.
        self._lost.pop(user.name, None)

    async def _check_rate(self, sender: Canary) -> None:
        # Raises Unauthorized if the server limits how fast it reads from one client, and the heartbeats of a
        # canary need more.
        small, large = (self._size(sender, size) for size in ("small", "large"))
        needed = (5 * small + 2 * large) / 7 / self._period_s  # the mix of `canary.plan.shape_of`
        for is_last in (False, True):  # twice, because a busy server may seem to have a limit once
            limit = await self._measure_limit(sender)
            if limit is None:
                self.speedup_max, self._has_room_for_reports = inf, True
                return
            self.speedup_max = int(limit.rate / needed)
            self._has_room_for_reports = bool(self._rooms) or limit.rate >= REPORT_ROOM * needed
            if limit.rate >= needed and limit.delay_s(large) <= CALL_S / 2:
                return
            if is_last:
                raise Unauthorized(
                    f"{sender.url} reads only {limit.rate / 1000:.2g} kB/s from a client, "
                    "and the heartbeats of a test client "
                    f"to {len(self._members)} test clients are {needed / 1000:.2g} kB/s, "
                    f"the largest {large / 1000:.2g} kB",
                    "exempt the test clients from the server's "
                    "rate limit (docs/howto/xmpp.md), or use `rooms`",
                    code=RATE_LIMIT,
                )

    async def _measure_limit(self, sender: Canary) -> ByteRateLimit | None:
        limit = None
        try:
            async with (
                self._open_session(sender, receives=False) as busy,
                self._open_session(sender, receives=False) as quiet,
            ):
                self.starts_slowly = True
                with trio.move_on_after(RATE_S):
                    limit = await busy.measure_limit(quiet, self._domain)
        except SessionEnded as error:
            raise AttachError(f"{sender.url} ended a new session: {error}") from error
        return limit

    def _size(self, sender: Canary, size: str) -> int:
        shape = Shape(self._shard.channel, size, "unicode")
        heartbeat = Heartbeat(HeartbeatId(""), sender.name, sender.shard, 0, 0.0, 0.0, shape)
        return sum(len(stanza.encode()) for stanza in self._stanzas(heartbeat))

    async def _create_rooms(self, url: str, canaries: Sequence[Canary]) -> None:
        # One canary joins alone. If two are the first to join at the same time, a cluster may put one of them
        # into a separate room.
        maker = next((canary for canary in canaries if canary.member and canary.url == url), None)
        if maker is None:
            return
        rooms, members = list(self._rooms.values()), [canary for canary in canaries if canary.member]
        for first in range(0, len(rooms), NEW_ROOMS_MAX):
            some = rooms[first : first + NEW_ROOMS_MAX]
            try:
                async with self._open_session(maker, receives=True, only=some) as session:
                    with logging_in(url):
                        unprotected = await session.unprotected(some)
            except WrongRoomPassword:  # the secret has changed
                if await self._protect(url, members, some):
                    raise
            else:
                await self._protect(url, members, unprotected)

    async def _protect(self, url: str, members: Sequence[Canary], rooms: Sequence[str]) -> Sequence[str]:
        """Set the password of the rooms that one of `members` owns. Return the other rooms."""
        for member in members:
            if rooms:
                async with self._opened(member, url) as session:
                    with logging_in(url):
                        rooms = await protect_own(session.stream, rooms, self._password)
        return rooms

    def heartbeat_rooms(self) -> HeartbeatRooms:
        if not self._rooms:
            return HeartbeatRooms()
        return HeartbeatRooms(list(self._rooms.values()), read_every_s=30.0, notifies=True)

    async def people(self, asker: Canary) -> Mapping[str, Sequence[str]]:
        """Implement `canary.drivers.people.RoomMembers` with the present occupants."""
        with looking(asker):
            async with self._open_or_new_session(asker) as session:
                return {
                    room: [clean_name(nick) for place, nick in session.people if place == room]
                    for room in self._rooms.values()
                }

    @asynccontextmanager
    async def attach(self, canary: Canary) -> AsyncIterator[XmppSession]:
        async with self._open_session(canary, receives=True) as session:
            sessions = self._sessions.setdefault((canary.name, canary.url), [])
            sessions.append(session)
            try:
                yield session
            finally:
                sessions.remove(session)
                if (lost := session.lost) is not None:
                    self._lost[canary.name] = lost
                    self._people_of_lost[canary.name] = session.people

    @asynccontextmanager
    async def _open_or_new_session(self, canary: Canary) -> AsyncIterator[XmppSession]:
        up = [session for session in self._sessions.get((canary.name, canary.url), ()) if session.is_up]
        if up:
            yield up[-1]
        else:
            async with self._open_session(canary, receives=False) as session:
                yield session

    @asynccontextmanager
    async def _open_session(
        self, canary: Canary, receives: bool, only: Sequence[str] = ()
    ) -> AsyncIterator[XmppSession]:
        # A session that is not read must not be available to others: the server would give it the messages
        # that wait for the canary's next session. It joins all rooms unless `only` names some.
        async with AsyncExitStack() as after_close, self._accounts.connected(canary.url) as connection:
            with stage("login"), logging_in(canary.url):
                stream, is_new = await self._log_in(connection, canary, receives)
            after_close.callback(stream.forget_listener)
            rooms = tuple(only or self._rooms.values()) if canary.member else ()
            session = XmppSession(stream, canary, self._fleet, rooms, self._authors, self._password)
            if not is_new:
                session.people = self._people_of_lost.pop(canary.name, set())
            async with session.listening():
                with stage("subscribe"):
                    await self._start(session, canary.url, is_new, receives)
                with logging_in(canary.url):
                    if await self._examine_archive(stream) and self._remark is None:
                        self._remark = small_archive.REMARK
                yield session

    async def _start(self, session: XmppSession, url: str, is_new: bool, receives: bool) -> None:
        rooms_server = self._shard.driver.topology.rooms_server
        if not (is_new and rooms_server):
            with logging_in(url):
                if is_new:
                    await session.enter(receives)
                session.build = await session.version(self._domain, self._shard)
            return
        # The own server is asked separately, so that the silence of the other one is not taken for its
        # failure.
        with trio.move_on_after(HELLO_S) as joining:
            await session.enter(receives, is_remote=True)
        with logging_in(url):
            session.build = await session.version(self._domain, self._shard)
        if joining.cancelled_caught:
            raise RemoteRoomError(
                f"{self._domain} works, but {rooms_server}, the server of the rooms, "
                f"did not answer within {HELLO_S:g} s"
            )

    async def _log_in(
        self, connection: XmlConnection, canary: Canary, receives: bool
    ) -> tuple[XmlStream, bool]:
        login = await self._accounts.log_in(connection, canary.url, self._user(canary))
        lost = self._lost.pop(canary.name, None) if receives else None
        if lost is not None and (resumed := await login.resume(lost)) is not None:
            return resumed, False  # not a new stream
        return await login.bind(), True

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        stanzas = list(self._stanzas(heartbeat))
        with sending():
            async with self._open_or_new_session(canary) as session:
                at = await session.send(heartbeat.id, stanzas, dict(self._receivers_and_types(heartbeat)))
                return Accepted(at, session.node, session.build, self._next_remark())

    def _next_remark(self) -> str:
        if not self._remark:
            return ""
        remark, self._remark = self._remark, ""
        return remark

    def _stanzas(self, heartbeat: Heartbeat) -> Iterator[str]:
        if not self._has_room_for_reports:
            heartbeat = Heartbeat(*(getattr(heartbeat, key) for key in Heartbeat.__struct_fields__))
        message = wire.encode(heartbeat, self._fleet, self._period_s)
        field = msgspec.json.encode(message[wire.FIELD]).decode()
        inside = (
            element("body", {}, escape(message["text"])),
            element("heartbeat", {"xmlns": HEARTBEAT}, escape(field)),
            element("origin-id", {"xmlns": ORIGIN, "id": heartbeat.id}),
            element("no-copy", {"xmlns": "urn:xmpp:hints"}),
            self._archive_hint or "",
        )
        for to, kind in self._receivers_and_types(heartbeat):
            header = {"xmlns": CLIENT, "type": kind, "id": heartbeat.id, "to": to}
            yield element("message", header, *inside)

    def _receivers_and_types(self, heartbeat: Heartbeat) -> list[tuple[str, str]]:
        if room := self._room_address(heartbeat):
            return [(room, "groupchat")]
        return [(self._account(name), "chat") for name in self._members]

    def _room_address(self, heartbeat: Heartbeat) -> str:
        return self._rooms.get(channel_of(heartbeat, self._shard), "")

    def _account(self, name: CanaryName) -> str:
        return f"{name}@{self._domain}"

    def _user(self, canary: Canary) -> CanaryName:
        """Return the name of the account to which a canary logs in."""
        return _host_of(canary, self._shard) if self._is_guest else canary.name

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        if self._archive_hint:
            raise LookImpossible(small_archive.PROBLEM)
        own = self._account(self._user(asker))
        archives: defaultdict[str, set[HeartbeatId]] = defaultdict(set)
        for heartbeat in heartbeats:
            archives[self._room_address(heartbeat) or own].add(heartbeat.id)
        wanted = frozenset(heartbeat.id for heartbeat in heartbeats)
        since_wall = min(heartbeat.due_wall for heartbeat in heartbeats) - SLACK_S
        async with self._turns.setdefault(asker.url, _ArchiveTurns()).next():
            try:
                with looking(asker):
                    async with self._open_or_new_session(asker) as session:
                        parts = await ask_each(
                            sorted(archives),
                            lambda archive: session.find(frozenset(archives[archive]), archive, since_wall),
                        )
                        found = frozenset[HeartbeatId]().union(*parts)
                        if found != wanted and not await session.are_archiving(sorted(archives)):
                            raise self._no_archive_error()
                        return Found(found, session.node)
            except StanzaError as error:
                if error.condition in NO_MODULE:
                    raise self._no_archive_error() from error
                if error.condition in NOT_PERMITTED:
                    remedy = "let the test clients read the archive (XEP-0313): docs/howto/xmpp.md"
                    raise LookForbidden(f"the archive answers: {error}", remedy) from error
                raise LookFailed(f"the archive answers: {error}") from error

    async def recent(self, asker: Canary, since_wall: float) -> Sequence[wire.Recognised]:
        """Implement `canary.drivers.HeartbeatSearch`.

        It reads the archives of all rooms, or one to one that of `asker`.
        """
        if self._archive_hint:
            raise LookImpossible(small_archive.PROBLEM)
        async with self._turns.setdefault(asker.url, _ArchiveTurns()).next():
            try:
                with looking(asker):
                    async with self._open_or_new_session(asker) as session:
                        archives = sorted(self._rooms.values()) or [self._account(self._user(asker))]
                        by_archive = await ask_each(archives, partial(session.recent, since_wall=since_wall))
                        return list(chain.from_iterable(by_archive))
            except StanzaError as error:
                raise LookFailed(f"the archive answers: {error}") from error

    def _no_archive_error(self) -> LookFailed:
        owners = "rooms" if self._rooms else "accounts"
        problem = f"the server keeps no archive of the test clients' {owners}"
        remedy = "enable its archive (XEP-0313) for them: docs/howto/xmpp.md"
        if self._remark is None:
            self._remark = f"{problem}, so lost heartbeats cannot be recognised; {remedy}"
        return LookForbidden(problem, remedy)

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        """Raise LookFailed.

        XMPP has no separate replay: a client that reconnects reads the archive that `stored` searches.
        """
        raise LookFailed("XMPP has no replay besides its archive")


def account_names(shard: Shard, canaries: Sequence[Canary]) -> list[str]:
    """Implement `Capabilities.account_names`."""
    are_guests = _are_guests(shard, canaries)
    return [_host_of(canary, shard) if are_guests else canary.name for canary in canaries]


def _are_guests(shard: Shard, canaries: Sequence[Canary]) -> bool:
    is_only_sender = len(shard.sending_regions) == 1 and any(canary.sends for canary in canaries)
    return not shard.options["rooms"] and not is_only_sender


def _host_of(guest: Canary, shard: Shard) -> CanaryName:
    return CanaryName(guest.name.replace(guest.region, shard.region, 1))  # names begin with the region


class _ArchiveTurns:
    def __init__(self) -> None:
        self._lock = trio.Lock()
        self._free_at = -inf

    @asynccontextmanager
    async def next(self) -> AsyncIterator[None]:
        async with own_turn(self._lock):
            with own_wait():
                await trio.sleep_until(self._free_at)
            began_at = trio.current_time()
            try:
                yield
            finally:
                ended_at = trio.current_time()
                self._free_at = ended_at + REST * (ended_at - began_at)


class XmppSession:
    """An open XMPP session of one canary. Implements `canary.drivers.DirectSession`."""

    def __init__(
        self,
        stream: XmlStream,
        canary: Canary,
        fleet: str,
        rooms: Sequence[str],
        authors: FirstAuthors | None = None,
        password: str = "",
    ) -> None:
        self.people: set[tuple[str, str]] = set()
        """The room and the nickname of each occupant who is no canary."""
        self._password = password
        self.connection = clean_name(stream.id)
        self.node = canary.node or UNKNOWN
        self.build = UNKNOWN
        self._stream = stream
        self._fleet = fleet
        self._rooms = rooms
        self._nick = nick_of(canary, stream)
        self._refusals: dict[str, list[str]] = {}
        """Heartbeat that is being sent -> the reasons for which copies of it came back."""
        self._found: dict[str, dict[HeartbeatId, Element]] = {}
        """Search in an archive -> the messages found so far, by id."""
        self._authors = authors or FirstAuthors()
        self._receivers = set(rooms)
        """The addresses that may return a heartbeat as an error."""

    @property
    def alive_at(self) -> float:
        return self._stream.alive_at

    @property
    def is_up(self) -> bool:
        """Return whether the XMPP session is open."""
        return self._stream.is_open

    @property
    def lost(self) -> LostStream | None:
        """Return the data with which a new connection can resume this session, or None if none can."""
        return self._stream.lost

    def receipts(self) -> AsyncIterator[Receipt]:
        return self._stream.receipts()

    async def pass_receipts(self, take: Callable[[Receipt], None]) -> None:
        await self._stream.pass_receipts(take)

    def stop_receipts(self) -> None:
        self._stream.stop_receipts()

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        """Process what the server sends while an `async with` block runs, and then close the session."""
        self._stream.listen(self._handle_stanza)
        try:
            yield
        finally:
            if self.is_up:
                with trio.move_on_after(CLOSE_WITHIN_S, shield=True):
                    await self._stream.close()

    async def enter(self, is_heard: bool, is_remote: bool = False) -> None:
        """Join all rooms. Raises AttachError if a step fails.

        Set `is_heard` if this session receives heartbeats: it is then first announced as available, so that
        the server delivers to it. Set `is_remote` if another server has the rooms: their errors then raise
        RemoteRoomError.
        """
        try:
            if is_heard:
                await self._stream.say(element("presence", {"xmlns": CLIENT}))
            created = await join_rooms(self._stream, self._rooms, self._nick, self._password)
            await configure_rooms(self._stream, created, private_settings(self._password))
        except (StanzaError, SessionEnded) as error:
            problem = f"the login succeeded, but joining the rooms failed: {error}"
            if isinstance(error, StanzaError) and error.condition == WRONG_PASSWORD:
                raise WrongRoomPassword(
                    f"{problem}; a room has another password, so start the agent that has created it with "
                    "this secret, or give the shard another `channel`"
                ) from error
            if isinstance(error, StanzaError) and error.condition == "resource-constraint":
                remedy = (
                    "a test client joins each room with up to two sessions: lower `channels`, "
                    "or raise `max_user_conferences` of ejabberd for all users"
                )
                raise Unauthorized(problem, remedy, code=REFUSED_BY_CHAT) from error
            if isinstance(error, StanzaError) and (is_remote or error.condition in REMOTE_FAILURES):
                server = self._rooms[0].partition("@")[2]
                raise RemoteRoomError(
                    f"the login succeeded, but {server}, the server of the rooms, fails: {error}"
                ) from error
            raise AttachError(problem) from error

    async def unprotected(self, rooms: Iterable[str]) -> list[str]:
        """Return those of `rooms` that have no password. Raises SessionEnded."""
        return [room for room in rooms if await is_unprotected(self._stream, room)]

    async def version(self, domain: str, shard: Shard) -> str:
        """Return the version of the server for `domain`, or `unknown`.

        Raises AttachError if the session ended. Any answer also proves that the server has processed the
        presence that was sent before. `node` becomes the name that `node_from` finds in it or in the
        handshake.
        """
        node, build = await node_and_build(self._stream, domain, shard)
        self.node = node or self.node
        return build

    async def send(
        self, heartbeat: HeartbeatId, stanzas: Sequence[str], receivers: Iterable[str] = ()
    ) -> float:
        """Send the copies of a heartbeat, one stanza for each receiver.

        Return the monotonic time when all were acknowledged. Raises SendRefused if the server returned every
        copy as an error; if it returned only some, the heartbeat counts as sent. Raises SessionEnded if the
        session ends first.
        """
        self._receivers.update(receivers)
        refusals = self._refusals[heartbeat] = []
        try:
            at = await self._stream.deliver(stanzas)
        finally:
            self._refusals.pop(heartbeat, None)  # a concurrent send of the same heartbeat may have removed it
        if len(refusals) == len(stanzas):
            raise SendRefused(f"the chat returned every copy: {refusals[0]}")
        return at

    async def find(
        self, wanted: frozenset[HeartbeatId], archive: str, since_wall: float
    ) -> frozenset[HeartbeatId]:
        """Return which of `wanted` are in the archive of the account or room `archive`.

        The search begins at the Unix time `since_wall`.
        Raises StanzaError if the server refuses, and SessionEnded if the session ends.
        """
        return wanted & (await self._search(wanted, archive, since_wall)).keys()

    async def recent(self, archive: str, since_wall: float) -> list[wire.Recognised]:
        """Return the heartbeats in the archive of the account or room `archive` since Unix time `since_wall`.

        Raises StanzaError if the server refuses, and SessionEnded if the session ends.
        """
        never = frozenset({HeartbeatId("none has this id")})
        messages = (await self._search(never, archive, since_wall)).values()
        return [seen for message in messages if (seen := _recognise(message, self._fleet)) is not None]

    async def _search(
        self, wanted: frozenset[HeartbeatId], archive: str, since_wall: float
    ) -> dict[HeartbeatId, Element]:
        # The search ends when all `wanted` messages are found, or with the end of the archive.
        name = new_id()
        found = self._found[name] = {}
        since = datetime.fromtimestamp(since_wall, UTC).isoformat().replace("+00:00", "Z")
        fields = {"FORM_TYPE": ARCHIVE, "start": since}
        after: str | None = ""
        try:
            while after is not None and not wanted <= found.keys():
                page = element("max", {}, str(PAGE)) + (element("after", {}, escape(after)) if after else "")
                query = {"xmlns": ARCHIVE, "queryid": name}
                question = element("query", query, data_form(fields), element("set", {"xmlns": PAGES}, page))
                after = _next_page(await self._stream.ask("set", archive, question))
                if len(found) >= SEARCHED_MAX:
                    raise LookImpossible(f"there are more than {SEARCHED_MAX} messages to search")
        finally:
            del self._found[name]
        return found

    async def are_archiving(self, archives: Iterable[str]) -> bool:
        """Return whether the server archives the messages of all these accounts and rooms at present.

        See `is_archiving`.
        """
        return all(
            await ask_each(list(archives), partial(is_archiving, self._stream, is_room=bool(self._rooms)))
        )

    async def measure_limit(self, quiet: XmppSession, domain: str) -> ByteRateLimit | None:
        """Call `canary.drivers.xmpp.rate.measure_limit` with this session as the busy one."""
        return await measure_limit(self._stream, quiet._stream, domain)

    def _handle_stanza(self, stanza: Element, arrival: Arrival) -> Receipt | None:
        place, _, nick = stanza.get("from", "").partition("/")
        if stanza.tag == f"{{{CLIENT}}}presence":
            if place in self._rooms and nick == self._nick and stanza.get("type") == "unavailable":
                raise SessionEnded(f"{place} removed this test client", code=REFUSED_BY_CHAT)
            if place in self._rooms and nick and nick != self._nick and not regions_of(nick):
                if stanza.get("type"):
                    self.people.discard((place, nick))
                elif len(self.people) < PEOPLE_MAX:
                    self.people.add((place, nick))
        elif stanza.get("type") == "error":
            if is_bounce(stanza, self._receivers, self._rooms, self._nick):
                self._handle_refusal(stanza, place)
        elif (result := stanza.find(f"{{{ARCHIVE}}}result")) is not None:
            message = result.find(f"{{{FORWARD}}}forwarded/{{{CLIENT}}}message")
            found = self._found.get(result.get("queryid", ""))
            if message is not None and found is not None and len(found) < SEARCHED_MAX:
                found[_id_from_sender(message)] = message
        elif (seen := _recognise(stanza, self._fleet)) is not None:
            author = nick.partition(".")[0] if place in self._rooms else place  # see `nick_of`
            if not self._authors.is_copy(seen, author):
                return Receipt(seen.id, arrival.at, arrival.stamp, seen.intact, "", seen.body)
        return None

    def _handle_refusal(self, stanza: Element, place: str) -> None:
        problem = StanzaError(problem_in(stanza))
        if place in self._rooms and problem.condition in NOT_THERE:
            raise SessionEnded(f"this test client is no longer in {place}: {problem}", code=REFUSED_BY_CHAT)
        if (refusals := self._refusals.get(stanza.get("id", ""))) is not None:
            is_unreachable = place in self._rooms and problem.condition in REMOTE_FAILURES
            cause = (
                f"{place.partition('@')[2]}, the server of the rooms, cannot be reached: "
                if is_unreachable
                else ""
            )
            refusals.append(f"{cause}{problem}")


def _recognise(message: Element, fleet: str) -> wire.Recognised | None:
    field = message.findtext(f"{{{HEARTBEAT}}}heartbeat")
    if field is None:
        return None
    try:
        body = msgspec.json.decode(field)
    except JUNK:
        return None
    text = message.findtext(f"{{{CLIENT}}}body")
    return wire.recognise({"id": _id_from_sender(message) or None, "text": text, wire.FIELD: body}, fleet)


def _id_from_sender(message: Element) -> HeartbeatId:
    # A room may have replaced the `id` attribute (XEP-0359).
    origin = message.find(f"{{{ORIGIN}}}origin-id")
    return HeartbeatId((message if origin is None else origin).get("id", ""))


def _next_page(answer: Element) -> str | None:
    """Return the id after which an archive's next page starts, or None if `answer` ends the last page."""
    done = answer.find(f"{{{ARCHIVE}}}fin")
    if done is None or done.get("complete") in ("true", "1"):
        return None
    return done.findtext(f"{{{PAGES}}}set/{{{PAGES}}}last")
