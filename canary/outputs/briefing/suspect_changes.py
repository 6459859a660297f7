"""Decides which changes before a failure are *suspect*, so that the next step may advise to undo them.

A new build on the failing nodes is suspect, unless one of these facts clears it:

    the failure is in the network, or is limited to the clients of a region
    the failure has outlasted the build                 `incident.cleared_builds`
    it has replaced the cause of an earlier incident    `_repairing`
    it works on other nodes                             `_working_elsewhere`
    it has returned since the onset, by a rollback      `_restored`
    it had worked for minutes, and no node stands out   `_long_before`

A suspect that no node runs any more is in `incident.withdrawn_builds` until tests show whether that helped.

The *scope* of an incident is the conditions that separate its failed tests from the others, such as a node or
a build. `Place` has the failing nodes. The *onset* (`onset_wall`) is when the incident's first failure began.
"""

from collections.abc import Sequence
from typing import NamedTuple

from canary.events import ASPECTS, Aspect, Deploy, FailingDelivery, Incident, NodeRollout
from canary.judge.place.place import Place
from canary.judge.place.suspects import is_on_a_link
from canary.judge.timeline.rollouts import SOON_S

SELDOM_TESTED = (Aspect.CONNECT, Aspect.READ, Aspect.LOOK)
"""New connections, reads and lookups are tested far less often than deliveries."""


class Suspects(NamedTuple):
    """The changes that may cause a failure."""

    running: tuple[str, ...] = ()
    """The suspect builds that some node still runs."""
    return_to: str = ""
    """The build to return to, if the usual rollback would restore another suspect."""
    gone: tuple[str, ...] = ()
    """The suspect builds, if no node runs any of them any more."""
    rollout: NodeRollout | None = None
    """The suspect rollout, which has brought no new build."""

    @property
    def await_test(self) -> bool:
        """True if they have been removed, and no test has shown yet whether that has helped."""
        return bool(self.gone) or (self.rollout is not None and self.rollout.undone_wall is not None)


def deploys_at(incident: Incident, place: Place) -> list[Deploy]:
    """Return the deploys on the failing nodes, or all if the failure is not limited to nodes."""
    # A failure of some accounts on all nodes points to no build. The exception is an incident that had
    # another scope before (`earlier`), as when it began on the first nodes of a deploy.
    if incident.users and not incident.earlier:
        return []
    deploys = list(incident.deploys)
    if place.nodes:
        deploys = [deploy for deploy in deploys if deploy.node in place.nodes]
    return deploys


def suspects_of(incident: Incident, place: Place) -> Suspects:
    """Return the rollout, and the new builds on the failing nodes, except what measured facts clear."""
    if incident.network_cause or is_on_a_link(incident.scope):
        return Suspects()
    suspects = _suspect_builds(incident, place)
    last_failure_wall = incident.last_failure_wall or incident.onset_wall
    if incident.rollout and incident.rollout.may_cause(last_failure_wall):
        return suspects._replace(rollout=incident.rollout)
    return suspects


def _suspect_builds(incident: Incident, place: Place) -> Suspects:
    deploys = deploys_at(incident, place)
    cleared = _cleared_builds(incident, place, deploys)
    builds = dict.fromkeys(deploy.build for deploy in deploys if deploy.build not in cleared)
    if running := tuple(build for build in builds if build not in incident.withdrawn_builds):
        return Suspects(running, _build_to_return_to(running, deploys))
    # No suspect runs any more. Without a suspect deploy, the scope may still name a build that is gone.
    blamed = tuple(builds or incident.scope.builds)
    if all(build in incident.withdrawn_builds for build in blamed):
        return Suspects(gone=blamed)
    return Suspects()


def _cleared_builds(incident: Incident, place: Place, deploys: Sequence[Deploy]) -> set[str]:
    cleared = {*incident.cleared_builds, *_repairing(incident), *_working_elsewhere(incident, place)}
    cleared |= _restored(incident)
    if place.is_chat_down or not place.nodes:  # no node stands out
        cleared |= _long_before(incident, deploys)
    return cleared


def _build_to_return_to(running: Sequence[str], deploys: Sequence[Deploy]) -> str:
    """Return the build to roll back to, or "" if that is simply the previous one.

    Suppose that b2 replaced b1 and failed, and that b3 has replaced b2 and fails too. `running` is then only
    b3, and the usual rollback would restore b2. This returns b1.
    """
    replaced = {deploy.was for deploy in deploys if deploy.build in running}.difference(running)
    for deploy in deploys:
        if deploy.build in replaced and deploy.was not in running:
            return deploy.was
    return ""


def _restored(incident: Incident) -> set[str]:
    """Return the builds that a deploy before the failure has replaced, and a later one has brought back.

    That was the rollback. To roll it back would restore the suspect.
    """
    before = [deploy for deploy in incident.deploys if deploy.wall <= incident.opened_wall]
    later = {deploy.build for deploy in incident.deploys if deploy.wall > incident.opened_wall}
    return later.intersection(deploy.was for deploy in before).difference(deploy.build for deploy in before)


def _repairing(incident: Incident) -> set[str]:
    """Return the builds that have replaced the cause of an earlier incident.

    They are not suspect, because a rollback would bring that incident back.
    """
    # `faulty_builds` are those whose removal has ended an earlier incident.
    faulty = {build for results in incident.measured for build in results.faulty_builds}
    # A faulty build of this incident does not clear its successor, which may have the same fault.
    faulty -= {deploy.build for deploy in incident.deploys}
    return {deploy.build for deploy in incident.deploys if deploy.was in faulty}


def _working_elsewhere(incident: Incident, place: Place) -> set[str]:
    """Return the builds that other nodes ran before the onset, unless the scope names them."""
    if not place.nodes:
        return set()
    elsewhere = [deploy for deploy in incident.deploys if deploy.node not in place.nodes]
    builds = {deploy.build for deploy in elsewhere if deploy.wall < incident.onset_wall}
    # A working node without a listed deploy is taken to have had its present build before the onset.
    failing_or_deployed = {*place.nodes, *(deploy.node for deploy in elsewhere)}
    for results in incident.measured:
        builds |= {node.build for node in results.connected_nodes if node.name not in failing_or_deployed}
    return builds.difference(incident.scope.builds)


def _long_before(incident: Incident, deploys: Sequence[Deploy]) -> set[str]:
    """Return the builds whose last deploy was more than `SOON_S` before the onset.

    They had passed many tests by then. That holds only for heartbeats: a function or a seldom tested aspect
    may have had its first test much later, so its failure clears no build.
    """
    if not isinstance(incident.subject, FailingDelivery) or ASPECTS[incident.kind] in SELDOM_TESTED:
        return set()
    recent = {deploy.build for deploy in deploys if deploy.wall >= incident.onset_wall - SOON_S}
    return {deploy.build for deploy in deploys} - recent
