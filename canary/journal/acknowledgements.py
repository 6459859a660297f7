"""The notes through which `canary ack` and a running agent exchange open incidents and acknowledgements."""

from collections.abc import Collection
from operator import attrgetter

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from canary.events import Incident
from canary.events.acknowledgements import Acknowledgement
from canary.journal.database import JournalUnwritable
from canary.journal.reader import Follower
from canary.journal.resuming.reserve import ReserveSlot, Slot

NOTE = "fleet.acknowledgement."
"""The id of an acknowledgement is appended to give the name of its note in the journal."""

PAST_NOTE = "acknowledged."
"""The same for an acknowledgement that the agent needs no more. It is kept for the report of its incident."""

PAST_MAX = 1000

OPEN_NOTE = "fleet.incidents"

OPEN_VALID_S = 60.0
"""The list of the fleet's incidents is out of date after this time: the agent does not run."""

RESERVED_MAX = 20

NOTE_MAX = 200
"""The longest text of `--note`, in characters."""


class NamedIncident(Struct, frozen=True):
    """An open incident of the fleet, or a fault of an agent."""

    ids: tuple[str, ...]
    """Each id under which an agent, a message or a page may show it."""
    incident: Incident | None
    summary: str = ""
    """Describes a fault of an agent, which has no `incident`."""


class OpenIncidents(Struct, frozen=True):
    """The note from which `canary ack` reads the incidents of the peers too."""

    stored_wall: float
    incidents: tuple[NamedIncident, ...]


def read_open_incidents(journal: Follower, now_wall: float) -> list[NamedIncident]:
    """Return the incidents that can be acknowledged.

    They are those of the journal's agent and, while it runs, those of its peers.
    """
    note = journal.note(OPEN_NOTE, OpenIncidents)
    of_fleet = list(note.incidents) if note and abs(now_wall - note.stored_wall) < OPEN_VALID_S else []
    listed = {name for named in of_fleet for name in named.ids}
    own = [
        incident
        for incident in journal.with_unwritten().incidents(open_only=True)
        if incident.id not in listed
    ]
    return of_fleet + [NamedIncident((incident.id,), incident) for incident in own]


class _Past(Struct, frozen=True):
    """An acknowledgement whose large `state` is reduced to the shards."""

    given: Acknowledgement
    shards: tuple[str, ...]


def notes_to_retire(journal: Follower, retired: Collection[Acknowledgement]) -> dict[str, object]:
    """Return the notes that keep these acknowledgements for reports, and delete all but the last PAST_MAX."""
    new = {one.id: _Past(replace(one, state=None), one.state.shards) for one in retired if one.state}
    kept = sorted((journal.notes(PAST_NOTE, _Past) | new).values(), key=attrgetter("given.at_wall"))
    deleted = {past.given.id: None for past in kept[:-PAST_MAX]}
    return {PAST_NOTE + name: past for name, past in (new | deleted).items()}


def acknowledgements_of(journal: Follower, incident: Incident) -> list[Acknowledgement]:
    """Return all that were given for an incident, also those that have ended."""
    present = [*journal.notes(NOTE, Acknowledgement).values(), *reserved_acknowledgements(journal)]
    found = [one for one in present if one.is_about(incident)]
    for past in journal.notes(PAST_NOTE, _Past).values():
        if incident.id in past.given.incidents and not set(past.shards).isdisjoint(incident.shards):
            found.append(past.given)
    return found


def store_acknowledgement(journal: Follower, acknowledgement: Acknowledgement) -> None:
    """Store an acknowledgement for the running agent.

    Raises JournalUnwritable if the disk refuses the write.
    """
    try:
        journal.write_notes({NOTE + acknowledgement.id: acknowledgement})
    except JournalUnwritable:
        content = msgspec.json.encode([*reserved_acknowledgements(journal), acknowledgement][-RESERVED_MAX:])
        reserve = ReserveSlot(journal.path, Slot.ACKNOWLEDGEMENTS)
        reserve.write(content)
        if reserve.content != content:
            raise


def reserved_acknowledgements(journal: Follower) -> list[Acknowledgement]:
    """Return those that were stored while the disk was full."""
    content = ReserveSlot(journal.path, Slot.ACKNOWLEDGEMENTS).content
    try:
        return msgspec.json.decode(content, type=list[Acknowledgement])
    except msgspec.DecodeError:  # also if the slot is empty
        return []
