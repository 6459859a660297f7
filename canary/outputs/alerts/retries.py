"""Counts the failures of one destination, reports them to the operator, and decides how long to wait."""

from collections.abc import Callable
from random import Random

from canary.backoff import backoff_s
from canary.outputs.alerts.attempt import AttemptResult

RETRY_FIRST_S, RETRY_MAX_S = 1.0, 60.0
"""First and longest pause after a failed request.

There is no last attempt. Standard Webhooks recommends attempts over several days, with pauses that grow to a
day; a page must arrive sooner once its destination is back, and one request a minute is no load.
"""

RETRY_ASKED_MAX_S = 600.0
"""Longest pause that a destination can ask for with `Retry-After`. A longer one would hide an incident."""


class Retries:
    """Counts failed attempts to notify one destination, and decides how long to wait before the next one.

    `say` is called with a line of text when the destination starts to fail, fails for another reason, or
    works again. `first_s` is the first pause.
    """

    def __init__(
        self, name: str, random: Random, say: Callable[[str], None], first_s: float = RETRY_FIRST_S
    ) -> None:
        self._name = name
        self._random = random
        self._say = say
        self._first_s = first_s
        self._failures = 0
        self._reasons: set[tuple[str, str]] = set()

    def note(self, result: AttemptResult) -> None:
        """Record the result of one attempt."""
        if result.status == "accepted":
            if self._failures:
                self._say(f"alerts: {self._name} accepts notifications again")
            self._failures = 0
            self._reasons.clear()
            return
        self._failures += 1
        reason = result.status, result.cause or result.why
        if reason not in self._reasons:
            self._reasons.add(reason)
            what = _CONSEQUENCES[result.status]
            self._say(f"alerts: {self._name} did not accept a notification ({result.why}); {what}")

    def pause_s(self, result: AttemptResult) -> float:
        """Return how many seconds to wait after the attempt with this result.

        The pause grows with each failure in a row, and is longer if the destination asks for that.
        """
        pause_s = backoff_s(self._failures, self._first_s, RETRY_MAX_S, self._random)
        return max(pause_s, min(result.retry_after_s, RETRY_ASKED_MAX_S))


_CONSEQUENCES = {
    "retry": "retrying until it is accepted",
    "refused": "the message about an end is discarded; check the configuration",
    "gone": "nothing is sent there until the URL changes or the agent is restarted",
}
"""Status of a failed attempt -> what follows, for the operator."""
