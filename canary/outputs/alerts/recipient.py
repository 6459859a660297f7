"""Sends the notifications in the queue of one address, and repeats the attempts that fail."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

import trio

from canary.backoff import backoff_s
from canary.config import Secret
from canary.events import Phase
from canary.judge.incident.course.phases import phase_of
from canary.judge.incident.limit_to_shards import continues
from canary.outputs.alerts.attempt import SETTLED, AttemptResult
from canary.outputs.alerts.fleet.link import FleetLink
from canary.outputs.alerts.fleet.messages import REVIEW_S, SharedMessages
from canary.outputs.alerts.notifications import Notification
from canary.outputs.alerts.queue import DueNotification, NotificationQueue
from canary.outputs.alerts.receiver import Receiver
from canary.outputs.alerts.refusals import RefusedMessages
from canary.outputs.alerts.retries import RETRY_MAX_S, Retries
from canary.outputs.alerts.routing.router import Router
from canary.outputs.alerts.standing import StandingKeys, with_first_run_note
from canary.outputs.briefing import briefing
from canary.outputs.briefing.wordings import sentences
from canary.outputs.news.due import FRESH_S, Message, message_due
from canary.outputs.news.situation import (
    Address,
    OperatorSilences,
    PreviousMessage,
    Situation,
    Subject,
)
from canary.outputs.status.other_regions import with_working_regions
from canary.outputs.text import time_text
from canary.supervision import RESTART_MAX_S, isolated


class Recipient:
    """One address, with its queue. `name` is for the operator, and `cursor_name` for the journal.

    `saved` is the position of that cursor, and `sent` are the notifications that an earlier run has left open
    there.
    """

    def __init__(
        self,
        receiver: Receiver,
        address: Secret,
        link: FleetLink,
        name: str,
        cursor_name: str,
        saved: int,
        sent: Sequence[Notification],
    ) -> None:
        self.receiver, self.address, self.link = receiver, address, link
        self.cursor_name, self.saved = cursor_name, saved
        around, refresh = receiver.around, receiver.refresh()
        self.retries = Retries(name, around.random, around.say, around.times.retry_first_s)
        router = self._router = Router(receiver, link.answers, cursor_name)
        sent = [own for whole in sent if (own := router.limited(whole)).over == whole.over]
        withheld = [notice for notice in sent if router.is_unsent(notice.subject)]
        sent = [notice for notice in sent if not router.is_unsent(notice.subject)]
        self.messages = (
            SharedMessages(link, receiver, address, cursor_name, router) if receiver.is_paced else None
        )
        if self.messages is None:
            self.queue = NotificationQueue(
                saved, sent, refresh.every_s, refresh.resolved_for_s, closed_for_s=refresh.closed_for_s
            )
        else:
            self.queue = NotificationQueue(saved, sent, self.messages.review_s, update_s=0.0)
            for notice in sent:
                self.messages.log.resume(notice)
        for notice in withheld:
            self.queue.add_unwritten(notice)
        self.has_all = False
        """True when the agent ends, and nothing more is added to the queue."""
        self.given_up = 0
        """Discarded ends that the journal has not yet counted."""
        self._refusals = RefusedMessages()
        self._bugs_in_a_row = self._urgent_count = 0
        self._news = trio.Event()
        """Set when the queue has changed, then replaced by a new event."""

    def add(self, notice: Notification, position: int | None = None) -> None:
        """Queue a notification. `position` is that of its event in the journal, if it has one."""
        whole, notice = notice, self._router.limited(notice)
        if notice.is_held and self.messages is None and self.queue.has_sent(notice.subject):
            return
        if notice.over and notice.resolved_wall != whole.resolved_wall and not self._is_open(notice.subject):
            return  # its own shards have had their end, and only others have changed since
        self._continue_alert(notice)
        self._urgent_count += notice.is_urgent_after(self.queue.latest(notice.subject))
        if position is None:
            self.queue.add_unwritten(notice)
        else:
            self.queue.add(position, notice)
        if self.queue.is_first(notice):
            with isolated(self.receiver.part):
                self._router.follow(notice)
        self.wake()

    def _is_open(self, subject: str) -> bool:
        latest, last = self.queue.latest(subject), self.messages and self.messages.log.last.get(subject)
        return not latest.over if latest else bool(last and not last.is_over)

    def _continue_alert(self, notice: Notification) -> None:
        """Give a new incident the alert of an earlier one, if it has taken over all that this was about."""
        if not (self.receiver.destination.shards and notice.incident):
            return
        before = self.queue.latest(notice.subject)
        if notice.over or (before and not before.over):
            return
        for earlier in filter(None, map(self.queue.latest, self.queue.subjects)):
            if not (earlier.incident and continues(notice.incident, earlier.incident)):
                continue
            if self.messages:
                self.messages.log.share_alert(earlier.subject, notice.subject)
            else:
                self.receiver.continue_alert(self.address, earlier, notice)

    def wake(self) -> None:
        self._news.set()
        self._news = trio.Event()

    async def keep_sending(self, stopping: trio.Event, save_soon: Callable[[], None]) -> None:
        """Send the notifications. After `stopping` is set, return when all are sent or an attempt fails."""
        while True:
            is_last_time = stopping.is_set()
            news = self._news
            due = self.queue.next_due(trio.current_time())
            if due is None:
                if self.has_all:
                    return
                with trio.move_on_at(self.queue.next_at()):
                    await news.wait()
                continue
            url, urgent = self.address.reveal(), self._urgent_count
            result = await self._attempt(due)
            if result.status == "later":
                self.queue.delay(due, trio.current_time() + result.retry_after_s)
                continue
            if result.status == "withheld":
                self._withhold(due, save_soon)
                continue
            self._record(due, result)
            save_soon()  # also after a failure, because the message may have got a key
            if result.status in SETTLED:
                continue
            if is_last_time:
                return
            if result.status == "retry":
                await self._pause(result, urgent)
            elif not await self._is_renewed(url, stopping):
                return

    async def end_earlier_alerts(self, standing: StandingKeys) -> None:
        """At the end of a scheduled run, resolve what runs with other journals may have left open."""
        if self.messages is None or not self.receiver.needs(self.address).standing_keys:
            return
        cleared = self.receiver.around.memory.cleared_keys.setdefault(self.cursor_name, set())
        answers = self.link.answers
        with isolated(self.receiver.part):
            end = DueNotification(standing.end_notification(answers.wall()), "resolved", None, 0)
            keys = standing.passed(trio.current_time(), answers.known(), self.receiver.destination)
            if cleared.issuperset(keys):
                cleared.clear()
            for key in sorted(keys, key=lambda key: key in cleared):
                if self.messages.log.is_key_in_use(key) or key in self.messages.log.left_open():
                    continue
                self.retries.note(result := await self._deliver(replace(end, key=key)))
                if result.status not in SETTLED:
                    return  # the next run tries again
                cleared.add(key)

    async def _pause(self, failure: AttemptResult, urgent_before: int) -> None:
        # A new page ends the pause, unless the destination has asked for it.
        with trio.move_on_after(self.retries.pause_s(failure)):
            while not self.has_all and (failure.retry_after_s or self._urgent_count == urgent_before):
                await self._news.wait()

    def _withhold(self, due: DueNotification, save_soon: Callable[[], None]) -> None:
        cursor = self.queue.cursor
        self.queue.withhold(due, trio.current_time() + REVIEW_S)
        self._router.forget_old(self.queue)
        if self.queue.cursor > cursor:
            save_soon()

    def _record(self, due: DueNotification, result: AttemptResult) -> None:
        if result.status in SETTLED:
            self.queue.settle(due, trio.current_time())
            self._router.note_sent(due.notice.subject)
        else:
            self.queue.postpone(due)
        if result.status == "refused":
            self.given_up += 1
        if result.status != "unneeded":
            self.retries.note(result)

    async def _attempt(self, due: DueNotification) -> AttemptResult:
        # A bug delays only this notification, because the destination may accept the others.
        with isolated(self.receiver.part):
            result = await self._send(due)
            self._bugs_in_a_row = 0
            return result
        self._bugs_in_a_row += 1
        around = self.receiver.around
        pause_s = backoff_s(self._bugs_in_a_row, around.times.retry_first_s, RESTART_MAX_S, around.random)
        return AttemptResult("later", retry_after_s=pause_s)

    async def _send(self, due: DueNotification) -> AttemptResult:
        if self.messages is not None:
            return await self.messages.send(due, self._deliver, self.queue.latest)
        # This service gets every state and paces its messages itself. Only the first one may have to wait.
        if self._router.is_unsent(due.notice.subject):
            if self._is_first_due(due.notice):
                await self.link.answers.refresh()
            if not self._is_first_due(due.notice):
                return AttemptResult("withheld")
        elif due.stage == "opened" and due.notice.incident:
            await self.link.answers.refresh()
            if not self._is_first_due(due.notice):
                return AttemptResult("later", retry_after_s=REVIEW_S)
        return await self._deliver(replace(due, notice=self._with_working_regions(due.notice)))

    def _with_working_regions(self, notice: Notification) -> Notification:
        # Only the texts change, because the other fields identify the alert.
        if notice.incident and not notice.over:
            with isolated(self.receiver.part):
                known = with_working_regions(
                    notice.incident, notice.origin.regions, self.link.answers.current()
                )
                if known is not notice.incident:
                    return notice.showing(briefing(known), remarks=notice.remarks)
        return notice

    def _is_first_due(self, notice: Notification) -> bool:
        with isolated(self.receiver.part):
            routing = self._router.routing(notice)
            subject, is_covered = Subject(phase=Phase.RESOLVED if notice.over else Phase.FAILING), False
            if incident := notice.incident:
                subject = Subject(phase=phase_of(incident), alerted_wall=incident.alerted_wall or 0.0)
                # The judge applies this agent's own windows, but not to a message that was withheld since.
                covers = self.link.has_maintenance if routing.applies else self.link.has_peer_maintenance
                is_covered = covers(incident.shards)
            silences, wall = OperatorSilences(has_maintenance=is_covered), self.link.answers.wall()
            situation = Situation(PreviousMessage(), subject, silences, Address(), wall, routing)
            return message_due(situation).message is not Message.NOTHING
        return True  # a bug must not lose an alert

    async def _deliver(self, due: DueNotification) -> AttemptResult:
        if due.stage == "opened" and not due.is_refresh:
            due = replace(due, notice=_with_time_of_results(due.notice, self.link.answers.wall()))
        standing = self.receiver.around.standing
        repeats_pages = self.receiver.is_paced and not self.receiver.needs(self.address).standing_keys
        if due.stage == "opened" and repeats_pages and standing and standing.is_first_run:
            due = replace(due, notice=with_first_run_note(due.notice))
        if not self.receiver.around.has_collector():
            due = due.without_links()
        return await self._refusals.attempt(due, partial(self.receiver.send, self.address))

    async def _is_renewed(self, gone: str, stopping: trio.Event) -> bool:
        # Waits until the file of the URL contains another one than `gone`. Returns False when `stopping` is
        # set first.
        while self.address.reveal() == gone:
            with trio.move_on_after(RETRY_MAX_S):
                await stopping.wait()
                return False
        return True


def _with_time_of_results(page: Notification, wall: float) -> Notification:
    """Return a delayed page with the time of its results, if they are old. Its headline is in the present.

    The page does not wait for a further failure, because the agent may be unable to test.
    """
    incident = page.incident
    if page.brief is None or incident is None or incident.has_stopped or incident.last_failure_wall is None:
        return page
    age_s = wall - incident.last_failure_wall
    if min(age_s, wall - (incident.alerted_wall or 0.0)) <= FRESH_S:
        return page
    dated = f"These results are from {time_text(incident.last_failure_wall, age_s)}."
    return page.showing(page.brief, sentences(dated, page.news), page.remarks)
