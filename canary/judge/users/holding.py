"""Holds back a failure while it is unknown whether an account or the shard has caused it.

The detector gets the failure only after the cross-check. If the account was the cause, it is `excused`.

A faulty account can explain that a canary receives nothing, that its heartbeats are not accepted or reach no
receiver, and that it has no session. Such a failure is a *sign* against the account. An account cannot
explain that heartbeats reach some receivers and not others, so these failures are no sign.
"""

from collections.abc import Iterable, Iterator
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.bounded import put_bounded
from canary.events import Aspect, CanaryName, HeartbeatId, Live, Outcome, Route, SentAs, Trial
from canary.judge.batches import Deliveries

Failure = Outcome | Trial
"""An overdue or missed heartbeat at one receiver, or a failed trial."""

OF_ACCOUNTS = (Aspect.SEND, Aspect.SESSION, Aspect.CONNECT)
"""The aspects of the trials that a visit repeats."""

SENT_KEPT = 64
"""The heartbeats whose visitors are remembered: more than a shard has under way."""


class Sign(NamedTuple):
    """A failure that the account of one canary can explain."""

    canary: CanaryName
    is_of_sending: bool


class Signs:
    """Recognises the failures that an account can explain.

    Pass every arrival and every `SentAs` of one shard to `observe`.
    """

    def __init__(self) -> None:
        self._received_due_at: dict[CanaryName, float] = {}
        """For each receiver, the due time of the newest heartbeat that has arrived there."""
        self._delivered_due_at: dict[CanaryName, float] = {}
        """The same for each sender, at any receiver."""
        self._visitors: dict[HeartbeatId, CanaryName] = {}
        """The visiting account that has sent each recent heartbeat. An arrival removes the entry."""

    def observe(self, event: Deliveries | Outcome | SentAs) -> None:
        match event:
            case Deliveries():
                heartbeat, routes = event.arrivals.heartbeat, event.arrivals.routes
                self._note_arrivals(heartbeat.id, heartbeat.due_at, [routes[place] for place in event.places])
            case Outcome(live=Live.ARRIVED):
                self._note_arrivals(event.heartbeat, event.due_at, [event.route])
            case SentAs():
                put_bounded(self._visitors, event.heartbeat, event.user, SENT_KEPT)

    def _note_arrivals(self, heartbeat: HeartbeatId, due_at: float, routes: Iterable[Route]) -> None:
        self._visitors.pop(heartbeat, None)
        for route in routes:
            self._delivered_due_at[route.sender] = due_at
            self._received_due_at[route.receiver] = due_at

    def visitor_of(self, failure: Failure) -> CanaryName | None:
        """Return the visiting account that has sent the failed heartbeat, if that has reached no receiver."""
        return self._visitors.get(failure.heartbeat) if failure.heartbeat else None

    def signs_in(self, failure: Failure) -> Iterator[Sign]:
        """Yield the ends of the failure's route whose account can explain it, the sender first.

        That is the sender if neither this heartbeat nor a later one of it has arrived anywhere. It is the
        receiver if that has got no heartbeat that was due at the same time or later.
        """
        route = failure.route
        if isinstance(failure, Outcome):
            if self._delivered_due_at.get(route.sender, -inf) < failure.due_at:
                yield Sign(route.sender, is_of_sending=True)
            if self._received_due_at.get(route.receiver, -inf) < failure.due_at:
                yield Sign(route.receiver, is_of_sending=False)
        elif failure.aspect in OF_ACCOUNTS:
            yield Sign(route.sender, is_of_sending=failure.aspect is Aspect.SEND)


class HeldFailures(dict[CanaryName, dict[object, Failure]]):
    """The failures of one shard that wait, by the account that may explain them."""

    def add(self, user: CanaryName, failure: Failure) -> None:
        # A later outcome of the same delivery replaces the earlier one.
        key = (failure.heartbeat, failure.route) if isinstance(failure, Outcome) else failure
        self.setdefault(user, {})[key] = failure

    def discard(self, outcome: Outcome) -> None:
        """Drop the earlier state of this delivery, which must not follow the new one."""
        for failures in self.values():
            failures.pop((outcome.heartbeat, outcome.route), None)

    def take(self, user: CanaryName) -> list[Failure]:
        return list(self.pop(user, {}).values())


def excused(failure: Failure) -> list[Outcome]:
    """Return what the detector gets in place of a failure that an account explains.

    That is nothing, except for a missed delivery: the detector waits for the end of each.
    """
    if isinstance(failure, Outcome) and failure.live is Live.MISSED:
        return [replace(failure, live=Live.EXCUSED)]
    return []
