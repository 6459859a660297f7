"""How soon a function that stops raises its alert with a given plan, computed before anything runs.

`canary config` prints it. It is the sum of four times: until the first probe, the gaps to the further probes
that a page needs (`pace.py`), the deadline of the last one, and `HANDLING_S`.
"""

from dataclasses import dataclass

from canary.config import Detection
from canary.events import Kind
from canary.functions import Trait
from canary.judge.detector.evidence import START, bet, mean
from canary.judge.probes.budget import PROBE_WEIGHTS, detection_of_function
from canary.judge.probes.pace import QUICK_PROBES, QUICK_S, STEADY_S
from canary.plan import Plan
from canary.probe_plan import ProbeGroup

HANDLING_S = 2.0
"""The time that the agent itself adds: to request the extra probes, and to join the incidents of several
functions."""

ROUNDS_MAX = 1000
"""A limit for settings with which no loss ever pages."""


@dataclass(frozen=True, slots=True)
class FunctionDelay:
    """The mean time until the alert, after the results of a function stop arriving on all nodes."""

    shard: str
    function: str
    mean_s: float


def function_delays(plan: Plan) -> tuple[FunctionDelay, ...]:
    """Return the delay of each function of each shard."""
    delays = []
    for group in plan.probes:
        detection = detection_of_function(plan.config.detection, group, len(plan.probes))
        delays.append(FunctionDelay(group.shard, group.function.name, round(_mean_s(group, detection), 1)))
    return tuple(delays)


def _mean_s(group: ProbeGroup, detection: Detection) -> float:
    function = group.function
    # The probes of one period are spread evenly, so the first one follows after half a gap on average.
    if Trait.OCCUPIES_RECEIVER in function.traits:
        starts_per_period = len(group.teams)
    else:
        starts_per_period = len([user for user in group.canaries if user.sends])
    first_probe_s = function.period_s / max(starts_per_period, 1) / 2
    further_rounds = _rounds_to_page(group, detection) - 1
    if group.has_extra_probes and Trait.HAS_SHORT_FORM in function.traits:
        further_rounds += 1  # the first short round does not count
    gaps_s = sum(_gap_s(group, number) for number in range(further_rounds))
    return first_probe_s + gaps_s + function.deadline_s + HANDLING_S


def _gap_s(group: ProbeGroup, number: int) -> float:
    """Return the time from the failed probe of this number, from 0, to the next one of its prober."""
    function = group.function
    if not group.has_extra_probes:
        return function.period_s
    gap_s = QUICK_S if number < QUICK_PROBES else STEADY_S
    if number == 0 or Trait.EXCLUSIVE in function.traits:  # it waits for the deadline
        gap_s = max(gap_s, function.deadline_s)
    return min(max(gap_s, group.period_min_s), function.period_s)


def _rounds_to_page(group: ProbeGroup, detection: Detection) -> int:
    """Return after how many rounds in which all probes fail the detector's evidence reaches a page.

    It repeats the detector's arithmetic (`detector/evidence.py`). Each failed round multiplies the evidence
    by up to `1 / tolerated_loss`. A page needs as much evidence as the budget has rounds.
    """
    # The single routes have half of the weight, and all of it if there is only one.
    routes_share = 0.5 if len(group.routes) > 1 else 1.0
    weight = PROBE_WEIGHTS[Kind.UNDELIVERED] * routes_share
    bound = detection.page_budget_s / group.function.period_s
    scores = START
    for rounds in range(1, ROUNDS_MAX):
        scores = bet(scores, 1 / detection.tolerated_loss)
        if weight * mean(scores) >= bound:
            return rounds
    return ROUNDS_MAX
