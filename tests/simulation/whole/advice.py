"""Judges the next step of a message: it must be right for a disruption that the chat has had."""

from collections.abc import Iterator

from canary.outputs.briefing import Briefing
from canary.outputs.briefing.advice import NEW_NODES, Advice, Remedy
from canary.outputs.briefing.briefing import findings_of
from canary.outputs.briefing.next_step import advice_without_rollout
from canary.testing.memory import GOOD
from tests.simulation.disruptions import FAULTS, NODE
from tests.simulation.tolerances import DEPLOY_BLAMED_S
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.evidence import Evidence, Falsehood
from tests.simulation.whole.record import Use

AT_NODES = {
    Remedy.READ_LOGS,
    Remedy.TAKE_OUT,
    Remedy.CLOSE_CONNECTIONS,
    Remedy.CHECK_LOST_NODE,
    Remedy.TRY_OTHER_ACCOUNT,
}
AT_ALL_NODES = {Remedy.CHECK_SHARED, Remedy.CHECK_SERVERS, Remedy.CHECK_REGION, Remedy.CHECK_PROXY}
"""These are also right for the fault of a node, if the canaries use no other."""
OF_A_BUILD = {Remedy.ROLL_BACK, Remedy.CHECK_NODE_LINKS, Remedy.CHECK_FUNCTION, *AT_NODES, *AT_ALL_NODES}
OF_A_NODE = {Remedy.FIND_RESTARTING, *AT_NODES, *AT_ALL_NODES}
OF_A_LINK = {Remedy.CHECK_NETWORK, Remedy.CHECK_REGION, Remedy.TRY_ELSEWHERE, Remedy.CHECK_SERVERS}

RIGHT: dict[str, set[Remedy]] = {
    **dict.fromkeys(FAULTS, OF_A_BUILD),
    **dict.fromkeys(NODE, OF_A_NODE),
    "deaf on old sessions": {Remedy.RECONNECT_CLIENTS, *OF_A_BUILD},
    "refuses": {Remedy.SLOW_DOWN, *OF_A_BUILD},  # with HTTP 429
    "distrusts": {Remedy.CHECK_LOGIN, *AT_NODES, *AT_ALL_NODES},
    "bad rollout": OF_A_BUILD,
    "functions broken": OF_A_BUILD,
    "rollout": {Remedy.ROLL_BACK},  # no client can acquit a build if a failure follows it at once
    "quorum lost": AT_ALL_NODES,
    "all down": AT_ALL_NODES,
    "oracles blind": {Remedy.CHECK_SHARED},
    "calls refused": {Remedy.CHECK_FUNCTION, *AT_NODES, *AT_ALL_NODES},
    "outage spreads": {*AT_NODES, *AT_ALL_NODES},
    "sessions closed": {Remedy.FIND_RESTARTING, Remedy.READ_LOGS, Remedy.CHECK_TIME_LIMIT},
    "pod replaced": {Remedy.READ_LOGS},
    "link cut": OF_A_LINK,
    "unplugged": OF_A_LINK,
    "user banned": {Remedy.CHECK_ACCOUNTS, Remedy.CHECK_LOGIN, Remedy.READ_LOGS, Remedy.TRY_OTHER_ACCOUNT},
    "accounts deaf": {Remedy.CHECK_REGION, Remedy.CHECK_ACCOUNTS, Remedy.READ_LOGS, Remedy.TRY_OTHER_ACCOUNT},
}
"""The actions that are right for each kind of disruption."""

ABOUT_CANARY = {Remedy.TEST_NODES, Remedy.TEST_OLD_CLIENT, Remedy.CHECK_TEST_CLIENTS, Remedy.REACH_MORE_NODES}
"""These follow from what canary could not test, whatever has failed."""
WITHOUT_CAUSE = {Remedy.READ_CHAT_LOGS, Remedy.AWAIT_TESTS}
"""These claim no cause. They are wrong only beside a place that calls for a step of its own."""


def false_advice(
    evidence: Evidence, message: Alert, brief: Briefing, failed: list[Use]
) -> Iterator[Falsehood]:
    """Yield what is wrong with the advice. `failed` are the uses that have failed as the message states."""
    advice, said = brief.advice, repr(brief.next_step)
    findings = findings_of(message.incident)
    # These claim no cause, so the step for the case that it was no rollout must be right.
    if advice in (Advice(Remedy.UNDO_ROLLOUT), Advice(Remedy.CHECK_ROLLOUT)):
        advice = advice_without_rollout(findings, findings.suspects.rollout)
    if advice is None and not message.incident.has_stopped:
        yield Falsehood("advice", "there is none", "the failure goes on")
    if advice is not None and advice.action in WITHOUT_CAUSE and _needs_advice(message, brief):
        yield Falsehood("advice", said, "the message names a place that fails now")
    if advice is None or advice.action in ABOUT_CANARY | WITHOUT_CAUSE:
        return
    if advice.action in {Remedy.ROLL_BACK, *AT_NODES} and advice.names[0] not in brief.next_step:
        yield Falsehood("advice", said, f"it lacks {advice.names[0]}")
    if message.incident.has_stopped:
        yield Falsehood("advice", said, "the failure has stopped")
    if (causes := _causes(evidence, message)) and not any(advice.action in RIGHT[kind] for kind in causes):
        yield Falsehood("advice", said, f"that is wrong for {sorted(causes)}")
    if advice.action is Remedy.ROLL_BACK:
        suspects = {build for use in failed for build in _suspected_builds(use)}
        if innocent := set(advice.names) - suspects:
            yield Falsehood("advice", said, f"nothing has failed through {min(innocent)}")
    if advice.action in AT_NODES and (
        others := set(advice.names) - {NEW_NODES} - _named_nodes(message, brief)
    ):
        yield Falsehood("advice", said, f"the message reports no failure at {min(others)}")
    if advice.action in (Remedy.TAKE_OUT, Remedy.CLOSE_CONNECTIONS):
        world = evidence.run.site.stage.world
        nodes = {node.name for shard in evidence.shards for node in world.nodes_of(shard)}
        if nodes <= set(map(evidence.node, advice.names)):
            yield Falsehood("advice", said, "no node would remain")


def _needs_advice(message: Alert, brief: Briefing) -> bool:
    place, incident = brief.place, message.incident
    is_undone = incident.rollout is not None and incident.rollout.undone_wall is not None
    awaits_test = incident.has_stopped or incident.withdrawn_builds or is_undone
    reached = set(place.nodes) - set(incident.unreached_nodes)
    return bool(reached or place.is_chat_down or place.users) and not awaits_test


def _causes(evidence: Evidence, message: Alert) -> set[str]:
    """Return the kinds of the disruptions that may explain a message. A scripted play has none."""
    from_at = message.at - message.incident.duration_s - DEPLOY_BLAMED_S - 60.0
    near = [one for one in evidence.run.disruptions if one.touches(from_at, message.at) and one.kind in RIGHT]
    own = [one for one in near if one.shard in ("", *evidence.shards)]
    return {one.kind for one in own} if any(one.grave or one.functions for one in own) else set()


def _named_nodes(message: Alert, brief: Briefing) -> set[str]:
    return {*brief.place.nodes, *message.incident.restarting}


def _suspected_builds(failed: Use) -> set[str]:
    """Return the builds that took part in a failed use, without the good one if it has met another."""
    builds = {failed.sender.build, failed.receiver.build}
    return (builds - {GOOD.name} or builds) | {failed.receiver.session_build}
