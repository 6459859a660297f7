"""Decides for each function in a spot check whether it works, or where and why it fails.

A function gets the first of these states that fits:

    FAILED      a probe has failed
    OFF         the chat answers that the function is switched off. Such a probe has a `remedy`
    UNCHECKED   it was left out on purpose: it is too slow for a check (not `quick`), or must wait for a rate
                limit (`RATIONED`). The check can still be healthy
    UNJUDGED    it was probed, and a result is missing or proves nothing. The check cannot be healthy
    OK          all probes have worked. A `caveat` states what they cannot show on this chat
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from statistics import mode
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.events import (
    UNACCEPTED,
    UNKNOWN,
    Canary,
    End,
    Excuse,
    Kind,
    Observation,
    Probed,
    Rate,
    ReplyPart,
    Rule,
    Scope,
)
from canary.judge.place.evident import evident_scope, nodes_in
from canary.judge.probe_results import KIND_REASONS, FunctionState, first_error
from canary.judge.record.rates import rates_of
from canary.judge.spotcheck.latency import median_ms
from canary.probe_plan import ProbeGroup


class CheckedFunction(Struct, frozen=True):
    """The result of one function on one shard."""

    shard: str
    function: str
    state: FunctionState
    pages: bool = True
    """False if an incident of this function only makes a ticket. The check fails in both cases."""
    nodes: dict[str, FunctionState] = {}
    """The result on each node that took part. A node is not marked for failures that another explains."""
    worked: int = 0
    """The results that were right and in time. A probe has one result for each user that must see it."""
    failed: int = 0
    latency_ms: float | None = None
    """The median of those that worked."""
    kind: Kind | None = None
    """The most frequent kind of failure."""
    where: str = ""
    """`scope` in words, such as `edits to clients of n2`. Only the summary of a check has it."""
    probe: str = ""
    """The id of a probe that failed."""
    step: str = ""
    """The step in which that probe failed."""
    reason: str = ""
    """Why it failed, why the function was not judged, or what its success does not show."""
    remedy: str = ""
    """What the operator must change, if the chat has answered that the function is switched off."""
    scope: Scope = Scope((), Rate(0, 0))
    """What the failures have in common. It has no rule if the chat does not name its nodes."""
    reply_ms: dict[ReplyPart, float] = {}
    """For an assistant: the median time of each part of its replies."""


class _Result(NamedTuple):
    """The result of one probe for one user."""

    probed: Probed
    observation: Observation
    sender: str
    """The node of the user that acted."""
    receiver: str
    """The node of the user that had to see the result."""

    @property
    def path(self) -> tuple[str, str]:
        """The two nodes that the probe has used. A call that was not accepted has used only the sender's."""
        if self.observation.failed in UNACCEPTED:
            return self.sender, self.sender
        return self.sender, self.receiver


def check_functions(groups: Sequence[ProbeGroup], probes: Iterable[Probed]) -> list[CheckedFunction]:
    """Return the result of each group, given the results of one round of its probes."""
    probes = list(probes)
    user_nodes = _nodes_of_users(groups, probes)
    by_group = defaultdict[tuple[str, str], list[Probed]](list)
    for probed in probes:
        by_group[probed.shard, probed.function].append(probed)
    return [_check(group, by_group[group.shard, group.function.name], user_nodes) for group in groups]


def _nodes_of_users(groups: Sequence[ProbeGroup], probes: Sequence[Probed]) -> dict[str, str]:
    """Return the node of each user, for the results in which the chat has not named it.

    That is the name that the chat gave to others at the same address, or else the configured one.
    """
    users: dict[str, Canary] = {}
    for group in groups:
        users.update({user.name: user for user in group.canaries if user.node})
    node_at_url: dict[str, str] = {}
    for probed in probes:
        receivers = [observation.receiver for observation in probed.observations]
        for end in (probed.sender, *receivers):
            if end.node != UNKNOWN and end.canary in users:
                node_at_url[users[end.canary].url] = end.node
    return {name: node_at_url.get(user.url, user.node) for name, user in users.items()}


def _check(group: ProbeGroup, probes: Sequence[Probed], user_nodes: Mapping[str, str]) -> CheckedFunction:
    all_results = _results(probes, user_nodes)
    # A probe that must wait for a rate limit does not make the check inconclusive.
    results = [result for result in all_results if result.observation.cause is not Excuse.RATIONED]
    failed = [result for result in results if result.observation.failed]
    unjudged = [result for result in results if not result.observation.is_judged]
    worked = _worked(results)
    checked = CheckedFunction(
        shard=group.shard,
        function=group.function.name,
        state=FunctionState.OK,
        pages=group.function.pages,
        nodes=_node_states(results, worked, unjudged, failed),
        worked=len(worked),
        failed=len(failed),
        latency_ms=median_ms(result.observation.latency_s for result in worked),
        reply_ms=_reply_ms(probes),
    )
    if failed:
        return _with_failure(checked, failed, worked)
    switched_off = [probed for probed in probes if probed.remedy]
    if switched_off:
        return replace(
            checked,
            state=FunctionState.OFF,
            nodes=dict.fromkeys(checked.nodes, FunctionState.OFF),
            reason=first_error(switched_off[0]),
            remedy=switched_off[0].remedy,
        )
    if not group.function.quick:
        return replace(checked, state=FunctionState.UNCHECKED)
    if all_results and not results:  # all were `RATIONED`
        return replace(checked, state=FunctionState.UNCHECKED, reason=all_results[0].observation.reason)
    probers = {route.sender for route in group.routes}  # each must have made one probe
    if unjudged or not worked or len(probes) < len(probers):
        reasons = [result.observation.reason for result in unjudged if result.observation.reason]
        reason = reasons[0] if reasons else "not every probe has a result"
        return replace(checked, state=FunctionState.UNJUDGED, reason=reason)
    return replace(checked, reason=group.caveat)


def _reply_ms(probes: Sequence[Probed]) -> dict[ReplyPart, float]:
    times_s = [probed.reply_times_s for probed in probes]
    medians_ms = {part: median_ms(times.get(part) for times in times_s) for part in ReplyPart}
    return {part: ms for part, ms in medians_ms.items() if ms is not None}


def _results(probes: Sequence[Probed], user_nodes: Mapping[str, str]) -> list[_Result]:
    def node_of(end: End) -> str:
        return user_nodes.get(end.canary, UNKNOWN) if end.node == UNKNOWN else end.node

    has_worked = any(_has_worked(observation) for probed in probes for observation in probed.observations)
    results = []
    for probed in probes:
        for observation in probed.observations:
            receiver = observation.receiver
            if probed.remedy and has_worked:
                # A function that works on one node is not switched off for the chat, so the refusal of
                # another node is a failure.
                observation = Observation(receiver, Kind.REJECTED, reason=first_error(probed))
            results.append(_Result(probed, observation, node_of(probed.sender), node_of(receiver)))
    return results


def _has_worked(observation: Observation) -> bool:
    return observation.is_judged and not observation.failed


def _worked(results: Sequence[_Result]) -> list[_Result]:
    # A probe for leaks also expects its message at the members, only to prove that it was sent. If the
    # message has leaked, these arrivals do not count as successes.
    leaked = {result.probed.id for result in results if result.observation.failed is Kind.MISDELIVERED}
    return [
        result for result in results if _has_worked(result.observation) and result.probed.id not in leaked
    ]


def _node_states(
    results: Sequence[_Result], worked: list[_Result], unjudged: list[_Result], failed: list[_Result]
) -> dict[str, FunctionState]:
    # Each line overrides those before it.
    states = dict.fromkeys(_nodes_of(results), FunctionState.UNJUDGED)
    states |= dict.fromkeys(_nodes_of(worked), FunctionState.OK)
    states |= dict.fromkeys(_blamed_nodes(unjudged, worked + failed), FunctionState.UNJUDGED)
    states |= dict.fromkeys(_blamed_nodes(failed, worked), FunctionState.FAILED)
    if len(states) > 1:  # UNKNOWN is listed only if no node has a name
        states.pop(UNKNOWN, None)
    return {node: states[node] for node in sorted(states)}


def _with_failure(
    checked: CheckedFunction, failed: Sequence[_Result], worked: Sequence[_Result]
) -> CheckedFunction:
    kind = mode(result.observation.failed for result in failed if result.observation.failed)
    example = next(result for result in failed if result.observation.failed is kind)
    checked = replace(
        checked,
        state=FunctionState.FAILED,
        kind=kind,
        scope=_scope_of(failed, worked),
        probe=example.probed.id,
        remedy=example.probed.remedy,
    )
    failed_steps = [step for step in example.probed.steps if step.error]
    if not failed_steps:
        return replace(checked, reason=example.observation.reason or KIND_REASONS.get(kind, ""))
    # Each receiver may have a step of its own.
    own_steps = [step for step in failed_steps if step.canary == example.observation.receiver.canary]
    step = (own_steps or failed_steps)[0]
    return replace(checked, step=step.name, reason=step.error)


def _nodes_of(results: Iterable[_Result]) -> set[str]:
    return {node for result in results for node in (result.sender, result.receiver)}


def _scope_of(chosen: Sequence[_Result], others: Sequence[_Result]) -> Scope:
    """Return the place that sets the `chosen` results apart from the `others`."""
    has_named_node = any(node != UNKNOWN for node in _nodes_of(chosen))
    if has_named_node and not others:
        everywhere = Rule(((),), Rate(len(chosen), len(chosen)))  # a rule without a condition
        return Scope((everywhere,), Rate(0, 0))
    results = [(result.path, True) for result in chosen] + [(result.path, False) for result in others]
    return evident_scope(rates_of(results))


def _blamed_nodes(chosen: Sequence[_Result], others: Sequence[_Result]) -> set[str]:
    """Return the nodes that set the `chosen` results apart. If none does, return all that they have used."""
    return nodes_in(_scope_of(chosen, others)) or _nodes_of(chosen)
