"""Decides whether a refused call means that a login has expired.

Chats refuse an expired login in many forms, and a failing chat uses the same ones. So the form proves little.
The login is renewed once, and if the same kind of call fails with the new login too, the chat is at fault.

Behind a load balancer, the new login may succeed only because it reaches another node. So the old one is
tried once more before that. If it works, it has not expired, and the refusal counts.
"""

from dataclasses import dataclass
from math import inf

import trio

from canary.drivers.logins.limits import short_pause_s

FRESH_S = 10.0
"""A login of this age has not expired. It is also the shortest time between two renewals that do not help."""
EARLY_EVERY_S = 300.0
"""A login may end early, for example at a restart of the chat.

More often than this, such a refusal is the chat's failure.
"""


@dataclass(slots=True)
class _Doubt:
    """A kind of call that has not succeeded since it was refused."""

    refused_number: int
    """The login that was refused first."""
    renewed_at: float
    renewals: int = 1


class Renewal:
    """The successive logins of one user.

    The driver logs in whenever `number` has changed, and reports each answer of the chat. `call` names a kind
    of call, such as `send`. Each kind is judged alone, because a chat may accept a login for one and fail at
    another.
    """

    def __init__(self) -> None:
        self.number = 0
        """The number of the login that calls must use."""
        self.is_optional = False
        """True if the last renewal follows one that did not help.

        If it is held back, calls use the old login, and failures count.
        """
        self._began_at = trio.current_time()
        self._life_s = 0.0
        """The highest age at which the chat has accepted a login."""
        self._ended_early_at = -inf
        self._blamed_at = -inf
        self._blamed: set[str] = set()
        """The kinds of calls whose last refusal counted against the chat, without a renewal."""
        self._doubts: dict[str, _Doubt] = {}
        self._accepted_numbers: dict[str, int] = {}
        """The login that the chat has last accepted for each kind of call."""
        self._reusable: set[str] = set()
        """The kinds of calls for which the chat has accepted a login twice. Others may use a login up."""

    def before(self, call: str) -> None:
        """Ask for a new login if a rare call was refused last time.

        That applies if the login that replaced that one may have expired too.
        """
        doubt = self._doubts.get(call)
        if doubt is not None and doubt.renewals == 1 and trio.current_time() > self._began_at + FRESH_S:
            self._renew_again(doubt)

    def refresh(self) -> None:
        """Ask for a new login, unless the present one is too young to have expired."""
        if trio.current_time() > self._began_at + FRESH_S:
            self._renew(is_optional=True)

    def accepted(self, call: str) -> None:
        self._life_s = max(self._life_s, trio.current_time() - self._began_at)
        self._doubts.pop(call, None)
        self._blamed.discard(call)
        if self._accepted_numbers.get(call) == self.number:
            self._reusable.add(call)
        self._accepted_numbers[call] = self.number

    def may_be_valid(self, call: str, number: int) -> bool:
        """Return True if `number` is the present login, and nothing shows that `call` needs another."""
        return number == self.number and call in self._reusable and call not in self._doubts

    def refused(self, call: str, number: int, *, hides_failure: bool = False) -> bool:
        """Record that the chat refused a call with the login `number`.

        Return True if expiry may explain that. Set `hides_failure` if the call cannot be repeated, and the
        answer does not name the login as the cause. A chat that fails now and then must not be excused each
        time, so such a refusal needs a login that is about as old as those that have worked, or must be the
        second in a row.
        """
        now = trio.current_time()
        if (doubt := self._doubts.get(call)) is not None:
            if number <= doubt.refused_number:
                return True  # this call began before the renewal
            if now >= doubt.renewed_at + max(FRESH_S, short_pause_s(doubt.renewals + 2)):
                self._renew_again(doubt)
            return False
        if number == self.number:
            if hides_failure and call not in self._blamed and not self._may_end_now():
                self._blamed.add(call)
                self._blamed_at = now
                return False
            self._renew(is_optional=False)
        self._doubts[call] = _Doubt(number, now)
        return True

    def _may_end_now(self) -> bool:
        """Return whether the login has worked for half of the longest life.

        If not, use up the one early end of `EARLY_EVERY_S`.
        """
        now = trio.current_time()
        if now - max(self._began_at, self._blamed_at) >= self._life_s / 2:
            return True
        if now < self._ended_early_at + EARLY_EVERY_S:
            return False
        self._ended_early_at = now
        return True

    def _renew_again(self, doubt: _Doubt) -> None:
        doubt.renewals += 1
        doubt.renewed_at = trio.current_time()
        self._renew(is_optional=True)

    def _renew(self, is_optional: bool) -> None:
        self.number += 1
        self.is_optional = is_optional
        self._began_at = trio.current_time()
