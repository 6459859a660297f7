"""Records which failures an incident has had, in the order of time."""

from collections.abc import Mapping, Sequence
from math import inf

from msgspec.structs import replace

from canary.events import Episode, Kind
from canary.judge.incident.lookups import LASTING_S

ENDED_MAX = 6
"""Ended episodes that are kept: the first and the latest ones."""

RENAMED_S = 25.0
"""A failure that gets another kind so soon had that kind from its begin. Its lookups were not answered yet."""


class Episodes:
    """The episodes of one incident. Of those that an earlier run has recorded, the present one of the `continued` alarm goes on."""

    def __init__(self, carried: Sequence[Episode], continued: Mapping[Kind, Kind]) -> None:
        # `continued` maps the kind of an episode to that of its alarm.
        self._present = {
            continued[one.kind]: one for one in carried if one.is_present and one.kind in continued
        }
        self._ended = [replace(one, is_present=False) for one in carried if one not in self._present.values()]
        self.ended_wall: dict[Kind, float] = {}
        """For each kind of alarm, the last failure of its last episode that has ended."""
        self.changed_wall = -inf
        """When a failure last ended, returned or joined the others."""

    def follow(self, present: Mapping[Kind, Episode]) -> tuple[Episode, ...]:
        """Continue or begin the `present` episodes, by the kinds of their alarms. End all others, and return the whole list."""
        for alarm in [alarm for alarm in self._present if alarm not in present]:
            self.changed_wall = max(self.changed_wall, self._present[alarm].last_wall)
            self._end(alarm)
        for alarm, episode in present.items():
            self._present[alarm] = replace(episode, begin_wall=self._begin_wall(alarm, episode))
        return _joined([*self._ended, *self._present.values()])

    def discard(self, alarm: Kind) -> None:
        """Forget a present episode, because it belongs to another incident."""
        self._present.pop(alarm, None)

    def _begin_wall(self, alarm: Kind, episode: Episode) -> float:
        before = self._present.get(alarm)
        if before is None:
            if self._ended or self._present:
                self.changed_wall = max(self.changed_wall, episode.begin_wall)
            return episode.begin_wall
        is_same_kind = episode.kind is before.kind or episode.last_wall < before.begin_wall + RENAMED_S
        if is_same_kind and bool(episode.down_shards) == bool(before.down_shards):
            return before.begin_wall
        self._end(alarm)
        return episode.begin_wall if episode.down_shards else before.last_wall

    def _end(self, alarm: Kind) -> None:
        episode = self._present.pop(alarm)
        self.ended_wall[alarm] = episode.last_wall
        self._ended.append(replace(episode, is_present=False))
        del self._ended[1 : 1 - ENDED_MAX]


def is_brief(kind: Kind, episodes: Sequence[Episode]) -> bool:
    """Return True if this kind has lasted less than half as long as another one had by then.

    The last seconds of a failure often look different: while a store recovers, some messages do not arrive.
    """
    until_wall = max((one.last_wall for one in episodes if one.kind is kind), default=inf)
    lasted_s = dict.fromkeys(Kind, 0.0)
    for one in episodes:
        lasted_s[one.kind] += max(min(one.last_wall, until_wall) - one.begin_wall, 0.0)
    return lasted_s[kind] < min(max(lasted_s.values()) / 2, LASTING_S)


def _joined(episodes: Sequence[Episode]) -> tuple[Episode, ...]:
    """Sort the episodes, and join those of one kind that overlap. Two alarms can have one kind, such as slow and overdue messages."""
    joined: list[Episode] = []
    for episode in sorted(episodes, key=lambda one: one.begin_wall):
        for number, earlier in enumerate(joined):
            is_alike = (earlier.kind, earlier.down_shards) == (episode.kind, episode.down_shards)
            if is_alike and episode.begin_wall <= earlier.last_wall:
                longer = max(earlier, episode, key=lambda one: (one.is_present, one.last_wall))
                joined[number] = replace(longer, begin_wall=earlier.begin_wall)
                break
        else:
            joined.append(episode)
    return tuple(joined)
