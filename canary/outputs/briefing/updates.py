"""Words what has changed since the last message, with which an UPDATE begins."""

from collections.abc import Iterator

from canary.events import Incident, RowAlarm
from canary.judge.place.place import incident_place
from canary.outputs.briefing.briefing import briefing
from canary.outputs.briefing.functions import nouns_text
from canary.outputs.briefing.headline import rows_symptom
from canary.outputs.briefing.rows import incident_leading_row, result_rows
from canary.outputs.briefing.wordings import names_text, sentences
from canary.outputs.text import percent

SHARE_STEP = 0.05
"""A smaller change of the share is not mentioned."""


def update_text(sent: Incident, incident: Incident, has_relapsed: bool) -> str:
    """Return a line such as `The share was 22%. Now also: us-3.` `sent` is the state last reported."""
    texts = ["It fails again." if has_relapsed else "", *_of_rows(sent, incident), *_of_place(sent, incident)]
    if parts := [part for part in incident.by_function if part.function not in sent.functions]:
        texts.append(f"Now also: {nouns_text(parts)}.")
    if (advice := briefing(incident).advice) and advice != briefing(sent).advice:
        texts.append("The next step is new.")
    return sentences(*texts)


def _of_rows(sent: Incident, incident: Incident) -> Iterator[str]:
    before, now = incident_leading_row(sent), incident_leading_row(incident)
    if before is None or now is None:
        return
    if (before.activity, before.state) != (now.activity, now.state):
        yield f"The last alert was: {rows_symptom(result_rows(sent), sent.kind)}."
        return
    if before.tests and abs(before.share - now.share) >= SHARE_STEP:
        yield f"The share was {percent(before.share)}."
    known = {row.activity for row in result_rows(sent) if row.hurts}
    new = [row for row in result_rows(incident) if row.hurts and row.activity not in known]
    if own := [row.activity.value for row in new if row.alarm is not RowAlarm.OTHER]:
        yield f"Now also affected: {names_text(own)}."
    if others := [row.activity.value for row in new if row.alarm is RowAlarm.OTHER]:
        yield f"Another incident affects: {names_text(others)}."


def _of_place(sent: Incident, incident: Incident) -> Iterator[str]:
    known, place = incident_place(sent), incident_place(incident)
    before = known.nodes
    further = [shard for shard in incident.shards if shard not in sent.shards]
    if place.nodes and not (before or known.pattern or place.is_chat_down):
        yield "The place is known now."
    elif place.nodes and not set(before) <= set(place.nodes):
        yield f"The place was {names_text(before)}."
    elif before:
        further += (node for node in place.nodes if node not in before)
    if further:
        yield f"Now also: {names_text(further)}."
