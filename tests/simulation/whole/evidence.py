"""Answers from the chat's record whether a failure is present, and whether a use fits a named place."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection
from itertools import takewhile
from math import inf
from typing import NamedTuple

from canary.events import UNKNOWN, Conjunction, Form, Incident, Kind
from canary.functions import TEXT
from tests.simulation.whole import exemptions
from tests.simulation.whole.deployment import shard_in_chat
from tests.simulation.whole.play import EVIDENCE_S, Run
from tests.simulation.whole.record import ANY_FUNCTION, BY_A_FAILED_CALL, OF_ACCOUNTS, Party, Use

CAUSES = {
    "size": "deaf to large",
    "text": "deaf to unicode",
    "session": "deaf on old sessions",
    "channel": None,
}
"""A property of messages -> the only fault of this chat that depends on it."""


class Falsehood(NamedTuple):
    part: str
    """`kind`, `place`, `share`, `phase`, `tense`, `pattern` or `cause`."""
    said: str
    truth: str


def all_uses(run: Run) -> list[Use]:
    site = run.site
    return site.service.record.uses(site.stage.world.truth, site.deployment.config(), run.stopped_at)


def shards_of(incident: Incident) -> frozenset[str]:
    return frozenset(map(shard_in_chat, incident.shards))


class Evidence:
    """The uses of some shards."""

    def __init__(self, run: Run, shards: Collection[str], uses: list[Use]) -> None:
        self.run, self.shards = run, shards
        self.canaries = {
            one.name: one
            for host in run.hosts
            for life in host.lives
            for one in (*life.plan.canaries, *life.plan.reserve)
        }
        self._uses = defaultdict[str, list[Use]](list)
        probed = {name for alert in run.site.internet.alerts for name in alert.functions} - {TEXT}
        for use in uses:
            if shard_in_chat(use.sender.user.shard) in shards:
                self._uses[use.function].append(use)
                for function in probed if _fails_any_probe(use) else ():
                    self._uses[function].append(_as_probe(use))

    def between(self, from_at: float, until_at: float, function: str = TEXT) -> list[Use]:
        """Return the uses of a function, with the failed ones of `ANY_FUNCTION` unless it is text."""
        uses = self._uses[function]
        first, end = (bisect_left(uses, at, key=lambda use: use.at) for at in (from_at, until_at))
        return uses[first:end]

    def refutation(
        self, at: float, shows: Callable[[Use], object], function: str = TEXT, needs_retest: bool = True
    ) -> str:
        """Return why the failure that some uses show is not present at this time. Empty if it may be.

        With `needs_retest`, a failure also counts as over if its place has not been tested for long.
        """
        failed = (use for use in reversed(self.between(-inf, at, function)) if use.kinds and shows(use))
        if (last := next(failed, None)) is None:
            return "that has never happened"
        last_at, known_at = last.at, at - exemptions.known_s(self.run, function)
        recent = [last, *takewhile(lambda use: use.at > last_at - EVIDENCE_S, failed)]
        places = {use.place for use in recent}
        there = [use for use in self.between(recent[-1].at, known_at, function) if use.place in places]
        after = [use for use in there if use.at > last_at]
        tested_from = at - exemptions.retest_s(self.run, function) if needs_retest else -inf
        if {use.place for use in after} != places and last_at > tested_from:
            return ""
        needed = exemptions.REFUTING * max(len(there) - len(after), len(recent)) / len(recent)
        machines = len({use.receiver.machine for use in recent})  # each agent needs its own evidence
        if 0 < len(after) < needed * machines and after[-1].at > tested_from:
            return ""
        return f"that ended at {last_at:.0f} s, and {len(after)} uses there have not shown it since"

    def describes(self, failure: Incident, use: Use) -> bool:
        """Return True if a failed use lies in the place of a reported failure. Text stands for functions."""
        if failure.function not in (TEXT, use.function):
            return False
        if failure.users:
            return use.cause in OF_ACCOUNTS
        ends = {use.sender.node, use.receiver.node}
        if failure.down_shards or ends & set(map(self.node, failure.down_nodes)):
            return True
        if failure.restarting:
            return bool(ends & set(map(self.node, failure.restarting)))
        if use.function != TEXT:  # the record of a probe has only one end
            nodes = {node for one in failure.scope.rules for node in (*one.sender_nodes, *one.receiver_nodes)}
            return not nodes or bool(ends & set(map(self.node, nodes)))
        if failure.kind not in use.kinds and use.kinds.intersection(failure.also):
            return True  # further kinds are listed without a place
        is_in_scope = any(self.fits(use, place) for place in failure.scope.places or [()])
        return is_in_scope or self._is_between_groups(failure, use)

    def _is_between_groups(self, failure: Incident, use: Use) -> bool:
        """Return True if the ends of a delivery are in two groups that miss each other's messages."""
        pattern = failure.pattern
        if pattern is None or pattern.form is not Form.SPLIT or Kind.UNDELIVERED not in use.kinds:
            return False
        if not any(pattern.groups):  # the nodes have no names, so the message excludes none
            return use.sender.node != use.receiver.node
        group_of = {self.node(name): group for group in pattern.groups for name in group}
        sending, receiving = group_of.get(use.sender.node), group_of.get(use.receiver.node)
        return bool(sending and receiving) and sending != receiving

    def fits(self, use: Use, place: Conjunction) -> bool:
        return all(value == UNKNOWN or self._holds(use, key, value) for key, value in place)

    def node(self, name: str) -> str:
        """Return the chat's name of a node that an agent knows by its address, or as `s0-1n2`."""
        pod = self.run.site.stage.world.pods.get(name)
        return pod.name if pod else name.partition("n")[0]

    def _holds(self, use: Use, key: str, value: str) -> bool:
        sender, receiver = use.sender, use.receiver
        party = sender if key.startswith("sender") else receiver
        match key.rpartition(".")[2]:
            case "node":
                return party.node == self.node(value)
            case "build":
                return value in (party.build, party.session_build)
            case "region":
                return party.user.region == value
            case "shard":
                return shard_in_chat(party.user.shard) == shard_in_chat(value)
            case "sender" if use.heartbeat:
                return use.heartbeat.sender == value
            case "sender" | "receiver":
                return party.user.name == value or self._stands_in(party, value)
            case "same_node":
                return (sender.node == receiver.node) == (value == "yes")
            case "same_build":
                return (sender.build == receiver.build) == (value == "yes")
            case "same_region":
                return (sender.user.region == receiver.user.region) == (value == "yes")
        return use.cause == CAUSES[key]

    def _stands_in(self, party: Party, name: str) -> bool:
        """Return True if this is a spare user at the address of the canary `name`."""
        user, canary = party.user, self.canaries.get(name)
        if canary is None or user.name in self.canaries:
            return False
        return (user.region, user.url, user.node) == (canary.region, canary.url, canary.node)


def _fails_any_probe(use: Use) -> bool:
    return bool(use.kinds) and (
        use.function == ANY_FUNCTION or use.cause == "local fan-out" or Kind.DETACHED in use.kinds
    )


def _as_probe(use: Use) -> Use:
    # It gets the place of the function's own uses, so that these can refute it.
    party = use.receiver._replace(machine="")
    return Use(use.at, "probe", party, party, BY_A_FAILED_CALL, use.cause, function=ANY_FUNCTION)
