"""Weighs the evidence of lost messages and ended sessions, and decides which side causes a proven loss.

The sides are the *candidate*, which is the new build, and the *baseline* builds. A *stratum* is one of four
paths through the candidate, such as from one of its nodes to the baseline. *Evidence* is an e-value: it
begins at 1, and a healthy build reaches N with a chance of at most 1 in N. `BOUND` is a proof.
"""

from math import exp, log

from canary.config import Heartbeats
from canary.events import Flag
from canary.judge.gate.decision import Conclusion, Reason
from canary.judge.gate.evidence import BASELINE_DOUBT, BOUND, EVIDENCE_MAX, OpenResults
from canary.judge.gate.messages import NOT_ACCEPTED, SESSIONS_ENDED, MessageTests, deliveries_in
from canary.judge.gate.sessions import SessionEndTests

DIFFERENCE_MIN = 20.0
"""Evidence that the candidate loses more than the baseline builds. With less, it is not blamed for lost
messages.

The fewer nodes run the baseline, the longer they may deliver everything by chance while all builds lose
messages."""

# The weights of the evidence against each side must add up to 1, or the sum is no e-value:
#     candidate   all its messages 0.4, each of the four strata (`STRATA_MAX` of `gate.py`) 0.1, sessions 0.2
#     baseline    all its messages 0.8, sessions 0.2
CANDIDATE_MESSAGES_WEIGHT = 0.4
STRATUM_WEIGHT = 0.1
BASELINE_MESSAGES_WEIGHT = 0.8
SESSIONS_WEIGHT = 0.2

MISS_RATIOS = (3.0, 10.0, 50.0, 300.0)
"""How many times likelier a miss may be on the candidate than on the baseline; the two-sample test averages
over these."""

FAILURE_WORDS = {
    "": ("loses messages", "lose messages", " that the baseline builds deliver"),
    NOT_ACCEPTED: ("refuses messages", "refuse messages", " that the baseline builds accept"),
    SESSIONS_ENDED: ("ends sessions", "end sessions", " that the baseline builds keep"),
    Flag.DUPLICATED.value: ("repeats messages", "repeat messages", " that the baseline builds deliver once"),
    Flag.REORDERED.value: ("reorders messages", "reorder messages", ", unlike the baseline builds"),
    Flag.CORRUPTED.value: ("alters messages", "alter messages", ", unlike the baseline builds"),
}
"""For each `MessageTests.main_failure`: what one build does, what several do, and the contrast."""


class LossComparison:
    """Call `conclude` while `against_candidate` is at least `BOUND`, and else `withdraw_proof`.

    `open_results` are the results so far of the messages that a receiver still awaits.
    """

    def __init__(
        self, candidate: str, heartbeats: Heartbeats, messages: MessageTests, sessions: SessionEndTests
    ) -> None:
        self._candidate, self._heartbeats = candidate, heartbeats
        self._messages, self._sessions = messages, sessions
        self._proof_due_at: float | None = None
        """Due time of the last miss in the proof that the candidate loses messages. None without a proof."""

    def against_candidate(self, open_results: OpenResults) -> float:
        strata = sum(test.evidence(open_results) for test in self._messages.strata.values())
        return (
            CANDIDATE_MESSAGES_WEIGHT * self._messages.on_candidate.evidence(open_results)
            + STRATUM_WEIGHT * strata
            + SESSIONS_WEIGHT * self._sessions.on_candidate.evidence([])
        )

    def against_baseline(self, open_results: OpenResults) -> float:
        sessions = SESSIONS_WEIGHT * self._sessions.on_baseline.evidence([])
        return BASELINE_MESSAGES_WEIGHT * self._messages.on_baseline.evidence(open_results) + sessions

    def withdraw_proof(self) -> None:
        self._proof_due_at = None

    def conclude(self, open_results: OpenResults, now: float) -> Conclusion | None:
        """Decide whether the candidate or the environment causes a proven loss. None: wait for more."""
        if not deliveries_in(self._messages.on_baseline, open_results):
            does, _, _ = FAILURE_WORDS[self._messages.main_failure(open_results)]
            text = f"{self._candidate} {does}, and no other build runs to compare it with"
            return Reason.CANDIDATE_LOSES_ALONE, text
        allowance_s = self._heartbeats.pause_allowance_s
        if self._proof_due_at is None:
            self._proof_due_at = self._messages.last_missing_due_at(default=now - allowance_s)
        period_s = self._heartbeats.slowest(self._messages.shards_of_candidate()).period_s
        if now < self._proof_due_at + period_s + allowance_s:
            # It is not known yet how the baseline builds did: they need time to show their misses of the same
            # second.
            return None
        return self._compare(open_results)

    def _compare(self, open_results: OpenResults) -> Conclusion | None:
        against_baseline = self.against_baseline(open_results)
        difference = self._two_sample_evidence(open_results)
        # `difference` compares only messages. So a proof from ended sessions alone takes its place.
        ends_sessions = SESSIONS_WEIGHT * self._sessions.on_candidate.evidence([]) >= BOUND
        is_worse = difference >= DIFFERENCE_MIN or ends_sessions
        # The candidate is blamed if it provably loses more than the baseline, even if both lose. A smaller
        # difference is enough while the baseline shows no sign of a loss.
        if difference >= BOUND or (is_worse and against_baseline < BASELINE_DOUBT):
            return self._blame(open_results, is_candidate=True)
        if against_baseline >= BOUND:
            return self._blame(open_results, is_candidate=False)
        return None

    def conclude_early(self, open_results: OpenResults) -> Conclusion | None:
        """Choose a side although `conclude` still waits. None: no loss is proven."""
        if self._proof_due_at is None:
            return None
        return self._blame(open_results, is_candidate=self.against_baseline(open_results) < BASELINE_DOUBT)

    def _blame(self, open_results: OpenResults, is_candidate: bool) -> Conclusion:
        does, do, unlike = FAILURE_WORDS[self._messages.main_failure(open_results)]
        if is_candidate:
            return Reason.CANDIDATE_LOSES, f"{self._candidate} {does}{unlike}"
        return Reason.ENVIRONMENT, (
            f"the baseline builds {do} as well as {self._candidate}: hold the rollout, and check"
            " what all builds have in common, such as the network or the database"
        )

    def _two_sample_evidence(self, open_results: OpenResults) -> float:
        """Return the evidence that the candidate loses more of its messages than the baseline builds.

        If both lost the same share, a missed message would belong to the candidate with the probability of
        its share of the traffic. If a miss is `ratio` times likelier on the candidate, that probability is
        ratio * share / (ratio * share + 1 - share). The result is how much better this explains the sides
        of the misses. With equal traffic, 5 misses that are all on the candidate give 22, and 5 on each
        side give 0.06.

        This test only decides which side is at fault. That there is a fault must be shown before.
        """
        deliveries = deliveries_in(self._messages.on_candidate, open_results)
        share = deliveries / (deliveries + deliveries_in(self._messages.on_baseline, open_results))
        missed = self._messages.on_candidate.rate(open_results).missed
        all_missed = missed + self._messages.on_baseline.rate(open_results).missed
        likelihood_ratios = []
        for ratio in MISS_RATIOS:
            logarithm = missed * log(ratio) - all_missed * log(ratio * share + 1 - share)
            likelihood_ratios.append(exp(min(logarithm, log(EVIDENCE_MAX))))
        return sum(likelihood_ratios) / len(likelihood_ratios)
