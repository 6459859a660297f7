"""Adds up how long a failure has lasted, without the times in which it had stopped. This module is pure.

A failure of 12 s that returns after a minute for 10 s has lasted 22 s. Only failed tests move that figure,
and the clock does not: an incident stays open for minutes after its last failure.
"""

from msgspec import Struct

from canary.config import Heartbeats
from canary.events import Incident, Kind
from canary.functions import TEXT

RETURN_S = 1800.0
"""An earlier incident adds to a new one if it has ended within this time before."""

RELAPSE_MIN_S = 1.0
"""What a relapse counts for at least, so that single failed tests add up too."""

QUIET_SHARE, QUIET_PERIODS = 0.1, 8
"""A loss of at least this share has stopped if no heartbeat of so many periods is missing."""


class Unsent(Struct):
    """A failure about which an address has got no message."""

    changed_wall: float
    is_over: bool = False
    tests: frozenset[tuple[str, str]] = frozenset()
    """The shards and functions that have failed, of those that the address gets."""
    lasted_s: float = 0.0
    counted_s: float = 0.0
    """The part of `Incident.duration_s` that is dealt with. A correction of the clock does not change it."""
    has_stopped: bool = False
    earlier_s: float = 0.0
    """How long the same tests have failed in earlier incidents that were not sent either."""
    record: str = ""
    """The id of the first of `Incident.by_shard`, from whose onset the duration counts."""
    peak_share: float = 0.0
    """The highest share that has failed. `Incident.worst` can fall, because it may include pauses."""

    def begin_record(self, incident: Incident, wall: float) -> None:
        """Count from zero if the shards of the address have joined the incident, or fail in it again."""
        record = incident.by_shard[0].id if incident.by_shard else ""
        if record != self.record and (self.is_over or not self.tests):
            is_recent = wall - self.changed_wall <= RETURN_S
            self.earlier_s = self.earlier_s + self.lasted_s if is_recent else 0.0
            self.lasted_s, self.counted_s, self.has_stopped, self.peak_share = 0.0, 0.0, False, 0.0
        self.record = record

    def repeats(self, earlier: Unsent) -> bool:
        """Return True if its duration includes that of `earlier`, because it has moved from that incident."""
        return bool(self.record) and self.record == earlier.record

    def follow(self, incident: Incident, tests: frozenset[tuple[str, str]], timing: Heartbeats) -> None:
        """Count the next state of the incident. One that is read again after a restart adds nothing."""
        self.peak_share = max(self.peak_share, incident.worst.share)
        further_s = incident.duration_s - self.counted_s
        if further_s > 0 and tests:
            self.lasted_s += _relapse_s(incident, further_s) if self.has_stopped else further_s
            self.has_stopped = False
        if further_s >= 0:
            self.counted_s = incident.duration_s
            is_quiet = self.peak_share >= QUIET_SHARE and _is_quiet(incident, timing)
            self.has_stopped |= incident.has_stopped or is_quiet or not tests
        self.tests |= tests

    def returns_as(self, later: Unsent) -> bool:
        is_recent = self.is_over and later.changed_wall - self.changed_wall <= RETURN_S
        return is_recent and not self.tests.isdisjoint(later.tests)


def _is_quiet(incident: Incident, timing: Heartbeats) -> bool:
    # After a relapse, the phase of an incident shows a pause much later.
    if incident.spans_runs:
        return False  # nothing was tested between the runs
    is_loss = incident.functions == (TEXT,) and incident.kinds == {Kind.UNDELIVERED}
    quiet_s = incident.counted_wall - incident.onset_wall - incident.duration_s - timing.deadline_s
    return is_loss and quiet_s >= QUIET_PERIODS * timing.period_s


def _relapse_s(incident: Incident, since_stop_s: float) -> float:
    """Return how long an incident has been failing again, from the first record that shows it."""
    lengths_s = [one.last_wall - one.begin_wall for one in incident.episodes if one.is_present]
    new_s = [length_s for length_s in lengths_s if length_s < since_stop_s]
    return min(max([RELAPSE_MIN_S, *new_s]), since_stop_s)
