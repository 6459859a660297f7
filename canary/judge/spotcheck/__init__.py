"""Decides the result of a spot check (`canary check`): healthy, failing, slow or inconclusive, and the counts behind it.

Pure: reads events, has no clock and writes nothing. `canary/outputs/console/summary.py` puts the result into words.
"""

from canary.judge.spotcheck.collect import judge_spot_check, locate_losses
from canary.judge.spotcheck.matrix import (
    MatrixPlace,
    SilentNode,
    SpotCheckCell,
    cell_of,
    place_of,
    silent_nodes,
)
from canary.judge.spotcheck.result import UNJUDGED, Health, SpotCheckResult

__all__ = [
    "UNJUDGED",
    "Health",
    "MatrixPlace",
    "SilentNode",
    "SpotCheckCell",
    "SpotCheckResult",
    "cell_of",
    "judge_spot_check",
    "locate_losses",
    "place_of",
    "silent_nodes",
]
