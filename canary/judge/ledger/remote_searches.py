"""Decides when the store is searched for heartbeats of other agents, and when the search is given up.

A search is needed while the next heartbeat of a sender is overdue, or while it is *unclear* whether the shard
has accepted an earlier one. `remote.py` updates both from the heartbeats that become known.

The id of a heartbeat is `EPOCH.SENDER.SEQ`, where the *epoch* names one run of the sending agent.
"""

from collections.abc import Iterator
from math import inf

from msgspec import Struct, field

from canary.events import Canary, Heartbeat, HeartbeatId, SearchDue, Skipped
from canary.plan import shape_of

SEARCH_AFTER_S = 1.5
"""A heartbeat that is this late is searched for in the store. One that is found is thus expected before the
ledger must report it as overdue. That is after the pause allowance, 3 s by default."""

SEARCH_EVERY_S = 1.0
"""Shortest time between two searches in one shard. One search finds the heartbeats of all senders."""

SEARCH_IDLE_S = 10.0
"""Longest time between two searches while a sender is silent, probably because its agent does not run."""

SEARCH_BACK_S = 60.0
"""A search goes back this far at most."""


class FollowedSender(Struct, eq=False):
    """What is known about one sender of another agent. `newest` is its latest known heartbeat."""

    canary: Canary
    channels: tuple[str, ...]
    period_s: float
    newest_due_at: float = -inf
    newest: HeartbeatId = HeartbeatId("")
    next_due_at: float = inf
    """When the next heartbeat is due. inf: no receiver has had a session yet."""
    is_away: bool = False
    """No heartbeat of this sender was found for so long that its agent probably does not run."""
    found_epoch: str = ""
    """The last run of the other agent whose heartbeats a search found before any arrived."""
    first_found_at: float = -inf
    """The time of the first such search. All heartbeats that one search finds have the same `at`."""
    unclear: dict[HeartbeatId, float] = field(default_factory=dict)
    """Heartbeats of which it is not known whether the shard accepted them, with their due times."""

    def awaited_times(self) -> Iterator[float]:
        """Yield the due times of the next heartbeat, and of earlier ones that are `unclear`."""
        if not self.is_away:
            yield self.next_due_at
        yield from self.unclear.values()

    def note_search(self, epoch: str, at: float) -> None:
        """Record that the search at `at` has found a heartbeat of this run."""
        if self.found_epoch != epoch:
            self.found_epoch, self.first_found_at = epoch, at

    def heartbeat(self, heartbeat_id: HeartbeatId, seq: int, due_at: float, due_wall: float) -> Heartbeat:
        shape = shape_of(self.canary.name, seq, self.channels)
        return Heartbeat(heartbeat_id, self.canary.name, self.canary.shard, seq, due_at, due_wall, shape)


class FollowedShard(Struct, eq=False):
    """The remote senders of one shard, and the searches in its store."""

    name: str
    patience_s: float
    """A heartbeat that the store does not show for so long was not accepted."""
    senders: list[FollowedSender] = field(default_factory=list)
    since_at: float = inf
    """When the first receiver got a session. Earlier heartbeats are not expected."""
    searched_at: float = -inf

    def missing_since(self) -> float:
        """Return the earliest of the `awaited_times` of all senders. It may be in the future, or inf."""
        return min((due_at for sender in self.senders for due_at in sender.awaited_times()), default=inf)

    def search_at(self) -> float:
        """Return when the store must next be searched for missing heartbeats."""
        needed_at = max(self.missing_since() + SEARCH_AFTER_S, self.searched_at + SEARCH_EVERY_S)
        if self._has_away_sender():
            return min(needed_at, self.searched_at + SEARCH_IDLE_S)
        return needed_at

    def search_since(self) -> float:
        """Return how far back the next search must reach."""
        if self._has_away_sender():
            return min(self.missing_since(), self.searched_at)
        return self.missing_since()

    def begin_search(self, now: float) -> SearchDue:
        search = SearchDue(self.name, max(self.search_since(), now - SEARCH_BACK_S), now)
        self.searched_at = now
        return search

    def give_up(self, now: float) -> Iterator[Skipped]:
        """Stop searching for heartbeats that the store still lacks, and report senders that are now away."""
        for sender in self.senders:
            for heartbeat_id, due_at in list(sender.unclear.items()):
                if now >= due_at + self.patience_s:
                    del sender.unclear[heartbeat_id]
            if not sender.is_away and now >= sender.next_due_at + self.patience_s:
                sender.is_away = True
                seq = seq_of(sender.newest) + 1
                reason = "unsent: none arrived, and none was found in the store; does its agent run?"
                yield Skipped(sender.canary.name, seq, sender.next_due_at, now, reason)

    def _has_away_sender(self) -> bool:
        return any(sender.is_away for sender in self.senders)


def epoch_of(heartbeat_id: HeartbeatId) -> str:
    return heartbeat_id.partition(".")[0]


def seq_of(heartbeat_id: HeartbeatId) -> int:
    """Return the number of a heartbeat, or -1 for an empty id."""
    return int(heartbeat_id.rpartition(".")[2] or -1)
