"""The capacity of a simulated shard, and the queue of the work that exceeds it."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from math import inf

import trio

from canary.events import CanaryName, Heartbeat, sender_of

QUEUE_ROUNDS = 2
"""Extra traffic may make the queue of a shard longer by this many periods."""


@dataclass(slots=True)
class Queue:
    """One worker for all messages of a shard.

    Beside it, the queue is computed that the usual heartbeats alone would cause.
    """

    period_s: float
    message_s: float = 0.0
    """The work that one message takes."""
    read_s: float = 0.0
    """The same for a lookup, which waits in the queue unless this is 0."""
    burst_s: float = 0.0
    """So much work is done in parallel, without a wait."""
    delays_answers: bool = False
    """Whether the answer to a send waits in the queue too. Otherwise only the deliveries show the queue."""
    messages: int = 0
    reads: int = 0
    added_s: float = 0.0
    """The most by which the queue was longer than with the usual heartbeats alone."""
    waited_at: float = -inf
    """When work last had to wait for more than a period."""
    _free_at: float = -inf
    _usual_free_at: float = -inf
    _usual_at: dict[CanaryName, float] = field(default_factory=dict)

    def add_message(self, heartbeat: Heartbeat) -> float:
        """Return how long it waits."""
        self.messages += 1
        sender = sender_of(heartbeat.id)
        if heartbeat.due_at > self._usual_at.get(sender, -inf) + 0.99 * self.period_s:
            self._usual_at[sender] = heartbeat.due_at
            self._usual_free_at = max(self._usual_free_at, trio.current_time()) + self.message_s
        return self._add(self.message_s)

    def add_read(self) -> float:
        """Return how long it waits."""
        self.reads += 1
        return self._add(self.read_s) if self.read_s else 0.0

    def add_other_work(self, work_s: float) -> None:
        now = trio.current_time()
        self._free_at = max(self._free_at, now) + work_s
        self._usual_free_at = max(self._usual_free_at, now) + work_s

    def _add(self, work_s: float) -> float:
        now = trio.current_time()
        wait_s = max(self._free_at - now - self.burst_s, 0.0)
        self._free_at = max(self._free_at, now) + work_s
        self.added_s = max(self.added_s, self._free_at - max(self._usual_free_at, now))
        if wait_s > self.period_s:
            self.waited_at = now
        return wait_s


def overloads(queues: Mapping[str, Queue]) -> Iterator[str]:
    """Check that the queue of each shard was never much longer than under the usual traffic, so that it is
    gone about as soon.
    """
    for shard, queue in queues.items():
        if queue.added_s > QUEUE_ROUNDS * queue.period_s:
            yield f"extra traffic made the queue of {shard} longer by {queue.added_s:.0f} s"
