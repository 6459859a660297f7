"""Decides whether a place is *certain*: whether neither chance nor one test account can explain it.

An alert names a place as soon as the tests point to it. Advice that changes production waits until the place
is certain. For example, all three nodes lose a fifth of their messages. The first four losses are then at one
node in one case of 27, and taking that node out would repair nothing.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from math import exp, lgamma

from msgspec.structs import replace

from canary.events import Basis, Doubt, ErrorClass, ErrorCode, Kind, Method, Rate, Route, Rule, Scope
from canary.judge.place.scope import covers, outside
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

CERTAIN_ODDS = 1000.0
"""Chance is ruled out if it gives such counts only once in so many cases. If one of three nodes loses all it
accepts, that takes five rounds. If it loses a small share, that takes about eight losses."""

ODDS_MAX = 1e9
"""Higher odds are stated as these."""

BY_ACCOUNT = frozenset({Kind.UNDELIVERED, Kind.REJECTED, Kind.DETACHED, Kind.UNCONNECTABLE, Kind.UNREADABLE})
"""The kinds of failure that a banned, muted or deleted account can have."""

_REFUSALS = frozenset(
    {ErrorClass.LOGIN, ErrorClass.REFUSED_BY_CHAT, ErrorClass.RATE_LIMIT, ErrorClass.HTTP_STATUS}
)


def with_basis(
    scope: Scope,
    method: Method,
    kind: Kind,
    trials: Sequence[TrialRecord],
    timeline: Timeline,
    known: Sequence[Rule] = (),
) -> Scope:
    """Return `scope` with the `Basis` of each rule. `trials` are judged ones, up to the last failure.

    A place that is certain among the `known` rules stays so, with the counts that have shown it.
    """
    certain = {place: rule.basis for rule in known if not rule.doubt for place in rule.conjunctions}
    rules = []
    for rule in scope.rules:
        place = rule.conjunctions[0]
        basis = certain[place] if place in certain else _basis(rule, scope, method, kind, trials, timeline)
        rules.append(replace(rule, basis=basis))
    return replace(scope, rules=tuple(rules))


def _basis(
    rule: Rule, scope: Scope, method: Method, kind: Kind, trials: Sequence[TrialRecord], timeline: Timeline
) -> Basis | None:
    """Return None if the place has all trials of its shards, so that there is nothing to compare it with."""
    tested = {trial.labels for trial in trials}
    covered = {labels for labels in tested if covers(rule, labels)}
    shards = {labels.shard for labels in covered}
    unnamed = {labels for labels in outside(scope.places, tested) if labels.shard in shards}
    if not unnamed:
        return None
    at_place = [trial for trial in trials if trial.labels in covered]
    inside = _rate_of_heartbeats(kind, at_place)
    elsewhere = _rate_of_heartbeats(kind, (trial for trial in trials if trial.labels in unnamed))
    odds = odds_against_chance(inside, elsewhere)
    doubt = None
    # With a build of its own, the node differs from the others by more than the account that tests it.
    if not rule.builds and _may_be_one_account(kind, at_place, trials, timeline):
        doubt = Doubt.ONE_ACCOUNT
    elif odds < CERTAIN_ODDS:
        doubt = Doubt.CHANCE
    return Basis(method, inside, elsewhere, odds, doubt)


def _rate_of_heartbeats(kind: Kind, trials: Iterable[TrialRecord]) -> Rate:
    """Count each heartbeat or call once, because one loss may fail at all its receivers."""
    has_failed = defaultdict[tuple[float, str], bool](bool)
    for trial in trials:
        has_failed[trial.due_at, trial.route.sender] |= bool(trial.shows(kind))
    return Rate(sum(has_failed.values()), len(has_failed))


def odds_against_chance(inside: Rate, elsewhere: Rate) -> float:
    """Return once in how many cases failures at random would gather so much at some place of this size.

    That is Fisher's exact test, with a correction for the number of such places.
    """
    both = Rate.sum_of([inside, elsewhere])
    if not inside.missed:
        return 1.0
    chance = 0.0
    for missed in range(inside.missed, min(inside.total, both.missed) + 1):
        ways = _log_ways(inside.total, missed) + _log_ways(elsewhere.total, both.missed - missed)
        chance += exp(ways - _log_ways(both.total, both.missed))
    places = both.total / inside.total
    return float(round(1 / min(max(chance * places, 1 / ODDS_MAX), 1.0)))


def _log_ways(number: int, chosen: int) -> float:
    """Return the logarithm of the binomial coefficient."""
    return lgamma(number + 1) - lgamma(chosen + 1) - lgamma(number - chosen + 1)


def _may_be_one_account(
    kind: Kind, at_place: Sequence[TrialRecord], trials: Sequence[TrialRecord], timeline: Timeline
) -> bool:
    """Return True if one canary is in all failures at the place, and nothing has worked at its end since.

    A broken account fails each time. So it explains no partial loss, and no loss only between nodes.
    """
    failed = [trial for trial in at_place if trial.shows(kind)]
    if kind not in BY_ACCOUNT or not failed:
        return False
    first_at = min(trial.due_at for trial in failed)
    worked = {trial.route for trial in trials if trial.due_at >= first_at and not trial.shows(kind)}
    never_sent = {trial.route.sender for trial in failed} - {route.sender for route in worked}
    never_received = {trial.route.receiver for trial in failed} - {route.receiver for route in worked}

    def explains(canary: str, route: Route) -> bool:
        return canary in never_sent & {route.sender} or canary in never_received & {route.receiver}

    routes = {trial.route for trial in failed}
    if not any(all(explains(canary, route) for route in routes) for canary in never_sent | never_received):
        return False
    last = max(failed, key=lambda trial: trial.due_at)
    if kind is Kind.DETACHED:
        gap = timeline.last_gaps.get(last.route.receiver)
        return gap is not None and is_refusal(gap.last.code)
    return last.code is None or is_refusal(last.code)


def is_refusal(code: ErrorCode | None) -> bool:
    """Return True if the chat has answered, and with no error of the server. The account may be the cause."""
    return code is not None and code.error_class in _REFUSALS and code.status < 500
