"""Decides which changes of an open failure are reported at once, such as a new scope or phase.

Other changes, such as growing counts, wait for the next periodic report. The text of a change becomes the
`reason` of the event. `canary/outputs/news/` decides whether people get a message.
"""

from msgspec.structs import replace

from canary.events import FailureRecord, Pattern, Rate, Scope
from canary.judge.incident.course.phases import phase_of
from canary.judge.incident.symptoms.naming import plain_words
from canary.judge.place.scope import spell
from canary.judge.place.suspects import scope_nodes
from canary.judge.share.leading import leading_row
from canary.judge.share.sums import summed

RECOUNTED = "counted again"
"""The reason of an update in which only the evidence has changed. It is no news for people."""

RECOUNT_S = (5.0, 60.0)
"""Shortest and longest time between two such updates. Within these, it is a tenth of the incident's age."""

SHARE_STEP = 0.1
"""A change of the share that fails now is reported at once from this size on."""


def changes_between(reported: FailureRecord, failure: FailureRecord) -> list[str]:
    """Return a text for each change, such as `phase: paused`."""
    before, after = _findings(reported), _findings(failure)
    changes = [f"{name}: {value or 'none'}" for name, value in after.items() if value != before[name]]
    if plain_words(failure.reason) != plain_words(reported.reason):
        changes.append(f"error: {failure.reason}")
    rate = _present_rate(failure)
    if rate.total and abs(rate.share - _present_rate(reported).share) >= SHARE_STEP:
        changes.append(f"{rate.share:.0%} fail now")
    return changes


def recount_s(failure: FailureRecord, wall: float, is_retested: bool) -> float:
    """Return the time until the next update with the reason `RECOUNTED`.

    `is_retested` is True while this run tests a failure of an earlier one again.
    """
    shortest_s, longest_s = RECOUNT_S
    if is_retested:  # a scheduled run ends soon, and the next one knows only what was reported
        return shortest_s
    return min(max((wall - failure.opened_wall) / 10, shortest_s), longest_s)


def is_outdated(reported: FailureRecord, failure: FailureRecord, wall: float, is_retested: bool) -> bool:
    """Return True if the counts have changed since `reported`, and it is time for another update."""
    if wall - reported.counted_wall < recount_s(failure, wall, is_retested):
        return False
    # A change of these two fields alone needs no event.
    return replace(failure, counted_wall=reported.counted_wall, measured=reported.measured) != reported


def _findings(failure: FailureRecord) -> dict[str, object]:
    """Return the values whose change is reported at once, by their names in the text."""
    return {
        "kinds": ", ".join(kind.value for kind in (failure.kind, *failure.also)),
        "scope": _scope_text(failure.scope),
        "earlier scope": failure.earlier and _scope_text(failure.earlier[-1]),
        "nodes": ", ".join(scope_nodes(failure.scope)),
        "down": ", ".join([*failure.down_shards, *failure.down_nodes]),
        "doubt": ", ".join(rule.doubt.value for rule in failure.scope.rules if rule.doubt),
        "pattern": failure.pattern and _pattern_text(failure.pattern),
        "connections break at": failure.session_age_s and f"{failure.session_age_s:.0f} s",
        "looked up": has_lookups(failure),
        "deployed": ", ".join(sorted({deploy.build for deploy in failure.deploys})),
        "gone": ", ".join(failure.withdrawn_builds),
        "fails without": ", ".join(failure.cleared_builds),
        "rollout": _rollout_text(failure),
        "network": failure.path and failure.path.finding.value,
        "phase": phase_of(failure).value,
        "unobserved": bool(failure.unobserved),
        "resolves at": failure.recovering and failure.recovering.resolves_wall,
        "escalations": failure.escalations,
    }


def _pattern_text(pattern: Pattern) -> str:
    """Return words such as `split, a b | c, history incomplete`."""
    groups = " | ".join(" ".join(group) for group in pattern.groups if group)
    history = "history incomplete" if pattern.is_history_incomplete else ""
    confining = " ".join(("confined by", *pattern.confining_nodes)) if pattern.confining_nodes else ""
    return ", ".join(filter(None, (pattern.form.value, groups, history, confining)))


def _rollout_text(failure: FailureRecord) -> str:
    if failure.rollout is None or not failure.rollout.is_suspect:
        return ""
    return "suspect" if failure.rollout.undone_wall is None else "undone"


def _scope_text(scope: Scope) -> str:
    return ", and ".join(" or ".join(map(spell, rule.conjunctions)) for rule in scope.rules)


def has_lookups(failure: FailureRecord) -> bool:
    return failure.stored.total + failure.replayed.total > 0


def _present_rate(failure: FailureRecord) -> Rate:
    """Return the share that fails now.

    For text, that is the leading row in the alert's table of tests. Without such a row, as for a function,
    it is `current`.
    """
    row = leading_row(summed(results.recent for results in failure.measured))
    return Rate(row.affected, row.tests) if row else failure.current
