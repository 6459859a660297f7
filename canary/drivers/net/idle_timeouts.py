"""Learns after what time each server closes idle HTTP connections."""

from math import inf

import trio

Origin = tuple[str, str, int]
"""Scheme, host and port."""

SERVER_IDLE_MIN_S = 0.9
"""No server has a shorter idle timeout.

An earlier end of a connection has another cause, such as a restart.
"""
SERVER_IDLE_SHARE = 0.7
"""The part of a server's idle timeout during which a connection is used again. The rest is a margin."""
SERVER_IDLE_KEPT_S = 3600.0
"""How long an idle timeout is remembered if it is not seen again.

A restart may have been mistaken for one.
"""
SERVER_IDLE_STEP_S = 1.0
"""A server may close an idle connection this much after its timeout. gunicorn checks once a second."""
OUTLASTED_KEPT_S = 60.0
"""How long an idle connection that stayed open shows that the timeout is no shorter."""


class IdleTimeouts:
    """The idle timeout of each server. A request that is written at that moment gets no answer."""

    def __init__(self) -> None:
        self._shortest: dict[Origin, tuple[float, float]] = {}
        """The timeout of each server, and the monotonic time at which it is forgotten."""
        self._outlasted: dict[Origin, tuple[float, float]] = {}
        """The same for the longest time after which an idle connection was still open."""

    def note_open(self, origin: Origin, idle_s: float) -> None:
        """Record that a connection is still open after it was idle for so long."""
        if idle_s > SERVER_IDLE_MIN_S + SERVER_IDLE_STEP_S and idle_s >= self._outlasted_s(origin):
            self._outlasted[origin] = idle_s, trio.current_time() + OUTLASTED_KEPT_S

    def is_too_short(self, origin: Origin, idle_s: float) -> bool:
        """Return True if a connection was idle for clearly longer, so that no timeout explains an end."""
        return idle_s + SERVER_IDLE_STEP_S < self._outlasted_s(origin)

    def _outlasted_s(self, origin: Origin) -> float:
        idle_s, forgotten_at = self._outlasted.get(origin, (0.0, inf))
        return idle_s if trio.current_time() < forgotten_at else 0.0

    def note(self, origin: Origin, idle_s: float) -> None:
        """Record that a server has closed a connection that was idle for so long."""
        known_s = self._timeout_s(origin)
        if SERVER_IDLE_MIN_S <= idle_s < known_s + SERVER_IDLE_STEP_S:  # a slightly longer time confirms it
            self._shortest[origin] = min(idle_s, known_s), trio.current_time() + SERVER_IDLE_KEPT_S

    def safe_s(self, origin: Origin) -> float:
        """Return how long a connection may have been idle when it is used again.

        Infinite if nothing is known.
        """
        return self._timeout_s(origin) * SERVER_IDLE_SHARE if self._shortest else inf

    def _timeout_s(self, origin: Origin) -> float:
        timeout_s, forgotten_at = self._shortest.get(origin, (inf, inf))
        return timeout_s if trio.current_time() < forgotten_at else inf
