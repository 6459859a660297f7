"""What `canary check` does with the traces of failed heartbeats."""

import tempfile
from dataclasses import replace
from random import Random

import pytest
from click.testing import CliRunner

from canary.api.spot_check import CHECK_BEATS, beats_for
from canary.cli.actions.check_run import CommandCheck
from canary.cli.actions.check_watch import _Watch
from canary.cli.actions.journal_file import CommandJournal
from canary.cli.check import check as check_command
from canary.config import Traces
from canary.journal import open_journal
from canary.judge.spotcheck.latency import LatencyLimit
from canary.outputs.console.summary import diagnosis_text, summarise
from canary.plan import make_plan
from tests.outputs.collector import Collector
from tests.outputs.console.summaries import limited
from tests.outputs.records import closed, failed, heartbeat
from tests.support.proving import HANG_S
from tests.support.simulated import demo_config


@pytest.mark.parametrize(
    ("status", "is_exported"),
    [(200, True), (400, False), (503, False)],
    ids=["accepts", "refuses", "is down"],
)
async def test_the_journal_is_kept_unless_the_collector_has_all_traces(tmp_path, status, is_exported):
    """It is the only record of the failure otherwise."""
    file = CommandJournal(tmp_path / "journal.sqlite", is_kept=False)
    with open_journal(file.path, "demo", 0.0, trace_view="http://traces/{trace_id}") as journal:
        journal.append([failed(heartbeat())])
    # A collector that refuses an empty request too is not taken for one that refuses the spans.
    with Collector(lambda spans: status if spans or status == 503 else 200) as collector:
        config = replace(demo_config(), traces=Traces(endpoint=collector.endpoint))
        check = CommandCheck(
            make_plan(config, Random(1)), "canary check", export_s=1.0 if status == 503 else HANG_S
        )
        found = summarise([failed(heartbeat())], {}, None)
        assert await check._has_exported(file, found, []) is is_exported
    assert file.is_kept is not is_exported


async def test_the_traces_of_a_slow_check_are_not_exported(tmp_path):
    """Its heartbeats were delivered, so the collector would get only some of their traces, and links could
    lead nowhere.
    """
    file = CommandJournal(tmp_path / "journal.sqlite", is_kept=False)
    with Collector() as collector:
        config = replace(demo_config(), traces=Traces(endpoint=collector.endpoint))
        check = CommandCheck(make_plan(config, Random(1)), "canary check")
        assert not await check._has_exported(file, limited(11, 0.4), [])
        assert collector.requests == []
    assert file.is_kept


async def test_a_repeated_check_keeps_only_the_journal_of_the_last_failure(tmp_path, monkeypatch):
    """Otherwise a long outage would fill the disk."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    kept = []

    class Failing(CommandCheck):
        async def run(self, journal, views=()):
            journal.path.touch()
            journal.is_kept = True
            kept.append(journal.path)
            return summarise([failed(heartbeat())], {}, None), 0.1

    watch = _Watch(Failing(make_plan(demo_config(), Random(1)), "canary check"), is_live=False)
    for _ in range(3):
        await watch.check_once()
    assert [path.exists() for path in kept] == [False, False, True]
    assert len(list(tmp_path.iterdir())) == 1


@pytest.mark.parametrize(("percentile", "beats"), [(50, CHECK_BEATS), (95, 3), (99, 7)])
def test_a_check_sends_as_many_heartbeats_as_its_limits_need(percentile, beats):
    """The demonstration has 18 routes on each shard, and the first heartbeat of each sender does not
    count.
    """
    plan = make_plan(demo_config(), Random(1))
    assert {len(plan.routes_of(load.shard)) for load in plan.loads} == {18}
    assert beats_for(plan, [LatencyLimit(percentile, 0.3)]) == beats
    assert beats_for(plan, []) == CHECK_BEATS


REGIONS = """\
[regions.east]
watches = ["east"]
[shards.east]
api_key = "key"
secret_env = "EAST"
nodes = { east-1 = "http://127.0.0.1:1", east-2 = "http://127.0.0.1:2" }
"""
LOST = summarise([failed(heartbeat())], {}, None)


@pytest.mark.parametrize(
    ("options", "again", "beats", "limits", "result", "code"),
    [
        ([], "", CHECK_BEATS, (), summarise([closed(heartbeat())], {}, None), 0),
        (["--region", "east"], "", CHECK_BEATS, (), LOST, 1),
        (["--heartbeats", "4"], " --heartbeats 4", 4, (), summarise([], {}, None), 3),
        (["--max-p95", "0.3s"], " --max-p95 300ms", 6, (LatencyLimit(95, 0.3),), limited(11, 0.4), 4),
        ([], "", CHECK_BEATS, (), summarise([failed(heartbeat())], None, None), 130),
    ],
    ids=["healthy", "failing", "inconclusive", "slow", "interrupted"],
)
def test_a_check_has_the_settings_of_its_options_and_the_exit_code_of_its_result(
    tmp_path, monkeypatch, options, again, beats, limits, result, code
):
    checks = []

    async def run(self, journal, views=()):
        checks.append(self)
        return result, 0.1

    monkeypatch.setattr(CommandCheck, "run", run)
    monkeypatch.setenv("EAST", "hush")
    path = tmp_path / "chat.toml"
    path.write_text(REGIONS)
    words = ["east", "--shard", "east", "--config", str(path)]
    done = CliRunner().invoke(check_command, [*words, *options, "--quiet"])
    assert (done.exit_code, done.output) == (code, f"{diagnosis_text(result)}\n" if code else "")
    (check,) = checks
    assert check.again == f"canary check {' '.join(words)}{again}"
    assert (check.beats, check.limits) == (beats, limits)
