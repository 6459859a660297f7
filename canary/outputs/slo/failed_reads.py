"""Finds the times in which reads of the history failed.

The sums have no reads, and the probe `history` makes only one of the calls that read. So these times come
from the incidents, which the journal keeps as long as the sums.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise

from canary.events import Activity, Incident, Kind, Rate, RowState
from canary.functions import TEXT
from canary.journal.sums.sum import Down

HISTORY = "history"
"""The function in whose service level failed reads count."""


def failed_reads(incidents: Iterable[Incident], shard: str) -> list[Down]:
    """Return the times from the first failed read to the last, each with the share of its worst row."""
    return [
        Down(episode.begin_wall, episode.last_wall, _share(incident, shard))
        for incident in incidents
        if incident.function == TEXT and shard in incident.shards
        for episode in incident.episodes
        if episode.kind is Kind.UNREADABLE
    ]


def _share(incident: Incident, shard: str) -> float:
    rows = [row for results in incident.measured if results.shard == shard for row in results.worst]
    for row in rows:
        if row.activity is Activity.HISTORY and row.tests:
            # A read that is too slow raises the same alarm.
            failed = row.slow if row.state is RowState.SLOW else dict(row.kinds).get(Kind.UNREADABLE, 0)
            return failed / row.tests
    if incident.kind is not Kind.UNREADABLE:
        return 0.0
    # The record has no row, so the rates of its scope stand in.
    return Rate.sum_of([*(rule.inside for rule in incident.scope.rules), incident.scope.outside]).share


def beyond(reads: Sequence[Down], probes: Sequence[Down]) -> Iterator[Down]:
    """Yield the share of the failed reads above that of the failed probes, so that none counts twice."""
    if not reads:
        return
    first, last = min(part.begin_wall for part in reads), max(part.end_wall for part in reads)
    probes = [part for part in probes if part.begin_wall < last and part.end_wall > first]
    borders = sorted({wall for part in (*reads, *probes) for wall in part[:2]})
    for begin, end in pairwise(borders):
        if of_reads := _shares_at(begin, reads):
            # Those of probes add up, because each stands for one node.
            excess = max(of_reads) - sum(_shares_at(begin, probes))
            if excess > 0:
                yield Down(begin, end, excess)


def _shares_at(wall: float, parts: Iterable[Down]) -> list[float]:
    return [part.share for part in parts if part.begin_wall <= wall < part.end_wall]
