"""The XMPP extensions that both heartbeats and probes use: rooms, archives, forms and the server's version.

Unless stated otherwise, a request raises StanzaError if the server refuses, and SessionEnded if the session
ends.
"""

from collections.abc import Container, Iterable, Mapping
from xml.etree.ElementTree import Element

from canary.config.records import Shard
from canary.drivers import AttachError, SessionEnded
from canary.drivers.node_names import named_build, named_node
from canary.drivers.text import clean_text
from canary.drivers.xmpp.xmlstream import CLIENT, StanzaError, XmlStream, element
from canary.events import UNKNOWN, Canary

ARCHIVE = "urn:xmpp:mam:2"
"""Message archive management (XEP-0313)."""
DISCOVERY = "http://jabber.org/protocol/disco#info"
"""Service discovery (XEP-0030)."""
PAGES = "http://jabber.org/protocol/rsm"
"""Result set management (XEP-0059)."""
ROOM = "http://jabber.org/protocol/muc"
"""Multi-user chat (XEP-0045)."""
VERSION = "jabber:iq:version"
"""Software version (XEP-0092)."""
ORIGIN = "urn:xmpp:sid:0"
"""Unique and stable stanza ids (XEP-0359)."""
FORWARD = "urn:xmpp:forward:0"
"""Stanza forwarding (XEP-0297)."""

NOT_THERE = ("not-acceptable", "item-not-found", "gone")
"""The error conditions with which a room answers a user who is not, or no longer, in it."""
NO_MODULE = ("service-unavailable", "feature-not-implemented")
"""The error conditions with which a server answers a request for which it has no module, such as a search
without an archive.
"""
REMOTE_FAILURES = ("remote-server-not-found", "remote-server-timeout")
"""The error conditions with which a server reports that it cannot reach another one."""
CREATED = "201"
"""The status with which a room reports that joining has created it."""
VERSION_CHARS_MAX = 40
"""The maximum length of the server's version. It is used as a label."""


def data_form(fields: Mapping[str, str]) -> str:  # XEP-0004
    filled = (element("field", {"var": key}, element("value", {}, value)) for key, value in fields.items())
    return element("x", {"xmlns": "jabber:x:data", "type": "submit"}, *filled)


async def node_and_build(stream: XmlStream, domain: str, shard: Shard) -> tuple[str, str]:
    """Return the name of a new session's node or an empty text, and its version or `unknown`.

    Raises AttachError if the session ended.
    """
    software = await software_of(stream, domain)
    headers = stream.take_headers()
    build = clean_text(software.get("version", ""), VERSION_CHARS_MAX)
    if shard.build_from is not None:
        build = named_build(shard.build_from, headers, software)
    return named_node(shard.node_from, headers, software), build or UNKNOWN


async def software_of(stream: XmlStream, domain: str) -> dict[str, str]:
    try:
        answer = await stream.ask("get", domain, element("query", {"xmlns": VERSION}))
    except StanzaError:
        return {}
    except SessionEnded as error:
        raise AttachError(f"the login succeeded, but then the session ended: {error}") from error
    query = f"{{{VERSION}}}query/{{{VERSION}}}"
    return {name: answer.findtext(query + name, "") for name in ("name", "version", "os")}


async def has_feature(stream: XmlStream, address: str, name: str) -> bool:
    answer = await stream.ask("get", address, element("query", {"xmlns": DISCOVERY}))
    return any(feature.get("var") == name for feature in answer.iter(f"{{{DISCOVERY}}}feature"))


async def is_archiving(stream: XmlStream, archive: str, is_room: bool) -> bool:
    """Return whether the server archives the messages of a room, or of the session's own account, at present.

    An archive that is off is empty and raises no error when it is searched. A server that refuses this
    question is taken to archive.
    """
    try:
        if is_room:
            return await has_feature(stream, archive, ARCHIVE)
        answer = await stream.ask("get", archive, element("prefs", {"xmlns": ARCHIVE}))
    except StanzaError:
        return True
    # The other choices are `never`, and `roster`: only messages of contacts.
    settings = answer.find(f"{{{ARCHIVE}}}prefs")
    return settings is None or settings.get("default") == "always"


def room_of(channel: str, domain: str) -> str:
    """Return the address of the room for a channel `type:id`."""
    return f"{channel.partition(':')[2].lower()}@{domain}"


def is_on_other_server(rooms: str, domain: str) -> bool:
    """Return True if the domain `rooms` seems to belong to another server than the accounts' `domain`.

    The rooms of `chat.example.org` count as its own if they are below that name, or beside it as
    `conference.example.org` is.
    """
    rooms, domain = rooms.lower(), domain.lower()
    parent = domain.partition(".")[2]
    is_beside = "." in parent and rooms.partition(".")[2] == parent
    return bool(rooms) and not f".{rooms}".endswith(f".{domain}") and not is_beside


def nick_of(canary: Canary, stream: XmlStream) -> str:
    """Return the name of a session in rooms.

    Each has its own, so a new session need not wait until the old one has left.
    """
    return f"{canary.name}.{stream.jid[-8:]}"


def is_bounce(error: Element, receivers: Iterable[str], rooms: Container[str], own_nick: str) -> bool:
    """Return whether an error comes from a server or from a receiver of this session, and not from a user."""
    place, _, nick = error.get("from", "").partition("/")
    if place in rooms:
        return nick in ("", own_nick)
    return "@" not in place or place.lower() in map(str.lower, receivers)


async def join_rooms(stream: XmlStream, rooms: Iterable[str], nick: str, password: str = "") -> list[str]:
    """Join rooms, all at once. Return those that this has created: they wait for `configure_rooms`."""
    proof = element("password", {}, password) if password else ""
    history = element("x", {"xmlns": ROOM}, element("history", {"maxstanzas": "0"}), proof)
    room_by_occupant = {f"{room}/{nick}": room for room in rooms}
    presences = {
        occupant: element("presence", {"xmlns": CLIENT, "to": occupant}, history)
        for occupant in room_by_occupant
    }
    # Each answer is this session's own presence, with which the room lists it as present.
    answers = await stream.exchange_all(presences)
    joined = zip(room_by_occupant.values(), answers, strict=True)
    return [room for room, answer in joined if has_status(answer, CREATED)]


async def configure_rooms(stream: XmlStream, rooms: Iterable[str], settings: Mapping[str, str]) -> None:
    """Give rooms their settings, as their owner.

    The names of `settings` lack the prefix `muc#roomconfig_`.
    """
    fields = {f"muc#roomconfig_{name}": value for name, value in settings.items()}
    form = data_form({"FORM_TYPE": f"{ROOM}#roomconfig", **fields})
    await stream.ask_all(
        "set", [(room, element("query", {"xmlns": f"{ROOM}#owner"}, form)) for room in rooms]
    )


def has_status(presence: Element, code: str) -> bool:
    return any(status.get("code") == code for status in presence.iter(f"{{{ROOM}#user}}status"))
