"""Decides which heartbeats and rounds of probes get a trace in the collector.

The trace exporter sends these traces, and the metrics link to them. This module does not import
OpenTelemetry, because the agent needs it and runs without it.
"""

from collections.abc import Sequence

from canary.events import Closed, Probed, trace_id
from canary.events import is_sampled as is_sampled
from canary.judge.failures import is_success

CURSOR, FAILED_CURSOR = "traces", "traces.failures"
"""Names of the exporter's two cursors in the journal. Failed heartbeats are exported first, because an
operator is waiting for them.
"""

PROBES_CURSOR = "traces.probes"
"""The third one, which exists once the journal has probes."""

ATTEMPTS_CURSOR = "traces.attempts"
"""The fourth one, which exists once the journal has attempts."""

EXAMPLES_CURSOR = "traces.examples"
"""The fifth one, which exists once the journal has incidents."""


def is_exported(closed: Closed, successes: float) -> bool:
    """Return True if the trace of a heartbeat must be sent to the collector.

    That of a heartbeat that was slow or failed, here or at another agent, always is. So is the healthy one
    with which an incident compares. Of the others, the share `successes` (0 to 1) is sent. The choice depends
    only on the trace id, so all agents make the same.
    """
    if closed.failed_elsewhere or closed.slower_at or closed.is_compared or not is_success(closed):
        return True
    return is_sampled(closed.heartbeat.trace_id, successes)


def is_round_exported(probes: Sequence[Probed], successes: float) -> bool:
    """Return True if a round with these results must be sent.

    That holds always if a probe or a step failed, else as `is_sampled` chooses.
    """
    return any(
        one.has_failed
        or any(step.error and not step.remedy for step in one.steps)
        or is_sampled(trace_id(one.id), successes)
        for one in probes
    )
