"""Connects an agent with its peers: it asks them regularly, and provides what they read in its status."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from math import inf
from pathlib import Path
from secrets import token_hex

import trio
from msgspec import Struct

from canary.bounded import put_bounded
from canary.events import EventHandlers, Incident, IncidentChanged, IncidentId, MaintenanceChanged
from canary.events.acknowledgements import Acknowledgement
from canary.journal import Follower, JournalUnwritable
from canary.journal.acknowledgements import (
    NOTE,
    OPEN_NOTE,
    NamedIncident,
    OpenIncidents,
    notes_to_retire,
    reserved_acknowledgements,
)
from canary.journal.alert_ids import ALERT_IDS_MAX, ALERT_IDS_NOTE, IdsByOwn
from canary.journal.maintenance import SHARING, SharedWindow, store_window
from canary.journal.polling import JournalPoller, polling
from canary.judge.incident.across_agents import (
    AgentIncident,
    MergedIncident,
    are_one_incident,
    merge_incidents,
)
from canary.judge.incident.limit_to_shards import all_limited_to
from canary.judge.incident.maintenance import CurrentMaintenance
from canary.outputs.alerts.fleet.acknowledgements import Acknowledgements
from canary.outputs.alerts.fleet.answers import PART, QUICK_S, PeerAnswers
from canary.outputs.alerts.fleet.maintenance import WINDOWS_MAX, FleetMaintenance, covers
from canary.outputs.alerts.notifications import Notification
from canary.outputs.status.agent_status import AgentStatus, AlertStatus, Coordination
from canary.outputs.status.client import ANSWER_S
from canary.outputs.status.coordination import (
    MessageStatus,
    PeerStatus,
    abridged,
    acknowledgement_text,
    ids_in_alerts,
)
from canary.outputs.status.limits import comparable
from canary.outputs.text import one_line
from canary.supervision import isolated, keep_running

ASK_S = 5.0
"""Pause between two regular requests to a peer."""

CHECK_S = 1.0
"""Pause between two looks for acknowledgements and maintenance in the journal."""

STORE_S = 15.0
"""How often a note is renewed whose age matters: that about a silent peer, and that of the open incidents."""

DISK_S = 5.0
"""A disk that does not answer within this time is tried again later."""

ENDED_MAX, ENDED_S = 5, 6 * 3600.0
"""How many resolved incidents the status lists, and for how long.

A peer that resolves later adds their figures to its own.
"""

AGENT_NOTE = "fleet.agent"

OWN = ""
"""The name of this agent among the records of an incident."""

SameCause = Sequence[tuple[AgentStatus, Incident]]


class _AgentNote(Struct, frozen=True):
    token: str
    """Random, so that two installations with the same names have different ids."""
    peers: tuple[PeerStatus, ...] = ()
    stored_wall: float = 0.0


class FleetLink:
    """What an agent has in common with its peers. It works without peers too.

    Call `load`, run `run` in the background, and pass the agent's events to `handlers()`. `carried` are the
    incidents that an earlier run has left open. `say` gets a line when an acknowledgement begins or ends.
    """

    def __init__(
        self,
        answers: PeerAnswers | None = None,
        carried: Iterable[Incident] = (),
        say: Callable[[str], object] = str,
    ) -> None:
        self.answers = answers or PeerAnswers()
        self._say = say
        self.maintenance = CurrentMaintenance()
        self.message_sources: list[Callable[[], Iterable[MessageStatus]]] = []
        self.alert_sources: list[Callable[[], Iterable[AlertStatus]]] = []
        """The log of each address adds the functions that list it."""
        self.agent_faults: dict[str, Notification] = {}
        """The open alerts that are about an agent, by subject. The notifier sets them."""
        self.sent_at = -inf
        """When this agent last sent a message that it shares with its peers."""
        self._open = {incident.id: incident for incident in carried}
        self._ended: dict[str, Incident] = {}
        self._acknowledgements = Acknowledgements()
        self._in_effect: tuple[Acknowledgement, ...] = ()
        self._windows = FleetMaintenance(self.answers)
        self._sharing: tuple[SharedWindow, ...] | None = None
        self._stored = _AgentNote(token_hex(8))
        self._has_note = False
        self._stored_open = OpenIncidents(-inf, ())
        self._stored_ids: IdsByOwn = {}

    # --- for the agent ---

    async def load(self, journal: Path, name: str) -> None:
        """Continue with what the journal has. `name` is that of the agent."""
        with isolated(PART), polling(journal) as poller:
            await poller.read(partial(self._load, now_wall=self.answers.wall()), None)
        # With the names, a copy of the journal gives another id.
        identity = f"{self._stored.token} {journal.name} {name}"
        self.answers.own_id = blake2b(identity.encode(errors="replace"), digest_size=8).hexdigest()
        self._windows.own_name = name if self._has_note else ""
        self.answers.resume(self._stored.peers, self._stored.stored_wall)

    def _load(self, journal: Follower, now_wall: float) -> None:
        self._acknowledgements.add(journal.notes(NOTE, Acknowledgement).values())
        self._acknowledgements.add(reserved_acknowledgements(journal))
        self._windows.load(journal, now_wall)
        self._stored_ids = journal.note(ALERT_IDS_NOTE, IdsByOwn) or {}
        if stored := journal.note(AGENT_NOTE, _AgentNote):
            self._stored, self._has_note = stored, True

    def handlers(self) -> EventHandlers:
        return EventHandlers({IncidentChanged: self._observe, MaintenanceChanged: self.maintenance.observe})

    def _observe(self, changed: IncidentChanged) -> None:
        incident = changed.incident
        if incident.resolved_wall is None:
            self._open[incident.id] = incident
        else:
            self._open.pop(incident.id, None)
            self.note_ended(incident)

    def published(self) -> Coordination:
        """Return the fields for this agent's status."""
        has_peers = bool(self.answers.urls)
        oldest_wall = self.answers.wall() - ENDED_S
        ended = [one for one in self._ended.values() if has_peers and (one.resolved_wall or 0) > oldest_wall]
        return Coordination(
            id=self.answers.own_id,
            alerts=tuple(alert for source in self.alert_sources for alert in source() if has_peers),
            acknowledgements=tuple(one for one in self._in_effect if one.state),
            agent_acknowledgements=tuple(one for one in self._in_effect if not one.state),
            maintenance_windows=tuple(self._windows.stored.values())[:WINDOWS_MAX] if has_peers else (),
            peers=tuple(peer.known for peer in self.answers.peers),
            messages=tuple(self._messages()) if has_peers else (),
            ended_incidents=tuple(ended),
        )

    async def let_peers_read(self) -> None:
        """Before the status closes, give the peers time to find the last message. They would repeat it."""
        if self.answers.current():
            await trio.sleep_until(self.sent_at + ASK_S + QUICK_S)

    def _messages(self) -> list[MessageStatus]:
        return [message for source in self.message_sources for message in source()]

    # --- for the alerts ---

    def note_ended(self, incident: Incident) -> None:
        """List a resolved incident of this agent in the status."""
        put_bounded(self._ended, incident.id, abridged(incident), ENDED_MAX)

    def same_cause(self, incident: Incident | None, shards: Sequence[str] = ()) -> SameCause:
        """Return the peers' records, open or resolved, that have the same cause as an incident of this agent.

        For an open incident, resolved records count only if no open one fits. With `shards`, all records
        are limited to these.
        """
        if incident is None:
            return []
        statuses = {str(number): status for number, status in enumerate(self.answers.recent())}
        theirs = [
            AgentIncident(name, other)
            for name, status in statuses.items()
            for other in all_limited_to(comparable((*status.incidents, *status.ended_incidents)), shards)
            if are_one_incident(incident, other)
        ]
        still_open = [one for one in theirs if one.incident.resolved_wall is None]
        if incident.resolved_wall is None and still_open:
            theirs = still_open
        if not theirs:
            return []
        # Another incident of this agent may fit a record better.
        own = AgentIncident(OWN, incident)
        ended = [] if incident.resolved_wall is None else list(self._ended.values())
        known = all_limited_to((*self._open.values(), *ended), shards)
        others = [AgentIncident(OWN, one) for one in known if one.id != incident.id]
        group = next(one for one in merge_incidents([own, *others, *theirs]) if own in one.seen_by)
        return [(statuses[one.agent], one.incident) for one in group.seen_by if one.agent != OWN]

    def acknowledgement(
        self, about: Incident | Notification, records: Sequence[Incident] = (), shards: tuple[str, ...] = ()
    ) -> Acknowledgement | None:
        """Return the newest acknowledgement of a fault of an agent, or of the incident that joins `records`.

        It may have ended.
        """
        for status in self.answers.recent():
            self._acknowledgements.add((*status.acknowledgements, *status.agent_acknowledgements))
        if isinstance(about, Incident) and shards:
            return self._acknowledgements.of_shards(shards, records, about, self.answers.wall())
        if isinstance(about, Incident):
            return self._acknowledgements.of_incident(records, about, self.answers.wall())
        return self._acknowledgements.of_agent_fault(self._fault_ids(about)[1:], about.since_wall)

    def _fault_ids(self, notice: Notification) -> tuple[str, ...]:
        # The subject is for people. Each agent calls its own fault `blind`, and may know a peer by another
        # address.
        agents = (notice.peer.id, notice.peer.url) if notice.peer else (self.answers.own_id,)
        return notice.subject, *(f"{notice.about}/{agent}" for agent in agents if agent)

    def has_maintenance(self, shards: Sequence[str]) -> bool:
        """Return True if each of these shards has maintenance on this agent or on a peer."""
        own = [window for window in self.maintenance.values() if not window.peer]
        return covers([*own, *self._windows.copies_in_effect()], shards)

    def has_peer_maintenance(self, shards: Sequence[str]) -> bool:
        """Return True if each of these shards has maintenance on a peer.

        The judge gets that some seconds later.
        """
        return covers(self._windows.copies_in_effect(), shards)

    # --- in the background ---

    async def run(self, journal: Path) -> None:
        """Ask the peers and keep the journal's notes up to date, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_running, PART, self._keep_notes, journal)
            if self.answers.urls:
                nursery.start_soon(keep_running, PART, self.keep_asking)

    async def keep_asking(self) -> None:
        """Ask the peers until cancelled. `run` does this too."""
        while True:
            await self.answers.ask_all(ANSWER_S)
            await trio.sleep(ASK_S)

    async def _keep_notes(self, journal: Path) -> None:
        with polling(journal) as poller:
            while True:
                with trio.move_on_after(DISK_S):
                    await self._update_acknowledgements(poller)
                    await self._store_peers(poller)
                    await self._share_maintenance(poller)
                await trio.sleep(CHECK_S)

    async def _update_acknowledgements(self, poller: JournalPoller) -> None:
        records = [AgentIncident(OWN, incident) for incident in self._open.values()]
        messages: dict[str, Sequence[MessageStatus]] = {OWN: self._messages()}
        for number, status in enumerate(self.answers.recent()):
            messages[str(number)] = status.messages
            records += [AgentIncident(str(number), incident) for incident in comparable(status.incidents)]
        blind = [status for status in self.answers.recent() if status.blind_since_wall is not None]
        if not (records or blind or self.agent_faults or self._stored_open.incidents or self._in_effect):
            return
        stored: dict[str, Acknowledgement] = await poller.read(
            lambda journal: journal.notes(NOTE, Acknowledgement), {}
        )
        self._acknowledgements.add(stored.values())
        self._acknowledgements.add(await poller.read(reserved_acknowledgements, list[Acknowledgement]()))
        newest, named, groups = [], [], merge_incidents(records)
        by_own: IdsByOwn = {}
        for group in groups:
            incidents = [record.incident for record in group.seen_by]
            newest.append(self.acknowledgement(group.incident, incidents))
            names = _ids_of(group, groups, messages)
            named.append(NamedIncident(names, abridged(group.incident)))
            by_own |= {one.incident.id: names for one in group.seen_by if one.agent == OWN}
        for fault in self.agent_faults.values():
            newest.append(self.acknowledgement(fault))
            named.append(NamedIncident(self._fault_ids(fault), None, fault.summary))
        for peer in blind:
            ids = f"blind-{peer.id}", "blind", f"blind/{peer.id}"
            newest.append(self._acknowledgements.of_agent_fault(ids[2:], peer.blind_since_wall or 0.0))
            named.append(NamedIncident(ids, None, f"the agent in {peer.place} cannot judge all its shards"))
        self._report(tuple(one for one in newest if one and one.holds_at(self.answers.wall())))
        self._acknowledgements.forget_old(filter(None, newest), self.answers.wall())
        known = self._acknowledgements.known
        changed: dict[str, object] = {
            NOTE + name: known.get(name) for name in {*known, *stored} if known.get(name) != stored.get(name)
        }
        if retired := [one for name, one in stored.items() if name not in known]:
            changed |= await poller.read(partial(notes_to_retire, retired=retired), dict[str, object]())
        await _write(poller, changed)
        await self._store_open(poller, tuple(named))
        await self._store_ids(poller, by_own)

    def _report(self, in_effect: tuple[Acknowledgement, ...]) -> None:
        before, self._in_effect = self._in_effect, in_effect
        for one in before:
            if all(one.id != other.id for other in in_effect):
                self._say(f"{one_line(one.incidents[0])}: the acknowledgement has ended")
        for one in in_effect:
            if all(one.id != other.id for other in before):
                self._say(f"{one_line(one.incidents[0])}: {acknowledgement_text(one)}")

    async def _store_ids(self, poller: JournalPoller, by_own: IdsByOwn) -> None:
        before, note = self._stored_ids, dict(self._stored_ids)
        for own, ids in by_own.items():
            if len(ids) > 1:
                put_bounded(note, own, tuple(dict.fromkeys([*ids, *before.get(own, ())])), ALERT_IDS_MAX)
        if note != before and await _write(poller, {ALERT_IDS_NOTE: note}):
            self._stored_ids = note

    async def _store_open(self, poller: JournalPoller, incidents: tuple[NamedIncident, ...]) -> None:
        note, before = OpenIncidents(self.answers.wall(), incidents), self._stored_open
        is_due = incidents != before.incidents or note.stored_wall > before.stored_wall + STORE_S
        if is_due and await _write(poller, {OPEN_NOTE: note}):
            self._stored_open = note

    async def _share_maintenance(self, poller: JournalPoller) -> None:
        if not self.answers.urls and self._sharing is not None:
            return
        now_wall = self.answers.wall()
        await poller.read(partial(self._windows.load, now_wall=now_wall), None)
        with suppress(JournalUnwritable):  # the journal's writer reports that
            for window in self._windows.changes().values():
                await poller.read(partial(store_window, window=window, now_wall=now_wall), None)
        sharing = tuple(self._windows.sharing())
        if sharing != self._sharing and await _write(
            poller, {SHARING: sharing if self.answers.urls else None}
        ):
            self._sharing = sharing

    async def _store_peers(self, poller: JournalPoller) -> None:
        now_wall, peers = self.answers.wall(), self.answers.peers
        note = _AgentNote(self._stored.token, self.answers.known(), now_wall)
        is_counting = any(peer.silent_since_at is not None for peer in peers)
        is_old = abs(now_wall - self._stored.stored_wall) > STORE_S
        is_due = not self._has_note or note.peers != self._stored.peers or (is_counting and is_old)
        if is_due and await _write(poller, {AGENT_NOTE: note}):
            self._stored, self._has_note = note, True


def _ids_of(
    group: MergedIncident, groups: Sequence[MergedIncident], messages: Mapping[str, Sequence[MessageStatus]]
) -> tuple[IncidentId, ...]:
    """Return all ids of one of the open `groups`, that of its alert first."""
    # An alert has the id of the agent that sent it first, which may have died since.
    sent = [(messages[record.agent], record.incident) for record in group.seen_by]
    in_alerts = ids_in_alerts(sent, [other.incident.id for other in groups if other is not group])
    return tuple(dict.fromkeys([*in_alerts, group.incident.id, *(one.incident.id for one in group.seen_by)]))


async def _write(poller: JournalPoller, notes: Mapping[str, object]) -> bool:
    """Store notes, and return False if the disk refuses."""

    def write(journal: Follower) -> bool:
        journal.write_notes(notes)
        return True

    try:
        return not notes or await poller.read(write, False)
    except JournalUnwritable:
        return False
