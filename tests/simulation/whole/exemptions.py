"""The list of all that the checks of messages and alerts let pass, each with the reason why.

An entry must state why no client could do better, and hold only at the time and place of that reason.
"""

from math import ceil, inf, log, sqrt

from canary.events import Conjunction, Incident, Kind, Occasion, Rate, Rule
from canary.functions import FUNCTIONS, TEXT, Trait
from tests.simulation.disruptions import Disruption
from tests.simulation.tolerances import DRAIN_FACTORS, MISSED_SHARE, STAY_S, TURN_S
from tests.simulation.whole.deployment import shard_in_chat
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.play import EVIDENCE_S, Run
from tests.simulation.whole.record import Use

# --- evidence takes time ------------------------------------------------------------------------------------

SESSION_KNOWN_S = 7.0
"""A new session is not known to all agents before they have exchanged their states."""

REFUTING = 7.0
"""A partial failure has pauses. It has ended after so many times the usual number of uses between two
failures, which chance produces once in a thousand times."""

PROVING = 12
PROVING_PROBES = 5
"""Healthy chats lose single messages too. An alert is due after so many rounds with a failure."""

CROSS_CHECK_S = 90.0
"""An alert about accounts may come so much later. Only trials on other nodes tell an account from a node."""

LAST_S = 60.0
"""A false message may stay the last one for so long. Without pauses, updates would flood their reader."""

SELDOM_PROBED = {"catch_up", "idle_session"}
"""One test of these functions waits for minutes, so they keep their own periods."""


def probe_period_s(run: Run, function: str) -> float:
    return FUNCTIONS[function].period_s if function in SELDOM_PROBED else run.options.probe_period_s


def share_error(incident: Incident, said: Rate) -> float:
    """A share in the JSON depends on where its count begins, by up to its standard error.

    The first seconds without a session are excused, because they may be a restart. The shares that an alert
    shows are those of its rows, which `figures.py` judges.
    """
    if incident.function != TEXT:
        return 0.15  # the chat records the steps of probes, and canary counts their results
    least = 0.1 if Kind.DETACHED in incident.kinds else 0.05
    return min(max(0.5 / sqrt(said.total), least), 0.15)


def known_s(run: Run, function: str) -> float:
    """The last uses do not count against a message: their results await a deadline or the audit window."""
    return 15.0 + run.options.period_s if function == TEXT else EVIDENCE_S + run.options.probe_period_s


def session_down_s(run: Run) -> float:
    config = run.site.deployment.config()
    return max(config.session_down_s(shard.name) for shard in config.shards)


def drain_s(run: Run, kind: Kind) -> float:
    """A node that drains refuses new sessions and reads for so long, before it ends the open sessions."""
    return DRAIN_FACTORS.get(kind, 0) * session_down_s(run)


def stale_dns_s(run: Run, kind: Kind) -> float:
    """DNS may list stopped pods and hide their successors. So a missing session counts only after so long."""
    is_excused = kind is Kind.DETACHED and run.options.chat.access == "pods"
    return session_down_s(run) if is_excused else 0.0


def retest_s(run: Run, function: str) -> float:
    """A place may count as failing until its next test. The rarest tests are renewals and long waits."""
    return (600.0 if function in SELDOM_PROBED else run.options.renew_s) + known_s(run, function)


def is_other_end(run: Run, rule: Rule, place: Conjunction) -> bool:
    """A rule that blames one node lists the nodes at the other end of its failed messages, and blames none.

    Behind a load balancer, no client can return to those at will. So only a success there refutes them.
    """
    blamed = {key for conjunction in rule.conjunctions for key, _ in conjunction if key.endswith(".node")}
    is_listed = place != rule.conjunctions[0] and blamed.isdisjoint(key for key, _ in place)
    return run.options.chat.access == "balancer" and bool(blamed) and is_listed


def reach_s(run: Run, fault: Disruption) -> float:
    """No client can choose its node behind a load balancer. The search may take what `canary config` states.

    It has no limit if the balancer chooses by the source. Users of probes and scheduled runs take no turns.
    """
    if run.options.chat.access != "balancer" or (fault.functions and fault.place == fault.shard):
        return 0.0
    config = run.hosts[0].lives[0].plan.config
    if run.options.chat.policy == "by source" or fault.functions or run.options.is_scheduled:
        return inf
    shard = config.shards[0]
    timing, moving = config.heartbeat.of(shard.name), max(len(shard.entries) - 1, 1)
    stay_s = max(STAY_S, 2 * timing.period_s + timing.deadline_s)
    every_s = max(TURN_S, stay_s / moving) + 1 if shard.min_nodes > 1 else timing.renew_s / moving
    return every_s * ceil(log(MISSED_SHARE) / log(1 - 1 / max(run.options.nodes, 2)))


# --- one fault explains another -----------------------------------------------------------------------------

AT_THEIR_NODES = {Kind.UNDELIVERED, Kind.REJECTED, Kind.UNACKED, Kind.DETACHED}
NEEDED_BY = {Kind.UNCONNECTABLE: Trait.NEEDS_NEW_SESSION, Kind.UNREADABLE: Trait.NEEDS_STORE}
PARTIAL_S = 60.0
"""A node that fails only some messages may work for so long by chance."""


def is_by_text(
    run: Run, fault: Disruption, function: str, failed: list[Use], from_at: float, until_at: float
) -> bool:
    """A probe needs two nodes on which messages work. Without them, an open alert about text stands for it.

    Messages that are slow, altered or badly stored spoil the probes of all nodes, which share them.
    """
    if function == TEXT or not (kinds := _alerted_kinds(run, fault.shard, from_at, until_at)):
        return False
    unneeded = {kind for kind, trait in NEEDED_BY.items() if trait not in FUNCTIONS[function].traits}
    if kinds - AT_THEIR_NODES - unneeded:
        return True
    nodes = {node.name for node in run.site.stage.world.in_service(fault.shard)}
    near = (use for use in failed if use.function == TEXT and from_at - PARTIAL_S <= use.at <= until_at)
    working = nodes.difference(
        *((use.sender.node, use.receiver.node) for use in near if use.kinds & AT_THEIR_NODES)
    )
    if run.options.chat.access == "balancer":  # a probe may meet any node
        return working != nodes
    return len(working) < 2 or fault.place in nodes - working


def _alerted_kinds(run: Run, shard: str, from_at: float, until_at: float) -> set[Kind]:
    """Return the kinds in the alerts about text on a shard that were open in this time."""
    sent = [
        one
        for one in run.site.internet.alerts
        if one.is_of_failure and one.at <= until_at and one.incident.function == TEXT
        if shard in map(shard_in_chat, one.incident.shards)
    ]
    last = {one.subject: one for one in sent}.values()
    return {kind for one in last if not one.closes or one.at >= from_at for kind in one.incident.kinds}


# --- the agent cannot see or send ---------------------------------------------------------------------------


def cannot_send(run: Run, from_at: float, until_at: float) -> bool:
    """No message gets through. These disruptions concern all machines, so no peer can send it."""
    kinds = {"destinations down", "stalled", "unplugged"}
    return any(one.kind in kinds and one.touches(from_at, until_at) for one in run.disruptions)


def has_no_sender(run: Run, shard: str, from_at: float, until_at: float) -> bool:
    """The agent that sends to a shard has not run all the time. Its peers then have nothing to receive."""
    return not any(
        canary.sends and shard_in_chat(canary.shard) == shard
        for host in run.hosts
        for life in host.lives
        if life.from_at <= from_at and until_at <= life.until_at
        for canary in life.plan.canaries
    )


def has_restarted(run: Run, machine: str, from_at: float, until_at: float) -> bool:
    """The evidence for an alarm ends with its agent. That excuses no peer which has seen the fault too."""
    (host,) = (host for host in run.hosts if host.machine.name == machine)
    return not any(life.from_at <= from_at and until_at <= life.until_at for life in host.lives)


def is_unwritten(run: Run, machine: str, at: float) -> bool:
    """An incident is lost if its agent ends before it could send it, and the disk had no room for it."""
    return any(
        one.kind == "disk full" and one.place.startswith(machine) and one.touches(at - 1, at + 1)
        for one in run.disruptions
    )


# --- scheduled runs -----------------------------------------------------------------------------------------


def is_forgotten(run: Run, message: Alert, at: float) -> bool:
    """A run without the journal of a message cannot know of it. Only a pager ignores a needless end."""
    (host,) = (host for host in run.hosts if host.machine.name == message.machine)
    return message.destination != "pager" and any(message.at < one <= at for one in host.journal_lost_at)


def is_searching(run: Run, incident: Incident, at: float) -> bool:
    """While an agent searches for a failure whose connections have ended, no test can show its end.

    Doubt is no message, so the last one stands until the search has a result.
    """
    for life in (life for host in run.hosts for life in host.lives if life.from_at <= at <= life.until_at):
        states = {event.incident.id: event.incident for changed_at, event in life.changes if changed_at <= at}
        for state in states.values():
            is_alike = state.function == incident.function and set(state.shards) & set(incident.shards)
            if is_alike and state.unobserved and state.resolved_wall is None:
                return True
    return False


def has_younger_sessions(run: Run, incident: Incident, at: float) -> bool:
    """A failure that began late in a run may need sessions of that age. The next run must wait for them."""

    def age_s(when: float) -> float:
        return when - max((life.from_at for life in run.hosts[0].lives if life.from_at <= when), default=when)

    onset_at = incident.onset_wall - run.site.stage.world.wall_at(0.0)
    return run.options.is_scheduled and age_s(at) < age_s(onset_at + 0.001)


def may_page_again(run: Run) -> bool:
    """A run without a journal cannot know that a node has failed, and the balancer may keep it from there."""
    is_of_a_node = all(fault.place in run.site.stage.world.nodes for fault in run.disruptions)
    return run.options.chat.access == "balancer" and is_of_a_node and bool(run.hosts[0].journal_lost_at)


# --- the operator has ended the test ------------------------------------------------------------------------


def is_given_up(message: Alert) -> bool:
    """The new configuration cannot observe the end of this incident, and its last message states that."""
    return message.occasion is Occasion.UNPLANNED


def may_be_unlisted(run: Run, fault: Disruption, until_at: float) -> bool:
    """The place or function of a fault may have left the configuration. Uses that fail still count."""
    kinds = {"shard added or removed", "node added or removed"}
    kinds |= {"functions changed"} if fault.functions else set()
    return any(one.kind in kinds and one.touches(fault.from_at, until_at) for one in run.disruptions)
