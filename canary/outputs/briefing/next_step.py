"""The table that chooses the next step from measured facts. The first step that fits decides.

An alert always has a next step. One that changes production, such as a rollback, fits only if the place is
certain. `make reference` copies the table into the manual.

`advice_for` tests the `Findings` of a failure against each of the `STEPS`, and returns an `Advice`: a
`Remedy` with names, such as `ROLL_BACK` with `b2`. These types are in `advice.py`.

`step_conditions.py` has the conditions that need more than one line.
"""

from collections.abc import Callable
from typing import NamedTuple

from canary.events import Doubt, ErrorClass, Kind, NodeRollout, Unobserved
from canary.outputs.briefing import step_conditions as conditions
from canary.outputs.briefing.advice import NEW_NODES, Advice, Findings, Remedy
from canary.outputs.briefing.step_conditions import Names
from canary.outputs.briefing.suspect_changes import Suspects
from canary.outputs.briefing.wordings import ERRORS

_AT_NODES = frozenset(
    {
        Remedy.TAKE_OUT,
        Remedy.CLOSE_CONNECTIONS,
        Remedy.READ_LOGS,
        Remedy.CHECK_LOST_NODE,
        Remedy.TRY_OTHER_ACCOUNT,
    }
)
"""The actions that apply to nodes, so that `Advice.names` has names of nodes."""


class Step(NamedTuple):
    """A row of the table. It fits if `applies` returns True, and `names` does not return None."""

    condition: str
    """In words, for the manual."""
    action: Remedy
    applies: Callable[[Findings], bool] = lambda findings: True
    names: Callable[[Findings], Names] = lambda findings: ()
    """Returns the names in the advice."""


def _error_step(error_class: ErrorClass, action: Remedy) -> Step:
    words = ERRORS[error_class]
    return Step(
        f"the class of error is *{words}*", action, lambda findings: findings.error_class is error_class
    )


STEPS = (
    Step("people are in canary's rooms", Remedy.REMOVE_PEOPLE, lambda findings: findings.has_people),
    Step(
        "canary reaches too few nodes",
        Remedy.REACH_MORE_NODES,
        lambda findings: findings.coverage is not None,
    ),
    Step("it is closed, and no test has shown a repair", Remedy.TEST_NODES, names=conditions.nodes_in_doubt),
    Step(
        "it is closed, because a restart of canary has ended the failing connections",
        Remedy.TEST_OLD_CLIENT,
        lambda findings: findings.unobserved is Unobserved.RESTARTED,
    ),
    _error_step(ErrorClass.NO_POD_READY, Remedy.CHECK_PODS),
    _error_step(ErrorClass.NO_POD_SELECTED, Remedy.CHECK_SELECTOR),
    Step("only HTTP/2 fails", Remedy.CHECK_HTTP2, lambda findings: findings.fails_only_over_http2),
    Step(
        "no packet is acknowledged, and only one region tests the chat",
        Remedy.TRY_ELSEWHERE,
        names=conditions.only_region_without_packets,
    ),
    Step(
        "the chat works for peers, and TCP shows no fault",
        Remedy.CHECK_REGION,
        names=conditions.regions_on_sound_network,
    ),
    Step(
        "TCP shows a fault, or only some regions fail",
        Remedy.CHECK_NETWORK,
        names=conditions.regions_on_bad_network,
    ),
    Step("named nodes keep restarting", Remedy.READ_LOGS, names=lambda findings: findings.restarting or None),
    Step(
        "a node without a name keeps restarting",
        Remedy.FIND_RESTARTING,
        lambda findings: findings.restarting == (),
    ),
    _error_step(ErrorClass.CERTIFICATE, Remedy.RENEW_CERTIFICATE),
    _error_step(ErrorClass.NAME_NOT_FOUND, Remedy.CHECK_DNS),
    Step("the way in fails, and the nodes work", Remedy.CHECK_WAY_IN, conditions.fails_at_way_in),
    Step(
        "the failing nodes got a suspect build",
        Remedy.ROLL_BACK,
        names=lambda findings: findings.suspects.running or None,
    ),
    Step(
        "the suspect builds are gone, and not tested since",
        Remedy.AWAIT_TESTS,
        names=lambda findings: findings.suspects.gone or None,
    ),
    Step(
        "the nodes of a suspect rollout are gone, and not tested since",
        Remedy.AWAIT_TESTS,
        names=conditions.undone_rollout,
    ),
    Step(
        "newer nodes have begun to replace those of a suspect rollout",
        Remedy.CHECK_ROLLOUT,
        lambda findings: findings.suspects.rollout is not None and findings.suspects.rollout.is_being_undone,
    ),
    Step("a suspect rollout has a new ReplicaSet", Remedy.UNDO_ROLLOUT, names=conditions.new_replica_set),
    # A suspect rollout without a new ReplicaSet. `advice_text` adds `advice_without_rollout` to its words.
    Step(
        "it has none; the step begins with *if that was a rollout*, and adds the next that fits",
        Remedy.UNDO_ROLLOUT,
        lambda findings: findings.suspects.rollout is not None,
    ),
    Step("connections break at one age", Remedy.CHECK_TIME_LIMIT, lambda findings: findings.breaks_at_age),
    Step(
        "some accounts fail on every node",
        Remedy.CHECK_ACCOUNTS,
        lambda findings: findings.place.users is not None,
    ),
    Step(
        "a rate limit refuses heartbeats, or ends their sessions",
        Remedy.SLOW_DOWN,
        conditions.limits_heartbeats,
    ),
    _error_step(ErrorClass.RATE_LIMIT, Remedy.CHECK_RATE_LIMIT),
    Step(
        "`canary check` names no node, and a mistake in the chat's description can cause the failure",
        Remedy.CHECK_DESCRIPTION,
        names=conditions.doubted_steps,
    ),
    Step("logins are refused, and not only by some nodes", Remedy.CHECK_LOGIN, conditions.refuses_logins),
    _error_step(ErrorClass.SCRIPT, Remedy.CHECK_SCRIPT),
    Step("the chat is down", Remedy.CHECK_SERVERS, conditions.is_down),
    Step(
        "a function cannot be tested",
        Remedy.CHECK_TEST_CLIENTS,
        lambda findings: findings.kind is Kind.UNMEASURED,
        names=lambda findings: [findings.function],
    ),
    Step("messages fail between homeservers", Remedy.CHECK_FEDERATION, names=conditions.federating_servers),
    Step(
        "the rooms are on another server, and no node is named",
        Remedy.CHECK_ROOMS_SERVER,
        names=conditions.rooms_server,
    ),
    Step(
        "calls fail behind one address, and a node has not been reached since they began to",
        Remedy.CHECK_LOST_NODE,
        names=lambda findings: [node.name for node in findings.place.lost] or None,
    ),
    Step(
        "one node fails that is no longer listed, and the others work",
        Remedy.CLOSE_CONNECTIONS,
        names=conditions.nodes_taken_out,
    ),
    Step(
        "one node fails or nodes are down, and the others work",
        Remedy.TAKE_OUT,
        names=conditions.nodes_to_take_out,
    ),
    Step(
        "nodes are named, but one test account may explain that",
        Remedy.TRY_OTHER_ACCOUNT,
        lambda findings: findings.place.doubt is Doubt.ONE_ACCOUNT,
        names=conditions.reached_nodes,
    ),
    Step("messages fail only between nodes", Remedy.CHECK_NODE_LINKS, conditions.is_between_nodes),
    Step("only older connections fail", Remedy.RECONNECT_CLIENTS, conditions.only_old_connections_fail),
    Step(
        "only new connections get no messages",
        Remedy.CHECK_SUBSCRIPTIONS,
        conditions.only_new_connections_miss_messages,
    ),
    Step(
        "all test clients are disconnected",
        Remedy.CHECK_SERVERS,
        lambda findings: findings.has_no_session,
    ),
    Step("nodes are named that canary still reaches", Remedy.READ_LOGS, names=conditions.reached_nodes),
    Step(
        "one function fails on all tested nodes; the step names its usual parts",
        Remedy.CHECK_FUNCTION,
        names=conditions.function_failing_everywhere,
    ),
    Step("all tested nodes fail, or every recent test", Remedy.CHECK_SHARED, conditions.fails_everywhere),
    Step("new connections fail, in an alert", Remedy.CHECK_PROXY, conditions.is_alert_for_connections),
    Step("any other alert", Remedy.READ_CHAT_LOGS, lambda findings: findings.is_alert),
)


def advice_for(findings: Findings) -> Advice | None:
    """Return the advice of the first step that fits, or None."""
    for step in STEPS:
        if step.action.changes_production and not findings.place.is_certain:
            continue
        names = step.names(findings) if step.applies(findings) else None
        if names is not None:
            to_build = findings.suspects.return_to if step.action is Remedy.ROLL_BACK else ""
            return Advice(step.action, tuple(names), to_build)
    return None


def advice_without_rollout(findings: Findings, rollout: NodeRollout) -> Advice:
    """Return the advice for the case that the new nodes are no rollout, such as after a scale-up.

    It names a node only if that is the only new one, and is not leaving already. During a rollout, the tests
    can point to the wrong node: the last old one, or the first one of a rollback, differs from all others
    just as a faulty one does.
    """
    advice = advice_for(findings._replace(suspects=Suspects(), is_alert=False))
    if advice and advice.action not in _AT_NODES:
        return advice
    is_one_listed = len(rollout.new_nodes) == 1 and rollout.new_nodes[0] not in findings.unlisted
    if advice and is_one_listed and advice.names == rollout.new_nodes:
        return advice
    return Advice(Remedy.READ_LOGS, (NEW_NODES,))
