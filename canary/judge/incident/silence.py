"""Finds when a shard of an open incident has stopped delivering anything.

A partial failure has then become total, and the diagnosis describes the present from that time on. The
failure rates of single routes would need several periods to show the change.
"""

from collections.abc import Iterable
from math import inf

from canary.events import ASPECTS, Aspect
from canary.judge.incident.symptom import Symptom
from canary.judge.place.controls import SAME_TIME_S
from canary.judge.record.trial_record import TrialRecord

DELIVERY_ASPECTS = (Aspect.LIVE, Aspect.SEND, Aspect.SESSION)
"""Only their failures show that a shard delivers nothing. A read can fail after a run's last heartbeat."""


class ShardSilence:
    """Pass each arrival on the incident's shards to `note_arrival`, and call `update` at each evaluation."""

    def __init__(self) -> None:
        self.began_at = -inf
        """When the latest silence of a shard began. -inf if there was none."""
        self.delivered_at: dict[str, float] = {}
        """For each shard, when the last heartbeat that has arrived was due."""
        self._gap_s = 0.0
        """The longest time so far between two arrivals on a shard. A silence must be twice as long."""

    def note_arrival(self, trial: TrialRecord) -> None:
        last_at = self.delivered_at.get(trial.labels.shard, trial.due_at)
        self.delivered_at[trial.labels.shard] = max(last_at, trial.due_at)
        self._gap_s = max(self._gap_s, trial.due_at - last_at)

    def update(self, symptoms: Iterable[Symptom], period_s: float) -> None:
        """Move `began_at` if trials have failed for longer than usual after the last arrival on a shard."""
        of_delivery = [symptom for symptom in symptoms if ASPECTS[symptom.alarm] in DELIVERY_ASPECTS]
        failed_at = max((symptom.counts.newest_at for symptom in of_delivery), default=-inf)
        usual_gap_s = max(period_s, 2 * self._gap_s)
        for delivered_at in self.delivered_at.values():
            if failed_at > delivered_at + usual_gap_s + SAME_TIME_S:
                self.began_at = max(self.began_at, delivered_at + SAME_TIME_S)
