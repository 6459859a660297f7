"""Probes the functions that an XMPP server implements itself.

With `rooms` a channel is a room for members only. Without, a message to a channel goes to the account of each
member. A message for a user who may be offline always goes to its account, because a server keeps no message
of a room for later and sends no push notification for one.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any
from xml.etree.ElementTree import Element
from xml.sax.saxutils import escape

import trio

from canary.capabilities import Support
from canary.config import Shard
from canary.drivers import AttachError, SendRefused, SessionEnded, Unauthorized, probes
from canary.drivers.codes import REFUSED_BY_CHAT
from canary.drivers.exchanges import sending
from canary.drivers.network import Network, through_first
from canary.drivers.probes import Action, FunctionOff, HookAnswer, HookRequest, Performed, StaleSetting
from canary.drivers.signals import OpenSessions
from canary.drivers.websocket import CLOSE_WITHIN_S, logging_in
from canary.drivers.xmpp import small_archive
from canary.drivers.xmpp.accounts import XmppAccounts
from canary.drivers.xmpp.extensions import (
    NO_MODULE,
    ROOM,
    configure_rooms,
    has_feature,
    is_archiving,
    node_and_build,
    room_of,
)
from canary.drivers.xmpp.files import Files
from canary.drivers.xmpp.probe_session import LINK, PROBE, XmppProbeSession
from canary.drivers.xmpp.xmlstream import CLIENT, StanzaError, XmlStream, element
from canary.events import UNKNOWN, Canary, CanaryName

ROSTER = "jabber:iq:roster"
"""A user's list of contacts (RFC 6121)."""
PUSH = "urn:xmpp:push:0"
"""Push notifications (XEP-0357)."""
KEEPS_OFFLINE = "msgoffline"
"""The feature of a server that keeps messages for offline users (XEP-0160)."""
APPROVALS_MAX = 5
"""ejabberd as installed lets a session approve this many subscriptions in a minute."""

CONTACTS = "the module `mod_roster` of ejabberd or `roster` of Prosody"
PRIVATE = {"membersonly": "1", "publicroom": "0"}
ARCHIVES = (
    "the module `mod_mam` of ejabberd with `default: always`, "
    "or `mam` and `muc_mam` of Prosody (they archive the messages of all users)"
)
ROOMS = (
    "the module `mod_muc` of ejabberd or a component `muc` of Prosody, "
    "in which the test clients may create rooms"
)
UPLOADS = "the module `mod_http_upload` of ejabberd or `http_file_share` of Prosody"
OFFLINE = "the module `mod_offline` of ejabberd or `offline` of Prosody"
PUSHES = "the module `mod_push` of ejabberd or `cloud_notify` of Prosody"

QUIET_ADVICE = (
    "Canary now keeps them open with pings. To be alerted, write `quiet = true` in the shard. "
    "If your clients send pings of their own, write `quiet = false`."
)

SUPPORT = {
    "login": Support(),
    "connect": Support(),
    "channel_list": Support(),
    "history": Support(ARCHIVES),
    "presence": Support(),
    "new_channel": Support(ROOMS, needs_key="rooms"),
    "direct_message": Support(),
    "member_added": Support(ROOMS, needs_key="rooms"),
    "member_removed": Support(ROOMS, needs_key="rooms"),
    "attachment": Support(UPLOADS),
    "catch_up": Support(OFFLINE),
    "idle_session": Support(keeps_quiet=True, quiet_advice=QUIET_ADVICE),
    "push": Support(PUSHES),
}
GAPS = {
    **dict.fromkeys(
        ("edit", "delete", "reaction", "thread", "read_marker", "typing"),
        "the server only relays it like any message, which heartbeats test",
    ),
    "unread_count": "XMPP has none: clients count themselves",
    "search": "ejabberd and Prosody have no working search in their archives",
    "webhook": "XMPP has none",
}
NOT_OFFERED = (*NO_MODULE, "forbidden", "not-allowed", "remote-server-not-found")
"""The error conditions of a function that is off.

A service without its module is taken for another server, which cannot be reached.
"""


class XmppProbes:
    """The base class of `XmppDriver`, which implements `ProbeDriver` and `RatedProbes`."""

    def __init__(self, shard: Shard, network: Network) -> None:
        self._shard = shard
        self._domain = shard.options["domain"]
        self._room_domain = shard.options["rooms"]
        self._archive_hint = "" if shard.options.get("archive") == small_archive.ALWAYS else None
        """The element that keeps a message out of the archive, or an empty text. None until that is known."""
        self._accounts = XmppAccounts(shard, network)
        self._files = Files(shard, network)
        self._channel_members: dict[str, Sequence[Canary]] = {}
        """Channel of `prepare_probes` -> its members, the owner first."""
        self._probe_sessions = OpenSessions[XmppProbeSession]()
        self._listed: set[tuple[CanaryName, str]] = set()
        """Each user and channel that was put into the user's contact list."""
        self._subscribers: dict[CanaryName, set[str]] = {}
        """User -> the accounts that were subscribed to its presence at its last `Appear`."""
        self._pushed_to: dict[CanaryName, str] = {}
        """User -> the address to which the server sends its push notifications."""

    async def aclose(self) -> None:
        """Close the HTTP connections of the probes. Each session is closed by the block that opened it."""
        await self._files.aclose()

    async def prepare_probes(self, users: Sequence[Canary], channels: Mapping[str, Sequence[Canary]]) -> None:
        self._channel_members |= channels
        await through_first(users, partial(self._prepare_through, users, channels))

    async def _prepare_through(
        self, users: Sequence[Canary], channels: Mapping[str, Sequence[Canary]], door: Canary
    ) -> None:
        for user in users:
            await self._accounts.create_if_missing(door.url, user.name)
        if not self._room_domain:
            return
        for channel, members in channels.items():
            async with self._opened(members[0], door.url) as session:
                try:
                    with logging_in(door.url, "did not set up a room"):
                        await session.join([self._room(channel)])
                        await self._set_up(session, channel)
                except StanzaError as error:
                    problem = f"{door.url} refuses to set up the room {self._room(channel)}: {error}"
                    if error.condition in NOT_OFFERED:
                        raise Unauthorized(
                            problem, f"check `rooms`; it needs {ROOMS}", code=REFUSED_BY_CHAT
                        ) from error
                    raise AttachError(problem) from error
                except SessionEnded as error:
                    raise AttachError(f"{door.url} ended a new session: {error}") from error

    async def _examine_archive(self, stream: XmlStream) -> str:
        """Return `_archive_hint`. The first session finds it out. Raises AttachError."""
        if self._archive_hint is None:
            is_small = await small_archive.may_have_small_archive(stream, self._domain)
            self._archive_hint = small_archive.NOT_ARCHIVED if is_small else ""
        return self._archive_hint

    @asynccontextmanager
    async def attach_probe(
        self, user: Canary, channels: Sequence[str], position: object = None
    ) -> AsyncIterator[XmppProbeSession]:
        async with self._opened(user, user.url) as session:
            try:
                with logging_in(user.url):
                    # After the first presence, the server sends the messages that it has kept.
                    await session.stream.say(_presence())
                    if self._room_domain:
                        await self._enter(session, channels)
                        session.needs = frozenset(session.rooms)
                    node, session.build = await node_and_build(session.stream, self._domain, self._shard)
                    session.node = node or session.node
            except (StanzaError, SessionEnded) as error:
                raise AttachError(f"the login succeeded, but joining the rooms failed: {error}") from error
            with self._probe_sessions.holding(user, session):
                yield session

    async def wait_turn(self, user: Canary, action: Action) -> None:
        """Implement `RatedProbes`.

        Before `Appear`, subscribe the connected members to the user's presence, unless they are.
        """
        if not isinstance(action, probes.Appear):
            return
        known = {self._address_of(user), *self._subscribers.get(user.name, ())}
        connected = filter(self._probe_sessions.of, self._channel_members[action.channel])
        missing = [member for member in connected if self._address_of(member) not in known]
        for member in missing:
            async with self._acting(member) as session:
                await session.stream.deliver([_presence(to=self._address_of(user), type="subscribe")])
        approvals = [_presence(to=self._address_of(member), type="subscribed") for member in missing]
        for first in range(0, len(approvals), APPROVALS_MAX):
            async with self._acting(user, is_new=True) as session:
                await session.stream.deliver(approvals[first : first + APPROVALS_MAX])

    async def perform(self, user: Canary, action: Action) -> Performed:
        handler = HANDLERS[type(action)]
        try:
            result = await handler.make(self, user, action) or {}
        except StanzaError as error:
            problem = f"the server answers: {error}"
            if handler.needs and error.condition in NOT_OFFERED:
                raise FunctionOff(problem, f"enable {handler.needs}") from error
            raise SendRefused(problem) from error
        session = self._probe_sessions.of(user)
        node, build = (user.node or UNKNOWN, UNKNOWN) if session is None else (session.node, session.build)
        return Performed(trio.current_time(), node, build, action.id, **result)

    def read_hook(self, request: HookRequest) -> HookAnswer | None:
        """Return None: push notifications arrive on a session."""
        return None

    async def sweep(self, users: Sequence[Canary], channels: Sequence[str], before_wall: float) -> None:
        """Do nothing.

        A client can delete neither messages nor files, and the server deletes a room of `CreateChannel` when
        it is empty.
        """

    # --- sessions and rooms ---------------------------------------------------------------------------------

    @asynccontextmanager
    async def _opened(self, user: Canary, url: str) -> AsyncIterator[XmppProbeSession]:
        # A session that can be resumed would keep its user online for minutes after the agent was killed.
        async with AsyncExitStack() as after_close, self._accounts.connected(url) as connection:
            with logging_in(url):
                stream = await (await self._accounts.log_in(connection, url, user.name)).bind(resumable=False)
            after_close.callback(stream.forget_listener)
            try:
                session = XmppProbeSession(stream, user)
                with logging_in(url):
                    session.hint = await self._examine_archive(stream)
                yield session
            finally:
                with trio.move_on_after(CLOSE_WITHIN_S, shield=True):
                    await stream.sign_off()

    @asynccontextmanager
    async def _acting(self, user: Canary, is_new: bool = False) -> AsyncIterator[XmppProbeSession]:
        # A new session sends no presence, so it does not take the messages that wait for its user.
        with sending():
            if not is_new and (session := self._probe_sessions.of(user)) is not None:
                yield session
            else:
                async with self._opened(user, user.url) as session:
                    yield session

    async def _enter(self, session: XmppProbeSession, channels: Sequence[str]) -> None:
        # To join a room that does not exist creates it.
        channel_of = {self._room(channel): channel for channel in channels}
        created = await session.join(channel_of)
        for room in created:
            if channel_of[room] not in self._channel_members:
                await session.leave(room)
                raise StanzaError(f"item-not-found (the room {room} does not exist)")
            await self._set_up(session, channel_of[room])

    async def _set_up(self, session: XmppProbeSession, channel: str) -> None:
        owner, *others = self._channel_members[channel]
        await configure_rooms(session.stream, [self._room(channel)], PRIVATE | {"persistentroom": "1"})
        await self._affiliate(session, channel, [owner], "owner")
        await self._affiliate(session, channel, others, "member")

    async def _affiliate(
        self, session: XmppProbeSession, channel: str, users: Sequence[Canary], affiliation: str
    ) -> None:
        items = (
            element("item", {"affiliation": affiliation, "jid": self._address_of(user)}) for user in users
        )
        queries = (element("query", {"xmlns": f"{ROOM}#admin"}, item) for item in items)
        await session.stream.ask_all("set", [(self._room(channel), query) for query in queries])

    async def _invite(self, session: XmppProbeSession, action: Action, users: Sequence[Canary]) -> None:
        await self._affiliate(session, action.channel, users, "member")
        for user in users:
            invitation = element("invite", {"to": self._address_of(user)}, element("reason", {}, action.id))
            inside = element("x", {"xmlns": f"{ROOM}#user"}, invitation)
            await session.send(action.id, "normal", [self._room(action.channel)], inside)

    def _room(self, channel: str) -> str:
        if not self._room_domain:
            raise FunctionOff(
                "the shard has no rooms", "give `rooms`, the domain of the server's group chats"
            )
        return room_of(channel, self._room_domain)

    def _address_of(self, user: Canary) -> str:
        return f"{user.name}@{self._domain}"

    async def _contacts(self, session: XmppProbeSession, user: Canary) -> dict[str, Element]:
        answer = await session.stream.ask("get", self._address_of(user), element("query", {"xmlns": ROSTER}))
        return {item.get("jid", ""): item for item in answer.iter(f"{{{ROSTER}}}item")}

    # --- one request for each action ------------------------------------------------------------------------

    async def _try_login(self, user: Canary, _: probes.LogIn) -> None:
        with sending():
            async with self._accounts.connected(user.url) as connection:
                await (await self._accounts.log_in(connection, user.url, user.name)).close()

    async def _list_channels(self, user: Canary, action: probes.ListChannels) -> dict[str, Any]:
        # The server keeps no list of a user's rooms. Its list of contacts is what a client reads at its
        # start.
        entry = room_of(action.channel, self._room_domain or self._domain)
        async with self._acting(user) as session:
            if (user.name, action.channel) not in self._listed:
                addition = element("query", {"xmlns": ROSTER}, element("item", {"jid": entry}))
                await session.stream.ask("set", self._address_of(user), addition)
                self._listed.add((user.name, action.channel))
            if entry in await self._contacts(session, user):
                return {"found": frozenset({action.channel})}
        # The next probe adds it again. Otherwise one lost contact would fail every later probe.
        self._listed.discard((user.name, action.channel))
        return {"found": frozenset()}

    async def _read_history(self, user: Canary, action: probes.ReadHistory) -> dict[str, Any]:
        if self._archive_hint:
            raise StaleSetting(small_archive.PROBLEM, small_archive.REMEDY)
        archive = self._room(action.channel) if self._room_domain else self._address_of(user)
        async with self._acting(user) as session:
            probe_ids = await session.newest(action.id, archive)
            if not probe_ids and not await is_archiving(session.stream, archive, bool(self._room_domain)):
                raise FunctionOff(f"the server keeps no archive of {archive}", f"enable {ARCHIVES}")
        return {"found": probe_ids}

    async def _post(self, user: Canary, action: probes.Post) -> dict[str, Any]:
        if action.to is not None:
            return await self._post_direct(user, action)
        async with self._acting(user) as session:
            if self._room_domain:
                await self._enter(session, [action.channel])
                await session.send(action.id, "groupchat", [self._room(action.channel)], *_content(action))
            else:
                # As in a room, a member without a session gets nothing. The server would keep the message for
                # it.
                members = filter(self._probe_sessions.of, self._channel_members[action.channel])
                accounts = sorted({self._address_of(member) for member in (user, *members)})
                await session.send(action.id, "chat", accounts, *_content(action))
        return {"ref": action.id}

    async def _post_direct(self, user: Canary, action: probes.Post | probes.PostDirect) -> dict[str, Any]:
        assert action.to is not None
        async with self._acting(user) as session:
            try:
                await session.send(action.id, "chat", [self._address_of(action.to)], *_content(action))
            except StanzaError as error:
                is_returned = error.condition in NO_MODULE and self._probe_sessions.of(action.to) is None
                # A server whose store fails returns the message with the same condition, but still offers the
                # feature.
                if is_returned and not await has_feature(session.stream, self._domain, KEEPS_OFFLINE):
                    problem = f"the server returns a message to an offline user: {error}"
                    raise FunctionOff(problem, f"enable {OFFLINE}") from error
                raise
        return {"ref": action.id}

    async def _appear(self, user: Canary, action: probes.Appear) -> None:
        async with self._acting(user, is_new=True) as session:
            contacts = await self._contacts(session, user)
            self._subscribers[user.name] = {
                jid for jid, item in contacts.items() if item.get("subscription") in ("from", "both")
            }
            await session.stream.deliver([_presence(element("probe", {"xmlns": PROBE}, action.id))])

    async def _create_channel(self, user: Canary, action: probes.CreateChannel) -> None:
        room = self._room(action.channel)
        async with self._acting(user) as session:
            await session.join([room])
            # The server deletes a room that is not persistent when it is empty, so also after the agent was
            # killed.
            await configure_rooms(session.stream, [room], PRIVATE | {"persistentroom": "0"})
            guests = [member for member in action.members if member.name != user.name]
            await self._invite(session, action, guests)

    async def _delete_channel(self, user: Canary, action: probes.DeleteChannel) -> None:
        room = self._room(action.channel)
        destruction = element("query", {"xmlns": f"{ROOM}#owner"}, element("destroy", {}))
        async with self._acting(user) as session:
            await session.stream.ask("set", room, destruction)

    async def _add_member(self, user: Canary, action: probes.AddMember) -> None:
        async with self._acting(user) as session:
            await self._enter(session, [action.channel])
            await self._invite(session, action, [action.member])

    async def _remove_member(self, user: Canary, action: probes.RemoveMember) -> None:
        async with self._acting(user) as session:
            await self._affiliate(session, action.channel, [action.member], "none")

    async def _join(self, user: Canary, action: probes.Join) -> None:
        async with self._acting(user) as session:
            await self._enter(session, [action.channel])

    async def _upload(self, user: Canary, action: probes.Upload) -> dict[str, Any]:
        async with self._acting(user) as session:
            return {"ref": await self._files.upload(session.stream, user, action.id, action.data)}

    async def _download(self, user: Canary, action: probes.Download) -> dict[str, Any]:
        return {"data": await self._files.download(user, action.file)}

    async def _enable_push(self, user: Canary, action: probes.EnablePush) -> None:
        if (service := self._probe_sessions.of(action.service)) is None:
            raise SendRefused(f"{action.service.name}, which is to get the push notification, has no session")
        async with self._acting(user) as session:
            await self._stop_pushes(session, user)
            self._pushed_to[user.name] = service.stream.jid
            # A notification has neither the text nor the id of its message, but it names this node.
            enable = element("enable", {"xmlns": PUSH, "jid": service.stream.jid, "node": action.post})
            await session.stream.ask("set", self._address_of(user), enable)

    async def _disable_push(self, user: Canary, _: probes.DisablePush) -> None:
        async with self._acting(user, is_new=True) as session:
            await self._stop_pushes(session, user)
            # With a presence, the session takes the message, so that the server does not keep it.
            await session.stream.deliver([_presence()])

    async def _stop_pushes(self, session: XmppProbeSession, user: Canary) -> None:
        if jid := self._pushed_to.pop(user.name, ""):
            # ejabberd refuses if it has dropped the registration itself, which it does after an error of the
            # service.
            with suppress(StanzaError):
                await session.stream.ask(
                    "set", self._address_of(user), element("disable", {"xmlns": PUSH, "jid": jid})
                )

    async def _nothing(self, user: Canary, action: Action) -> None:
        pass


@dataclass(frozen=True, slots=True)
class _StanzaHandler:
    make: Callable[[XmppProbes, Canary, Any], Awaitable[Mapping[str, Any] | None]]
    """Returns the fields of `Performed` that the action sets."""
    needs: str = ""
    """What the operator must enable if the server does not offer the request."""


HANDLERS: dict[type[Action], _StanzaHandler] = {
    probes.LogIn: _StanzaHandler(XmppProbes._try_login),
    probes.ListChannels: _StanzaHandler(XmppProbes._list_channels, CONTACTS),
    probes.ReadHistory: _StanzaHandler(XmppProbes._read_history, ARCHIVES),
    probes.Post: _StanzaHandler(XmppProbes._post),
    probes.PostDirect: _StanzaHandler(XmppProbes._post_direct),
    probes.Appear: _StanzaHandler(XmppProbes._appear, CONTACTS),
    probes.Disappear: _StanzaHandler(XmppProbes._nothing),  # the session of `Appear` has ended
    probes.CreateChannel: _StanzaHandler(XmppProbes._create_channel, ROOMS),
    probes.DeleteChannel: _StanzaHandler(XmppProbes._delete_channel),
    probes.AddMember: _StanzaHandler(XmppProbes._add_member),
    probes.RemoveMember: _StanzaHandler(XmppProbes._remove_member),
    probes.Join: _StanzaHandler(XmppProbes._join),
    probes.Upload: _StanzaHandler(XmppProbes._upload, UPLOADS),
    probes.Download: _StanzaHandler(XmppProbes._download),
    probes.DeleteFile: _StanzaHandler(XmppProbes._nothing),  # only the server can delete a file
    probes.EnablePush: _StanzaHandler(XmppProbes._enable_push, PUSHES),
    probes.DisablePush: _StanzaHandler(XmppProbes._disable_push),
}


def _presence(*inside: str, **attributes: str) -> str:
    return element("presence", {"xmlns": CLIENT, **attributes}, *inside)


def _content(action: probes.Post | probes.PostDirect) -> list[str]:
    content = [element("body", {}, escape(action.text)), element("probe", {"xmlns": PROBE}, action.id)]
    if isinstance(action, probes.Post) and action.file:
        content.append(element("x", {"xmlns": LINK}, element("url", {}, escape(action.file))))
    return content
