"""Lists the incidents of the last month that have ended, as this agent's journal has them."""

from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import urlencode

from canary.events import Incident, IncidentId
from canary.outputs.briefing import Briefing, briefing
from canary.outputs.text import DAY_S

PAST_SHOWN = 50

RECENT_S = 900.0
"""For this long, the top of the page shows the incident that has ended last."""


class PastIncident(NamedTuple):
    incident: Incident
    brief: Briefing
    href: str
    """The address of its report."""

    @property
    def word(self) -> str:
        """The first word of its last alert."""
        return "CLOSED" if self.incident.unobserved else "RESOLVED"


class PastIncidents:
    """Words each incident once, because the page is rendered every second."""

    def __init__(self) -> None:
        self._worded: dict[IncidentId, PastIncident] = {}
        self.shown: list[PastIncident] = []
        """The one that has ended last comes first."""
        self.hidden = 0
        """The number of older ones."""

    def update(self, incidents: Iterable[Incident]) -> None:
        ended = [one for one in incidents if one.resolved_wall is not None]
        ended.sort(key=lambda one: one.resolved_wall or 0.0, reverse=True)
        self.shown, self.hidden = [*map(self._word, ended[:PAST_SHOWN])], len(ended[PAST_SHOWN:])
        self._worded = {one.incident.id: one for one in self.shown}

    def recent(self, wall: float) -> PastIncident | None:
        """Return the incident that has ended last, if that was shortly before the Unix time `wall`."""
        return next(
            (one for one in self.shown[:1] if wall < (one.incident.resolved_wall or 0.0) + RECENT_S), None
        )

    def _word(self, incident: Incident) -> PastIncident:
        known = self._worded.get(incident.id)
        if known and known.incident == incident:
            return known
        return PastIncident(incident, briefing(incident, DAY_S), f"incident?{urlencode({'id': incident.id})}")
