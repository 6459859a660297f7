"""Compares the calls on the candidate with those on the baseline. `calls.py` has the test of each side."""

from collections.abc import Sequence
from typing import NamedTuple

from canary.judge.gate.builds import ComparedBuilds
from canary.judge.gate.calls import CallKind, CallTest, ComparedCalls
from canary.judge.gate.decision import Conclusion, Reason
from canary.judge.gate.evidence import BASELINE_DOUBT, BOUND


class _Sides(NamedTuple):
    on_candidate: CallTest
    on_baseline: CallTest


class CallComparison:
    def __init__(self, builds: ComparedBuilds) -> None:
        self._builds = builds
        self._tests = {call: _Sides(CallTest(), CallTest()) for call in CallKind}

    def add(
        self, call: CallKind, builds: Sequence[str], at: float, error: str = "", remedy: str = ""
    ) -> None:
        """Count a call that has involved these builds. An empty `error` means that it has succeeded."""
        if not all(map(self._builds.is_judged, builds)):
            return
        on_candidate, on_baseline = self._tests[call]
        test = on_candidate if self._builds.candidate in builds else on_baseline
        test.add(at, error, remedy)

    def proven_failing(self) -> CallKind | None:
        """Return the first kind of call that provably fails on the candidate."""
        for call, (on_candidate, _) in self._tests.items():
            # Each kind of call is a further chance of a wrong rollback, so each needs a higher bound.
            if on_candidate.rate.missed and on_candidate.evidence >= len(CallKind) * BOUND:
                return call
        return None

    def conclude(self, call: CallKind) -> Conclusion | None:
        """Decide what causes the proven failures of calls on the candidate. None: wait for more."""
        on_candidate, on_baseline = self._tests[call]
        has_worked_on_baseline = on_baseline.rate.missed < on_baseline.rate.total
        # A call has a `remedy` if the chat forbids it and has never permitted it. Unless it works on the
        # baseline, the configuration is wrong, and not the candidate.
        if on_candidate.remedy and not has_worked_on_baseline:
            return Reason.NOT_PERMITTED, f"{on_candidate.error}; {on_candidate.remedy}"
        # A baseline without failures proves nothing after a few calls. `is_sound_beside` requires so many
        # that the candidate's failure rate would have shown.
        is_baseline_sound = on_baseline.evidence < BASELINE_DOUBT and on_baseline.is_sound_beside(
            on_candidate
        )
        if not on_baseline.rate.total or is_baseline_sound:
            return Reason.CANDIDATE_CALLS_FAIL, self._text(call)
        if on_baseline.evidence < BOUND:
            return None
        text = f"{self._text(call)}, and others on the baseline builds: check what all builds have in common"
        return Reason.CALLS_FAIL_EVERYWHERE, text

    def doubt(self) -> str:
        """Describe the failures that keep the candidate from being promoted, or return an empty string."""
        for call, (on_candidate, _) in self._tests.items():
            if on_candidate.is_in_doubt:
                return f"{self._text(call)}, and too few have worked since"
        return ""

    def results(self) -> tuple[ComparedCalls, ...]:
        """Return the result of each kind of call that was made on the candidate."""
        return tuple(
            ComparedCalls(
                call, on_candidate.rate, on_baseline.rate, on_candidate.error, on_candidate.is_in_doubt
            )
            for call, (on_candidate, on_baseline) in self._tests.items()
            if on_candidate.rate.total
        )

    def _text(self, call: CallKind) -> str:
        on_candidate = self._tests[call].on_candidate
        rate, error = on_candidate.rate, on_candidate.error
        return f"{rate.missed} of {rate.total} {call.value} failed on {self._builds.candidate} ({error})"
