"""Compares each message that the webhook got with the chat's record: its kind, place, share and phase.

A message is judged by the fields of the incident from which it was worded. An agent needs time and evidence, so a failure counts as
present until enough uses at its place have gone otherwise, and the last seconds before a message never count against it.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import pairwise, takewhile
from math import inf
from statistics import fmean
from typing import NamedTuple

from canary.events import UNKNOWN, Conjunction, Incident, Kind, Occasion, Route, Rule
from canary.functions import TEXT
from canary.plan import Plan
from tests.simulation.whole.deployment import CHANGES, shard_in_chat
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.play import EVIDENCE_S, Run
from tests.simulation.whole.record import BANNED, Use

KNOWN_S = 15.0
"""An agent must know the result of a use after this time and a period: a deadline or an audit window, and the ways to its peers."""
SESSION_KNOWN_S = 7.0
"""The same for a new session, which needs no deadline."""
REFUTING = 7.0
"""A failure has ended after so many times the usual number of uses between two failures. Chance does that once in a thousand times."""
SHARE_ERROR = 0.15
LAST_S = 60.0
"""How long a message may stay the last one after it has become false."""
STEP_S = 15.0

CAUSES = {
    "size": "deaf to large",
    "text": "deaf to unicode",
    "session": "deaf on old sessions",
    "channel": None,
}
"""A property of messages -> the only fault of this chat that depends on it."""
SILENCING = {"destinations down", "agent stopped", "agent killed", "stalled", "unplugged"}
"""The disruptions that may keep back the next message."""


class Falsehood(NamedTuple):
    part: str
    """`kind`, `place`, `share` or `phase`."""
    said: str
    truth: str


def messages_true(run: Run) -> Iterator[str]:
    config, world = run.site.deployment.config(), run.site.stage.world
    uses = run.site.service.record.uses(world.truth, config, run.stopped_at)
    messages = [alert for alert in run.site.internet.alerts if alert.incident]
    for index, message in enumerate(messages):
        claims = Claims(run, message, messages, uses)
        name = f"{message.body['type']} from {message.machine} at {message.at:.0f} s"
        found = [*claims.falsehoods(message.at), *claims.false_share()]
        yield from (f"{one.part}: {name}: {one.said}, but {one.truth}" for one in found)
        if not found and not message.closes:
            later = (other.at for other in messages[index + 1 :] if other.subject == message.subject)
            for at, one in _outdated(run, claims, message.at, next(later, run.stopped_at)):
                yield f"outdated {one.part}: {name} is the last one at {at:.0f} s: {one.said}, but {one.truth}"


def _outdated(run: Run, claims: "Claims", at: float, until_at: float) -> list[tuple[float, Falsehood]]:
    false_since: dict[str, float] = {}
    while (at := at + STEP_S) < until_at:
        is_silenced = any(
            one.kind in SILENCING and one.touches(at - 2 * STEP_S, at) for one in run.disruptions
        )
        found = [] if is_silenced else list(claims.falsehoods(at))
        false_since = {one.said: false_since.get(one.said, at) for one in found}
        if overdue := [(at, one) for one in found if at >= false_since[one.said] + LAST_S]:
            return overdue
    return []


class Claims:
    """What one message states, and the uses of its shards."""

    def __init__(self, run: Run, message: Alert, messages: list[Alert], uses: list[Use]) -> None:
        self._run, self._message, self._incident = run, message, message.incident
        self._shards = _shards(message.incident)
        self._messages = [other for other in messages if _shards(other.incident) & self._shards]
        self._period_s = run.options.period_s
        self._is_balanced = run.options.chat.access == "balancer"
        self._shows_nodes = run.options.chat.names_nodes or not self._is_balanced
        self._known_s = KNOWN_S + self._period_s
        self._uses = defaultdict[str, list[Use]](list)
        self._failed_elsewhere = list[Use]()
        """A rule may name the nodes of a shard that fails too, and has not paged in this incident."""
        for use in uses:
            if shard_in_chat(use.sender.user.shard) in self._shards:
                self._uses[use.function].append(use)
            elif use.kinds:
                self._failed_elsewhere.append(use)

    def falsehoods(self, at: float) -> Iterator[Falsehood]:
        """Yield what is false if the message is read at this time."""
        for part in self._incident.by_function:
            if part.restarting:
                yield from self._false_restarts(part, at)
            elif part.has_stopped or self._incident.has_stopped:
                yield from self._false_recovery(part, at)
            elif part.function == TEXT:
                yield from self._false_of_text(part, at)
            else:
                yield from self._false_of_function(part, at)

    def _between(self, from_at: float, until_at: float, function: str = TEXT) -> list[Use]:
        uses = self._uses[function]
        first, end = (bisect_left(uses, at, key=lambda use: use.at) for at in (from_at, until_at))
        return uses[first:end]

    def _refutation(self, at: float, shows: Callable[[Use], object], function: str = TEXT) -> str:
        """Return why the failure that some uses show is not present at this time. Empty if it may be."""
        failed = [use for use in self._between(-inf, at, function) if use.kinds and shows(use)]
        if not failed:
            return "that has never happened"
        last_at = failed[-1].at
        recent = [use for use in failed if use.at > last_at - EVIDENCE_S]
        places = {use.place for use in recent}
        known_s = self._known_s if function == TEXT else EVIDENCE_S + self._run.options.probe_period_s
        there = [use for use in self._between(recent[0].at, at - known_s, function) if use.place in places]
        after = [use for use in there if use.at > last_at]
        needed = REFUTING * max(len(there) - len(after), len(recent)) / len(recent)
        machines = len({use.receiver.machine for use in recent})  # each agent needs its own evidence
        if len(after) < needed * machines or {use.place for use in after} != places:
            return ""
        return f"that ended at {last_at:.0f} s, and {len(after)} uses there have not shown it since"

    # --- kind and place ---

    def _false_of_text(self, incident: Incident, at: float) -> Iterator[Falsehood]:
        if (since_at := self._down_since(at)) and not self._is_told(at, _is_outage):
            yield Falsehood("phase", "no outage", f"every node is down since {since_at:.0f} s")
        if incident.users:
            # No account can be tested in a chat that is down.
            for name in () if self._is_told(at, _is_outage) else incident.users.names:
                if truth := self._refutation(at, lambda use, name=name: _is_ban_of(use, name)):
                    yield Falsehood("place", f"the account {name} fails", truth)
            return
        kinds = (incident.kind, *incident.also)
        refuted = {kind: self._refutation(at, lambda use, kind=kind: kind in use.kinds) for kind in kinds}
        if all(refuted.values()) and (truth := self._refutation(at, lambda use: True)):
            yield Falsehood("phase", f"still failing ({incident.kind.value})", truth)
            return
        yield from (Falsehood("kind", kind.value, truth) for kind, truth in refuted.items() if truth)
        yield from self._false_outages(incident, at)
        if not refuted[incident.kind]:
            for rule in incident.scope.rules:
                yield from self._false_rule(rule, frozenset(kinds), at)
            yield from self._false_limit(incident, at)

    def _false_restarts(self, ticket: Incident, at: float) -> Iterator[Falsehood]:
        restarted = [node for when, node in self._run.site.stage.world.truth.restarts if when < at]
        for name in ticket.restarting:
            if (times := restarted.count(self._node(name))) < 3:
                yield Falsehood("place", f"{name} keeps restarting", f"it did so {times} times")

    def _down_since(self, at: float) -> float | None:
        from_at = at - self._known_s - STEP_S
        uses = self._between(from_at, at)
        outages = (
            one for one in self._run.disruptions if one.kind == "all down" and one.shard in self._shards
        )
        since_at = next((one.from_at for one in outages if one.from_at < from_at and at < one.until_at), None)
        return since_at if uses and all(use.kinds for use in uses) else None

    def _false_outages(self, incident: Incident, at: float) -> Iterator[Falsehood]:
        for outage in incident.outages:
            for node in outage.down:
                if self._has_served(at, self._node(node)):
                    yield Falsehood("place", f"{node} is down", "it has kept all its sessions")
            nodes = self._run.site.stage.world.nodes_of(shard_in_chat(outage.shard))
            if outage.is_total and (up := [node.name for node in nodes if self._has_served(at, node.name)]):
                yield Falsehood("place", f"{outage.shard} is down", f"{up[0]} has kept all its sessions")

    def _has_served(self, at: float, node: str) -> bool:
        from_at = at - SESSION_KNOWN_S
        uses = [use for use in self._between(from_at - self._period_s, at) if use.what == "session"]
        there = [use for use in uses if use.receiver.node == node]
        served = {use.receiver.machine for use in there if use.at < from_at and not use.kinds}
        # A balancer sends no client to a dead node, so that one has no uses at all.
        since = [use for use in there if use.at >= from_at]
        return len(served) == len(self._run.hosts) and bool(since) and not any(use.kinds for use in since)

    def _false_rule(self, rule: Rule, kinds: frozenset[Kind], at: float) -> Iterator[Falsehood]:
        places = [rule.conjunctions[0]]
        # A briefing takes its nodes from the equivalent conjunctions too.
        places += [
            (literal,) for other in rule.conjunctions[1:] for literal in other if literal[0].endswith(".node")
        ]
        places += [(("sender.node", node),) for node in rule.sender_nodes]
        places += [(("receiver.node", node),) for node in rule.receiver_nodes]
        elsewhere = [
            use for use in self._failed_elsewhere if at - EVIDENCE_S < use.at < at and use.kinds & kinds
        ]
        for place in places:
            if place and any(self._fits(use, place) for use in elsewhere):
                continue
            if truth := self._refutation(
                at, lambda use, place=place: use.kinds & kinds and self._fits(use, place)
            ):
                yield Falsehood("place", f"{self._incident.kind.value} at {dict(place)}", truth)
                return

    def _false_limit(self, incident: Incident, at: float) -> Iterator[Falsehood]:
        # A place may be named only if the rest works.
        places = [rule.conjunctions[0] for rule in incident.scope.rules]
        uses = self._between(at - self._known_s - 3 * self._period_s, at)
        failing = {use.what for use in uses if incident.kind in use.kinds}
        rest = [
            use for use in uses if use.what in failing and not any(self._fits(use, one) for one in places)
        ]
        is_known = sum(use.at < at - self._known_s for use in rest) >= REFUTING
        is_told = self._is_told(at, lambda other: other is not incident and other.function == TEXT)
        if (
            places
            and is_known
            and not is_told
            and not _is_outage(incident)
            and all(incident.kind in use.kinds for use in rest)
        ):
            said = f"{incident.kind.value} only at {[dict(place) for place in places]}"
            yield Falsehood("place", said, f"all {len(rest)} other uses fail too")

    def _fits(self, use: Use, place: Conjunction) -> bool:
        return all(value == UNKNOWN or self._holds(use, key, value) for key, value in place)

    def _holds(self, use: Use, key: str, value: str) -> bool:
        sender, receiver, chat = use.sender, use.receiver, self._run.options.chat
        party = sender if key.startswith("sender") else receiver
        match key.rpartition(".")[2]:
            case "node":
                return party.node == self._node(value)
            case "build":
                return value in (party.build, party.session_build)
            case "region":
                return party.user.region == value
            case "shard":
                return shard_in_chat(party.user.shard) == shard_in_chat(value)
            case "sender" | "receiver":
                return party.user.name == value or bool(chat.users)  # a spare user may stand in for it
            case "same_node":
                return (sender.node == receiver.node) == (value == "yes")
            case "same_build":
                return (sender.build == receiver.build) == (value == "yes")
            case "same_region":
                return (sender.user.region == receiver.user.region) == (value == "yes")
        return use.cause == CAUSES[key]

    def _node(self, name: str) -> str:
        """Return the chat's name of a node that an agent knows by its address, or by a name such as `s0-1n2`."""
        pod = self._run.site.stage.world.pods.get(name)
        return pod.name if pod else name.partition("n")[0]

    def _false_of_function(self, part: Incident, at: float) -> Iterator[Falsehood]:
        # The record has the functions that a build breaks. It does not know which of them need a call that fails.
        if any(
            (one.grave or one.kind == "calls refused") and one.shard in self._shards and one.from_at < at
            for one in self._run.disruptions
        ):
            return
        if truth := self._refutation(at, lambda use: True, part.function):
            yield Falsehood("kind", f"{part.function} fails", truth)
            return
        for rule in part.scope.rules:
            nodes = {self._node(node) for node in (*rule.sender_nodes, *rule.receiver_nodes)}
            truth = self._refutation(at, lambda use, nodes=nodes: use.receiver.node in nodes, part.function)
            if nodes and truth:
                yield Falsehood("place", f"{part.function} fails at {sorted(nodes)}", truth)

    # --- phase ---

    def _false_recovery(self, part: Incident, at: float) -> Iterator[Falsehood]:
        # Another incident may have taken the failure over, and one of text stands for the functions.
        def covers(other: Incident) -> bool:
            return any(one.is_failing and one.function in (TEXT, part.function) for one in other.by_function)

        if self._message.occasion is Occasion.UNPLANNED or any(
            self._is_told(when, covers) for when in (at, at + STEP_S)
        ):
            return
        known_s = self._known_s if part.function == TEXT else EVIDENCE_S
        by_place = defaultdict[tuple[str, ...], list[Use]](list)
        for use in self._between(-inf, at, part.function):
            if (
                part.users or use.cause != BANNED or not self._run.options.chat.users
            ):  # accounts are judged apart
                by_place[self._known_place(use)].append(use)
        kinds = {part.kind, *part.also}
        for place, uses in by_place.items():
            times = [use.at for use in uses] + [at]
            was_untested = any(
                later > max(earlier + 2 * self._period_s, at - self._known_s)
                for earlier, later in pairwise(times)
            )
            if was_untested and any(self._node(node) in place for node in part.unreached_nodes):
                continue  # the message states that this node is not tested
            streak = list(takewhile(lambda use: use.kinds & kinds, reversed(uses)))
            if len({use.at for use in streak if use.at < at - known_s}) >= 3 and self._lasts(streak[0], at):
                truth = f"each {' '.join(place)} has failed from {streak[-1].at:.0f} to {streak[0].at:.0f} s, and the fault lasts"
                yield Falsehood("phase", f"{part.function} {part.kind.value} has ended", truth)
                return

    def _known_place(self, use: Use) -> tuple[str, ...]:
        # Behind one address, no client can know that it has left a node without a name, or which node has refused it.
        is_known = self._shows_nodes and (
            use.what not in ("attach", "session", "send", "read", "replay") or not self._is_balanced
        )
        return use.place[:3] if is_known else (use.what, use.sender.user.name, use.receiver.user.name)

    def _lasts(self, failed: Use, at: float) -> bool:
        """Return True if users still meet the fault that made this use fail."""
        later = (
            use
            for use in self._between(at, inf, failed.function)
            if self._known_place(use) == self._known_place(failed)
        )
        if (
            (following := next(later, None))
            and following.kinds & failed.kinds
            and following.at < at + EVIDENCE_S
        ):
            return not any(
                (one.kind == "unplugged" and one.touches(failed.at, following.at))
                or (
                    one.says & failed.kinds and failed.at < one.until_at < following.at
                )  # the next one is another fault
                for one in self._run.disruptions
            )
        # The canaries may have left a node that still loses the messages of other users.
        during = [one for one in self._run.disruptions if one.touches(failed.at - EVIDENCE_S, at)]
        return (
            failed.what == "delivery"
            and self._shows_nodes
            and not any(one.kind in CHANGES and one.kind != "reload" for one in during)
            and any(
                one.place in failed.place
                and one.share
                and one.says & failed.kinds
                and one.from_at < failed.at
                and one.until_at > at + STEP_S
                for one in during
            )
        )

    def _is_told(self, at: float, states: Callable[[Incident], bool]) -> bool:
        """Return True if the last message about some failure of these shards states this."""
        last = {other.subject: other.incident for other in self._messages if other.at <= at}
        last[self._message.subject] = self._incident
        return any(not incident.has_stopped and states(incident) for incident in last.values())

    # --- share ---

    def false_share(self) -> Iterator[Falsehood]:
        incident, at = self._incident, self._message.at
        # No field says whether the headline has a share.
        if incident.function != TEXT or incident.has_stopped or "%" not in self._message.data["summary"]:
            return
        said = (incident.current if incident.current.total else incident.deliveries).share
        # The agent's rounds may begin with any sender.
        failing = [
            one for shift in (0, 1 / 3, 2 / 3) for one in self._failing_rounds(at - shift * self._period_s)
        ]
        if not failing:
            return  # then the phase decides
        low, high = min(low for low, _ in failing), max(high for _, high in failing)
        if not max(low - SHARE_ERROR, low / 3) <= said <= high + SHARE_ERROR:
            yield Falsehood(
                "share",
                f"{said:.0%} fail",
                f"{low:.0%} to {high:.0%} did in the last rounds that had failures",
            )

    def _failing_rounds(self, at: float) -> list[tuple[float, float]]:
        begins = [at - n * self._period_s for n in range(int(self._known_s / self._period_s) + 5, -3, -1)]
        failing = []
        for life in (life for host in self._run.hosts for life in host.lives):
            ranges = [
                self._share_range(life.plan, one) for one in begins if life.from_at <= one <= life.until_at
            ]
            # The round in which a failure begins has only a part of it.
            failing += [this for before, this in pairwise(ranges) if before[1] and this[1]]
            # A fault of some messages, such as the large ones, leaves clean rounds, which belong to its share.
            if any(before[1] and not this[1] for before, this in pairwise(ranges)) and failing:
                failing.append((0.0, 0.0))
        return failing

    def _share_range(self, plan: Plan, from_at: float) -> tuple[float, float]:
        """Return the share of an agent's deliveries that failed in one round: without the routes that had no session, and with them."""
        uses = [use for use in self._between(from_at, from_at + self._period_s) if use.heartbeat]
        unsent = {use.heartbeat.sender for use in uses if use.what == "send" and use.kinds}
        by_route = defaultdict[Route, list[Use]](list)
        for use in uses:
            if use.what == "delivery":
                by_route[Route(use.heartbeat.sender, use.receiver.user.name)].append(use)
        receivers = {one.name for one in plan.canaries if shard_in_chat(one.shard) in self._shards}
        lows, highs = [], []
        for route in (route for route in plan.routes if route.receiver in receivers):
            missing = [Kind.UNDELIVERED in use.kinds for use in by_route[route]]
            lows.append(all(use.cause for use in by_route[route]) if missing else route.sender in unsent)
            highs.append(any(missing) or not missing or route.sender in unsent)
        return (fmean(lows), fmean(highs)) if lows else (0.0, 0.0)


def _shards(incident: Incident) -> set[str]:
    return {shard_in_chat(name) for name in incident.shards}


def _is_outage(incident: Incident) -> bool:
    return any(outage.is_total for outage in incident.outages)


def _is_ban_of(use: Use, account: str) -> bool:
    return use.cause == BANNED and use.sender.user.name == account
