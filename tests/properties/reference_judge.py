"""The slow reference judge, and the histories that it judges."""

from dataclasses import KW_ONLY, dataclass
from functools import cached_property

from canary.config import Heartbeats
from canary.events import (
    Acked,
    Alive,
    Attached,
    CanaryName,
    Closed,
    Detached,
    Fact,
    Finding,
    Heartbeat,
    HeartbeatId,
    Live,
    Looked,
    Oracle,
    Outcome,
    Received,
    Refused,
    Resumed,
    Route,
    Sent,
    Settled,
    Stalled,
    Unanswered,
    Verdict,
)

TIMES = Heartbeats(period_s=1, deadline_s=5, pause_allowance_s=3, audit_window_s=4)
NAMES = tuple(CanaryName(name) for name in ("ann", "ben", "cat"))


@dataclass(frozen=True)
class Seen:
    """A fact, and the time at which the ledger observes it: when it happened, or a little later."""

    at: float
    fact: Fact


@dataclass(frozen=True)
class Judge:
    """Answers questions about one heartbeat on one route from the finished history."""

    history: list[Seen]
    heartbeat: Heartbeat
    route: Route
    _: KW_ONLY
    times: Heartbeats = TIMES
    names: tuple[CanaryName, ...] = NAMES
    """The members of the heartbeat's channel."""

    @cached_property
    def opening(self) -> int:
        return next(
            place
            for place, seen in enumerate(self.history)
            if isinstance(seen.fact, Sent | Resumed) and seen.fact.heartbeat == self.heartbeat
        )

    @cached_property
    def resumed(self) -> bool:
        return isinstance(self.history[self.opening].fact, Resumed)

    @cached_property
    def began_at(self) -> float:
        sent_at = 0 if self.resumed else self.history[self.opening].at
        return max(sent_at, self.heartbeat.due_at)

    @cached_property
    def deadline_at(self) -> float:
        return self.began_at + self.times.deadline_s

    @cached_property
    def after_opening(self) -> list[Seen]:
        return self.history[self.opening + 1 :]

    def answer(self) -> Seen | None:
        return next((seen for seen in self.after_opening if self.is_answer(seen.fact)), None)

    def is_answer(self, fact: Fact) -> bool:
        return isinstance(fact, Acked | Refused | Unanswered) and fact.heartbeat == self.heartbeat.id

    def receipts(self, receivers: tuple[CanaryName, ...]) -> list[Seen]:
        return [
            seen
            for seen in self.after_opening
            if isinstance(seen.fact, Received)
            and seen.fact.heartbeat == self.heartbeat.id
            and seen.fact.receiver in receivers
        ]

    def looks(self, *oracles: Oracle) -> list[Looked]:
        return [
            seen.fact
            for seen in self.after_opening
            if isinstance(seen.fact, Looked)
            and seen.fact.heartbeat == self.heartbeat.id
            and seen.fact.oracle in oracles
        ]

    def oracle_says(self, oracle: Oracle) -> bool | None:
        if any(look.found for look in self.looks(oracle)):
            return True
        patience_ends_at = self.deadline_at + self.times.audit_window_s
        return False if any(look.began_at >= patience_ends_at for look in self.looks(oracle)) else None

    def accepted(self) -> bool:
        answer = self.answer()
        said_so = answer is not None and isinstance(answer.fact, Acked)
        return said_so or bool(self.receipts(self.names)) or any(look.found for look in self.looks(*Oracle))

    def stored(self) -> bool | None:
        """Return the answer of the store; None if the only proof of an acceptance came after the store's last
        answer.
        """
        said = self.oracle_says(Oracle.STORED)
        answer = self.answer()
        if said is not False or (answer is not None and isinstance(answer.fact, Acked)):
            return said
        proofs = [seen.fact for seen in self.receipts(self.names)]
        proofs += [look for look in self.looks(*Oracle) if look.found]
        if not proofs:
            return said
        patience_ends_at = self.deadline_at + self.times.audit_window_s
        asked_at = next(
            look.began_at for look in self.looks(Oracle.STORED) if look.began_at >= patience_ends_at
        )
        return False if any(proof.at <= asked_at for proof in proofs) else None

    def excuse_at_opening(self) -> Verdict | None:
        told = [
            seen.fact
            for seen in self.history[: self.opening]
            if isinstance(seen.fact, Attached | Detached) and seen.fact.canary == self.route.receiver
        ]
        if told and isinstance(told[-1], Attached):
            return None
        return Verdict.VOID if told and told[-1].bug else Verdict.DETACHED

    def excuse(self) -> Verdict | None:
        """Return the first reason why silence on this route proves nothing; None: silence counts.

        Only reasons before the arrival and the deadline matter. A missing session takes precedence over a
        missing answer, and a stall of the agent over both, unless the shard had refused the heartbeat before.
        A bug of the agent counts like what it looks like, an ended session or a missing answer, but its
        verdict is that of a stall."""
        first = self.excuse_at_opening()
        if self.resumed or first is Verdict.VOID:
            return Verdict.VOID
        for seen in self.after_opening:
            if seen.at > self.deadline_at:
                break
            match seen.fact:
                case Received(name, receiver) if (name, receiver) == (self.heartbeat.id, self.route.receiver):
                    return first
                case Detached(covered=(begin, end)) if begin <= self.history[self.opening].at < end:
                    pass
                case Detached(canary, bug=True) if canary == self.route.receiver:
                    if first is not Verdict.DETACHED:
                        return Verdict.VOID
                case Detached(canary) if canary == self.route.receiver:
                    first = Verdict.DETACHED
                case Stalled():
                    return Verdict.VOID
                case Unanswered(name, bug=True) if name == self.heartbeat.id and first is None:
                    return Verdict.VOID
                case Unanswered(name) if name == self.heartbeat.id:
                    first = first or Verdict.UNACKED
                case Refused(name, excused=excused) if name == self.heartbeat.id:
                    return Verdict.VOID if excused else Verdict.REJECTED
        if first is not None:
            return first
        answer = self.answer()
        if answer is None or answer.at > self.deadline_at:
            return Verdict.UNACKED
        return None if self.lived() else Verdict.DETACHED

    def lived(self) -> bool:
        """Return whether the receiver's session showed a sign of life between the send and the deadline."""
        return any(
            self.is_life(seen.fact) and seen.fact.at > self.began_at
            for seen in self.history
            if seen.at <= self.deadline_at
        )

    def is_life(self, fact: Fact) -> bool:
        match fact:
            case Alive(canary) | Attached(canary) | Received(_, canary):
                return canary == self.route.receiver
            case _:
                return False

    def verdict(self) -> Verdict:
        receipts = self.receipts((self.route.receiver,))
        if receipts:
            if receipts[0].fact.at <= self.deadline_at:
                return Verdict.DELIVERED
            return Verdict.VOID if self.excuse() is Verdict.VOID and not self.resumed else Verdict.LATE
        answer, excuse = self.answer(), self.excuse()
        stored, replayed = self.stored(), self.oracle_says(Oracle.REPLAYED)
        table: list[tuple[bool, Verdict]] = [
            (answer is not None and getattr(answer.fact, "excused", False), Verdict.VOID),
            (
                answer is not None and isinstance(answer.fact, Refused) and excuse is not Verdict.VOID,
                Verdict.REJECTED,
            ),
            (self.accepted() and stored is False, Verdict.LOST),
            (excuse is Verdict.VOID, Verdict.VOID),
            (stored is False, Verdict.REJECTED),
            (excuse is Verdict.DETACHED, Verdict.DETACHED),
            (not self.accepted(), Verdict.UNACKED),
            (stored is True and replayed is False, Verdict.UNREPLAYED),
        ]
        return next((verdict for fits, verdict in table if fits), Verdict.UNDELIVERED)

    def live(self) -> Live | None:
        """Return the last live state that the ledger must have reported; None: it must have reported none."""
        if self.resumed:
            return None
        if self.excuse() is not None:
            return Live.EXCUSED
        receipts = self.receipts((self.route.receiver,))
        in_time = bool(receipts) and max(receipts[0].at, receipts[0].fact.at) <= self.deadline_at
        return Live.ARRIVED if in_time else Live.MISSED


def every_expectation_ends_once(findings: list[Finding]) -> None:
    told: dict[tuple[HeartbeatId, Route], list[Live]] = {}
    for finding in findings:
        if isinstance(finding, Outcome):
            told.setdefault((finding.heartbeat, finding.route), []).append(finding.live)
    for lives in told.values():
        assert lives[0] is Live.EXPECTED
        assert lives[-1] in (Live.ARRIVED, Live.MISSED, Live.EXCUSED)
        assert lives[1:-1] in ([], [Live.OVERDUE])


def every_verdict_names_the_one_it_replaces(findings: list[Finding]) -> None:
    last: dict[tuple[HeartbeatId, Route], Settled] = {}
    records: dict[HeartbeatId, Closed] = {}
    for finding in findings:
        if isinstance(finding, Settled):
            before = last.get((finding.heartbeat, finding.route))
            assert finding.upgrades is (before.verdict if before else None)
            last[finding.heartbeat, finding.route] = finding
        elif isinstance(finding, Closed):
            records[finding.heartbeat.id] = finding
    assert {(name, one.route): one for name, record in records.items() for one in record.settled} == last
