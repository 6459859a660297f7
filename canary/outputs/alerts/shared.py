"""Decides when an agent may post the end of an alert that other agents can keep open in Alertmanager.

Agents that see one failure post the same alert. Alertmanager believes the latest post, so an end that one
agent posts ends the alert for all, and the next post of another agent begins it again. Alertmanager notifies
of both changes. So an agent that has other agents beside it posts no end. It only stops repeating the alert,
which expires some minutes after the last agent has stopped. This also holds if an agent dies, restarts, or
cannot reach Alertmanager for a while.

One case needs the end: an Alertmanager that was restarted has lost its alerts, but remembers of which it has
notified. It would never report their end. So the agent asks for the open alerts, and posts the end if the
alert is not among them.
"""

import math
from collections.abc import Collection, Mapping

import msgspec

MISSING_S = 75.0
"""How long an alert must be missing in Alertmanager before its end is posted.

It is longer than the interval at which agents repeat open alerts, so an agent that still sees the failure has
posted it again.
"""

REMEMBERED_S = 4 * MISSING_S
"""How long an answer of Alertmanager is remembered."""

Labels = Mapping[str, str]

ENDING = "ended"
"""The annotation of an alert that is still open although the agent that posted it last has ended its
incident: `resolved`, or `closed` without proof.
"""


class _AlertReceiver(msgspec.Struct):
    name: str


class _AlertStatus(msgspec.Struct):
    state: str = ""


class ListedAlert(msgspec.Struct):
    """An open alert, as Alertmanager lists it."""

    labels: dict[str, str]
    annotations: dict[str, str] = {}
    receivers: list[_AlertReceiver] = []
    status: _AlertStatus = msgspec.field(default_factory=_AlertStatus)

    @property
    def ending(self) -> str:
        return self.annotations.get(ENDING, "")


def read_open_alerts(answer: bytes) -> list[ListedAlert] | None:
    """Return the alerts in an answer to `GET /api/v2/alerts`, or None for other answers."""
    try:
        return msgspec.json.decode(answer, type=list[ListedAlert])
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return None


def as_stored(labels: Labels) -> dict[str, str]:
    """Return the labels without those that are empty, which Alertmanager removes."""
    return {name: value for name, value in labels.items() if value}


class SharedAlerts:
    """Remembers which alerts were open in one Alertmanager server during the last minutes.

    Call `note` with each answer of the server, then `may_end`.
    """

    def __init__(self, missing_s: float = MISSING_S) -> None:
        self._missing_s = missing_s
        self._answers: list[tuple[float, Collection[Labels] | None]] = []

    def note(self, found: Collection[Labels] | None, now: float) -> None:
        """Record the labels of all open alerts, or None if the server did not name them.

        `now` is on trio's clock.
        """
        recent = [answer for answer in self._answers if answer[0] > now - REMEMBERED_S]
        self._answers = [*recent, (now, found)]

    def may_end(self, labels: Labels) -> bool:
        """Return True if the server has had no alert with these labels for `missing_s`.

        Its end may then be posted.
        """
        present = as_stored(labels)
        missing_since = math.inf
        for at, found in reversed(self._answers):
            if found is None or present in found:
                break
            missing_since = at
        return self._answers[-1][0] >= missing_since + self._missing_s
