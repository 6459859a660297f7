"""Waits for the signal of one probe at one receiver.

The judge counts a missing signal only if its connection is alive. So a wait that lasts reports `Alive`, and
pings, at intervals. Nearly all signals arrive before the first of these reports.
"""

from collections.abc import Callable
from dataclasses import dataclass

import trio

from canary.drivers.probes import Signal
from canary.events import Alive
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.inbox import Inbox, Matches, Ownership
from canary.fleet.probes.signal_source import SignalSource
from canary.fleet.probes.users import ProbeUser

ALIVE_EVERY_S = 1.0
"""While a signal is missing, the judge gets a sign of life of the connection at this interval."""


@dataclass(frozen=True, slots=True)
class SignalWait:
    """The wait for a matching signal that arrives in `inbox` between the monotonic `since` and `until`."""

    receiver: ProbeUser
    source: SignalSource
    """The connection that must carry the signal."""
    inbox: Inbox
    matches: Matches
    since: float
    until: float

    async def run(self, report: Callable[[Alive], None]) -> Signal | None:
        """Return the signal, or None if it has not arrived in time.

        Raises NotJudged if the connection has not worked all the time, or the signal may be that of an
        earlier probe.
        """
        pinged = self.source if isinstance(self.source, ProbeUser) else self.receiver
        began_at = trio.current_time()
        report_at = min((began_at + self.until) / 2, began_at + ALIVE_EVERY_S)
        while True:
            signal = self._own_signal(began_at)
            if signal is not None:
                return signal
            alive_at = self.source.sign_of_life(self.since)
            now = trio.current_time()
            if now >= report_at:
                report_at = min(self.until, now + ALIVE_EVERY_S)
                report(Alive(self.receiver.name, alive_at))
                pinged.ping()
            if now >= self.until:
                return None
            await self.inbox.wait(report_at, self.matches)

    def _own_signal(self, began_at: float) -> Signal | None:
        """Return the matching signal that has arrived and belongs to no earlier probe, if there is one."""
        while True:
            signal = self.inbox.find(self.since, self.matches)
            if signal is None:
                return None
            ownership = self.inbox.claim(signal, began_at)
            if ownership is Ownership.OWN:
                return signal
            if ownership is Ownership.DOUBTFUL:
                raise NotJudged(f"the {signal.notice.noun} may be the late one of an earlier probe")
