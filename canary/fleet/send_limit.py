"""Pauses a canary that the chat refuses as a sender, and decides whether such a refusal is excused."""

from math import inf

import trio

from canary.drivers import DriverError, SenderRefused
from canary.drivers.codes import code_of, is_rate_limit
from canary.drivers.logins import LongWait

HOLD_MAX_S = 60.0
"""The longest time for which a canary sends nothing because the chat asked it to wait. A chat that refuses a
user for longer has a fault, or a setting that an operator must change.
"""

PROVEN_SENDS = 60
"""A chat that has accepted this many heartbeats of a canary permits its rate, so a lasting rate limit after
that is a failure of the chat. One that comes earlier is a setting: a stock Synapse refuses the thirteenth at
1 Hz.
"""


class SendLimit:
    """The chat's limit on the sends of one canary. Pass each result to one of the `note_` methods."""

    __slots__ = ("_accepted", "held_until", "is_limited")

    def __init__(self) -> None:
        self.held_until = -inf
        """The end of the pause after a refusal. -inf once the chat has, or may have, accepted a heartbeat."""
        self.is_limited = False
        """The canary has met a rate limit. For the rest of the run it sends no extra heartbeats."""
        self._accepted = 0
        """The heartbeats that the chat has accepted. Below `PROVEN_SENDS`, a limit resets the number."""

    def note_accepted(self) -> None:
        self.held_until = -inf
        self._accepted += 1

    def note_unanswered(self) -> None:
        self.held_until = -inf

    def note_refusal(self, failure: DriverError, sent_at: float, is_only_send: bool) -> bool:
        """Pause if the chat has refused this canary as a sender. Return whether the refusal is excused.

        A refusal is excused if canary may have sent more than the chat allows a user. The first row that
        applies decides:

            it is not about the sender, or it is a `LongWait`                       counts
            the canary has waited as the chat asked, and is refused again           counts
            the heartbeat was sent before the end of that pause                     excused
            a further rate limit, although the chat has accepted `PROVEN_SENDS`     counts
            any other refusal                                                       excused

        The second row needs `is_only_send`. If another heartbeat is unanswered too, the chat may have
        accepted that one, and have refused this one for coming too soon after it.
        """
        if not isinstance(failure, SenderRefused) or isinstance(failure, LongWait):
            return False
        was_sent_too_soon = sent_at < self.held_until
        has_waited = self.held_until > -inf and not was_sent_too_soon
        if has_waited and is_only_send:
            return False
        # `again_s` is the wait that the chat asks for, or 0 if it names none.
        is_limit = failure.again_s > 0.0 or is_rate_limit(code_of(failure))
        is_proven = self._accepted >= PROVEN_SENDS
        # A canary's first limit may be the result of extra heartbeats. It sends none after that, so a further
        # limit is one on its regular rate.
        limits_proven_rate = self.is_limited and is_limit and is_proven
        if is_limit:
            self.is_limited = True
            if not is_proven:
                self._accepted = 0
        self.held_until = trio.current_time() + min(failure.again_s, HOLD_MAX_S)
        return was_sent_too_soon or not limits_proven_rate
