"""Opens the connection for a heartbeat before it is due, so that its latency does not include connecting."""

from collections.abc import Callable
from math import inf

import trio

from canary.drivers import EarlyConnection
from canary.events import Canary
from canary.fleet.bugs import BugReporter

AHEAD_S = 1.5
"""If heartbeats are further apart than this, the connection for each is opened this long before it is due.
That is enough for a TLS handshake across the world, and less than the time for which `canary.drivers.network`
keeps an idle connection.
"""


class SendConnector:
    """Opens the connection for the next heartbeat of one canary, `AHEAD_S` before that is due.

    The `Schedule` wakes it like a sender, so it implements `Scheduled`.
    """

    __slots__ = ("_bugs", "_canary", "_driver", "_has_session", "due_at")

    def __init__(
        self,
        canary: Callable[[], Canary],
        driver: EarlyConnection,
        has_session: Callable[[], bool],
        bugs: BugReporter,
    ) -> None:
        self.due_at = inf
        self._canary = canary
        self._driver = driver
        self._has_session = has_session
        self._bugs = bugs

    async def send_due(self, nursery: trio.Nursery) -> None:
        """Begin to connect. This sends nothing: `Scheduled` prescribes the name."""
        if self._has_session():  # otherwise the heartbeat is skipped
            nursery.start_soon(self.connect, self.due_at + AHEAD_S)
        self.due_at = inf

    async def connect(self, needed_at: float) -> None:
        try:
            await self._driver.connect_ahead(self._canary(), needed_at)
        except* Exception as errors:  # noqa: BLE001 - a bug in a driver must not end the agent
            self._bugs.driver_error(errors, f"connecting as canary {self._canary().name}")
