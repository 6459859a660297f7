"""Words the first line of a briefing: what fails, that it has stopped, or how long it lasted.

A headline is the shards, a *symptom* such as `22% of messages do not arrive`, and the time. `row_symptoms.py`
words the symptom of a failure of delivery. The times are the incident's first and last failure, of any kind.
If the symptom has not lasted for all that time, they follow the words `as part of an incident`.
`[is|was]` has the present and the past tense. The form depends on the phase:

    failing           us-east: 22% of messages do not arrive, since 22:16:57 UTC
    paused            us-east: 22% of messages did not arrive, from 22:16:57 UTC to 22:19:57 UTC
    recovering        us-east: no failure of delivery at us-2 since 22:19:57 UTC. Resolves at about ...
    resolved          us-east: 22% of messages did not arrive, from 22:16:57 UTC for 3 min
    closed in doubt   us-east: the failure is no longer observed, but may still go on: ...

An incident is *closed in doubt* if it was resolved although no test has shown a repair.
"""

from typing import assert_never

from canary.events import (
    ASPECTS,
    UNKNOWN,
    FailingDelivery,
    FailingFunction,
    FailingUsers,
    Incident,
    Kind,
    NodeCoverage,
    RestartingNodes,
    RoomPeople,
    Scope,
    Unobserved,
)
from canary.events.alarms import APART_S
from canary.functions import TEXT
from canary.judge.place.incident_place import incident_place
from canary.judge.place.suspects import (
    described_parts,
    is_down,
    is_link,
    is_unreachable,
    may_have_other_nodes,
    node_count,
    scope_nodes,
)
from canary.judge.share.leading import TESTS_MIN
from canary.outputs.briefing.figures import incident_leading_row, probe_rate, result_rows
from canary.outputs.briefing.functions import functions_symptom, nouns_text
from canary.outputs.briefing.row_symptoms import rows_symptom, symptom_text, with_code, with_share
from canary.outputs.briefing.rows import is_given_up
from canary.outputs.briefing.suspect_changes import SELDOM_TESTED
from canary.outputs.briefing.wordings import WORDINGS, agreeing, in_tense, names_text, regions_text
from canary.outputs.text import duration_text, time_text

_DOUBTS = {
    Unobserved.MOVED: "the failing connections have ended, and new connections may be on other nodes",
    Unobserved.UNTESTED: "canary could not repeat one of the tests that failed",
    Unobserved.RESTARTED: "canary has restarted, and can test only new connections",
}


def headline(incident: Incident, shown_s: float) -> str:
    """Return the headline, with the shards. `shown_s` is as for `briefing`."""
    clause = _state_clause(incident, shown_s)
    is_about_end = incident.recovering or incident.closed_in_doubt
    if is_down(incident) and not is_about_end and not incident.session_age_s:
        return clause  # it names the shards: `us-east is down`
    return f"{names_text(incident.shards)}: {clause}"


def short_headline(incident: Incident) -> str:
    """Return the headline for a list that has the shard's name above it. It omits a single shard."""
    return headline(incident, 0.0) if len(incident.shards) > 1 else _state_clause(incident, 0.0)


def failure_clause(incident: Incident, shown_s: float) -> str:
    """Return what fails and when, such as `22% of messages do not arrive, since 22:16:57 UTC`."""
    when = _when_text(incident, shown_s)
    if not _has_lasted_throughout(incident):
        when = f"as part of an incident {when}"
    if age_s := incident.session_age_s:
        age = in_tense(f"connections [break|broke] after {duration_text(age_s)}", incident.has_stopped)
        if incident.kind is Kind.DETACHED or is_down(incident):  # a share, or "is down", shows only a moment
            return f"{symptom_text(Kind.DETACHED, incident.has_stopped)}: {age}, {when}"
        when = f"and {age}, {when}"
    if path := incident.network_cause:
        if is_unreachable(incident):
            symptom = in_tense("the chat [cannot|could not] be reached", incident.has_stopped)
        else:
            symptom = _symptom(incident)
        return f"from {regions_text(path.regions)}, {symptom}, {when}"
    if is_down(incident):
        return f"{_outage_clause(incident)}, {when}"
    return f"{_symptom(incident)}{_regions_clause(incident.scope)}, {when}"


def _when_text(incident: Incident, shown_s: float) -> str:
    """Return words such as `since 22:16:57 UTC`, or `from 22:16:57 UTC for 3 min`."""
    onset = time_text(incident.onset_wall, max(shown_s, incident.duration_s))
    if incident.has_paused:
        return f"from {onset} to {time_text(incident.onset_wall + incident.duration_s, shown_s)}"
    if incident.is_failing:
        return f"since {onset}"
    lasted = duration_text(incident.duration_s)
    # Lookups, renewals, probes and visits are far apart. So a failure may have begun well before the first
    # failed test, and ended well after the last.
    is_sampled = any(ASPECTS[kind] in SELDOM_TESTED for kind in (incident.kind, *incident.also))
    is_seldom_tested = is_sampled or incident.function != TEXT or incident.users is not None
    # Nothing was tested between two scheduled runs, while the agent stalled, or after an end without proof.
    has_gaps = incident.spans_runs or incident.may_have_ended_later or incident.closed_in_doubt
    if is_seldom_tested or has_gaps:
        return f"from {onset} for {lasted} or longer"
    if incident.may_be_older:
        return f"from {onset} or earlier, for at least {lasted}"
    return f"from {onset} for {lasted}"


def _has_lasted_throughout(incident: Incident) -> bool:
    """Return True if one episode of the headline's symptom covers the incident, or if it has no episodes."""
    parts = [incident] if incident.function == TEXT else described_parts(incident)
    if not any(part.episodes for part in parts):
        return True
    episodes = [episode for part in parts for episode in part.episodes if episode.kind is part.kind]
    if is_down(incident) or is_unreachable(incident):
        if len(incident.shards) > 1:  # an episode begins when the first of them goes down
            return False
        episodes = [episode for episode in episodes if episode.down_shards or not incident.down_shards]
    end_wall = incident.onset_wall + incident.duration_s
    return any(
        episode.begin_wall <= incident.onset_wall + APART_S
        and (episode.last_wall >= end_wall - APART_S or (episode.is_present and not incident.has_stopped))
        for episode in episodes
    )


def _outage_clause(incident: Incident) -> str:
    """Return a clause such as `us-east is down: 3 of 3 nodes (connection refused)`."""
    verb = in_tense(agreeing("[is|was]", "[are|were]", incident.shards), incident.has_stopped)
    clause = f"{names_text(incident.shards)} {verb} down"
    nodes = node_count(incident)
    if may_have_other_nodes(incident):  # a load balancer may keep all test clients on one dead node
        clause += " for test clients"
    elif nodes > 1:
        clause += f": {len(incident.down_nodes)} of {nodes} nodes"
    row = incident_leading_row(incident)
    return with_code(clause, row.code) if row else clause


def _regions_clause(scope: Scope) -> str:
    """Return the words that limit a failure to some regions. Empty if it is not limited to any.

    Without them, a cut link would read like an outage of the shards for everyone. They stand after the
    symptom, because its share is one of the tests of all regions.
    """
    places = scope.places
    if not places or not all(is_link(place) for place in places):
        return ""
    receiver_regions = {dict(place).get("receiver.region", "") for place in places}
    if len(receiver_regions) == 1 and "" not in receiver_regions:
        return f", seen only in region {names_text(receiver_regions)}"
    is_within_region = any(("same_region", "yes") in place for place in places)
    return "" if is_within_region else ", seen only between regions"


def _symptom(incident: Incident) -> str:
    is_over = incident.has_stopped
    match subject := incident.subject:
        case FailingDelivery() if incident_place(incident).is_way_in:
            row = incident_leading_row(incident)
            fails = with_code(in_tense("the way in [fails|failed]", is_over), row.code if row else None)
            return fails + in_tense(", and the nodes [work|worked]", is_over)
        case FailingDelivery():
            return rows_symptom(result_rows(incident), incident.kind, is_over, incident)
        case FailingFunction():
            return with_share(functions_symptom(incident), _function_share(incident), is_peak=False)
        case FailingUsers():
            return _users_symptom(subject, is_over)
        case RestartingNodes(names=nodes) if nodes == (UNKNOWN,):
            return in_tense("clients [keep|kept] losing their connections", is_over)
        case RestartingNodes(names=nodes):
            verb = in_tense(agreeing("[keeps|kept]", "[keep|kept]", nodes), is_over)
            return f"{names_text(nodes)} {verb} dropping out and coming back"
        case RoomPeople(holds_heartbeats=True):
            return in_tense("canary [tests|tested] nothing, because people would be notified", is_over)
        case RoomPeople():
            return in_tense("people [get|got] canary's test messages", is_over)
        case NodeCoverage(nodes=nodes, min_nodes=min_nodes):
            return in_tense(f"canary [tests|tested] only {len(nodes)} of at least {min_nodes} nodes", is_over)
        case _:
            assert_never(subject)


def _function_share(incident: Incident) -> float:
    """Return the share of a function's probes that fail, or 0 if the headline states none."""
    parts = described_parts(incident)
    if len(parts) > 1:  # each has its share in its row
        return 0.0
    rate = probe_rate(parts[0])
    if parts[0].kind in (Kind.MISDELIVERED, Kind.UNMEASURED) or rate.total < TESTS_MIN:
        return 0.0
    return rate.share


def _users_symptom(users: FailingUsers, is_over: bool) -> str:
    action = "send or receive"
    if users.can_send != users.can_receive:
        action = "receive" if users.can_send else "send"
    nodes = "on every node" if users.is_on_every_node else "on every node that was tried"
    verb = in_tense("[cannot|could not]", is_over)
    return f"{len(users.names)} of {users.total} test accounts {verb} {action}, {nodes}"


def _state_clause(incident: Incident, shown_s: float) -> str:
    """Return the headline without the shards."""
    if doubt := incident.closed_in_doubt:
        of_functions = "" if incident.function == TEXT else f" of {nouns_text(incident.by_function)}"
        nodes = names_text(incident.unreached_nodes)
        reason = f"test clients no longer reach {nodes}" if nodes else _DOUBTS[doubt]
        return f"the failure{of_functions} is no longer observed, but may still go on: {reason}"
    recovering = incident.recovering
    if recovering is None:
        return failure_clause(incident, shown_s)
    clause = f"no failure of {_recovered_part(incident)} since {time_text(recovering.since_wall, shown_s)}"
    if incident.may_have_ended_later:
        clause += ", but canary could not test for part of that time"
    if builds := recovering.gone_builds:
        clause += f"; {names_text(builds)} {agreeing('is', 'are', builds)} gone"
    return f"{clause}. Resolves at about {time_text(recovering.resolves_wall, shown_s)} if it stays so"


def _recovered_part(incident: Incident) -> str:
    """Return what has stopped to fail, such as `delivery at us-2`. Other incidents of the shard may go on."""
    if incident.function != TEXT:
        return nouns_text(incident.by_function)
    if incident.users:
        return agreeing("this test client", "these test clients", incident.users.names)
    part = WORDINGS[_recovered_kind(incident)].part
    nodes = scope_nodes(incident.scope)
    # `no failure at us-2` would claim that us-2 was tested. A load balancer or DNS may have taken the test
    # clients away from it. A `pattern` occurs only behind a load balancer.
    may_be_untested = incident.unreached_nodes or incident.left_nodes or incident.pattern
    if not nodes or may_be_untested:
        return part
    return f"{part} at {names_text(nodes)}"


def _recovered_kind(incident: Incident) -> Kind:
    """Return the kind whose words follow `no failure of`."""
    row = incident_leading_row(incident)
    # If the connections stayed open and got nothing, users saw a failure of delivery.
    return Kind.UNDELIVERED if row and is_given_up(row) else incident.kind
