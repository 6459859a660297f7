"""Draws a spot check while it runs: canaries that wait for a session, then the delivery matrix as it fills.

`show_live` in `redrawing.py` shows it. The final result comes from `summary.py`.
"""

from collections.abc import Iterable, Sequence

from rich.console import Group, RenderableType
from rich.text import Text

from canary.events import (
    Attached,
    Canary,
    CanaryName,
    Detached,
    Event,
    HeartbeatId,
    Route,
    Settled,
    Verdict,
)
from canary.judge.spotcheck import MatrixPlace, SilentNode, SpotCheckCell, cell_of, place_of
from canary.outputs.console.summary import Summary, matrices
from canary.outputs.text import one_line

WAITING_SHOWN = 6
"""Canaries without a session that are listed with the reason. The others are only counted."""


class SpotCheckView:
    """Shows the progress of `canary check`, in which each sender sends `beats` heartbeats.

    Pass every event to `observe`, in order.
    """

    def __init__(self, canaries: Sequence[Canary], routes: Sequence[Route], beats: int) -> None:
        self._canaries = {canary.name: canary for canary in canaries}
        self._routes = routes
        self._expected = len(routes) * beats
        self._nodes: dict[CanaryName, str] = {}
        self._waiting: dict[CanaryName, str] = dict.fromkeys(self._canaries, "no answer yet")
        self._settled: dict[MatrixPlace, dict[tuple[HeartbeatId, Route], Settled]] = {}
        self._cells: dict[MatrixPlace, SpotCheckCell] = {}
        self._silent: Sequence[SilentNode] = ()
        """The nodes on which no canary had a session in the last check."""

    def observe(self, event: Event) -> None:
        match event:
            case Attached():
                self._waiting.pop(event.canary, None)
                self._nodes[event.canary] = event.node
                self._silent = [silent for silent in self._silent if silent.node != event.node]
                self._expect(event.canary)
            case Detached():
                self._waiting[event.canary] = one_line(event.reason)
            case Settled():
                self._put(event)

    def begin(self) -> None:
        """Begin another check. Each cell of the displayed table keeps its result until there is a new one."""
        self._waiting = dict.fromkeys(self._canaries, "no answer yet")
        self._settled.clear()

    def finish(self, summary: Summary) -> None:
        """Show the final result of a check in the table. `summary` is what `summarise` returned."""
        self._cells = {cell.place: cell for cell in summary.cells}
        self._silent = summary.silent_nodes

    def render(self, width: int, height: int) -> RenderableType:
        """Return the progress of the running `canary check` as text for a terminal with `width` columns.

        `height` is ignored, because the terminal cuts off the lines that do not fit.
        """
        lines = [self._headline(), *self._waiting_texts()]
        for line in lines:
            line.truncate(width, overflow="ellipsis")
        return Group(*lines, *matrices(list(self._cells.values()), self._silent))

    def _expect(self, name: CanaryName) -> None:
        # Completes the matrix early: with cells for the routes of a canary that has just connected.
        for route in self._routes:
            ends = {route.sender, route.receiver}
            if name in ends and ends <= self._nodes.keys():
                receiver = self._canaries[route.receiver]
                sender_node, receiver_node = self._nodes[route.sender], self._nodes[route.receiver]
                place = MatrixPlace(receiver.shard, sender_node, receiver.region, receiver_node)
                self._cells.setdefault(place, cell_of(place, ()))

    def _put(self, settled: Settled) -> None:
        # A later verdict for the same heartbeat and receiver replaces the earlier one.
        place = place_of(settled)
        deliveries = self._settled.setdefault(place, {})
        deliveries[settled.heartbeat, settled.route] = settled
        self._cells[place] = cell_of(place, list(deliveries.values()))

    def _headline(self) -> Text:
        attached = len(self._canaries) - len(self._waiting)
        verdicts = [
            settled.verdict for deliveries in self._settled.values() for settled in deliveries.values()
        ]
        judged = len(verdicts)
        if not judged:
            return Text(f"attached {attached} of {len(self._canaries)} test clients")
        delivered = verdicts.count(Verdict.DELIVERED)
        left = max(0, self._expected - judged)
        return Text(f"{delivered} of {self._expected} deliveries in time, {left} not yet judged")

    def _waiting_texts(self) -> Iterable[Text]:
        for name in list(self._waiting)[:WAITING_SHOWN]:
            yield Text(f"  waiting: {name}: {self._waiting[name]}", style="yellow")
        if len(self._waiting) > WAITING_SHOWN:
            yield Text(f"  and {len(self._waiting) - WAITING_SHOWN} more", style="yellow")
