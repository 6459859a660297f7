"""Decides when an agent that does not answer is an alert, and words that alert.

Such an alert is no event of the journal. The notifier's memory has it until every destination has its end.
"""

from collections.abc import Iterator
from hashlib import blake2b

import trio
from msgspec.structs import replace

from canary.outputs.alerts.fleet.answers import GRACE_S, Peer
from canary.outputs.alerts.fleet.link import FleetLink
from canary.outputs.alerts.memory import Absence
from canary.outputs.alerts.notifications import Notification, NotificationOrigin, clipped
from canary.outputs.status.coordination import PeerStatus
from canary.outputs.text import duration_text, time_text

ABSENT_S = 180.0
"""An agent that no peer has reached for this time is an alert. A restart or an update takes less."""

RUNBOOK = "canary-silent"


def absence_subject(url: str) -> str:
    """Return the subject of the notifications about the agent at this address."""
    return f"agent-{blake2b(url.encode(), digest_size=4).hexdigest()}"


def is_same_agent(one: PeerStatus, other: PeerStatus) -> bool:
    """Return True if two agents mean the same peer. Each may know it by another address."""
    return one.id == other.id if one.id and other.id else one.url == other.url


class AbsenceWatch:
    """Opens and resolves the alerts about silent peers in `absences`, which has them by subject."""

    def __init__(self, link: FleetLink, absences: dict[str, Absence], expects_peers: bool = True) -> None:
        self._link, self._absences, self._expects_peers = link, absences, expects_peers
        self._started_at = trio.current_time()
        self._reached_at: dict[str, float] = {}
        """Subject -> when this agent or another one last reached that peer."""

    def changes(self) -> Iterator[Absence]:
        """Yield each absence that has begun or ended. The caller stores it in `absences`."""
        now, now_wall = trio.current_time(), self._link.answers.wall()
        expected = self._link.answers.peers if self._expects_peers else ()
        peers = {absence_subject(peer.known.url): peer for peer in expected}
        reached = [subject for subject, peer in peers.items() if self.is_reached(peer.known)]
        self._reached_at |= dict.fromkeys(reached, now)
        for subject, absence in list(self._absences.items()):
            if absence.resolved_wall is None and (subject not in peers or subject in reached):
                yield replace(absence, resolved_wall=now_wall)
        for subject, peer in peers.items():
            if not self._is_open(peer.known) and self._is_due(subject, peer, now):
                yield Absence(peer.known, now_wall)

    def is_reached(self, known: PeerStatus) -> bool:
        """Return True if a peer answers this agent at one of its addresses, or answers another peer."""
        answers = self._link.answers
        reached = [peer.known for peer in answers.peers if peer.answers]
        for status in answers.current():
            reached += [other for other in status.peers if other.name and other.silent_since_wall is None]
        return any(is_same_agent(known, other) for other in reached)

    def _is_open(self, known: PeerStatus) -> bool:
        absences = self._absences.values()
        return any(one.resolved_wall is None and is_same_agent(known, one.peer) for one in absences)

    def _is_due(self, subject: str, peer: Peer, now: float) -> bool:
        # The silence may have begun in an earlier run. After a start of the whole fleet, the peer needs some
        # time too.
        if peer.silent_since_at is None or now < self._started_at + GRACE_S:
            return False
        since_at = max(peer.silent_since_at, self._reached_at.get(subject, peer.silent_since_at))
        return now >= since_at + ABSENT_S and not self._link.has_maintenance(peer.known.shards)


def absence_notification(absence: Absence, origin: NotificationOrigin) -> Notification:
    """Return the notification about the present state of an absence."""
    peer, resolved_wall = absence.peer, absence.resolved_wall
    since_wall = peer.silent_since_wall or absence.opened_wall
    agent = f"the agent in {peer.name}" if peer.name else f"the agent at {peer.url}"
    if resolved_wall is None:
        summary = f"{agent} has not answered since {time_text(since_wall, absence.opened_wall - since_wall)}"
        next_step = f"Next: check that `canary run` runs there, and that its peers can reach {peer.url}."
        watched = f" of {', '.join(peer.shards)}" if peer.shards else ""
        description = (
            f"No other agent reaches it ({peer.problem}). "
            f"If it does not run, failures{watched} that only it can see cause no alert. {next_step}"
        )
    else:
        summary = f"{agent} did not answer for {duration_text(resolved_wall - since_wall)}"
        next_step = ""
        description = "It answers again, or it is no longer in `[agent] peers`."
    return Notification(
        about="agent",
        subject=absence_subject(peer.url),
        kind="agent",
        summary=clipped(summary),
        description=clipped(description),
        next_step=next_step,
        since_wall=since_wall,
        opened_wall=absence.opened_wall,
        at_wall=resolved_wall or absence.opened_wall,
        resolved_wall=resolved_wall,
        runbook=origin.runbook_url(RUNBOOK),
        origin=origin,
        peer=peer,
    )
