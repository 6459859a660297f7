"""Describes an incident for a person on call. Alerts, screens, the live page and reports show this one value.

The judge decides whether there is an alert, its title (`kind`), its times and its place. The headline has the
figures of the row of that kind. Below the rows come where, what changed, and the next step. Each of these is
left out unless measured facts support it. Relations and rival explanations are left to
`canary/outputs/text.py`.

briefing.py     `Briefing`, which joins the parts. Begin here
figures.py      which measured rows an incident states, and which of them leads
rows.py         the words of the rows: connect, send, receive, history, and failing functions
headline.py     the first line of an incident that is failing, recovering or resolved. row_symptoms.py
                words what users suffer
place_words.py  the fixed forms for a `Place`, which `canary/judge/place/` decides
changes.py      the words for the deploys that came before, and for how it ended. suspect_changes.py decides
                which builds are suspect
next_step.py    the table that chooses the `Advice`, with step_conditions.py. advice.py has its types, and
                advice_words.py its words
updates.py      what has changed since the last message
wordings.py     the words for each kind of failure and class of error; functions.py has those for functions

All functions are pure. After a change of wording, `make golden` renews the texts that the tests compare.
"""

from canary.outputs.briefing.briefing import (
    Briefing,
    briefing,
    briefing_gist,
    incident_headline,
    runbook_name,
    spot_briefing,
)
from canary.outputs.briefing.headline import short_headline
from canary.outputs.briefing.row_symptoms import symptom_text

__all__ = [
    "Briefing",
    "briefing",
    "briefing_gist",
    "incident_headline",
    "runbook_name",
    "short_headline",
    "spot_briefing",
    "symptom_text",
]
