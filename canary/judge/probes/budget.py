"""Shares the budgets of false alarms between the heartbeats and the functions.

Rates of false alarms add up, however the functions depend on each other. So the heartbeats keep `TEXT_SHARE`
of both budgets, and the functions of all shards share the rest equally.

A budget is the mean time between two false alarms. There is one for pages, and one for the earlier warning
SUSPECT. A function with a hundredth of a budget of one year may page falsely once in 100 years.
"""

from dataclasses import replace

from canary.config import Detection
from canary.events import Kind
from canary.functions import Trait
from canary.functions.table import EVERY_NODE_S
from canary.judge.detector import SUSPECT_ENDS
from canary.judge.detector.budget import WEIGHTS
from canary.judge.detector.evidence import HEALTHY
from canary.judge.probes.pace import QUICK_PROBES
from canary.probe_plan import ProbeGroup

TEXT_SHARE = 0.9

PROBE_WEIGHTS = dict.fromkeys(WEIGHTS, 0.0) | {
    Kind.UNDELIVERED: 0.36,
    Kind.REJECTED: 0.3,
    Kind.UNACKED: 0.3,
    Kind.CORRUPTED: 0.02,
    Kind.MISDELIVERED: 0.02,
}
"""Each kind's share of a function's budget.

A round takes about a minute. So refusals have nearly the weight of losses: with less, their page would come a
round later."""

SUSPECT_ROUNDS_MIN = 2 * HEALTHY / SUSPECT_ENDS
"""The lowest budget for SUSPECT, in rounds. Below half of this, a healthy shard would never leave that state.

A higher budget only makes false alarms rarer."""

LOSS_SHARE = 0.5
"""The share of `tolerated_loss` with which a function is judged. Three failures in a row then page on up to
ten shards."""


def detection_of_text(configured: Detection, period_s: float) -> Detection:
    """Return the settings for heartbeats with this period, in an agent that also probes functions."""
    return _share_of(configured, TEXT_SHARE, period_s)


def detection_of_function(configured: Detection, group: ProbeGroup, groups: int) -> Detection:
    """Return the settings for one function on one shard. `groups` counts such pairs in the agent."""
    function = group.function
    tolerated_loss = LOSS_SHARE * configured.tolerated_loss
    share = (1 - TEXT_SHARE) / groups
    if Trait.COSTS_MONEY in function.traits:
        # With its long period, two failures would page. A model has such hitches, and two show no node.
        share /= max(function.period_s / EVERY_NODE_S, 1.0)
    hold_s = configured.resolve_hold_s
    if group.has_extra_probes:
        # A healthy shard has extra rounds too, after a tolerated loss or refusal. Each of them could raise a
        # false alarm. `failing_share` of its rounds have such a failure, and each is followed by
        # `QUICK_PROBES + 1` more.
        failing_share = min(2 * len(group.routes) * tolerated_loss, 1.0)
        share /= 1 + (QUICK_PROBES + 1) * failing_share
    else:  # only the regular probes can show a relapse
        hold_s = max(hold_s, 2 * function.period_s)
    return replace(
        _share_of(configured, share, function.period_s),
        tolerated_loss=tolerated_loss,
        # A function may take seconds where a message takes milliseconds, so only its deadline counts.
        tolerated_latency_s=function.deadline_s,
        resolve_hold_s=hold_s,
    )


def _share_of(detection: Detection, share: float, period_s: float) -> Detection:
    # A budget is the mean time between two false alarms, so a smaller share makes it longer.
    return replace(
        detection,
        page_budget_s=detection.page_budget_s / share,
        suspect_budget_s=max(detection.suspect_budget_s / share, SUSPECT_ROUNDS_MIN * period_s),
    )
