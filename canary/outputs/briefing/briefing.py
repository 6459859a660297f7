"""Assembles the briefing of an incident, or of a failure that a spot check has found."""

import dataclasses
from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from canary.events import UNKNOWN, Deploy, Episode, Incident, Kind, Pattern, Rate, Scope, Topology
from canary.functions import TEXT
from canary.judge.incident.phases import (
    phase_of,
)
from canary.lists import list_text
from canary.outputs.briefing.coverage import coverage_sentences, coverage_step
from canary.outputs.briefing.federation import stranded_sentence
from canary.outputs.briefing.functions import described_parts, other_parts_sentences, tests_sentence
from canary.outputs.briefing.headline import failure_clause, headline, share_clause, symptom_text
from canary.outputs.briefing.network import path_sentences
from canary.outputs.briefing.next_step import (
    incident_step,
    pattern_step,
    scope_step,
    step_sentence,
    topology_step,
    untested_rollback,
)
from canary.outputs.briefing.past import clock_text, successive_episodes
from canary.outputs.briefing.patterns import beyond, history_sentence, pattern_sentences
from canary.outputs.briefing.places import is_partial, parts_place_sentences, place_sentences
from canary.outputs.briefing.suspects import (
    deploys_in_scope,
    explanations,
    is_down,
    is_on_a_link,
    may_have_other_nodes,
    names_a_canary,
    node_count,
    scope_nodes,
)
from canary.outputs.briefing.users import users_sentence
from canary.outputs.briefing.wordings import WORDINGS, agreeing, in_tense, names_text
from canary.outputs.text import duration_text, one_line, quoted

ERROR_MAX = 250
"""Most characters of an error text. Its cause often comes last, after an address and a status."""

ONE_SERVICE = Topology()


@dataclass(frozen=True, slots=True)
class Briefing:
    """An incident in plain words. Each text is one line of printable characters, and may be empty."""

    headline: str
    """Such as `us-east: 22% of messages do not arrive, since 22:16:57 UTC`. It is never empty, and has no full stop."""
    where: str
    changed: str
    """The deploys before the failure."""
    effect: str
    """Whether the messages are stored, the error text, other kinds of failure, and maintenance."""
    next_step: str
    """Begins with `Next:`. Empty for an incident that has ended with a repair."""
    is_recovering: bool = False
    """True if the failure has stopped and the incident is still open. Show the word RECOVERING, neither red nor green.

    The headline is then like `us-east: no failure of delivery since 12:25:52 UTC. Resolves at 12:27:52 UTC if
    it stays so`, and the other texts are in the past tense."""

    @property
    def lines(self) -> list[str]:
        """The texts below the headline, without the empty ones: place and change, effect, next step."""
        lines = (_sentences(self.where, self.changed), self.effect, self.next_step)
        return [line for line in lines if line]

    @property
    def body(self) -> str:
        return " ".join(self.lines)

    @property
    def text(self) -> str:
        return _sentences(f"{self.headline}.", self.body)


def briefing(incident: Incident, shown_s: float = 0.0) -> Briefing:
    """Describe an incident; one that is recovering or resolved in the past tense.

    `shown_s` is the length of the period that the reader has in view. From a day on, the onset has its date.
    """
    is_over = incident.has_stopped
    if coverage := incident.coverage:
        step = "" if is_over else coverage_step(coverage)
        return Briefing(headline(incident, shown_s), coverage_sentences(coverage, is_over), "", "", step)
    where = [_where(incident)]
    if incident.recovering or incident.unobserved:
        where.insert(0, f"Before that, {failure_clause(incident, shown_s)}.")
    if left := incident.left_nodes:
        verb = agreeing("is", "are", left)
        where.append(f"{names_text(left)} {verb} no longer listed in DNS, and so not tested.")
    if (unreached := incident.unreached_nodes) and not incident.unobserved:  # of an earlier version
        where.append(f"The test users have moved, so canary cannot test {names_text(unreached)}.")
    # The leader of several functions may be recovering while another one still fails.
    leading = described_parts(incident)[0]
    # Failing users point to a build only if they have failed on its first nodes alone, which an earlier scope shows.
    suspected = () if incident.users and not incident.earlier else incident.deploys
    leading = replace(
        leading, deploys=suspected, parts=incident.parts, unobserved=incident.unobserved, path=incident.path
    )
    needs_step = incident.is_failing or incident.unobserved
    deploys = _deploy_sentences(deploys_in_scope(leading), incident.onset_wall, incident.topology)
    return Briefing(
        headline=headline(incident, shown_s),
        where=_sentences(*where),
        changed=deploys or _builds_sentence(leading.scope, is_over or bool(untested_rollback(leading))),
        effect=_effect(incident),
        next_step=step_sentence(leading.kind, incident_step(leading)) if needs_step else "",
        is_recovering=incident.recovering is not None,
    )


def spot_briefing(
    kind: Kind, scope: Scope, stored: Rate, topology: Topology = ONE_SERVICE, stranded: int = 0
) -> Briefing:
    """Describe a failure that a spot check has found. It has no onset and no deploys, and the headline names no shard.

    `stored` counts the missing heartbeats that were looked up in the store, and those that were not found. `topology` and `stranded` are
    as in an `Incident`.
    """
    step = topology_step(scope, kind, topology, stored, stranded)
    if not step and scope.rules:
        step = scope_step(scope, kind)
    return Briefing(
        headline=symptom_text(kind),
        where=_places(scope, kind, topology, is_over=False),
        changed=_builds_sentence(scope, is_over=False),
        effect=_stored_sentence(kind, stored, stranded, is_over=False),
        next_step=step_sentence(kind, step) if step else "",
    )


def with_pattern(brief: Briefing, pattern: Pattern, stored: Rate) -> Briefing:
    """Return the briefing of a spot check with the place and the step of a pattern."""
    return dataclasses.replace(
        brief,
        where=pattern_sentences(pattern, is_over=False),
        effect=history_sentence(pattern, stored, is_over=False) or brief.effect,
        next_step=step_sentence(Kind.UNDELIVERED, pattern_step(pattern)),
    )


def incident_headline(incident: Incident, shown_s: float = 0.0) -> str:
    """Return the headline of an incident's briefing and the place, for a list of incidents."""
    brief = briefing(incident, shown_s)
    maintenance = ", during maintenance" if incident.alerted_wall is None else ""
    return f"{brief.headline}{maintenance}. {brief.where}"


def briefing_gist(incident: Incident) -> object:
    """Return a value that is equal for two states of an incident if their briefings differ only in counts and times."""
    lookups = _store_lookups(incident)
    has_further_loss = bool(share_clause(incident)) and not WORDINGS[incident.kind].share_is_symptom
    return (
        (phase_of(incident), incident.unobserved, incident.unreached_nodes),
        (incident.kind, incident.also, incident.reason, has_further_loss and not is_down(incident)),
        (incident.shards, incident.outages, incident.users, incident.restarting, scope_nodes(incident.scope)),
        [(explanations(rule), is_partial(rule.inside)) for rule in incident.scope.rules if rule.conjunctions],
        (deploys_in_scope(incident), incident.withdrawn_builds, incident.cleared_builds),
        (lookups.total > 0, lookups.missed > 0, incident.stranded > 0, incident.alerted_wall is None),
        (incident.pattern, incident.coverage),
        incident.path and (incident.path.finding, incident.path.works_from),
        [briefing_gist(part) for part in incident.parts],
    )


def runbook_name(incident: Incident) -> str:
    """Return the name of an incident's runbook: its kind, or `functions` for all functions that are probed."""
    return incident.kind_name if incident.function == TEXT else "functions"


# --- place and change ----------------------------------------------------------------------------------------------


def _where(incident: Incident) -> str:
    is_over = incident.has_stopped
    if incident.restarting == (UNKNOWN,):
        return "That is typical of a node that keeps crashing. A long rolling restart can look the same."
    if path := incident.network_cause:  # the nodes at which tests fail first are then a matter of chance
        return path_sentences(path, is_over)
    if incident.restarting:
        return "The usual cause is a crash or a failing readiness check."
    if incident.users:
        return users_sentence(incident.users, is_over)
    if len(incident.by_function) > 1:
        return parts_place_sentences(described_parts(incident), is_over)
    if is_down(incident):
        return _outage_sentences(incident)

    if is_over and incident.kind is Kind.DETACHED and incident.down_shards and names_a_canary(incident.scope):
        # The scope only names those that returned last.
        return "For a part of that time, test users had no connection."

    if pattern := incident.pattern:
        further = place_sentences(beyond(pattern, incident.scope), incident.kind, is_over)
        return _sentences(pattern_sentences(pattern, is_over), further)

    nodes_down = incident.down_nodes
    places = _places(incident.scope, incident.kind, incident.topology, is_over, incident.function)
    if not nodes_down or is_on_a_link(incident.scope):
        return places or in_tense("The place [is not known yet|was not found].", is_over)

    verb = in_tense(agreeing("[is|was]", "[are|were]", nodes_down), is_over)
    outage = f"{names_text(nodes_down)} {verb} down: {len(nodes_down)} of {node_count(incident)} nodes."
    names_other_nodes = is_over and not set(scope_nodes(incident.scope)) <= set(nodes_down)
    if incident.kind is Kind.DETACHED and not names_other_nodes:
        return outage  # a sentence about the lost sessions on these nodes would only repeat it
    return _sentences(outage, places)


def _outage_sentences(incident: Incident) -> str:
    is_over, is_silent = incident.has_stopped, all(outage.is_silent for outage in incident.outages)
    if may_have_other_nodes(incident):
        suffer = "[get|got] no answer" if is_silent else "[have|had] no connection"
        caveat = "If the chat has several nodes, some may [still work|have worked]."
        return in_tense(f"Test users {suffer}. {caveat}", is_over)
    if is_silent:
        return in_tense("No connected client [gets|got] an answer.", is_over)
    clause = in_tense("No client [can|could] connect", is_over)
    return f"{clause} to {names_text(incident.down_nodes, 'or')}."


def _places(scope: Scope, kind: Kind, topology: Topology, is_over: bool, function: str = TEXT) -> str:
    if topology.is_balanced and scope.places == ((),):
        return in_tense("It [is|was] not limited to some of the test clients.", is_over)
    return place_sentences(scope, kind, is_over, function, topology.is_federated)


def _deploy_sentences(deploys: Sequence[Deploy], onset_wall: float, topology: Topology) -> str:
    """Return a sentence for each build, such as `us-1 got build b2 40 s before, then us-2`."""
    # Behind a load balancer, a canary may return to a node long after its deploy.
    verb = "was first seen with" if topology.is_balanced else "got"
    sentences = []
    for build in dict.fromkeys(deploy.build for deploy in deploys):
        first, *later = (deploy for deploy in deploys if deploy.build == build)
        sentence = f"{first.node} {verb} build {build} {_relative_time(round(onset_wall - first.wall))}"
        if later:
            sentence += f", then {names_text(deploy.node for deploy in later)}"
        sentences.append(f"{sentence}.")
    return one_line(" ".join(sentences))


def _relative_time(before_s: int) -> str:
    if not before_s:
        return "at that time"
    return f"{duration_text(abs(before_s))} {'before' if before_s > 0 else 'later'}"


def _builds_sentence(scope: Scope, is_over: bool) -> str:
    """Return a sentence such as `us-2 runs build b2`, if all faults of the scope name the same build."""
    nodes, builds = scope_nodes(scope), scope.builds
    has_one_build = len(builds) == 1 and all(rule.builds for rule in scope.rules)
    if not nodes or not has_one_build:
        return ""
    verb = in_tense(agreeing("[runs|ran]", "[run|ran]", nodes), is_over)
    return f"{names_text(nodes)} {verb} build {names_text(builds)}."


# --- the effect ----------------------------------------------------------------------------------------------------


def _effect(incident: Incident) -> str:
    is_over = incident.has_stopped
    sentences = []
    # In a shard that is down and on a bad network, all kinds of failure are consequences.
    if not (is_down(incident) or incident.network_cause or incident.users):
        if incident.function != TEXT:
            sentences += [other_parts_sentences(incident), tests_sentence(incident)]
        elif history := history_sentence(incident.pattern, _store_lookups(incident), is_over):
            sentences.append(history)
        elif incident.late_s is None:  # slow reads do find the messages
            sentences.append(
                _stored_sentence(incident.kind, _store_lookups(incident), incident.stranded, is_over)
            )
        if episodes := successive_episodes(incident):
            sentences.append(f"In order: {'; '.join(_episode_clause(incident, one) for one in episodes)}.")
        elif incident.also:
            symptoms = [symptom_text(kind, is_over, incident.function) for kind in incident.also]
            sentences.append(f"Also, {list_text(symptoms)}.")
    if incident.path and not incident.network_cause:
        sentences.append(path_sentences(incident.path, is_over))
    if reason := next((part.reason for part in described_parts(incident) if part.reason), ""):
        sentences.append(f"The error: {quoted(reason, ERROR_MAX)}.")
    if incident.alerted_wall is None:
        sentences.append(
            f"No alert was sent, because it began during maintenance: {quoted(incident.maintenance)}."
        )
    return _sentences(*sentences)


def _episode_clause(incident: Incident, episode: Episode) -> str:
    symptom = symptom_text(episode.kind, is_over=True, function=incident.function)
    if episode.down_shards:
        symptom = f"test users had no connection to {names_text(episode.down_shards)}"
    begin = clock_text(episode.begin_wall, incident.duration_s)
    return f"{symptom} from {begin} for {duration_text(episode.last_wall - episode.begin_wall)}"


def _store_lookups(incident: Incident) -> Rate:
    # A message that is still searched counts as not found. Otherwise a briefing could call lost messages stored.
    return Rate(incident.stored.missed + incident.unfound, incident.stored.total + incident.unfound)


def _stored_sentence(kind: Kind, lookups: Rate, stranded: int, is_over: bool) -> str:
    if effect := WORDINGS[kind].effect:
        return in_tense(effect, is_over)
    if kind is Kind.UNDELIVERED and not lookups.total:
        return "It is not known whether they are stored."
    if kind not in (Kind.UNDELIVERED, Kind.UNREPLAYED) or not lookups.total:
        return ""
    if stranded and not lookups.missed:
        return stranded_sentence(stranded, lookups, is_over)
    if not lookups.missed:
        return "They are stored: a reload shows them."
    return f"{lookups.missed} of {lookups.total} that were looked up were not found in the store."


def _sentences(*texts: str) -> str:
    return " ".join(text for text in texts if text)
