"""Defines `TrialRecord`: what is known so far of one test. `history.py` keeps these records.

Here, "trial" means any test that has a record, and so includes the deliveries. Its `Aspect` is what it tests.
Its *source* is the aspect under which its record is kept, which differs only for `ARRIVAL`:

    LIVE      whether a heartbeat has reached one receiver in time. One record for each heartbeat and route
    ARRIVAL   whether it was slow, altered, doubled or out of order there. Added to that record of `LIVE`
    LOOK      a lookup. Its first and its final answer share a record
    others    SEND, SESSION, LEAK, CONNECT and READ. Each event is a new record
"""

from collections.abc import Iterable, Mapping
from types import MappingProxyType

from msgspec import Struct

from canary.events import Aspect, ErrorCode, HeartbeatId, Kind, Labels, Live, Rate, Route, Verdict
from canary.judge.record.rates import rates_of

LIVE, UNDELIVERED, UNMEASURED, EXCUSED = Aspect.LIVE, Kind.UNDELIVERED, Kind.UNMEASURED, Live.EXCUSED
EXPECTED, ARRIVED, OVERDUE, MISSED = Live.EXPECTED, Live.ARRIVED, Live.OVERDUE, Live.MISSED
"""Short names of enum members. Looking one up in its class for each event costs measurable time."""

_NOTHING: Mapping[Kind, str] = MappingProxyType({})


class TrialRecord(Struct, frozen=True, gc=False):
    """One trial, such as a send, an arrival, a lookup or a possible leak, with its failures so far."""

    heartbeat: HeartbeatId | None
    route: Route
    due_at: float
    labels: Labels
    live: Live | None
    """State of the heartbeat on the live path; None for all other trials."""
    failed: Mapping[Kind, str] = _NOTHING
    """The failures that it showed, the latest first, each with the shard's error text. That a heartbeat is
    missing is not among them; `live` shows that."""
    at: float = 0.0
    """When its result was first known."""
    latency_s: float | None = None
    """Of a send or an arrival, also of one after the deadline."""
    code: ErrorCode | None = None
    excuse: Verdict | None = None
    """Why a missing heartbeat does not count, such as `DETACHED`."""

    @property
    def fault(self) -> Kind | None:
        """The latest kind in `failed`, except `Kind.LATE`.

        In `failed`, that kind means slow, and not after the deadline (`Verdict.LATE`). It marks only a sample
        of the slow arrivals, so readers compare `latency_s` instead.
        """
        for kind in self.failed:
            if kind is not Kind.LATE:
                return kind
        return None

    @property
    def over(self) -> bool:
        """True unless its heartbeat is still awaited. One that has arrived may still get further faults."""
        return self.live is not EXPECTED and self.live is not OVERDUE

    def shows(self, kind: Kind) -> bool | None:
        """Return whether this trial found this kind of failure. None means that it counts neither way.

        By `kind`, the result is:

            UNDELIVERED   True if the heartbeat is overdue or missed, and False if it has arrived in time
            UNMEASURED    True if the delivery is excused, and so tests nothing. None while it is expected
            other kinds   True if `failed` has the kind. Otherwise False, if the trial could have shown it
        """
        live = self.live
        if kind is UNDELIVERED:
            if live is ARRIVED:
                return False
            if live is MISSED or live is OVERDUE:
                return True
            return None
        if self.failed and kind in self.failed:
            return True
        if kind is UNMEASURED:
            return None if live is EXPECTED else live is Live.EXCUSED
        if self.failed and Kind.STALE in self.failed:
            return None  # a lookup has not found the heartbeat at once, and may still end as `LOST`
        if live is None or live is ARRIVED:  # None: the trial is no delivery
            return False
        return None  # a heartbeat that has not arrived cannot show a fault such as a duplicate


def cells_of(kind: Kind, trials: Iterable[TrialRecord]) -> dict[Labels, Rate]:
    """Return the rate of one kind of failure for each combination of labels."""
    results = []
    for trial in trials:
        has_failed = trial.shows(kind)
        if has_failed is not None:
            results.append((trial.labels, has_failed))
    return rates_of(results)


def source_of(aspect: Aspect) -> Aspect:
    """Return the aspect under which a trial is kept. The faults of an arrival are with its delivery."""
    return Aspect.LIVE if aspect is Aspect.ARRIVAL else aspect
