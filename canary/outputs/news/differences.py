"""Compares a claim with the one that was last sent to its reader.

It is not compared with the state just before. So a slow growth is reported too, and a change that is reverted
before its time is never sent.
"""

from collections.abc import Callable, Set
from enum import Enum
from typing import NamedTuple

from canary.events import Episode, Form, Kind, Pattern, Phase
from canary.outputs.briefing.updates import SHARE_STEP
from canary.outputs.news.claim import Claim

GROWN_FACTOR, GROWN_SHARE = 1.2, 0.1
"""A share of failures has grown much if it has grown by this factor, and by at least this share of all."""

OTHER_SHARE = 0.25
"""A message is out of date if the share that fails now differs from its share by this much."""

UNRECOVERED = frozenset({Phase.FAILING, Phase.PAUSED})


class News(Enum):
    """How a difference matters. The rules of `message_due` refer to these."""

    PAGES = "worth a page"
    URGENT = "urgent"
    """It goes before the messages that wait for an address."""
    GRAVE = "grave"
    WORSE = "worse"
    """It ends an acknowledgement, and gets a line in the log."""
    NEW = "new"
    CHANGED = "changed"
    OTHER_FAILURE = "another failure"
    """It ends an acknowledgement."""


class Difference(NamedTuple):
    text: str
    news: Set[News]
    applies: Callable[[Claim, Claim], bool]
    """Takes the claim that was sent, and the present one."""
    phases: Set[Phase] = UNRECOVERED
    """Those of the present claim in which it counts."""


def _has_other_lead(sent: Claim, now: Claim) -> bool:
    return bool(sent.what.leading and now.what.leading) and now.what.leading != sent.what.leading


DIFFERENCES = (
    Difference(
        "a function that pages has joined a ticket",
        {News.PAGES, News.URGENT, News.WORSE},
        lambda sent, now: sent.what.is_ticket and not now.what.is_ticket,
    ),
    Difference(
        "users suffer far more",
        {News.PAGES, News.URGENT, News.WORSE},
        lambda sent, now: now.how_much.escalations > sent.how_much.escalations and not now.what.is_ticket,
    ),
    Difference(
        "the chat is now down, and test clients were connected before",
        {News.GRAVE, News.URGENT},
        lambda sent, now: now.how_much.is_down and not sent.how_much.has_no_session,
    ),
    Difference(
        "new connections turn out to fail too",
        {News.GRAVE},
        lambda sent, now: (
            now.where.pattern == Pattern(Form.NEW_REFUSED) != sent.where.pattern
            and now.what.kinds == sent.what.kinds
            and sent.what.in_rows.isdisjoint({Kind.UNCONNECTABLE, Kind.DETACHED})
        ),
        {Phase.FAILING},
    ),
    Difference(
        "the kind is much graver",
        {News.GRAVE, News.WORSE},
        lambda sent, now: now.what.severity > sent.what.severity,
    ),
    Difference(
        "a further shard fails",
        {News.WORSE},
        lambda sent, now: not now.where.shards <= sent.where.shards,
    ),
    Difference(
        "a further function fails",
        {News.WORSE},
        lambda sent, now: not _functions(now) <= _functions(sent),
    ),
    Difference(
        "more nodes are down",
        {News.WORSE},
        lambda sent, now: now.how_much.outages > sent.how_much.outages,
    ),
    Difference(
        f"the worst share has grown {GROWN_FACTOR} times, and by {100 * GROWN_SHARE:.0f} points; "
        "the rows show it too",
        {News.WORSE},
        lambda sent, now: (
            _has_grown(sent.how_much.worst_share, now.how_much.worst_share) and not _reads_no_worse(sent, now)
        ),
    ),
    Difference(
        "a new kind leads",
        {News.NEW},
        lambda sent, now: now.what.kind not in sent.what.kinds | sent.what.in_rows,
        {Phase.FAILING},
    ),
    Difference(
        "the kinds that had raised the alarm have ended, and another row goes on failing",
        {News.NEW},
        lambda sent, now: (
            sent.what.kinds.isdisjoint(now.what.kinds | now.what.in_rows) and _has_other_lead(sent, now)
        ),
        {Phase.FAILING},
    ),
    Difference(
        "another row leads",
        {News.CHANGED},
        _has_other_lead,
        {Phase.FAILING},
    ),
    Difference(
        f"the share differs by {100 * OTHER_SHARE:.0f} points",
        {News.CHANGED},
        lambda sent, now: _is_far_from(sent.how_much.share, now.how_much.share),
        {Phase.FAILING},
    ),
    Difference(
        "the shards or the further kinds differ",
        {News.CHANGED},
        lambda sent, now: (
            now.where.shards != sent.where.shards
            or (now.what.also != sent.what.also and not _show_same_kinds(sent, now))
        ),
        {Phase.FAILING},
    ),
    Difference(
        "the kind, the place or the next step differs, and no rollback waits for its test",
        {News.CHANGED},
        lambda sent, now: (
            sent.phase in UNRECOVERED
            and not now.evidence.has_untested_rollback
            and (_advice(now) != _advice(sent) or _has_other_kind(sent, now))
        ),
        {Phase.FAILING},
    ),
    Difference(
        "a named account works again, while others go on failing",
        {News.CHANGED},
        lambda sent, now: bool(now.where.accounts) and not sent.where.accounts <= now.where.accounts,
        {Phase.FAILING},
    ),
    Difference(
        "the failing node or session can no longer be tested",
        {News.CHANGED},
        lambda sent, now: now.evidence.is_unobserved and not sent.evidence.is_unobserved,
        {Phase.PAUSED},
    ),
    Difference(
        "something pages at another place, for other accounts or in another way",
        {News.OTHER_FAILURE},
        lambda sent, now: any(
            not any(_covers(known, part) for known in sent.by_function)
            for part in now.by_function
            if part.phase in UNRECOVERED and not part.what.is_ticket
        ),
    ),
)


def news_between(sent: Claim, claim: Claim) -> dict[News, str]:
    """Return how `claim` matters to a reader of `sent`, each with the text of the first such difference."""
    found = [one for one in DIFFERENCES if claim.phase in one.phases and one.applies(sent, claim)]
    return {news: one.text for one in reversed(found) for news in one.news}


def _functions(claim: Claim) -> set[str]:
    return {part.what.function for part in claim.by_function}


def _advice(claim: Claim) -> tuple[object, ...]:
    pattern = claim.where.pattern
    if pattern == Pattern(Form.NEW_REFUSED):  # only the row for connect shows it
        pattern = None
    return pattern or claim.where.nodes or claim.where.shown_nodes, claim.how_much.is_down, claim.advice


def _has_other_kind(sent: Claim, now: Claim) -> bool:
    before, after = ({part.what.kind for part in claim.by_function} for claim in (sent, now))
    return before != after and not _show_same_kinds(sent, now)


def _show_same_kinds(sent: Claim, now: Claim) -> bool:
    """Return True if the alarms differ only in kinds that the rows of both show."""
    in_both = sent.what.in_rows & now.what.in_rows
    return bool(in_both) and sent.what.kinds ^ now.what.kinds <= in_both


def _has_grown(sent: float | None, share: float | None) -> bool:
    return sent is not None and share is not None and share >= max(GROWN_FACTOR * sent, sent + GROWN_SHARE)


def _reads_no_worse(sent: Claim, now: Claim) -> bool:
    """Return True if the same rows fail, and the leading share has not grown.

    The worst share of a steady failure grows by chance.
    """
    before, share = sent.how_much.shown_share, now.how_much.shown_share
    if now.what.leading is None or before is None or share is None:
        return False
    has_same_rows = (sent.what.leading, sent.what.in_rows) == (now.what.leading, now.what.in_rows)
    return has_same_rows and share < before + SHARE_STEP


def _is_far_from(sent: float | None, share: float | None) -> bool:
    # At a share of zero, the recovery will be the news.
    return sent is not None and share is not None and share > 0 and abs(share - sent) >= OTHER_SHARE


def _covers(sent: Claim, part: Claim) -> bool:
    """Return True if two claims about single functions describe the same failure."""
    known, where = sent.where, part.where
    if not where.shards <= known.shards:
        return False
    # A bad build that reaches a further node is the same failure.
    if sent.how_much.is_down or (where.builds and where.builds <= known.builds and sent.evidence.has_deploys):
        return True
    if any(_is_new_elsewhere(episode, sent) for episode in part.evidence.episodes if episode.is_present):
        return False
    if known.accounts and where.accounts and where.accounts.isdisjoint(known.accounts):
        return False
    if known.places and where.places:
        return where.places <= known.places
    return part.what.function == sent.what.function and part.what.kind in sent.what.kinds | sent.what.in_rows


def _is_new_elsewhere(episode: Episode, sent: Claim) -> bool:
    # While one node is down, all others may become slow. The scope still names only that node.
    known = sent.what.kinds | {one.kind for one in sent.evidence.episodes}
    values = [{value for _, value in place} for place in episode.places]
    is_there = bool(values) and all(one & sent.where.places for one in values)
    return episode.kind not in known and episode.begin_wall > sent.evidence.counted_wall and not is_there
