"""Collects the events of a node's restart, so that a log can report it in one line."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from canary.config import Detection
from canary.events import Attached, CanaryName, Detached, Refused, Skipped, Tried, Unanswered, sender_of

MARGIN_S = 2.0
"""A node that restarts fails calls up to this long before it closes its sessions, and after it has opened new
ones.
"""

FailedCall = Skipped | Refused | Unanswered | Tried


@dataclass(slots=True)
class Interruption:
    """Sessions on one node that have ended at about the same time."""

    node: str
    since_at: float
    reason: str
    """Why the first one ended."""
    canaries: set[CanaryName] = field(default_factory=set)
    returned: dict[CanaryName, Attached] = field(default_factory=dict)
    """The new session of each canary that has one."""

    @property
    def absent(self) -> int:
        return len(self.canaries) - len(self.returned)

    @property
    def until_at(self) -> float:
        return max((session.at for session in self.returned.values()), default=self.since_at)


class Restarts:
    """Holds ended sessions and failed calls until it is known whether a restart explains them.

    An interruption counts as a restart if all its canaries have a new session within their `limits_s`.
    """

    def __init__(self, limits_s: Mapping[CanaryName, float]) -> None:
        self._limits_s = defaultdict(lambda: Detection().session_down_s, limits_s)
        self._by_node: dict[str, Interruption] = {}
        self._by_canary: dict[CanaryName, Interruption] = {}
        self._calls: list[FailedCall] = []

    @property
    def is_waiting(self) -> bool:
        return bool(self._by_node or self._calls)

    def is_absent(self, canary: CanaryName) -> bool:
        """Return True if an interruption waits for the next session of this canary."""
        return canary in self._by_canary and canary not in self._by_canary[canary].returned

    def detach(self, event: Detached, node: str) -> None:
        interruption = self._by_node.setdefault(node, Interruption(node, event.at, event.reason))
        interruption.canaries.add(event.canary)
        interruption.returned.pop(event.canary, None)
        self._by_canary[event.canary] = interruption

    def attach(self, event: Attached) -> None:
        """Record the new session of a canary that `is_absent`."""
        self._by_canary[event.canary].returned[event.canary] = event

    def hold(self, call: FailedCall) -> None:
        self._calls.append(call)

    def take_interruptions(self, now: float) -> list[Interruption]:
        """Return those that are over or have reached the limit.

        The failed calls of those that are over are dropped.
        """
        due = [one for one in self._by_node.values() if now >= self._due_at(one)]
        for interruption in due:
            del self._by_node[interruption.node]
            self._by_canary = {name: one for name, one in self._by_canary.items() if one is not interruption}
            self._calls = [call for call in self._calls if _caller(call) not in interruption.returned]
        return due

    def take_calls(self, now: float) -> list[FailedCall]:
        """Return the failed calls that no restart explains."""
        due, held = list[FailedCall](), list[FailedCall]()
        for call in self._calls:
            is_held = now < call.at + MARGIN_S or _caller(call) in self._by_canary
            (held if is_held else due).append(call)
        self._calls = held
        return due

    def _due_at(self, interruption: Interruption) -> float:
        if interruption.absent:
            return interruption.since_at + min(self._limits_s[name] for name in interruption.canaries)
        return interruption.until_at + MARGIN_S


def _caller(call: FailedCall) -> CanaryName:
    if isinstance(call, Skipped):
        return call.sender
    return call.canary if isinstance(call, Tried) else sender_of(call.heartbeat)
