"""Decides which failures have one cause, so that each cause becomes one incident.

A `Fault` is one kind of failure at one place. Begin at `have_one_cause`, which compares two of them:

    first fault                    second fault                       one cause?
    node a refuses sends           node a loses its sessions          yes: the same node
    build 2 on node a is late      build 2 on node b loses messages   yes: the same build
    node a loses messages          node b does so a minute later      yes, if no build sets them apart
    node a is late                 node b loses messages              no
    heartbeats fail                edits fail                         no

When in doubt the answer is one cause, because an incident too many wakes an operator for nothing.
`tests/judge/incident/test_across_agents.py` has a row for each case.

A fault is read either *from trials*, which are the results of single tests in one agent, or *from a record*
of an incident. These fields of its place (`faults.py`) are compared:

    nodes, canaries   where it fails. A node without a name has the name of its canary
    ends              the sets of nodes that the place names: {a}, {b} and {a, b} for messages from a to b
    forms             the sets of labels that describe the place, such as {sender.node, same_node}
    builds            the builds that only these nodes run
    deployed          the builds that these nodes got shortly before
    rolled_out        the nodes of a suspected rollout
    accounts          the accounts that fail on whichever node they use
    node_ticket       set if the record is a ticket about restarting or too few nodes

A record has no `canaries` and no `ends`. Only a record has the last four.
"""

from collections.abc import Collection, Iterable, Set

from canary.events import UNKNOWN, Alarm, Kind
from canary.functions import TEXT
from canary.judge.incident.cause.faults import Fault, FaultPlace
from canary.judge.incident.symptoms.naming import read_alike
from canary.judge.place.scope import PROPERTIES

TOGETHER_S = 300.0
"""Faults that look alike have one cause if they begin within this time of each other.

If a chat does not report its builds, a bad rollout shows only as nodes that fail in the same way, one after
the other. The pause between two nodes is seldom longer than this.
"""

OUTAGES = frozenset({Kind.REJECTED, Kind.UNACKED, Kind.DETACHED, Kind.UNCONNECTABLE, Kind.UNMEASURED})
"""Kinds of failure in which a part of the shard cannot be used. They can cause any other failure there."""

BY_ACCOUNTS = frozenset({Kind.UNDELIVERED, Kind.REJECTED, Kind.UNACKED, Kind.DETACHED, Kind.UNCONNECTABLE})
"""Kinds of failure that a failing account causes at its canary."""

BETWEEN_NODES = (("same_node", "no"),)
"""The place of a failure of all messages that pass from one node to another."""


def have_one_cause(first: Fault, second: Fault) -> bool:
    """Return True if two faults probably have the same cause."""
    here, there = first.place, second.place
    is_same_function = first.function == second.function
    # Heartbeats count as the function `TEXT`. A probe that fails because they fail raises no alarm, so its
    # fault never has their cause. Two other functions can have one cause, but only on the same shards.
    has_text = TEXT in (first.function, second.function)
    if not is_same_function and (has_text or here.shards != there.shards):
        return False
    if here.node_ticket or there.node_ticket:  # such a ticket must not absorb a page
        return here.node_ticket == there.node_ticket and here.shards == there.shards
    if here.accounts or there.accounts:
        # At least one fault is known to follow accounts. The other joins it if it may follow accounts too on
        # a common shard, or if those accounts explain all its failed routes.
        may_be_same = here.may_have_accounts and there.may_have_accounts and bool(here.shards & there.shards)
        return may_be_same or follows_accounts(first, second) or follows_accounts(second, first)
    if share_a_place(first, second):
        return True

    # They share no place. They are *apart* if each has its own nodes or shards. Otherwise they have a common
    # shard, on which one of them is not limited to nodes and so may include the other.
    are_apart = bool(here.nodes and there.nodes) or here.shards.isdisjoint(there.shards)
    if not is_same_function:
        return _functions_fail_together(first, second, are_apart)
    have_different_builds = bool(here.builds and there.builds)
    if are_apart or have_different_builds:
        return _look_alike(first, second)  # always False if one of them has a build of its own
    return _have_related_kinds(first, second)


def share_a_place(first: Fault, second: Fault) -> bool:
    """Return True if two faults affect the same nodes, build or rollout.

    The second place may be narrower: a fault at a node shares a place with one on the routes from that node
    to another. An outage of some nodes shares a place with a fault of only the heartbeats to or from them.
    """
    here, there = first.place, second.place
    if here.builds & there.builds or here.rolled_out & there.rolled_out:
        return True
    is_from_record = not here.ends or not there.ends
    if is_from_record:
        return bool(here.nodes & there.nodes and here.shards & there.shards)
    if not here.nodes or not there.nodes:
        return False
    if _may_share_unnamed_node(first, second):
        return True
    # The nodes of the first fault are those of the second, or those of one of its ends. For example, {a} is
    # among the `ends` of the messages from a to b.
    if here.nodes in there.ends:
        # Equal names must also mean the same node. A common canary shows that. But the faults may lack one if
        # the node's sender belongs to another agent, so it is enough if the node alone describes both.
        is_same_node = here.is_named_by_node and there.is_named_by_node and here.shards == there.shards
        return is_same_node or not here.canaries.isdisjoint(there.canaries)
    return _is_outage_around(first, second) or _is_outage_around(second, first)


def _may_share_unnamed_node(first: Fault, second: Fault) -> bool:
    """Return True if missing names of nodes may hide that both faults are at one node.

    A canary stands for a node without a name, so two canaries on that node look like two nodes. If no node
    has a name, any two faults of the same shards may be at one. If only some lack it, the kinds must match.
    """
    here, there = first.place, second.place
    if here.shards != there.shards:
        return False
    are_all_unnamed = here.nodes == here.canaries and there.nodes == there.canaries
    is_any_unnamed = here.has_unnamed or there.has_unnamed
    return are_all_unnamed or (is_any_unnamed and first.kind is second.kind)


def _functions_fail_together(first: Fault, second: Fault, are_apart: bool) -> bool:
    """Return True if the faults of two functions, which share no place, have one cause.

    There are two signs: a common build, and onsets at the same time. One is enough, unless the faults
    `are_apart`. Even those can have one cause: in a rollout, each function may meet another new node first.
    """
    here, there = first.place, second.place
    share_a_build = bool((here.builds | here.deployed) & (there.builds | there.deployed))
    if are_apart:
        return share_a_build and begin_together(first, second)
    return share_a_build or begin_together(first, second)


def follows_accounts(fault: Fault, of_accounts: Fault) -> bool:
    """Return True if the failing accounts of the fault `of_accounts` explain `fault`.

    Each failed route must have one of these accounts, as its receiver if they can still send. For example, a
    new build breaks one account. That first pages as a fault of one node, because the account still works on
    the nodes with the old build.
    """
    place = of_accounts.place
    if place.accounts_can_send and any(route.receiver not in place.accounts for route in fault.routes):
        return False
    return _is_at(fault, place.accounts) and {fault.kind, *fault.kinds} <= BY_ACCOUNTS


def may_belong(alarm: Alarm, shards: Collection[str], kinds: Collection[Kind]) -> bool:
    """Return True if an alarm without a place may have the cause of a failure with these shards and kinds."""
    return alarm.shard in shards or alarm.kind in kinds


def begin_together(first: Fault, second: Fault) -> bool:
    """Return True if the onsets differ by no more than the wait for the next probe explains."""
    return abs(first.onset_at - second.onset_at) <= max(first.onset_error_s, second.onset_error_s)


def _have_related_kinds(first: Fault, second: Fault) -> bool:
    """Return True if they share a kind, or if one is an outage, which can cause any other kind."""
    has_outage = not OUTAGES.isdisjoint(first.kinds | second.kinds)
    return has_outage or bool(first.kinds & second.kinds)


def _look_alike(first: Fault, second: Fault) -> bool:
    """Return True if faults at different places fail in the same way, and begin at about the same time.

    Examples are the two sides of a cut link, and two nodes with a bad build that the chat does not report.
    """
    here, there = first.place, second.place
    return (
        not (here.builds or there.builds)
        and first.kind is second.kind
        and not _forms_of_place(here).isdisjoint(_forms_of_place(there))
        and abs(first.onset_at - second.onset_at) <= TOGETHER_S
        and read_alike(first.reason, second.reason)
    )


def _forms_of_place(place: FaultPlace) -> set[frozenset[str]]:
    """Return `place.forms` without `PROPERTIES`, such as the size of a message or the age of a session.

    A form that has only properties stays whole. The others may have them by chance, because a further fault
    is also searched in trials from before its onset. The sessions had another age then, and a node that
    sends seldom had sent other kinds of messages.
    """
    return {form.difference(PROPERTIES) or form for form in place.forms}


def _is_outage_around(outage: Fault, fault: Fault) -> bool:
    """Return True if `outage` is an outage that covers the place or the failed trials of `fault`."""
    # A node that is cut off from the others answers no request, and all messages of its clients are missing.
    if outage.kind not in OUTAGES:
        return False
    return outage.place.contains(fault.place) or is_within_outages(fault, [outage])


def is_within_outages(fault: Fault, known: Iterable[Fault]) -> bool:
    """Return True if each failed trial of `fault` has an end that one of the `known` outages affects."""
    places = [outage.place for outage in known if outage.kind in OUTAGES]
    # Behind a load balancer, a canary may have moved from the outage to another node, and failed there. The
    # nodes of the failed trials reveal that, provided that all nodes of the outages have names.
    if not any(place.has_unnamed for place in places):
        # A trial with an unknown node may have been at the outage, so it does not count as elsewhere.
        nodes = {UNKNOWN}.union(*(place.nodes for place in places))
        has_failed_elsewhere = any(nodes.isdisjoint(path) for path in fault.paths)
        if has_failed_elsewhere:
            return False
    affected_canaries = {canary for place in places for canary in place.canaries}
    return _is_at(fault, affected_canaries)


def _is_at(fault: Fault, canaries: Set[str]) -> bool:
    """Return True if each failed route has one of these canaries."""
    if not fault.routes:
        return False
    return all(route.sender in canaries or route.receiver in canaries for route in fault.routes)
