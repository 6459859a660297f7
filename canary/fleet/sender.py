"""Sends the heartbeats of one canary on a fixed schedule.

A heartbeat is never sent twice: a retry would hide the fault that it is there to find.

Each period has several *slots*: one for the regular heartbeat, and the others for extra ones while a failure
is suspected. `schedule.Schedule` calls `Sender.send_due` for a slot, and a heartbeat then takes these steps:

    send_due           moves on to the next slot, builds the heartbeat, and may skip it
    _begin_send        reports `Sent`, and starts a task, so that a slow answer delays no other heartbeat
    _send_and_report   runs in that task: calls the driver, and reports the answer

The canary in whose schedule a heartbeat is due is its *planned sender*. It always supplies the id, the due
time and the `SendHistory`. But one of three accounts may send the heartbeat:

    who                  through the `Sender` of   needs the session of   a refusal pauses
    the planned sender   the planned sender        the planned sender     the planned sender
    a carrier            the carrier               both                   the carrier
    a guest              the planned sender        the guest              no canary

A *carrier* is a canary that the `Rota` chooses, while the reserve serves further nodes and shares the planned
heartbeats. A *guest* is a spare user on a visit, which sends one heartbeat.

`answers` has the facts in which a send can end, and `send_limit` the reaction to a refusal.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple, Protocol

import trio
from msgspec import structs

from canary.drivers import (
    Accepted,
    Driver,
    DriverError,
    EarlyConnection,
    OwnFault,
    SenderRefused,
)
from canary.drivers.net.tracing import Tracing
from canary.events import (
    AGENT_LATE,
    NO_SESSION,
    UNKNOWN,
    Canary,
    ErrorCode,
    Excuse,
    Fact,
    Heartbeat,
    HeartbeatId,
    Refused,
    Sent,
    SentAs,
    Skipped,
    Unanswered,
)
from canary.fleet.answers import Answer, acked, is_refusal, not_acked
from canary.fleet.bugs import BugReporter
from canary.fleet.in_flight import InFlight
from canary.fleet.remote import SendHistory
from canary.fleet.schedule import Schedule, Timetable
from canary.fleet.send_connector import AHEAD_S, SendConnector
from canary.fleet.send_limit import SendLimit
from canary.plan import shape_of
from canary.supervision import isolated, keep_running
from canary.wire import heartbeat_id

ReportFact = Callable[[Fact], Awaitable[None]]
"""Passes a fact to the judge. It waits while the judge's queue is full."""


ReportOwnFault = Callable[[OwnFault], Awaitable[bool]]
"""Decides whether this machine really caused the fault. If so, reports it as `Stalled` and returns True."""

PART = "senders"
"""The name under which the supervisor counts the bugs in this module."""

BEYOND_IDLE_S = 5.0
"""Longer than a driver keeps an idle connection."""


class Throttle(Protocol):
    """Limits the extra heartbeats of all senders of a shard."""

    def permits_extra(self, now: float) -> bool:
        """Return whether one may be sent now, and if so, count it."""

    def note_failure(self, code: ErrorCode | None, now: float) -> None:
        """Record that the chat has refused a heartbeat, or has not answered."""


class Rota(Protocol):
    """Shares the heartbeats of some senders with further canaries; see `canary.fleet.reserve`."""

    def next_sender(self) -> Sender | None:
        """Return the carrier of the next heartbeat, or None if each canary sends its own."""


@dataclass(slots=True)
class GuestSend:
    """One heartbeat that a visiting account sends in a canary's place."""

    user: Canary
    node: str
    """The node of the account's own session."""
    build: str
    heartbeat: HeartbeatId | None = None
    sent_at: float = inf
    result: Accepted | DriverError | None = None
    """None until the answer, and after a bug."""
    begun: trio.Event = field(default_factory=trio.Event)
    """Set when the send has begun. `heartbeat` and `sent_at` are valid from then on."""
    answered: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class _Send:
    """One heartbeat, from its sending to the chat's answer."""

    heartbeat: Heartbeat
    message: Heartbeat
    """The heartbeat with its report for other agents."""
    sent_at: float
    guest: GuestSend | None
    planned_history: SendHistory | None
    """The history of the planned sender."""


class _Skip(NamedTuple):
    """Why a heartbeat is not sent."""

    reason: str
    excuse: Excuse | None


_NO_SESSION = _Skip(NO_SESSION, Excuse.NO_SESSION)  # the last `Detached` has the cause
_PAUSED = _Skip("the chat limits how often a user may send", None)
_AGENT_LATE = _Skip(AGENT_LATE, Excuse.AGENT_LATE)


class Sender:
    """Sends the heartbeats of one canary on a fixed schedule, and reports the chat's answers.

    Facts go to `tell`, and possible faults of this machine to `admit`. `has_session` returns whether the
    canary has a session now. With a `history`, the heartbeats carry a report for other agents.

    The function `keep_sending` calls `start`, lets the schedule call `send_due` for each heartbeat, and
    calls `finish`. Meanwhile, other parts of the fleet steer the sender:

        extra.traffic     sets `throttle` and `is_suspect`, for extra heartbeats
        people            sets `held_for`, to keep heartbeats from a room with people
        reserve           sets `rota`, for carriers
        users.visits      calls `lent_to`, for a guest
        placement.sends   reads `accepting_node`, and calls `reconnect` to move the sends to another node
    """

    __slots__ = (
        "_admit",
        "_all_answered",
        "_bugs",
        "_canary",
        "_carrier",
        "_connector",
        "_driver",
        "_guest",
        "_has_session",
        "_history",
        "_in_flight",
        "_is_suspect",
        "_limit",
        "_phase_s",
        "_schedule",
        "_seq",
        "_slot",
        "_tell",
        "_timetable",
        "_unanswered",
        "accepted_in_a_row",
        "accepting_node",
        "due_at",
        "held_for",
        "rota",
        "throttle",
        "user",
    )

    def __init__(
        self,
        canary: Canary,
        driver: Driver,
        tell: ReportFact,
        admit: ReportOwnFault,
        in_flight: InFlight,
        has_session: Callable[[], bool],
        bugs: BugReporter,
        history: SendHistory | None = None,
    ) -> None:
        self._canary = canary
        self.user = canary
        """`_canary` with the name of the account that it uses now: its own, or a spare one if that fails."""
        self._driver = driver
        self._tell = tell
        self._admit = admit
        self._in_flight = in_flight
        self._has_session = has_session
        self._bugs = bugs
        self._history = history
        self._limit = SendLimit()
        self.held_for = ""
        """Why no heartbeat may be sent. Empty if they may."""

        # When the next heartbeat is due. `start` sets the first values.
        self.due_at = inf
        """inf before `start`, and after the last heartbeat."""
        self._schedule: Schedule
        self._timetable: Timetable
        self._phase_s = 0.0
        self._slot = 0
        """The next slot of the timetable. Unused slots for extra heartbeats are counted too."""
        self._seq = 0
        """The sequence number of the next heartbeat."""
        self._is_suspect = False
        self.throttle: Throttle | None = None

        # Who sends the next heartbeat in place of this canary.
        self.rota: Rota | None = None
        self._carrier: Sender | None = None
        """Chosen one heartbeat ahead, so that `_connector` can open its connection in time."""
        self._guest: GuestSend | None = None

        # The connection of the sends.
        self._connector: SendConnector | None = None
        if isinstance(driver, EarlyConnection):
            self._connector = SendConnector(lambda: (self._carrier or self).user, driver, has_session, bugs)
        self.accepting_node = UNKNOWN
        """The node that accepted the last heartbeat."""
        self.accepted_in_a_row = 0
        """The heartbeats that this node has accepted in a row. `reconnect` resets the number."""

        # The sends that wait for an answer.
        self._unanswered: dict[HeartbeatId, float] = {}
        """The send time of each heartbeat whose send has not returned."""
        self._all_answered: trio.Event | None = None
        """`finish` creates it, and the last answer sets it."""

    @property
    def is_suspect(self) -> bool:
        """Whether to send the extra heartbeats too, as far as `throttle` permits. Set it at any time."""
        return self._is_suspect

    @is_suspect.setter
    def is_suspect(self, is_suspect: bool) -> None:
        if is_suspect and not self._is_suspect and self.due_at < inf:
            # `_slot` is a regular slot, up to a period away. Go back to the first slot that is still ahead.
            slot = self._slot
            now = trio.current_time()
            while slot > 0 and self._timetable.due_at(slot - 1) + self._phase_s > now:
                slot -= 1
            self._move_to_slot(slot)
            self._schedule.add(self)
        self._is_suspect = is_suspect

    @contextmanager
    def lent_to(self, user: Canary, node: str, build: str) -> Iterator[GuestSend]:
        """Let `user` send the next heartbeat, if that is sent during the `with` block."""
        self._guest = GuestSend(user, node, build)
        try:
            yield self._guest
        finally:
            self._guest = None

    def reconnect(self, nursery: trio.Nursery) -> None:
        """Replace the HTTP connection of the sends, if the driver keeps one."""
        if self._connector is not None:
            self.accepted_in_a_row = 0
            # The present connection would not last until that time, so the driver opens a new one.
            nursery.start_soon(self._connector.connect, trio.current_time() + BEYOND_IDLE_S)

    def awaits_answer(self, sent_until: float) -> bool:
        """Return True if a heartbeat that was sent at `sent_until` or earlier has no answer yet."""
        return any(sent_at <= sent_until for sent_at in self._unanswered.values())

    async def keep_sending(self, timetable: Timetable, phase_s: float, stop: trio.Event) -> None:
        """Send heartbeats until `timetable` ends or `stop` is set, then wait for the chat's last answer.

        Each is sent `phase_s` later than the timetable says, so that the canaries do not all send at once.
        """
        await keep_sending([(self, timetable, phase_s)], stop)

    def start(self, schedule: Schedule, timetable: Timetable, phase_s: float) -> None:
        """Add this sender to `schedule`, which sends each heartbeat `phase_s` later than in `timetable`."""
        self._schedule = schedule
        self._timetable = timetable
        self._phase_s = phase_s
        self._seq = 0
        self._carrier = self.rota.next_sender() if self.rota else None
        self._move_to_slot(0)
        schedule.add(self)

    async def finish(self) -> None:
        """Wait until the chat has answered all heartbeats. Call this after the last one was sent."""
        self.due_at = inf
        if self._unanswered:
            self._all_answered = trio.Event()
            await self._all_answered.wait()

    # --- when a heartbeat is due, and who sends it ----------------------------------------------------------

    def _move_to_slot(self, slot: int) -> None:
        """Make this slot the next one, and plan to open a connection ahead of it if none will be open.

        That is so if heartbeats are far apart, or if a carrier sends, which may have been idle for long.
        """
        self._slot = slot
        timetable = self._timetable
        if slot in timetable.slots() or timetable.goes_on():
            self.due_at = timetable.due_at(slot) + self._phase_s
        else:
            self.due_at = inf
        if self._connector is None:
            return
        if self._carrier is not None or timetable.gap_s(self._wants_extra) > AHEAD_S:
            self._connector.due_at = self.due_at - AHEAD_S
            self._schedule.add(self._connector)

    @property
    def _wants_extra(self) -> bool:
        return self._is_suspect and not self._limit.is_limited

    def _claim_extra(self) -> bool:
        """Return whether an extra heartbeat may be sent now. If so, `throttle` has counted it."""
        # An unanswered send may be waiting in a queue of the chat, which an extra one would lengthen.
        if self._unanswered or not self._has_session():
            return False
        return self.throttle is None or self.throttle.permits_extra(trio.current_time())

    async def send_due(self, nursery: trio.Nursery) -> None:
        """Send or skip the heartbeat of the present slot, and move on to the next one.

        For example, with a `speedup` of 4, slots 0, 4 and 8 are regular. A sender without extra heartbeats
        moves from 0 to 4, and one with them from 0 to 1. If the extra heartbeat of slot 1 is not permitted,
        it moves on to 4. An unused extra slot takes no sequence number, and is not reported as skipped.
        """
        timetable = self._timetable
        due_at = self.due_at
        wants_extra = self._wants_extra
        slots_since_regular = self._slot % timetable.speedup
        is_extra_slot = slots_since_regular > 0
        if is_extra_slot and not (wants_extra and self._claim_extra()):
            # Jump to the next regular slot, because waking for each unused one would take CPU time.
            self._move_to_slot(self._slot - slots_since_regular + timetable.speedup)
            return
        carrier = self._take_carrier()
        self._move_to_slot(self._slot + (1 if wants_extra else timetable.speedup))

        # From here on, `self` is the planned sender, and `sender` is the one that calls the driver.
        sender = carrier or self
        seq = self._seq
        self._seq += 1
        heartbeat = Heartbeat(
            id=heartbeat_id(timetable.epoch, self._canary.name, seq),
            sender=sender._canary.name,
            shard=self._canary.shard,
            seq=seq,
            due_at=due_at,
            due_wall=due_at + timetable.wall_offset_s,
            shape=shape_of(self._canary.name, seq, timetable.channels),
        )
        history = self._history
        skip = sender._reason_to_skip(heartbeat, timetable.gap_s(wants_extra))
        if skip is not None:
            if history is not None:
                history.skip(seq, due_at)
            now = trio.current_time()
            await self._tell(Skipped(self._canary.name, seq, due_at, now, skip.reason, skip.excuse))
            return
        if history is not None and carrier is not None and carrier._history is not None:
            # Other agents see only the planned sender, so its report must name the carrier's node.
            history.note_carrier(seq, carrier._history)
        await sender._begin_send(heartbeat, history, nursery)

    def _take_carrier(self) -> Sender | None:
        """Return the carrier of the heartbeat that is due, if any, and let `rota` choose the next one."""
        if self.rota is None or self._guest is not None:
            return None
        if not self._has_session():
            return None  # this canary must report the skip
        carrier = self._carrier
        self._carrier = self.rota.next_sender()
        if carrier is None or not carrier._has_session():
            return None  # it may have lost its session since it was chosen
        if carrier._guest is not None:
            return None  # that guest waits for the carrier's own next heartbeat
        return carrier

    def _reason_to_skip(self, heartbeat: Heartbeat, gap_s: float) -> _Skip | None:
        """Return None if the heartbeat may be sent. The next one is due `gap_s` after it."""
        now = trio.current_time()
        uses_own_account = self._guest is None
        if uses_own_account and not self._has_session():
            # A send to a node that is known to be down would measure its restart a second time.
            return _NO_SESSION
        if self.held_for:
            return _Skip(self.held_for, None)
        if uses_own_account and now < self._limit.held_until:
            return _PAUSED
        if now - heartbeat.due_at > gap_s / 2:
            # Otherwise all heartbeats that were due during a stall would be sent together.
            return _AGENT_LATE
        return None

    # --- the send, and its answer ---------------------------------------------------------------------------

    async def _begin_send(
        self, heartbeat: Heartbeat, planned_history: SendHistory | None, nursery: trio.Nursery
    ) -> None:
        sent_at = trio.current_time()
        guest = self._guest
        message = heartbeat
        if planned_history is not None:
            if guest is not None and self._canary.is_balanced:
                planned_history.note_elsewhere(heartbeat.seq)  # the guest may be on another node
            message = planned_history.add_report(heartbeat, sent_at)
        self._in_flight.add(heartbeat.id, sent_at)
        self._unanswered[heartbeat.id] = sent_at
        self._guest = None  # it sends only one heartbeat
        with isolated(PART) as guard:
            await self._tell(Sent(heartbeat, sent_at))
            if guest is not None:
                await self._tell(SentAs(heartbeat.id, guest.user.name, sent_at, guest.node, guest.build))
        if guard.failed:
            self._in_flight.discard(heartbeat.id)
            nursery.start_soon(self._report_bug, heartbeat)
            return
        nursery.start_soon(self._run_send_task, _Send(heartbeat, message, sent_at, guest, planned_history))
        if guest is not None:
            guest.heartbeat = heartbeat.id
            guest.sent_at = sent_at
            guest.begun.set()

    async def _run_send_task(self, send: _Send) -> None:
        with isolated(PART) as guard:
            await self._send_and_report(send)
        if send.guest is not None:
            send.guest.answered.set()
        if guard.failed:
            await self._report_bug(send.heartbeat)

    async def _report_bug(self, heartbeat: Heartbeat) -> None:
        """Report that a bug has interrupted a send, so that it does not count against the chat."""
        self._stop_awaiting(heartbeat)
        answer = Unanswered(
            heartbeat.id, trio.current_time(), "a bug in canary interrupted the send", bug=True
        )
        with isolated(PART):
            await self._tell(answer)

    def _stop_awaiting(self, heartbeat: Heartbeat) -> None:
        self._unanswered.pop(heartbeat.id, None)
        if self._all_answered is not None and not self._unanswered:
            self._all_answered.set()

    async def _send_and_report(self, send: _Send) -> None:
        heartbeat = send.heartbeat
        guest = send.guest
        result: Accepted | DriverError
        tracing = Tracing(heartbeat.traceparent)
        try:
            with tracing:
                result = await self._driver.send(guest.user if guest else self.user, send.message)
        except* Exception as errors:  # noqa: BLE001 - a bug in one send must not end the agent
            result = self._bugs.driver_error(errors, f"sending as canary {self._canary.name}")
        if guest is None:
            answer = self._note_own_result(heartbeat, result, send.sent_at)
        else:
            guest.result = result
            answer = _guest_answer(heartbeat, result)
        if tracing.http_version:
            answer = structs.replace(answer, http_version=tracing.http_version)
        self._record_answer(heartbeat, answer, send.planned_history)
        if isinstance(result, OwnFault):
            # If this machine is at fault, `_admit` reports `Stalled`. That excuses the heartbeat, so no
            # answer is reported. The decision may take a while, so a refusal gets a new time.
            if await self._admit(result):
                return
            answer = structs.replace(answer, at=trio.current_time())
        await self._tell(answer)

    def _note_own_result(
        self, heartbeat: Heartbeat, result: Accepted | DriverError, sent_at: float
    ) -> Answer:
        """Update `_limit`, `throttle` and `accepting_node` with a result, and return it as a fact."""
        if isinstance(result, Accepted):
            self._limit.note_accepted()
            if result.node != self.accepting_node:
                self.accepting_node = result.node
                self.accepted_in_a_row = 0
            self.accepted_in_a_row += 1
            return acked(heartbeat, result)
        is_excused = False
        if is_refusal(result):
            is_excused = self._limit.note_refusal(result, sent_at, is_only_send=len(self._unanswered) == 1)
        else:
            self._limit.note_unanswered()
        answer = not_acked(heartbeat, result, is_excused)
        if self.throttle is not None:
            self.throttle.note_failure(answer.code, answer.at)
        return answer

    def _record_answer(self, heartbeat: Heartbeat, answer: Answer, history: SendHistory | None) -> None:
        if isinstance(answer, Refused):
            self._in_flight.discard(heartbeat.id)
        if history is not None:
            history.answer(heartbeat.seq, answer)
        self._stop_awaiting(heartbeat)


def _guest_answer(heartbeat: Heartbeat, result: Accepted | DriverError) -> Answer:
    if isinstance(result, Accepted):
        return acked(heartbeat, result)
    return not_acked(heartbeat, result, is_excused=isinstance(result, SenderRefused))


async def keep_sending(senders: Sequence[tuple[Sender, Timetable, float]], stop: trio.Event) -> None:
    """Send the heartbeats of several senders in one task, as `Sender.keep_sending` does for one.

    `senders` has each sender with its timetable and its phase in seconds.
    """
    schedule = Schedule()
    for sender, timetable, phase_s in senders:
        sender.start(schedule, timetable, phase_s)

    async def send_all(answers: trio.Nursery) -> None:
        for sender, _, _ in senders:
            schedule.add(sender)  # a bug may have ended the last run after a sender had left the schedule
        await schedule.run(stop, answers)
        for sender, _, _ in senders:
            await sender.finish()

    # `keep_running` starts `send_all` again after a bug. The tasks that wait for answers are outside of it,
    # so that they continue.
    async with trio.open_nursery() as answers:
        await keep_running(PART, send_all, answers)
