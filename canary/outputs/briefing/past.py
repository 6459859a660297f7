"""Words the times of an incident: since when its present failure lasts, and the order of its past ones."""

import time
from math import inf

from canary.events import Episode, Incident
from canary.outputs.text import DAY_S

APART_S = 12.0
"""Failures that begin or end within this time do so together. A hanging session takes some seconds to end."""


def since_wall(incident: Incident) -> float:
    """Return when the failure in the headline began. After a relapse or a change, that is later than the onset."""
    begins = [one.begin_wall for one in incident.episodes if one.is_present and one.kind is incident.kind]
    begin_wall = min(begins, default=incident.onset_wall)
    is_later = len(incident.episodes) > 1 and begin_wall > incident.onset_wall + APART_S
    return begin_wall if is_later and len(incident.by_function) == 1 else incident.onset_wall


def successive_episodes(incident: Incident) -> list[Episode]:
    """Return the episodes of a failure that has stopped. The list is empty if they were simultaneous, or if it goes on."""
    # An episode that begins after the last failure has moved to another incident.
    last_wall = incident.last_failure_wall or inf
    episodes = [one for one in incident.episodes if one.begin_wall < min(one.last_wall, last_wall)]
    if incident.is_failing or len(incident.by_function) > 1 or not episodes:
        return []
    return episodes if episodes[-1].begin_wall > episodes[0].begin_wall + APART_S else []


def was_down_throughout(incident: Incident) -> bool:
    """Return False if a total outage was only a part of an incident whose failure has stopped."""
    outages_s = [one.last_wall - one.begin_wall for one in incident.episodes if one.down_shards]
    return incident.is_failing or not outages_s or max(outages_s) >= incident.duration_s - APART_S


def clock_text(wall: float, shown_s: float) -> str:
    time_format = "%Y-%m-%d %H:%M:%S UTC" if shown_s >= DAY_S else "%H:%M:%S UTC"
    return time.strftime(time_format, time.gmtime(wall))
