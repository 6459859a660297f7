"""Decides which change of an open failure is worth a message, and when. This module is pure.

The present state is compared with the last message, and not with the state before. So a slow growth is reported too, and
a change that is reverted before its time is never sent.
"""

from msgspec.structs import replace

from canary.events import Incident
from canary.events.acknowledgements import Acknowledgement
from canary.outputs.alerts.notifications import Notification, Stage
from canary.outputs.briefing import has_other_advice, is_down
from canary.outputs.status.coordination import LastMessage, abridged

WORSE_S, PAUSE_MAX_S = 45.0, 300.0
"""Usual and longest pause between a message and an update."""

BURST = 6
"""After this many messages in a row the pause doubles with each one, so that a failure that keeps changing fills no channel."""

STEADY_S = 15.0
"""How long another kind, place, share or next step must last before it is sent. During a rollback they change with each node."""

OTHER_SHARE = 0.25
"""A message is out of date if the share that fails now differs from its share by this much."""

FRESH_S = 30.0
"""A page that was delayed for longer is not sent while the failure has stopped."""

LATER_S = 2.0
"""A failure is later than another one only by more than this. The times may come from the clocks of two agents."""


def has_failed_after(incident: Incident, wall: float) -> bool:
    """Return True if an incident has a failure after this time. One that a restarted agent continues may have none."""
    latest_wall = max(incident.last_failure_wall or 0.0, incident.opened_wall)
    return incident.is_failing and latest_wall > wall


def has_paged_since(last: LastMessage, given: Acknowledgement) -> bool:
    return (
        last.paged_wall > given.at_wall or last.paged_after == given.id
    )  # the id holds with a wrong clock too


def pages_again(last: LastMessage, incident: Incident | None, ended: Acknowledgement | None) -> bool:
    """Return True if people must be woken again. `ended` is an acknowledgement that no longer holds."""
    if incident is not None and not incident.is_failing:
        return False
    # A service cannot take back the acknowledgement of an alert, so it needs a new one.
    if ended and (ended.has_other_failure or last.is_acknowledged):
        return True
    return bool(incident and last.state and incident.pages_again_after(last.state))


def is_too_late_to_page(incident: Incident | None, now_wall: float) -> bool:
    """Return True if the failure has stopped while its first message waited. A relapse pages."""
    if incident is None or not incident.has_stopped:
        return False
    return now_wall > (incident.alerted_wall or 0.0) + FRESH_S


def has_changed(last: LastMessage, incident: Incident | None) -> bool:
    """Return True if the last message about a failure is no longer true."""
    if incident is None or (state := last.state) is None:
        return False
    if incident.has_stopped:
        return bool(incident.unreached_nodes) and not state.has_paused
    now, then = incident.current, state.current
    has_other_share = now.missed and then.total and abs(now.share - then.share) >= OTHER_SHARE
    has_other_extent = (set(incident.shards), set(incident.also)) != (set(state.shards), set(state.also))
    return has_other_share or has_other_extent or has_other_advice(incident, state)


def is_update_due(
    last: LastMessage, incident: Incident, quiet_s: float, changed_for_s: float, pause_s: float
) -> bool:
    """`quiet_s` is the age of the last message, and `changed_for_s` is for how long `has_changed` has been True."""
    doublings = min(max(last.news - BURST, 0), 10)
    is_pause_over = quiet_s >= min(pause_s * 2**doublings, PAUSE_MAX_S)
    if incident.recovering is not None:
        return last.recovering_since_wall is None and (is_pause_over or not doublings)
    if last.recovering_since_wall is not None:  # only a relapse is news
        return (incident.last_failure_wall or 0.0) > last.recovering_since_wall + LATER_S
    if last.state and (is_down(incident) > is_down(last.state) or incident.severity > last.state.severity):
        return True
    return is_pause_over and (_is_worse(last, incident) or changed_for_s >= STEADY_S)


def _is_worse(last: LastMessage, incident: Incident) -> bool:
    if (state := last.state) is None or incident.has_stopped:
        return False
    return incident.kind not in (state.kind, *state.also) or incident.is_worse_than(state)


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
    sent = replace(before, number=number, sent_wall=now_wall, event_wall=notice.at_wall)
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
    return replace(
        sent, state=state, has_recovered=True, recovering_since_wall=incident.recovering.since_wall
    )


def _with_earlier_pages(state: Incident, before: Incident | None) -> Incident:
    # The agent that saw the gravest failure may be silent now. Its return must not page once more.
    if before is None:
        return state
    escalations = max(state.escalations, before.escalations)
    return replace(state, is_ticket=state.is_ticket and before.is_ticket, escalations=escalations)
