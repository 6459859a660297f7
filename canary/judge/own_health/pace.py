"""Decides how often the agent wakes to judge facts and to measure its own delays.

In a small fleet, waking up takes more CPU time than judging. So the agent wakes less often while nothing is
wrong. It then measures the first delay less exactly, and raises the first alarm a little later.
"""

from canary.judge.own_health.selfcheck import TICK_S

CALM_TICK_S = 0.25
"""The longest interval. It divides the interval at which sessions are asked for signs of life."""

CALM_AFTER_S = 10.0
"""For how long the interval is `TICK_S` after the start, and after each call of `WakePace.hurry`."""


class WakePace:
    """The interval between two wake-ups of the judge's task. `now` is the monotonic time.

    A delay of the agent that is shorter than the interval may remain unseen. So the interval is at most half
    of `tolerated_latency_s`, the latency that never raises an alarm, and at least `TICK_S`.
    """

    def __init__(self, now: float, tolerated_latency_s: float) -> None:
        self.tick_s = TICK_S
        self._calm_tick_s = max(TICK_S, min(CALM_TICK_S, tolerated_latency_s / 2))
        self._calm_at = now + CALM_AFTER_S

    def hurry(self, now: float) -> None:
        """Use short intervals from the next `begin_tick` on, for example after an alarm or a delay."""
        self._calm_at = now + CALM_AFTER_S

    def begin_tick(self, now: float) -> None:
        """Set `tick_s` for the interval that begins now."""
        self.tick_s = TICK_S if now < self._calm_at else self._calm_tick_s
