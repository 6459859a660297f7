"""Keeps the overlaps of old and new sessions from using up a connection limit.

`Headroom` frees connections by closing added canaries. The planned ones alone may still leave only a few, so
that calls fail while replaced sessions are read.

So the replaced sessions are closed as soon as a limit seems to refuse or evict another session. If that keeps
happening, each is closed as it is replaced, and `Headroom` tests its added canaries. The heartbeats under way
to a closed session are void.
"""

from collections.abc import Sequence
from math import inf

import trio

from canary.events import Attached, Fact
from canary.fleet.client import Client
from canary.fleet.placement.headroom import Headroom
from canary.fleet.placement.limit_signs import FAILURES, Failure, Sign
from canary.judge.renewals import SEARCH_S

KNOWN_S = 3600.0
"""After `FAILURES` signs in a row, no overlap is permitted for this long."""


class Overlaps:
    """For the balanced canaries of one region on one shard. Pass their facts to `observe`."""

    def __init__(self, clients: Sequence[Client], headroom: Headroom | None) -> None:
        self._clients, self._headroom = clients, headroom
        self._sign_at = self._known_until = self._tested_at = -inf
        self._signs_in_a_row = 0
        """The signs that have ended an overlap, since a session was refused without one."""

    @property
    def count(self) -> int:
        """The second sessions. That of a withdrawn canary counts too, while it is still read."""
        return sum(one.has_two_sessions or one.is_closing for one in self._clients)

    @property
    def suspects_limit(self) -> bool:
        """After a sign, this lasts as long as the early renewals that a refusal causes."""
        return trio.current_time() < self._sign_at + SEARCH_S or self._knows_limit

    @property
    def _knows_limit(self) -> bool:
        lacks_spare = self._headroom is not None and self._headroom.lacks_spare
        return lacks_spare or trio.current_time() < self._known_until

    def must_end(self, began_at: float) -> bool:
        """Return True if the session that was replaced at this time must give back its connection."""
        return began_at <= self._sign_at or self._knows_limit

    def observe(self, client: Client, fact: Fact, failure: Failure | None) -> None:
        if failure is None:
            # If this overlap fills a limit, the sends of other agents fail. They would page before it ends.
            if type(fact) is Attached and client.has_remote_senders and client.is_closing:
                self._test_room()
        elif failure.sign is Sign.NOT_SENT:
            self._test_room()
        elif failure.is_eviction or failure.may_be_by_proxy:
            self._note_sign(failure)

    def _lasting_since(self) -> list[float]:
        """Return when each overlap began that need not end yet."""
        began_at = (one.opened_at for one in self._clients if one.attached and one.is_closing)
        return [at for at in began_at if not self.must_end(at)]

    def _test_room(self) -> None:
        """Open one more session, once in each overlap. If that has filled a limit, a sign follows."""
        is_untested = any(at > self._tested_at for at in self._lasting_since())
        if not is_untested or any(one.is_connecting for one in self._clients):
            return
        for client in self._clients:
            if client.connect_beside():
                self._tested_at = trio.current_time()
                return

    def _note_sign(self, failure: Failure) -> None:
        if self._lasting_since():
            self._signs_in_a_row += 1
            if self._signs_in_a_row >= FAILURES:
                self._known_until = failure.at + KNOWN_S
                if self._headroom is not None:
                    self._headroom.note_full_overlaps(failure.reason)
        elif failure.may_be_by_proxy and not any(one.is_closing for one in self._clients):
            self._signs_in_a_row = 0  # a fault of the chat refuses sessions at any time
        self._sign_at = failure.at
