"""Exchanges the state of senders between agents. It travels in the heartbeats; agents have no other channel.

A sender adds a report to each heartbeat that canaries of other agents receive: the state of its clock, the
node that accepts the heartbeat, what became of the heartbeats before it, and which heartbeats failed
(`notices.py`). A receiver reads the report from heartbeats that arrive, and from those that a search in the
store finds.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

import trio
from msgspec import structs

from canary.bounded import put_bounded
from canary.drivers import Driver, HeartbeatSearch, Receipt
from canary.drivers.text import clean_name
from canary.events import (
    Acked,
    Canary,
    CanaryName,
    Discovered,
    EarlierSend,
    Heartbeat,
    HeartbeatId,
    Refused,
    ReportingHeartbeat,
    SearchDue,
    SendAnswer,
    SenderReport,
    Unanswered,
    sender_of,
)
from canary.fleet.bugs import BugReporter
from canary.fleet.clocks import MachineClock
from canary.fleet.notices import FailureNotices
from canary.wire import Recognised, read_origin

EARLIER_MAX = 12
"""The number of earlier heartbeats in a report. After a longer silence the receivers search the store."""

UNORDERED_S = 90.0
"""A report adds this to the time of an answer if a carrier has sent that heartbeat or a later one.

Other agents expect a heartbeat to arrive after those that were answered before it was sent. But a chat
promises that order only for the messages of one user. With the later time, they expect no order.
"""

SEARCH_MARGIN_S = 5.0
"""A search goes back this much further than needed, because the clocks of two agents may differ."""


# --- the report of a sender ---------------------------------------------------------------------------------


@dataclass(slots=True)
class _ReportedSend:
    due_at: float
    report: EarlierSend
    """Its first field, `ago_s`, stays 0 here. `_before` sets it for each heartbeat that reports this send."""
    failed: tuple[HeartbeatId, ...] = ()
    """The failed heartbeats that this one names."""


class SendHistory:
    """The last heartbeats of one sender and their answers, which each new one reports to other agents.

    For each heartbeat, `Sender` calls either `skip`, or `add_report` and later `answer`. Another account may
    send it in this sender's place: a *guest*, which is a spare user, or a *carrier*, which is another canary.
    `note_elsewhere` or `note_carrier` then comes first.
    """

    def __init__(self, clock: MachineClock, notices: FailureNotices | None = None) -> None:
        self._clock = clock
        self._notices = notices
        self._sends: dict[int, _ReportedSend] = {}
        """By sequence number."""
        self._node = self._build = ""
        self._elsewhere: dict[int, tuple[str, str]] = {}
        """By sequence number, the probable node and build of a guest or carrier. Empty texts if unknown."""
        self._carried_seq = -1
        """The latest heartbeat that a carrier has sent. -1 if none has."""

    def attach(self, node: str, build: str) -> None:
        """Record the session's node and build. The next heartbeat reports that they probably accept it."""
        self._node = node
        self._build = build

    def note_elsewhere(self, seq: int) -> None:
        """Record that a guest sends heartbeat `seq`, for whom a load balancer may choose another node."""
        put_bounded(self._elsewhere, seq, ("", ""), EARLIER_MAX)

    def note_carrier(self, seq: int, carrier: SendHistory) -> None:
        """Record that the canary with the history `carrier` sends heartbeat `seq`."""
        put_bounded(self._elsewhere, seq, (carrier._node, carrier._build), EARLIER_MAX)
        self._carried_seq = seq

    def skip(self, seq: int, due_at: float) -> None:
        """Record that heartbeat `seq`, due at the monotonic time `due_at`, was not sent."""
        self._add(seq, due_at, EarlierSend(0.0, SendAnswer.SKIPPED))

    def add_report(self, heartbeat: Heartbeat, sent_at: float) -> ReportingHeartbeat:
        """Record a send at the monotonic time `sent_at`. Return a copy of the heartbeat with the report."""
        clock = self._clock
        lag_s = sent_at - heartbeat.due_at
        failed: tuple[HeartbeatId, ...] = ()
        errors: tuple[HeartbeatId, ...] = ()
        if self._notices is not None:
            failed = self._notices.next_names()
            errors = self._notices.errors(failed)
        node, build = self._elsewhere.get(heartbeat.seq, (self._node, self._build))
        report = SenderReport(
            clock.machine,
            clock.step_s,
            clock.error_s,
            lag_s,
            node,
            build,
            tuple(self._before(heartbeat)),
            clock.early,
            failed,
            errors,
        )
        self._add(heartbeat.seq, heartbeat.due_at, EarlierSend(0.0, SendAnswer.WAITING, lag_s), failed)
        return ReportingHeartbeat(**structs.asdict(heartbeat), report=report)

    def answer(self, seq: int, fact: Acked | Refused | Unanswered) -> None:
        """Record the chat's answer to heartbeat `seq`."""
        node = build = ""
        if isinstance(fact, Acked):
            answer = SendAnswer.ACCEPTED
            node = fact.node
            build = fact.build
            # The node of a guest or carrier says nothing about the sender's own next heartbeat.
            if seq not in self._elsewhere:
                self.attach(node, build)
        elif isinstance(fact, Refused):
            answer = SendAnswer.REFUSED
        else:
            answer = SendAnswer.UNANSWERED
        send = self._sends.get(seq)
        if send is None:
            return
        answered_s = fact.at - send.due_at
        if seq <= self._carried_seq:
            answered_s += UNORDERED_S
        send.report = EarlierSend(0.0, answer, send.report.lag_s, answered_s, node, build)
        if self._notices is not None and answer is SendAnswer.ACCEPTED:
            self._notices.count(send.failed)

    def _before(self, heartbeat: Heartbeat) -> Iterator[EarlierSend]:
        """Yield the reports of the earlier heartbeats, the latest first."""
        seq = heartbeat.seq - 1
        while send := self._sends.get(seq):
            yield structs.replace(send.report, ago_s=heartbeat.due_at - send.due_at)
            seq -= 1

    def _add(
        self, seq: int, due_at: float, report: EarlierSend, failed: tuple[HeartbeatId, ...] = ()
    ) -> None:
        put_bounded(self._sends, seq, _ReportedSend(due_at, report, failed), EARLIER_MAX)


# --- what other agents report -------------------------------------------------------------------------------


class RemoteReader:
    """Converts what the heartbeats of remote senders report, such as the state of their clocks, to facts.

    The heartbeats of `own_senders` give no facts, because this agent has observed their sends itself.
    """

    def __init__(self, shard: str, clock: MachineClock, own_senders: Collection[CanaryName] = ()) -> None:
        self._own_senders = own_senders
        self._shard = shard
        self._clock = clock

    def wall(self, at: float) -> float:
        """Convert a monotonic time to Unix time."""
        return self._clock.wall(at)

    def read_receipt(self, receipt: Receipt) -> Discovered | None:
        """Return what a received heartbeat reports. None if it was altered, or `Receipt.body` is empty."""
        return self.read(Recognised(receipt.heartbeat, receipt.intact, receipt.body), receipt.at)

    def read(self, heartbeat: Recognised, at: float, arrived: bool = True) -> Discovered | None:
        """Return what a remote sender's heartbeat reports, such as its due time. None if it was altered.

        `at` is the monotonic time at which it arrived or, if `arrived` is false, was found in the store.
        """
        # The id comes from the chat, so it may lack the dot that `sender_of` needs.
        if "." in heartbeat.id and sender_of(heartbeat.id) in self._own_senders:
            return None
        origin = read_origin(heartbeat)
        if origin is None:
            return None
        step_s = 0.0
        error_s = None
        report = origin.report
        if report is not None:
            # Each agent converts times with its wall clock as it was at its start. `step_s` is how far that
            # clock was set since. For example, the sender's clock was 10 s behind and has been corrected. Its
            # due times are still 10 s too early, so the judge must add 10 s. A correction of this agent's
            # clock has the opposite sign.
            step_s = report.step_s - self._clock.step_s
            error_s = self._error_s(report)
            report = _cleaned(report)
        return Discovered(
            heartbeat.id,
            self._shard,
            origin.seq,
            at,
            self._clock.monotonic(origin.due_wall),
            origin.due_wall,
            origin.period_s,
            report,
            step_s,
            error_s,
            arrived,
        )

    def _error_s(self, report: SenderReport) -> float | None:
        """Return how far the clocks of sender and receiver can differ, or None if that is unknown."""
        if report.machine and report.machine == self._clock.machine:
            return 0.0  # both agents read the same clock
        own_error_s = self._clock.error_s
        if own_error_s is None or report.error_s is None:
            return None
        return own_error_s + report.error_s


def _cleaned(report: SenderReport) -> SenderReport:
    """Return a report whose names are safe to show. They have passed through the chat."""
    earlier = (
        structs.replace(send, node=clean_name(send.node), build=clean_name(send.build))
        for send in report.earlier
    )
    return structs.replace(
        report, node=clean_name(report.node), build=clean_name(report.build), earlier=tuple(earlier)
    )


class StoreSearch:
    """Searches a shard's store for heartbeats of remote senders that this agent did not receive.

    Several searches may run at a time, each by another canary, because a node that does not answer may delay
    one for seconds.
    """

    def __init__(self, driver: Driver, reader: RemoteReader, bugs: BugReporter) -> None:
        self._driver = driver
        self._reader = reader
        self._bugs = bugs
        self._busy: list[CanaryName] = []

    async def find(self, request: SearchDue, askers: Sequence[Canary]) -> list[Discovered]:
        """Search the store, as one of `askers`, for heartbeats due since the monotonic `request.since_at`.

        An empty result proves nothing: it is also that of a failed search. The judge repeats the request.
        """
        idle = [canary for canary in askers if canary.name not in self._busy]
        if not idle or not isinstance(self._driver, HeartbeatSearch):
            return []
        asker = idle[0]
        self._busy.append(asker.name)
        stored: Sequence[Recognised] = ()
        try:
            stored = await self._driver.recent(asker, self._reader.wall(request.since_at) - SEARCH_MARGIN_S)
        except* Exception as errors:  # noqa: BLE001 - a bug in one search must not end the agent
            self._bugs.driver_error(errors, f"a search in shard {request.shard}")
        finally:
            self._busy.remove(asker.name)
        at = trio.current_time()
        discoveries = [self._reader.read(heartbeat, at, arrived=False) for heartbeat in stored]
        return [discovered for discovered in discoveries if discovered is not None]
