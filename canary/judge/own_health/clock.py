"""Detects that the wall clock of this machine is wrong by seconds.

That would make deliveries between agents look late. The agent judges its own heartbeats by the monotonic
clock, which cannot be set. Only times from other machines are compared with the wall clock. Two kinds of them
show that it is wrong:

    chat servers    each of their HTTP answers has a `Date`
    other agents    a heartbeat that arrives before it was sent proves that the clocks of sender and receiver
                    differ. The receiver reports this in its own heartbeats, so that both agents detect it

If a chat server or another agent has the same time, this machine's clock is right and another one is wrong.
The kernel's estimate of the clock decides if only one other clock is known. This module reads no clock and
does no I/O.
"""

from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.bounded import put_bounded
from canary.events import CanaryName, ClockWrong, Discovered, sender_of

WRONG_S = 0.5
"""Two clocks differ if they are certainly more than this apart. A clock is synchronised if the kernel
estimates a smaller error.

So an error of three seconds is always detected, although a `Date` has no fractions of a second."""

DATE_AGE_S = 2.0
"""A `Date` can be this old when a server sends it: it is rounded down to a second, and some servers renew it
once a second."""

DELIVERY_S = 1.0
"""A heartbeat that seems to take between zero and this time shows that the clocks of both agents agree."""

SERVER_FRESH_S = 300.0
"""The `Date` of a server counts for this long. Each session is renewed every three minutes by default, which
brings a new one."""

AGENT_FRESH_S = 30.0
"""A heartbeat of another agent counts for this long."""

CALM_S = 10.0
"""The clock is right again after this long without a difference."""

CORRECTION_S = 2.0
"""A smaller change of the clock is not worth a new start of the agent."""

AGENTS_MAX = 64
"""Machines of other agents that are compared."""


class _Server(NamedTuple):
    at: float
    asked_s: float
    """This machine's clock minus the `Date`, when the request was sent."""
    answered_s: float
    """The same when the answer arrived."""


class _Agent(NamedTuple):
    at: float
    region: str
    latency_s: float
    """How long its last heartbeat seems to have taken."""
    early_s: float
    """How long before they were sent the heartbeats of this machine arrive there, by its report."""
    is_synchronised: bool
    """A program keeps the clock of that machine right, as far as its kernel knows."""

    @property
    def ahead_s(self) -> float:
        """The certain difference: this machine's clock minus that of the agent. 0 if none is certain.

        If this clock is 3 s ahead, its heartbeats seem to arrive there almost 3 s before they were sent. If
        it is 3 s behind, those of the agent seem to do so here. A long latency proves nothing, because the
        chat may be slow.
        """
        if self.early_s > WRONG_S:
            return self.early_s
        return min(self.latency_s, 0.0)

    @property
    def agrees(self) -> bool:
        return self.early_s <= WRONG_S and -WRONG_S <= self.latency_s <= DELIVERY_S


class _Difference(NamedTuple):
    ahead_s: float
    text: str


RIGHT = _Difference(0.0, "")
"""The result of a comparison that shows this machine's clock to be right."""


class ClockCheck:
    """Pass each `Date` of a chat server to `compare`, and each heartbeat of another agent to `observe`.

    Call `advance` once a second. `machine` is the id of this machine, and `regions` has the region of each
    remote sender. `carried` is the alarm of the run before, which lasts until a clock agrees.
    """

    def __init__(
        self,
        alarm_after_s: float,
        machine: str = "",
        regions: Mapping[CanaryName, str] = {},
        carried: ClockWrong | None = None,
    ) -> None:
        self._carried = carried
        self._alarm_after_s = alarm_after_s
        self._machine = machine
        self._regions = regions
        self._servers: dict[str, _Server] = {}
        self._agents: dict[str, _Agent] = {}
        """By the id of the machine."""
        self._since_at = inf
        """Since when the clock is wrong. Infinite while it is right."""
        self._last_at = 0.0
        """When the clock was last found to be wrong. `_latest` is that difference."""
        self._latest = RIGHT
        self._has_alarm = False

    def compare(self, server: str, at: float, asked_s: float, answered_s: float) -> None:
        """Record the `Date` of an HTTP answer that the chat server `server` sent at about the time `at`.

        `asked_s` and `answered_s` are the time of this machine minus that `Date`, in seconds: when the
        request was sent, and when the answer arrived. Changes of the clock since the start of the program are
        left out.
        """
        if server not in self._servers:
            self._servers = self._fresh_servers(at)  # each deploy may bring new names
        self._servers[server] = _Server(at, asked_s, answered_s)

    def observe(self, found: Discovered) -> None:
        """Compare the clock with that of the agent which sent this heartbeat."""
        report, region = found.report, self._regions.get(sender_of(found.heartbeat))
        if report is None or region is None or report.machine in ("", self._machine):
            return
        # The arrival by this clock, minus the send by the sender's. The send was `lag_s` after the due time,
        # and `step_s` corrects for clocks that were set since the agents started.
        latency_s = found.at - found.due_at - found.step_s - report.lag_s
        # `report.early` is the result of the method `early` in the other agent.
        early_s = dict(report.early).get(self._machine, 0.0)
        is_synchronised = report.error_s is not None and report.error_s < WRONG_S
        agent = _Agent(found.at, region, latency_s, early_s, is_synchronised)
        put_bounded(self._agents, report.machine, agent, AGENTS_MAX)

    def early(self, now: float) -> tuple[tuple[str, float], ...]:
        """Return the machines whose heartbeats arrive here before they were sent, and how much earlier."""
        machines = []
        for machine, agent in self._agents.items():
            is_fresh = now < agent.at + AGENT_FRESH_S
            if is_fresh and agent.latency_s < -WRONG_S:
                machines.append((machine, -agent.latency_s))
        return tuple(machines)

    def advance(self, now: float, step_s: float = 0.0, error_s: float | None = None) -> list[ClockWrong]:
        """Return an event if the clock has been wrong for `alarm_after_s` seconds, or if it is right again.

        `step_s` is the number of seconds by which the clock was set since the program started. `error_s` is
        the largest error of the clock by the kernel's estimate; None: unknown.
        """
        if (carried := self._carried) is not None:
            self._carried, self._has_alarm = None, True
            self._since_at, self._last_at = carried.since_at, now
            self._latest = _Difference(carried.ahead_s, carried.reason)
            return [replace(carried, at=now)]
        is_synchronised = error_s is not None and error_s < WRONG_S
        difference = self._difference(now, step_s, is_synchronised)
        if difference is not None and difference != RIGHT:
            return self._note_wrong(difference, now)
        if now < self._last_at + CALM_S:
            return []
        if not self._has_alarm:
            self._since_at = inf
            return []
        if difference is None:
            # A single late heartbeat hides the difference until the next one arrives. So only a clock that
            # agrees ends an alarm.
            return []
        end = ClockWrong(now, self._since_at, self._latest.text, over=True)
        self._since_at = inf
        self._has_alarm = False
        return [end]

    def _note_wrong(self, difference: _Difference, now: float) -> list[ClockWrong]:
        self._since_at = min(self._since_at, now)
        self._last_at = now
        self._latest = difference
        if self._has_alarm or now < self._since_at + self._alarm_after_s:
            return []
        self._has_alarm = True
        return [ClockWrong(now, self._since_at, difference.text, over=False, ahead_s=difference.ahead_s)]

    def is_corrected(self, now: float, step_s: float) -> bool:
        """Return True if the clock was set by `step_s` since the start, and no server shows it as wrong."""
        if abs(step_s) <= CORRECTION_S:
            return False
        servers = self._fresh_servers(now)
        return not servers or _from_servers(servers, step_s) == RIGHT

    def _fresh_servers(self, now: float) -> dict[str, _Server]:
        return {name: server for name, server in self._servers.items() if now < server.at + SERVER_FRESH_S}

    def _difference(self, now: float, step_s: float, is_synchronised: bool) -> _Difference | None:
        """Return how wrong this machine's clock is, or None if nothing is known now.

        A kernel can call a clock synchronised that follows a wrong time server. So `is_synchronised` decides
        only against a single other clock.
        """
        servers = self._fresh_servers(now)
        agents = [agent for agent in self._agents.values() if now < agent.at + AGENT_FRESH_S]
        if any(agent.agrees for agent in agents):
            return RIGHT
        if len(servers) == 1 and is_synchronised:
            return RIGHT
        if servers:
            return _from_servers(servers, step_s)
        differing = [agent for agent in agents if agent.ahead_s]
        if not differing:
            # The kernel decides if no other clock can be compared, as after a change of the configuration.
            return RIGHT if is_synchronised and not (self._regions or self._servers) else None
        if is_synchronised and not any(agent.is_synchronised for agent in differing):
            return RIGHT  # the other machines are the likelier ones to be wrong
        return _from_agent(max(differing, key=lambda agent: abs(agent.ahead_s)))


def _from_servers(servers: Mapping[str, _Server], step_s: float) -> _Difference:
    """Return `RIGHT`, unless all servers show this clock to be ahead, or all show it to be behind.

    A server writes its `Date` between request and answer, and the `Date` may be `DATE_AGE_S` old. So this
    clock is ahead of it by at least `asked_s - DATE_AGE_S`, and by at most `answered_s`.

    For example, `asked_s` is 4.6 and `answered_s` is 4.8. The clock is certainly 2.6 s ahead, so it is wrong.
    For the text, the `Date` is taken to be at most 1 s old. That gives 3.6 to 4.8 s, whose middle is 4.2 s.
    """
    least_s = min(server.asked_s for server in servers.values()) + step_s - DATE_AGE_S
    most_s = max(server.answered_s for server in servers.values()) + step_s
    if least_s <= WRONG_S and most_s >= -WRONG_S:
        return RIGHT
    # Most servers send the present second, so their answers together limit the difference to less than a
    # second.
    lower_s = max(server.asked_s for server in servers.values()) + step_s - DATE_AGE_S / 2
    upper_s = min(server.answered_s for server in servers.values()) + step_s
    ahead_s = (lower_s + upper_s) / 2
    if len(servers) > 1:
        others = f"the clocks of {len(servers)} chat servers"
    else:
        (name,) = servers
        others = f"that of {name}"
    return _Difference(ahead_s, f"the clock of this machine is about {_apart(ahead_s, 0)} {others}")


def _from_agent(agent: _Agent) -> _Difference:
    text = f"the clock of this machine is {_apart(agent.ahead_s, 1)} that of the agent in {agent.region}"
    return _Difference(agent.ahead_s, f"{text}; one of the two is wrong")


def _apart(ahead_s: float, digits: int) -> str:
    return f"{abs(ahead_s):.{digits}f} s {'ahead of' if ahead_s > 0 else 'behind'}"
