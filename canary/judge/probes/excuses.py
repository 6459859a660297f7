"""Decides which failed probes are no evidence against their function, so that one fault pages once and a good deploy never.

A failure is excused if the shard's heartbeats fail in a way that explains it, or if a node restarts at about the same time. Both may
show only some seconds after the probe has failed, so a failed call waits before it counts.
"""

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from math import inf

from msgspec.structs import replace

from canary.events import Aspect, Attached, CanaryName, Detached, Finding, Kind, Live, Outcome, Trial
from canary.functions import Function
from canary.judge.ledger.calls import CALL_RULES

EXPLAINS_ONLY = {
    Kind.UNCONNECTABLE: ("login", "connect", "presence", "catch_up", "push"),
    Kind.UNREADABLE: ("history", "catch_up"),
}
"""The kinds of failure with which messages still arrive, and the functions that fail with them. Any other kind explains all."""


class TextHealth:
    """What the heartbeats show about one shard. `down_s` is the setting `session_down`."""

    def __init__(self, down_s: float) -> None:
        self._after_s = down_s / 2
        """For this long after a failure or a restart, a probe may still meet its effects."""
        self._failing_until: dict[Kind, float] = {}
        self._restart_s = 6 * down_s
        """A longer time without a session is no restart. It excuses probes only through an alarm."""
        self._away_since: dict[CanaryName, float] = {}
        self._back_at = -inf

    def note_failures(self, kinds: Collection[Kind], at: float) -> None:
        """Record the kinds of failure that are suspected or page from now on."""
        ended = {kind: min(until, at + self._after_s) for kind, until in self._failing_until.items()}
        self._failing_until = ended | dict.fromkeys(kinds, inf)

    def note_session(self, fact: Attached | Detached) -> None:
        if isinstance(fact, Detached) and not fact.bug:
            self._away_since.setdefault(fact.canary, fact.at)
        elif fact.canary in self._away_since:
            del self._away_since[fact.canary]
            self._back_at = fact.at

    def has_failed(self, since_at: float, function: str = "") -> bool:
        """Return True if messages have failed since that time, or something else that `function` needs."""
        return any(
            since_at < until and (kind not in EXPLAINS_ONLY or function in EXPLAINS_ONLY[kind])
            for kind, until in self._failing_until.items()
        )

    def has_restarted(self, since_at: float) -> bool:
        """Return True if a node may have restarted since that time, because a canary has lost its session."""
        is_away = any(since_at < at + self._restart_s for at in self._away_since.values())
        return is_away or since_at < self._back_at + self._after_s


class Excuses:
    """Filters the findings of one function's ledger for its detector. Call `release` at `due_at`."""

    def __init__(self, function: Function, health: TextHealth, down_s: float) -> None:
        self._function = function
        self._health = health
        self._hold_s = CALL_RULES[Aspect.CONNECT].outlast * down_s
        self._held: dict[CanaryName, deque[Trial]] = {}
        """For each prober, a failed call that waits, and its later calls, so that they keep their order."""
        self._failed_at: dict[CanaryName, float] = {}
        """When each prober's last failure that counted was due."""

    @property
    def due_at(self) -> float:
        return min([held[0].at + self._hold_s for held in self._held.values() if held], default=inf)

    def filter(self, findings: Iterable[Finding]) -> Iterator[Finding]:
        """Yield the findings as they count now."""
        for finding in findings:
            match finding:
                case Trial(aspect=Aspect.SESSION):
                    # The canaries report lost sessions. The trial only counts a period in which a probe was due.
                    yield replace(finding, failed=None)
                case Trial(aspect=Aspect.SEND):
                    self._held.setdefault(finding.route.sender, deque()).append(finding)
                    yield from self.release(finding.at)
                case Trial(failed=Kind()) if self._is_excused(finding.due_at):
                    pass
                case Outcome(live=Live.MISSED) if self._is_excused(finding.due_at):
                    yield replace(finding, live=Live.EXCUSED)
                case _:
                    yield finding

    def release(self, now: float) -> Iterator[Trial]:
        """Yield the calls whose wait is over, except the failures that were excused meanwhile."""
        for prober, held in self._held.items():
            while held and (not self._waits(held[0]) or held[0].at + self._hold_s <= now):
                call = held.popleft()
                if not call.failed:
                    yield call
                elif not self._is_excused(call.due_at):
                    self._failed_at[prober] = call.due_at
                    yield call

    def _waits(self, call: Trial) -> bool:
        # A prober's repeated failure does not wait, so the wait delays no page.
        failed_at = self._failed_at.get(call.route.sender, -inf)
        return call.failed is not None and call.due_at > failed_at + 1.5 * self._function.period_s

    def _is_excused(self, due_at: float) -> bool:
        return self._health.has_failed(due_at, self._function.name) or self._health.has_restarted(due_at)
