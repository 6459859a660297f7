import fcntl
import os
import re
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
import trio
import trio.testing
import trustme
from grpc import StatusCode
from msgspec.structs import replace

from canary.events import FailedElsewhere, Flag, Verdict
from canary.events.facts import ProbeStep
from canary.journal import open_journal
from canary.outputs.traces import exporter as traces
from canary.outputs.traces import process as process_module
from canary.outputs.traces import rows
from canary.outputs.traces.builder import spans_of
from canary.outputs.traces.exporter import BATCH_MAX, RETRY_AFTER_MAX_S
from canary.outputs.traces.process import TraceExport, export_rest, exporter_process
from canary.supervision import supervising
from tests.outputs.collector import HANG, Collector, Fussy, GrpcCollector
from tests.outputs.probes import NODES, PROBERS, probed, refused
from tests.outputs.records import (
    FAR,
    OUTSIDER,
    WALL_OFFSET_S,
    alarm,
    closed,
    failed,
    heartbeat,
    labels,
    settled,
)
from tests.outputs.traces.exporting import Unhurried, drain
from tests.support.proving import HANG_S, wait_until

REPOSITORY = Path(__file__).parents[3]


@pytest.fixture(autouse=True)
def _patience(monkeypatch):
    """Let a slow machine answer every request in time."""
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", str(HANG_S))


@pytest.fixture
def journal(tmp_path):
    with open_journal(tmp_path / "fleet.journal", "demo", WALL_OFFSET_S) as journal:
        journal.path = tmp_path / "fleet.journal"
        yield journal


def exported(journal, *events, successes=1.0):
    journal.append(events)
    with Collector() as collector:
        assert drain(journal, collector, successes) == ""
    return collector


def test_traces_are_exported_while_the_cursor_cannot_be_saved(journal):
    journal.append([failed(heartbeat(1))])
    journal._database._connection.execute("PRAGMA query_only = ON")
    with Collector() as collector:
        assert drain(journal, collector) == ""
        assert {span.attributes["canary.heartbeat"] for span in collector.spans} == {heartbeat(1).id}
        assert journal.cursor(traces.FAILED_CURSOR) == 0
        journal._database._connection.execute("PRAGMA query_only = OFF")
        assert drain(journal, collector) == ""
    assert journal.cursor(traces.FAILED_CURSOR) == journal.last_heartbeat()


def test_a_grpc_collector_that_fails_gets_the_traces_later(journal):
    answers = iter([StatusCode.INTERNAL, StatusCode.PERMISSION_DENIED])
    journal.append([failed(heartbeat(1))])
    with GrpcCollector(lambda spans: next(answers, StatusCode.OK)) as collector:
        assert '(gRPC INTERNAL: "as told"); they wait in the journal' in drain(
            journal, collector, protocol="grpc"
        )
    assert len(collector.named("heartbeat")) == 1
    assert journal.waiting()["traces.failures"] == 0


# --- everything at once -------------------------------------------------------------------------------------


MIB = 2**20
LARGE_TEXT = "x" * 15_000  # with it, a full batch has more than 4 MiB


def with_text(seq, text):
    """Return a failed heartbeat with this text in each `receive` span."""
    record = failed(heartbeat(seq))
    return replace(record, settled=tuple(replace(each, reason=text) for each in record.settled))


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_a_collector_that_refuses_some_spans_gets_all_others_exactly_once_and_the_rest_is_counted(
    protocol, journal
):
    """It refuses one span in ten, one request in ten, and everything above 4 MiB."""
    records = [with_text(seq, LARGE_TEXT) for seq in range(150)]
    records[42] = with_text(42, "x" * 5 * MIB)
    journal.append(records)
    sent = {span.context.span_id: span for record in records for span in spans_of(record, journal.author)}
    too_large = {id for id, span in sent.items() if len(span.attributes.get("canary.reason", "")) > 4 * MIB}
    if protocol == "grpc":
        fussy = Fussy(StatusCode.UNAVAILABLE)
        receiver = GrpcCollector(fussy)
    else:
        fussy = Fussy(503)
        receiver = Collector(fussy, bytes_max=4 * MIB)
    with receiver as collector:
        told = drain(journal, collector, protocol=protocol)

    arrived = [int(span.id, 16) for span in collector.spans]
    rejected = {int(span.id, 16) for span in fussy.rejected}
    assert len(arrived) == len(set(arrived))
    assert set(arrived) == sent.keys() - rejected - too_large
    assert len(too_large) == 3
    assert len(rejected) > 50
    counted = sum(int(number) for number in re.findall(r"refused (\d+) spans", told))
    assert counted == len(rejected) + len(too_large)
    assert 0 < journal.dropped()["refused_traces.failures"] <= len(records)
    assert not any(journal.waiting().values())


# --- what a trace looks like --------------------------------------------------------------------------------


def test_a_failed_heartbeat_is_one_trace_with_all_its_spans(journal):
    """`test_builder.py` checks the attributes and the times of each span."""
    root, *below = exported(journal, failed(heartbeat())).spans
    assert {(span.trace_id, span.parent) for span in below} == {(heartbeat().trace_id, root.id)}
    assert [span.name for span in below] == ["send", "receive", "receive", "audit stored", "audit replayed"]
    assert [span.message for span in below if span.failed] == ["undelivered: nothing live within 5 s"]
    assert (root.name, root.parent, root.failed) == ("heartbeat", "", True)
    assert (root.start_s, root.end_s) == pytest.approx((WALL_OFFSET_S + 100, WALL_OFFSET_S + 105.4), abs=1e-5)
    assert (root.attributes["canary.verdict"], root.attributes["canary.reach"]) == ("undelivered", 0.5)


def test_the_service_of_a_span_is_the_region_of_its_canary(journal):
    away = replace(settled(heartbeat(), FAR), labels=labels("us-east-2", receiver_region="singapore"))
    told = exported(journal, closed(heartbeat(), settled(heartbeat()), away))
    assert {span.name: span.service for span in told.spans if span.name != "receive"} == {
        "heartbeat": "canary-us-east",
        "send": "canary-us-east",
    }
    assert [span.service for span in told.named("receive")] == ["canary-us-east", "canary-singapore"]
    assert {span.resource["service.namespace"] for span in told.spans} == {"demo"}


# --- which ones ---------------------------------------------------------------------------------------------


def test_a_late_arrival_is_added_to_its_trace_once(journal):
    first = failed(heartbeat())
    late = settled(heartbeat(), FAR, Verdict.LATE, 8.0, upgrades=Verdict.UNDELIVERED)
    told = exported(journal, first, replace(first, settled=(first.settled[0], late), at=108.0))
    assert len(told.named("heartbeat")) == 1
    (added,) = told.named("receive (late)")
    assert added.id not in {span.id for span in told.named("receive")}
    (summary,) = told.named("heartbeat (late)")
    assert (summary.parent, added.parent) == (told.named("heartbeat")[0].id, summary.id)
    assert added.attributes["canary.upgrades"] == "undelivered"
    assert added.attributes["canary.latency_s"] == 8.0


def test_later_flags_and_leaks_are_added_to_the_trace(journal):
    first = closed(heartbeat())
    twice = replace(first.settled[1], flags=frozenset({Flag.DUPLICATED}))
    second = replace(first, settled=(first.settled[0], twice), leaks=(OUTSIDER,))
    told = exported(journal, first, second, second)
    assert len(told.named("heartbeat")) == len(told.named("leak")) == 1
    (added,) = told.named("receive (delivered, duplicated)")
    assert added.attributes["canary.kind"] == "duplicated"
    assert added.failed


def test_a_success_that_was_not_exported_gets_a_whole_trace_when_it_turns_out_to_be_a_failure(journal):
    first = closed(heartbeat())
    twice = replace(first.settled[1], flags=frozenset({Flag.DUPLICATED}))
    told = exported(
        journal, first, replace(first, settled=(first.settled[0], twice)), closed(heartbeat(2)), successes=0.0
    )
    assert [span.name for span in told.spans] == ["heartbeat", "send", "receive", "receive"]


def test_a_success_that_failed_at_another_agent_is_exported_whole_and_once(journal):
    own, remote = closed(heartbeat(1)), replace(closed(heartbeat(2)), remote=True)
    assert exported(journal, own, remote, closed(heartbeat(3)), successes=0.0).spans == []
    reports = [FailedElsewhere(of.heartbeat.id, 110.0) for of in (own, remote)]
    spans = exported(journal, *reports, successes=0.0).spans
    assert [(span.attributes["canary.sequence"], span.name) for span in spans] == [
        (1, "heartbeat"),
        (1, "send"),
        (1, "receive"),
        (1, "receive"),
        (2, "receive"),
        (2, "receive"),
    ]
    assert exported(journal, *reports, successes=0.0).spans == []


@pytest.mark.parametrize("is_reported", [True, False])
@pytest.mark.parametrize("is_slow", [True, False])
def test_a_failure_of_another_agents_heartbeat_waits_for_the_report_about_its_root(
    journal, is_slow, is_reported
):
    beat = heartbeat()
    result = replace(closed(beat), slower_at=(FAR,)) if is_slow else failed(beat)
    journal.append([replace(result, remote=True)])
    (row,) = journal.heartbeats_after(0, 9)
    assert rows.waits_for_root(row, journal, row.closed.at + 1)
    assert not rows.waits_for_root(row, journal, row.closed.at + rows.ROOT_WAIT_S)
    journal.append([FailedElsewhere(beat.id, 110.0, WALL_OFFSET_S + 110.0 if is_reported else None)])
    assert rows.waits_for_root(row, journal, row.closed.at + 1) != is_reported
    spans = exported(journal).spans
    (summary,) = [span for span in spans if span.name.startswith("heartbeat")]
    assert bool(summary.parent) == is_reported


def test_what_changes_after_the_report_of_another_agent_is_added_to_the_trace(journal):
    first = closed(heartbeat())
    exported(journal, first, FailedElsewhere(first.heartbeat.id, 110.0), successes=0.0)
    twice = replace(first.settled[1], flags=frozenset({Flag.DUPLICATED}))
    told = exported(journal, replace(first, settled=(first.settled[0], twice)), successes=0.0)
    assert [span.name for span in told.spans] == ["heartbeat (duplicated)", "receive (delivered, duplicated)"]


def test_more_heartbeats_than_one_batch_are_all_exported(journal):
    told = exported(journal, *(failed(heartbeat(seq)) for seq in range(BATCH_MAX * 2 + 1)))
    assert {span.attributes["canary.sequence"] for span in told.named("heartbeat")} == set(
        range(BATCH_MAX * 2 + 1)
    )
    assert len(told.requests) == 3


def test_a_collector_that_was_down_gets_every_trace_afterwards(journal):
    collector = Collector()
    with collector:
        pass  # reserves a port, which is closed from now on
    journal.append([failed(heartbeat(1))])
    with ExitStack() as stack:
        steps = lambda: journal.append([failed(heartbeat(2))]), lambda: stack.enter_context(collector)
        down, up = drain(journal, collector, steps=steps).splitlines()
    assert f"the collector at {collector.endpoint} does not accept traces (no answer: " in down
    assert up == "the collector accepts traces again"
    assert sorted(span.attributes["canary.sequence"] for span in collector.named("heartbeat")) == [1, 2]


def test_a_collector_that_hangs_loses_nothing(journal, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "1")
    answers = iter([HANG])
    journal.append([failed(heartbeat())])
    with Collector(lambda spans: next(answers, 200)) as collector:
        assert "(no answer within 1 s)" in drain(journal, collector)
    assert len(collector.named("heartbeat")) == 1


# --- following ----------------------------------------------------------------------------------------------


def test_failed_heartbeats_are_exported_before_all_others(journal, monkeypatch):
    """An operator is waiting for the failed ones."""
    monkeypatch.setattr(traces, "BATCH_MAX", 5)
    count = 11
    journal.append([closed(heartbeat(seq)) for seq in range(count)])
    journal.append([failed(heartbeat(seq)) for seq in range(1000, 1003)])
    with Collector() as collector:
        drain(journal, collector, successes=1.0)
    sent = [span.attributes["canary.sequence"] for span in collector.named("heartbeat")]
    assert sent == [1000, 1001, 1002, *range(count)]
    assert journal.waiting() == {"traces": 0, "traces.failures": 0}


def test_the_cursor_of_an_earlier_version_applies_to_failures_too(journal):
    journal.append([failed(heartbeat(1)), failed(heartbeat(2))])
    journal.advance_cursor(traces.CURSOR, 1)
    with Collector() as collector:
        drain(journal, collector)
    assert [span.attributes["canary.sequence"] for span in collector.named("heartbeat")] == [2]


def test_traces_stay_in_the_journal_while_a_web_page_answers(journal):
    journal.append([failed(heartbeat())])

    def repair():
        assert journal.waiting()["traces.failures"] == 1
        collector.page = b""

    with Collector(page=b"<title>Jaeger UI</title>") as collector:
        assert "is the port wrong?" in drain(journal, collector, steps=[repair])
    assert len(collector.named("heartbeat")) == 1


@pytest.mark.parametrize("status", [503, 400], ids=["unavailable", "refuses even an empty request"])
def test_a_lasting_outage_is_reported_once_and_so_is_its_end_and_no_trace_is_lost(journal, status):
    """If an empty request is refused, the address, the credentials or the server are at fault, not the
    traces.
    """
    answers = iter([status] * 4)
    journal.append([*(failed(heartbeat(seq)) for seq in range(3)), closed(heartbeat(3))])

    def check_waiting():
        assert journal.waiting()["traces.failures"] == 3

    with Collector(lambda spans: next(answers, 200)) as collector:
        down, up = drain(journal, collector, 1.0, steps=[check_waiting]).splitlines()
    assert f"does not accept traces (HTTP {status}" in down
    assert up == "the collector accepts traces again"
    assert (len(collector.named("heartbeat")), journal.dropped()) == (4, {})


@pytest.mark.parametrize("code", [400, 500, StatusCode.INTERNAL, 413, StatusCode.RESOURCE_EXHAUSTED])
def test_a_trace_that_can_never_be_accepted_does_not_block_the_queue(journal, code):
    """It is the only failure, so that no other trace is in its batch."""
    journal.append([failed(heartbeat(1)), closed(heartbeat(2))])

    def answer(spans):
        bad = any(span.attributes["canary.sequence"] == 1 for span in spans)
        return code if bad else 200 if isinstance(code, int) else StatusCode.OK

    with Collector(answer) if isinstance(code, int) else GrpcCollector(answer) as collector:
        protocol = "http/protobuf" if isinstance(code, int) else "grpc"
        assert "refused 6 spans" in drain(journal, collector, 1.0, protocol)
    assert {span.attributes["canary.sequence"] for span in collector.spans} == {2}
    assert journal.dropped() == {"refused_traces.failures": 1}


@pytest.mark.parametrize(
    ("spans_max", "rejected", "requests"), [(24, 2, 1), (12, 1, 4)], ids=["whole", "divided"]
)
def test_a_partial_success_is_not_sent_again_and_each_request_has_its_own_refused_traces(
    journal, spans_max, rejected, requests
):
    journal.append([failed(heartbeat(seq)) for seq in range(4)])
    with Collector(lambda spans: 413 if len(spans) > spans_max else spans[:rejected]) as collector:
        assert 'refused 2 spans (partial success: "no such span, please")' in drain(journal, collector)
    assert len(collector.requests) == requests
    assert journal.dropped() == {"refused_traces.failures": 2}


def test_an_exporter_that_ends_within_a_batch_leaves_only_the_rest_to_the_next(journal):
    journal.append([failed(heartbeat(seq)) for seq in range(16)])
    stop = threading.Event()

    def answer(spans):
        if len(collector.spans) >= 3 * 12:
            stop.set()
            return 503
        return 413 if len(spans) > 12 else 200

    with Collector(answer) as collector:
        to = traces.open_collector(collector.endpoint, "http/protobuf")
        assert not traces.Exporter(journal, to, 1.0, stop, print, Random(1), parent=None).run(True)
        assert 0 < journal.cursor(traces.FAILED_CURSOR) < 16
        collector.answer = lambda spans: 200
        drain(journal, collector)
    ids = [span.id for span in collector.spans]
    assert len(ids) == len(set(ids)) == 16 * 6


def test_a_collector_that_answers_only_small_requests_gets_every_trace(journal, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "1")
    journal.append([failed(heartbeat(seq)) for seq in range(16)])
    with Collector(lambda spans: HANG if len(spans) > 24 else 200) as collector:
        drain(journal, collector)
    assert len(collector.spans) == len({span.id for span in collector.spans}) == 16 * 6


def pauses_of_export(journal, statuses, **headers):
    """Export the journal to a collector that first answers with these statuses, and return the pauses of the
    exporter.
    """
    answers, stop = iter(statuses), Unhurried()
    journal.append([failed(heartbeat(1)), closed(heartbeat(2))])
    with Collector(lambda spans: next(answers, 200), headers=headers) as collector:
        to = traces.open_collector(collector.endpoint, "http/protobuf")
        assert traces.Exporter(journal, to, 1.0, stop, print, Random(1), parent=None).run(True)
    assert len(collector.named("heartbeat")) == 2
    return stop.pauses


@pytest.mark.parametrize(("asked", "pause_s"), [("20", 20), ("86400", RETRY_AFTER_MAX_S)])
def test_the_pause_that_a_collector_asks_for_is_kept_up_to_a_limit(journal, asked, pause_s):
    assert pauses_of_export(journal, [503], **{"Retry-After": asked}) == [pause_s]


def test_the_pause_that_a_collector_asked_for_applies_only_once(journal):
    asked, stop = iter([{"Retry-After": "20"}, {}]), Unhurried()
    journal.append([failed(heartbeat())])

    def answer(spans):
        headers = next(asked, None)
        collector.headers = headers or {}
        return 200 if headers is None else 503

    with Collector(answer) as collector:
        to = traces.open_collector(collector.endpoint, "http/protobuf")
        assert traces.Exporter(journal, to, 1.0, stop, print, Random(1), parent=None).run(True)
    first, second = stop.pauses
    assert second <= 2 * traces.BACKOFF_FIRST_S < first == 20


def test_the_pauses_grow_while_a_collector_is_down_and_begin_anew_afterwards(journal):
    *growing, last = pauses_of_export(journal, [*[503] * 8, 200, 503])
    assert len(growing) == 8
    assert growing[0] <= traces.BACKOFF_FIRST_S < growing[4] < max(growing) <= traces.BACKOFF_MAX_S
    assert last <= traces.BACKOFF_FIRST_S


def test_an_idle_exporter_asks_the_collector_rarely(journal):
    stop = Unhurried()
    stop.wait = lambda pause_s: stop.pauses.append(pause_s) or len(stop.pauses) < 5 or stop.set()
    with Collector() as collector:
        to = traces.open_collector(collector.endpoint, "http/protobuf")
        assert traces.Exporter(journal, to, 1.0, stop, print, Random(1), parent=None).run(False)
    assert stop.pauses == [traces.POLL_S] * len(stop.pauses)
    assert len(collector.requests) == 1


def test_a_store_with_an_answer_of_its_own_gets_each_span_once_and_causes_one_warning(journal):
    journal.append([failed(heartbeat(seq)) for seq in range(4)])
    with Collector(page=b"OK") as collector:
        assert drain(journal, collector, 1.0).count("accepts traces, with a warning") == 1
        assert drain(journal, collector, 1.0) == ""
    assert journal.dropped() == {}


def test_refused_spans_are_reported_at_once_and_then_together(journal):
    told = []
    stop = Unhurried(
        *(partial(journal.append, [failed(heartbeat(seq))]) for seq in range(4)), lambda: stop.set()
    )
    with Collector(lambda spans: spans[:1]) as collector:
        to = traces.open_collector(collector.endpoint, "http/protobuf")
        assert traces.Exporter(journal, to, 0.0, stop, told.append, Random(1), parent=None).run(False)
    assert re.findall(r"refused (\d+) spans", "".join(told)) == ["1", "3"]
    assert journal.dropped() == {"refused_traces.failures": 4}


@pytest.mark.usefixtures("same_priority")
def test_a_second_exporter_waits_until_the_first_has_ended(journal):
    """Both would otherwise send everything."""
    journal.append([failed(heartbeat())])
    with Path(f"{journal.path}.traces.lock").open("w") as lock, Collector() as collector:
        fcntl.flock(lock, fcntl.LOCK_EX)
        requests = []
        stop = Unhurried(*[lambda: requests.append(len(collector.requests))] * 2, lock.close)
        words = ["--journal", str(journal.path), "--endpoint", collector.endpoint, "--until-drained"]
        assert traces.main(words, stop) == 0
    assert requests == [0, 0]
    assert len(collector.named("heartbeat")) == 1


@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_a_renewed_certificate_and_authority_are_used_without_a_restart(
    protocol, journal, monkeypatch, tmp_path
):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", str(tmp_path / "ca.pem"))

    def certificate():
        authority = trustme.CA()
        authority.cert_pem.write_to_path(tmp_path / "ca.pem")
        return authority.issue_cert("localhost")

    receiver = (GrpcCollector if protocol == "grpc" else Collector)(certificate=certificate())
    with receiver as collector:
        to = traces.open_collector(collector.endpoint, protocol)
        journal.append([failed(heartbeat(1))])
        exporter = traces.Exporter(journal, to, 1.0, Unhurried(), print, Random(1), parent=None)
        assert exporter.run(until_drained=True)
    receiver.certificate = certificate()
    with receiver as collector:
        journal.append([failed(heartbeat(2))])
        assert exporter.run(until_drained=True)
    assert [span.attributes["canary.sequence"] for span in collector.named("heartbeat")] == [1, 2]


@contextmanager
def exporter(journal, collector):
    """Run an exporter process for all traces. Kill it at the end."""
    command = [sys.executable, "-m", "canary.outputs.traces.exporter", "--journal", str(journal.path)]
    with subprocess.Popen(
        [*command, "--endpoint", collector.endpoint, "--successes", "1"], cwd=REPOSITORY
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def test_after_sigterm_the_exporter_sends_the_last_heartbeats_and_ends(journal):
    with Collector() as collector, exporter(journal, collector) as process:
        journal.append([closed(heartbeat(1))])
        collector.wait(lambda collector: collector.spans)
        wait_until(
            lambda: journal.cursor("traces") == 1
        )  # otherwise it could be stopped while it holds the journal's write lock
        process.send_signal(signal.SIGSTOP)
        journal.append([closed(heartbeat(2))])
        process.terminate()
        process.send_signal(signal.SIGCONT)
        assert process.wait(HANG_S) == 0
        assert len(collector.named("heartbeat")) == 2


@pytest.mark.slow
def test_after_sigterm_the_exporter_ends_although_the_collector_hangs(journal, capfd):
    journal.append([failed(heartbeat())])
    answers = iter([503])
    with (
        Collector(lambda spans: next(answers, HANG)) as collector,
        exporter(journal, collector) as process,
    ):
        collector.wait(lambda collector: len(collector.requests) == 2)
        process.terminate()
        assert process.wait(HANG_S) == 1
        assert "time is up" in capfd.readouterr().err
    assert journal.cursor("traces") == 0


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGALRM])
@pytest.mark.parametrize(
    ("takes_traces", "time_s"), [(True, process_module.DRAIN_S), (False, traces.LAST_ATTEMPT_S)]
)
def test_after_a_signal_the_exporter_has_little_time_if_the_collector_accepts_nothing(
    monkeypatch, takes_traces, time_s, number
):
    timers = []
    handlers = {
        number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGALRM)
    }
    with monkeypatch.context() as patched:
        patched.setattr(signal, "setitimer", lambda _, seconds: timers.append(seconds))
        try:
            stop = traces._stop_on_signals(SimpleNamespace(took_last=takes_traces))
            signal.raise_signal(number)
        finally:
            for one, handler in handlers.items():
                signal.signal(one, handler)
    assert (stop.is_set(), timers) == (True, [time_s])


def test_headers_are_sent_and_never_printed(journal, monkeypatch):
    journal.append([failed(heartbeat())])
    answers = iter([401, 401])
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20sesame")
    with Collector(lambda spans: next(answers, 200)) as collector:
        told = drain(journal, collector)
        assert {headers["authorization"] for _, headers in collector.requests} == {"Bearer sesame"}
    assert "sesame" not in told
    assert "HTTP 401" in told


def test_traces_and_headers_are_sent_over_grpc(journal, monkeypatch):
    journal.append([failed(heartbeat(1)), failed(heartbeat(2))])
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20sesame")
    with GrpcCollector() as collector:
        assert drain(journal, collector, protocol="grpc") == ""
    assert [span.attributes["canary.sequence"] for span in collector.named("heartbeat")] == [1, 2]
    assert ("authorization", "Bearer sesame") in collector.metadata


def test_a_missing_journal_is_one_line_and_exit_code_2(tmp_path, stop, capsys):
    assert traces.main(["--journal", str(tmp_path / "none")], stop) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert "there is no journal" in line


@pytest.fixture
def same_priority(monkeypatch):
    """Keep `main` from lowering the priority of the test's process."""
    monkeypatch.setattr(os, "nice", lambda _: None)


@pytest.fixture
def stop(same_priority):
    """Return the event that ends `main`."""
    return Unhurried()


def test_an_exporter_that_ends_without_its_collector_reports_how_many_heartbeats_remain(
    journal, stop, capsys
):
    journal.start_cursor("alerts.hook", "transitions")
    journal.append([failed(heartbeat(1)), closed(heartbeat(2)), alarm()])
    with Collector(lambda spans: stop.set() or 503) as collector:
        assert traces.main(["--journal", str(journal.path), "--endpoint", collector.endpoint], stop) == 1
    assert "\n2 heartbeats are not exported; they remain in the journal." in capsys.readouterr().err


def test_the_exporter_has_the_given_time_and_reports_the_variables_that_it_ignores(
    journal, stop, capsys, monkeypatch
):
    timers = []
    monkeypatch.setattr(signal, "setitimer", lambda _, seconds: timers.append(seconds))
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_COMPRESSION", "zip")
    with Collector() as collector:
        words = ["--journal", str(journal.path), "--endpoint", collector.endpoint, "--until-drained"]
        assert traces.main([*words, "--within", "7"], stop) == 0
    assert timers == [7.0]
    assert capsys.readouterr().err.startswith('OTEL_EXPORTER_OTLP_COMPRESSION: "zip" is none of ')


def test_an_exporter_that_leaves_traces_behind_names_the_command_to_export_them(journal, stop, capsys):
    journal.append([failed(heartbeat())])
    with Collector(lambda spans: stop.set() or 503) as collector:
        assert traces.main(["--journal", str(journal.path), "--endpoint", collector.endpoint], stop) == 1
    assert f"canary trace --journal {journal.path} --send " in capsys.readouterr().err


def test_after_a_run_the_exporter_does_not_wait_for_a_journal_that_is_missing(tmp_path, stop):
    words = ["--journal", str(tmp_path / "none"), "--parent", str(os.getppid()), "--until-drained"]
    assert traces.main(words, stop) == 2
    assert stop.pauses == []


def test_a_folder_in_which_the_exporter_cannot_write_is_reported(journal, stop, capsys):
    Path(f"{journal.path}.traces.lock").mkdir()
    assert traces.main(["--journal", str(journal.path), "--endpoint", "http://127.0.0.1:1"], stop) == 2
    assert f"cannot write beside the journal {journal.path}: " in capsys.readouterr().err


@pytest.mark.parametrize(("is_parent", "code"), [(True, 0), (False, 2)], ids=["agent", "dead agent"])
def test_beside_an_agent_the_exporter_waits_for_a_journal_that_it_cannot_read_yet(
    tmp_path, same_priority, is_parent, code
):
    path = tmp_path / "late.journal"

    def repair():
        with open_journal(path, "demo", WALL_OFFSET_S) as journal:
            journal.append([failed(heartbeat())])

    stop = Unhurried(repair)
    with Collector(lambda spans: stop.set() or 200) as collector:
        parent = os.getppid() if is_parent else os.getpid()
        words = ["--journal", path, "--endpoint", collector.endpoint, "--parent", parent]
        assert traces.main([str(word) for word in words], stop) == code
    assert len(collector.named("heartbeat")) == is_parent


# --- beside the agent ---------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_the_agent_ends_after_its_last_heartbeats_are_exported(journal, is_cancelled):
    with Collector() as collector:
        with trio.CancelScope() as agent:
            async with exporter_process(TraceExport(journal.path, collector.endpoint), print):
                journal.append([failed(heartbeat(1))])
                await trio.to_thread.run_sync(collector.wait, lambda collector: collector.spans)
                journal.append([closed(heartbeat(2))])
                if is_cancelled:
                    agent.cancel()
        assert len(collector.named("heartbeat")) == 2


@pytest.mark.slow
async def test_an_exporter_that_dies_is_restarted_and_its_arguments_show_no_key(journal, monkeypatch, clock):
    """Every user of the machine can read the arguments of a process."""
    monkeypatch.setenv(
        "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://127.0.0.1:1"
    )  # the configuration has priority
    told_send, told = trio.open_memory_channel(10)
    with Collector() as collector:
        export = TraceExport(journal.path, f"{collector.endpoint}/v1/traces?key=sesame")
        async with exporter_process(export, told_send.send_nowait):
            journal.append([failed(heartbeat(1))])
            # If it is killed after the collector accepts and before the cursor is saved, it correctly sends
            # the trace again.
            await trio.to_thread.run_sync(wait_until, lambda: journal.cursor(traces.FAILED_CURSOR) == 1)
            (pid,) = exporters_of(journal)
            assert "sesame" not in cmdline(Path(f"/proc/{pid}/cmdline"))
            assert os.getsid(pid) == pid  # Ctrl-C in the terminal of the agent does not reach it
            os.kill(pid, signal.SIGKILL)
            with trio.fail_after(HANG_S):
                assert "ended with status -9" in await told.receive()
            journal.append([failed(heartbeat(2))])
            clock.jump(process_module.RESTART_FIRST_S)
            await trio.to_thread.run_sync(
                collector.wait, lambda collector: len(collector.named("heartbeat")) == 2
            )
    assert collector.paths == {"/v1/traces?key=sesame"}


async def test_a_line_of_the_exporter_may_arrive_in_two_parts():
    ours, theirs = trio.testing.memory_stream_one_way_pair()
    told = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(process_module._repeat_lines, theirs, told.append)
        for part in (b"one\ntw", b"o\n"):
            await ours.send_all(part)
            await trio.testing.wait_all_tasks_blocked()
        await ours.aclose()
    assert told == ["traces: one", "traces: two"]


async def test_the_exporter_gets_all_settings_of_the_export(monkeypatch):
    class Started(Exception): ...

    async def open_process(command, env, **_) -> None:
        found.append((command, env))
        raise Started

    found = []
    monkeypatch.setattr(trio.lowlevel, "open_process", open_process)
    with pytest.raises(ExceptionGroup):
        await export_rest(TraceExport(Path("a.journal"), "http://collector", "grpc", 0.25), print)
    ((command, environ),) = found
    words = dict(zip(command[3::2], command[4::2], strict=False))
    expected = {
        "--journal": "a.journal",
        "--protocol": "grpc",
        "--successes": "0.25",
        "--parent": str(os.getpid()),
    }
    assert words.items() >= expected.items()
    assert command[-2:] == ["--within", str(process_module.DRAIN_S)]
    assert environ["OTEL_EXPORTER_OTLP_ENDPOINT"] == "http://collector"


async def test_an_exporter_that_dies_repeatedly_is_restarted_after_growing_pauses(
    journal, monkeypatch, autojump_clock
):
    lives, told = iter([0, 0, 0, 0, 0, 0, 61, 0]), []
    enough = trio.Event()

    async def open_process(*_, **__):
        stderr = trio.testing.MemoryReceiveStream()
        stderr.put_eof()
        wait = partial(trio.sleep_until, trio.current_time() + next(lives, 0))
        return SimpleNamespace(
            stderr=stderr, wait=wait, returncode=1, terminate=lambda: None, kill=lambda: None
        )

    def say(text):
        told.append(text)
        if len(told) == 8:
            enough.set()

    monkeypatch.setattr(trio.lowlevel, "open_process", open_process)
    monkeypatch.setattr(Random, "uniform", lambda _, shortest, longest: longest)
    async with exporter_process(TraceExport(journal.path, None), say):
        await enough.wait()
    assert [text.split()[-2] for text in told[:8]] == ["1", "2", "4", "8", "16", "30", "1", "2"]


async def test_an_exporter_that_ignores_the_signal_to_end_is_killed(journal, mock_clock):
    """Otherwise the agent could not end."""
    async with exporter_process(TraceExport(journal.path, "http://127.0.0.1:1"), print):
        await trio.to_thread.run_sync(wait_until, lambda: exporters_of(journal))
        (pid,) = exporters_of(journal)
        os.kill(pid, signal.SIGSTOP)
        await trio.to_thread.run_sync(wait_until, lambda: "(stopped)" in cmdline(Path(f"/proc/{pid}/status")))
        mock_clock.autojump_threshold = 0.01
    assert trio.current_time() > process_module.DRAIN_S
    assert not exporters_of(journal)


@pytest.mark.slow
async def test_the_rest_of_a_journal_is_exported(journal):
    journal.append([failed(heartbeat(seq)) for seq in (1, 2)])
    with Collector() as collector:
        assert await export_rest(TraceExport(journal.path, collector.endpoint), print, within_s=HANG_S)
        assert len(collector.named("heartbeat")) == 2
    assert not any(journal.waiting().values())


@pytest.mark.parametrize("is_dead", [False, True], ids=["hangs", "is dead"])
async def test_the_wait_for_a_collector_that_accepts_nothing_is_bounded(journal, is_dead):
    journal.append([failed(heartbeat(1))])
    told: list[str] = []
    with Collector(lambda spans: HANG) as collector, trio.fail_after(HANG_S):
        endpoint = "http://127.0.0.1:1" if is_dead else collector.endpoint
        assert not await export_rest(TraceExport(journal.path, endpoint), told.append, within_s=0.3)
    assert journal.waiting()["traces.failures"] == 1
    assert "time is up" in told[-1] or (is_dead and "not exported" in told[-1])
    assert not exporters_of(journal)


async def test_an_exporter_that_cannot_start_does_not_report_success(tmp_path):
    """Without a cursor there is no backlog, which must not count as finished."""
    told: list[str] = []
    assert not await export_rest(TraceExport(tmp_path / "none.sqlite", "http://127.0.0.1:1"), told.append)
    assert told


AGENT = """
import sys, trio
from pathlib import Path
from random import Random
from canary.outputs.traces.process import TraceExport, exporter_process
async def main():
    async with exporter_process(TraceExport(Path(sys.argv[1]), sys.argv[2]), print):
        await trio.sleep_forever()
trio.run(main)
"""


def test_an_exporter_ends_when_its_agent_was_killed(journal):
    with Collector() as collector:
        agent = subprocess.Popen(
            [sys.executable, "-c", AGENT, journal.path, collector.endpoint], cwd=REPOSITORY
        )
        try:
            journal.append([failed(heartbeat(1))])
            collector.wait(lambda collector: collector.spans)
        finally:
            agent.kill()
            agent.wait()
        journal.append([failed(heartbeat(2))])
        wait_until(lambda: not exporters_of(journal))
    assert journal.cursor(traces.FAILED_CURSOR) == len(collector.named("heartbeat"))


def exporters_of(journal):
    command = f"canary.outputs.traces.exporter\0--journal\0{journal.path}"
    return [
        int(path.parent.name) for path in Path("/proc").glob("[0-9]*/cmdline") if command in cmdline(path)
    ]


def cmdline(path):
    try:
        return path.read_text()
    except OSError:
        return ""


# --- rounds of probes ---------------------------------------------------------------------------------------


def test_the_first_failure_of_a_round_exports_all_its_probes_once(journal):
    shared = ProbeStep("send", PROBERS[NODES[0]], 100.0, 100.001, span_id="ab" * 8)
    edit, delete = (replace(probed(name), steps=(shared,)) for name in ("edit", "delete"))
    assert not exported(journal, edit, delete, probed(node=NODES[1]), successes=0.0).spans
    names = [span.name for span in exported(journal, refused(probed("search")), successes=0.0).spans]
    assert names == ["round", "probe edit", "step send", "probe delete", "probe search", "step search"]
    names = [span.name for span in exported(journal, probed("catch_up"), successes=0.0).spans]
    assert names == ["probe catch_up", "step catch_up"]
    assert not any(journal.waiting().values())


def test_probes_wait_for_a_collector_that_is_down(journal):
    answers = iter([StatusCode.UNAVAILABLE, StatusCode.UNAVAILABLE])
    journal.append([probed(broken=NODES[1:2])])
    with GrpcCollector(lambda spans: next(answers, StatusCode.OK)) as collector:
        drain(journal, collector, protocol="grpc")
    assert sorted(span.name for span in collector.spans) == ["probe edit", "result", "round", "step edit"]


# --- bugs ---------------------------------------------------------------------------------------------------


def test_a_row_whose_spans_cannot_be_made_is_counted_and_holds_up_no_other(journal, monkeypatch):
    def broken_spans_of(result, author, builds):
        if result.heartbeat.id == heartbeat(1).id:
            raise KeyError
        return spans_of(result, author, builds)

    spans_of = rows.spans_of
    monkeypatch.setattr(rows, "spans_of", broken_spans_of)
    journal.append([failed(heartbeat(seq)) for seq in (1, 2)])
    with Collector() as collector:
        assert drain(journal, collector).startswith("KeyError in ")
        assert len(collector.named("heartbeat")) == 1
    assert journal.dropped() == {f"refused_{traces.FAILED_CURSOR}": 1}


async def test_a_bug_beside_the_exporter_ends_its_process_and_is_counted(journal, monkeypatch):
    async def broken_repeat_lines(*_):
        raise KeyError

    reported = trio.Event()
    monkeypatch.setattr(process_module, "_repeat_lines", broken_repeat_lines)
    with supervising(lambda _: reported.set(), Random(1)) as supervisor, trio.fail_after(HANG_S):
        async with exporter_process(TraceExport(journal.path, "http://127.0.0.1:1"), print):
            await reported.wait()
    assert supervisor.bugs.keys() == {"export of traces"}
    assert not exporters_of(journal)
