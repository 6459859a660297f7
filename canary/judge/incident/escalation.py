"""Measures whether users suffer far more than at the last page. A relapse alone is no escalation.

That is an *escalation*: the present `Harm` exceeds, by a row of `ESCALATIONS`, the harm that the last page
*covers*. A page covers what it has stated, and what turns out soon after to have been failing already.

For example, an incident pages while 5 % of the deliveries fail. A rise to 20 % is no escalation. A rise to
50 % that lasts is one, and that share is covered from then on.

The decision needs the single trials, which only the judge has. So the judge counts escalations in
`Incident.escalations`, and `canary.outputs.news` decides from that count whether to page again.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.events import FailureRecord, Kind, Rate, Rule, severity_of
from canary.judge.record.rates import NEARLY_ALL

FIRST_PAGE_S = 30.0
"""Harm that begins within this time after the onset belongs to the first page. Lookups take that long to show
a loss of data."""

FAR_MORE_FACTOR, FAR_MORE_SHARE = 5.0, 0.3
"""Far more deliveries fail if their share has grown by this factor, and by at least this share of all. After
a page at 5 %, that is from 35 % on. After one at 10 %, it is from 50 % on."""

FAR_MORE_S = 20.0
"""They must fail for this long. A failure with another cause becomes an incident in this time, with a page of
its own."""

TOTAL_MIN = 9
"""If fewer deliveries than this are measured, they show a total failure only after `FAR_MORE_S`."""

SAME_OUTAGE_S = 60.0
"""A frozen chat first pages for its unanswered sends, and its clients lose their sessions within this time.
That outage is the same failure, so it does not page again."""


def is_total(rule: Rule) -> bool:
    """Return True if nearly all trials of a whole shard fail."""
    if not rule.conjunctions:
        return False
    is_whole_shard = all(attribute == "shard" for attribute, _ in rule.conjunctions[0])
    return is_whole_shard and rule.inside.share >= NEARLY_ALL


class Harm(Struct, frozen=True):
    """What users suffer. What was not measured keeps its default."""

    severity: int = 0
    """0 if users are only hindered, 1 if something does not work, 2 if data is lost or leaked."""
    down_shards: frozenset[str] = frozenset()
    """The shards to which no client can connect."""
    share: float = 0.0
    """The share of the deliveries or accounts that keep failing, from 0 to 1."""
    is_total: bool = False
    """True if nearly all deliveries fail, however briefly."""


ESCALATIONS: dict[str, Callable[[Harm, Harm], bool]] = {
    "no client can connect to a further shard": lambda paged, harm: not harm.down_shards <= paged.down_shards,
    "something stops working that was only slow, repeated or out of order; or data is lost or leaked": (
        lambda paged, harm: harm.severity > paged.severity
    ),
    "nearly all deliveries fail": lambda paged, harm: harm.is_total and not paged.is_total,
    f"{FAR_MORE_FACTOR:g} times as many accounts or deliveries fail, and {FAR_MORE_SHARE:.0%} of all more": (
        lambda paged, harm: harm.share >= max(FAR_MORE_FACTOR * paged.share, paged.share + FAR_MORE_SHARE)
    ),
}
"""Each reason to page again, with its test. `paged` is what the last page covers, and `harm` the present."""


def is_escalation(paged: Harm, harm: Harm) -> bool:
    """Return True if `harm` far exceeds that of the last page."""
    return any(applies(paged, harm) for applies in ESCALATIONS.values())


class _Sample(NamedTuple):
    at: float
    share: float


class _RecentShares:
    """The shares of failed deliveries, as far back as `FAR_MORE_S` needs."""

    def __init__(self) -> None:
        self._samples = deque[_Sample]()

    def add(self, share: float, now: float) -> None:
        samples = self._samples
        samples.append(_Sample(now, share))
        while len(samples) > 1 and now >= samples[1].at + FAR_MORE_S:
            samples.popleft()

    def lasting(self, now: float) -> float:
        """Return the lowest share of the last `FAR_MORE_S`, or 0 until so much time is recorded."""
        if now < self._samples[0].at + FAR_MORE_S:
            return 0.0
        return min(sample.share for sample in self._samples)


class _CoveringPage:
    """The last page, and the shares that have failed since. An escalation replaces it."""

    def __init__(self, at: float, covered: Harm) -> None:
        self.at = at
        self.covered = covered
        self.covers_share = False
        """True once `cover_share` was called. A page can come before its share is known."""
        self.is_carried = False
        """True if an earlier run has measured its share."""
        self.shares_since = _RecentShares()

    def cover_share(self, share: float) -> None:
        self.covered = replace(self.covered, share=share, is_total=share >= NEARLY_ALL)
        self.covers_share = True

    def cover_down(self, shards: frozenset[str]) -> None:
        self.covered = replace(self.covered, down_shards=shards)

    def cover_severity(self, severity: int) -> None:
        self.covered = replace(self.covered, severity=max(self.covered.severity, severity))


class HarmMeter:
    """Measures the harm of one failure, and how much of it the last page covers.

    At each evaluation, call `note_down`, `note_kind` and `note_share`, and then `take_escalation`. Each of
    the three adds to the present harm. It also adds to the covered harm if its finding belongs to the page.

    Args:
        failure: the record at the opening, or that of an earlier run. The last page covers its harm.
        paged_at: when it has paged last.
        delivered_at: when each shard last delivered a message. The caller keeps it up to date.
    """

    def __init__(self, failure: FailureRecord, paged_at: float, delivered_at: Mapping[str, float]) -> None:
        self._delivered_at = delivered_at
        down = frozenset(failure.down_shards).union(*(episode.down_shards for episode in failure.episodes))
        self._present = Harm(failure.severity, down)
        """The harm that this evaluation has found. Its severity and its shards only grow."""
        self._share: float | None = None
        """The share that fails at this evaluation, if it is known."""
        self._page = _CoveringPage(paged_at, self._present)
        if failure.worst.total > 0:  # an earlier run has measured it
            self._page.is_carried = True
            self._page.cover_share(failure.worst.share)

    def is_total(self, failure: FailureRecord) -> bool:
        """Return True if nothing works, and a page has stated that."""
        paged_as_down = self._page.covered.down_shards.intersection(failure.down_shards)
        if paged_as_down.issuperset(failure.shards):
            return True
        return self._page.covered.is_total and failure.current.share >= NEARLY_ALL

    def note_down(self, shards: Sequence[str], now: float) -> None:
        """Note the shards to which no client can connect."""
        further = set(shards) - self._present.down_shards
        if not further:
            return
        down = self._present.down_shards | further
        severity = self._present.severity
        self._present = Harm(max(severity, severity_of(Kind.DETACHED)), down)
        # With the severity 0, the page was only about a chat that hinders its users. It covers no outage.
        has_just_paged = severity > 0 and now <= self._page.at + SAME_OUTAGE_S
        if has_just_paged and not self._has_delivered(further):  # see `SAME_OUTAGE_S`
            self._page.cover_down(down)

    def note_kind(self, kind: Kind, after_onset_s: float) -> None:
        """Note a present kind of failure, which began so long after the onset."""
        self._present = replace(self._present, severity=max(self._present.severity, severity_of(kind)))
        if after_onset_s < FIRST_PAGE_S:
            self._page.cover_severity(severity_of(kind))

    def note_share(self, failure: FailureRecord, is_own: bool, now: float) -> None:
        """Note the share of deliveries that fails now, `failure.current`.

        If `is_own` is False, it counts the failures of other incidents too, and so cannot escalate this one.
        """
        if failure.down_shards:  # `note_down` decides whether that escalates
            self._share = 1.0
            self._page.cover_share(1.0)
            return
        if not failure.current.total:  # the share is not known
            return
        share = self._share = failure.current.share
        if not self._page.covers_share:
            # The first share after a page belongs to it. If it comes late, no delivery failed at the page.
            follows_page = now <= self._page.at + FIRST_PAGE_S
            self._page.cover_share(share if follows_page else 0.0)
        if is_own:
            self._note_own_share(failure.current, now)

    def _note_own_share(self, current: Rate, now: float) -> None:
        """Count the share as present harm, unless the failure was total at the last page already."""
        share = current.share
        self._page.shares_since.add(share, now)
        all_shards = self._delivered_at.keys()
        if not self._page.is_carried and not self._has_delivered(all_shards):
            # Nothing has arrived since the last page, so the failure was total then already. The share grows
            # only because its measurement lags.
            self._page.cover_share(max(share, self._page.covered.share))
            return
        lasting_share = self._page.shares_since.lasting(now)
        # A few deliveries may all fail by chance, for example if they are all large; see `TOTAL_MIN`.
        trusted_share = share if current.total >= TOTAL_MIN else lasting_share
        self._present = replace(self._present, share=lasting_share, is_total=trusted_share >= NEARLY_ALL)

    def take_escalation(self, now: float) -> bool:
        """End the evaluation. If it returns True, the present harm counts as paged from now on."""
        has_escalated = is_escalation(self._page.covered, self._present)
        self._present = Harm(self._present.severity, self._present.down_shards)  # the share is measured anew
        if has_escalated:
            self._page = _CoveringPage(now, self._present)
            if self._share is not None:
                self._page.cover_share(self._share)
        self._share = None
        return has_escalated

    def _has_delivered(self, shards: Iterable[str]) -> bool:
        """Return True if one of these shards has delivered a message since the last page."""
        return any(self._delivered_at.get(shard, -inf) > self._page.at for shard in shards)
