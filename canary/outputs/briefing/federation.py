"""The words of briefings for shards that depend on separate chat services: homeservers that federate, or rooms on another server.

Such servers share no load balancer, message bus or store, so the usual advice does not apply.
"""

from canary.events import ASPECTS, Aspect, Conjunction, Kind, Rate, Rule, Scope, Topology
from canary.lists import list_text
from canary.outputs.briefing.suspects import is_link, scope_nodes
from canary.outputs.briefing.wordings import in_tense, names_text

VERBS = {
    Kind.UNDELIVERED: "[do|did] not reach {}",
    Kind.LATE: "[reach|reached] {} late",
    Kind.UNREPLAYED: "[are|were] missing on {} after a reconnect",
}
"""What happens to messages on their way to other homeservers, for the kinds of failure that federation can cause."""


def is_between_servers(rule: Rule, kind: Kind) -> bool:
    """Return True if the rule's failures are those of messages from some homeservers to others."""
    if kind not in VERBS or not (rule.sender_nodes and rule.receiver_nodes):
        return False
    best = rule.conjunctions[0]
    return not is_link(best) and (_has_one_direction(rule) or ("same_node", "no") in best)


def _has_one_direction(rule: Rule) -> bool:
    return set(rule.sender_nodes).isdisjoint(rule.receiver_nodes)


def has_only_remote_receivers(conjunction: Conjunction) -> bool:
    """Return True if the failure rate of a conjunction leaves out the messages that stay on their homeserver."""
    values = dict(conjunction)
    return values.get("same_node") == "no" or {"sender.node", "receiver.node"} <= values.keys()


def direction_words(rule: Rule, kind: Kind, is_over: bool) -> str:
    """Return the words that follow `messages`, such as `from a do not reach b`."""
    verb = in_tense(VERBS[kind], is_over)
    senders = names_text(rule.sender_nodes)
    if _has_one_direction(rule):
        return f"from {senders} {verb.format(names_text(rule.receiver_nodes))}"
    if len(rule.sender_nodes) == 2 and rule.sender_nodes == rule.receiver_nodes:
        first, second = (names_text([node]) for node in rule.sender_nodes)
        return f"from {first} {verb.format(second)}, and those from {second} {verb.format(first)}"
    return f"from {senders} {verb.format('other homeservers')}"


def stranded_sentence(stranded: int, lookups: Rate, is_over: bool) -> str:
    """Return what the lookups show if some heartbeats were only on their sender's homeserver."""
    subject = "They" if stranded >= lookups.total else "Some of them"
    if is_over:
        return f"{subject} were stored only on the sender's homeserver when they were looked up."
    return (
        f"{subject} are stored only on the sender's homeserver: a reload does not show them to the receiver."
    )


def federation_step(scope: Scope, kind: Kind, has_reached_receivers: bool) -> str:
    """Return the step for a failure of homeservers. Empty if the usual one applies.

    `has_reached_receivers` is True if the receivers' homeservers have stored the missing heartbeats.
    """
    rules = [rule for rule in scope.rules if is_between_servers(rule, kind)]
    if rules and has_reached_receivers and kind is Kind.UNDELIVERED:
        receivers = sorted({node for rule in rules for node in rule.receiver_nodes})
        return f"read the logs of {names_text(receivers)}"
    if rules:
        directions = list_text(list(dict.fromkeys(map(_direction, rules))))
        return f"check the federation {directions}: DNS, certificate, firewall, and the log of the sending homeserver"
    if nodes := scope_nodes(scope):
        return f"read the logs of {names_text(nodes)}"
    if ASPECTS[kind] in (Aspect.LIVE, Aspect.SESSION) and kind is not Kind.LOST:
        return "check that the homeservers run, and the federation between them"
    return ""


def _direction(rule: Rule) -> str:
    if _has_one_direction(rule):
        return f"from {names_text(rule.sender_nodes)} to {names_text(rule.receiver_nodes)}"
    return f"between {names_text(sorted({*rule.sender_nodes, *rule.receiver_nodes}))}"


def rooms_step(scope: Scope, kind: Kind, topology: Topology) -> str:
    """Return the step for a failure that the other server with the rooms can cause. Empty for any other."""
    # The sender's own server acknowledges a send.
    if not topology.rooms_server or kind is Kind.UNACKED or scope_nodes(scope):
        return ""
    server = names_text([topology.rooms_server])
    if kind is Kind.REJECTED:
        return f"check what the error names: it may come from {server}, the other server that has the rooms"
    return f"check {server} first, the other server that has the rooms, and the connection to it"
