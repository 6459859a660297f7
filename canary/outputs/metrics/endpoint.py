"""The health of an agent, as `/healthz` and `/readyz` report it to the supervisor that restarts the agent.

    /healthz  200 while the agent sends heartbeats on schedule; 503 when it has stopped: restart it
    /readyz   200 while its results are reliable; 503 also before the first heartbeat, and while the agent is
              blind

Both give the reason in JSON and require no password, because a supervisor has none. Neither fails because a
shard is down: a restart or removal of the agent would then stop the monitoring when it is needed most. The
agent's own event loop serves them, so a response proves that the loop runs.
"""

from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from canary.events import Blind, Event, Sent, Skipped, Trial
from canary.http.server import HttpResponse
from canary.judge.batches import Successes
from canary.outputs.web.http_server import Page

STUCK_AFTER_PERIODS = 10
"""The agent is stuck when it has neither sent nor skipped a heartbeat for this many periods and for
STUCK_AFTER_S.
"""

STUCK_AFTER_S = 30.0
"""Seconds. The minimum for short periods, see STUCK_AFTER_PERIODS."""


@dataclass(slots=True)
class AgentHealth:
    """Decides whether the agent still works, and whether its results are reliable.

    Pass every event of the agent to `observe`. All times are on the agent's monotonic clock.
    """

    started_at: float
    period_s: float
    is_sending: bool = True
    """False if the agent has no senders, because it only receives what other agents send."""
    _beat_at: float | None = None
    _blind: str = ""

    @property
    def events(self) -> tuple[type[Event | Successes], ...]:
        """The types of the events that `observe` needs."""
        # The sessions of all canaries are checked in every period, also while they cannot connect.
        return (Sent, Skipped, Blind) if self.is_sending else (Trial, Successes, Blind)

    def observe(self, event: Event | Successes) -> None:
        if isinstance(event, Blind):
            self._blind = "" if event.over else event.reason
        elif isinstance(event, Sent | Skipped) or not self.is_sending:
            self._beat_at = event.at

    @property
    def has_begun(self) -> bool:
        """Whether the first heartbeat has been due."""
        return self._beat_at is not None

    def healthy(self, now: float) -> tuple[bool, str]:
        """Return whether the agent still sends heartbeats on schedule, with the reason as text."""
        last_at = self.started_at if self._beat_at is None else self._beat_at
        if now - last_at > max(STUCK_AFTER_S, STUCK_AFTER_PERIODS * self.period_s):
            return False, f"no heartbeat was sent or skipped for {now - last_at:.0f} s"
        return True, "heartbeats are on schedule" if self._beat_at is not None else "starting"

    def ready(self, now: float) -> tuple[bool, str]:
        """Return whether the agent's results are reliable now, with the reason as text."""
        is_healthy, why = self.healthy(now)
        if self._beat_at is None:
            return False, "no heartbeat is due yet: test clients are connecting"
        if self._blind:
            return False, f"blind: {self._blind}"
        return is_healthy, why


def health_page(ask: Callable[[], tuple[bool, str]]) -> Page:
    """Return an HTTP handler for a health check: status 200 or 503, with the reason in JSON.

    `ask` is called for each request. It returns two values: whether the agent is healthy, and the reason.
    """

    def page(_: str) -> HttpResponse:
        ok, why = ask()
        body = msgspec.json.encode({"ok": ok, "why": why})
        return HttpResponse(200 if ok else 503, "application/json", body + b"\n")

    return page
