"""Tests the command `canary` as users run it: arguments, output and exit codes, with real sockets.

Most commands run in the process of the test. `tests/cli/test_on_cluster.py` has those that need a chat.
"""

import dataclasses
import json
import re
import signal
import socket
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import httpx
import pytest
import trio
from click.testing import CliRunner
from rich.console import Console

from canary.cli import cli
from canary.cli.actions.config_details import _month_table, _plan_table, _promise_table
from canary.cli.actions.gate import _CandidateWarning
from canary.events import Acked, Attached, CanaryName, HeartbeatId
from canary.journal import open_journal
from canary.judge.detector import promise
from canary.plan import make_plan
from canary.usage import usage_of
from tests.cli.virtual_time import invoke_in_virtual_time
from tests.drivers.https_server import tls_pair
from tests.outputs.receiver import Receiver
from tests.outputs.records import closed, failed, heartbeat
from tests.support.ports import free_port
from tests.support.proving import ROOT, Done, canary, canary_running, invoke
from tests.support.simulated import demo_config

NET = 70
SECRET = "a secret that must never be seen anywhere"
DEADLINE_S = 100.0
"""A deadline of heartbeats that is reached only by a command which waits for it without need."""

GOOD = """\
fleet = "test"

[heartbeat]
period = "1s"

[regions.us-east]
watches = ["us-east"]

[shards.us-east]
api_key = "key"
secret_env = "CHAT_SECRET"

[shards.us-east.nodes]
us-east-1 = "http://127.0.0.1:1"
us-east-2 = "http://127.0.0.1:1"
"""


@pytest.fixture
def regions(tmp_path: Path) -> Any:
    """Return a function that writes GOOD with some changes to a file and returns its path."""

    def write(*changes: tuple[str, str], text: str = GOOD) -> Path:
        for old, new in changes:
            assert old in text
            text = text.replace(old, new, 1)
        path = tmp_path / "regions.toml"
        path.write_text(text)
        return path

    return write


def on(path: Path, *words: object, run: Callable[..., Done] = invoke, **options: Any) -> Done:
    """Run `canary WORDS` with this configuration, and with SECRET in the environment variable that it
    names.
    """
    return run(*words, "--config", path, secret=SECRET, CHAT_SECRET=SECRET, **options)


def flat(text: str) -> str:
    """Return the text with every run of white space replaced by one space."""
    return " ".join(text.split())


@pytest.mark.usefixtures("rough_promises")
def test_config_shows_the_plan_and_its_load(regions):
    done = on(regions(), "config", "--details")
    assert done.code == 0
    assert done.stderr == ""
    # 2 nodes and one region give 2 clients and 4 routes. Each client receives from both senders.
    # The limit is 60 sends a minute.
    assert "us-east 2 2 2 4 2 of 5 60 of 60" in flat(done.stdout)


def test_the_tables_of_the_plan_do_not_wrap_inside_words():
    plan = make_plan(demo_config(), Random(1))
    console = Console(width=80, color_system=None)
    with console.capture() as shown:
        console.print(_plan_table(plan), _month_table(usage_of([plan]), (), False))
    words = set(shown.get().split())
    assert {"shard", "senders", "receivers", "outsiders", "routes", "connections", "messages"} <= words
    assert {"live", "messages/s", "client", "sends/min", "user", "us-east", "singapore"} <= words


def test_the_tables_of_the_plan_have_the_whole_name_of_a_shard():
    config, name = demo_config(), "production-asia"
    shards = tuple(dataclasses.replace(shard, name=name, region="us-east") for shard in config.shards[:1])
    regions = tuple(dataclasses.replace(region, watches=(name,)) for region in config.regions)
    plan = make_plan(dataclasses.replace(config, shards=shards, regions=regions), Random(1))
    console = Console(width=80, color_system=None)
    for table in (_plan_table(plan), _month_table(usage_of([plan]), (), False)):
        with console.capture() as shown:
            console.print(table)
        assert shown.get().splitlines()[-1].split()[0] == name


def test_the_detection_times_fit_into_eighty_columns_without_a_break():
    slow, quick = promise.Delay(1309.2, 2231.4), promise.Delay(18.84, 33.12)
    found = tuple(
        promise.LossDelays(0.01, extent, quick, slow if extent is promise.LossExtent.ROUTE else quick)
        for extent in promise.LossExtent
    )
    console = Console(width=80, color_system=None)
    with console.capture() as shown:
        console.print(_promise_table(promise.Promise(("us-east",), 18, found)))
    assert flat(shown.get().splitlines()[-1]) == "1% 19 / 33 1309 / 2231" + " 19 / 33" * 4


# --- the configuration file ---------------------------------------------------------------------------------


OPTIONAL = """
[agent]
control = ["https://example.com"]

[maintenance.nightly]
start = "02:30"
duration = "45m"
time_zone = "Asia/Tokyo"
why = "backup"
"""


def test_config_shows_the_times_of_alerts_the_control_target_and_the_next_maintenance_in_utc(regions):
    done = on(regions(text=GOOD + OPTIONAL), "config", "--details")
    shown = flat(done.stdout)
    # the time for a complete loss: half a period, two more heartbeats, the pause allowance, and the time that
    # counts as silence
    assert "all 1.9 / 2.4 5.9 / 6.4" in shown
    assert all(f"{share} " in shown for share in ("66%", "20%", "5%", "1%"))
    assert "at most one PAGE in 30 d and one SUSPECT in 1 h" in shown
    assert "only while https://example.com can be reached" in shown
    assert re.search(
        r"\nplanned  \S+ 17:30:00 UTC to \S+ 18:15:00 UTC  all shards\n  backup \[nightly-\d{8}\]\n$",
        done.stdout,
    )


@pytest.mark.usefixtures("rough_promises")
def test_config_prints_the_plan_as_json(regions):
    plan = on(regions(text=GOOD + OPTIONAL), "config", "--json").json
    members = [one["name"] for one in plan["canaries"] if one["member"]]
    assert members == ["us-east-at-us-east-1", "us-east-at-us-east-2"]
    assert len(plan["routes"]) == 4
    assert plan["loads"][0]["live_per_client_per_s"] == 2
    assert plan["false_alarms"] == {"suspect_every_s": 3600, "page_every_s": 30 * 86400}
    (promise,) = plan["promises"]
    assert (promise["shards"], promise["routes"], len(promise["flagged"])) == (["us-east"], 4, 15)
    assert (plan["control"], plan["maintenance"][-1]["why"]) == (["https://example.com"], "backup")


@pytest.mark.usefixtures("rough_promises")
def test_config_shows_the_further_agents_of_a_region_and_their_usage_together(regions):
    place = regions(('watches = ["us-east"]', 'watches = ["us-east"]\ninstances = ["b"]'))
    first = flat(on(place, "config", "--details").stdout)
    second = flat(on(place, "config", "--details", "--instance", "b").stdout)
    assert "Accounts and calls include a further agent: canary run --instance b" in first
    assert (
        "usage of all agents in a month of 30 days shard users connections messages stored calls "
        "us-east 8 up to 16" in first
    )
    assert "fleet test, agent b: a heartbeat of each sender every 1 s" in second
    assert "us-east 4 up to 8" in second
    plan = on(place, "config", "--json", CANARY_INSTANCE="b").json
    assert (plan["instance"], plan["canaries"][0]["name"]) == ("b", "us-east-at-us-east-1-agent-b")
    assert on(place, "config", "--json").json["instances"] == ["b"]
    assert "days (`[journal] size_max`), and their sums for 13 months." in first
    assert on(place, "config", "--instance", "c").complaints == [
        f'{place}: regions: there is no instance `c`; there are b. Add it with `instances = ["c"]`'
    ]


@pytest.mark.usefixtures("rough_promises")
def test_config_names_the_region_whose_agents_it_counts(regions):
    place = regions(
        (
            'watches = ["us-east"]',
            (
                'watches = ["us-east"]\ninstances = ["b"]\n[regions.eu]\nwatches = ["us-east"]\n'
                'instances = ["b"]'
            ),
        )
    )
    usage = "in a month of 30 days shard users connections messages stored calls us-east"
    of_one, of_all = on(place, "config", "--details", "--region", "us-east"), on(place, "config", "--details")
    assert f"usage of all agents in us-east {usage} 8 " in flat(of_one.stdout)
    assert f"usage of all agents {usage} 12 " in flat(of_all.stdout)


EVERY_MISTAKE = """\
fleet = "test"

[heartbeat]
periode = "1s"
deadline = "5"

[regions.us-east]
watches = ["us-east", "us-eats", "us-eats", "other"]

[shards.us-east]
api_key = "key"
[shards.us-east.nodes]
us-east-1 = "127.0.0.1:1"

[shards.other]
region = "mars"
api_key = "key"
secret_env = "NOT_SET_HERE"
[shards.other.nodes]
us-east-1 = "http://127.0.0.1:1"

[shards.third]
region = "us-east"
api_key = 5
secret_file = "/nowhere/secret"
[shards.third.nodes]
"""


def test_config_reports_all_errors_at_once_each_with_its_line_and_key(regions):
    path = regions(text=EVERY_MISTAKE)
    done = on(path, "config")
    assert done.code == 2
    assert done.stdout == ""
    assert [line.removeprefix(f"{path}: line ").split(": ")[:2] for line in done.complaints] == [
        ["4", "heartbeat.periode"],
        ["5", "heartbeat.deadline"],
        ["8", "regions.us-east.watches"],
        ["8", "regions.us-east.watches"],
        ["10", "shards.us-east.secret"],
        ["13", "shards.us-east.nodes.us-east-1"],
        ["16", "shards.other.region"],
        ["18", "shards.other.secret_env"],
        ["20", "shards.other.nodes.us-east-1"],
        ["22", "shards.third"],
        ["24", "shards.third.api_key"],
        ["25", "shards.third.secret_file"],
        ["26", "shards.third.nodes"],
    ]
    for words in (
        "unknown key; did you mean `period`?",
        "missing secret: give either `secret_env` or `secret_file`",
        "missing secret: the environment variable NOT_SET_HERE is not set",
        "missing secret: cannot read /nowhere/secret: No such file or directory",
        "duplicate name: shard `us-east` has a node of this name",
        '"127.0.0.1:1" is not a URL; write it like "https://chat.example.com"',
        "there is no shard `us-eats`; did you mean `us-east`?",
    ):
        assert words in done.stderr


@pytest.mark.parametrize(
    ("old", "new", "complaint"),
    [
        ('period = "1s"', 'period = "1s', "line 4: not TOML"),
        ('period = "1s"', 'period = "250ms"', "the limit is 5. A period of 0.4s keeps it"),
        ('secret_env = "CHAT_SECRET"', f'secret = "{SECRET}"', "a secret must not be in this file"),
    ],
)
def test_an_invalid_configuration_is_refused_with_the_reason_and_without_its_secret(
    regions, old, new, complaint
):
    done = on(regions((old, new)), "config")
    assert (done.code, done.stdout) == (2, "")
    assert complaint in done.complaints[0]


# --- the arguments -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["check", "mars"], "there is no region `mars`; there are us-east"),
        (["check", "--shard", "mars"], "there is no shard `mars`; there are us-east"),
        (["check", "--heartbeats", "0"], "0 is not in the range x>=1"),
        (["check", "--max-p95", "fast"], '"fast" is not a duration; write it like "500ms"'),
        (["check", "--max-p99", "0s"], "--max-p99 must be more than zero, such as 300ms"),
        (["check", "--watch", "--quiet"], "--quiet applies to a single check, not to --watch"),
        (["check", "--quiet", "--json"], "use --quiet or --json, not both"),
        (["alerts", "--test"], "no alert destination is configured; add a table [alerts.NAME]"),
        (["run", "--region", "mars"], "there is no region `mars`; there are us-east"),
        (["run", "--shard", "mars"], "there is no shard `mars`; there are us-east"),
        (["config", "--shard", "mars"], "there is no shard `mars`; there are us-east"),
        (["run", "--for", "5 years"], '"5 years" is not a duration; write it in days: "1825d"'),
        (["gate", "--candidate", "x", "--exclude-loss", "0.2%"], "loss of 0.001; give at least 0.005"),
        (["gate", "--candidate", "x", "--exclude-loss", "some"], '"some" is not a share'),
        (["gate", "--candidate", "x", "--timeout", "soon"], '"soon" is not a duration'),
        (["gate", "--candidate", "x", "--shard", "mars"], "there is no shard `mars`"),
        (["rehearse", "2020-12-10"], "no scenario `2020-12-10`; there are 2020-12-09, 2020-12-09-gated"),
        (["rehearse", "2020-12-09", "--pace", "0"], "0.0 is not in the range x>=0.1"),
        (["rehearse"], "give a SCENARIO, or --all for the catalogue of faults"),
        (["rehearse", "2020-12-09", "--all"], "give either a SCENARIO, or --all or --only"),
        (["rehearse", "--all", "--otlp", "http://x"], "--otlp applies only to a SCENARIO"),
        (["rehearse", "--all", "--listen", "127.0.0.1:1"], "--listen applies only to a SCENARIO"),
        (["rehearse", "--only", "late"], "the catalogue has no fault `late`; similar names: late-8s"),
        (["rehearse", "--all", "--repeat", "0"], "0 is not in the range x>=1"),
        (["rehearse", "2020-12-09", "--keep", "."], ". exists already; give a new directory"),
        (["rehearse", "2020-12-09", "--keep", "/dev/null/x"], "cannot create /dev/null/x: Not a directory"),
    ],
    ids=lambda given: " ".join(given[:2]) if isinstance(given, list) else "",
)
def test_an_invalid_argument_is_an_error_that_lists_the_valid_ones(regions, words, complaint):
    done = on(regions(), *words)
    assert done.code == 2
    assert complaint in done.stderr


@pytest.mark.parametrize(
    ("old", "new", "complaint"),
    [
        ('do = "end"', 'do = "explode"', "there is no step `explode`; there are deploy, rollback"),
        ("nodes = 1", "nodes = ", "Invalid value (at line 7, column 9)"),
    ],
)
def test_an_error_in_a_scenario_file_is_reported_in_one_line(regions, tmp_path, old, new, complaint):
    text = Path("scenarios/2020-12-09-one-node.toml").read_text()
    assert old in text
    (tmp_path / "mine.toml").write_text(text.replace(old, new, 1))
    done = on(regions(), "rehearse", tmp_path / "mine.toml")
    assert done.code == 2
    (line,) = done.complaints
    assert line.startswith("scenario mine: ")
    assert complaint in line


@pytest.mark.parametrize(
    "command", ["check", "run", "rehearse", "incidents", "init", "report", "trace", "config"]
)
def test_the_help_of_each_command_shows_an_example_and_the_exit_codes(command):
    help_text = CliRunner().invoke(cli, [command, "--help"]).output
    before_options = help_text[: help_text.index("Options:")]
    assert f"\n  canary {command}" in before_options
    codes = re.search(r"Exit(?: codes:)? 0 .* 2 ", flat(before_options))
    assert codes


# --- shards that do not answer or are another service -------------------------------------------------------


async def busy_proxy(stream: trio.SocketStream) -> None:
    """Answer as a proxy whose chat service is down."""
    page = b"<html>a page</html>"
    await stream.receive_some()
    await stream.send_all(
        b"HTTP/1.1 503 Busy\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s" % (len(page), page)
    )


async def silent_server(stream: trio.SocketStream) -> None:
    await stream.receive_some()


async def ssh_server(stream: trio.SocketStream) -> None:
    await stream.send_all(b"SSH-2.0-OpenSSH_9.2\r\n")
    await stream.receive_some()
    await stream.send_all(b"Invalid SSH identification string.\r\n")


async def serve(listener: socket.socket, answer: Callable[[trio.SocketStream], Awaitable[None]]) -> None:
    async def handle(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            await answer(stream)
            await stream.send_eof()
            async for _ in stream:
                pass  # closing earlier would send a reset, which can arrive before the text

    await trio.serve_listeners(handle, [trio.SocketListener(trio.socket.from_stdlib_socket(listener))])


def check_of(regions: Any, answer: Callable[[trio.SocketStream], Awaitable[None]]) -> tuple[Done, int]:
    """Return the result of `canary check` for a server that answers so, and the port of that server."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        path = regions(text=GOOD.replace("127.0.0.1:1", f"127.0.0.1:{port}"))
        return on(path, "check", run=invoke_in_virtual_time, server=partial(serve, listener, answer)), port


NOT_OURS = "does not speak Stream Chat's protocol"


@pytest.mark.parametrize(
    ("status", "has_tls", "scheme", "complaint"),
    [
        pytest.param(404, False, "http", f"{NOT_OURS}: HTTP 404", id="404"),
        pytest.param(200, False, "http", f"{NOT_OURS}: HTTP 200", id="200"),
        pytest.param(404, False, "https", "does not speak TLS", id="no TLS"),
        pytest.param(404, True, "https", "its certificate fails", id="own CA"),
    ],
)
def test_a_shard_with_another_protocol_is_reported_in_one_line(regions, status, has_tls, scheme, complaint):
    with Receiver(lambda _: status, tls=tls_pair()[0] if has_tls else None) as server:
        server.body = b"<html>a page</html>"
        url = f"{scheme}://{server.url.partition('://')[2]}"
        done = on(regions(text=GOOD.replace("http://127.0.0.1:1", url)), "check")
    assert done.code == 2
    (line,) = done.complaints
    assert url in line
    assert complaint in line


def test_a_shard_that_does_not_answer_in_http_is_reported_in_one_line(regions):
    done, port = check_of(regions, ssh_server)
    assert done.code == 2
    (line,) = done.complaints
    assert f"127.0.0.1:{port}/users {NOT_OURS}: its answer begins with b'SSH-2.0" in line


@pytest.mark.parametrize(
    ("answer", "complaint", "code"),
    [
        pytest.param(busy_proxy, "refused the test client: HTTP 503", 1, id="503"),
        pytest.param(silent_server, "no answer from", 3, id="no answer"),
    ],
)
def test_a_check_waits_for_a_shard_that_may_still_be_starting_and_then_fails_if_it_answers(
    regions, answer, complaint, code
):
    """A server that closes connections without an answer looks the same as a shard that is starting."""
    done, port = check_of(regions, answer)
    assert done.code == code
    assert complaint in flat(done.stdout)
    assert f"127.0.0.1:{port}" in done.stdout


@pytest.mark.slow
def test_a_rehearsal_whose_address_is_in_use_is_reported_in_one_line(regions, tmp_path):
    with socket.create_server((f"127.{NET + 2}.0.1", 8800)):
        words = ["rehearse", "2020-12-09-one-node", "--net", NET + 1, "--keep", tmp_path / "kept"]
        done = on(regions(), *words, run=canary)
    assert done.code == 3
    assert f"127.{NET + 2}.0.1:8800 is in use" in done.complaints[-1]
    assert len(done.complaints) == 2  # one line reports that the cluster starts, the other that it failed


def test_a_file_that_is_not_a_journal_is_refused_and_not_changed(regions, tmp_path):
    journal = tmp_path / "letter.txt"
    journal.write_text("Dear Sir or Madam, this is not a database, however long it may be. " * 99)
    before = journal.read_bytes()
    run = on(regions(), "run", "--for", "1s", "--journal", journal)
    for done in (run, invoke("incidents", "--journal", journal)):
        assert done.code == 2
        (line,) = done.complaints
        assert f"{journal}" in line
        assert "not a" in line
    assert journal.read_bytes() == before


# --- journals -----------------------------------------------------------------------------------------------


def test_a_journal_that_cannot_be_written_is_reported_in_one_line(regions, tmp_path):
    (tmp_path / "file").write_text("in the way of a directory")
    journal = tmp_path / "file" / "journal.sqlite"
    done = on(regions(), "run", "--for", "1s", "--journal", journal)
    assert done.code == 2
    assert done.complaints == [f"cannot write the journal {journal}: File exists"]


# --- one heartbeat ------------------------------------------------------------------------------------------


@pytest.fixture
def journal(tmp_path):
    """Return a journal with a delivered heartbeat, a failed one, and another delivered one."""
    path = tmp_path / "canary.sqlite"
    with open_journal(path, "test", 0.0) as journal:
        journal.append([closed(heartbeat(1)), failed(heartbeat(2)), closed(heartbeat(3))])
    return path


def test_trace_shows_the_spans_of_the_last_failed_heartbeat(journal):
    done = invoke("trace", "--last-failed", "--journal", journal)
    assert done.code == 0, done.stderr
    assert heartbeat(2).id in done.stdout
    assert "UNDELIVERED" in done.stdout
    assert "audit replayed" in done.stdout
    assert done.stdout.startswith("UNDELIVERED")
    assert "Next:" not in done.stdout, "no incident is open"


def test_trace_of_a_delivered_heartbeat_suggests_the_last_failed_one(journal):
    assert f"canary trace --last-failed --journal {journal}" in invoke("trace", "--journal", journal).stdout


def test_trace_finds_a_heartbeat_by_its_id_by_its_trace_id_or_as_the_last_one(journal):
    for words in ([heartbeat(2).id], [heartbeat(2).trace_id], ["--last-failed"]):
        done = invoke("trace", *words, "--json", "--journal", journal)
        assert (done.json["heartbeat"]["seq"], done.json["trace_id"]) == (2, heartbeat(2).trace_id)
    assert invoke("trace", "--json", "--journal", journal).json["heartbeat"]["seq"] == 3


def test_an_unknown_heartbeat_is_reported_in_one_line(journal, tmp_path):
    done = invoke("trace", "e1.unknown.7", "--journal", journal)
    assert done.code == 2
    (line,) = done.complaints
    assert "no heartbeat e1.unknown.7" in line
    assert invoke("trace", "--last-failed", "x", "--journal", journal).code == 2
    assert invoke("trace", cwd=tmp_path / "..").code == 2


@pytest.mark.slow
def test_a_second_signal_ends_a_run_without_waiting_for_verdicts(regions, tmp_path):
    """After the first signal the run waits for the verdicts on open heartbeats."""
    path = regions(('period = "1s"', f'period = "1s"\ndeadline = "{DEADLINE_S:g}s"'))
    words = ["run", "--json", "--config", path, "--journal", tmp_path / "journal.sqlite"]
    environ = {"CHAT_SECRET": SECRET}
    with canary_running(*words, out=tmp_path / "run.jsonl", environ=environ) as running:
        running.wait_event("detached")
        running.process.send_signal(signal.SIGTERM)
        time.sleep(0.2)
        assert running.end(signal.SIGINT, within_s=DEADLINE_S / 2) == 0
    assert [json.loads(line) for line in (tmp_path / "run.jsonl").read_text().splitlines()]


# --- the HTTP endpoint of an agent --------------------------------------------------------------------------


@pytest.mark.slow
def test_an_agent_whose_shard_is_down_is_healthy_and_ready_and_serves_metrics_of_the_failure(
    regions, tmp_path
):
    """If it were unhealthy, it would be restarted, or no longer scraped, just when its metrics show a
    failure.
    """
    words = ["run", "--json", "--config", regions(), "--journal", tmp_path / "journal.sqlite"]
    environ = {"CHAT_SECRET": SECRET}
    port = free_port()
    listening = ("--listen", f"127.0.0.1:{port}")
    with canary_running(*words, *listening, out=tmp_path / "run.jsonl", environ=environ) as running:
        running.wait_event("skipped")
        for page in ("healthz", "readyz"):
            assert httpx.get(f"http://127.0.0.1:{port}/{page}").json()["ok"] is True
        metrics = httpx.get(f"http://127.0.0.1:{port}/metrics").text
        assert 'canary_sessions{fleet="test",shard="us-east",region="us-east",state="attached"} 0' in metrics
        assert 'canary_heartbeats_skipped_total{fleet="test",shard="us-east"' in metrics
        assert SECRET not in metrics
        assert running.end(signal.SIGTERM) == 0


def test_a_listen_address_in_use_is_reported_before_anything_is_sent(regions, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        done = on(regions(), "run", "--listen", address, "--journal", tmp_path / "journal.sqlite")
    assert done.code == 2
    (line,) = done.complaints
    assert line == (
        f"cannot listen on {address}: Address already in use; if another agent uses the address, "
        "give this agent another one with --listen"
    )


def test_with_port_fallback_an_agent_takes_a_free_port_and_names_it(regions, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        path = regions(text=f'{GOOD}[metrics]\nlisten = "{address}"\nport_fallback = true\n')
        words = "run", "--for", "1s", "--listen", address, "--journal", tmp_path / "journal.sqlite"
        done = on(path, *words, run=invoke_in_virtual_time)
    assert done.code == 3
    assert re.search(rf"{address} is in use, so this agent listens on (?!{address})127.0.0.1:", done.stderr)


def test_port_fallback_does_not_move_an_address_that_other_machines_use(regions, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f":{taken.getsockname()[1]}"
        path = regions(text=f'{GOOD}[metrics]\nlisten = "{address}"\nport_fallback = true\n')
        done = on(path, "run", "--journal", tmp_path / "journal.sqlite", run=invoke_in_virtual_time)
    assert (done.code, "Address already in use" in done.stderr) == (2, True)


def test_a_run_with_a_time_limit_ignores_the_configured_listen_address(regions, tmp_path):
    """Scheduled runs may overlap with each other and with the agent that uses the configured address."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        configured = f'[metrics]\nlisten = "127.0.0.1:{taken.getsockname()[1]}"\n'
        path = regions(text=GOOD + configured)
        done = on(
            path, "run", "--for", "1s", "--journal", tmp_path / "journal.sqlite", run=invoke_in_virtual_time
        )
    assert (done.code, "cannot listen" in done.stderr) == (3, False)


def test_config_prints_the_shipped_example(tmp_path):
    example = invoke("config", "--example", cwd=tmp_path)
    assert (example.code, example.stdout) == (0, (ROOT / "regions.toml").read_text())


def test_a_gate_warns_once_if_no_node_runs_the_candidate(capsys):
    warning = _CandidateWarning("7.3.l", due_at=10.0)
    for at in (1.0, 9.0, 11.0, 12.0):
        warning.observe(Attached(CanaryName("a"), at, "node-1", "7.3.1", "c"))
    (line,) = capsys.readouterr().err.splitlines()
    assert line == "canary: no node runs build `7.3.l` yet; found: 7.3.1"


@pytest.mark.parametrize(
    "found",
    [
        Attached(CanaryName("b"), 2.0, "node-2", "7.3.1", "c"),
        Acked(HeartbeatId("e.a.1"), 2.0, "node-2", "7.3.1"),
    ],
)
def test_a_gate_does_not_warn_if_a_node_runs_the_candidate(capsys, found):
    """Behind one address, the node that accepts a message need not be one that a canary is connected to."""
    warning = _CandidateWarning("7.3.1", due_at=10.0)
    warning.observe(found)
    for at in (3.0, 11.0):
        warning.observe(Attached(CanaryName("a"), at, "node-1", "7.3.0", "c"))
    assert capsys.readouterr().err == ""


# --- the gate -----------------------------------------------------------------------------------------------


def test_a_gate_without_a_reachable_shard_is_inconclusive_after_its_timeout(regions, tmp_path):
    report = tmp_path / "gate.xml"
    words = ["gate", "--candidate", "x", "--timeout", "2s", "--json", "--junit", report]
    done = on(regions(), *words, run=invoke_in_virtual_time)
    assert done.code == done.json["exit"] == 3
    assert (done.json["answer"], done.json["reason"]) == ("inconclusive", "no-candidate")
    assert done.json["took_s"] >= 2
    assert 'error type="no-candidate"' in report.read_text()


def test_a_report_that_cannot_be_written_does_not_change_the_exit_code(regions):
    words = ["gate", "--candidate", "x", "--timeout", "1s", "--junit", "/dev/null/gate.xml"]
    done = on(regions(), *words, run=invoke_in_virtual_time)
    assert done.code == 3
    assert done.complaints == ["cannot write /dev/null/gate.xml: Not a directory"]
    assert done.stdout.startswith("INCONCLUSIVE: no heartbeat passed a node that runs x")


# --- alert destinations -------------------------------------------------------------------------------------

ALERTED = (
    GOOD
    + """
[alerts.hook]
kind = "webhook"
url = "{url}"
secret_env = "HOOK"

[alerts.chat]
kind = "slack"
url_env = "CHAT"
"""
)
SIGNING_KEY = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"


def alerting(regions: Any, receiver: Receiver, *words: object, run: Callable[..., Done] = invoke) -> Done:
    place = regions(text=ALERTED.replace("{url}", receiver.url))
    return on(place, "alerts", *words, run=run, HOOK=SIGNING_KEY, CHAT=f"{receiver.url}/{SECRET.split()[1]}")


@pytest.mark.slow
def test_a_test_alert_is_sent_to_every_destination(regions):
    with Receiver() as receiver:
        done = alerting(regions, receiver, "--test", run=canary)
        assert sorted(request.path for request in receiver.requests) == ["/", "/secret"]
    assert (done.code, done.stdout, done.stderr) == (0, "chat: accepted\nhook: accepted\n", "")


def test_a_refused_test_alert_is_reported_with_its_destination_and_reason(regions):
    with Receiver(lambda _: 401) as receiver:
        done = alerting(regions, receiver, "--test", "--json")
    assert done.code == 1
    assert done.json[1] == {"name": "hook", "accepted": False, "why": "HTTP 401"}


def test_alert_destinations_are_listed_without_their_urls(regions):
    with Receiver() as receiver:
        done = alerting(regions, receiver)
        assert receiver.requests == []
    assert (done.code, done.stdout) == (0, "hook: webhook\nchat: slack\n")


def test_config_needs_the_secrets_of_alert_destinations_and_a_check_of_an_unreachable_shard_does_not(regions):
    place = regions(text=ALERTED.replace("{url}", "http://127.0.0.1:1"))
    assert "the environment variable CHAT is not set" in on(place, "config").stderr
    done = on(place, "check", run=invoke_in_virtual_time)
    assert (done.code, "CHAT" in done.stderr) == (3, False)
    assert "no answer from http://127.0.0.1:1/users" in flat(done.stdout)


@pytest.mark.slow
def test_an_alert_receiver_that_others_can_listen_to_is_reported(regions):
    """An Alertmanager inside a cluster usually has no TLS. A token must not be sent to it so."""
    text = (
        ALERTED.replace("{url}", "http://hook.example.com")
        + """
[alerts.local]
kind = "alertmanager"
url = "http://alertmanager:9093"

[alerts.token]
kind = "alertmanager"
url = "http://alertmanager:9093"
token_env = "TOKEN"
"""
    )
    secrets = {"HOOK": SIGNING_KEY, "CHAT": "http://127.0.0.1:1/x", "TOKEN": "a token"}
    done = on(regions(text=text), "config", run=canary, **secrets)
    assert done.code == 0
    assert [line.partition(": ")[0] for line in done.stderr.splitlines()] == ["alerts.hook", "alerts.token"]
    assert "has no TLS" in done.stderr


# --- files of a spot check ----------------------------------------------------------------------------------


def test_a_check_refuses_to_write_to_an_existing_journal(regions, tmp_path):
    """The journal may belong to an agent, and its open incident would change the result of the check."""
    (tmp_path / "canary.sqlite").touch()
    done = on(regions(), "check", "--journal", tmp_path / "canary.sqlite")
    assert done.code == 2
    (line,) = done.complaints
    assert line.endswith("exists already; a check needs a journal of its own: name a new file")


def test_a_check_without_a_temporary_directory_names_the_remedy(regions, monkeypatch):
    monkeypatch.setattr(
        tempfile, "tempdir", "/nowhere"
    )  # a folder that does not exist, because root may write everywhere else
    monkeypatch.setenv("CHAT_SECRET", SECRET)
    done = CliRunner().invoke(cli, ["check", "--config", str(regions())])
    assert done.exit_code == 2
    assert done.stderr == (
        "canary: cannot write a temporary directory (No such file or directory); "
        "set TMPDIR, or name a file with --journal\n"
    )


def test_a_quiet_check_that_is_not_healthy_prints_only_the_diagnosis_and_the_next_step(regions):
    done = on(regions(), "check", "--quiet", run=invoke_in_virtual_time)
    assert done.code == 3
    first, *rows, step, example = done.stdout.splitlines()
    assert first == "INCONCLUSIVE  us-east: 100% of new connections fail (connection refused)."
    assert [row.split()[0] for row in rows] == ["connect", "send", "receive", "history"]
    assert example.startswith("Example: us-east-at-us-east-1-check has no session (and 3 more): ")
    assert step.startswith("  Next: check the address")
    assert done.stderr == ""
