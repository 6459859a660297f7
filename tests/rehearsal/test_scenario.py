"""Tests the parser of scenario files, and the errors that it reports."""

from pathlib import Path

import pytest

import cluster.faults
from canary.config import ConfigError
from canary.rehearsal.scenario import FAULTS, LINK_FAULTS, ScopeTest, parse_scenario

EITHER = "give either `exactly` or `among` or `any_of` or `all_of`"
SCENARIOS = sorted((Path(__file__).parent.parent.parent / "scenarios").glob("*.toml"))
TEXT = """\
title = "t"
[cluster]
regions = ["east"]
nodes = 3
build = "good-1"
[[step]]
wait = "6s"
do = "deploy"
build = "bad"
pause = "8s"
[[step]]
do = "end"
[expect]
kind = "undelivered"
page_within = "7s"
scope_stage_2 = { exactly = "sender.build=bad" }
"""


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_every_shipped_scenario_starts_with_a_deploy_and_ends_with_end(path: Path):
    scenario = parse_scenario(path.stem, path.read_text())
    assert scenario.name == path.stem
    assert scenario.steps[0].do == "deploy"
    assert scenario.steps[-1].do == "end"


def test_the_scenario_of_9_december_has_its_expected_report():
    path = next(path for path in SCENARIOS if path.stem == "2020-12-09")
    expect = parse_scenario(path.stem, path.read_text()).expect
    assert (expect.kind, expect.stored, expect.replayed) == ("undelivered", True, True)
    assert (expect.suspect_within_s, expect.page_within_s, expect.onset_within_s) == (4.0, 7.0, 1.5)
    assert expect.scopes[1] == ScopeTest(exactly="sender.build=local-fanout, same_node=no")


def test_a_gated_deploy_has_options_for_the_gate_and_limits_for_the_exposure():
    path = next(path for path in SCENARIOS if path.stem == "2020-12-09-gated")
    scenario = parse_scenario(path.stem, path.read_text())
    assert scenario.steps[0].gate == "--exclude-loss 5% --timeout 2m"
    assert scenario.steps[1].gate is None
    assert (scenario.expect.exposed_nodes, scenario.expect.exposed_at_most_s) == (1, 15.0)
    assert scenario.expect.promoted_within_s is None


def test_an_expectation_that_is_not_given_is_none():
    expect = parse_scenario("x", TEXT).expect
    assert (expect.pages, expect.stored, expect.reach) == (None, None, None)
    assert expect.scopes == (None, ScopeTest(exactly="sender.build=bad"), None)


def test_steps_can_inject_and_heal_a_fault_and_deploy_to_one_node():
    steps = """do = "fault"
kind = "cut"
target = "east->west"
both_ways = true
[[step]]
do = "heal"
target = "east->west"
[[step]]
do = "deploy"
build = "bad"
node = "east-2"
"""
    cut, heal, deploy = parse_scenario("x", TEXT.replace('do = "end"\n', steps)).steps[1:]
    assert (cut.kind, cut.target, cut.both_ways) == ("cut", "east->west", True)
    assert heal.target == "east->west"
    assert (deploy.build, deploy.node) == ("bad", "east-2")


def test_scenarios_support_every_fault_of_the_cluster():
    assert set(FAULTS) == set(cluster.faults.FAULTS)
    links = [kind for kind, fault in cluster.faults.FAULTS.items() if fault.targets == "LINK"]
    assert set(LINK_FAULTS) == set(links)


def test_pace_divides_waits_and_pauses_but_not_the_expected_times():
    slow, quick = parse_scenario("x", TEXT), parse_scenario("x", TEXT, pace=2)
    assert [(step.wait_s, step.pause_s) for step in slow.steps] == [(6, 8), (0, 0)]
    assert [(step.wait_s, step.pause_s) for step in quick.steps] == [(3, 4), (0, 0)]
    assert quick.expect == slow.expect


@pytest.mark.parametrize(
    ("before", "after", "error"),
    [
        ('do = "deploy"', 'do = "explode"', "there is no step `explode`; there are deploy, rollback, fault"),
        ('do = "end"', 'do = "fault"', "`fault` needs `kind` and `target` - at `$.step[1]`"),
        ('do = "end"', 'do = "fault"\nkind = "kil"\ntarget = "e-1"', "no fault `kil`; there are kill, pause"),
        (
            'do = "end"',
            'do = "fault"\nkind = "cut"\ntarget = "e-1"',
            "must be a link such as `us-east->singapore`",
        ),
        (
            'do = "end"',
            'do = "fault"\nkind = "kill"\ntarget = "e->f"',
            "must be a node or a region, not `e->f`",
        ),
        (
            'do = "end"',
            'do = "fault"\nkind = "kill"\ntarget = "e-1"\nboth_ways = true',
            "`both_ways` applies only to a link",
        ),
        ('do = "end"', 'do = "heal"\nkind = "kill"', "`heal` takes no `kind`"),
        ('do = "end"', 'do = "rollback"\nnode = "e-1"', "`rollback` takes no `node`"),
        ('do = "deploy"', 'do = "deploy"\nwhen = "now"', "contains unknown field `when`"),
        ('build = "bad"', "", "`deploy` needs `build`"),
        ('do = "end"', 'do = "end"\ngate = ""', "`end` takes no `gate`"),
        ('do = "end"', 'do = "end"\nbuild = "bad"', "`end` takes no `build`"),
        ('do = "end"', 'do = "end"\n[[step]]\ndo = "rollback"', "`end` must be the last step"),
        ('wait = "6s"', 'wait = "soon"', '"soon" is not a duration'),
        ("nodes = 3", "nodes = 0", ">= 1 - at `$.cluster.nodes`"),
        ('["east"]', "[]", "at `$.cluster.regions`"),
        ('"undelivered"', '"undelivred"', "Invalid enum value 'undelivred' - at `$.expect.kind`"),
        ("{ exactly", '{ among = "x", exactly', EITHER),
        ('{ exactly = "sender.build=bad" }', "{}", EITHER),
        ('title = "t"', "", "missing required field `title`"),
        ('title = "t"', "title = t", "Invalid value"),
    ],
)
def test_an_error_in_a_scenario_is_reported_with_its_name_and_reason(before: str, after: str, error: str):
    assert before in TEXT
    with pytest.raises(ConfigError) as caught:
        parse_scenario("mine", TEXT.replace(before, after, 1))
    assert str(caught.value).startswith("scenario mine: ")
    assert error in str(caught.value)


def test_an_expected_scope_can_require_several_scopes_at_once():
    test = ScopeTest(all_of=["size=large", "same_node=no"])
    assert str(test) == "size=large and same_node=no"
    assert test.fits(["same_node=no", "sender.build=bad", "size=large"])
    assert not test.fits(["same_node=no", "sender.build=bad"])
