"""Reads the deploys that the judge's timeline has found, so that a trace can show what has changed."""

from datetime import UTC, datetime

from canary.bounded import put_bounded
from canary.events import Attached, Deploy
from canary.journal import Follower
from canary.judge.timeline.builds import BUILDS_KEPT, NO_NAMES
from canary.judge.timeline.lives import NODES_KEPT
from canary.outputs.traces import spans
from canary.outputs.traces.spans import Attributes

LOOK_BACK_ROWS = 200_000
"""The most transitions that are read at the start, while the first trace waits."""

ROWS_AT_ONCE = 5_000


class Deploys:
    """A new object has no deploys. `catch_up` reads them from the sessions in a journal."""

    def __init__(self) -> None:
        self._by_node: dict[tuple[str, str], list[Deploy]] = {}
        """By shard and node, the oldest first."""
        self._position = 0

    def catch_up(self, journal: Follower) -> Deploys:
        """Read the sessions that have opened since the last call, and return this object."""
        newest = journal.newest_transition()
        after = max(self._position, newest - LOOK_BACK_ROWS)
        while rows := journal.transitions_after(after, ROWS_AT_ONCE, [Attached]):
            for row in rows:
                if isinstance(row.event, Attached) and row.event.deploy:
                    self.add(row.event.deploy)
            after = rows[-1].position
        self._position = max(after, newest)
        return self

    def add(self, deploy: Deploy) -> None:
        known = self._by_node.pop((deploy.shard, deploy.node), [])
        if deploy not in known:
            known.append(deploy)
        put_bounded(self._by_node, (deploy.shard, deploy.node), known[-BUILDS_KEPT:], NODES_KEPT)

    def attributes(self, shard: str, node: str | None, build: str | None, wall: float) -> Attributes:
        """Return the attributes of a span for a node that ran `build` at the Unix time `wall`."""
        found: Attributes = {}
        if node and node not in NO_NAMES:
            found[spans.NODE] = node
        if not build or build in NO_NAMES:
            return found
        found[spans.BUILD] = build
        for deploy in reversed(self._by_node.get((shard, node or ""), ())):
            if deploy.build == build and deploy.wall <= wall:
                found[spans.BUILD_SINCE] = f"{datetime.fromtimestamp(deploy.wall, UTC):%Y-%m-%dT%H:%M:%SZ}"
                found[spans.BUILD_BEFORE] = deploy.was
                break
        return found
