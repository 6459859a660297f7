"""Chooses and words the times in a headline: when its failure began, and how long it has lasted."""

from canary.events import ASPECTS, Incident, RowAlarm
from canary.events.alarms import APART_S
from canary.functions import TEXT
from canary.judge.place.suspects import is_down
from canary.judge.share.rows import ACTIVITIES
from canary.outputs.briefing.figures import incident_leading_row
from canary.outputs.briefing.suspect_changes import SELDOM_TESTED
from canary.outputs.text import duration_text, time_text


def when_text(incident: Incident, shown_s: float) -> str:
    """Return words such as `since 22:16:57 UTC`, or `from 22:16:57 UTC for 3 min`."""
    begin_wall, last_wall = _headline_times(incident)
    onset = time_text(begin_wall, max(shown_s, incident.duration_s))
    if incident.has_paused:
        return f"from {onset} to {time_text(last_wall, shown_s)}"
    if incident.is_failing:
        return f"since {onset}"
    lasted = duration_text(max(last_wall - begin_wall, 0.0))
    # Lookups, renewals, probes and visits are far apart. So a failure may have begun well before the first
    # failed test, and ended well after the last.
    is_sampled = ASPECTS[incident.kind] in SELDOM_TESTED
    is_seldom_tested = is_sampled or incident.function != TEXT or incident.users is not None
    # Nothing was tested between two scheduled runs (`spans_runs`), or while the agent stalled at the end.
    if is_seldom_tested or incident.spans_runs or incident.may_have_ended_later:
        return f"from {onset} for {lasted} or longer"
    if incident.may_be_older:
        return f"from {onset} or earlier, for at least {lasted}"
    return f"from {onset} for {lasted}"


def _headline_times(incident: Incident) -> tuple[float, float]:
    """Return when the failure in the headline began, and when it was last seen.

    These are the incident's own times, unless other activities have failed for clearly longer. If messages
    were slow from 12:00 and sends fail from 12:10, a headline about sends has `since 12:10`.
    """
    begin_wall = incident.since_wall
    last_wall = incident.last_failure_wall or incident.onset_wall + incident.duration_s
    if row_times := _leading_row_times(incident, begin_wall, last_wall):
        row_begin_wall, row_last_wall = row_times
        # Failures that begin or end within `APART_S` count as simultaneous, and keep the incident's times.
        if abs(row_begin_wall - begin_wall) > APART_S:
            begin_wall = row_begin_wall
        if row_last_wall < last_wall - APART_S:
            last_wall = row_last_wall
    return begin_wall, last_wall


def _leading_row_times(incident: Incident, begin_wall: float, last_wall: float) -> tuple[float, float] | None:
    """Return the first and last failure of the row in the headline. None if the incident's times hold."""
    row = incident_leading_row(incident)
    if row is None or is_down(incident) or len(incident.parts) > 1:
        return None
    # An episode is a time with one kind of failure. Those of the leading row's activity give its times.
    episodes = list(incident.episodes)
    if incident.is_failing:
        episodes = [episode for episode in episodes if episode.is_present]
    of_row = [episode for episode in episodes if ACTIVITIES[episode.kind] is row.activity]
    has_other_activities = len(of_row) < len(episodes)
    if not has_other_activities:
        return None
    if of_row:
        return min(episode.begin_wall for episode in of_row), max(episode.last_wall for episode in of_row)
    if row.tests and row.alarm is RowAlarm.NONE and not incident.is_failing:
        # A row without an alarm has no episode, but it has the times of its worst tests.
        return max(row.from_wall, begin_wall), min(row.until_wall, last_wall)
    return None
