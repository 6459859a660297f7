"""Decides which agent sends the message that is due at one address, so that it arrives once from the fleet.

An agent that finds a message due marks it in its status, asks its peers, and compares again with the newest
record in any log. If `a` and `b` find each other's mark, `b` removes its own because its id is higher. `a`
sends, and `b` finds that in the log of `a`. No clocks are compared, and a mark delays the others for TURN_S
at most.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf

import trio
from msgspec import structs

from canary.config import Secret
from canary.events import Incident, Phase
from canary.events.acknowledgements import Acknowledgement
from canary.judge.incident.combine_records import combined
from canary.outputs.alerts.attempt import SETTLED, AttemptResult
from canary.outputs.alerts.fleet.absence import is_same_agent
from canary.outputs.alerts.fleet.answers import GRACE_S, PART
from canary.outputs.alerts.fleet.last_message import after_message, as_sent, has_paged_since
from canary.outputs.alerts.fleet.link import FleetLink, SameCause
from canary.outputs.alerts.fleet.log import NotificationLog
from canary.outputs.alerts.notifications import Notification, Stage, with_incident
from canary.outputs.alerts.peers import alert_key
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import Receiver
from canary.outputs.alerts.routing.router import Router
from canary.outputs.briefing.updates import update_text
from canary.outputs.news.claim import claim_of
from canary.outputs.news.due import Message, message_due
from canary.outputs.news.situation import (
    LATER_S,
    Address,
    OperatorSilences,
    PreviousMessage,
    Situation,
    Subject,
    UnsentChange,
)
from canary.outputs.status.coordination import LastMessage
from canary.outputs.status.other_regions import with_working_regions
from canary.supervision import isolated

REVIEW_S = 2.5
"""How often an open failure is compared with the last message about it. That needs no request."""

TURN_S = 5.0
"""The longest wait for a peer that is sending. Its request may hang."""

TURN_ASK_S = 0.25
"""Pause between two requests to the peers during that wait."""

RENEW_S = 300.0
"""How often an alert with a common key is triggered again."""

STAMP_STEP_S = 0.001
"""The least difference between the timestamps of two messages about one failure.

Their ids are made from them.
"""

STAGES: dict[Message, Stage | None] = {
    Message.NOTHING: None,
    Message.PAGE: "opened",
    Message.UPDATE: "updated",
    Message.RECOVERING: "updated",
    Message.REMINDER: "reminder",
    Message.ACKNOWLEDGEMENT: "acknowledged",
    Message.RESOLVED: "resolved",
}

Deliver = Callable[[DueNotification], Awaitable[AttemptResult]]


@dataclass(slots=True)
class _FleetView:
    """One failure, as this agent and its peers have it."""

    notice: Notification
    """That of this agent."""
    last: LastMessage | None
    records: list[Incident] = field(default_factory=list)
    """The incident of each agent, that of this one first. Empty for a fault of an agent."""
    incident: Incident | None = None
    """The records as one."""
    seen_from: list[str] = field(default_factory=list)
    """The names of the peers that have a record."""
    is_open_elsewhere: bool = False
    """True if a peer still sees the failure, and will send its end."""
    same_cause: SameCause = ()
    acknowledgement: Acknowledgement | None = None
    """The newest one since the last page. It may have ended."""
    is_acknowledged: bool = False
    has_changed: bool = False
    """True if `notice` does not read like the last one that the address has got or did not need."""
    reason: str = ""
    """Why a message is due, or none."""


class SharedMessages:
    """Sends the messages of one address. `cursor` is its name in the journal."""

    def __init__(
        self, link: FleetLink, receiver: Receiver, address: Secret, cursor: str, router: Router
    ) -> None:
        self._router, self._shards = router, receiver.destination.shards
        self.log = NotificationLog(link, receiver, address, cursor)
        self._link, self._answers, self._last = link, link.answers, self.log.last
        self._needs = partial(receiver.needs, address)
        # A peer that could not reach this agent may have ended their common alert.
        self._renews = bool(self._needs().common_suffix and link.answers.urls)
        self._repeat_s = RENEW_S if self._renews else receiver.refresh().every_s
        self._pause_s = receiver.around.times.pause_s
        self.review_s = min(REVIEW_S, self._repeat_s)
        self._started_at = trio.current_time()
        self._run_wall = link.answers.wall() if receiver.around.standing else -inf
        self._held: set[str] = set()
        """The subjects whose first message has waited for the maintenance of a peer."""
        self._ranks: dict[str, tuple[bool, bool, float]] = {}
        """Of the open incidents that share an alert, that with the highest rank sends its messages."""
        self._changes: dict[str, tuple[int, UnsentChange | None]] = {}
        """Subject -> the number of the last message, and what has changed since that one."""
        self._sending = trio.CancelScope()

    def finish_by(self, deadline: float) -> None:
        """Limit the time for a message that is under way. A cancellation alone does not end that."""
        self._sending.deadline = deadline

    async def send(
        self, due: DueNotification, deliver: Deliver, latest: Callable[[str], Notification | None]
    ) -> AttemptResult:
        """Call `deliver` if the state in `due` needs a message from this agent now.

        Otherwise the result is `unneeded`, `withheld`, or `later` if the caller must ask again. `latest`
        returns the newest state of a subject, which may change while the peers are asked.
        """
        view, stage = self._decide(due)
        try:
            if stage is not None:
                await self._wait_for_turn(due.notice)
                due = replace(due, notice=latest(due.notice.subject) or due.notice)
                view, stage = self._decide(due)
            if stage is None:
                result = self._without_message(due, view)
            else:
                result = AttemptResult("later", retry_after_s=self.review_s)
                # A request that a reload cancels may have arrived, and the next agent would repeat it.
                with trio.CancelScope(shield=True, deadline=self._sending.deadline) as self._sending:
                    result = await self._send(due, view, stage, deliver)
        finally:
            self.log.marked = ""
        if result.status in ("retry", "gone"):
            return result
        return await self._end_other_alerts(due, deliver) or result

    async def _send(
        self, due: DueNotification, view: _FleetView, stage: Stage, deliver: Deliver
    ) -> AttemptResult:
        subject, acknowledgement = view.notice.subject, view.acknowledgement
        message = replace(self._message(due, view, stage), key=self._key(view, stage))
        self.log.note_key(subject, message.key)
        if stage == "resolved" and view.incident:
            self.log.inherit_keys(subject, view.incident)
        # A trigger would open a new alert if the person on call has closed this one after the repair.
        would_reopen = stage == "updated" and message.notice.is_recovering and self._needs().updates_trigger
        result = AttemptResult("unneeded") if would_reopen else await deliver(message)
        if result.status in SETTLED:
            sent = after_message(view.last, message.notice, stage, view.incident, self._answers.wall())
            if stage == "opened" and not view.is_acknowledged:
                ended = acknowledgement.id if acknowledgement else sent.paged_after
                sent = structs.replace(sent, paged_after=ended, paged_wall=sent.sent_wall)
            is_left_open = bool(message.key) and stage == "resolved" and message.notice.is_unobserved
            sent = structs.replace(sent, key=message.key, is_left_open=is_left_open, reason=view.reason)
            self.log.record(subject, structs.replace(sent, is_refused=result.status == "refused"))
            self._link.sent_at = trio.current_time()
        return result

    def _key(self, view: _FleetView, stage: Stage) -> str:
        if not self._needs().keys:
            return ""
        if stage == "opened":
            return self.log.key_for_page(view.notice, view.same_cause)
        return view.last.key if view.last else alert_key(view.notice.thread)

    async def _end_other_alerts(self, due: DueNotification, deliver: Deliver) -> AttemptResult | None:
        """End the alerts that a further page, or the page of a peer, has replaced.

        Return the result of a failed attempt.
        """
        last = self._last.get(due.notice.subject)
        if last is None and not due.notice.over:
            return None
        keys = self.log.open_keys.get(due.notice.subject, [])
        for key in [key for key in keys if key != (last and last.key) and not self.log.is_key_in_use(key)]:
            if key not in self.log.left_open():
                ended = due.notice.as_replaced()
                result = await deliver(replace(due, notice=ended, stage="resolved", key=key))
                if result.status not in SETTLED:
                    return result
            keys.remove(key)
        return None

    def _note_state(self, due: DueNotification) -> None:
        notice, last = due.notice, self._last.get(due.notice.subject)
        if last and last.is_over and _is_new_fault(due, last):
            del self._last[notice.subject]
        elif last and (ahead_s := last.sent_wall - self._answers.wall()) > LATER_S:
            self._last[notice.subject] = last.shifted(-ahead_s)  # the clock was set back
        if not notice.over:
            self.log.open.add(notice.subject)
            if incident := notice.incident:
                self._ranks[notice.subject] = (
                    incident.is_failing,
                    not incident.has_paused,
                    incident.opened_wall,
                )
            return
        self._ranks.pop(notice.subject, None)
        self.log.open.discard(notice.subject)
        self._changes.pop(notice.subject, None)
        if notice.incident and not self._shards:  # the whole incident may still be open
            self._link.note_ended(notice.incident)

    def _without_message(self, due: DueNotification, view: _FleetView) -> AttemptResult:
        is_open_there = view.last is not None and not view.last.is_over
        if self._router.is_unsent(due.notice.subject) and not is_open_there:
            return AttemptResult("withheld")
        is_pending = is_open_there if due.notice.over else view.last is None
        if due.is_refresh or is_pending:
            return AttemptResult("later", retry_after_s=self.review_s)
        self._held.discard(due.notice.subject)
        return AttemptResult("unneeded")

    # --- whether a message is due ---

    def _decide(self, due: DueNotification) -> tuple[_FleetView, Stage | None]:
        notice = due.notice
        self._note_state(due)
        with isolated(PART):
            view = self._view(notice)
            view.has_changed = not due.is_refresh
            given = self._link.acknowledgement(view.incident or notice, view.records, self._shards)
            # A peer may have seen its end first, and an agent that was down may know only an older one.
            if given and not (view.last and has_paged_since(view.last, given)):
                view.acknowledgement, view.is_acknowledged = given, given.holds_at(self._answers.wall())
            situation = self._situation(view)
            message, view.reason = message_due(situation)
            if view.last and not notice.over:
                self._changes[notice.subject] = view.last.number, situation.change
            return view, STAGES[message]
        # After a bug, each change is sent with the figures of this agent.
        view = _FleetView(notice, self._last.get(notice.subject), incident=notice.incident)
        return view, None if due.is_refresh else due.stage

    def _situation(self, view: _FleetView) -> Situation:
        last = view.last
        claim = claim_of(last.state) if last and last.state else None
        sent = as_sent(last, claim) if last else PreviousMessage()
        # After a start, an incident may be open only because its end has not been measured yet.
        may_renew = view.incident is not None and trio.current_time() > self._started_at + RENEW_S
        address = Address(
            pause_s=self._pause_s,
            repeat_s=self._repeat_s if may_renew or not self._renews else inf,
            takes_acknowledgements=self._needs().acknowledgements,
            reopens=self._needs().updates_trigger,
        )
        wall, routing = self._answers.wall(), self._router.routing(view.notice)
        number, change = self._changes.get(view.notice.subject, (0, None))
        if last is None or last.number != number:  # this agent or a peer has sent it
            change = None
        return Situation(sent, self._subject(view), self._silences(view), address, wall, routing, change)

    def _subject(self, view: _FleetView) -> Subject:
        notice = view.notice
        if incident := view.incident:
            claim, own = claim_of(incident), notice.incident or incident
            pages_only_at_peer = own.is_ticket and not incident.is_ticket
            return Subject(
                phase=claim.phase,
                claim=claim,
                run_wall=self._run_wall,
                alerted_wall=incident.alerted_wall or 0.0,
                seen_wall=max(claim.last_failure_wall, incident.opened_wall),
                is_open_elsewhere=notice.over and self._is_open_elsewhere(view),
                is_secondary=not notice.over and self._is_secondary(view),
                is_graver_at_peer=pages_only_at_peer or incident.escalations > own.escalations,
            )
        phase = Phase.RESOLVED if notice.over else Phase.FAILING
        if (absent := notice.peer) is None:
            return Subject(phase=phase, has_new_silence=view.has_changed and bool(notice.silent_shards))
        answers = any(peer.answers and is_same_agent(peer.known, absent) for peer in self._answers.peers)
        return Subject(
            phase=phase, seen_wall=self._answers.wall() - GRACE_S, is_answering_peer=notice.over or answers
        )

    def _is_open_elsewhere(self, view: _FleetView) -> bool:
        if (last := view.last) is None:
            return False
        return (
            view.is_open_elsewhere
            or any(one.thread == last.thread for name, one in self._last.items() if name in self.log.open)
            or self.log.is_key_in_use(last.key)
            or self._answers.may_be_restarting()
        )

    def _is_secondary(self, view: _FleetView) -> bool:
        own = self._ranks[view.notice.subject]
        higher = (self._last.get(name) for name, rank in self._ranks.items() if rank > own)
        return any(last and view.last and last.thread == view.last.thread for last in higher)

    def _silences(self, view: _FleetView) -> OperatorSilences:
        notice, given = view.notice, view.acknowledgement
        if view.last is None and not self._router.is_unsent(notice.subject):
            # The judge holds a first message for this agent's windows. It gets those of peers seconds later.
            is_covered = notice.incident is not None and self._link.has_peer_maintenance(notice.shards)
            if is_covered:
                self._held.add(notice.subject)
            was_held = notice.subject in self._held
            return OperatorSilences(
                has_maintenance=is_covered or (was_held and notice.is_held), was_held=was_held
            )
        shards = notice.peer.shards if notice.peer else notice.shards
        is_covered = bool(shards or notice.peer) and self._link.has_maintenance(shards)
        return OperatorSilences(
            has_maintenance=is_covered or notice.is_held,
            is_acknowledged=view.is_acknowledged,
            was_acknowledged=given is not None and not view.is_acknowledged,
            has_other_failure=given is not None and given.has_other_failure,
        )

    # --- what the peers have ---

    def _view(self, notice: Notification) -> _FleetView:
        same_cause = self._link.same_cause(notice.incident, self._shards)
        is_excluded = self._router.is_unsent(notice.subject) and self._router.is_of_other_shards(notice)
        if (notice.incident or notice.peer) and not is_excluded:
            self.log.adopt_newest(notice, same_cause)
        view = _FleetView(notice, self._last.get(notice.subject), same_cause=same_cause)
        if notice.incident is None:
            return view
        in_thread = list(self.log.in_thread(view.last.thread)) if view.last else []
        view.is_open_elsewhere = any(other.resolved_wall is None for _, other in in_thread)
        view.records.append(notice.incident)
        apart = self.log.threads_apart_from(notice)
        if notice.over and view.last:  # a record with an alert of its own gets its end there
            apart |= self.log.threads_of(notice, same_cause)
        apart -= {view.last and view.last.thread}
        of_others = [other for thread in apart for _, other in self.log.in_thread(thread)]
        related = [(status, other) for status, other in (*in_thread, *same_cause) if other not in of_others]
        is_failing = notice.incident.is_failing or any(other.is_failing for _, other in related)
        for status, other in related:
            # An end needs the records that have ended, a failure those that have not, and a recovery both.
            has_ended = other.resolved_wall is not None
            is_needed = has_ended if notice.over else not (has_ended and is_failing)
            if is_needed and other not in view.records:
                view.records.append(other)
                view.seen_from.append(status.place)
        # `canary trace` and `canary ack` need what this agent's journal has.
        merged = combined(view.records)
        examples = tuple(dict.fromkeys([*notice.incident.examples[:1], *merged.examples]))
        merged = self._with_working_regions(merged, view)
        view.incident = structs.replace(merged, id=notice.incident.id, examples=examples)
        return view

    def _with_working_regions(self, incident: Incident, view: _FleetView) -> Incident:
        sent = view.last.state if view.last else None
        if incident.has_stopped and sent and sent.path and sent.path.works_from:
            # That the chat works for a peer now shows nothing about the time of the failure.
            return structs.replace(incident, path=sent.path)
        peers = self._answers.current()
        regions = {region for peer in peers if peer.place in view.seen_from for region in peer.regions}
        return with_working_regions(incident, {*view.notice.origin.regions, *regions}, peers)

    # --- the turn ---

    async def _wait_for_turn(self, notice: Notification) -> None:
        """Return with the mark set, when no peer has one for the same failure or after TURN_S."""
        self.log.marked = notice.subject
        with trio.move_on_after(TURN_S), isolated(PART):
            while True:
                await self._answers.refresh()
                rivals = self.log.rivals(notice, self._link.same_cause(notice.incident, self._shards))
                if self.log.marked and not rivals:
                    break
                gives_way = any(rival < self._answers.own_id for rival in rivals)
                self.log.marked = "" if gives_way else notice.subject
                if rivals:
                    await trio.sleep(TURN_ASK_S)
        self.log.marked = notice.subject

    # --- the message ---

    def _message(self, due: DueNotification, view: _FleetView, stage: Stage) -> DueNotification:
        notice, last = view.notice, view.last
        if view.incident is not None and (view.seen_from or view.incident.path):
            with isolated(PART):
                notice = with_incident(notice, view.incident, view.seen_from)
        if last is None and stage == "opened" and notice.incident:
            # A page keeps its time, and so its id, if the incident changes between two attempts.
            notice = replace(notice, at_wall=notice.incident.alerted_wall or notice.at_wall)
        if last is None or last.is_over:
            return replace(due, notice=notice, stage=stage, is_refresh=False)
        with isolated(PART):
            notice = notice.as_later_message(_news(last, view.incident, stage))
        # The same in every attempt, so that a receiver can ignore a repetition.
        at_wall = last.sent_wall + self._repeat_s if stage == "reminder" else notice.at_wall
        thread = last.thread
        notice = replace(
            notice,
            subject=thread.subject,
            origin=replace(
                notice.origin, fleet=thread.fleet, agent=thread.agent, installation=thread.installation
            ),
            seen_from=notice.seen_from or (notice.origin.agent,),
            at_wall=max(at_wall, last.event_wall + STAMP_STEP_S),
            is_ticket=notice.is_ticket and not last.has_paged,
        )
        return replace(due, notice=notice, stage=stage, is_refresh=stage == "reminder")


def _news(last: LastMessage, incident: Incident | None, stage: Stage) -> str:
    if last.state is None or incident is None or incident.has_stopped or stage == "reminder":
        return ""
    return update_text(last.state, incident, has_relapsed=last.recovering_since_wall is not None)


def _is_new_fault(due: DueNotification, end: LastMessage) -> bool:
    # A fault of an agent has the same subject each time.
    notice = due.notice
    if notice.peer is not None:
        return notice.opened_wall > end.event_wall
    return notice.incident is None and not due.is_refresh and notice.at_wall != end.event_wall
