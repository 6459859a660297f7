"""Keeps the recent times in which the agent itself ran late, so that no shard is blamed for them."""

from collections import deque


class AgentDelays:
    """A delay is kept for at least `kept_s` seconds after its end."""

    def __init__(self, kept_s: float) -> None:
        self._kept_s = kept_s
        self._spans: deque[tuple[float, float]] = deque()
        """Beginning and end of each delay, in the order of their ends."""

    def add(self, at: float, lasted_s: float) -> None:
        self._spans.append((at - lasted_s, at))
        while self._spans[0][1] < at - self._kept_s:
            self._spans.popleft()

    def delayed_s(self, from_at: float, to_at: float) -> float:
        """Return for how long the agent ran late between these times."""
        # Spans may overlap, because a delay may be part of a stall that is reported later. So go from the
        # newest span to the oldest, and add only what lies before `counted_from`. The spans 1 to 4 and 3 to 5
        # then give 2 + 2 seconds.
        total_s = 0.0
        counted_from = to_at
        for began_at, ended_at in reversed(self._spans):
            if ended_at <= from_at:
                break
            total_s += max(min(ended_at, counted_from) - max(began_at, from_at), 0.0)
            counted_from = min(counted_from, began_at)
        return total_s
