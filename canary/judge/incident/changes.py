"""Decides which changes of an open failure are reported at once, such as a new scope or phase.

Other changes, such as growing counts, wait for the next periodic report. The text of a change becomes the
`reason` of the event. `canary/outputs/news/` decides whether people get a message.
"""

from canary.events import FailureRecord, Rate, Scope
from canary.judge.incident.ending.phases import phase_of
from canary.judge.incident.error_texts import plain_words
from canary.judge.place.scope import spell
from canary.judge.place.suspects import scope_nodes
from canary.judge.share.leading import leading_row
from canary.judge.share.sums import summed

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


def _findings(failure: FailureRecord) -> dict[str, object]:
    """Return the values whose change is reported at once, by their names in the text."""
    return {
        "kinds": ", ".join(kind.value for kind in (failure.kind, *failure.also)),
        "scope": _scope_text(failure.scope),
        "earlier scope": failure.earlier and _scope_text(failure.earlier[-1]),
        "nodes": ", ".join(scope_nodes(failure.scope)),
        "down": ", ".join([*failure.down_shards, *failure.down_nodes]),
        "doubt": ", ".join(rule.doubt.value for rule in failure.scope.rules if rule.doubt),
        "pattern": failure.pattern,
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
