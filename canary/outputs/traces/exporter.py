"""Exports traces from the journal to an OTLP collector, over HTTP or gRPC.

Each heartbeat is one trace, as is each round of probes and each attempt. This is a process of its own that
reads the journal and keeps its cursors there. A collector that is slow or down therefore delays traces but
loses none, and encoding spans takes no time from the agent. `process.py` runs it beside an agent. By hand:

    python -m canary.outputs.traces.exporter --journal PATH [--endpoint URL] [--protocol grpc]
        [--successes SHARE] [--short-names] [--until-drained]

Without --until-drained it runs until SIGTERM or Ctrl-C and then makes a last attempt.

The OTEL_EXPORTER_OTLP_* variables apply. Headers from them are never printed, because they may hold secrets.
Other users of the machine can read the arguments of a process, so give an endpoint that contains a key as
OTEL_EXPORTER_OTLP_ENDPOINT.
"""

import argparse
import fcntl
import os
import shlex
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from pathlib import Path
from random import Random
from types import FrameType
from typing import NamedTuple, Protocol, TextIO

from opentelemetry.sdk.trace import ReadableSpan

from canary.backoff import backoff_s
from canary.errors import bug_text
from canary.events import IncidentChanged
from canary.journal import Follower, JournalError, JournalUnwritable, TransitionRow, follow
from canary.memory import skip_collection_at_exit
from canary.outputs.otlp.collector import (
    ExportAnswer,
    ExportOutcome,
    GrpcCollector,
    HttpCollector,
    deliver,
    halve_last,
)
from canary.outputs.traces.collected import note_collector
from canary.outputs.traces.deploys import Deploys
from canary.outputs.traces.examples import ExampleSpans
from canary.outputs.traces.owners import Owners
from canary.outputs.traces.process import BUG_STATUS, DRAIN_S
from canary.outputs.traces.rows import TracedRow, row_spans, shard_and_wall, waits_for_root
from canary.outputs.traces.sampling import (
    ATTEMPTS_CURSOR,
    CURSOR,
    EXAMPLES_CURSOR,
    FAILED_CURSOR,
    PROBES_CURSOR,
)
from canary.outputs.traces.short_names import with_short_name

BATCH_MAX = 100
"""Heartbeats in one request: about 1,000 spans, half a megabyte."""

POLL_S = 0.25
"""Pause before the journal is read again when it has nothing new."""

BACKOFF_FIRST_S, BACKOFF_MAX_S = 1.0, 30.0
"""First and longest pause after a failed export."""

RETRY_AFTER_MAX_S = 60.0
"""Longest pause that a collector can ask for.

It may ask for hours, and failed heartbeats must appear soon after an outage.
"""

PROBE_EVERY_S = 30.0
"""After this time without a request, an empty one finds out whether the collector still accepts traces."""

REPORT_EVERY_S = 60.0
"""Shortest time between two messages about refused spans. A collector may refuse some in every request."""


SPAN_BYTES = 1_000
"""Size of an encoded span without long texts."""


def _size(span: ReadableSpan) -> int:
    # In bytes, roughly. Only texts from outside, such as reasons, make some spans much larger than others.
    texts = (span.status.description, *(span.attributes or {}).values())
    return SPAN_BYTES + sum(len(text) for text in texts if isinstance(text, str))


class _Row(NamedTuple):
    # `begin` and `end` are the range of the batch's spans that belong to this heartbeat.

    position: int
    begin: int
    end: int


@dataclass(slots=True)
class _Batch:
    rows: list[_Row]
    waiting: list[Sequence[ReadableSpan]]
    """Spans that the collector has neither accepted nor refused, in groups, the next group last."""
    settled: int = 0
    """Number of spans that it has accepted or refused. Spans are sent in the order of the rows."""
    refused: set[int] = field(default_factory=set)
    """Positions of rows with refused spans that the journal has not counted yet."""

    def settle(self, spans: int, refused: int) -> None:
        """Record that the next `spans` spans were answered, and that `refused` of them were refused.

        A partial success does not name the spans. The first rows of the request then stand for the refused
        ones, one for each span.
        """
        first, self.settled = self.settled, self.settled + spans
        rows = [row.position for row in self.rows if row.begin < self.settled and row.end > first]
        self.refused.update(rows[:refused])

    def reached(self, before: int) -> int:
        """Return the position up to which all spans are settled, or `before` if no heartbeat is."""
        return max((row.position for row in self.rows if row.end <= self.settled), default=before)


@dataclass(slots=True)
class _Track:
    # There is one each for attempts, failed heartbeats, probes, the examples of alerts, and other heartbeats.

    cursor: str
    read: Callable[[int, int], Sequence[TracedRow | TransitionRow]]
    """Returns the rows after a position, up to a limit."""
    position: int
    """Everything up to here is exported. The saved cursor may be behind, if the disk was full."""
    unstarted: str = ""
    """What the cursor will follow, while there was no row for it.

    A fleet without probes has no such cursor in its metrics.
    """
    given_up: int = 0
    """Traces with refused spans since the cursor was last saved."""
    batch: _Batch | None = None
    """Heartbeats of which the collector has accepted only a part so far."""


@dataclass(slots=True)
class _RefusedSpans:
    # Since the last message about them.

    spans: int = 0
    reason: str = ""
    reported_at: float = -REPORT_EVERY_S


@dataclass(slots=True)
class Exporter:
    """Sends each heartbeat and each round of probes in the journal to a collector as one trace.

    Failed heartbeats go first.
    """

    journal: Follower
    collector: Collector
    successes: float
    """Share of the successful heartbeats to export, 0 to 1."""
    stop: threading.Event
    say: Callable[[str], None]
    random: Random
    parent: int | None
    """Process id of the agent, or None. When the agent is gone, the exporter ends."""
    probe_every_s: float = field(default=PROBE_EVERY_S, kw_only=True)
    short_names: bool = field(default=False, kw_only=True)
    _failures: int = field(default=0)
    _tracks: list[_Track] = field(default_factory=list)
    _is_down: bool = False
    """Whether the last message said that the collector does not accept traces."""
    _retry_after_s: float = 0.0
    _asked_at: float = -PROBE_EVERY_S
    """When the last request was sent, on the monotonic clock."""
    _refusals: _RefusedSpans = field(default_factory=_RefusedSpans)
    _has_warned: bool = False
    _reported_bugs: set[str] = field(default_factory=set)
    _deploys: Deploys = field(default_factory=Deploys)
    _examples: ExampleSpans = field(init=False)

    def __post_init__(self) -> None:
        self._examples = ExampleSpans(self.journal, self._deploys)

    def run(self, until_drained: bool) -> bool:
        """Send traces until `stop` is set or, with `until_drained`, until all are sent.

        Return whether all were sent.
        """
        self._tracks = self._start()
        try:
            while True:
                if self.parent and os.getppid() != self.parent and not self.stop.is_set():
                    signal.raise_signal(signal.SIGTERM)
                stopping = self.stop.is_set()
                track, batch = self._next(may_wait=not (stopping or until_drained))
                if batch:
                    if not self._export(track, batch) and stopping:
                        return False
                elif stopping or until_drained:
                    return True
                elif time.monotonic() >= self._asked_at + self.probe_every_s:
                    self._probe()
                self._wait(batch is not None)
        finally:
            self._report_refusals()

    def _start(self) -> list[_Track]:
        # Earlier versions had one cursor for all heartbeats; the cursor for failures then starts at its
        # position.
        first = self.journal.cursor(CURSOR)
        try:
            failed = self.journal.start_cursor(FAILED_CURSOR, "failures", first)
            others = self.journal.start_cursor(CURSOR, "heartbeats", first)
        except JournalUnwritable:
            failed, others = self.journal.cursor(FAILED_CURSOR) or first, first
        changes_after = partial(self.journal.transitions_after, only=[IncidentChanged])
        return [
            _Track(
                ATTEMPTS_CURSOR, self.journal.attempts_after, self.journal.cursor(ATTEMPTS_CURSOR), "attempts"
            ),
            _Track(FAILED_CURSOR, partial(self.journal.heartbeats_after, failed=True), failed),
            _Track(PROBES_CURSOR, self.journal.probes_after, self.journal.cursor(PROBES_CURSOR), "probes"),
            _Track(EXAMPLES_CURSOR, changes_after, self.journal.cursor(EXAMPLES_CURSOR), "incidents"),
            _Track(CURSOR, partial(self.journal.heartbeats_after, failed=False), others),
        ]

    def _next(self, may_wait: bool) -> tuple[_Track, _Batch | None]:
        # The batch is None if there is nothing to export.
        for track in self._tracks:
            if track.batch:
                return track, track.batch
            rows = track.read(track.position, BATCH_MAX)
            if may_wait:
                rows = [*takewhile(lambda row: not waits_for_root(row, self.journal, time.time()), rows)]
            if rows:
                if track.unstarted:
                    with suppress(JournalUnwritable):
                        self.journal.start_cursor(track.cursor, track.unstarted)
                    track.unstarted = ""
                return track, self._batch(rows)
        return track, None

    def _batch(self, rows: Sequence[TracedRow | TransitionRow]) -> _Batch:
        # Each failed attempt before this one halves the first request.
        spans: list[ReadableSpan] = []
        places, given_up, author = [], set(), self.journal.author
        self._deploys.catch_up(self.journal)
        walls = (shard_and_wall(row)[1] for row in rows if not isinstance(row, TransitionRow))
        owners = Owners(self.journal, since_wall=min(walls, default=0.0))
        for row in rows:
            begin = len(spans)
            try:
                if isinstance(row, TransitionRow):
                    spans += self._examples.of_row(row)
                else:
                    spans += row_spans(row, self.journal, author, self.successes, self._deploys)
                    spans[begin:] = owners.marked(spans[begin:])  # after a bug here, they are sent unmarked
            except JournalError:
                raise
            except Exception as error:  # noqa: BLE001 - one row must not hold up all later traces
                given_up.add(row.position)
                self._report_bug(error)
            places.append(_Row(row.position, begin, len(spans)))
        if self.short_names:
            spans = [with_short_name(span) for span in spans]
        batch = _Batch(places, [spans], refused=given_up)
        for _ in range(self._failures):
            if not halve_last(batch.waiting, _size):
                break
        return batch

    def _report_bug(self, error: Exception) -> None:
        bug = bug_text(error)
        if bug not in self._reported_bugs:
            self._reported_bugs.add(bug)
            self.say(f"{bug}: because of this bug, some traces are not exported; the journal counts them")

    def _wait(self, busy: bool) -> None:
        # After a failure the pause grows exponentially up to BACKOFF_MAX_S, or is as long as the collector
        # asks for, up to RETRY_AFTER_MAX_S. After an empty batch it is POLL_S, otherwise there is none.
        if self._failures:
            pause_s = backoff_s(self._failures, BACKOFF_FIRST_S, BACKOFF_MAX_S, self.random)
            self.stop.wait(max(pause_s, min(self._retry_after_s, RETRY_AFTER_MAX_S)))
        elif not busy:
            self.stop.wait(POLL_S)

    def _export(self, track: _Track, batch: _Batch) -> bool:
        # Returns whether the batch is done with.
        def settled(spans: Sequence[ReadableSpan], answer: ExportAnswer) -> None:
            refused = len(spans) if answer.outcome is ExportOutcome.REFUSED else answer.rejected
            batch.settle(len(spans), refused)
            if spans:
                self._note_accepting()  # first, because a link needs both
            self._save(track, batch)
            if spans and answer.outcome is ExportOutcome.ACCEPTED:
                self._failures = 0
            if refused:
                self._refusals.spans += refused
                self._refusals.reason = answer.reason
            if answer.warning and not self._has_warned:
                self._has_warned = True
                self.say(f"the collector accepts traces, with a warning: {answer.warning}")

        answer = deliver(batch.waiting, self._send, settled, _size)
        # An unsent batch is read again, because the journal may delete its rows meanwhile and then counts
        # them as unread.
        track.batch = batch if batch.waiting and batch.settled else None
        if self._refusals.spans and time.monotonic() >= self._refusals.reported_at + REPORT_EVERY_S:
            self._report_refusals()
        if batch.waiting:
            halve_last(batch.waiting, _size)  # the collector may fail because requests are too large for it
            self._fail(answer)
            return False
        if batch.settled:
            self._failures = 0
        return True

    def _send(self, spans: Sequence[ReadableSpan]) -> ExportAnswer:
        self.collector.take(spans)
        self._asked_at = time.monotonic()
        return self.collector.last

    def _probe(self) -> None:
        # A healthy fleet may send no trace for long, and the links of the next alert must not lead to a
        # collector that has ended. A refusal shows nothing: servers should accept an empty request, but need
        # not.
        answer = self._send(())
        if answer.outcome is ExportOutcome.ACCEPTED:
            self._note_accepting()
        elif answer.outcome is ExportOutcome.UNAVAILABLE:
            self._note_down(answer)

    def _save(self, track: _Track, batch: _Batch) -> None:
        # The cursor moves behind the last heartbeat whose spans are all settled. If the disk refuses, the
        # next batch saves the cursor. An exporter that starts before then sends some spans again.
        position = batch.reached(track.position)
        if position == track.position:
            return
        refused = {row for row in batch.refused if row <= position}
        batch.refused -= refused
        track.position, track.given_up = position, track.given_up + len(refused)
        with suppress(JournalUnwritable):  # the agent writes the same file and reports the full disk
            self.journal.advance_cursor(track.cursor, position, given_up=track.given_up)
            track.given_up = 0

    def _fail(self, answer: ExportAnswer) -> None:
        self._note_down(answer)
        self._failures += 1
        self._retry_after_s = answer.retry_after_s

    def _note_accepting(self) -> None:
        if self._is_down:
            self.say("the collector accepts traces again")
        self._is_down = False
        with suppress(JournalUnwritable):
            note_collector(self.journal, accepts=True)

    def _note_down(self, answer: ExportAnswer) -> None:
        if not self._is_down:
            self.say(
                f"the collector at {self.collector.url} does not accept traces ({answer.reason}); "
                "they wait in the journal, where `canary trace` reads them"
            )
        self._is_down = True
        with suppress(JournalUnwritable):
            note_collector(self.journal, accepts=False)

    def _report_refusals(self) -> None:
        if self._refusals.spans:
            self.say(
                f"the collector refused {self._refusals.spans} spans ({self._refusals.reason}); "
                "they are not sent again, and the journal counts their traces"
            )
            self._refusals = _RefusedSpans(reported_at=time.monotonic())


class Collector(Protocol):
    """The interface of a client that sends traces to an OpenTelemetry collector, over HTTP or gRPC."""

    url: str
    """For messages, without credentials."""
    last: ExportAnswer

    @property
    def took_last(self) -> bool:
        """True if the OpenTelemetry collector accepted the traces that were last sent to it."""

    def take(self, spans: Sequence[ReadableSpan]) -> bool:
        """Send spans, and return whether the collector accepted them. Blocks for at most a minute.

        An empty sequence tests whether the collector accepts requests at all.
        """


def open_collector(endpoint: str | None, protocol: str) -> HttpCollector | GrpcCollector:
    """Return a client for the trace collector at a URL.

    With None, the URL comes from the standard variable OTEL_EXPORTER_OTLP_ENDPOINT. `protocol` is
    `http/protobuf` or `grpc`.
    """
    return GrpcCollector(endpoint) if protocol == "grpc" else HttpCollector(endpoint)


JOURNAL_RETRY_S = 5.0
"""Pause before a journal that cannot be read is opened again."""

LAST_ATTEMPT_S = 1.0
"""Replaces DRAIN_S as the time to finish after a signal if the collector did not accept the last request."""


def main(arguments: Sequence[str] | None = None, stop: threading.Event | None = None) -> int:
    """Run the exporter and return its exit code.

    It ends at SIGTERM, when its parent process ends or, with `--until-drained`, when everything is sent. A
    caller that passes `stop` sets it in place of SIGTERM; no signal handlers are installed then.
    """
    parser = argparse.ArgumentParser("python -m canary.outputs.traces.exporter")
    parser.add_argument("--journal", type=Path, required=True)
    parser.add_argument(
        "--endpoint", help="base URL of the OTLP receiver; by default the one in OTEL_EXPORTER_OTLP_*"
    )
    parser.add_argument("--protocol", choices=["http/protobuf", "grpc"], default="http/protobuf")
    parser.add_argument(
        "--successes", type=float, default=0.1, help="share of the successful heartbeats to export, 0 to 1"
    )
    parser.add_argument("--short-names", action="store_true", help="shorten long node names in peer.service")
    parser.add_argument("--until-drained", action="store_true", help="end when everything is exported")
    parser.add_argument(
        "--within", type=float, default=0.0, metavar="SECONDS", help="end this long after the first request"
    )
    parser.add_argument(
        "--parent", type=int, metavar="PID", help="end when this is no longer the parent process"
    )
    given = parser.parse_args(arguments)
    os.nice(5)  # the agent's receipt of heartbeats has priority
    collector = open_collector(given.endpoint, given.protocol)
    for line in collector.ignored:
        _complain(line)
    stop = stop or _stop_on_signals(collector)
    while True:
        try:
            return _export_journal(given, collector, stop)
        except JournalError as error:
            # An agent reports what is wrong with its journal, and repairs it or waits for the disk.
            waits = given.parent is not None and not given.until_drained
            if not waits or stop.wait(JOURNAL_RETRY_S) or os.getppid() != given.parent:
                _complain(str(error))
                return 2
        except Exception as error:  # noqa: BLE001 - one line for the log of the agent, in place of a traceback
            _complain(f"{bug_text(error)}: a bug ended the exporter")
            return BUG_STATUS


def _export_journal(given: argparse.Namespace, collector: Collector, stop: threading.Event) -> int:
    with follow(given.journal) as journal, _lock_file(given.journal) as lock:
        _wait_alone(lock, stop)
        if given.within:
            signal.setitimer(signal.ITIMER_REAL, given.within)
        exporter = Exporter(
            journal,
            collector,
            given.successes,
            stop,
            _complain,
            Random(),
            given.parent,
            short_names=given.short_names,
        )
        drained = exporter.run(given.until_drained)
        left = sum(
            rows for name, rows in journal.waiting().items() if name in (CURSOR, FAILED_CURSOR, PROBES_CURSOR)
        )
    if not drained:
        command = shlex.join(["canary", "trace", "--journal", str(given.journal), "--send", collector.url])
        _complain(
            f"{left} heartbeats are not exported; they remain in the journal. To export them: {command}"
        )
    return 0 if drained else 1


def _stop_on_signals(collector: Collector) -> threading.Event:
    # The first SIGTERM, Ctrl-C or SIGALRM sets the event. It also starts a timer, whose SIGALRM ends the
    # process.
    stop = threading.Event()

    def ask(number: int, frame: FrameType | None) -> None:
        stop.set()
        signal.setitimer(signal.ITIMER_REAL, DRAIN_S if collector.took_last else LAST_ATTEMPT_S)

    def end(number: int, frame: FrameType | None) -> None:
        if not stop.is_set():
            ask(number, frame)
            return
        _complain("time is up before everything was exported; the rest remains in the journal")
        os._exit(1)  # an exception could be raised inside trio's loop, which would report a bug of trio

    signal.signal(signal.SIGTERM, ask)
    signal.signal(signal.SIGINT, ask)
    signal.signal(signal.SIGALRM, end)
    return stop


def _lock_file(journal: Path) -> TextIO:
    try:
        return journal.with_name(journal.name + ".traces.lock").open("w")
    except OSError as error:
        raise JournalError(f"cannot write beside the journal {journal}: {error.strerror}") from error


def _wait_alone(lock: TextIO, stop: threading.Event) -> None:
    # Two exporters at once would send everything twice.
    while True:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        except BlockingIOError:
            if stop.wait(POLL_S):
                sys.exit(0)


def _complain(text: str) -> None:
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()


if __name__ == "__main__":
    skip_collection_at_exit()
    sys.exit(main())
