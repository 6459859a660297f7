"""Finds the calls and deliveries that a row must count, whatever has happened at other times and places."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from math import inf
from typing import NamedTuple

from canary.events import Activity, Kind, ResultRow, RowAlarm
from canary.fleet.placement.room import NEEDED
from tests.simulation.chat import PING_EVERY_S
from tests.simulation.tolerances import DRAINING_S, TICK_S
from tests.simulation.whole.host import Life
from tests.simulation.whole.play import Run
from tests.simulation.whole.record import OF_ACCOUNTS, SLOW_S, Connection, Use

BLINDING, BLIND_S = {"stalled", "unplugged", "clock wrong"}, 30.0
"""An agent judges no heartbeat that is under way during these, and may need this time to recover."""

JUDGED_S = 0.3
"""The judge takes facts in batches, so it may lack those of this time."""

CLOCK_S = 1.0
"""Within this time, an agent may order a heartbeat and the begin of a session or a deadline either way."""

ROUND_S = 10.0
"""During an alarm, a client counts as failed for this long, even if its retry works."""

CALLS = {Activity.CONNECT: {"attach"}, Activity.HISTORY: {"read", "replay"}}

ONLY_SLOW = {Kind.LATE, Kind.UNDELIVERED}
"""The kinds of a heartbeat that arrives once, intact and in order."""


class Least(NamedTuple):
    worked: int = 0
    failed: int = 0


class CertainTests:
    """The tests of one agent."""

    def __init__(self, run: Run, machine: str, life: Life) -> None:
        self._machine, self._life, self._timing = machine, life, life.plan.config.heartbeat
        self._truth = run.site.stage.world.truth
        self._blinding = [one for one in run.disruptions if one.kind in BLINDING]
        self._alive_known_s = PING_EVERY_S + TICK_S * run.options.tick_factor
        """The longest time until the judge has a new sign of life from a session that gets no message."""
        plan = life.plan
        self._senders = {one.name for one in (*plan.canaries, *plan.reserve, *plan.remote_senders)}
        """While a peer has another file, it may have further senders. They are no tests of this agent."""
        self._lost = [use for use in run.site.service.record.calls if use.what == "session" and use.kinds]
        self._refused = [use for use in run.site.service.record.calls if use.what == "attach" and use.kinds]
        self._sessions = defaultdict[str, list[Connection]](list)
        for one in run.site.service.record.connections.values():
            if one.party.machine == machine and life.from_at <= one.from_at <= life.until_at:
                self._sessions[one.party.user.name].append(one)

    def count(self, row: ResultRow, shard: str, uses: list[Use], by_at: float) -> Least:
        """Count those of `uses` whose results the agent must have had at the time `by_at`."""
        uses = [use for use in uses if use.heartbeat.shard == shard and self._was_watching(use)]
        uses = [use for use in uses if use.heartbeat.sender in self._senders]
        if 0 < row.failed + row.slow < row.tests:
            uses = [use for use in uses if not self._is_of_crowded_node(use)]
        uses = self._without_second_turns(uses)
        results = self._sends if row.activity is Activity.SEND else self._deliveries
        failed = list(results(row, uses, by_at))
        may_be_held = bool(self._life.plan.spare_users.get(shard))  # until a spare account was tried
        return Least(failed.count(False), 0 if may_be_held else failed.count(True))

    def _without_second_turns(self, uses: list[Use]) -> list[Use]:
        """If these are a single round, which ends with a sender's first turn, count each sender once."""
        first = {use.heartbeat.sender: use.heartbeat.id for use in reversed(uses)}.values()
        is_one_round = bool(uses) and uses[-1].heartbeat.id in first
        return [use for use in uses if use.heartbeat.id in first] if is_one_round else uses

    def _is_of_crowded_node(self, use: Use) -> bool:
        """Return True if a row may leave out its sender or receiver, to give each node the same weight."""
        nodes = {}
        for user in self._life.members_at(use.at):
            begun = (one for one in self._sessions[user.name] if one.from_at <= use.at)
            kept = [one for one in begun if one.until_at >= one.from_at + CLOCK_S]
            if user.is_balanced and user.shard == use.heartbeat.shard and kept:
                # A visit begins after the canary's own session, and ends before it.
                nodes[user.name] = max(kept, key=lambda one: one.until_at).party.node
        clients = Counter(nodes.values())
        own = nodes.keys() & {use.sender.user.name, use.receiver.user.name}
        return any(clients[nodes[name]] > min(clients.values()) for name in own)

    def count_calls(
        self, row: ResultRow, shard: str, calls: list[Use], from_at: float, by_at: float
    ) -> Least:
        """Count the new sessions or reads that a row must have: those that have ended by `by_at`.

        `calls` are those of its shard from this agent. The oldest in the row has begun at `from_at`.
        """
        if row.activity is Activity.CONNECT and self._life.plan.spare_users.get(shard):
            return Least()  # a row leaves out visits, which the record cannot distinguish from renewals
        calls = [use for use in calls if not self._measures_room(use, calls)]
        oldest_until_at = max((_end(use) for use in calls if use.at <= from_at + JUDGED_S), default=from_at)
        is_balanced = any(use.sender.user.is_balanced for use in calls)
        round_from_at = max((_end(use) for use in calls if _end(use) <= by_at), default=by_at) - ROUND_S
        last_round = [use for use in calls if _end(use) > round_from_at and row.alarm is not RowAlarm.NONE]
        if not is_balanced:
            calls = list({(use.sender.user.name, use.what): use for use in sorted(calls, key=_end)}.values())
        failing_users = {use.sender.user.name for use in (*calls, *last_round) if use.kinds}
        calls = [use for use in calls if use.at >= from_at and oldest_until_at <= _end(use) <= by_at]
        calls = [use for use in calls if use.sender.user in self._life.members_at(use.at)]
        calls = [use for use in calls if self._was_watching(use) and use.cause not in OF_ACCOUNTS]
        failed = [use for use in calls if use.kinds and use.latency_s <= SLOW_S]
        failed = [use for use in failed if not self._is_repeated_reconnect(use)]
        # While the store or the replay fails, a row has only the reads of that one.
        shown = {use.what for use in failed} if row.failed else CALLS[row.activity]
        worked_by = [use.sender.user.name for use in calls if not use.kinds and use.what in shown]
        failed_by = [use.sender.user.name for use in failed if self._must_count(row, use)]
        if is_balanced:
            return Least(len(worked_by), len(failed_by))
        return Least(len({*worked_by} - failing_users), len({*failed_by}))  # each client counts once

    def _measures_room(self, call: Use, calls: list[Use]) -> bool:
        """Return True for a session of the trial of an added canary, which is no test of the chat.

        Only a trial lets exactly two connected users open a further session at the same moment.
        """
        if call.what != "attach" or not self._life.plan.reserve:
            return False
        users = [use.sender.user.name for use in calls if use.at == call.at]
        return len(users) == NEEDED and all(
            any(one.from_at < call.at < one.until_at for one in self._sessions[user]) for user in users
        )

    def _is_repeated_reconnect(self, call: Use) -> bool:
        """Return True if its user has no session and has failed to get one before. That is reported once."""
        user = call.sender.user
        ends_at = (one.until_at for one in self._sessions[user.name] if one.from_at <= call.at)
        lost_at = max(ends_at, default=self._life.from_at)
        earlier = (use for use in self._refused if use.sender.user == user and use.at < call.at)
        return call.what == "attach" and any(lost_at <= use.at for use in earlier)

    def _must_count(self, row: ResultRow, failed: Use) -> bool:
        is_by_restart = any(abs(at - failed.at) < DRAINING_S for at, _ in self._truth.restarts)
        return row.alarm is not RowAlarm.NONE or not is_by_restart

    def _was_watching(self, use: Use) -> bool:
        from_at, until_at = use.at - BLIND_S, use.at + self._timing.deadline_s
        return self._life.from_at < use.at and not any(
            one.touches(from_at, until_at) for one in self._blinding
        )

    def _sends(self, row: ResultRow, uses: list[Use], by_at: float) -> Iterator[bool]:
        """Yield True for each send that has failed, and False for each that has worked."""
        for use in uses:
            if use.what != "send" or use.sender.machine != self._machine or use.at + use.latency_s > by_at:
                continue
            if not use.kinds:
                yield False
            elif Kind.REJECTED in use.kinds and use.cause not in OF_ACCOUNTS and self._must_count(row, use):
                yield True

    def _deliveries(self, row: ResultRow, uses: list[Use], by_at: float) -> Iterator[bool]:
        sends = {use.heartbeat.id: use for use in uses if use.what == "send" and not use.kinds}
        copies = defaultdict[tuple[str, str], list[Use]](list)  # a renewing canary has two sessions
        for use in uses:
            if use.what == "delivery" and use.receiver.machine == self._machine and use.heartbeat.id in sends:
                copies[use.heartbeat.id, use.receiver.user.name].append(use)
        # The heartbeat of another agent that reaches no receiver here is known only from a later one.
        known = {name for name, send in sends.items() if send.sender.machine == self._machine}
        known |= {name for (name, _), same in copies.items() if any(not use.kinds for use in same)}
        deadline_s = self._timing.deadline_s
        # During a slowdown, an overdue heartbeat counts as slow until its deadline.
        # It counts as missing only after a sign of life from the receiver's session.
        overdue_s = self._timing.pause_allowance_s
        missing_s = deadline_s if row.slow or self._alive_known_s > overdue_s else overdue_s
        for (name, _), same in copies.items():
            first, kinds = same[0], {kind for use in same for kind in use.kinds}
            if not self._has_listened(first) or any(use.cause in OF_ACCOUNTS for use in same):
                continue
            arrivals = [use for use in same if use.latency_s is not None]
            if arrivals and all(map(self._is_to_candidate, arrivals)):
                continue
            latency_s = min(inf if use.latency_s is None else use.latency_s for use in same)
            if latency_s < min(deadline_s - CLOCK_S, by_at - first.at) and kinds <= ONLY_SLOW:
                yield False
            elif latency_s > deadline_s + CLOCK_S and name in known and first.at + missing_s <= by_at:
                yield True

    def _is_to_candidate(self, delivery: Use) -> bool:
        """Return True if the receiver was on that node only for a moment, with a session that it declined."""
        at, sessions = delivery.at, self._sessions[delivery.receiver.user.name]
        near = (one for one in sessions if one.from_at - CLOCK_S <= at <= one.until_at)
        return all(one.until_at < one.from_at + CLOCK_S for one in near if one.party == delivery.receiver)

    def _has_listened(self, delivery: Use) -> bool:
        """Return True if the receiver was a member with a session from the due time to the deadline."""
        user, until_at = delivery.receiver.user, delivery.at + self._timing.deadline_s
        covered_at = from_at = delivery.at - CLOCK_S
        # A canary that loses its new session is detached, although the one before may still be open.
        if any(from_at <= lost.at <= until_at and lost.receiver.user == user for lost in self._lost):
            return False
        for session in self._sessions[user.name]:
            if session.from_at <= covered_at:
                covered_at = max(covered_at, session.until_at)
        is_member = all(user in self._life.members_at(at) for at in (from_at, until_at))
        return is_member and covered_at > until_at and not self._truth.is_dark(user.name, from_at, until_at)


def _end(call: Use) -> float:
    return call.at + call.latency_s
