"""Compares each message that the webhook got with the chat's record.

This module judges the kind, place and phase of the incident from which a message was worded. `words.py`
judges its sentences, and `shares.py` its percentages. `exemptions.py` lists what they let pass.
"""

from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from itertools import pairwise, takewhile
from math import inf

from canary.events import UNKNOWN, FailingUsers, Incident, Kind, Outage, Rule
from canary.functions import TEXT
from canary.outputs.briefing import briefing
from tests.simulation.whole import exemptions
from tests.simulation.whole.deployment import shard_in_chat
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.evidence import Evidence, Falsehood, all_uses, shards_of
from tests.simulation.whole.figures import false_figures
from tests.simulation.whole.patterns import false_patterns
from tests.simulation.whole.play import EVIDENCE_S, Run
from tests.simulation.whole.record import ANY_FUNCTION, BANNED, OF_ACCOUNTS, Use
from tests.simulation.whole.shares import false_shares
from tests.simulation.whole.tickets import false_tickets
from tests.simulation.whole.words import false_words

STEP_S = 15.0
"""The last message about an incident is read again at this interval."""
NEARLY_ALL = 0.9

NO_OUTAGE = "no outage"

LIMITED = "down for test clients"
"""Without these words, an outage claims to spare no client, at any agent."""


def messages_true(run: Run) -> Iterator[str]:
    yield from false_tickets(run)
    uses = all_uses(run)
    yield from false_figures(run, uses)
    evidence_of = cache(lambda shards: Evidence(run, shards, uses))
    messages = [alert for alert in run.site.internet.alerts if alert.is_of_failure]
    for index, message in enumerate(messages):
        evidence = evidence_of(shards_of(message.incident))
        claims = Claims(evidence, message, messages)
        name = f"{message.body['type']} from {message.machine} at {message.at:.0f} s"
        found = [
            *claims.falsehoods(message.at),
            *false_shares(evidence, message),
            *false_words(evidence, message),
            *false_patterns(evidence, message),
        ]
        yield from (f"{one.part}: {name}: {one.said}, but {one.truth}" for one in found)
        if not found and not message.closes:
            later = (other.at for other in messages[index + 1 :] if other.subject == message.subject)
            for at, (part, said, truth) in claims.outdated(next(later, run.stopped_at)):
                yield f"outdated {part}: {name} is the last one at {at:.0f} s: {said}, but {truth}"


def _place_of(use: Use) -> tuple[str, ...]:
    """Return what was used, and the nodes at both ends."""
    return use.place[:3]


class Claims:
    """What one message states. `messages` are all that the webhook got."""

    def __init__(self, evidence: Evidence, message: Alert, messages: list[Alert]) -> None:
        self._evidence, self._run = evidence, evidence.run
        self._message, self._incident = message, message.incident
        self._messages = [one for one in messages if not shards_of(one.incident).isdisjoint(evidence.shards)]
        self._period_s = self._run.options.period_s
        self._known_s = exemptions.known_s(self._run, TEXT)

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

    def outdated(self, until_at: float) -> list[tuple[float, Falsehood]]:
        """Return what has been false for too long before the next message comes, with that time."""
        at, false_since = self._message.at, dict[str, float]()
        while (at := at + STEP_S) < until_at:
            is_silenced = exemptions.cannot_send(self._run, at - 2 * STEP_S, at) or any(
                exemptions.has_no_sender(self._run, shard, at, at) for shard in self._evidence.shards
            )
            is_silenced |= exemptions.is_forgotten(self._run, self._message, at)
            is_silenced |= exemptions.has_younger_sessions(self._run, self._incident, at)
            is_silenced |= exemptions.is_searching(self._run, self._incident, at)
            found = [] if is_silenced else list(self.falsehoods(at))
            if self._follows_recovery():  # until the end, only what is worse gets a message
                found = [one for one in found if one.said == NO_OUTAGE]
            false_since = {one.said: false_since.get(one.said, at) for one in found}
            if overdue := [(at, one) for one in found if at >= false_since[one.said] + exemptions.LAST_S]:
                return overdue
        return []

    def _follows_recovery(self) -> bool:
        earlier = (one for one in self._messages if one.at < self._message.at)
        return any(one.subject == self._message.subject and one.incident.recovering for one in earlier)

    def _told(self, at: float) -> list[Incident]:
        """Return the failures that the last messages about these shards describe as present."""
        last = {other.subject: other.incident for other in self._messages if other.at <= at}
        last[self._message.subject] = self._incident
        present = [one for one in last.values() if not one.has_stopped]
        return [part for one in present for part in one.by_function if part.is_failing]

    # --- kind and place ---

    def _false_of_text(self, incident: Incident, at: float) -> Iterator[Falsehood]:
        refutation = self._evidence.refutation
        down_at = self._down_since(at)
        if down_at and not any(one.down_shards for one in self._told(at)):
            yield Falsehood("phase", NO_OUTAGE, f"every node is down since {down_at:.0f} s")
        if incident.users:
            # No account can be tested in a chat that is down, so the state before the outage counts.
            yield from self._false_accounts(incident.users, down_at or at)
            return
        kinds = (incident.kind, *incident.also)
        refuted = {kind: refutation(at, lambda use, kind=kind: kind in use.kinds) for kind in kinds}
        if all(refuted.values()) and (truth := refutation(at, lambda use: True)):
            yield Falsehood("phase", f"still failing ({incident.kind.value})", truth)
            return
        yield from (Falsehood("kind", kind.value, truth) for kind, truth in refuted.items() if truth)
        yield from self._false_outages(incident, at)
        if not refuted[incident.kind]:
            for rule in incident.scope.rules:
                yield from self._false_rule(rule, frozenset(kinds), at)
            yield from self._false_limit(incident, at)

    def _false_accounts(self, users: FailingUsers, at: float) -> Iterator[Falsehood]:
        uses = [use for name in (TEXT, ANY_FUNCTION) for use in self._evidence.between(-inf, at, name)]
        causes = set[str]()
        for name in users.names:
            own = [use for use in uses if use.receiver.user.name == name]
            causes |= {use.cause for use in own}
            if truth := self._account_refutation(own, at):
                yield Falsehood("place", f"the account {name} fails", truth)
                return
        if not users.can_send and BANNED not in causes:
            yield Falsehood("kind", "the accounts cannot send", "none of them was refused")
        if users.can_receive:
            yield Falsehood("kind", "the accounts can receive", "no failing account of this chat can")

    def _account_refutation(self, own: list[Use], at: float) -> str:
        """Return why the account with these uses does not fail at this time. Empty if it may."""
        if not (failed := [use for use in own if use.kinds and use.cause in OF_ACCOUNTS]):
            return "that has never happened"
        last = failed[-1]
        known_at = at - exemptions.known_s(self._run, last.function)
        has_worked = any(
            last.at < use.at < known_at and use.what == last.what and not use.kinds for use in own
        )
        is_over = has_worked or at > last.at + exemptions.retest_s(self._run, last.function)
        return f"that ended at {last.at:.0f} s" if is_over else ""

    def _false_restarts(self, ticket: Incident, at: float) -> Iterator[Falsehood]:
        restarted = [node for when, node in self._run.site.stage.world.truth.restarts if when < at]
        for name in ticket.restarting:
            meant = restarted if name == UNKNOWN else [self._evidence.node(name)]
            if (times := max(map(restarted.count, meant), default=0)) < 3:
                yield Falsehood("place", f"{name} keeps restarting", f"it did so {times} times")

    def _down_since(self, at: float) -> float | None:
        from_at, shards = at - self._known_s - STEP_S, self._evidence.shards
        uses = self._evidence.between(from_at, at)
        outages = (one for one in self._run.disruptions if one.kind == "all down" and one.shard in shards)
        since_at = next((one.from_at for one in outages if one.from_at < from_at and at < one.until_at), None)
        return since_at if uses and all(use.kinds for use in uses) else None

    def _false_outages(self, incident: Incident, at: float) -> Iterator[Falsehood]:
        for outage in incident.outages:
            for node in outage.down:
                if self._has_served(at, self._evidence.node(node)):
                    yield Falsehood("place", f"{node} is down", "it has kept all its sessions")
            if outage.is_total:
                yield from self._false_total_outage(outage, at)

    def _false_total_outage(self, outage: Outage, at: float) -> Iterator[Falsehood]:
        nodes = [node.name for node in self._run.site.stage.world.nodes_of(shard_in_chat(outage.shard))]
        machines = [host.machine.name for host in self._run.hosts]
        is_of_all = briefing(self._incident).place.is_chat_down and LIMITED not in self._message.text
        if outage.down or is_of_all:
            if up := [node for node in nodes if self._has_served(at, node)]:
                yield Falsehood("place", f"{outage.shard} is down", f"{up[0]} has kept all its sessions")
        elif all(any(self._has_served(at, node, machine) for node in nodes) for machine in machines):
            yield Falsehood(
                "place", f"{outage.shard} is down for test clients", "each agent has kept sessions"
            )

    def _has_served(self, at: float, node: str, machine: str = "") -> bool:
        """Return True if a node has sessions, and each agent that has tried it lately has got one.

        With `machine`, only the agent there counts.
        """
        from_at = at - exemptions.SESSION_KNOWN_S
        uses = self._evidence.between(from_at - STEP_S, at)
        there = [use for use in uses if use.what == "session" and use.receiver.node == node]
        there = [use for use in there if machine in ("", use.receiver.machine)]
        before = {use.receiver.machine: use for use in there if use.at < from_at}
        since = [use for use in there if use.at >= from_at]
        return bool(before and since) and not any(use.kinds for use in (*before.values(), *since))

    def _false_rule(self, rule: Rule, kinds: frozenset[Kind], at: float) -> Iterator[Falsehood]:
        places = [rule.conjunctions[0]]
        # A briefing takes its nodes from the equivalent conjunctions too.
        places += [
            (literal,) for other in rule.conjunctions[1:] for literal in other if literal[0].endswith(".node")
        ]
        places += [(("sender.node", node),) for node in rule.sender_nodes]
        places += [(("receiver.node", node),) for node in rule.receiver_nodes]
        for place in places:
            if truth := self._evidence.refutation(
                at,
                lambda use, place=place: use.kinds & kinds and self._evidence.fits(use, place),
                needs_retest=not exemptions.is_other_end(self._run, rule, place),
            ):
                yield Falsehood("place", f"{self._incident.kind.value} at {dict(place)}", truth)
                return

    def _false_limit(self, incident: Incident, at: float) -> Iterator[Falsehood]:
        """Yield a place that fails in the same way, and that no message names."""
        told, rests = self._told(at), defaultdict[str, list[Use]](list)
        for use in self._evidence.between(at - self._known_s - 4 * self._period_s, at):
            if not any(self._evidence.describes(failure, use) for failure in told):
                for where in ("elsewhere", f"from {use.sender.node}", f"at {use.receiver.node}"):
                    rests[f"{use.what} {where}"].append(use)
        for name, rest in rests.items():
            failed = [use for use in rest if incident.kind in use.kinds]
            is_known = sum(use.at < at - self._known_s for use in failed) >= exemptions.REFUTING
            if is_known and len(failed) >= NEARLY_ALL * len(rest) and failed[-1] is rest[-1]:
                said = f"{incident.kind.value} only at {[dict(place) for place in incident.scope.places]}"
                yield Falsehood("place", said, f"{name} fails too, in {len(failed)} of {len(rest)} uses")
                return

    def _false_of_function(self, part: Incident, at: float) -> Iterator[Falsehood]:
        def refutation(node: str = "") -> str:
            def shows(use: Use) -> bool:
                is_own = use.cause not in OF_ACCOUNTS
                return is_own and part.kind in use.kinds and node in ("", use.receiver.node)

            return self._evidence.refutation(at, shows, part.function)

        if truth := refutation():
            yield Falsehood("kind", f"{part.function} is {part.kind.value}", truth)
            return
        for rule in part.scope.rules:
            ends = {key.partition(".")[0] for key, _ in rule.conjunctions[0]}
            nodes = rule.receiver_nodes if "receiver" in ends else rule.sender_nodes * ("sender" in ends)
            for node in nodes:
                if truth := refutation(self._evidence.node(node)):
                    yield Falsehood("place", f"{part.function} fails at {node}", truth)

    # --- phase ---

    def _false_recovery(self, part: Incident, at: float) -> Iterator[Falsehood]:
        if exemptions.is_given_up(self._message):
            return
        known_s = self._known_s if part.function == TEXT else EVIDENCE_S
        by_place = defaultdict[tuple[str, ...], list[Use]](list)
        for use in self._evidence.between(-inf, at, part.function):
            is_of_account = use.cause in OF_ACCOUNTS and self._run.options.chat.users > 0
            # A visitor that cannot connect has lost no session.
            is_of_account |= use.what == "session" and use.sender.user.name not in self._evidence.canaries
            if use.function == part.function and (part.users or not is_of_account):
                by_place[_place_of(use)].append(use)
        kinds, told = {part.kind, *part.also}, [*self._told(at), *self._told(at + STEP_S)]
        for place, uses in by_place.items():
            if self._incident.unobserved and self._was_untested(uses, at):
                continue  # the message claims no end, only that this place is no longer tested
            streak = list(takewhile(lambda use: use.kinds & kinds, reversed(uses)))
            if len({use.at for use in streak if use.at < at - known_s}) < 3:
                continue
            # Another incident may have taken the failure over.
            if self._lasts(streak[0], at) and not any(
                self._evidence.describes(one, streak[0]) for one in told
            ):
                times = f"from {streak[-1].at:.0f} to {streak[0].at:.0f} s"
                truth = f"each {' '.join(place)} has failed {times}, and the fault lasts"
                yield Falsehood("phase", f"{part.function} {part.kind.value} has ended", truth)
                return

    def _was_untested(self, uses: list[Use], at: float) -> bool:
        gaps = pairwise([*(use.at for use in uses), at])
        return any(later > max(earlier + 2 * self._period_s, at - self._known_s) for earlier, later in gaps)

    def _lasts(self, failed: Use, at: float) -> bool:
        """Return True if users still meet the fault that made this use fail."""
        later = self._evidence.between(at, at + EVIDENCE_S, failed.function)
        place, disruptions = _place_of(failed), self._run.disruptions
        there = (use for use in later if use.function == failed.function and _place_of(use) == place)
        if (following := next(there, None)) and following.kinds & failed.kinds:
            is_another_fault = any(
                (one.kind == "unplugged" and one.touches(failed.at, following.at))
                or (one.says & failed.kinds and failed.at < one.until_at < following.at)
                for one in disruptions
            )
            return not is_another_fault
        # The canaries may have left a node that still fails for other users.
        return any(
            one.place in failed.place
            and one.share
            and one.says & failed.kinds
            and failed.function == TEXT
            and one.from_at < failed.at
            and one.until_at > at + STEP_S
            and not exemptions.may_be_unlisted(self._run, one, at)
            for one in disruptions
        )
