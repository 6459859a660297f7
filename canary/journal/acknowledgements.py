"""The notes through which `canary ack` and a running agent exchange open incidents and acknowledgements."""

import msgspec
from msgspec import Struct

from canary.events import Incident
from canary.events.acknowledgements import Acknowledgement
from canary.journal.database import JournalUnwritable
from canary.journal.reader import Follower
from canary.journal.resuming.reserve import ReserveSlot, Slot

NOTE = "fleet.acknowledgement."
"""The id of an acknowledgement is appended to give the name of its note in the journal."""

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
