"""Counts the results of `canary check --watch`, and puts them into one sentence."""

from collections import Counter
from dataclasses import dataclass, field

from canary.judge.spotcheck import Health
from canary.lists import number_text
from canary.outputs.console.summary import Summary
from canary.outputs.text import clock_text

HEALTH_BEST_FIRST = (Health.HEALTHY, Health.INCONCLUSIVE, Health.SLOW, Health.FAILING)
"""The results of a check, the worst last."""


@dataclass(slots=True)
class CheckHistory:
    """The results of all spot checks since `canary check --watch` began. Pass each result to `add`."""

    counts: Counter[Health] = field(default_factory=Counter)
    last: Summary | None = None
    """The latest result."""
    _began_wall: float = 0.0
    _worst: tuple[float, Summary] | None = None
    """The latest of the worst results, with its Unix time."""
    _shown_counts: Counter[Health] = field(default_factory=Counter)
    """As `counts`, by `Summary.shown_health`."""

    def add(self, summary: Summary, wall: float) -> None:
        """Add the result of a check to this history. `wall` is the Unix time at which the check ended.

        An interrupted check counts only if it has found a failure, because the rest of it is unknown.
        """
        if summary.interrupted and summary.health is not Health.FAILING:
            if self.last is None:
                self.last = summary
            return
        if not self.counts:
            self._began_wall = wall
        self.last = summary
        self.counts[summary.health] += 1
        self._shown_counts[summary.shown_health] += 1
        if max(self._shown_counts, key=HEALTH_BEST_FIRST.index) is summary.shown_health:
            self._worst = wall, summary

    @property
    def health(self) -> Health | None:
        """The worst result of all checks in this history, such as `Health.FAILING`.

        None if no check is complete.
        """
        return max(self.counts, key=HEALTH_BEST_FIRST.index, default=None)

    def text(self) -> str:
        """Return all results as a sentence, such as `12 checks since 11:28:03 UTC: 11 healthy, 1 failing.`.

        If a check was not healthy, a second sentence has the time and the diagnosis of the last one with the
        worst result.
        """
        if self._worst is None:
            return "No check is complete."
        total = self.counts.total()
        counts = ", ".join(
            f"{self._shown_counts[health]} {health.name.lower()}"
            for health in HEALTH_BEST_FIRST
            if self._shown_counts[health]
        )
        sentence = f"{number_text(total, 'check')} since {clock_text(self._began_wall)}: {counts}."
        wall, worst = self._worst
        if worst.shown_health is Health.HEALTHY:
            return sentence
        return f"{sentence} {worst.shown_health.name} at {clock_text(wall)}: {worst.diagnosis}"
