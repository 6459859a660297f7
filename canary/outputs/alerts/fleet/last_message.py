"""Writes and reads the record of a message, which the journal stores and the peers read."""

from math import inf

from msgspec.structs import replace

from canary.events import Incident
from canary.events.acknowledgements import Acknowledgement
from canary.outputs.alerts.notifications import Notification, Stage
from canary.outputs.news.claim import Claim
from canary.outputs.news.situation import (
    PAUSE_MAX_S,
    PreviousMessage,
    Topic,
)
from canary.outputs.status.coordination import LastMessage, abridged


def has_paged_since(last: LastMessage, given: Acknowledgement) -> bool:
    return (
        last.paged_wall > given.at_wall or last.paged_after == given.id
    )  # the id holds with a wrong clock too


def as_sent(last: LastMessage, claim: Claim | None) -> PreviousMessage:
    """Return a record as the rules of messages read it. `claim` is that of its state."""
    if last.is_over:
        return PreviousMessage(topic=Topic.END, wall=last.sent_wall)
    stopped_wall = last.recovering_since_wall
    return PreviousMessage(
        topic=Topic.FAILURE if stopped_wall is None else Topic.RECOVERY,
        wall=last.sent_wall,
        claim=claim,
        stopped_wall=inf if stopped_wall is None else stopped_wall,
        in_a_row=last.news,
        is_acknowledged=last.is_acknowledged,
        has_relapsed=last.has_relapsed,
    )


def after_message(
    last: LastMessage | None, notice: Notification, stage: Stage, incident: Incident | None, now_wall: float
) -> LastMessage:
    """Return the record of a message that was sent now. `last` is that of the one before."""
    number = last.number + 1 if last else 1
    before = last if last and not last.is_over else LastMessage(notice.own_thread, 0, now_wall, 0.0)
    if stage == "resolved":
        return LastMessage(before.thread, number, now_wall, notice.at_wall, is_over=True)
    if stage == "acknowledged":
        return replace(before, number=number, is_acknowledged=True)
    has_relapsed = before.has_relapsed or before.recovering_since_wall is not None
    sent = replace(
        before, number=number, sent_wall=now_wall, event_wall=notice.at_wall, has_relapsed=has_relapsed
    )
    sent = replace(
        sent, recovering_since_wall=None, is_acknowledged=sent.is_acknowledged and stage != "opened"
    )
    if stage == "reminder":
        return replace(sent, news=max(sent.news - 1, 1))
    is_in_a_row = now_wall < before.sent_wall + 2 * PAUSE_MAX_S
    sent = replace(sent, news=sent.news + 1 if is_in_a_row else 1)
    if incident is None:
        return sent
    if incident.recovering is None:
        return replace(sent, state=_with_earlier_pages(abridged(incident), before.state))
    state = before.state or abridged(incident)
    return replace(sent, state=state, recovering_since_wall=incident.recovering.since_wall)


def _with_earlier_pages(state: Incident, before: Incident | None) -> Incident:
    # The agent that saw the gravest failure may be silent now. Its return must not page once more.
    if before is None:
        return state
    escalations = max(state.escalations, before.escalations)
    return replace(state, is_ticket=state.is_ticket and before.is_ticket, escalations=escalations)
