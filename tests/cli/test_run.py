"""Tests the last line that `canary run` prints."""

from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from msgspec import structs

from canary.cli.actions.run import _RunResult
from canary.config import Config
from canary.events import Attached, Availability, Blind, Measured, NodeCoverage, NodesReached
from canary.functions import FUNCTIONS
from canary.judge.coverage import warning_text
from canary.judge.spotcheck import Health
from canary.plan import make_plan
from canary.schedule import ScheduledRun
from tests.outputs.records import counted, incident
from tests.support.simulated import demo_config, one_shard

HERE = Path("canary.sqlite")


def result_of(config: Config, **shards: Availability) -> _RunResult:
    result = _RunResult(make_plan(config, Random(1)))
    counts = tuple(counted(1.0, found, name.replace("_", "-")) for name, found in shards.items())
    result.handlers(Measured(5.0, 1.0, counts, ()))
    return result


def test_the_last_line_of_a_run_has_the_availability_and_names_the_command_for_its_incidents():
    healthy = result_of(one_shard(), us_east=Availability(1199, 1, unwatched=300))
    assert healthy.health is Health.HEALTHY
    assert (
        healthy.text(HERE)
        == "availability 99.916%: 1,199 of 1,200 deliveries in time; 20% not watched; no incident"
    )
    failing = replace(result_of(one_shard(), us_east=Availability(3, 1)), incident=True).text(Path("a b"))
    assert (
        failing == "availability 75%: 3 of 4 deliveries in time; "
        "`canary incidents --journal 'a b'` shows the incident"
    )


def test_the_last_line_of_a_run_mentions_an_incident_even_without_any_delivery():
    assert replace(result_of(one_shard()), incident=True).text(HERE) == (
        "availability unknown: no delivery was measured; `canary incidents` shows the incident"
    )


def test_the_last_line_of_a_run_dates_an_incident_that_is_still_open():
    result = replace(result_of(one_shard(), us_east=Availability(12)), open=[incident()])
    assert result.health is Health.FAILING
    assert result.text(HERE).endswith(
        "; PAGE, open since 2023-11-14 22:15:00 UTC; `canary incidents` shows the incident"
    )


@pytest.mark.parametrize(
    ("other", "text"),
    [(Availability(unwatched=9), "singapore not watched"), (Availability(1, 1), "singapore 50%")],
)
def test_a_run_without_an_incident_is_healthy_only_if_each_shard_was_seen_to_work(other, text):
    result = result_of(demo_config(), us_east=Availability(900), singapore=other)
    assert result.health is Health.INCONCLUSIVE
    assert result.text(HERE).endswith(f"; {text}; no incident")


def test_a_function_needs_a_result_only_if_the_run_was_long_enough_and_a_failure_always_counts():
    config = one_shard()
    config = replace(config, shards=(replace(config.shards[0], functions=(FUNCTIONS["edit"],)),))
    long = result_of(config, us_east=Availability(9))
    short = replace(long, for_s=5)
    assert (short.health, long.health) == (Health.HEALTHY, Health.INCONCLUSIVE)
    assert short.text(HERE).endswith("; edit on us-east not yet measured; no incident")
    assert replace(short, probes={("us-east", "edit"): Availability(8, 1)}).health is Health.INCONCLUSIVE


def test_a_run_that_ends_while_the_agent_cannot_measure_is_inconclusive():
    assert result_of(one_shard()).health is Health.INCONCLUSIVE
    result = result_of(one_shard(), us_east=Availability(9))
    result.handlers(Blind(70.0, 10.0, "no network", over=False))
    assert result.health is Health.INCONCLUSIVE
    result.handlers(Blind(90.0, 10.0, "no network", over=True))
    assert result.health is Health.HEALTHY


def test_a_run_whose_results_have_ceased_long_before_its_end_is_inconclusive():
    result = result_of(one_shard(), us_east=Availability(9))
    result.handlers(Measured(1000.0, 1.0, (), ()))
    assert result.health is Health.INCONCLUSIVE
    assert result.text(HERE).endswith("; us-east not watched at the end; no incident")


def test_a_run_warns_once_if_all_canaries_reach_one_node():
    warnings = []
    result = replace(result_of(one_shard(), us_east=Availability(9)), warn=warnings.append)
    for canary in result.plan.canaries * 2:
        result.handlers(Attached(canary.name, 1.0, "only", "good-1", "c"))
        result.handlers(NodesReached("us-east", 1.0, ("only",), 0, has_crossed=False))
    assert warnings == [f"canary: {warning_text(NodeCoverage('us-east', ('only',), 0, lacks_crossing=True))}"]
    assert (result.health, result.missing_warnings()) == (Health.INCONCLUSIVE, [])
    assert replace(result, warned={}).missing_warnings() == warnings
    assert replace(result, incident=True).health is Health.FAILING
    result.handlers(NodesReached("us-east", 2.0, ("only",), 0, has_crossed=True))
    assert result.health is Health.HEALTHY


def test_a_run_on_too_few_nodes_is_inconclusive_also_with_their_ticket():
    warnings, reached = [], NodesReached("us-east", 1.0, ("a", "b"), 3)
    result = replace(result_of(one_shard(), us_east=Availability(9)), warn=warnings.append)
    result.handlers(reached)
    assert warnings == [f"canary: {warning_text(reached.shortage)}"]
    assert result.text(HERE).endswith("; too few nodes are tested; no incident")
    with_ticket = replace(result, open=[structs.replace(incident(), coverage=reached.shortage)])
    assert result.health is with_ticket.health is Health.INCONCLUSIVE


def test_a_run_names_an_untested_node_unless_its_shard_pages():
    result = result_of(one_shard(), us_east=Availability(9))
    result.handlers(NodesReached("us-east", 1.0, ("a", "b", "c"), 0, untested=("c",)))
    assert result.health is Health.INCONCLUSIVE
    assert "nodes not tested: c" in result.text(HERE)
    assert "not tested" not in replace(result, open=[incident()]).text(HERE)


def test_a_scheduled_run_is_long_enough_to_resolve_the_incident_of_an_earlier_one():
    plan = make_plan(demo_config(resolve_hold_s=120.0), Random(1))
    holds = [
        ScheduledRun(0.0, for_s).able_to_resolve(plan).config.detection.resolve_hold_s
        for for_s in (60.0, 600.0)
    ]
    assert holds == [30.0, 120.0]
