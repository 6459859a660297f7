"""Opens a ticket for a node that keeps crashing, and marks the nodes of a failure that have left the shard.

A pod that crashes leaves the list of nodes, and its canary moves on, so few heartbeats fail. Its users still
lose their connections each time. So a node that *returns* `RETURNS` times opens a ticket, which is resolved
after `QUIET_S` without a further return. It never joins an incident of failed deliveries.

With `address_per_node`, the fleet reports each return in `NodesListed`. Behind a load balancer there is no
list of nodes, and `crashes.py` infers a `CrashLoop` from the sessions that end together.
"""

from msgspec.structs import replace

from canary.events import FailureRecord, Kind, NodesListed
from canary.judge.crashes import QUIET_S, RETURNS, CrashLoop
from canary.judge.incident.course.phases import as_resolved
from canary.judge.incident.first_record import new_ticket
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.place.suspects import scope_nodes


class ListedNodes:
    """Pass each `NodesListed` to `observe`, and call `advance` once in each period."""

    def __init__(self, joiner: FailureJoiner) -> None:
        self._joiner = joiner
        self._tickets = {failure.shards[0]: failure for failure in joiner.failures if failure.restarting}
        """The open ticket of each shard. `restarting` has its nodes, and `counted_wall` the last return."""
        self._returns: dict[tuple[str, str], list[float]] = {}
        """By shard and node, the Unix times of its last returns."""
        self._left: dict[str, tuple[str, ...]] = {}
        """By shard, the nodes that have left its list lately."""

    def observe(self, fact: NodesListed) -> None:
        self._left[fact.shard] = fact.left
        for node in fact.returned:
            self._note_return(fact.shard, node, fact.at + self._joiner.wall_offset_s)

    def note_crash_loop(self, loop: CrashLoop) -> None:
        """Open or continue a ticket, unless a page already reports the lost sessions."""
        if loop.shard in self._tickets or not self._pages_for_sessions(loop.shard):
            offset_s = self._joiner.wall_offset_s
            self._report(loop.shard, loop.node, loop.first_at + offset_s, loop.last_at + offset_s)

    def advance(self, now: float) -> None:
        """Resolve the tickets whose nodes have not returned again for `QUIET_S`."""
        wall = now + self._joiner.wall_offset_s
        for shard, ticket in list(self._tickets.items()):
            if wall >= ticket.counted_wall + QUIET_S:
                del self._tickets[shard]
                ended = self.with_left_nodes(as_resolved(ticket, wall))
                self._joiner.report(ended, f"no node has dropped out and returned for {QUIET_S:.0f} s")

    def with_left_nodes(self, failure: FailureRecord) -> FailureRecord:
        """Return a recovering or resolved failure with those of its nodes that are no longer listed.

        These are in `left_nodes`, and no longer count as `unreached_nodes`.
        """
        left = {node for shard in failure.shards for node in self._left.get(shard, ())}
        if failure.is_failing or not left:
            return failure
        failed = {
            *scope_nodes(failure.scope),
            *failure.restarting,
            *failure.down_nodes,
            *failure.unreached_nodes,
        }
        unreached = tuple(node for node in failure.unreached_nodes if node not in left)
        return replace(failure, left_nodes=tuple(sorted(failed & left)), unreached_nodes=unreached)

    def _pages_for_sessions(self, shard: str) -> bool:
        """Return True if a page reports lost sessions on this shard, or accounts that fail (`users`)."""
        pages = (failure for failure in self._joiner.failures if not failure.is_ticket)
        return any(shard in page.shards and (page.users or Kind.DETACHED in page.kinds) for page in pages)

    def _note_return(self, shard: str, node: str, wall: float) -> None:
        # The count of a node begins again after `QUIET_S` without a return.
        self._returns = {key: walls for key, walls in self._returns.items() if wall < walls[-1] + QUIET_S}
        earlier_walls = self._returns.get((shard, node), [])
        walls = [*earlier_walls, wall][-RETURNS:]
        self._returns[shard, node] = walls
        has_ticket = shard in self._tickets and node in self._tickets[shard].restarting
        if has_ticket or len(walls) >= RETURNS:
            self._report(shard, node, walls[0], wall)

    def _report(self, shard: str, node: str, onset_wall: float, wall: float) -> None:
        ticket = self._tickets.get(shard)
        if ticket is None:
            ticket = new_ticket(self._joiner.new_id, Kind.DETACHED, shard, onset_wall, wall)
        is_known = node in ticket.restarting
        nodes = tuple(sorted({*ticket.restarting, node}))
        ticket = self._tickets[shard] = replace(
            ticket, restarting=nodes, counted_wall=wall, last_failure_wall=wall
        )
        self._joiner.report(ticket, "" if is_known else f"node {node} keeps dropping out and returning")
