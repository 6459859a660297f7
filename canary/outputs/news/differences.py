"""Decides what is news: compares the present claim with the one that was last sent to the same reader.

A *claim* is what a message states about an incident (`claim.py`). Each row of `DIFFERENCES` is one way in
which two claims can differ, with the `News` that this is. `due.py` decides when each kind of news is sent.

The claim is not compared with the state just before. So a slow growth is reported too, and a change that is
reverted before a message is due is never sent. Each difference shows in the message: another kind, place or
advice, or a larger share. Other words, a smaller share and another thing to look at are no news.
"""

from collections.abc import Callable, Set
from enum import Enum
from math import hypot
from typing import NamedTuple

from canary.events import ASPECTS, Activity, Aspect, Episode, Form, Phase, ResultRow, RowAlarm
from canary.judge.incident.escalation import FAR_MORE_FACTOR, FAR_MORE_SHARE
from canary.judge.share.leading import GROWN_FACTOR, TESTS_MIN
from canary.judge.share.sums import summed
from canary.outputs.briefing.advice import Remedy
from canary.outputs.briefing.place_words import place_text
from canary.outputs.news.claim import Claim

GROWN_SHARE = 0.1
"""A share of failures has grown much if it has grown by `GROWN_FACTOR`, and by at least this share of all."""

UNRECOVERED = frozenset({Phase.FAILING, Phase.PAUSED})


class News(Enum):
    """How a difference matters. The rules of `message_due` refer to these."""

    PAGES = "worth a page"
    """It is sent immediately, as a further page."""
    URGENT = "urgent"
    """It goes before the messages that wait for an address."""
    GRAVE = "grave"
    """It is sent within seconds."""
    WORSE = "worse"
    """It is sent after the pause between messages. It ends an acknowledgement, and is logged."""
    MAY_PAGE = "perhaps worth a page"
    """No update is sent until the judge has had the time to decide that."""
    ELSEWHERE = "elsewhere"
    """It is sent if it lasts, because the last message has the wrong place or lacks a kind of failure."""
    CHANGED = "changed"
    """It is sent if it lasts, but not after a relapse."""
    OTHER_FAILURE = "another failure"
    """It ends an acknowledgement."""


class Difference(NamedTuple):
    text: str
    news: Set[News]
    applies: Callable[[Claim, Claim], bool]
    """Takes the claim that was sent, and the present one."""
    phases: Set[Phase] = UNRECOVERED
    """The difference counts only if the present claim is in one of these phases."""


DIFFERENCES = (
    Difference(
        "a function that pages has joined a ticket",
        {News.PAGES, News.URGENT, News.WORSE},
        lambda sent, claim: sent.incident.is_ticket and not claim.incident.is_ticket,
    ),
    Difference(
        "users suffer far more",
        {News.PAGES, News.URGENT, News.WORSE},
        lambda sent, claim: (
            claim.incident.escalations > sent.incident.escalations and not claim.incident.is_ticket
        ),
    ),
    Difference(
        "the chat is now down, and test clients were connected before",
        {News.GRAVE, News.URGENT},
        lambda sent, claim: claim.is_down and not sent.has_no_session,
    ),
    Difference(
        "the kind is much graver",
        {News.GRAVE, News.WORSE},
        lambda sent, claim: claim.incident.severity > sent.incident.severity,
    ),
    Difference(
        "a further shard fails",
        {News.GRAVE, News.WORSE},
        lambda sent, claim: not set(claim.incident.shards) <= set(sent.incident.shards),
    ),
    Difference(
        "a further function fails",
        {News.WORSE},
        lambda sent, claim: not set(claim.incident.functions) <= set(sent.incident.functions),
    ),
    Difference(
        "more nodes are down",
        {News.WORSE},
        lambda sent, claim: len(claim.place.down) > len(sent.place.down) and not sent.has_no_session,
    ),
    Difference(
        f"the share has grown {GROWN_FACTOR} times, by {100 * GROWN_SHARE:.0f} points, and beyond chance",
        {News.WORSE},
        lambda sent, claim: _has_grown(sent, claim),
        {Phase.FAILING},
    ),
    Difference(
        "the share of sends or deliveries has grown about as much as a further page needs",
        {News.MAY_PAGE},
        lambda sent, claim: any(_is_far_larger(row, sent) for row in claim.rows or (claim.counted,)),
        {Phase.FAILING},
    ),
    Difference(
        "a further activity fails: connect, send, receive or history",
        {News.CHANGED, News.ELSEWHERE},
        lambda sent, claim: not claim.alarmed_activities <= sent.shown_activities,
        {Phase.FAILING},
    ),
    Difference(
        "the kind in the last headline has ended, and another one goes on",
        {News.CHANGED},
        lambda sent, claim: _has_headline_ended(sent, claim),
        {Phase.FAILING},
    ),
    Difference(
        "the place differs, and no rollback waits for its test",
        {News.CHANGED},
        lambda sent, claim: _has_moved(sent, claim),
        {Phase.FAILING},
    ),
    Difference(
        "it is certain to be at a place that the last message has not named",
        {News.ELSEWHERE},
        lambda sent, claim: (
            claim.place.is_certain and not claim.places <= sent.places and _has_moved(sent, claim)
        ),
        {Phase.FAILING},
    ),
    Difference(
        "there is other advice to change production, or the advised rollback no longer has a suspect",
        {News.CHANGED},
        lambda sent, claim: _has_other_advice(sent, claim),
        {Phase.FAILING},
    ),
    Difference(
        "the age at which connections break is now known",
        {News.CHANGED},
        lambda sent, claim: bool(claim.incident.session_age_s) and not sent.incident.session_age_s,
        {Phase.FAILING},
    ),
    Difference(
        "the last message was sent during a pause, and so had no next step",
        {News.CHANGED},
        lambda sent, claim: sent.phase is Phase.PAUSED and sent.advice is None,
        {Phase.FAILING},
    ),
    Difference(
        "a shard or a named account works again, while others go on failing",
        {News.CHANGED},
        lambda sent, claim: _has_partly_recovered(sent, claim),
        {Phase.FAILING},
    ),
    Difference(
        "something pages at another place, for other accounts or in another way",
        {News.OTHER_FAILURE},
        lambda sent, claim: _has_other_failure(sent, claim),
    ),
)


def news_between(sent: Claim, claim: Claim) -> dict[News, str]:
    """Return how `claim` matters to a reader of `sent`, each with the text of the first such difference."""
    reasons: dict[News, str] = {}
    for difference in DIFFERENCES:
        if claim.phase in difference.phases and difference.applies(sent, claim):
            for news in difference.news:
                reasons.setdefault(news, difference.text)
    return reasons


def _has_grown(sent: Claim, claim: Claim) -> bool:
    """Return True if the share in the headline has grown, or that of another row that has an alarm."""
    if claim.suspects.await_test:  # the suspect was just rolled back, and tests have yet to show the effect
        return False
    alarmed = [row for row in claim.rows if row.hurts and row.alarm is RowAlarm.OWN]
    # A row of lookups counts the missing messages since the onset. Its share grows as the searches end.
    live = (row for row in (claim.counted, *alarmed) if not (row.kind and ASPECTS[row.kind] is Aspect.LOOK))
    return any(_exceeds(row, sent) for row in live)


def _exceeds(present: ResultRow, sent: Claim) -> bool:
    """Compare the share of a row with the highest that it had up to the last message.

    The share must pass three limits. If 20 % was sent, `GROWN_FACTOR` demands 24 %, and `GROWN_SHARE` 30 %.
    Chance demands two standard errors of both samples. For 40 %, these are 44 points with 10 tests each, so
    that is no news. With 100 tests each, they are 14 points, and it is. An exact share needs no margin.
    """
    before = _worst_row(sent, present.activity)
    if before is None or present.tests < TESTS_MIN:
        return False
    errors = present.standard_error(present.share), before.standard_error(present.share)
    by_chance = 0.0 if present.is_exact else 2 * hypot(*errors)
    return present.share >= max(GROWN_FACTOR * before.share, before.share + max(GROWN_SHARE, by_chance))


def _is_far_larger(present: ResultRow, sent: Claim) -> bool:
    """Half the judge's factor is enough, because it may compare with a smaller share than `sent` has."""
    if present.activity not in (Activity.SEND, Activity.RECEIVE):
        return False
    before = _worst_row(sent, present.activity)
    share = before.share if before else 0.0
    return present.hurts and present.share >= max(FAR_MORE_FACTOR / 2 * share, share + FAR_MORE_SHARE)


def _worst_row(claim: Claim, activity: Activity) -> ResultRow | None:
    """Return the row of this activity that has had the highest share. None if none has hurt.

    A failure that comes and goes has not grown when it returns to a share that it has had before.
    """
    earlier = summed(results.worst for results in claim.incident.measured) if claim.leading else ()
    rows = (row for row in (claim.counted, *claim.rows, *earlier) if row.activity is activity)
    return max((row for row in rows if row.hurts and row.tests), key=lambda row: row.share, default=None)


def _has_headline_ended(sent: Claim, claim: Claim) -> bool:
    """Return True if all episodes of the kind in the last headline have ended.

    A symptom that has only got another name, as when missing messages arrive late, leaves no such episode.
    """
    episodes = [episode for episode in claim.incident.episodes if episode.kind is sent.incident.kind]
    return bool(episodes) and not any(episode.is_present for episode in episodes)


def _has_moved(sent: Claim, claim: Claim) -> bool:
    """Return True if the claims name different places."""
    # While a rollback waits for its test, the place changes because of the repair.
    if sent.phase not in UNRECOVERED or claim.suspects.await_test:
        return False
    if place_text(sent.place, is_over=False) == place_text(claim.place, is_over=False):
        return False
    if sent.suspects.rollout and claim.suspects.rollout:
        # The place of a rollout changes with each node. Only a spread to further nodes is news.
        return bool(sent.places) and sent.places < claim.places
    return _place_key(claim) != _place_key(sent)


def _place_key(claim: Claim) -> object:
    """Return a value that is equal for two claims which name the same place, in whichever words."""
    if claim.is_down or claim.incident.network_cause:  # the nodes then make no difference
        return claim.is_down, bool(claim.incident.network_cause)
    pattern = claim.place.pattern
    if pattern is None or pattern.form is Form.NEW_REFUSED:  # no message names that one as a place
        return claim.places
    return pattern.form, pattern.groups, pattern.confining_nodes


def _has_other_advice(sent: Claim, claim: Claim) -> bool:
    suspects = claim.suspects
    if sent.advice is None or suspects.await_test:
        return False
    if claim.advice and claim.advice.action.changes_production:
        return claim.advice != sent.advice
    has_advised_rollback = sent.advice.action in (Remedy.ROLL_BACK, Remedy.UNDO_ROLLOUT)
    return has_advised_rollback and not (suspects.running or suspects.rollout)


def _has_partly_recovered(sent: Claim, claim: Claim) -> bool:
    recovered_shards = set(sent.incident.shards) - set(claim.incident.shards)
    if recovered_shards:
        return True
    recovered_accounts = sent.accounts - claim.accounts
    return bool(claim.accounts and recovered_accounts)  # some work again, and others still fail


def _has_other_failure(sent: Claim, claim: Claim) -> bool:
    """Return True if a function pages for a failure that `sent` has not described."""
    for part in claim.by_function:
        is_paging = part.phase in UNRECOVERED and not part.incident.is_ticket
        if is_paging and not any(_is_same_failure(sent_part, part) for sent_part in sent.by_function):
            return True
    return False


def _is_same_failure(sent: Claim, claim: Claim) -> bool:
    """Return True if `sent` has described the failure of `claim`. Each is about a single function."""
    before, present = sent.incident, claim.incident
    if not set(present.shards) <= set(before.shards):
        return False
    if sent.is_down:  # a chat that is down includes every other failure
        return True
    # A rollout or a bad build that reaches a further node is the same failure.
    if sent.suspects.rollout and claim.suspects.rollout:
        return True
    builds = set(present.scope.builds)
    if builds and builds <= set(before.scope.builds) and before.deploys:
        return True
    if any(_is_new_elsewhere(episode, sent) for episode in present.episodes if episode.is_present):
        return False
    if sent.accounts and claim.accounts and claim.accounts.isdisjoint(sent.accounts):
        return False
    # If both have places, these decide, whatever fails there. Otherwise the function and the kind do.
    if sent.places and claim.places:
        return claim.places <= sent.places
    return present.function == before.function and present.kind in sent.shown_kinds


def _is_new_elsewhere(episode: Episode, sent: Claim) -> bool:
    """Return True if a further kind of failure has begun since `sent`, and not only at its places.

    While one node is down, all others may become slow. The incident's scope still names only that node.
    """
    # `counted_wall` is the time up to which the sent record had counted the tests.
    is_new = episode.kind not in sent.incident.kinds and episode.begin_wall > sent.incident.counted_wall
    if not is_new:
        return False
    for place in episode.places:  # each is a list of conditions, such as ("sender.node", "us-2")
        names = {value for _, value in place}
        if names.isdisjoint(sent.places):
            return True
    is_everywhere = not episode.places
    return is_everywhere
