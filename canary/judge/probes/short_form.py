"""Decides whether the short extra probes of a function count.

The function *catch-up* tests that a user who was offline gets the messages of that time. In a regular probe
the receiver stays offline for a minute, which is too slow to prove a failure or its end soon. In an extra
probe it does so for a second. But a failure may need the long absence, and short probes would then report a
recovery that has not happened. So they count only after one of them has failed too.

Whether a probe counts is decided before it is sent. If its own failure could make it count, the detector
would see too high a share of failures, and raise more false alarms than its budget allows.

While short probes count and the function fails or has an incident, the regular probes are short too. A long
one would occupy its receiver for a minute.
"""

from math import inf

from canary.events import HeartbeatId

SHORTENED_S = 40.0
"""A request for short regular probes applies this long, and is repeated after half of it. So if a bug stops
the judge, the fleet returns to long probes by itself."""


class ShortForm:
    """The short probes of one function on one shard."""

    def __init__(self) -> None:
        self.shows_failure = False
        """True from a failed short probe until a regular one fails while short ones work."""
        self.uncounted: set[HeartbeatId] = set()
        """The open short probes that only test whether the short form shows the failure."""
        self._open: set[HeartbeatId] = set()
        """The short probes that have no result yet. Any other probe that ends is a regular one."""
        self._failing: set[str] = set()
        """The probers whose last short probe has failed."""
        self._short_until_at = -inf

    def shorten_regular(self, now: float) -> float | None:
        """Return until when the regular probes must be short, or None if the fleet needs no request now."""
        if not self.shows_failure or now < self._short_until_at - SHORTENED_S / 2:
            return None
        self._short_until_at = now + SHORTENED_S
        return self._short_until_at

    def begin(self, probe_id: HeartbeatId) -> None:
        """Record that a short probe is sent."""
        self._open.add(probe_id)
        if not self.shows_failure:
            self.uncounted.add(probe_id)

    def end(self, probe_id: HeartbeatId, sender: str, has_failed: bool) -> None:
        """Record the result of a short or a regular probe of the prober `sender`.

        Only a failure changes `shows_failure`. A failed short probe sets it. A failed regular one clears it,
        unless the last short probe of some prober has failed too.
        """
        if probe_id in self._open:
            self._open.remove(probe_id)
            self.uncounted.discard(probe_id)
            self._failing.discard(sender)
            if has_failed:
                self._failing.add(sender)
        if has_failed:
            self.shows_failure = bool(self._failing)
