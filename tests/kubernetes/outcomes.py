"""What the plays result in, and the table of their figures."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Protocol

from tests.deploy.rollout_figures import Figures
from tests.kubernetes.sandbox import Sandbox
from tests.kubernetes.stage import MODES
from tests.support.proving import ROOT

RESULTS = ROOT / "build/kubernetes"


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a play."""

    misses: list[str]
    """What was not as it must be."""
    measured: str = ""
    figures: Figures | None = None
    """Only of a bad rollout of a Deployment."""


class Play(Protocol):
    mode: str

    @property
    def name(self) -> str: ...

    def play(self, node: Sandbox) -> Outcome: ...


def unmet(demands: dict[str, object]) -> list[str]:
    """Return the keys whose value is false."""
    return [miss for miss, is_met in demands.items() if not is_met]


def story_of(play: Play) -> Path:
    return RESULTS / play.name / "story.txt"


def rollouts_of(outcomes: dict[Play, Outcome], mode: str) -> list[Figures]:
    return [outcome.figures for play, outcome in outcomes.items() if play.mode == mode and outcome.figures]


def median_page_s(rollouts: Sequence[Figures]) -> float:
    return median(float("inf") if figures.page_s is None else figures.page_s for figures in rollouts)


def table(outcomes: dict[Play, Outcome]) -> str:
    """Return what each play has measured, and what it has missed."""
    lines = []
    for play, outcome in sorted(outcomes.items(), key=lambda item: item[0].name):
        lines.append(f"{play.name:36}{'MISSED' if outcome.misses else 'ok':8}{outcome.measured}")
        lines += [f"    {miss}" for miss in outcome.misses]
    for mode in MODES:
        if rollouts := rollouts_of(outcomes, mode):
            right = sum(not o.misses for play, o in outcomes.items() if play.mode == mode and o.figures)
            page = f"the page comes after {median_page_s(rollouts):.0f} s in the median"
            lines.append(f"{mode}: {right} of {len(rollouts)} bad rollouts are reported well; {page}")
    return "\n".join(lines)


def after(seconds: float | None) -> str:
    return "never" if seconds is None else f"after {seconds:.0f} s"
