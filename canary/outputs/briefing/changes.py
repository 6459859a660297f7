"""The deploys before a failure, the builds that they make suspect, and how the failure has ended."""

from collections.abc import Sequence
from typing import NamedTuple

from canary.events import ASPECTS, UNKNOWN, Aspect, Deploy, FailingDelivery, Incident
from canary.judge.place.place import Place
from canary.judge.place.suspects import is_on_a_link
from canary.outputs.briefing.wordings import agreeing, names_text, sentences
from canary.outputs.text import duration_text, one_line

SOON_S = 120.0
"""If all nodes fail, only the time points to a deploy. It does if the failure began so soon after one."""

SELDOM_TESTED = (Aspect.CONNECT, Aspect.READ, Aspect.LOOK)


class Suspects(NamedTuple):
    """The builds that may cause a failure."""

    running: tuple[str, ...] = ()
    before: str = ""
    """The build to return to, if the usual rollback would restore another suspect."""
    gone: tuple[str, ...] = ()
    """Those that no node runs any more. No test has shown yet whether that has helped."""


def deploys_at(incident: Incident, place: Place) -> list[Deploy]:
    """Return the deploys on the failing nodes, or all if the failure is not limited to nodes."""
    # Failing users point to a build only if they failed on its first nodes alone, as an earlier scope shows.
    if incident.users and not incident.earlier:
        return []
    deploys = [deploy for deploy in incident.deploys if not place.nodes or deploy.node in place.nodes]
    if incident.since_wall > incident.onset_wall:  # a later failure owes nothing to a build that is gone
        return [deploy for deploy in deploys if deploy.build not in incident.cleared_builds]
    return deploys


def suspects_of(incident: Incident, place: Place) -> Suspects:
    """Return the new builds on the failing nodes, except those that measured facts clear."""
    if incident.network_cause or is_on_a_link(incident.scope):
        return Suspects()
    deploys = deploys_at(incident, place)
    cleared = {*incident.cleared_builds, *_repairing(incident), *_working_elsewhere(incident, place)}
    if place.is_chat_down or not place.nodes:
        cleared |= _long_before(incident, deploys)
    builds = dict.fromkeys(deploy.build for deploy in deploys if deploy.build not in cleared)
    running = tuple(build for build in builds if build not in incident.withdrawn_builds)
    if not running:
        named = builds or incident.scope.builds
        return Suspects(gone=tuple(named) if set(named) <= set(incident.withdrawn_builds) else ())
    previous = {deploy.was for deploy in deploys if deploy.build in running} - set(running)
    return Suspects(running, next((deploy.was for deploy in deploys if deploy.build in previous), ""))


def _repairing(incident: Incident) -> set[str]:
    """Return the builds that have replaced the cause of an earlier incident."""
    faulty = {build for results in incident.measured for build in results.faulty_builds}
    faulty -= {deploy.build for deploy in incident.deploys}  # those of this incident may have a successor
    return {deploy.build for deploy in incident.deploys if deploy.was in faulty}


def _working_elsewhere(incident: Incident, place: Place) -> set[str]:
    """Return the builds that other nodes ran before the onset, unless the scope names them."""
    if not place.nodes:
        return set()
    elsewhere = [deploy for deploy in incident.deploys if deploy.node not in place.nodes]
    builds = {deploy.build for deploy in elsewhere if deploy.wall < incident.onset_wall}
    passed_over = {*place.nodes, *(deploy.node for deploy in elsewhere)}
    connected = (node for results in incident.measured for node in results.connected_nodes)
    return (builds | {node.build for node in connected if node.name not in passed_over}) - set(
        incident.scope.builds
    )


def _long_before(incident: Incident, deploys: Sequence[Deploy]) -> set[str]:
    """Return the builds that had passed many tests since their last deploy when the failure began."""
    if not isinstance(incident.subject, FailingDelivery) or ASPECTS[incident.kind] in SELDOM_TESTED:
        return set()
    recent = {deploy.build for deploy in deploys if deploy.wall >= incident.onset_wall - SOON_S}
    return {deploy.build for deploy in deploys} - recent


def changed_text(incident: Incident, place: Place) -> str:
    """Return a line such as `Changed: us-1 got build b2 40 s before, then us-2.` Empty without a deploy."""
    # Behind a load balancer, a canary may return to a node long after its deploy.
    verb = "was first seen with" if incident.topology.is_balanced else "got"
    deploys, texts = deploys_at(incident, place), []
    for build in dict.fromkeys(deploy.build for deploy in deploys):
        first, *later = (deploy for deploy in deploys if deploy.build == build)
        text = f"{first.node} {verb} build {build} {_relative_time(round(incident.since_wall - first.wall))}"
        texts.append(f"{text}, then {names_text(one.node for one in later)}." if later else f"{text}.")
    if not incident.has_stopped and (gone := suspects_of(incident, place).gone):
        texts.append(f"{_gone_text(gone)}, and not tested since.")
    cleared = [build for build in incident.cleared_builds if any(deploy.build == build for deploy in deploys)]
    if cleared and not incident.has_stopped:
        texts.append(f"The failure goes on without {names_text(cleared)}.")
    return one_line(f"Changed: {sentences(*texts)}") if texts else ""


def _gone_text(builds: Sequence[str]) -> str:
    return agreeing("Build {} is gone", "Builds {} are gone", builds).format(names_text(builds))


def _relative_time(before_s: int) -> str:
    if not before_s:
        return "at that time"
    return f"{duration_text(abs(before_s))} {'before' if before_s > 0 else 'later'}"


def ending_text(incident: Incident, place: Place) -> str:
    """Return what is known about the end of a failure, and which of its nodes were not tested again."""
    texts = []
    is_repaired = incident.resolved_wall is not None and not incident.unobserved
    if is_repaired and not (incident.left_nodes or incident.unreached_nodes):
        texts.append(_retest_text(incident, place))
    if is_repaired and (gone := incident.withdrawn_builds):
        texts.append(f"{_gone_text(gone)}.")
    if left := incident.left_nodes:
        verb = agreeing("is", "are", left)
        texts.append(f"{names_text(left)} {verb} no longer listed in DNS, and so not tested.")
    if (unreached := incident.unreached_nodes) and not incident.closed_in_doubt:
        texts.append(f"{names_text(unreached)} {agreeing('was', 'were', unreached)} not tested again.")
    return sentences(*texts)


def _retest_text(incident: Incident, place: Place) -> str:
    if not (retested := {node for results in incident.measured for node in results.retested_nodes}):
        return ""
    lost = {node.name for results in incident.measured for node in results.lost_nodes}
    failed, named = set(place.nodes) or lost, sorted(retested - {UNKNOWN})
    is_limited = failed and failed < retested and not incident.down_shards
    where = f", also at {names_text(sorted(failed))}" if is_limited else ""
    return sentences(f"It works again{where}.", f"Tested since: {names_text(named)}." if named else "")
