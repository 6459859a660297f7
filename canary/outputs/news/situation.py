"""The facts from which `due.py` decides which message one address gets about one failure.

An *address* is where a destination sends to, such as one channel. `alerts/fleet/messages.py` builds a
`Situation` for each decision, from these parts:

    PreviousMessage    the last message to this address
    Subject            the failure as it is now. Its `Claim` is what a message would state about it
    OperatorSilences   maintenance and acknowledgements
    Address            the settings of the address
    Routing            the destination's filters

A claim has one *row* of test results for each activity, such as sending. The *leading* row is the one in the
headline, and its *share* is the affected part of its tests. A *relapse* is a failure after a recovery.

A name that ends in `wall` is a Unix time. It is infinite if the event has not happened.
"""

from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property
from math import inf

from msgspec import Struct

from canary.events import Phase
from canary.judge.incident.title import LASTING_S
from canary.judge.share.leading import TESTS_MIN
from canary.outputs.news.claim import Claim
from canary.outputs.news.differences import News, news_between

PAUSE_S, PAUSE_MAX_S = 45.0, 300.0
"""Usual and longest pause between a message and an update."""

BURST = 4
"""After so many messages in a row the pause doubles with each, so that no failure fills a channel."""

SETTLE_S = 5.0
"""Even a grave change waits so long. The judge may find a moment later that it is worth a page."""

STEADY_S = 20.0
"""How long tests must go on failing after a change that is not for the worse, because the claim changes with
each node during a repair. The judge needs as long to decide that a far larger share is worth a page."""

LOCATING_S = 10.0
"""One failed test shows a relapse, but its place and share need more. Its message waits so long for them."""

LATER_S = 2.0
"""A failure is later than another one only by more than this. The times may be those of two agents."""


class Topic(Enum):
    """What the last message to an address has reported about a failure. Any agent may have sent it."""

    NOTHING = "nothing"
    FAILURE = "the failure"
    RECOVERY = "the recovery"
    END = "the end"


class PreviousMessage(Struct, frozen=True, kw_only=True):
    """The last message."""

    topic: Topic = Topic.NOTHING
    wall: float = -inf
    claim: Claim | None = None
    """The claim of the last message that reported no recovery."""
    stopped_wall: float = inf
    """If it reported a recovery, the time of the last failure before that."""
    in_a_row: int = 0
    """How many messages have followed each other within twice `PAUSE_MAX_S`. A reminder lowers the count."""
    is_acknowledged: bool = False
    """True if the service has got an acknowledgement of the alert."""
    has_relapsed: bool = False
    """True if an earlier message has reported a recovery."""


class UnsentChange(Struct, frozen=True):
    """That the last message is outdated. See `Situation.change`."""

    wall: float
    """When that began, or when the failure last got worse."""
    claim: Claim
    """The claim at that time."""


class Subject(Struct, frozen=True, kw_only=True):
    """The incident or the fault of an agent, as the fleet has it now."""

    phase: Phase
    claim: Claim | None = None
    """None for a fault of an agent."""
    alerted_wall: float = inf
    """When its first message was due."""
    seen_wall: float = -inf
    """The latest time at which it was certainly present. An end that was sent before that was wrong."""
    run_wall: float = -inf
    """For an incident in a scheduled run, when that run began."""
    is_open_elsewhere: bool = False
    """True if another incident of its alert is open, here or at a peer, or if a peer may be restarting."""
    is_secondary: bool = False
    """True if the same alert reports another incident of this agent instead. A failing incident goes before
    a paused one, that before a recovering one, and among equals the newer one goes first."""
    is_graver_at_peer: bool = False
    """True if the records of peers make it a page instead of a ticket, or add an escalation."""
    is_answering_peer: bool = False
    """True if the failure was that a peer did not answer, and it answers again. No first message is sent
    then, because this agent's own network may have been down."""
    has_new_silence: bool = False
    """True if an agent is blind, and heartbeats have stopped on a further shard since the last message."""


class OperatorSilences(Struct, frozen=True, kw_only=True):
    """What operators have done to get fewer messages."""

    has_maintenance: bool = False
    was_held: bool = False
    """True if the first message has waited for maintenance."""
    is_acknowledged: bool = False
    was_acknowledged: bool = False
    """True if an acknowledgement has ended since the last page."""
    has_other_failure: bool = False
    """True if `News.OTHER_FAILURE` has ended the acknowledgement."""


class Address(Struct, frozen=True, kw_only=True):
    """The settings and needs of the address."""

    pause_s: float = PAUSE_S
    """The usual pause between a message and an update. No other wait of an update is longer."""
    repeat_s: float = inf
    """The time without a message after which a reminder is due."""
    takes_acknowledgements: bool = False
    reopens: bool = False
    """True if the service opens a closed alert again when it gets an update, which then pages. While the
    alert is open, an update wakes no person."""


class Regions(Struct, frozen=True, kw_only=True):
    """How many of the regions that make one test on one shard have each result."""

    failing: int
    working: int = 0
    unknown: int = 0
    """Those that are silent or cannot judge."""


@dataclass(frozen=True, kw_only=True)
class Routing:
    """The keys `shards`, `after` and `min_regions` of a destination, and the facts that they test."""

    applies: bool = False
    """True if the destination has such keys, and has got nothing about this failure."""
    is_of_other_shards: bool = False
    after_s: float = 0.0
    lasted_s: float = 0.0
    min_regions: int = 1
    regions: tuple[Regions, ...] = ()
    """For each failing shard and function. Empty for a fault of an agent."""
    awaits_regions: bool = False
    """True for some seconds in which an unknown region may be restarting."""

    @property
    def has_too_few_regions(self) -> bool:
        if not self.regions:
            return False
        return not any(self._are_enough(regions) for regions in self.regions)

    def _are_enough(self, regions: Regions) -> bool:
        """Return True if enough regions see one test fail.

        With `min_regions` 2, one failing and one working region are not enough. One failing and one silent
        region are, once `awaits_regions` is over. If only one region makes the test, it is enough alone.
        """
        needed = min(self.min_regions, regions.failing + regions.working + regions.unknown)
        if self.awaits_regions:
            return regions.failing >= needed
        # An unknown region may see the failure too, so only those in which the chat works withhold a message.
        return regions.failing + regions.unknown >= needed


@dataclass(frozen=True)
class Situation:
    last: PreviousMessage
    subject: Subject
    silences: OperatorSilences
    address: Address
    wall: float
    routing: Routing = field(default_factory=Routing)
    earlier_change: UnsentChange | None = None
    """The `change` of the previous decision, unless a message was sent since."""

    @cached_property
    def news(self) -> dict[News, str]:
        """How the claim differs from that of the last message. See `news_between`."""
        if self.last.claim is None or self.subject.claim is None:
            return {}
        return news_between(self.last.claim, self.subject.claim)

    @cached_property
    def change(self) -> UnsentChange | None:
        """Since when an update has been waiting. None if there is nothing to send.

        The wait begins again whenever the failure gets worse. So a change that shows step by step makes one
        message, which is a page if the judge decides so.
        """
        claim, earlier = self.subject.claim, self.earlier_change
        if claim is None:
            return None
        never_sent = {News.OTHER_FAILURE, News.MAY_PAGE}
        if self.last.has_relapsed:
            never_sent.add(News.CHANGED)
        if self.news.keys() <= never_sent and not self.fails_again:
            return earlier if claim.phase is Phase.PAUSED else None  # a rare failure pauses all the time
        if earlier is None or news_between(earlier.claim, claim).keys() & {News.GRAVE, News.WORSE}:
            return UnsentChange(self.wall, claim)
        return earlier

    @property
    def quiet_s(self) -> float:
        """The time since the last message."""
        return self.wall - self.last.wall

    @property
    def has_settled(self) -> bool:
        """True if the change is `SETTLE_S` old."""
        return self._has_waited(SETTLE_S)

    @property
    def awaits_update(self) -> bool:
        """True for one pause after a change. A reminder would show the change, and the update repeat it."""
        return self.change is not None and not self._has_waited(PAUSE_S)

    def _has_waited(self, wait_s: float) -> bool:
        return self.change is not None and self.wall >= self.change.wall + min(wait_s, self.address.pause_s)

    def still_fails(self, steady_s: float) -> bool:
        """Return True if a test has failed that was made after the pause, and `steady_s` after the change.

        The clock alone never makes such an update due, because the chat may have been repaired meanwhile.
        With the defaults, the pause is 45 s up to the fourth message in a row, then 90, 180 and 300 s.

        Lesser failures often outlast a repair by some seconds. So before such a kind gives a message its
        title, it must fail `LASTING_S` after the graver kinds have ended.
        """
        sent, claim = self.last.claim, self.subject.claim
        if self.change is None or claim is None:
            return False
        doublings = min(max(self.last.in_a_row - BURST, 0), 10)  # the limit only prevents an overflow
        pause_s = min(self.address.pause_s * 2.0**doublings, PAUSE_MAX_S)
        wait_s = STEADY_S if News.MAY_PAGE in self.news else steady_s
        due_wall = max(self.last.wall + pause_s, self.change.wall + min(wait_s, pause_s))
        if sent and sent.incident.kind is not claim.incident.kind:
            due_wall = max(due_wall, claim.graver_until_wall + LASTING_S)
        return self.has_settled and min(claim.last_failure_wall, self.wall) >= due_wall

    @property
    def awaits_failure(self) -> bool:
        """True if a peer's record is worth a further page, and no test has failed since that became known.

        After a partition the record may be minutes old, and the chat repaired. The peer itself pages at once.
        """
        claim = self.subject.claim
        if claim is None or self.change is None:
            return False
        is_due_by_peer = News.PAGES in self.news and self.subject.is_graver_at_peer
        return is_due_by_peer and claim.last_failure_wall < self.change.wall

    @property
    def fails_again(self) -> bool:
        """True if a test has failed after the recovery that the last message has reported."""
        claim = self.subject.claim
        return claim is not None and claim.last_failure_wall > self.last.stopped_wall + LATER_S

    @property
    def awaits_tests(self) -> bool:
        """True while a relapse lacks the place or the share of the last message, for up to `LOCATING_S`."""
        sent, claim = self.last.claim, self.subject.claim
        if sent is None or claim is None:
            return False
        lacks_place = sent.has_place and not claim.has_place
        is_same_row = claim.leading is not None and claim.leading == sent.leading
        lacks_share = is_same_row and claim.counted.tests < TESTS_MIN <= sent.counted.tests
        return (lacks_place or lacks_share) and not self._has_waited(LOCATING_S)
