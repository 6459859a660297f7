"""Reads the people in a room, with the step `members`."""

from collections.abc import Iterable
from contextlib import suppress

from canary.drivers import DriverError
from canary.drivers.authors import regions_of
from canary.drivers.custom.clients import Clients
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import Description
from canary.drivers.custom.steps.answers import value_at
from canary.drivers.custom.templates import matches
from canary.drivers.node_names import NO_HEADERS
from canary.drivers.text import clean_name
from canary.events import Canary


async def people_in(
    description: Description, clients: Clients, room: Room, asker: Canary, canaries: Iterable[Canary]
) -> list[str]:
    """Return the names of a room's members who are none of `canaries`, and not named like a canary.

    Raises DriverError.
    """
    members = description.members
    assert members is not None
    listed, values = await clients.read_members(asker, room)
    others = [person for person in listed if not matches(members.own, person, values)]
    for canary in {clients.accounts.user(one): one for one in canaries}.values():
        if others:
            with suppress(DriverError):
                own = {**values, **await clients.values_of(canary, room)}
                others = [person for person in others if not matches(members.own, person, own)]
    names = (str(value_at(members.name, one, NO_HEADERS) or "an account without a name") for one in others)
    return [clean_name(name) for name in names if name not in description.accounts and not regions_of(name)]
