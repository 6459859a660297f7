"""Decides when an agent that only receives must connect, to find out whether a connection limit is full.

Heartbeats report the refused sends of their agent. But a full limit refuses all sends, so no report arrives.
"""

from collections.abc import Collection

import trio

from canary.fleet.client import Client

ATTEMPT_EVERY_S = 3.0
"""The shortest time between two attempts. More would empty the budget, which a refusal then needs."""


class Silence:
    """For one shard. Report each heartbeat of another agent, and each attempt to connect."""

    def __init__(self, planned: Collection[Client], period_s: float) -> None:
        has_remote_senders = any(client.has_remote_senders for client in planned)
        self._only_receives = has_remote_senders and not any(client.canary.sends for client in planned)
        self._period_s = period_s
        self._heard_at = self._tried_at = trio.current_time()

    def note_heartbeat(self) -> None:
        self._heard_at = trio.current_time()

    def note_attempt(self) -> None:
        self._tried_at = trio.current_time()

    @property
    def needs_attempt(self) -> bool:
        due_at = max(self._heard_at + self._period_s, self._tried_at + max(self._period_s, ATTEMPT_EVERY_S))
        return self._only_receives and trio.current_time() >= due_at
