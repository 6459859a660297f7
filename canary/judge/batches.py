"""Batches: records that each stand for several successful events of one kind, to save CPU time.

Nearly every heartbeat arrives in time at all its receivers, and nearly every other test succeeds too. A batch
has a column for each value that differs between the receivers, and shares its routes and labels with those of
other heartbeats. So the judge and the outputs create no object for a delivery. `flat` returns the separate
events, which mean the same.

For example, a heartbeat reaches ten receivers in time. One `Deliveries` then stands for ten `Outcome` and ten
`Settled` events. `BATCHES` lists the four kinds. A heartbeat's *shape* is its channel, size and alphabet.
It may change from one heartbeat to the next, so the shared labels lack it, and `with_shape` adds it.
"""

from array import array
from collections.abc import Iterable, Iterator, Sequence

from msgspec import UNSET, Struct, UnsetType

from canary.events import (
    ACCEPTED,
    Aspect,
    Closed,
    End,
    Finding,
    Flag,
    Heartbeat,
    HeartbeatId,
    Labels,
    Live,
    Outcome,
    Received,
    Route,
    Settled,
    Shape,
    Stamp,
    Trial,
    Verdict,
)

IN_TIME = (Verdict.DELIVERED, "arrived in time")
"""The verdict of nearly every heartbeat, with its reason."""

NO_FLAGS = frozenset[Flag]()

NO_SPAN = ("", None)
"""The `fan_out_span_id` and `fan_out_wall` of an arrival for which the chat has reported no span."""


def with_shape(labels: Labels, shape: Shape) -> Labels:
    """Return the labels of one message, given those that all messages on its route have."""
    return Labels(labels.shard, labels.sender, labels.receiver, shape, labels.session)


class Arrivals(Struct, gc=False):
    """A table of the arrivals of one heartbeat that came in time and without a fault.

    Each receiver has the same index, its *place*, in all columns. A row does not change after it was reported
    in a batch.
    """

    heartbeat: Heartbeat
    began_at: float
    """The due time, or the time of sending if that was later. The latency in `Outcome` counts from here."""
    routes: tuple[Route, ...]
    labels: tuple[Labels, ...]
    """Without the shape of the heartbeat."""
    stamps: list[Stamp | None]
    """How the time of each arrival was taken. None: it has not arrived there, and its times are not set."""
    received_at: array[float]
    settled_at: array[float]
    """The time of the arrival, or of the shard's acknowledgement if that was observed later."""
    spans: dict[int, tuple[str, float | None]] | None = None
    """By place, `fan_out_span_id` and `fan_out_wall` of the arrivals that have them."""

    @classmethod
    def awaited(
        cls, heartbeat: Heartbeat, began_at: float, routes: tuple[Route, ...], labels: tuple[Labels, ...]
    ) -> Arrivals:
        """Return the table of a heartbeat that has not arrived anywhere."""
        times = array("d", [0.0]) * len(routes)
        return cls(heartbeat, began_at, routes, labels, [None] * len(routes), times, times[:])

    def add_span(self, place: int, receipt: Received) -> None:
        if self.spans is None:
            self.spans = {}
        self.spans[place] = receipt.fan_out_span_id, receipt.fan_out_wall

    def accept_on(self, sender: End) -> None:
        """Change the sender's end in all labels to the node that has accepted the heartbeat."""
        self.labels = tuple(
            [Labels(old.shard, sender, old.receiver, old.shape, old.session) for old in self.labels]
        )

    def receipt(self, place: int) -> Received | None:
        if (stamp := self.stamps[place]) is None:
            return None
        receiver, at = self.routes[place].receiver, self.received_at[place]
        return Received(self.heartbeat.id, receiver, at, stamp, True, *self._span(place))

    def outcome(self, place: int) -> Outcome:
        heartbeat = self.heartbeat
        return Outcome(
            heartbeat.id,
            self.routes[place],
            Live.ARRIVED,
            heartbeat.due_at,
            self.settled_at[place],
            self.received_at[place] - self.began_at,
            with_shape(self.labels[place], heartbeat.shape),
        )

    def verdict(self, place: int) -> Settled:
        heartbeat, received_at = self.heartbeat, self.received_at[place]
        return Settled(
            heartbeat.id,
            self.routes[place],
            *IN_TIME,
            self.settled_at[place],
            received_at,
            received_at - heartbeat.due_at,
            self.stamps[place],
            None,
            None,
            NO_FLAGS,
            with_shape(self.labels[place], heartbeat.shape),
            None,
            *self._span(place),
        )

    def _span(self, place: int) -> tuple[str, float | None]:
        return self.spans.get(place, NO_SPAN) if self.spans else NO_SPAN


class Expected(Struct, frozen=True, gc=False):
    """A heartbeat was sent and is now expected at all receivers of its sender."""

    heartbeat: Heartbeat
    at: float
    routes: tuple[Route, ...]
    labels: tuple[Labels, ...]
    """Those of each route, in the same order, without the shape of the heartbeat."""

    def outcomes(self) -> Iterator[Outcome]:
        """Return an event for each receiver, which says that the heartbeat is expected there."""
        heartbeat = self.heartbeat
        for route, labels in zip(self.routes, self.labels, strict=True):
            yield Outcome(
                heartbeat.id,
                route,
                Live.EXPECTED,
                heartbeat.due_at,
                self.at,
                None,
                with_shape(labels, heartbeat.shape),
            )

    events = outcomes


class Deliveries(Struct, frozen=True, gc=False):
    """A heartbeat arrived at several receivers, in time and without a fault."""

    arrivals: Arrivals
    places: Sequence[int]
    """The rows of `arrivals` that this event reports."""
    at: float
    """The time of the last verdict."""

    def outcomes(self) -> Iterator[Outcome]:
        """Return an event for each receiver, which says that the heartbeat has arrived there."""
        return map(self.arrivals.outcome, self.places)

    def events(self) -> Iterator[Outcome | Settled]:
        """Return two events for each receiver: its `Outcome` and its `Settled`."""
        yield from self.outcomes()
        yield from map(self.arrivals.verdict, self.places)


class Completed(Struct, frozen=True, gc=False):
    """An accepted heartbeat has arrived at all receivers, in time and without a fault.

    The fields are those of `Closed`.
    """

    arrivals: Arrivals
    sent_at: float
    answered_at: float
    node: str
    build: str
    at: float
    remote: bool = False
    latency_error_s: float | None = 0.0
    message_id: str | UnsetType = UNSET
    round_trip_s: float | UnsetType = UNSET
    http_version: str | UnsetType = UNSET

    @property
    def heartbeat(self) -> Heartbeat:
        return self.arrivals.heartbeat

    def closed(self) -> Closed:
        return Closed(
            self.heartbeat,
            self.sent_at,
            self.answered_at,
            ACCEPTED,
            self.node,
            self.build,
            (),
            tuple(map(self.arrivals.verdict, range(len(self.arrivals.routes)))),
            self.at,
            remote=self.remote,
            latency_error_s=self.latency_error_s,
            message_id=self.message_id,
            round_trip_s=self.round_trip_s,
            http_version=self.http_version,
        )

    def events(self) -> Iterator[Closed]:
        yield self.closed()


class Successes(Struct, frozen=True, gc=False):
    """Several trials of one shard succeeded, such as the tests that a heartbeat has not leaked."""

    aspect: Aspect
    due_at: float
    at: float
    heartbeat: HeartbeatId | None
    routes: tuple[Route, ...]
    labels: tuple[Labels, ...]
    """Those of each route, in the same order, without the shape of the heartbeat."""
    shape: Shape = Shape()
    latency_s: float | None = None

    def events(self) -> Iterator[Trial]:
        """Return a separate event for each trial."""
        for route, labels in zip(self.routes, self.labels, strict=True):
            shaped = with_shape(labels, self.shape)
            yield Trial(
                self.aspect,
                None,
                route,
                self.due_at,
                self.at,
                shaped,
                self.heartbeat,
                latency_s=self.latency_s,
            )


Batch = Expected | Deliveries | Completed | Successes
BATCHES: dict[type[Batch], tuple[type[Finding], ...]] = {
    Expected: (Outcome,),
    Deliveries: (Outcome, Settled),
    Completed: (Closed,),
    Successes: (Trial,),
}
"""The types of the separate events for which each record stands."""


def flat(findings: Iterable[Finding | Batch]) -> list[Finding]:
    """Return the findings with separate events for each receiver."""
    events = list[Finding]()
    for finding in findings:
        if isinstance(finding, Batch):
            events += finding.events()
        else:
            events.append(finding)
    return events


def ignore(event: object) -> None:
    """Do nothing. An output that needs no event of a batch registers this function for it."""
