"""Asks the peers for their status, and keeps their latest answers with its times on this agent's clock."""

import re
import ssl
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from math import inf

import trio
from msgspec.structs import replace

from canary.outputs.status.agent_status import AgentStatus
from canary.outputs.status.client import AgentAnswer, ask_agents
from canary.outputs.status.clocks import shifted_status
from canary.outputs.status.coordination import PeerStatus
from canary.supervision import isolated

PART = "peers"
"""For the supervisor. After a bug, a peer counts as one that does not answer."""

QUICK_S, QUICK_SILENT_S = 2.0, 1.0
"""How long a message waits for the answer of a peer, and for that of one which has not answered the last
request.
"""

GATHER_S = 0.01
"""The destinations that need answers within this time share one request to each peer."""

GRACE_S = 30.0
"""How long the last answer of a silent peer counts. The peer may be restarting, and still see the failure."""

CLOCK_TOLERANCE_S = 1.0
"""A smaller difference between two clocks, beyond the duration of the request, is not corrected."""

Ask = Callable[[list[str], ssl.SSLContext | None], Awaitable[list[AgentAnswer]]]


@dataclass(slots=True)
class Peer:
    """One address of `[agent] peers`. Fields that end in `at` are on trio's clock."""

    url: str
    """It may contain a password."""
    known: PeerStatus
    answered_at: float
    """When it last answered, or else when this agent started."""
    status: AgentStatus | None = None
    """Its latest answer."""
    silent_since_at: float | None = None
    asked_at: float = -inf
    """When the latest request began that has ended."""
    behind_s: float = 0.0
    """By how much its clock is behind that of this agent."""

    @property
    def answers(self) -> bool:
        return self.status is not None and self.silent_since_at is None


class PeerAnswers:
    """The other agents of a fleet. `urls` may include this agent, which is recognised by `own_id`.

    `wall_offset_s` is the agent's Unix time minus trio's time. Without it, the clock of the machine is used.
    """

    def __init__(
        self,
        fleet: str = "",
        urls: Sequence[str] = (),
        ask: Ask = ask_agents,
        tls: ssl.SSLContext | None = None,
        wall_offset_s: float | None = None,
    ) -> None:
        self.fleet, self.urls = fleet, urls
        self.own_id = ""
        self._ask, self._tls = ask, tls
        self._wall_offset_s = wall_offset_s
        self._all = [
            Peer(url, PeerStatus(re.sub(r"//[^/]*@", "//", url)), trio.current_time()) for url in urls
        ]
        self._next_round: trio.Event | None = None
        """Set when the requests have ended that `refresh` is about to begin."""

    def wall(self) -> float:
        """Return the Unix time by the clock of this agent."""
        return time.time() if self._wall_offset_s is None else trio.current_time() + self._wall_offset_s

    @property
    def peers(self) -> list[Peer]:
        """All addresses but those of this agent."""
        return [peer for peer in self._all if not self._is_own(peer)]

    def current(self) -> list[AgentStatus]:
        """Return the status of each peer that has answered the last request."""
        return _each_once(peer for peer in self.peers if peer.answers)

    def recent(self, for_s: float = GRACE_S) -> list[AgentStatus]:
        """Return the status of each peer that has answered within this time."""
        oldest_at = trio.current_time() - for_s
        return _each_once(peer for peer in self.peers if peer.answered_at > oldest_at)

    def may_be_restarting(self) -> bool:
        """Return True if a peer does not answer, but has been silent for less than GRACE_S."""
        oldest_at = trio.current_time() - GRACE_S
        return any(not peer.answers and peer.answered_at > oldest_at for peer in self.peers)

    def known(self) -> tuple[PeerStatus, ...]:
        """Return what is known of each address, also of those of this agent, for `resume`."""
        return tuple(peer.known for peer in self._all)

    def resume(self, known: Iterable[PeerStatus], stored_wall: float) -> None:
        """Continue with the `known` peers of an earlier run.

        The time since `stored_wall` does not count as silence.
        """
        by_url = {one.url: one for one in known}
        for peer in self._all:
            peer.known = by_url.get(peer.known.url, peer.known)
            if peer.known.silent_since_wall is not None:
                silent_s = max(0.0, stored_wall - peer.known.silent_since_wall)
                peer.silent_since_at = trio.current_time() - silent_s

    async def refresh(self) -> None:
        """Get answers to requests that begin after this call. It takes QUICK_S at most."""
        if not self.peers:
            return
        if self._next_round is not None:
            await self._next_round.wait()
            return
        ended = self._next_round = trio.Event()
        try:
            await trio.sleep(GATHER_S)
            self._next_round = None
            await self.ask_all()
        finally:
            if self._next_round is ended:
                self._next_round = None
            ended.set()

    async def ask_all(self, within_s: float | None = None) -> None:
        """Ask each peer once. Without `within_s`, it has the time that a message can wait."""
        async with trio.open_nursery() as nursery:
            for peer in self._all:
                if not (self._is_own(peer) and peer.answers):
                    quick_s = QUICK_S if peer.answers else QUICK_SILENT_S
                    nursery.start_soon(self._ask_one, peer, within_s or quick_s)

    def _is_own(self, peer: Peer) -> bool:
        return bool(self.own_id) and peer.known.id == self.own_id

    async def _ask_one(self, peer: Peer, within_s: float) -> None:
        asked_at = trio.current_time()
        answer = AgentAnswer(peer.url, problem=f"no answer within {within_s:.0f} s")
        with trio.move_on_after(within_s), isolated(PART):
            (answer,) = await self._ask([peer.url], self._tls)
        if asked_at < peer.asked_at:
            return  # a later request has ended first
        peer.asked_at = asked_at
        if answer.status is None:
            self._note_silence(peer, answer.problem)
        elif answer.status.fleet != self.fleet:
            self._note_silence(peer, f"this is an agent of the fleet {answer.status.fleet}")
        else:
            self._note_answer(peer, answer.status)

    def _note_silence(self, peer: Peer, problem: str) -> None:
        if peer.silent_since_at is None:
            peer.silent_since_at = trio.current_time()
            peer.known = replace(peer.known, silent_since_wall=self.wall())
        peer.known = replace(peer.known, problem=problem)

    def _note_answer(self, peer: Peer, status: AgentStatus) -> None:
        now = trio.current_time()
        behind_s = self.wall() - status.wall
        if abs(behind_s - peer.behind_s) > CLOCK_TOLERANCE_S + now - peer.asked_at:
            peer.behind_s = behind_s
        peer.status = shifted_status(status, peer.behind_s)
        peer.answered_at, peer.silent_since_at = now, None
        shards = tuple(shard.name for shard in status.shards)
        peer.known = PeerStatus(peer.known.url, status.id, status.place, shards)
        # Behind NAT this agent may not reach its own address, but the peer has its id from there.
        own_urls = {one.url for one in status.peers if one.id == self.own_id}
        for other in self._all:
            if not other.known.id and other.known.url in own_urls:
                other.known = replace(other.known, id=self.own_id)


def _each_once(peers: Iterable[Peer]) -> list[AgentStatus]:
    # One agent may have several addresses.
    return list({peer.known.id or peer.url: peer.status for peer in peers if peer.status}.values())
