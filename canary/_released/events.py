"""Retired members of `canary.events.Incident`."""

from canary.events import Incident, Phase
from canary.judge.incident.phases import phase_of


def _phase(self: Incident) -> Phase:
    """Return the phase, in which a paused incident counts as failing."""
    return Phase.FAILING if self.is_failing else phase_of(self)


phase = property(_phase)
