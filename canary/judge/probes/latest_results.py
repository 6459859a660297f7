"""Keeps the latest result of each user of a function, which shows whether the function fails now.

A *prober* is a user that makes probes. It may address another receiver each time, and its success there does
not show the end of a failure at the last one. So the receivers have their own results.
"""

from collections.abc import Iterable
from enum import Enum, auto
from math import inf
from typing import NamedTuple

from canary.events import CanaryName, Probed, Route
from canary.judge.probes.results import route_of


class ProbeState(Enum):
    """The result of a probe, as far as it decides the pace."""

    CLEAR = auto()
    """It has worked, or it shows nothing about the function."""
    FAILED = auto()
    REFUSED = auto()
    """One of its calls got an error or no answer."""


class ProberResult(NamedTuple):
    due_at: float = -inf
    state: ProbeState = ProbeState.CLEAR
    refusals: int = 0
    """The number of the prober's latest probes that were refused in a row."""


class _ReceiverResult(NamedTuple):
    due_at: float = -inf
    has_failed: bool = False


class LatestResults:
    """A result replaces a user's earlier one, unless that is of a probe which was due later."""

    def __init__(self, probers: Iterable[CanaryName]) -> None:
        self.of_prober = dict.fromkeys(probers, ProberResult())
        self._of_receiver: dict[str, _ReceiverResult] = {}
        self.failed_routes: dict[Route, None] = {}
        """The routes that have failed, as an ordered set. The caller clears it while the function is well."""

    @property
    def is_failing(self) -> bool:
        has_failed_prober = any(latest.state is not ProbeState.CLEAR for latest in self.of_prober.values())
        return has_failed_prober or any(latest.has_failed for latest in self._of_receiver.values())

    def note(self, result: Probed, state: ProbeState) -> None:
        prober = CanaryName(result.sender.canary)
        before = self.of_prober[prober]
        if result.due_at >= before.due_at:
            refusals = before.refusals + 1 if state is ProbeState.REFUSED else 0
            self.of_prober[prober] = ProberResult(result.due_at, state, refusals)
        for observation in result.observations:
            if observation.failed and state is not ProbeState.CLEAR:
                self.failed_routes[route_of(result, observation)] = None
            receiver = observation.receiver.canary
            if result.due_at >= self._of_receiver.get(receiver, _ReceiverResult()).due_at:
                # A refused call fails the probe at all receivers, and is held against its prober alone.
                has_failed = state is ProbeState.FAILED and observation.failed is not None
                self._of_receiver[receiver] = _ReceiverResult(result.due_at, has_failed)
