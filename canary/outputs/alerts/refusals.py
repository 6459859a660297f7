"""Decides what follows when a destination refuses a message.

A refusal does not show that the text is at fault: Mattermost answers 400 while its database is down. So each
attempt begins with the full message, and a message about an open failure is never discarded.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace

from canary.outputs.alerts.attempt import SETTLED, AttemptResult
from canary.outputs.alerts.queue import DueNotification

PLAIN_FROM = 3
"""From this refusal on, the full message is followed by a short one in plain text."""

END_ATTEMPTS = 10
"""An end with the result `refused` is discarded after so many attempts, which take some minutes."""


class RefusedMessages:
    """Counts how often one address has refused the messages about each subject."""

    def __init__(self) -> None:
        self._counts: dict[tuple[str, bool], int] = {}
        """By subject, and by whether the message is its end."""

    async def attempt(
        self, due: DueNotification, send: Callable[[DueNotification], Awaitable[AttemptResult]]
    ) -> AttemptResult:
        """Make one attempt with `send`. The result is `refused` only if the message is to be discarded."""
        subject, is_end = due.notice.subject, due.notice.over
        result = await send(due)
        if result.may_be_about_text:
            count = self._counts[subject, is_end] = self._counts.get((subject, is_end), 0) + 1
            if count >= PLAIN_FROM:
                result = await send(replace(due, notice=due.notice.as_plain(), is_plain=True))
            if result.status == "refused" and not (is_end and count >= END_ATTEMPTS):
                result = replace(result, status="retry")
        if result.status in SETTLED:
            self._counts.pop((subject, False), None)
            self._counts.pop((subject, True), None)
        return result
