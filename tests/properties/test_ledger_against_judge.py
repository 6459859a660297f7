"""Compares the ledger, which takes one fact after another, with a simple judge that reads the whole history
at once.

The judge was written from the table of verdicts and shares no code with the ledger. It has no state, no
stages and no queue: each of its methods answers one question about the finished history.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import pairwise, repeat
from operator import add

from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from canary.drivers.codes import TIMEOUT
from canary.events import (
    Acked,
    Alive,
    Aspect,
    Attached,
    AuditDue,
    Canary,
    CanaryName,
    Closed,
    Detached,
    End,
    Fact,
    Finding,
    Heartbeat,
    HeartbeatId,
    Kind,
    Labels,
    Looked,
    Oracle,
    Outcome,
    Received,
    Refused,
    Resumed,
    Route,
    Sent,
    Settled,
    Shape,
    Stalled,
    Stamp,
    Trial,
    Unanswered,
    Verdict,
)
from canary.judge.ledger import Ledger
from canary.judge.ledger.lookups import AUDIT_AFTER_S, LAST_ANSWER_S
from canary.judge.ledger.presence import OLD_S
from canary.judge.ledger.sessions import AFTERMATH_S
from tests.properties.reference_judge import (
    NAMES,
    TIMES,
    Judge,
    Seen,
    every_expectation_ends_once,
    every_verdict_names_the_one_it_replaces,
)

SENDERS = NAMES[:2]
OUTSIDER = CanaryName("dan")
EVERYBODY = (*NAMES, OUTSIDER)
CANARIES = [
    Canary(name, "us-east", "s", f"http://{name}", name in SENDERS, member=name != OUTSIDER)
    for name in EVERYBODY
]
SESSION_DOWN_S = 3.0
ROUTES = [Route(sender, receiver) for sender in SENDERS for receiver in NAMES]


# --- the judge of trials ------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Moment:
    """A point in the history: the number of facts observed before it, and the time."""

    told: int
    at: float


@dataclass(frozen=True)
class World:
    """Answers questions about the canaries and their sessions from the history."""

    history: list[Seen]

    def by(self, at: float) -> Moment:
        """Return the moment at which the ledger is advanced to this time.

        All facts up to then have been observed.
        """
        return Moment(sum(seen.at <= at for seen in self.history), at)

    def told_of(self, canary: CanaryName, told: int) -> list[Attached | Detached]:
        return [
            seen.fact
            for seen in self.history[:told]
            if isinstance(seen.fact, Attached | Detached) and seen.fact.canary == canary
        ]

    def session(self, canary: CanaryName, told: int) -> Attached | None:
        facts = self.told_of(canary, told)
        return facts[-1] if facts and isinstance(facts[-1], Attached) else None

    def last_end(self, canary: CanaryName, told: int) -> End:
        sessions = [fact for fact in self.told_of(canary, told) if isinstance(fact, Attached)]
        node, build = (sessions[-1].node, sessions[-1].build) if sessions else ("unknown", "unknown")
        return End("us-east", node, build, canary)

    def end(self, canary: CanaryName, told: int) -> End:
        there = self.session(canary, told) is not None
        return self.last_end(canary, told) if there else End("us-east", "unknown", "unknown", canary)

    def age(self, canary: CanaryName, told: int, sent_at: float) -> str:
        session = self.session(canary, told)
        return "old" if session is not None and sent_at - session.at >= OLD_S else "new"

    def stalls(self, told: int) -> list[Stalled]:
        return [seen.fact for seen in self.history[:told] if isinstance(seen.fact, Stalled)]

    def sessions(self) -> list[Trial]:
        return [
            trial
            for second in range(1, HORIZON + 1)
            for canary in EVERYBODY
            for trial in self.session_in(canary, float(second))
        ]

    def session_in(self, canary: CanaryName, ends_at: float) -> list[Trial]:
        """Return the trial of a canary's session in the second that ends at `ends_at`; empty if there is
        none.
        """
        before, now = self.by(ends_at - 1).told if ends_at > 1 else 0, self.by(ends_at).told
        ended = self.ended(canary, before, now)
        stalled_at = max((stall.at for stall in self.stalls(now)), default=-1000.0)
        if ends_at <= stalled_at + AFTERMATH_S:
            return []
        if self.session(canary, now) is not None and not ended:
            return [self.session_trial(canary, ends_at, None, None)]
        if ended:
            by_chat = [fact for fact in ended if not fact.bug]
            if not by_chat:
                return []
            why = next((fact for fact in by_chat if fact.violation), by_chat[-1])
            return [self.session_trial(canary, ends_at, Kind.DETACHED, why)] * (
                why.at > stalled_at + AFTERMATH_S
            )
        told = [fact for fact in self.told_of(canary, now) if isinstance(fact, Detached)]
        if told and told[-1].bug:
            return []
        absent_s = ends_at - max(self.absent_since(canary, now), stalled_at)
        if self.absent_before_s(canary, now) + absent_s <= SESSION_DOWN_S:
            return []
        return [self.session_trial(canary, ends_at, Kind.DETACHED, told[-1] if told else None)]

    def absent_before_s(self, canary: CanaryName, told: int) -> float:
        """Return for how long the canary was seen without a session before faults of the agent, since it last
        had one.
        """
        total_s = 0.0
        for number, seen in enumerate(self.history[:told]):
            fact, earlier = seen.fact, self.told_of(canary, number)
            is_own = isinstance(fact, Attached | Detached) and fact.canary == canary
            if is_own and isinstance(fact, Attached):
                total_s = 0.0
            elif earlier and (isinstance(earlier[-1], Attached) or earlier[-1].bug):
                continue
            elif isinstance(fact, Stalled) or (is_own and isinstance(fact, Detached) and fact.bug):
                calm_at = max((stall.at + AFTERMATH_S for stall in self.stalls(number)), default=0.0)
                fault_at = fact.at - (fact.lasted_s if isinstance(fact, Stalled) else 0.0)
                total_s += max(fault_at - max(self.absent_since(canary, number), calm_at), 0.0)
        return total_s

    def absent_since(self, canary: CanaryName, told: int) -> float:
        """Return when the last session ended, or when the bug was over that kept the canary from having
        one.
        """
        facts = self.told_of(canary, told)
        return max(
            (
                fact.at
                for before, fact in pairwise(facts)
                if isinstance(fact, Detached) and (isinstance(before, Attached) or before.bug)
            ),
            default=0.0,
        )

    def ended(self, canary: CanaryName, since: int, told: int) -> list[Detached]:
        return [
            seen.fact
            for place, seen in enumerate(self.history[:told])
            if place >= since and isinstance(seen.fact, Detached) and seen.fact.canary == canary
            if self.session(canary, place) is not None or seen.fact.violation
        ]

    def session_trial(
        self, canary: CanaryName, at: float, failed: Kind | None, why: Detached | None
    ) -> Trial:
        told = self.by(at).told
        if why in self.ended(canary, self.by(at - 1).told if at > 1 else 0, told):
            place = next(place for place, seen in enumerate(self.history) if seen.fact is why)
            told = place if self.session(canary, place) else told  # the node that has ended the session
        end = self.last_end(canary, told)
        reason, violation = (why.reason, why.violation) if why else ("", False)
        labels = Labels("s", end, end)
        return Trial(Aspect.SESSION, failed, Route(canary, canary), at, at, labels, None, reason, violation)


@dataclass(frozen=True)
class TrialJudge(Judge):
    """Derives all trials of one heartbeat from the history.

    `closed` is when the ledger first wrote the record of the heartbeat.
    """

    closed: Moment

    @property
    def world(self) -> World:
        return World(self.history)

    def trials(self) -> list[Trial]:
        if self.resumed:
            return []
        arrivals = [
            trial
            for route in ROUTES
            if route.sender == self.heartbeat.sender
            for trial in self.arrivals(route)
        ]
        looks = [trial for oracle in Oracle for trial in self.first_looks(oracle)]
        return [*self.send(), *arrivals, *looks, *self.absences(), *self.leaks()]

    def trial(
        self,
        aspect: Aspect,
        failed: Kind | None,
        to: CanaryName,
        at: float,
        labels: Labels,
        reason: str = "",
    ) -> Trial:
        route = Route(self.heartbeat.sender, to)
        return Trial(aspect, failed, route, self.heartbeat.due_at, at, labels, self.heartbeat.id, reason)

    # where and when

    def places(self) -> list[tuple[int, Seen]]:
        return [(place, seen) for place, seen in enumerate(self.history) if place > self.opening]

    def sent_at(self) -> float:
        return self.history[self.opening].at

    def answered(self) -> Moment | None:
        places = [place for place, seen in self.places() if self.is_answer(seen.fact)]
        return Moment(places[0] + 1, self.history[places[0]].at) if places else None

    def acked_by(self, moment: Moment) -> Acked | None:
        answer = self.answered()
        fact = self.history[answer.told - 1].fact if answer and answer.told <= moment.told else None
        return fact if isinstance(fact, Acked) else None

    def landing(self) -> Moment:
        """Return the moment from which on an arrival is reported at once: that of the answer, or the
        deadline.
        """
        answer = self.answered()
        if answer is not None and answer.at <= self.deadline_at:
            return answer
        return self.world.by(self.deadline_at)

    def sender_end(self, moment: Moment) -> End:
        acked = self.acked_by(moment)
        if acked is not None:
            return End("us-east", acked.node, acked.build, self.heartbeat.sender)
        # A failed send counts at no node once sends are known to leave their sessions.
        ends = filter(None, (self.landing(), self.answered()))
        failures = [one for one in ends if (one.told, one.at) <= (moment.told, moment.at)]
        others = [replace(self, heartbeat=one) for one in heartbeats_of(self.history)]
        if any(other.has_left_session(one) for one in failures for other in others):
            return End("us-east", "unknown", "unknown", self.heartbeat.sender)
        return self.world.end(self.heartbeat.sender, self.opening)

    def received(self, receiver: CanaryName) -> list[tuple[Moment, Received]]:
        return [
            (Moment(place + 1, seen.fact.at), seen.fact)
            for place, seen in self.places()
            if isinstance(seen.fact, Received)
            and (seen.fact.heartbeat, seen.fact.receiver) == (self.heartbeat.id, receiver)
        ]

    def labels(self, receiver: CanaryName, moment: Moment) -> Labels:
        """Return the labels of a route: with the receiver's session at the first arrival, or else at the
        send.
        """
        heard = [one.told for one, _ in self.received(receiver) if one.told <= moment.told]
        there = heard and self.world.session(receiver, heard[0]) is not None
        return self.labels_at(receiver, moment, heard[0] if there else self.opening)

    def labels_at(self, receiver: CanaryName, moment: Moment, told: int) -> Labels:
        return Labels(
            "s",
            self.sender_end(moment),
            self.world.end(receiver, told),
            self.heartbeat.shape,
            self.world.age(receiver, told, self.sent_at()),
        )

    def plain(self, end: End, moment: Moment) -> Labels:
        return Labels("s", self.sender_end(moment), end, self.heartbeat.shape)

    # trials

    def send(self) -> list[Trial]:
        moment, answer = self.landing(), self.answered()
        if any(stall.at >= self.sent_at() for stall in self.world.stalls(moment.told)):
            return []
        failed: Kind | None = Kind.UNACKED
        reason = "no answer by the deadline"
        if answer == moment:
            match self.history[answer.told - 1].fact:
                case Acked():
                    failed, reason = None, ""
                case Refused(excused=True):
                    return []
                case Refused(_, _, said):
                    failed, reason = Kind.REJECTED, said
                case Unanswered(bug=True):
                    return []
                case Unanswered(_, _, said):
                    reason = said
        end = self.sender_end(moment)
        labels = Labels("s", end, end, self.heartbeat.shape)
        trial = self.trial(Aspect.SEND, failed, self.heartbeat.sender, moment.at, labels, reason)
        latency_s = None if failed else max(moment.at - self.began_at, 0.0)
        return [structs.replace(trial, latency_s=latency_s, code=None if answer == moment else TIMEOUT)]

    def has_left_session(self, moment: Moment) -> bool:
        """Return True if a node has accepted the heartbeat by then on which its sender had no session."""
        acked, answer, sender = self.acked_by(moment), self.answered(), self.heartbeat.sender
        if acked is None or answer is None:
            return False
        sessions = self.world.end(sender, self.opening), self.world.last_end(sender, answer.told)
        return all(acked.node != end.node for end in sessions)

    def arrivals(self, route: Route) -> list[Trial]:
        receipts = self.received(route.receiver)
        flags = {
            Kind.CORRUPTED: [moment for moment, fact in receipts if not fact.intact],
            Kind.DUPLICATED: [moment for moment, _ in receipts[1:]],
            Kind.REORDERED: [
                moment
                for moment, _ in receipts[:1]
                if self.is_overtaken(route, moment)
                and Judge(self.history, self.heartbeat, route).excuse()
                not in (Verdict.DETACHED, Verdict.VOID)
            ],
        }
        moments = {kind: self.counted(shown[0]) for kind, shown in flags.items() if shown}
        return [
            self.trial(Aspect.ARRIVAL, kind, route.receiver, moment.at, self.labels(route.receiver, moment))
            for kind, moment in moments.items()
        ]

    def counted(self, moment: Moment) -> Moment:
        landing = self.landing()
        return moment if moment.told > landing.told else landing

    def is_overtaken(self, route: Route, moment: Moment) -> bool:
        """Return whether a heartbeat of the same route and channel arrived earlier that was sent after this
        one was accepted.
        """
        acked = self.acked_by(moment)
        if acked is None:
            return False
        for other in heartbeats_of(self.history):
            if (other.sender, other.shape.channel) == (route.sender, self.heartbeat.shape.channel):
                judge = TrialJudge(self.history, other, route, self.closed)
                heard = judge.received(route.receiver)
                if heard and heard[0][0].told < moment.told and judge.sent_at() > acked.at:
                    return True
        return False

    def looked(self, oracle: Oracle) -> list[tuple[Moment, Looked]]:
        return [
            (Moment(place + 1, seen.fact.at), seen.fact)
            for place, seen in self.places()
            if isinstance(seen.fact, Looked)
            and (seen.fact.heartbeat, seen.fact.oracle) == (self.heartbeat.id, oracle)
        ]

    def counts(self, moment: Moment, look: Looked) -> bool:
        acked = self.acked_by(moment)
        late_enough = acked is not None and (look.found or look.began_at >= acked.at + AUDIT_AFTER_S)
        return late_enough and look.asker in EVERYBODY

    def look_trial(self, failed: Kind | None, look: Looked, moment: Moment) -> Trial:
        end = self.world.last_end(look.asker, moment.told)
        build = end.build if end.node == look.node else "unknown"
        labels = self.plain(End("us-east", look.node, build, look.asker), moment)
        return self.trial(Aspect.LOOK, failed, look.asker, moment.at, labels)

    def first_looks(self, oracle: Oracle) -> list[Trial]:
        looks = self.looked(oracle)
        counted = [(moment, look) for moment, look in looks if self.counts(moment, look)]
        if not counted:
            return []
        moment, first = counted[0]
        if first.found:
            return [self.look_trial(None, first, moment)]
        if self.had_arrived(first.asker, moment):
            return [self.look_trial(Kind.STALE, first, moment)]
        found = [later for later, look in looks if look.found and later.told > moment.told]
        return [self.look_trial(Kind.STALE, first, later) for later in found[:1]]

    def had_arrived(self, asker: CanaryName, moment: Moment) -> bool:
        """Return whether the heartbeat had arrived at this canary, or was not sent to it."""
        is_receiver = Route(self.heartbeat.sender, asker) in ROUTES
        return not is_receiver or any(one.told < moment.told for one, _ in self.received(asker))

    def absences(self) -> list[Trial]:
        trials = []
        stored_no, replayed_no = self.last_no(Oracle.STORED), self.last_no(Oracle.REPLAYED)
        if stored_no is not None:
            trials.append(self.look_trial(Kind.LOST, stored_no[1], stored_no[0]))
        stored_yes = [moment for moment, look in self.looked(Oracle.STORED) if look.found]
        if replayed_no is not None and stored_yes:
            both = max(replayed_no[0], stored_yes[0], key=lambda one: one.told)
            if not any(look.found and at.told <= both.told for at, look in self.looked(Oracle.REPLAYED)):
                trials.append(self.look_trial(Kind.UNREPLAYED, replayed_no[1], both))
        return trials

    def last_no(self, oracle: Oracle) -> tuple[Moment, Looked] | None:
        """Return the first final no of an oracle, unless a yes came before it."""
        for moment, look in self.looked(oracle):
            patient_until = self.deadline_at + TIMES.audit_window_s
            if look.found:
                return None
            if look.began_at >= patient_until and self.counts(moment, look):
                return moment, look
        return None

    def leaks(self) -> list[Trial]:
        trials = []
        heard = self.received(OUTSIDER)
        if heard:
            moment = self.counted(heard[0][0])
            labels = self.labels_at(OUTSIDER, moment, moment.told)
            trials.append(self.trial(Aspect.LEAK, Kind.MISDELIVERED, OUTSIDER, moment.at, labels))
        listened = self.world.session(OUTSIDER, self.closed.told) is not None
        leaked = any(moment.told <= self.closed.told for moment, _ in heard)
        if listened and self.acked_by(self.closed) is not None and not leaked:
            labels = self.labels_at(OUTSIDER, self.closed, self.closed.told)
            trials.append(self.trial(Aspect.LEAK, None, OUTSIDER, self.closed.at, labels))
        return trials


# --- any history --------------------------------------------------------------------------------------------

NEVER_LATE = repeat(0.0)
HORIZON = 150
"""Length of a history in seconds. All heartbeats are settled by then."""
clock = st.integers(200, 300).map(lambda quarter: quarter / 4)
"""Times in quarters of a second, so that facts often coincide with deadlines and with each other.

They begin so late that sessions from the start of the history are `old` by then."""
soon = st.integers(0, 4).map(lambda quarter: quarter / 4)
ever = st.integers(0, 80).map(lambda quarter: quarter / 4)


# The strategies for the facts about a heartbeat are built once, because building one takes longer than
# drawing from it. They give functions, which take the id of the heartbeat and the time of its send.
FactAfter = Callable[[HeartbeatId, float], Seen]

ANSWERS: list[Callable[[HeartbeatId, float], Fact]] = [
    lambda name, at: Acked(name, at, "n1", "good-1"),
    lambda name, at: Acked(name, at, "n3", "good-2"),
    lambda name, at: Refused(name, at, "no"),
    lambda name, at: Refused(name, at, "too often", excused=True),
    lambda name, at: Unanswered(name, at, "timed out"),
    lambda name, at: Unanswered(name, at, "a bug", bug=True),
]


def answer_after(kind: Callable[[HeartbeatId, float], Fact], delay: float) -> list[FactAfter]:
    return [lambda name, at: Seen(at + delay, kind(name, at + delay))]


def receipt_after(receiver: CanaryName, delay: float, lag: float, intact: bool) -> FactAfter:
    return lambda name, at: Seen(at + delay + lag, Received(name, receiver, at + delay, Stamp.KERNEL, intact))


def look_after(
    oracle: Oracle, found: bool, delay: float, took: float, node: str, asker: CanaryName
) -> FactAfter:
    def look(name: HeartbeatId, at: float) -> Seen:
        began_at = at + delay
        return Seen(began_at + took, Looked(name, oracle, found, began_at, began_at + took, node, asker))

    return look


# Acknowledged more often than not, because most histories should be about accepted messages.
answer_kinds = st.sampled_from([ANSWERS[0], ANSWERS[0], *ANSWERS])
answers = st.one_of(st.builds(answer_after, answer_kinds, st.one_of(soon, ever)), st.just([]))

mostly = st.sampled_from([True, True, True, False])
any_receipt = st.builds(receipt_after, st.sampled_from(EVERYBODY), st.one_of(soon, ever), soon, mostly)
everywhere = st.just([receipt_after(name, 0.25, 0.0, True) for name in NAMES])
receipts = st.one_of(
    st.lists(any_receipt, max_size=4), st.builds(add, everywhere, st.lists(any_receipt, max_size=1))
)

askers, nodes = st.sampled_from([*NAMES, *NAMES, CanaryName("")]), st.sampled_from(["n1", "n2"])
any_look = st.builds(look_after, st.sampled_from(Oracle), st.booleans(), ever, soon, nodes, askers)
# Several answers of no from one oracle, early and late, which is the case that the trials of look-ups are
# for.
never_stored = st.builds(look_after, st.just(Oracle.STORED), st.just(False), ever, soon, nodes, askers)
looks = st.one_of(st.lists(any_look, max_size=5), st.lists(never_stored, min_size=2, max_size=5))


@st.composite
def heartbeats(draw: st.DrawFn) -> list[Seen]:
    sender, seq, due_at = draw(st.sampled_from(SENDERS)), draw(st.integers(0, 19)), draw(clock)
    shape = Shape(draw(st.sampled_from(["c:a", "c:b"])))
    heartbeat = Heartbeat(HeartbeatId(f"e.{sender}.{seq}"), sender, "s", seq, due_at, due_at, shape)
    is_resumed = draw(st.integers(0, 5)) == 0
    at = due_at + draw(ever if is_resumed else soon)
    opening = Resumed(heartbeat, at) if is_resumed else Sent(heartbeat, at)
    facts = [*([] if is_resumed else draw(answers)), *draw(receipts), *draw(looks)]
    return [Seen(at, opening), *(fact(heartbeat.id, at) for fact in facts)]


def attached(canary: CanaryName, at: float, node: str = "n1") -> Seen:
    return Seen(at, Attached(canary, at, node, "good-1", "c1"))


def detached(canary: CanaryName, at: float, reason: str, violation: bool) -> Seen:
    is_bug = reason == "a bug"
    return Seen(at, Detached(canary, at, reason, violation and not is_bug, is_bug))


reasons = st.sampled_from(["gone", "refused", "a bug"])


sessions = st.one_of(
    st.builds(attached, st.sampled_from(EVERYBODY), clock, st.sampled_from(["n1", "n2"])),
    st.builds(detached, st.sampled_from(EVERYBODY), clock, reasons, st.booleans()),
)
lives = st.builds(lambda name, at: Seen(at, Alive(name, at)), st.sampled_from(NAMES), clock)
stalls = st.builds(lambda at: Seen(at, Stalled(at, 2.0, "slept")), clock)


@st.composite
def histories(draw: st.DrawFn) -> list[Seen]:
    """Draw a history, in the order in which the ledger observes it.

    No fact about a heartbeat comes before its send.
    """
    beats = draw(st.lists(heartbeats(), min_size=1, max_size=4, unique_by=lambda one: name_of(one[0])))
    world = draw(st.lists(sessions, max_size=6)) + draw(st.lists(stalls, max_size=2))
    world += draw(st.lists(lives, max_size=12))
    there = [attached(name, 0.0) for name in draw(st.sets(st.sampled_from(EVERYBODY), min_size=1))]
    return there + sorted([*world, *(seen for beat in beats for seen in beat)], key=lambda seen: seen.at)


crowded = st.integers(0, 60).map(lambda quarter: quarter / 4)
"""Times in quarters of a second from a short range, so that many facts fall into one period."""


def at_first(later: list[Seen]) -> list[Seen]:
    """Begin a history with one session at time 0, so that the periods start there."""
    return [attached(NAMES[0], 0.0), *sorted(later, key=lambda seen: seen.at)]


comings_and_goings = st.one_of(
    st.builds(attached, st.sampled_from(NAMES[:2]), crowded, st.sampled_from(["n1", "n2"])),
    st.builds(detached, st.sampled_from(NAMES[:2]), crowded, reasons, st.booleans()),
)
crowded_stalls = st.builds(lambda at: Seen(at, Stalled(at, 2.0, "slept")), crowded)


def name_of(opening: Seen) -> HeartbeatId:
    assert isinstance(opening.fact, Sent | Resumed)
    return opening.fact.heartbeat.id


def play(history: list[Seen], late: Iterator[float] = NEVER_LATE) -> list[Finding]:
    return [finding for _, finding in played(history, late)]


def played(history: list[Seen], late: Iterator[float] = NEVER_LATE) -> list[tuple[Moment, Finding]]:
    """Play a history and return all findings, each with its moment.

    The ledger is advanced at every deadline, or later by the next number of `late`. Facts of the same time
    come first.
    """
    ledger, findings, lag = (
        Ledger(CANARIES, ROUTES, TIMES, SESSION_DOWN_S),
        list[tuple[Moment, Finding]](),
        next(late, 0.0),
    )
    for told, seen in enumerate([*history, None]):
        until = HORIZON + 0.1 if seen is None else seen.at
        while (due_at := ledger.next_deadline()) is not None and due_at + lag < until:
            moment = Moment(told, due_at + lag)
            findings += [(moment, finding) for finding in ledger.advance(due_at + lag)]
            lag = next(late, 0.0)
        if seen is not None:
            findings += [(Moment(told + 1, seen.fact.at), finding) for finding in ledger.observe(seen.fact)]
    assert ledger.unsettled == 0
    return findings


def heartbeats_of(history: list[Seen]) -> list[Heartbeat]:
    return [seen.fact.heartbeat for seen in history if isinstance(seen.fact, Sent | Resumed)]


@given(histories())
def test_the_last_verdict_and_the_last_live_state_equal_those_of_the_judge(history: list[Seen]):
    findings = play(history)
    judges = {
        (heartbeat.id, route): Judge(history, heartbeat, route)
        for heartbeat in heartbeats_of(history)
        for route in ROUTES
        if route.sender == heartbeat.sender
    }
    verdicts = {(one.heartbeat, one.route): one.verdict for one in findings if isinstance(one, Settled)}
    assert verdicts == {key: judge.verdict() for key, judge in judges.items()}
    lives = {(one.heartbeat, one.route): one.live for one in findings if isinstance(one, Outcome)}
    assert lives == {key: live for key, judge in judges.items() if (live := judge.live()) is not None}


@given(histories(), st.lists(st.sampled_from([0.0, 0.25, 1.0, 6.0, 30.0])))
def test_the_findings_are_consistent_however_late_the_ledger_is_advanced(
    history: list[Seen], late: list[float]
):
    findings = play(history, iter(late))
    every_expectation_ends_once(findings)
    every_verdict_names_the_one_it_replaces(findings)
    every_question_is_needed(history, findings)
    every_failed_look_up_is_on_record(findings)
    closed = {finding.heartbeat.id for finding in findings if isinstance(finding, Closed)}
    assert closed == {heartbeat.id for heartbeat in heartbeats_of(history)}


def every_question_is_needed(history: list[Seen], findings: list[Finding]) -> None:
    """Check that each question names a receiver and an oracle, and that its answer is not known yet."""
    for finding in findings:
        if isinstance(finding, AuditDue):
            assert finding.receivers
            assert finding.oracles
            known = {
                seen.fact.oracle
                for seen in history
                if isinstance(seen.fact, Looked)
                and (seen.fact.heartbeat, seen.fact.found) == (finding.heartbeat.id, True)
                and seen.at < finding.at
            }
            assert not known.intersection(finding.oracles)


def every_failed_look_up_is_on_record(findings: list[Finding]) -> None:
    records = {one.heartbeat.id: one for one in findings if isinstance(one, Closed)}
    for trial in findings:
        if isinstance(trial, Trial) and trial.aspect is Aspect.LOOK and trial.failed:
            assert trial.heartbeat is not None
            looks = records[trial.heartbeat].looks
            assert any(not look.found and look.asker == trial.route.receiver for look in looks)


@given(histories())
def test_the_trials_equal_those_of_the_judge(history: list[Seen]):
    findings = played(history)
    closed = {
        finding.heartbeat.id: moment for moment, finding in reversed(findings) if isinstance(finding, Closed)
    }
    expected = [
        trial
        for heartbeat in heartbeats_of(history)
        for trial in TrialJudge(history, heartbeat, ROUTES[0], closed[heartbeat.id]).trials()
    ]
    tried = [one for _, one in findings if isinstance(one, Trial) and one.aspect is not Aspect.SESSION]
    assert sorted(tried, key=repr) == sorted(expected, key=repr)


@given(st.lists(comings_and_goings, max_size=12), st.lists(crowded_stalls, max_size=1))
def test_the_trials_of_sessions_equal_those_of_the_judge(facts: list[Seen], stalls: list[Seen]):
    history = at_first(facts + stalls)
    tried = [one for one in play(history) if isinstance(one, Trial)]
    assert sorted(tried, key=repr) == sorted(World(history).sessions(), key=repr)


@given(histories())
def test_accepted_samples_are_looked_up_by_one_receiver_and_other_heartbeats_only_where_they_are_missing(
    history: list[Seen],
):
    questions = [(moment, one) for moment, one in played(history) if isinstance(one, AuditDue)]
    for heartbeat in heartbeats_of(history):
        asked = [(moment, one) for moment, one in questions if one.heartbeat == heartbeat]
        judge = TrialJudge(history, heartbeat, ROUTES[0], Moment(0, 0))
        if not judge.resumed:
            the_sample_is_looked_up(judge, asked)
            the_right_canaries_ask(judge, asked)


def the_sample_is_looked_up(judge: TrialJudge, asked: list[tuple[Moment, AuditDue]]) -> None:
    heartbeat, answer = judge.heartbeat, judge.answered()
    place = SENDERS.index(heartbeat.sender)
    lot, within = heartbeat.seq // TIMES.audit_each, heartbeat.seq % TIMES.audit_each
    sampled = within == (TIMES.audit_each - 1 - place - lot) % TIMES.audit_each
    acked = answer is not None and judge.acked_by(answer) is not None
    overdue_at = judge.began_at + TIMES.pause_allowance_s
    early = [moment for moment, _ in asked if moment.at < overdue_at]
    if not (sampled and acked):
        assert early == []
        return
    assert answer is not None
    due_at = answer.at + AUDIT_AFTER_S
    assert all(moment.at >= due_at for moment in early)
    if due_at < min(judge.deadline_at + TIMES.audit_window_s + LAST_ANSWER_S, overdue_at):
        told = judge.world.by(due_at).told
        attached = any(judge.world.session(name, told) for name in NAMES)
        known = {
            oracle
            for oracle in Oracle
            for moment, look in judge.looked(oracle)
            if look.found and moment.told <= told
        }
        assert any(moment.at == due_at for moment in early) == (attached and len(known) < len(Oracle))


def the_right_canaries_ask(judge: TrialJudge, asked: list[tuple[Moment, AuditDue]]) -> None:
    for moment, question in asked:
        heard = {name for name in NAMES for when, _ in judge.received(name) if when.told <= moment.told}
        missing = tuple(name for name in NAMES if name not in heard)
        if moment.at >= judge.began_at + TIMES.pause_allowance_s and missing:
            assert question.receivers == missing
        else:
            [asker] = question.receivers
            assert judge.world.session(asker, moment.told) is not None
