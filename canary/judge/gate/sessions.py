"""The sessions that a gate sees: which are open, and how often each side ends them.

The sides are the new build (the *candidate*) and the baseline builds. A *slot* is one period of the schedule.
"""

from collections.abc import Mapping
from math import floor, inf

from canary.events import UNKNOWN, Attached, CanaryName, Detached, Tried
from canary.judge.gate.builds import ComparedBuilds
from canary.judge.gate.evidence import LossRange, LossTest, OpenMessage
from canary.judge.gate.messages import EXAMPLES_MAX, SESSIONS_ENDED, WrongCounts

SESSION_ENDS_TOLERATED = 1e-4
"""Share of the schedule's slots in which a node's sessions may end: at 1 Hz, once in three hours."""

BURST_S = 1.0
"""Sessions of one node that end within this time count as one event: a network path that breaks ends all its
sessions together."""


class GateSessions:
    """The session of each canary, or the reason why it has none. `nodes` is as for `Gate`."""

    def __init__(self, nodes: Mapping[CanaryName, str]) -> None:
        self._nodes = nodes
        self.open: dict[CanaryName, Attached] = {}
        self._unreached: dict[CanaryName, Detached] = {}
        """The canaries without a session, each with the latest reason."""

    def attach(self, event: Attached) -> None:
        self._unreached.pop(event.canary, None)
        self.open[event.canary] = event

    def detach(self, event: Detached) -> Attached | None:
        """Return the session that has ended, or None if the event reports a failed attempt to connect."""
        self._unreached[event.canary] = event
        return self.open.pop(event.canary, None)

    def withdraw(self, canary: CanaryName) -> None:
        self._unreached.pop(canary, None)

    def builds_at_node_of(self, attempt: Detached) -> list[str]:
        """Return the build of each open session on the node at which an attempt to connect has failed."""
        if (call := attempt.attempt) and call.build and (call.node, call.build) != (UNKNOWN, UNKNOWN):
            return self.builds_of(call)
        node = attempt.node or self._nodes.get(attempt.canary)
        return [session.build for session in self.open.values() if session.node == node]

    def builds_of(self, call: Tried) -> list[str]:
        """Return the builds that may have answered a call through a load balancer."""
        if call.build != UNKNOWN:
            return [call.build]
        return [session.build for session in self.open.values() if call.node in (session.node, UNKNOWN)]

    def unreached_text(self) -> str:
        """Return a clause that names the nodes without a session and one error, or an empty string."""
        served = {self._nodes.get(canary) or session.node for canary, session in self.open.items()}
        errors_by_node = {}  # "" stands for an unknown node
        for canary, failure in self._unreached.items():
            errors_by_node[failure.node or self._nodes.get(canary, "")] = failure.reason
        nodes = sorted(node for node in errors_by_node if node and node not in served)
        if nodes:
            names = ", ".join(nodes[:EXAMPLES_MAX])
            return f"no test client can connect to {names} ({errors_by_node[nodes[0]]})"
        if "" in errors_by_node:
            return f"some test clients cannot connect ({errors_by_node['']})"
        return ""


class SessionEndTests:
    """Loss tests in which an ended session is a miss, and a slot in which a node sends is a success."""

    def __init__(
        self, builds: ComparedBuilds, excluded_loss: float, period_s: float, wrong: WrongCounts
    ) -> None:
        self._builds, self._period_s, self._wrong = builds, period_s, wrong
        self.on_candidate = LossTest(LossRange(SESSION_ENDS_TOLERATED, excluded_loss))
        self.on_baseline = LossTest(LossRange(SESSION_ENDS_TOLERATED, excluded_loss))
        self._slots: dict[str, int] = {}
        """By node, the last slot of the schedule that has counted as a success."""
        self._ended_at: dict[str, float] = {}
        """By node; see `BURST_S`."""

    def observe_end(self, session: Attached, at: float) -> None:
        since_s = at - self._ended_at.get(session.node, -inf)
        self._ended_at[session.node] = at
        if since_s < BURST_S or not self._builds.is_judged(session.build):
            return
        self._wrong.add(SESSIONS_ENDED, is_of_candidate=session.build == self._builds.candidate)
        self._test(session.build).add(1, missed=True)

    def observe_active_slot(self, message: OpenMessage) -> None:
        _, labels = next(iter(message.routes.values()))
        slot = floor(message.due_at / self._period_s)
        # A slot of the schedule without an ended session counts once for each node.
        if self._builds.is_judged(labels.sender.build) and self._slots.get(labels.sender.node) != slot:
            self._slots[labels.sender.node] = slot
            self._test(labels.sender.build).add(1, missed=False)

    def _test(self, build: str) -> LossTest:
        return self.on_candidate if build == self._builds.candidate else self.on_baseline
