"""Keeps the maintenance windows of the whole fleet in the journal of each agent.

An agent lists all windows that it has stored: planned ones, copies, and those that have ended. It copies a
window that it lacks, and ends one that any peer lists as ended. So an agent that was down during
`canary maintenance end` does not bring it back.
"""

from collections.abc import Iterator, Sequence
from math import inf

import trio
from msgspec.structs import replace

from canary.events import MaintenanceWindow
from canary.journal import Follower
from canary.journal.maintenance import DURATION_MAX_S, STORED, SharedWindow, in_effect, read_windows
from canary.outputs.alerts.fleet.answers import CLOCK_TOLERANCE_S, Peer, PeerAnswers
from canary.outputs.text import one_line

WINDOWS_MAX, WHY_MAX = 100, 500
"""The most windows of one peer that are read, and the most characters of a reason."""

STARTING_S = 15.0
"""An agent that has just started may not list its windows yet."""


class FleetMaintenance:
    """The windows in this agent's journal, and what the latest answers of its peers change in them."""

    def __init__(self, answers: PeerAnswers) -> None:
        self._answers = answers
        self.stored: dict[str, MaintenanceWindow] = {}
        """By id, the latest first. A window that recurs is included while it is in effect."""
        self.own_name = ""
        """Copies with this `peer` are not taken back.

        Empty with a new journal, which has lost their originals.
        """
        self._known_at: dict[str, float] = {}

    def load(self, journal: Follower, now_wall: float) -> None:
        """Read the journal's windows. Blocks."""
        windows = journal.notes(STORED, MaintenanceWindow) | in_effect(
            read_windows(journal, now_wall), now_wall
        )
        self.stored = dict(sorted(windows.items(), key=lambda item: -item[1].end_wall))

    def changes(self) -> dict[str, MaintenanceWindow]:
        """Return the windows that the journal lacks, or that a peer has ended, by id."""
        now_wall, windows = self._answers.wall(), dict(self.stored)
        self._known_at = {name: self._known_at.get(name, trio.current_time()) for name in windows}
        listed = [one for peer in self._answers.peers for one in _windows_of(peer)]
        ended = [window for window, has_ended in listed if has_ended]
        for copy, _ in listed:
            is_foreign = now_wall < copy.end_wall and copy.peer != self.own_name
            if is_foreign and not _is_among(copy, [*windows.values(), *ended]):
                # Ids are times in whole seconds, so two agents may give one to different windows.
                name = f"{copy.id}@{copy.peer}" if copy.id in windows else copy.id
                windows.setdefault(name, replace(copy, id=name))
        for name, window in self.stored.items():
            if now_wall < window.end_wall and (_is_among(window, ended) or self._is_withdrawn(window)):
                windows[name] = replace(window, end_wall=now_wall)
        return {name: window for name, window in windows.items() if window != self.stored.get(name)}

    def _is_withdrawn(self, copy: MaintenanceWindow) -> bool:
        # A reload may remove a window that recurs, and no end is listed then.
        for peer in self._answers.peers:
            if (status := peer.status) and peer.answers and _name_of(peer) == copy.peer:
                is_current = peer.asked_at > self._known_at.get(copy.id, inf)
                is_listed = _is_among(copy, [window for window, _ in _windows_of(peer)])
                return is_current and status.wall > status.started_wall + STARTING_S and not is_listed
        return False

    def copies_in_effect(self) -> list[MaintenanceWindow]:
        now_wall, windows = self._answers.wall(), (self.stored | self.changes()).values()
        return [
            one
            for one in windows
            if one.peer and one.begin_wall - CLOCK_TOLERANCE_S <= now_wall < one.end_wall
        ]

    def sharing(self) -> Iterator[SharedWindow]:
        """Yield which peers do not yet agree on each window, for `canary maintenance`."""
        peers = self._answers.peers
        unended = {peer.url: [one for one, has_ended in _windows_of(peer) if not has_ended] for peer in peers}
        for window in self.stored.values():
            is_unended = self._answers.wall() < window.end_wall
            lacking = [peer for peer in peers if _is_among(window, unended[peer.url]) != is_unended]
            yield SharedWindow(window, tuple(map(_name_of, lacking)), any(map(_may_answer, lacking)))


def _may_answer(peer: Peer) -> bool:
    # When agents start together, the first requests come before the peers listen.
    return peer.answers or (peer.status is None and trio.current_time() < peer.answered_at + STARTING_S)


def _windows_of(peer: Peer) -> Iterator[tuple[MaintenanceWindow, bool]]:
    # Yields a copy of each window, and whether it had ended when the peer answered.
    if (status := peer.status) is None:
        return
    for window in (status.maintenance_windows or status.maintenance)[:WINDOWS_MAX]:
        copy = MaintenanceWindow(
            id=one_line(window.id)[:WHY_MAX],
            begin_wall=window.begin_wall,
            end_wall=min(window.end_wall, window.begin_wall + DURATION_MAX_S),
            shards=window.shards or (() if window.peer else status.only_shards),
            why=one_line(window.why)[:WHY_MAX] or "planned work",
            peer=one_line(window.peer)[:WHY_MAX] or _name_of(peer),
        )
        yield copy, window.end_wall <= status.wall


def _is_among(window: MaintenanceWindow, others: Sequence[MaintenanceWindow]) -> bool:
    # Times differ with the clocks. The copy of a window for all shards of an agent with `--shard` names these
    # shards.
    return any(
        other.id.partition("@")[0] == window.id.partition("@")[0]
        and one_line(other.why[:WHY_MAX]) == one_line(window.why[:WHY_MAX])
        and (other.shards == window.shards or not other.shards or not window.shards)
        for other in others
    )


def covers(windows: Sequence[MaintenanceWindow], shards: Sequence[str]) -> bool:
    """Return True if each of the shards has maintenance. If the shards are not known, all must have it."""
    if not shards:
        return any(not window.shards for window in windows)
    return all(any(window.covers(shard) for window in windows) for shard in shards)


def _name_of(peer: Peer) -> str:
    return one_line(peer.known.name) or peer.known.url
