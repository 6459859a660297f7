"""The state of one seat: its address, and what its users have met there. `seats.py` chooses the address.

A *seat* is a group of clients that change their node together: a canary, its outsider and its probers. All
times are monotonic.
"""

from dataclasses import dataclass
from enum import Enum, auto
from math import inf

FAILURES_KEPT_S = 180.0
"""The failures of a seat are forgotten after this time without one. It spans several probes of a function."""

FAULTY_FAILURES = 3
"""With so many recent failures, a seat stays on a node that has left the list. One failure is not enough,
because even a healthy chat may lose a single message."""


class SeatState(Enum):
    MOVING = auto()
    """Its canary has not tried the address yet."""
    CONNECTED = auto()
    FAILING = auto()
    """Its canary has lost its session there, or could not open one."""


@dataclass(eq=False, slots=True)
class Seat:
    address: str = ""
    arrived_at: float = -inf
    state: SeatState = SeatState.MOVING
    build: str = ""
    """The build of its canary's latest session."""
    earlier_build: str = ""
    """The build of its previous node, if it is the first seat on a node that has joined the list. From
    that the judge detects a deploy. Otherwise empty."""
    failures: int = 0
    """The failed deliveries, calls and probes in which it has taken part on this address."""
    failed_at: float = -inf
    unlisted_at: float = inf
    """When its address left the list. inf while it is listed."""
    is_closed_to_calls: bool = False
    """True if its node has left the list, and accepts no further HTTP call."""
    admits_none: bool = False
    """True if the latest attempt to open a session on its address has failed."""

    def move(self, address: str, now: float) -> None:
        self.address = address
        self.arrived_at = now
        self.state = SeatState.MOVING
        self.failures = 0
        self.admits_none = False
        self.note_listed(True, now)

    def note_listed(self, is_listed: bool, now: float) -> None:
        self.unlisted_at = inf if is_listed else min(self.unlisted_at, now)
        self.is_closed_to_calls &= not is_listed

    @property
    def is_served_unlisted(self) -> bool:
        """Whether its unlisted node still serves it, or it has only just been sent there to find out."""
        is_trying = self.state is SeatState.MOVING and self.unlisted_at < self.arrived_at
        return self.state is SeatState.CONNECTED or is_trying

    def note_failure(self, at: float) -> None:
        self.failures = self.recent_failures(at) + 1
        self.failed_at = at

    def recent_failures(self, now: float) -> int:
        return self.failures if now < self.failed_at + FAILURES_KEPT_S else 0

    def is_on_faulty_node(self, now: float) -> bool:
        """Return True if it has met many failures there, and has not lost its session."""
        return self.state is not SeatState.FAILING and self.recent_failures(now) >= FAULTY_FAILURES
