"""Keeps the acknowledgements of `canary ack`.

The command writes one to the journal, and each peer stores a copy. So an acknowledgement outlasts a restart,
and the agent to which it was given.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from canary.events import Incident
from canary.events.acknowledgements import Acknowledgement
from canary.judge.incident.limit_to_shards import limited_to
from canary.outputs.news.claim import claim_of
from canary.outputs.news.differences import News, news_between

KEPT_S = 86400.0
"""An older acknowledgement is deleted when its incident is not open."""


class Acknowledgements:
    """The acknowledgements of a fleet.

    One that has ended stays, so that it is not taken from a peer again.
    """

    def __init__(self) -> None:
        self.known: dict[str, Acknowledgement] = {}
        self._limited: dict[tuple[str, ...], Acknowledgements] = {}
        """Copies for the readers of some shards, which no change on another shard ends."""

    def add(self, acknowledgements: Iterable[Acknowledgement]) -> None:
        for acknowledgement in acknowledgements:
            self.known.setdefault(acknowledgement.id, acknowledgement)

    def of_agent_fault(self, ids: Sequence[str], since_wall: float) -> Acknowledgement | None:
        """Return the newest acknowledgement since a fault of an agent began.

        The next fault has the same ids.
        """
        given = [
            one for one in self.known.values() if set(ids) & set(one.incidents) and one.at_wall >= since_wall
        ]
        return max(given, key=lambda one: (one.at_wall, one.id), default=None)

    def of_incident(
        self, records: Sequence[Incident], merged: Incident, now_wall: float
    ) -> Acknowledgement | None:
        """Return the newest acknowledgement of an incident.

        It ends here if the incident is worse, or has another failure. `records` are those of the single
        agents, and `merged` is all of them as one.
        """
        given = [one for one in self.known.values() if any(map(one.is_about, records))]
        newest = max(given, key=lambda one: (one.at_wall, one.id), default=None)
        if newest is None or (seen := newest.state) is None:
            return None
        ids = dict.fromkeys([*newest.incidents, *(record.id for record in records)])
        newest = replace(newest, incidents=tuple(ids))
        news = news_between(claim_of(seen), claim_of(merged))
        if newest.holds_at(now_wall) and (News.WORSE in news or News.OTHER_FAILURE in news):
            newest = replace(newest, until_wall=now_wall, has_other_failure=News.OTHER_FAILURE in news)
        self.known[newest.id] = newest
        return newest

    def of_shards(
        self, shards: tuple[str, ...], records: Sequence[Incident], merged: Incident, now_wall: float
    ) -> Acknowledgement | None:
        """As `of_incident`, for records that are limited to `shards`."""
        copies = self._limited.setdefault(shards, Acknowledgements())
        copies.known = {
            name: copies.known.get(name) or replace(one, state=limited_to(one.state, shards))
            for name, one in self.known.items()
            if one.state
        }
        given = copies.of_incident(records, merged, now_wall)
        # These shards may have recovered since, and failed again in the same incident.
        is_earlier = given is not None and len(merged.by_shard) > 0 and given.at_wall < merged.opened_wall
        return None if is_earlier else given

    def forget_old(self, needed: Iterable[Acknowledgement], now_wall: float) -> None:
        """Delete those that are older than KEPT_S, except `needed`."""
        recent = [one for one in self.known.values() if now_wall < one.at_wall + KEPT_S]
        self.known = {one.id: one for one in (*needed, *recent)}
