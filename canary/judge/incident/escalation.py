"""Measures whether users suffer far more than at the last page. A relapse alone is no escalation.

That is an *escalation*: the present `Harm` exceeds, by a row of `ESCALATIONS`, the harm that the last page
*covers*. A page covers what it has stated, and what turns out soon after to have been failing already.

For example, an incident pages while 5 % of the deliveries fail. A rise to 20 % is no escalation. A rise to
50 % that lasts is one, and that share is covered from then on.

The decision needs the single trials, which only the judge has. So the judge counts escalations in
`Incident.escalations`, and `canary.outputs.news` decides from that count whether to page again.
"""

from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.events import FailureRecord, Kind, Rate, Rule, severity_of
from canary.judge.record.outline import Outline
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


class Escalation(Struct, frozen=True, gc=False):
    """The answer of `escalate`: how often the failure has paged again, and what the last page covers."""

    count: int
    paged_at: float
    covered: Harm
    suffered: Harm
    """The gravest kind, and all shards that were down, so far."""
    covers_share: bool = False
    """False until a share is known. A page can come before that."""
    is_carried: bool = False
    """True if an earlier run has measured the covered share."""
    shares: tuple[_Sample, ...] = ()
    """The shares since the last page, as far back as `FAR_MORE_S` needs."""

    @staticmethod
    def at_first_page(failure: FailureRecord, wall_offset_s: float) -> Escalation:
        """Return the state of a new failure, or of one of an earlier run. The last page covers its harm."""
        down = frozenset(failure.down_shards).union(*(episode.down_shards for episode in failure.episodes))
        harm = Harm(failure.severity, down)
        state = Escalation(failure.escalations, failure.opened_wall - wall_offset_s, harm, harm)
        # The share of the first seconds lags. After a restart in that time, this run measures that of the
        # page.
        is_young = failure.counted_wall < failure.opened_wall + FIRST_PAGE_S and not failure.spans_runs
        if is_young and failure.counted_wall:
            return replace(state, paged_at=inf)
        return (
            replace(_covering(state, failure.worst.share), is_carried=True) if failure.worst.total else state
        )

    def has_paged_as_total(self, outline: Outline, current: Rate) -> bool:
        """Return True if nothing works, and a page has stated that."""
        if self.covered.down_shards.intersection(outline.down_shards).issuperset(outline.shards):
            return True
        return self.covered.is_total and current.share >= NEARLY_ALL


class Suffering(NamedTuple):
    """What one pass has found about the harm of a failure that goes on."""

    down_shards: frozenset[str]
    """The shards to which no client can connect."""
    is_down_steadily: bool
    """False in the first seconds of that. The last moments of a failure often look graver."""
    kinds: Mapping[Kind, float]
    """The present kinds of failure that count, and how long after the onset each began."""
    current: Rate
    """The share of the deliveries that fail now."""
    is_own_share: bool
    """False if `current` counts the failures of other incidents too, and so cannot escalate this one."""
    delivered_at: Mapping[str, float]
    """When each shard last delivered a message."""
    is_by_same_network: bool = False
    """True if a bad network explains it, as before. Chance then decides whether a lost packet delays a
    message or ends a session."""


def escalate(found: Suffering, before: Escalation, now: float) -> Escalation:
    """Return the state after one more pass. After an escalation, the present harm counts as paged."""
    state = replace(before, paged_at=min(before.paged_at, now))
    state = _with_kinds(found, _with_outage(found, state, now))
    state, harm = _with_share(found, state, now)
    if not is_escalation(state.covered, harm):
        return state
    paged = Escalation(state.count + (not found.is_by_same_network), now, state.suffered, state.suffered)
    if found.down_shards:
        return _covering(paged, 1.0)
    return _covering(paged, found.current.share) if found.current.total else paged


def _covering(state: Escalation, share: float) -> Escalation:
    covered = replace(state.covered, share=share, is_total=share >= NEARLY_ALL)
    return replace(state, covered=covered, covers_share=True)


def _has_delivered(found: Suffering, shards: Iterable[str], since_at: float) -> bool:
    return any(found.delivered_at.get(shard, -inf) > since_at for shard in shards)


def _with_outage(found: Suffering, state: Escalation, now: float) -> Escalation:
    further = found.down_shards - state.suffered.down_shards
    if not further or not found.is_down_steadily:
        return state
    down, severity = state.suffered.down_shards | further, state.suffered.severity
    covered = state.covered
    # With the severity 0, the page was only about a chat that hinders its users. It covers no outage.
    has_just_paged = severity > 0 and now <= state.paged_at + SAME_OUTAGE_S
    if has_just_paged and not _has_delivered(found, further, state.paged_at):  # see `SAME_OUTAGE_S`
        covered = replace(covered, down_shards=down)
    return replace(state, covered=covered, suffered=Harm(max(severity, severity_of(Kind.DETACHED)), down))


def _with_kinds(found: Suffering, state: Escalation) -> Escalation:
    first_kinds = [kind for kind, after_onset_s in found.kinds.items() if after_onset_s < FIRST_PAGE_S]
    covered = replace(state.covered, severity=max([state.covered.severity, *map(severity_of, first_kinds)]))
    suffered = replace(
        state.suffered, severity=max([state.suffered.severity, *map(severity_of, found.kinds)])
    )
    return replace(state, covered=covered, suffered=suffered)


def _with_share(found: Suffering, state: Escalation, now: float) -> tuple[Escalation, Harm]:
    """Return the state with the present share, and the present harm."""
    if found.down_shards:  # `_with_outage` decides whether that escalates
        return _covering(state, 1.0), state.suffered
    if not found.current.total:  # the share is not known
        return state, state.suffered
    share = found.current.share
    if not state.covers_share:
        # The first share after a page belongs to it. If it comes late, no delivery failed at the page.
        state = _covering(state, share if now <= state.paged_at + FIRST_PAGE_S else 0.0)
    if not found.is_own_share:
        return state, state.suffered

    shares = (*state.shares, _Sample(now, share))
    while len(shares) > 1 and now >= shares[1].at + FAR_MORE_S:
        shares = shares[1:]
    state = replace(state, shares=shares)
    if not state.is_carried and not _has_delivered(found, found.delivered_at, state.paged_at):
        # Nothing has arrived since the last page, so the failure was total then already. The share grows only
        # because its measurement lags.
        return _covering(state, max(share, state.covered.share)), state.suffered

    lasting_share = min(sample.share for sample in shares) if now >= shares[0].at + FAR_MORE_S else 0.0
    # A few deliveries may all fail by chance, for example if they are all large; see `TOTAL_MIN`.
    trusted_share = share if found.current.total >= TOTAL_MIN else lasting_share
    return state, replace(state.suffered, share=lasting_share, is_total=trusted_share >= NEARLY_ALL)
