"""A ledger with a clock of its own and an auditor, for the tests of the ledger and its parts."""

from dataclasses import dataclass, field
from heapq import heappop, heappush

from canary.config import Heartbeats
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
    Fact,
    Finding,
    Flag,
    Heartbeat,
    HeartbeatId,
    Kind,
    Live,
    Looked,
    Oracle,
    Outcome,
    Received,
    Route,
    Sent,
    Settled,
    Shape,
    StallCause,
    Stalled,
    Stamp,
    Trial,
    Unanswered,
    Verdict,
)
from canary.judge.ledger import Ledger

TIMES = Heartbeats(period_s=1, deadline_s=5, pause_allowance_s=3, audit_window_s=10)
SESSION_DOWN_S = 10.0
DEADLINE, PATIENCE = 5, 15
"""Seconds after the intended time."""
SENDER, FAR, AFAR = CanaryName("one"), CanaryName("two"), CanaryName("three")
OUTSIDER = CanaryName("four")
NODES = {SENDER: "node-1", FAR: "node-2", AFAR: "node-3", OUTSIDER: "node-3"}
PLAIN = Shape()
ANSWER_S = 0.05
"""Time between a question of the ledger and the answer of store or replay."""


def canary(name: CanaryName, sends: bool = False) -> Canary:
    return Canary(name, "us-east", "us-east", f"http://{NODES[name]}", sends, member=name != OUTSIDER)


@dataclass
class Rig:
    """A ledger, its clock, and an auditor that answers its questions.

    Times count from the intended time of the first heartbeat.
    """

    receivers: tuple[CanaryName, ...] = (SENDER, FAR)
    outsiders: tuple[CanaryName, ...] = ()
    """Canaries that are in no channel and have a session."""
    store: bool | None = True
    """Whether the store has every heartbeat; None: it does not answer."""
    replay: bool | None = True
    now: float = 0.0
    findings: list[Finding] = field(default_factory=list)
    sent: int = 0
    oracles: tuple[Oracle, ...] = tuple(Oracle)
    """The oracles that the shard has."""
    federated: tuple[str, ...] = ()
    copying: tuple[str, ...] = ()
    silent: set[CanaryName] = field(default_factory=set)
    """Receivers whose session shows no sign of life and has not ended."""
    answers: list[tuple[float, int, Fact]] = field(default_factory=list)

    def __post_init__(self) -> None:
        canaries = [canary(name, sends=name == SENDER) for name in NODES]
        routes = [Route(SENDER, receiver) for receiver in self.receivers]
        self.ledger = Ledger(
            canaries,
            routes,
            TIMES,
            SESSION_DOWN_S,
            {"us-east": self.oracles},
            federated=self.federated,
            copying=self.copying,
        )
        for name in self.receivers + self.outsiders:
            self.attach(name, NODES[name])

    # the world

    def attach(self, name: CanaryName, node: str, build: str = "good-1") -> None:
        self.observe(Attached(name, self.now, node, build, f"{name} at {node}"))

    def detach(self, name: CanaryName, reason: str = "the node went away", violation: bool = False) -> None:
        self.observe(Detached(name, self.now, reason, violation))

    def stall(
        self, lasted_s: float, reason: str = "the agent stalled", cause: StallCause | None = None
    ) -> None:
        """Stop the agent for this long. The stall is the first fact after it."""
        self.now += lasted_s
        self.observe(Stalled(self.now, lasted_s, reason, cause))
        self.take(self.ledger.advance(self.now))

    def send(self, answered: bool = True, shape: Shape = PLAIN) -> Heartbeat:
        due_at = self.now
        name = HeartbeatId(f"e.{SENDER}.{self.sent}")
        heartbeat = Heartbeat(name, SENDER, "us-east", self.sent, due_at, due_at, shape)
        self.sent += 1
        self.observe(Sent(heartbeat, due_at))
        if answered:
            self.ack(heartbeat)
        return heartbeat

    def ack(self, heartbeat: Heartbeat, node: str = "node-1", build: str = "good-1") -> None:
        self.observe(Acked(heartbeat.id, self.now, node, build))

    def receive(self, heartbeat: Heartbeat, *receivers: CanaryName, intact: bool = True) -> None:
        for receiver in receivers:
            self.observe(Received(heartbeat.id, receiver, self.now, Stamp.KERNEL, intact))

    def look(self, heartbeat: Heartbeat, oracle: Oracle, found: bool, asker: CanaryName = FAR) -> None:
        self.observe(Looked(heartbeat.id, oracle, found, self.now, self.now, "node-2", asker))

    def until(self, at: float) -> None:
        """Let time pass. The ledger is advanced at each of its deadlines, and the auditor answers."""
        while True:
            wake_at = self.ledger.next_deadline()
            answer_at = self.answers[0][0] if self.answers else None
            nearest = min((when for when in (wake_at, answer_at) if when is not None), default=None)
            if nearest is None or nearest > at:
                break
            self.now = max(self.now, nearest)
            if nearest == answer_at:
                self.observe(heappop(self.answers)[2])
            else:
                self.live()
                self.take(self.ledger.advance(self.now))
        self.now = at

    def live(self) -> None:
        """Report a sign of life of every session that is not silent."""
        for receiver in self.receivers:
            if receiver not in self.silent:
                self.observe(Alive(receiver, self.now))

    def observe(self, fact: Fact) -> None:
        self.take(self.ledger.observe(fact))

    def take(self, findings: list[Finding]) -> None:
        self.findings += findings
        for finding in findings:
            if isinstance(finding, AuditDue):
                self.audit(finding)

    def audit(self, question: AuditDue) -> None:
        for oracle in question.oracles:
            found = self.store if oracle is Oracle.STORED else self.replay
            if found is not None:
                asker = question.receivers[0]
                answer = Looked(
                    question.heartbeat.id,
                    oracle,
                    found,
                    question.at,
                    question.at + ANSWER_S,
                    NODES[asker],
                    asker,
                )
                heappush(self.answers, (answer.at, len(self.findings) * 10 + len(self.answers), answer))

    # the findings of the ledger

    def settled(self, heartbeat: Heartbeat, receiver: CanaryName = FAR) -> list[Settled]:
        return [
            finding
            for finding in self.findings
            if isinstance(finding, Settled)
            and (finding.heartbeat, finding.route.receiver) == (heartbeat.id, receiver)
        ]

    def verdicts(self, heartbeat: Heartbeat, receiver: CanaryName = FAR) -> list[Verdict]:
        return [one.verdict for one in self.settled(heartbeat, receiver)]

    def lives(self, heartbeat: Heartbeat, receiver: CanaryName = FAR) -> list[Live]:
        return [one.live for one in self.outcomes(heartbeat, receiver)]

    def outcomes(self, heartbeat: Heartbeat, receiver: CanaryName = FAR) -> list[Outcome]:
        return [
            finding
            for finding in self.findings
            if isinstance(finding, Outcome)
            and (finding.heartbeat, finding.route.receiver) == (heartbeat.id, receiver)
        ]

    def records(self, heartbeat: Heartbeat) -> list[Closed]:
        return [one for one in self.findings if isinstance(one, Closed) and one.heartbeat == heartbeat]

    def questions(self) -> list[AuditDue]:
        return [one for one in self.findings if isinstance(one, AuditDue)]

    def trials(self, aspect: Aspect) -> list[Trial]:
        return [one for one in self.findings if isinstance(one, Trial) and one.aspect is aspect]

    def failed(self, aspect: Aspect) -> list[Kind | None]:
        return [one.failed for one in self.trials(aspect)]


def unanswered(rig: Rig) -> Heartbeat:
    beat = rig.send(answered=False)
    rig.until(1)
    rig.observe(Unanswered(beat.id, 1, "timed out"))
    return beat


def flags(rig: Rig, beat: Heartbeat) -> frozenset[Flag]:
    return rig.settled(beat)[-1].flags


def sample(rig: Rig) -> Heartbeat:
    """Send heartbeats that arrive everywhere at once, up to the first that is sampled for a look-up; return
    that one.
    """
    assert rig.ledger.unsettled == 0
    while rig.ledger.unsettled == 0:
        beat = rig.send()
        rig.receive(beat, *rig.receivers)
    return beat
