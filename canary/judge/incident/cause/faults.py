"""Defines a `Fault`, one kind of failure at one place, and finds faults in trials. `rule.py` compares them.

Faults have two sources. `find_faults` reads them *from trials*, within one agent and function.
`fault_of` reads one *from a record*, to compare functions or agents. Each source leaves some
fields empty.

A *trial* is the result of one test. A `Rule` describes the failing messages by conditions on their labels,
such as `sender.node=a`. It lists equivalent sets of conditions (`conjunctions`), the best first. A *scope*
has one rule for each fault. An *end* is the sender's or the receiver's side of a message.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from itertools import product
from math import inf, log

from canary.events import ASPECTS, UNKNOWN, Conjunction, End, FailureRecord, Kind, Labels, Rate, Route, Rule
from canary.functions import FUNCTIONS, TEXT, Function
from canary.judge.incident.symptoms.naming import usual_reason
from canary.judge.place.explain import explain
from canary.judge.place.scope import WORKING_SHARE, covers, gain
from canary.judge.place.suspects import ENDS, end_nodes
from canary.judge.record.rates import contrast
from canary.judge.record.trial_record import TrialRecord, cells_of

BY_ORACLES = frozenset({Kind.UNDELIVERED, Kind.LATE, Kind.LOST, Kind.UNREPLAYED})
"""The kinds that the alarm `undelivered` can become, once store and replay (the *oracles*) were read."""

LOSS_MAX = 0.98
"""Highest failure rate that the search for the onset assumes, so that one good trial does not refute a total
failure."""


@dataclass(frozen=True, slots=True)
class FaultPlace:
    """The nodes, canaries and builds that one rule of a scope covers, to compare it with another."""

    nodes: frozenset[str] = frozenset()
    """The nodes at the end that the rule names, or at both ends if it names neither.

    From trials, a node without a name has the name of its canary. From a record, it is empty unless the
    failure is limited to nodes."""
    canaries: frozenset[str] = frozenset()
    """The canaries that use these nodes. Empty from a record."""
    builds: frozenset[str] = frozenset()
    """The builds that only these nodes of their shards run."""
    shards: frozenset[str] = frozenset()
    ends: frozenset[frozenset[str]] = frozenset()
    """The `nodes` with which another fault can share this place. Empty from a record.

    These are its own, and those of each end that the rule names: {a, b}, {a} and {b} for messages a -> b."""
    forms: frozenset[frozenset[str]] = frozenset()
    """For each conjunction of the rule, the labels that it tests, such as `sender.node` and `same_node`."""
    # Only a fault from a record has the following fields.
    deployed: frozenset[str] = frozenset()
    """The builds that these nodes got shortly before."""
    rolled_out: frozenset[str] = frozenset()
    """The nodes that joined or restarted just before, if that rollout is suspected."""
    accounts: frozenset[str] = frozenset()
    """The accounts that the failure follows, whichever node they use."""
    accounts_can_send: bool = False
    """True if those accounts fail only to receive."""
    may_have_accounts: bool = False
    """True if the failure follows accounts, or may still turn out to."""
    node_ticket: str = ""
    """Set for the tickets about restarting or too few nodes. Such a ticket must not absorb a page."""

    @property
    def is_named_by_node(self) -> bool:
        """True if the node alone describes it, whichever canaries use that node."""
        return any(form - {"same_node"} in ({"sender.node"}, {"receiver.node"}) for form in self.forms)

    @property
    def has_unnamed(self) -> bool:
        """True if a canary stands for one of its nodes, as when a chat names only the node that delivers."""
        canaries_as_nodes = self.nodes & self.canaries
        return bool(canaries_as_nodes)

    def contains(self, other: FaultPlace) -> bool:
        """Return True if it has all nodes of `other`. A place that is a region must have its canaries.

        `other` must fail on each shard of this place, because nodes of different shards may share a name.
        """
        if not self.shards <= other.shards:
            return False
        is_region = any(label.endswith("region") for form in self.forms for label in form)
        if is_region:
            return self.canaries >= other.canaries
        return self.nodes >= other.nodes


@dataclass(frozen=True, slots=True)
class Fault:
    """One kind of failure at one place, such as late heartbeats from one node."""

    kind: Kind
    """The kind of the alarm. Missing messages are `undelivered` here, whatever their lookups say."""
    rule: Rule
    place: FaultPlace
    onset_at: float
    reason: str = ""
    """The most frequent error text."""
    last_at: float = -inf
    """When the last failed trial was due."""
    shards: tuple[str, ...] = ()
    routes: tuple[Route, ...] = ()
    evidence: float = 0.0
    """How much likelier the trials are with this fault than on a healthy shard, as a logarithm."""
    distinctness: float = 0.0
    """How much likelier the trials are if this place fails at a rate of its own, as a logarithm."""
    function: str = TEXT
    kinds: frozenset[Kind] = frozenset()
    """For a record, the kinds of all its alarms."""
    onset_error_s: float = 0.0
    """How much earlier it may have begun. A function shows a failure only at its next probe."""
    paths: frozenset[tuple[str, str]] = frozenset()
    """The nodes of sender and receiver of its failed trials."""

    @property
    def is_everywhere(self) -> bool:
        """True if it covers whole shards.

        A condition on the age of sessions is ignored: in a rolling restart, new sessions only seem spared.
        """
        return dict(self.rule.conjunctions[0]).keys() <= {"shard", "session"}


def find_faults(
    kind: Kind, trials: Sequence[TrialRecord], labels: Collection[Labels], tolerated: float, known: Rate
) -> list[Fault]:
    """Find out where failures of one kind occur, and return one `Fault` for each place, such as a node.

    Args:
        trials: recent trials, oldest first, without those that a known fault affects.
        labels: the labels of all recent trials, which show what nodes and builds there are.
        tolerated: the failure rate, 0 to 1, of a healthy shard.
        known: the failure rate of the trials that are left out. If the scope covers all `trials`, they are
            compared with this rate, for `Fault.distinctness`.
    """
    scope = explain(cells_of(kind, trials), tolerated, ASPECTS[kind])
    faults = []
    for rule in scope.rules:
        inside = [trial for trial in trials if covers(rule, trial.labels)]
        failed = [trial for trial in inside if trial.shows(kind)]
        rest = scope.outside if scope.outside.total else known
        distinctness = contrast(rule.inside, rest)
        if rest.share > WORKING_SHARE:
            # The rest fails too, so this place may stand out by chance. One lost heartbeat fails at all its
            # receivers, so the evidence is divided by the failed trials per heartbeat.
            heartbeats = {(trial.route.sender, trial.due_at) for trial in failed}
            distinctness /= len(failed) / len(heartbeats)
        fault = Fault(
            kind=kind,
            rule=rule,
            place=place_of(rule, labels),
            onset_at=onset_of(kind, inside, rule.inside.share, tolerated),
            reason=usual_reason(kind, failed),
            last_at=max(trial.due_at for trial in failed),
            shards=tuple(dict.fromkeys(trial.labels.shard for trial in failed)),
            routes=tuple(dict.fromkeys(trial.route for trial in failed)),
            evidence=gain(rule.inside, tolerated),
            distinctness=distinctness,
            paths=frozenset(trial.labels.nodes for trial in failed),
        )
        faults.append(fault)
    return faults


def place_of(rule: Rule, labels: Collection[Labels]) -> FaultPlace:
    """Return the place of those `labels` that meet `rule`. They are the labels of all recent trials."""
    named_sides = {label.partition(".")[0] for label, _ in rule.conjunctions[0]} & {"sender", "receiver"}
    covered = [trial_labels for trial_labels in labels if covers(rule, trial_labels)]
    sides = named_sides or ("sender", "receiver")
    clients_by_side = [{getattr(trial_labels, side) for trial_labels in covered} for side in sides]
    clients = set[End]().union(*clients_by_side)
    nodes = frozenset(map(_node, clients))
    shards = {trial_labels.shard for trial_labels in covered}
    node_sets = {nodes}
    if named_sides:
        node_sets.update(frozenset(map(_node, of_side)) for of_side in clients_by_side)
    return FaultPlace(
        nodes=nodes,
        canaries=frozenset(client.canary for client in clients),
        builds=frozenset(client.build for client in clients) - _builds_elsewhere(nodes, shards, labels),
        shards=frozenset(shards),
        ends=frozenset(node_sets),
        forms=frozenset(frozenset(label for label, _ in conjunction) for conjunction in rule.conjunctions),
    )


def _builds_elsewhere(nodes: Set[str], shards: Set[str], labels: Collection[Labels]) -> Set[str]:
    """Return the builds that do not set `nodes` apart: those that other nodes run too, and unknown ones.

    The other nodes are those of the same `shards`. The same rollout may have reached another shard, so its
    builds are used only if `shards` have no further node to compare with.
    """
    in_these_shards, in_other_shards = set[str](), set[str]()
    for trial_labels in labels:
        builds = in_these_shards if trial_labels.shard in shards else in_other_shards
        for end in (trial_labels.sender, trial_labels.receiver):
            if _node(end) not in nodes:
                builds.add(end.build)
    return {"", UNKNOWN} | (in_these_shards or in_other_shards)


def _node(end: End) -> str:
    """Return the name of a node. The canary stands for a node without a name."""
    return end.canary if end.node in ("", UNKNOWN) else end.node


def onset_of(kind: Kind, trials: Iterable[TrialRecord], loss: float, tolerated: float) -> float:
    """Estimate when a failure began, in monotonic seconds. Return infinity if no trial failed.

    As in the CUSUM test, the result is the due time of the first failed trial since the log-likelihood ratio
    was last at 0.

    Args:
        trials: the trials of the affected place, oldest first.
        loss: their failure rate, 0 to 1.
        tolerated: the failure rate of a healthy shard. Earlier failures that were no more frequent than this
            are ignored.
    """
    # `loss` must exceed `tolerated`, so that a failure raises `level` and a success lowers it. With 0.5 and
    # 0.001, a failure adds 6.2 and a success takes 0.69. So a single failure is not the onset if 9 successes
    # follow it.
    loss = min(max(loss, 2 * tolerated), LOSS_MAX)
    level, onset_at = 0.0, inf
    for trial in trials:
        failed = trial.shows(kind)
        if failed is None:
            continue
        if level <= 0:
            level, onset_at = 0.0, inf
        if failed:
            onset_at = min(onset_at, trial.due_at)
            level += log(loss / tolerated)
        else:
            level += log((1 - loss) / (1 - tolerated))
    return onset_at


EVERYWHERE: Conjunction = ()
"""The place without a condition."""


def fault_of(failure: FailureRecord, functions: Mapping[str, Function] = FUNCTIONS) -> Fault:
    """Return all that one function's record describes as one fault. Its onset is a Unix time."""
    places = places_of(failure)
    probed = functions.get(failure.function)
    return Fault(
        kind=failure.kind,
        rule=Rule(tuple(places), Rate(0, 0)),
        place=_place(failure, places),
        onset_at=failure.onset_wall,
        reason=failure.reason,
        routes=failure.routes,
        function=failure.function,
        # The kinds that lookups find, such as `lost`, count as `undelivered`. One agent may have looked up
        # the missing heartbeats already, and another one not yet.
        kinds=frozenset(Kind.UNDELIVERED if kind in BY_ORACLES else kind for kind in failure.kinds),
        # A function shows a failure only at the deadline of its next probe.
        onset_error_s=probed.period_s + probed.deadline_s if probed else 0.0,
    )


def places_of(failure: FailureRecord) -> set[Conjunction]:
    """Return each place that a record has or has had, such as `sender.node=a`, except "everywhere"."""
    present = {place for rule in failure.scope.rules for place in rule.conjunctions}
    earlier = {place for episode in failure.episodes for place in episode.places}
    return (present | earlier) - {EVERYWHERE}


def _place(failure: FailureRecord, places: set[Conjunction]) -> FaultPlace:
    nodes = _nodes(failure, places)
    deploys = failure.deploys
    if nodes:
        deploys = tuple(deploy for deploy in deploys if deploy.node in nodes)
    return FaultPlace(
        nodes=nodes,
        builds=frozenset(_values_of(".build", places) - {UNKNOWN}),
        shards=frozenset(failure.shards),
        forms=frozenset(frozenset(dict(place)) for place in places),
        deployed=frozenset(deploy.build for deploy in deploys),
        rolled_out=_first_nodes_of_rollout(failure),
        accounts=frozenset(failure.users.names if failure.users else ()),
        accounts_can_send=failure.users is not None and failure.users.can_send,
        node_ticket=failure.node_ticket,
        may_have_accounts=failure.users is not None or _may_be_an_account(failure),
    )


def _values_of(suffix: str, places: set[Conjunction]) -> set[str]:
    """Return the values of the attributes that end in `suffix`."""
    values = set[str]()
    for place in places:
        values.update(value for attribute, value in place if attribute.endswith(suffix))
    return values


def _nodes(failure: FailureRecord, places: set[Conjunction]) -> frozenset[str]:
    """Return the nodes to which any of its places limits the failure; none if it is not limited to nodes."""
    nodes = _values_of(".node", places)
    for rule in failure.scope.rules:
        for place, end in product(rule.conjunctions, ENDS):
            nodes.update(end_nodes(rule, place, end))
    return frozenset(nodes - {UNKNOWN})


def _first_nodes_of_rollout(failure: FailureRecord) -> frozenset[str]:
    if failure.rollout is None or not failure.rollout.is_suspect:
        return frozenset()
    return frozenset(change.node for change in failure.rollout.starts)


def _may_be_an_account(failure: FailureRecord) -> bool:
    """Return True if the failure may follow one canary's account rather than a node.

    The sign is that only one canary fails, although a deploy has reached further nodes since the onset. The
    agent may need a minute to confirm that, by trying the account on another node.
    """
    senders = {route.sender for route in failure.routes}
    receivers = {route.receiver for route in failure.routes}
    has_spread = any(deploy.wall > failure.onset_wall for deploy in failure.deploys[1:])
    return has_spread and (len(senders) == 1 or len(receivers) == 1)
