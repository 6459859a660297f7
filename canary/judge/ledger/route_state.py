"""What the ledger knows about one heartbeat at one receiver.

While the heartbeat is under way, the route has a *live* state, such as expected, overdue or arrived. Later it
is *settled*: it has a verdict. The route is *silent* while the heartbeat is awaited and has not arrived.
"""

from msgspec import Struct

from canary.events import Flag, Labels, Live, Received, Route, Settled, Verdict
from canary.judge.batches import NO_FLAGS
from canary.judge.ledger.presence import Presence

WAITING = (Live.EXPECTED, Live.OVERDUE)
"""The live states that are not final: another state follows."""


class RouteState(Struct, eq=False, gc=False):
    """The state of one heartbeat at one receiver, such as awaited, arrived, or arrived twice."""

    route: Route
    receiver: Presence
    labels: Labels
    live: Live = Live.EXPECTED
    receipt: Received | None = None
    """The first arrival."""
    flags: frozenset[Flag] = NO_FLAGS
    excuse: Verdict | None = None
    """Why silence on this route proves nothing, as the verdict that it leads to; None: silence counts."""
    excuse_reason: str = ""
    settled: Settled | None = None
    """The latest verdict."""
    is_polled: bool = False
    """True if the receiver uses long polls, and `labels` has the node that answered its first poll after the
    acceptance. That node should have delivered the heartbeat, so the label stays if another one does."""

    @property
    def is_silent(self) -> bool:
        return self.live in WAITING and self.receipt is None
