"""Reports the state of `canary run` to systemd, with the messages of sd_notify(3).

    READY=1       the agent judges deliveries; the condition is that of /readyz
    WATCHDOG=1    the event loop runs and heartbeats are on schedule; the condition is that of /healthz.
                  systemd restarts an agent that does not send this for `WatchdogSec`
    RELOADING=1   the configuration is being read again. READY=1 follows when an agent judges with the new
                  configuration, or with the previous one if the new one has errors
    STOPPING=1    no further heartbeats are sent
    STATUS=...    the reason for the present state, which `systemctl status` shows

systemd gives the address of its socket in the variable NOTIFY_SOCKET. Without it nothing is sent.
"""

import os
import socket
import time
from collections.abc import Callable, Mapping
from math import inf

import trio

from canary.events import EventHandlers
from canary.outputs.metrics.endpoint import AgentHealth
from canary.outputs.text import printable

CHECK_S = 1.0
"""Pause between two checks of the agent's health."""

START_EXTENDED_S = 30.0
"""A starting agent asks systemd to wait this much longer for READY=1. With a long `period`, its first
heartbeat may be due only after `TimeoutStartSec`.
"""

SEND_MAX_S = 1.0
"""A message that systemd does not read within this time is dropped, because the agent must not wait for
systemd.
"""


class SystemdNotifier:
    """Reports to systemd whether the agent of this process is ready, still works, reloads or stops."""

    def __init__(self, address: str, watchdog_s: float, say: Callable[[str], None]) -> None:
        """Prepare to report to the socket `address`: a path, or `@` and an abstract name.

        If it is empty, nothing is sent. `watchdog_s` is the unit's `WatchdogSec`, or infinity without one.
        `say` gets a line if the socket does not accept messages.
        """
        self.address = address
        # sd_watchdog_enabled(3) recommends half of the interval. A quarter leaves time for a busy machine.
        self._watchdog_pause_s = watchdog_s / 4
        self._say = say
        self._health: AgentHealth | None = None
        self._is_ready_due = False
        """READY=1 is to be sent as soon as the agent judges."""
        self._status = ""
        self._watchdog_at = -inf
        """When WATCHDOG=1 was last sent."""
        self._has_failed = False

    @classmethod
    def from_environ(cls, environ: Mapping[str, str], say: Callable[[str], None]) -> SystemdNotifier:
        """Create a notifier for the socket and the watchdog interval that systemd names in `environ`."""
        usec = environ.get("WATCHDOG_USEC", "")
        # systemd names the process that it supervises, because child processes inherit the variables.
        is_watched = usec.isdecimal() and environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        return cls(environ.get("NOTIFY_SOCKET", ""), int(usec) / 1e6 if is_watched else inf, say)

    def follow(self, period_s: float, is_sending: bool = True) -> EventHandlers:
        """Begin to report the state of an agent, and return the handlers for its events.

        READY=1 is sent with the first heartbeat. If it sends no heartbeat for much longer than `period_s`,
        WATCHDOG=1 stops and systemd restarts it. `is_sending` is False for an agent that only receives the
        heartbeats of other agents.
        """
        health = self._health = AgentHealth(trio.current_time(), period_s, is_sending)
        self._is_ready_due = True
        return EventHandlers(dict.fromkeys(health.events, health.observe))

    async def keep_reporting(self) -> None:
        """Report the state of the agents to systemd until cancelled.

        READY=1 is sent once for each agent, and WATCHDOG=1 regularly while it works.
        """
        while self.address:
            if lines := self._due(trio.current_time()):
                await self._send(*lines)
            await trio.sleep(min(CHECK_S, self._watchdog_pause_s))

    async def report_reload(self) -> None:
        """Report that the configuration is being read again.

        Then call `follow` for the new agent, or `keep_agent` after errors.
        """
        self._is_ready_due = False
        await self._send("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")

    def keep_agent(self) -> None:
        """End a reload with the present agent, because the new configuration has errors.

        `keep_reporting` sends READY=1 as soon as the agent can judge, which one that has just started cannot
        yet.
        """
        self._is_ready_due = True

    async def report_stop(self) -> None:
        """Report that the agent sends no further heartbeats and will end."""
        await self._send("STOPPING=1")

    def _due(self, now: float) -> list[str]:
        if self._health is None:
            return []
        lines = []
        is_healthy, _ = self._health.healthy(now)
        _, why = self._health.ready(now)
        # A blind agent has started too. Its alarm outlasts a restart, for which `systemctl` would wait.
        if self._is_ready_due and is_healthy and self._health.has_begun:
            self._is_ready_due = False
            lines.append("READY=1")
        elif self._is_ready_due and is_healthy:
            lines.append(f"EXTEND_TIMEOUT_USEC={START_EXTENDED_S * 1e6:.0f}")
        if is_healthy and now >= self._watchdog_at + self._watchdog_pause_s:
            self._watchdog_at = now
            lines.append("WATCHDOG=1")
        if why != self._status:
            self._status = why
            lines.append(f"STATUS={' '.join(printable(why).split())}")
        return lines

    async def _send(self, *lines: str) -> None:
        if not self.address:
            return
        # An abstract name begins with a zero byte, which an environment variable cannot contain.
        address = "\0" + self.address[1:] if self.address[0] == "@" else self.address
        try:
            with (
                trio.move_on_after(SEND_MAX_S),
                trio.socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender,
            ):
                await sender.connect(address)  # only a connected socket waits while systemd's queue is full
                await sender.send("\n".join(lines).encode())
        except OSError as error:
            if not self._has_failed:
                self._has_failed = True
                self._say(
                    f"canary: cannot report to systemd at {self.address} (NOTIFY_SOCKET): "
                    f"{error.strerror or error}"
                )
