"""Words the first line of a briefing: what fails now, that it has stopped, or how much failed and for how long."""

from canary.events import ASPECTS, UNKNOWN, Aspect, Incident, Kind, Scope
from canary.functions import DO_NOT_ARRIVE, TEXT
from canary.outputs.briefing.coverage import coverage_symptom
from canary.outputs.briefing.functions import function_symptom, functions_symptom, nouns_text
from canary.outputs.briefing.past import clock_text, since_wall
from canary.outputs.briefing.suspects import (
    is_down,
    is_link,
    is_unreachable,
    may_have_other_nodes,
    node_count,
    scope_nodes,
)
from canary.outputs.briefing.unobserved import unobserved_clause
from canary.outputs.briefing.users import users_symptom
from canary.outputs.briefing.wordings import WORDINGS, agreeing, in_tense, names_text
from canary.outputs.text import duration_text, percent


def headline(incident: Incident, shown_s: float) -> str:
    """Return the headline, with the shards. `shown_s` is as for `briefing`."""
    clause = _state_clause(incident, shown_s)
    names_shards = is_down(incident) and not (incident.recovering or incident.unobserved)
    return clause if names_shards else f"{names_text(incident.shards)}: {clause}"


def short_headline(incident: Incident) -> str:
    """Return the headline for a list that has the name of a shard above it. It omits the shard if there is only one."""
    return headline(incident, 0.0) if len(incident.shards) > 1 else _state_clause(incident, 0.0)


def failure_clause(incident: Incident, shown_s: float) -> str:
    """Return what fails and when, such as `22% of messages do not arrive, since 22:16:57 UTC`."""
    when = _when(incident, shown_s)
    if path := incident.network_cause:
        unreachable = in_tense("the chat [cannot|could not] be reached", incident.has_stopped)
        symptom = unreachable if is_unreachable(incident) else _symptom_and_share(incident)
        return f"from {names_text(path.regions)}, {symptom}, {when}"
    if not is_down(incident):
        return f"{_regions_clause(incident.scope)}{_symptom_and_share(incident)}, {when}"
    shards = names_text(incident.shards)
    verb = in_tense(agreeing("[is|was]", "[are|were]", incident.shards), incident.has_stopped)
    if may_have_other_nodes(incident):
        return f"{shards} {verb} down for test users, {when}"
    nodes = node_count(incident)
    extent = f": {nodes} of {nodes} nodes" if nodes > 1 else ""
    return f"{shards} {verb} down{extent}, {when}"


def symptom_text(kind: Kind, is_over: bool = False, function: str = TEXT) -> str:
    """Return what users suffer from this kind of failure, such as `messages do not arrive`."""
    if function != TEXT:
        return function_symptom(function, kind, is_over)
    wording = WORDINGS[kind]
    return in_tense(f"{wording.noun} {wording.suffers}", is_over)


def share_clause(incident: Incident) -> str:
    """Return a clause such as `22% of messages do not arrive`. Empty if this incident does not make deliveries fail.

    It has the share that fails now, and after the end the worst and the mean share.
    """
    suffers = WORDINGS[incident.kind].counted
    # A message that is lost from the store may have arrived live. These two rates count only messages that did not.
    if not suffers and (incident.stored.total or incident.replayed.total):
        suffers = DO_NOT_ARRIVE
    # Agents of earlier versions report only the mean.
    has_current = incident.current.total or incident.episodes
    rate = incident.current if incident.is_failing and has_current else incident.deliveries
    if incident.function != TEXT or incident.users or not suffers or not rate.missed:
        return ""
    if _has_mixed_share(incident):
        suffers = "[fail|failed]"
    was_down = set(incident.shards) <= set(incident.down_shards)  # a short outage has no share of its own
    share, worst = percent(rate.share), percent(1.0 if was_down else max(incident.worst.share, rate.share))
    messages = f"of messages {in_tense(suffers, not incident.is_failing)}"
    if incident.is_failing or worst == share:
        return f"{share} {messages}"
    return f"up to {worst} {messages} ({share} on average)"


def _has_mixed_share(incident: Incident) -> bool:
    """Return True if the share of a slowdown includes messages that did not arrive at all."""
    return incident.kind is Kind.LATE and any(WORDINGS[kind].counted for kind in incident.also)


def _regions_clause(scope: Scope) -> str:
    # Without it, a cut link would read like an outage of the shards for everyone.
    conjunctions = scope.places
    if not conjunctions or not all(map(is_link, conjunctions)):
        return ""
    regions = {dict(words).get("receiver.region", "") for words in conjunctions}
    if len(regions) == 1 and all(regions):
        return f"in region {names_text(regions)}, "
    is_inside = any(("same_region", "yes") in words for words in conjunctions)
    return "" if is_inside else "between regions, "


def _symptom_and_share(incident: Incident) -> str:
    is_over = incident.has_stopped
    if incident.coverage:
        return coverage_symptom(incident.coverage, is_over)
    if incident.restarting == (UNKNOWN,):
        return in_tense("clients [keep|kept] losing their connections", is_over)
    if nodes := incident.restarting:
        verb = in_tense(agreeing("[keeps|kept]", "[keep|kept]", nodes), is_over)
        return f"{names_text(nodes)} {verb} dropping out and coming back"
    if incident.users:
        return users_symptom(incident.users, is_over)
    if incident.function != TEXT:
        return functions_symptom(incident)
    if incident.kind is Kind.UNREADABLE and incident.late_s:
        return in_tense(
            f"reads of earlier messages [are|were] slow and [take|took] {incident.late_s:.0f} s", is_over
        )
    symptom, share = symptom_text(incident.kind, is_over), share_clause(incident)
    if not share:
        return symptom
    if WORDINGS[incident.kind].share_is_symptom and not _has_mixed_share(incident):
        return share
    return f"{symptom}; {share}"


def _state_clause(incident: Incident, shown_s: float) -> str:
    if incident.unobserved:
        return unobserved_clause(incident, incident.unobserved)
    if not (recovering := incident.recovering):
        return failure_clause(incident, shown_s)
    clause = f"no failure of {_recovered_part(incident)} since {clock_text(recovering.since_wall, shown_s)}"
    if builds := recovering.gone_builds:
        clause += f"; {names_text(builds)} {agreeing('is', 'are', builds)} gone"
    return f"{clause}. Resolves at {clock_text(recovering.resolves_wall, shown_s)} if it stays so"


def _recovered_part(incident: Incident) -> str:
    """Return what has stopped to fail, such as `delivery at us-2`. Other incidents of the shard may go on."""
    if incident.function != TEXT:
        return nouns_text(incident.by_function)
    if incident.users:
        return agreeing("this test user", "these test users", incident.users.names)
    part, nodes = WORDINGS[incident.kind].part, scope_nodes(incident.scope)
    is_tested = nodes and not (incident.unreached_nodes or incident.left_nodes or incident.pattern)
    return f"{part} at {names_text(nodes)}" if is_tested else part


def _when(incident: Incident, shown_s: float) -> str:
    onset = clock_text(since_wall(incident), max(shown_s, incident.duration_s))
    if incident.has_paused:
        return f"from {onset} to {clock_text(incident.last_failure_wall or 0.0, shown_s)}"
    if incident.is_failing:
        return f"since {onset}"
    period = f"from {onset} for {duration_text(incident.duration_s)}"
    # Lookups, renewals, probes and visits have long gaps, so a failure may begin before the first that meets it, and end after the last.
    is_sampled = ASPECTS[incident.kind] in (Aspect.LOOK, Aspect.READ, Aspect.CONNECT)
    is_seldom_tested = is_sampled or incident.function != TEXT or incident.users is not None
    return f"{period} or longer" if is_seldom_tested or incident.spans_runs else period
