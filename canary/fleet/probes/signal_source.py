"""Decides whether the connection that must carry a *signal*, an event of the chat, has worked all the time.

Only then does a missing signal count against the chat. `ProbeUser` is the `SignalSource` for the signals on
its session, and `ListenerSource` for those that the chat sends to the agent's HTTP server.
"""

from dataclasses import dataclass
from typing import Protocol

from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.listener import Listener


class SignalSource(Protocol):
    """The connection over which a signal must arrive."""

    def sign_of_life(self, since: float) -> float:
        """Return when data last arrived. Raises NotJudged unless the connection has worked since `since`."""
        ...


@dataclass(frozen=True, slots=True)
class ListenerSource:
    """The agent's listener, which is alive while its own test requests get through."""

    listener: Listener

    def sign_of_life(self, since: float) -> float:
        self.require_working(since)
        return self.listener.alive_at

    def require_working(self, since: float) -> None:
        if self.listener.problem:
            raise NotJudged(self.listener.problem)
        if self.listener.interrupted_at >= since:
            raise NotJudged("a bug in canary interrupted the agent's listener")
