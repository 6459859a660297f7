"""A model of Alertmanager in virtual time: how it merges posted alerts, and when it notifies one receiver of
one group.

The rules are those of `Put` in `provider/mem/mem.go`, `Merge` in `types/types.go`, `flush` in
`dispatch/dispatch.go` and `needsUpdate` in `notify/notify.go` of Alertmanager 0.25.
`tests/e2e/test_alerts.py` compares `post` with the real program.
"""

import json
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

Key = frozenset[tuple[str, str]]


@dataclass(frozen=True)
class StoredAlert:
    starts: float
    ends: float
    updated: float


class AlertmanagerModel:
    """Call `flush` at least once a second. All times are Unix times."""

    def __init__(self, group_wait_s: float, group_interval_s: float) -> None:
        self.notified: list[tuple[str, float]] = []
        """Each notification: `firing` or `resolved`, and its time."""
        self._wait_s, self._interval_s = group_wait_s, group_interval_s
        self._log: tuple[set[Key], set[Key]] = set(), set()
        """The alerts that the last notification reported as firing, and as resolved."""
        self.restart()

    def restart(self) -> None:
        """Forget all alerts, but not what was notified."""
        self._alerts: dict[Key, StoredAlert] = {}
        self._group: dict[Key, StoredAlert] = {}
        self._flush_at: float | None = None
        self._has_flushed = False

    def post(self, body: bytes, now: float) -> None:
        """Take a request to `POST /api/v2/alerts`."""
        for alert in json.loads(body):
            key = frozenset(alert["labels"].items())
            new = StoredAlert(_unix(alert["startsAt"]), _unix(alert["endsAt"]), now)
            old = self._alerts.get(key)
            if old and (old.starts < new.ends < old.ends or old.starts < new.starts < old.ends):
                new = _merged(old, new, now)
            self._alerts[key] = self._group[key] = new
            if self._flush_at is None:
                self._flush_at, self._has_flushed = now + self._wait_s, False
            if not self._has_flushed and new.starts + self._wait_s < now:
                self._flush_at = now

    def stored(self, labels: dict[str, str]) -> StoredAlert:
        """Return the alert with these labels."""
        return self._alerts[frozenset(labels.items())]

    def open_alerts(self, now: float) -> list[dict[str, Any]]:
        """Return the labels in the answer to `GET /api/v2/alerts`."""
        return [dict(key) for key, alert in self._alerts.items() if alert.ends >= now]

    def flush(self, now: float) -> None:
        """Notify the receiver if the group has changed and its interval has passed."""
        if self._flush_at is None or now < self._flush_at:
            return
        self._flush_at, self._has_flushed = now + self._interval_s, True
        if not self._group:
            self._flush_at = None  # Alertmanager removes an empty group
            return
        resolved = {key for key, alert in self._group.items() if alert.ends <= now}
        firing = set(self._group) - resolved
        if self._is_news(firing, resolved):
            self.notified.append(("firing" if firing else "resolved", now))
            self._log = firing, resolved
        for key in resolved:
            del self._group[key]

    def _is_news(self, firing: set[Key], resolved: set[Key]) -> bool:
        was_firing, was_resolved = self._log
        if not firing <= was_firing:
            return True
        return bool(was_firing) if not firing else not resolved <= was_resolved


def _merged(old: StoredAlert, new: StoredAlert, now: float) -> StoredAlert:
    merged = replace(new, starts=min(old.starts, new.starts))
    if (new.ends > now or old.ends <= now) and old.ends > new.ends:
        merged = replace(merged, ends=old.ends)
    return merged


def _unix(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()
