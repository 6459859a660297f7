"""The intervals and time limits with which an agent sends alerts."""

from dataclasses import dataclass

from canary.outputs.alerts.retries import RETRY_FIRST_S
from canary.outputs.alerts.shared import MISSING_S
from canary.outputs.news.situation import PAUSE_S

POLL_S = 0.5
"""Pause between two reads of the journal. A read takes a thread 0.1 ms."""

DRAIN_S = 5.0
"""How long the end of the agent waits for notifications that are not yet accepted.

The rest remains in the journal.
"""

REFRESH_S = 60.0
"""How often Alertmanager gets an alert again: the default of Prometheus' flag
`--rules.alert.resend-delay`.
"""


@dataclass(frozen=True, slots=True)
class AlertTimes:
    """The times of a notifier, in seconds. The constant of the same name explains each."""

    poll_s: float = POLL_S
    drain_s: float = DRAIN_S
    retry_first_s: float = RETRY_FIRST_S
    refresh_s: float = REFRESH_S
    missing_s: float = MISSING_S
    pause_s: float = PAUSE_S
