"""Words what has returned or been added since the last message, with which an UPDATE begins."""

from canary.events import Incident, RowAlarm
from canary.judge.place.place import incident_place
from canary.outputs.briefing.functions import nouns_text
from canary.outputs.briefing.rows import result_rows
from canary.outputs.briefing.wordings import names_text, sentences


def update_text(sent: Incident, incident: Incident, has_relapsed: bool) -> str:
    """Return a line such as `It fails again. Now also: us-3.` `sent` is the state last reported."""
    texts = ["It fails again."] if has_relapsed else []
    if activities := _further_activities(sent, incident):
        texts.append(f"Now also affected: {names_text(activities)}.")
    if places := _further_places(sent, incident):
        texts.append(f"Now also: {names_text(places)}.")
    if parts := [part for part in incident.by_function if part.function not in sent.functions]:
        texts.append(f"Now also: {nouns_text(parts)}.")
    return sentences(*texts)


def _further_activities(sent: Incident, incident: Incident) -> list[str]:
    known = {row.activity for row in result_rows(sent) if row.hurts}
    present = [row.activity for row in result_rows(incident) if row.hurts and row.alarm is not RowAlarm.OTHER]
    if known.isdisjoint(present):  # nothing was added to a failure that has ended
        return []
    return [activity.value for activity in present if activity not in known]


def _further_places(sent: Incident, incident: Incident) -> list[str]:
    places = [shard for shard in incident.shards if shard not in sent.shards]
    known, present = incident_place(sent).nodes, incident_place(incident).nodes
    if known and set(known) <= set(present):
        places += [node for node in present if node not in known]
    return places
