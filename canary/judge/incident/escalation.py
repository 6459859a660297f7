"""Decides when an open incident pages again: when users suffer far more than the last page stated. A relapse alone does not page."""

from collections.abc import Mapping
from math import inf

from canary.events import Incident

LATER_S = 30.0
"""Harm that begins within this time after the onset belongs to the first page. Lookups take that long to show a loss of data."""

FAR_MORE_FACTOR, FAR_MORE_SHARE = 5.0, 0.3
"""Far more deliveries fail if their share has grown by this factor, and by at least this share of all."""

FAR_MORE_S = 20.0
"""They must fail for this long. A failure with another cause becomes an incident in this time, with a page of its own."""

NEARLY_ALL = 0.95

SAME_OUTAGE_S = 60.0
"""Clients give up their sessions with a frozen chat within this time. The page about its unanswered sends covers that."""


def is_far_more(share: float, paged_share: float) -> bool:
    return share >= max(FAR_MORE_FACTOR * paged_share, paged_share + FAR_MORE_SHARE)


class Escalation:
    """The harm for which one incident has paged. `paged_at` is when it did so last."""

    def __init__(self, incident: Incident, paged_at: float) -> None:
        self.severity = incident.severity
        self._paged_at = paged_at
        self._share = incident.worst.share if incident.worst.total else None
        self._far_more_since = inf
        self._down = {shard for episode in incident.episodes for shard in episode.down_shards}
        self._down |= set(incident.down_shards)

    def is_total(self, incident: Incident) -> bool:
        """Return True if nothing works, and a page has stated that."""
        is_down = set(incident.shards) <= self._down & set(incident.down_shards)
        return is_down or min(incident.current.share, self._share or 0.0) >= NEARLY_ALL

    def graver(self, severity: int, after_onset_s: float, now: float) -> bool:
        """Note a failure with a higher `severity` than so far, which began so long after the onset. Return True if it pages."""
        self.severity = severity
        return after_onset_s >= LATER_S and self._page(now)

    def down(self, incident: Incident, delivered_at: Mapping[str, float], now: float) -> bool:
        """Return True if a shard has gone down since the last page. `delivered_at` is when each shard last delivered a message."""
        shards = set(incident.down_shards) - self._down
        if not shards:
            return False
        self._down |= shards
        has_worked = any(delivered_at.get(shard, -inf) > self._paged_at for shard in shards)
        is_news = has_worked or not self.severity or now > self._paged_at + SAME_OUTAGE_S
        self.severity = max(self.severity, 1)
        return is_news and self._page(now)

    def far_more(self, incident: Incident, delivered_at: Mapping[str, float], now: float) -> bool:
        """Return True if far more deliveries fail than at the last page, or nearly all."""
        if incident.down_shards:
            self._share = 1.0
        if not incident.current.total:
            return False
        share = incident.current.share
        if self._share is None:
            # A page can come before its share is known. If none follows soon, no delivery was failing.
            self._share = share if now <= self._paged_at + LATER_S else 0.0
        self._far_more_since = min(self._far_more_since, now) if is_far_more(share, self._share) else inf
        has_worked = max(delivered_at.values(), default=-inf) > self._paged_at
        is_total = share >= NEARLY_ALL > self._share
        has_lasted = now >= self._far_more_since + FAR_MORE_S
        return has_worked and (is_total or has_lasted) and self._page(now, share)

    def _page(self, now: float, share: float | None = None) -> bool:
        self._paged_at, self._share, self._far_more_since = now, share, inf
        return True
