"""Decides whether a failure follows an account: the cross-check.

Heartbeats cannot show that, because each canary has one account and one node at a time. So the account is
tried through other nodes, and other accounts through the same ones. Each try is a *visit*: a short session at
the address of a canary, its *host*. `VisitSchedule` chooses the visits, and `VisitResults` passes their
results to `SuspectAccounts`.

For example, user-7 fails at n1. A *control*, an account that has worked before, then visits n1 and works.
user-7 fails at n2, the control works at n2, and so on. After enough such failures in a row, user-7 has
*failed*. If it works once, or if the controls keep failing too, it is no longer a suspect.
"""

from collections import deque
from dataclasses import dataclass, field

from canary.events import CanaryName, Visited

FAILURES_FIRST = 4
"""The failed visits in a row after which an account has failed. A control must work between each two. If a
healthy shard fails one visit in a hundred, four in a row happen by chance once in 10^8 visits. With 100
visiting accounts, that is once in seven years."""

FAILURES_FURTHER = 2
"""Replaces `FAILURES_FIRST` if another account of the shard has failed with the same error."""

FAILURES_BALANCED = 7
"""Replaces `FAILURES_FIRST` behind a load balancer, where a control may reach another node than the suspect.

Suppose that half of the nodes fail. Chance then gives a suspect three more failures, with three working
controls, in one of 64 cases. It gives six more in one of 4096."""

FAILURES_PER_CONTROL = 2
"""Behind a load balancer, a failed control is a sign of failing nodes. Each adds so many needed failures."""

FLUKE_S, FLUKES_MAX = 600.0, 4
"""A *fluke* is a failed visit at a healthy node, by an account that then works. It shows that visits fail by
chance. So each fluke of the last `FLUKE_S` requires `FAILURES_FIRST` more failures. At most `FLUKES_MAX`
flukes count."""

UNCLEAR_MAX = 3
"""A suspect is dropped after so many failures at nodes whose canaries fail too."""

CONTROLS_MAX = 3
"""If so many controls in a row do not work, the fault is not limited to some users."""


@dataclass(slots=True)
class Suspect:
    """An account that has failed lately."""

    user: CanaryName
    since_at: float
    sends: bool
    """True if its visits must send a heartbeat, because it can receive and has failed only to send."""
    hosts: list[CanaryName]
    """The canaries at whose addresses it has failed, in order."""
    failures: list[Visited] = field(default_factory=list)
    needs_control: bool = False
    """True if the next visit of its cross-check is a control."""
    unclear: int = 0
    """Its failed visits at nodes whose canaries fail too."""
    failed_controls: int = 0
    """The controls of its cross-check that have not worked, in a row or not."""


class SuspectAccounts:
    """The suspects of one shard. The oldest one is checked first."""

    def __init__(self, is_balanced: bool) -> None:
        self.is_balanced = is_balanced
        self._suspects: dict[CanaryName, Suspect] = {}
        self._failed_controls_in_row = 0
        """Counted across all suspects."""
        self._flukes_at = deque[float](maxlen=FLUKES_MAX)

    def __contains__(self, user: CanaryName) -> bool:
        return user in self._suspects

    @property
    def first(self) -> Suspect | None:
        return next(iter(self._suspects.values()), None)

    def add(self, user: CanaryName, host: CanaryName, since_at: float, sends: bool) -> Suspect:
        """Suspect an account that has failed at the address of `host`, unless it is suspected already."""
        return self._suspects.setdefault(user, Suspect(user, since_at, sends, [host]))

    def drop(self, user: CanaryName) -> Suspect | None:
        return self._suspects.pop(user, None)

    def note_fluke(self, at: float) -> None:
        self._flukes_at.append(at)

    def note_unclear(self, user: CanaryName) -> None:
        """Count a failed visit that proves nothing, because the canary at that address has failed too."""
        suspect = self._suspects.get(user)
        if suspect is None:
            return
        suspect.unclear += 1
        if suspect.unclear == UNCLEAR_MAX:
            self.drop(user)

    def note_failure(self, visit: Visited, is_further: bool) -> Suspect | None:
        """Count a failed visit. Return the suspect, which is then removed, if it has failed often enough.

        `is_further` is True if another account of the shard has failed in this way.
        """
        suspect = self.add(visit.user, visit.canary, visit.began_at, sends=False)
        suspect.sends = visit.can_receive is not False  # None means that receiving was not tested
        suspect.hosts.append(visit.canary)
        suspect.failures.append(visit)
        suspect.needs_control = True
        if len(suspect.failures) < self._failures_needed(suspect, is_further, visit.at):
            return None
        return self.drop(visit.user)

    def _failures_needed(self, suspect: Suspect, is_further: bool, now: float) -> int:
        if is_further:
            needed = FAILURES_FURTHER
        elif self.is_balanced:
            needed = FAILURES_BALANCED
        else:
            needed = FAILURES_FIRST
        recent_flukes = [at for at in self._flukes_at if at > now - FLUKE_S]
        needed += len(recent_flukes) * FAILURES_FIRST
        if self.is_balanced:
            needed += suspect.failed_controls * FAILURES_PER_CONTROL
        return needed

    def note_control(self, works: bool) -> None:
        """Count the control of the first suspect. `CONTROLS_MAX` failures in a row drop all suspects."""
        suspect = self.first
        if works:
            self._failed_controls_in_row = 0
            if suspect is not None:
                suspect.needs_control = False
            return
        self._failed_controls_in_row += 1
        if self._failed_controls_in_row == CONTROLS_MAX:
            self._failed_controls_in_row = 0
            self._suspects.clear()
        elif suspect is not None:
            suspect.needs_control = True
            suspect.failed_controls += 1
