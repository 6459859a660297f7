"""What PagerDuty makes of events, by "Alert De-Duplication" in the documentation of its Events API v2."""

from collections.abc import Iterable
from typing import Any

Event = dict[str, Any]


class PagerDutyAlerts:
    """The alerts of one routing key after these events."""

    def __init__(self, events: Iterable[Event]) -> None:
        self.opened: list[Event] = []
        """The triggers that have created an alert, and so have notified a person."""
        self.open_keys: set[str] = set()
        for event in events:
            key = event["dedup_key"]
            if event["event_action"] == "resolve":
                self.open_keys.discard(key)
            elif event["event_action"] == "trigger" and key not in self.open_keys:
                self.open_keys.add(key)
                self.opened.append(event)
