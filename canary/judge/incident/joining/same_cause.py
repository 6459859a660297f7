"""Decides whether the incidents of two functions on one shard have one cause. When in doubt they have, as in `cause.py`."""

from collections.abc import Mapping

from canary.events import Incident
from canary.functions import Function


def begin_together(one: Incident, other: Incident, functions: Mapping[str, Function]) -> bool:
    """Return True if both may have begun at the same moment. A function shows a failure only at its next probe."""
    probed = [functions[part.function] for part in (one, other) if part.function in functions]
    uncertain_s = max((function.period_s + function.deadline_s for function in probed), default=0.0)
    return abs(one.onset_wall - other.onset_wall) <= uncertain_s


def have_one_cause(one: Incident, other: Incident, functions: Mapping[str, Function]) -> bool:
    """Return True if both share a build or a node, or if they begin together and are not on different nodes."""
    if _named_builds(one) & _named_builds(other):
        return True
    is_together = begin_together(one, other, functions)
    shares_a_build = bool(_builds(one) & _builds(other))
    here, there = _nodes(one), _nodes(other)
    if here and there:
        # During a rollout, each function may have met another one of the new nodes first.
        return bool(here & there) or (is_together and shares_a_build)
    return is_together or shares_a_build or one.function == other.function


def _named_builds(part: Incident) -> set[str]:
    return {build for rule in part.scope.rules for build in rule.builds}


def _builds(part: Incident) -> set[str]:
    """Return the builds that its scope names, and those that were deployed where it fails."""
    nodes = _nodes(part)
    deployed = {deploy.build for deploy in part.deploys if not nodes or deploy.node in nodes}
    return _named_builds(part) | deployed


def _nodes(part: Incident) -> set[str]:
    """Return the nodes to which any explanation limits the failure; none if it is not limited to nodes."""
    nodes = set[str]()
    for rule in part.scope.rules:
        keys = {key for words in rule.conjunctions for key, _ in words}
        for end, names in (("sender", rule.sender_nodes), ("receiver", rule.receiver_nodes)):
            if keys & {end, f"{end}.node", f"{end}.build"}:
                nodes.update(names)
    return nodes
