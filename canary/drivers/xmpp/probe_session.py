"""The XMPP session of a user of the probes: sends their messages, and turns stanzas into signals."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple
from xml.etree.ElementTree import Element

from canary.drivers import SessionEnded
from canary.drivers.net.arrival import Arrival
from canary.drivers.probes import Notice, Signal
from canary.drivers.signals import Signals
from canary.drivers.text import clean_name
from canary.drivers.xmpp.extensions import (
    ARCHIVE,
    FORWARD,
    NOT_THERE,
    PAGES,
    ROOM,
    has_status,
    is_bounce,
    join_rooms,
    nick_of,
)
from canary.drivers.xmpp.xmlstream import CLIENT, StanzaError, XmlStream, element, problem_in
from canary.events import UNKNOWN, Canary

PROBE = "urn:x-canary:probe"
"""The namespace of the XML element that has the id of a probe's action."""
LINK = "jabber:x:oob"
"""Out of band data (XEP-0066): the address of an attached file."""
PUBSUB = "http://jabber.org/protocol/pubsub"
"""Publish-subscribe (XEP-0060). A push notification has the form of a publication."""

REMOVED = "321"
"""The status with which a room reports that an occupant is no longer a member."""
NEWEST = 50
"""The number of messages in the newest page of an archive. prosody returns no more."""


class StanzaMatcher(NamedTuple):
    """Where a stanza has the key of a notice."""

    stanza: str
    path: str
    """Of the element with the key."""
    attribute: str = ""
    """Empty if the key is the element's text."""


MATCHERS = {
    Notice.MESSAGE: StanzaMatcher(f"{{{CLIENT}}}message", f"{{{PROBE}}}probe"),
    Notice.ADDED: StanzaMatcher(
        f"{{{CLIENT}}}message", f"{{{ROOM}#user}}x/{{{ROOM}#user}}invite/{{{ROOM}#user}}reason"
    ),
    Notice.PRESENT: StanzaMatcher(f"{{{CLIENT}}}presence", f"{{{PROBE}}}probe"),
    Notice.PUSH: StanzaMatcher(f"{{{CLIENT}}}iq", f"{{{PUBSUB}}}pubsub/{{{PUBSUB}}}publish", "node"),
}


def signal_of(stanza: Element, at: float) -> Signal | None:
    """Return the signal of the first matcher that fits a stanza, or None."""
    for notice, matcher in MATCHERS.items():
        if stanza.tag == matcher.stanza and (carrier := stanza.find(matcher.path)) is not None:
            key = carrier.get(matcher.attribute) if matcher.attribute else carrier.text
            file = stanza.findtext(f"{{{LINK}}}x/{{{LINK}}}url", "")
            return Signal(notice, key or "", at, stanza.findtext(f"{{{CLIENT}}}body"), file)
    return None


class XmppProbeSession:
    """Implements `ProbeSession` and `IdleSession`. Its requests raise StanzaError and SessionEnded."""

    position = "kept by the server"

    def __init__(self, stream: XmlStream, user: Canary) -> None:
        self.stream = stream
        self.hint = ""
        """An element that each message gets."""
        self.connection = clean_name(stream.id)
        self.node = user.node or UNKNOWN
        self.build = UNKNOWN
        self.rooms: set[str] = set()
        """The rooms that it has joined."""
        self.needs: frozenset[str] = frozenset()
        """The rooms whose loss ends the session, unless the user was removed as a member."""
        self._nick = nick_of(user, stream)
        self._signals = Signals()
        self._receivers: set[str] = set()
        """The addresses of the messages that are being sent."""
        self._refusals: dict[str, list[StanzaError]] = {}
        """Message that is being sent -> the errors with which copies of it came back."""
        self._pages: dict[str, set[str]] = {}
        """Search in an archive -> the ids of the probes' messages that it has returned."""
        stream.accepts = self._take_signal
        stream.listen(self._handle_stanza)

    @property
    def alive_at(self) -> float:
        return self.stream.alive_at

    @property
    def is_open(self) -> bool:
        return self.stream.is_open

    def keep_quiet(self) -> None:
        self.stream.keep_quiet()

    def ping(self) -> None:
        self.stream.ping()

    async def pass_signals(self, take: Callable[[Signal], None]) -> None:
        with self._signals.passed_to(take):
            await self.stream.pass_receipts(lambda _: None)

    async def join(self, rooms: Iterable[str]) -> list[str]:
        """Join those of the rooms in which it is not. Return the ones that this has created."""
        missing = [room for room in rooms if room not in self.rooms]
        self.rooms.update(missing)  # at once, so that a simultaneous action does not join them again
        try:
            return await join_rooms(self.stream, missing, self._nick)
        except BaseException:
            self.rooms.difference_update(missing)
            raise

    async def leave(self, room: str) -> None:
        self.rooms.discard(room)
        here = f"{room}/{self._nick}"
        await self.stream.say(element("presence", {"xmlns": CLIENT, "to": here, "type": "unavailable"}))

    async def send(self, name: str, kind: str, receivers: Sequence[str], *inside: str) -> None:
        """Send a message to each receiver, and wait until the server has it.

        Raises StanzaError if every copy came back.
        """
        header = {"xmlns": CLIENT, "type": kind, "id": name}
        inside = (*inside, self.hint)
        self._receivers.update(receivers)
        refusals = self._refusals[name] = []
        try:
            await self.stream.deliver([element("message", {**header, "to": to}, *inside) for to in receivers])
            # The server may return a message after it has acknowledged it, but before it answers a later
            # request to the same address.
            with suppress(StanzaError):
                await self.stream.ask("get", receivers[-1], element("ping", {"xmlns": "urn:xmpp:ping"}))
        finally:
            del self._refusals[name]
            if not self._refusals:
                self._receivers.clear()
        if len(refusals) >= len(receivers):
            raise refusals[0]

    async def newest(self, name: str, archive: str) -> frozenset[str]:
        """Return the ids of the probes' messages in the newest page of an archive.

        No other search under way has this `name`.
        """
        page = element("set", {"xmlns": PAGES}, element("max", {}, str(NEWEST)), element("before", {}))
        probe_ids = self._pages[name] = set()
        try:
            await self.stream.ask("set", archive, element("query", {"xmlns": ARCHIVE, "queryid": name}, page))
        finally:
            del self._pages[name]
        return frozenset(probe_ids)

    def _handle_stanza(self, stanza: Element, arrival: Arrival) -> None:
        place, _, nick = stanza.get("from", "").partition("/")
        if stanza.get("type") == "error":
            if not is_bounce(stanza, self._receivers | self.needs, self.rooms, self._nick):
                return
            problem = StanzaError(problem_in(stanza))
            if (refusals := self._refusals.get(stanza.get("id", ""))) is not None:
                refusals.append(problem)
            if problem.condition in NOT_THERE:
                self._lose(place, is_expected=False)
        elif stanza.get("type") == "unavailable":
            if nick == self._nick:
                self._lose(place, is_expected=has_status(stanza, REMOVED))
        elif (result := stanza.find(f"{{{ARCHIVE}}}result")) is not None:
            probe_id = result.findtext(f"{{{FORWARD}}}forwarded/{{{CLIENT}}}message/{{{PROBE}}}probe")
            page = self._pages.get(result.get("queryid", ""))
            if probe_id and page is not None:
                page.add(probe_id)
        else:
            self._take_signal(stanza, arrival)

    def _lose(self, room: str, is_expected: bool) -> None:
        self.rooms.discard(room)
        if room in self.needs and not is_expected:
            raise SessionEnded(f"this user is no longer in {room}")

    def _take_signal(self, stanza: Element, arrival: Arrival) -> bool:
        if (signal := signal_of(stanza, arrival.at)) is not None:
            self._signals.add(signal)
        return signal is not None
