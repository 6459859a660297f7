"""Keeps the rooms of the heartbeats private, with a password that each agent derives from the shard's secret.

A list of members would need the room's owner for each new account, and that may run in another agent.
"""

import hmac
from collections.abc import Iterable

from canary.config import Shard
from canary.drivers.authors import regions_of
from canary.drivers.xmpp.extensions import ROOM, configure_rooms, has_feature
from canary.drivers.xmpp.xmlstream import StanzaError, XmlStream, element

WRONG_PASSWORD = "not-authorized"
"""The error condition with which a room refuses a password."""


def room_password(shard: Shard) -> str:
    return hmac.digest(shard.secret.reveal().encode(), b"password of the rooms", "sha256").hex()[:32]


def private_settings(password: str) -> dict[str, str]:
    """Return the settings for `configure_rooms`. A persistent room remains when the canaries leave."""
    return {"persistentroom": "1", "publicroom": "0", "passwordprotectedroom": "1", "roomsecret": password}


async def is_unprotected(stream: XmlStream, room: str) -> bool:
    """Return True if a room exists and has no password. Raises SessionEnded."""
    try:
        return await has_feature(stream, room, "muc_unsecured")
    except StanzaError:
        return False


async def protect_own(stream: XmlStream, rooms: Iterable[str], password: str) -> list[str]:
    """Set the password in the rooms that this account owns, unless a person owns them too.

    Returns the other rooms. Raises SessionEnded.
    """
    question = element("query", {"xmlns": f"{ROOM}#admin"}, element("item", {"affiliation": "owner"}))
    others = []
    for room in rooms:
        try:
            items = (await stream.ask("get", room, question)).iter(f"{{{ROOM}#admin}}item")
            owners = [item.get("jid", "").partition("@")[0] for item in items]
            if owners and all(map(regions_of, owners)):
                await configure_rooms(stream, [room], private_settings(password))
                continue
        except StanzaError:  # only an owner may change a room
            pass
        others.append(room)
    return others
