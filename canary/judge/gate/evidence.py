"""Sequential tests of the gate: whether a build loses too many messages, or provably few enough.

The *candidate* is the new build that the gate tests, and the *baseline* builds are all others.

A `LossTest` gets a sequence of messages. A message is one unit, however many receivers it has, because all of
them miss a message that was never published. The test can be read at any time, in both directions:

*   *Evidence of loss.* An e-value: it begins at 1, falls a little with each message that arrives, and grows
    with each miss. A healthy build ever reaches 1000 with a chance of at most 1 in 1000 (Ville's inequality).
*   *Evidence of no loss.* The likelihood ratio of "loses at most the tolerated share" against "loses at least
    the share to exclude". The build passes when it reaches 1000.

Each message multiplies the e-value by 1 - q + q x. That is done for each of the five loss rates q in
`LOSSES`, and the results are averaged. The *surprise* x is 0 if every receiver got the message in time, and
else 1/P. P is the number of receivers times the tolerated loss. A healthy build misses one of them with no
more than that chance, whatever the dependence between the receivers.

A message is *open* while a receiver still awaits it. `MessageTests` adds it to the tests only afterwards.
The methods that read a test get the results so far (`OpenResults`).
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import ceil, log

from canary.events import HeartbeatId, Labels, Live, Outcome, Rate, Route
from canary.judge.detector.evidence import LOSSES
from canary.judge.detector.rounds import EXPECTED, MISSED, OVERDUE, WAITING

BOUND = 1000.0
"""Evidence that decides a test.

A wrong rollback, and a wrong pass of one path, each have a chance of at most 1/BOUND."""

BASELINE_DOUBT = 10.0
"""From this evidence on, the baseline builds may be losing messages themselves.

One healthy gate in ten reaches it at some time, and then waits some seconds longer.
"""

EVIDENCE_MAX = 1e100
"""Upper limit of an e-value. The product of two such numbers does not overflow."""


@dataclass(frozen=True, slots=True)
class Stratum:
    """A path through the candidate: the build that accepted a message, and the build that delivered it.

    `same_node` is True if one node did both. At least one of the builds is the candidate. Each path is tested
    by itself, because a build may fail on only one.
    """

    accepted: str
    received: str
    same_node: bool


@dataclass(frozen=True, slots=True)
class LossRange:
    """Shares of messages, 0 to 1: a good build loses at most `tolerated`, a bad one at least `excluded`."""

    tolerated: float
    excluded: float

    @property
    def clean(self) -> float:
        """What a message that arrived adds to the logarithm of the evidence of no loss. It is above 0."""
        return log((1 - self.tolerated) / (1 - self.excluded))

    @property
    def missed(self) -> float:
        """What a missed message adds to that logarithm. It is below 0."""
        return log(self.tolerated / self.excluded)


@dataclass(slots=True)
class MessageResult:
    """The state of one message at its receivers: arrived, still awaited, or missing."""

    receivers: int = 0
    pending: bool = False
    missing: bool = False

    def count(self, live: Live) -> None:
        self.receivers += 1
        self.pending = self.pending or live is EXPECTED
        self.missing = self.missing or live is OVERDUE or live is MISSED

    @property
    def is_known(self) -> bool:
        # One receiver that misses the message is enough to know the result.
        return self.missing or not self.pending


class LossTest:
    """Tests whether a build loses too many messages. Pass each to `add`, and read `evidence` at any time."""

    def __init__(self, hypotheses: LossRange) -> None:
        self._tolerated = hypotheses.tolerated
        self._clean_weight, self._missed_weight = hypotheses.clean, hypotheses.missed
        self._bets = [1.0] * len(LOSSES)
        """One e-value for each rate in `LOSSES`."""
        self._log_evidence_for = 0.0
        """Logarithm of the evidence of no loss."""
        self.messages = 0
        self.missed = 0
        self.receivers = 0
        """Sum over all messages."""

    def add(self, receivers: int, missed: bool) -> None:
        """Add one message with this number of receivers. `missed` is True if any did not get it in time."""
        self._bets = _bet(self._bets, self._surprise(receivers, missed))
        self._log_evidence_for += self._missed_weight if missed else self._clean_weight
        self.messages += 1
        if missed:
            self.missed += 1
        self.receivers += receivers

    def turn_to_missed(self, receivers: int) -> None:
        """Count a message as missed that was added as clean, such as one whose duplicate came later."""
        without = [bet / (1 - q) for bet, q in zip(self._bets, LOSSES, strict=True)]
        self._bets = _bet(without, self._surprise(receivers, missed=True))
        self._log_evidence_for += self._missed_weight - self._clean_weight
        self.missed += 1

    def evidence(self, open_: OpenResults) -> float:
        """Return the evidence of loss, which is 1 at the start. Open messages count as in `rate`."""
        bets = self._bets
        for result in self._known(open_):
            bets = _bet(bets, self._surprise(result.receivers, result.missing))
        return sum(bets) / len(bets)

    def clean_needed(self) -> int:
        """Return how many more messages must arrive without a loss before the candidate passes, or 0.

        Open messages do not count here. Arrivals are known sooner than misses, which would favor the build.
        """
        return max(ceil((log(BOUND) - self._log_evidence_for) / self._clean_weight), 0)

    @property
    def is_loss_likelier(self) -> bool:
        """True if the results so far fit the share to exclude better than the tolerated share."""
        return self._log_evidence_for < 0

    def rate(self, open_: OpenResults) -> Rate:
        """Return the number of lost messages and the number of all messages.

        `open_` has the messages that are still on their way. Such a message counts as lost once one
        receiver has missed it, and as delivered once all receivers have it. Until then it is not counted.
        """
        known = self._known(open_)
        missing = [result for result in known if result.missing]
        return Rate(self.missed + len(missing), self.messages + len(known))

    def _known(self, open_: OpenResults) -> list[MessageResult]:
        """Return the results in this test that open messages have already."""
        known = []
        for results in open_:
            result = results.get(self)
            if result is not None and result.is_known:
                known.append(result)
        return known

    def _surprise(self, receivers: int, missed: bool) -> float:
        if not missed:
            return 0.0
        return 1 / min(receivers * self._tolerated, 1.0)


OpenResults = list[dict[LossTest, MessageResult]]
"""For each open message, oldest first, its result in each test that it belongs to."""


def _bet(bets: Sequence[float], surprise: float) -> list[float]:
    # Written out for the five `LOSSES` without a loop, because each message does this in each of its tests.
    a, b, c, d, e = bets
    qa, qb, qc, qd, qe = LOSSES
    if not surprise:
        return [a * (1 - qa), b * (1 - qb), c * (1 - qc), d * (1 - qd), e * (1 - qe)]
    # Without the limit, a long silence would cause an overflow.
    return [min(bet * (1 - q + q * surprise), EVIDENCE_MAX) for bet, q in zip(bets, LOSSES, strict=True)]


@dataclass(slots=True, eq=False)
class OpenMessage:
    """A message that some receivers still await, with its state at each receiver."""

    id: HeartbeatId
    due_at: float
    routes: dict[Route, tuple[Live, Labels]] = field(default_factory=dict)
    latencies: dict[Route, float] = field(default_factory=dict)
    """In seconds, where it has arrived."""
    results: dict[LossTest, MessageResult] | None = None
    """Its result in each test; None after a change, until it is computed again."""

    def update(self, event: Outcome) -> None:
        self.routes[event.route] = (event.live, event.labels)
        if event.latency_s is not None:
            self.latencies[event.route] = event.latency_s
        self.results = None

    @property
    def is_settled(self) -> bool:
        """True if it is no longer expected or overdue at any receiver."""
        return not any(live in WAITING for live, _ in self.routes.values())

    @property
    def is_missing(self) -> bool:
        """True if at least one receiver did not get this message in time. It may still arrive there."""
        return any(live in (OVERDUE, MISSED) for live, _ in self.routes.values())
