"""Follows which oracles each canary cannot read at present: the store, the replay, or both."""

from math import inf

from canary.events import ORACLE_TEXTS, CanaryName, Oracle, Tried


class FailingReads:
    """An oracle fails for a canary from a failed read until a successful one."""

    def __init__(self) -> None:
        self._failed_at: dict[tuple[CanaryName, Oracle], float] = {}

    def note_failure(self, canary: CanaryName, oracle: Oracle, at: float) -> None:
        self._failed_at[canary, oracle] = at

    def note_success(self, canary: CanaryName, oracle: Oracle) -> None:
        self._failed_at.pop((canary, oracle), None)

    def last_failure_at(self, canary: CanaryName) -> float:
        """Return the latest failure among the oracles that still fail for this canary, or -inf."""
        return max(self._failed_at.get((canary, oracle), -inf) for oracle in Oracle)

    def reason(self, call: Tried) -> str:
        """Return the error of a call. That of a read begins with all oracles that fail for its canary."""
        if not call.error or call.oracle is None:
            return call.error
        failing = [
            oracle for oracle in Oracle if oracle is call.oracle or (call.canary, oracle) in self._failed_at
        ]
        names = " and ".join(ORACLE_TEXTS[oracle] for oracle in failing)
        return f"{names}: {call.error}"
