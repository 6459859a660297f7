"""While a function fails or is not measured, no output looks healthy, and the figures of text stay as they
are.
"""

import io
import json

import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from rich.console import Console

from canary.cli import cli
from canary.cli.actions.status import health_of
from canary.events import Availability, Change, FunctionPart, Kind, Rate
from canary.events.alarms import Recovering
from canary.journal import follow
from canary.judge.spotcheck import Health
from canary.outputs.console.function_states import function_lines
from canary.outputs.console.screen import ScreenState, render
from canary.outputs.functions import LatestProbes
from canary.outputs.metrics.definitions import (
    FUNCTION_INCIDENTS,
    FUNCTION_RECOVERING,
    FUNCTION_STATE,
    OF_FUNCTIONS,
    OF_REPLIES,
    PROBES,
)
from canary.outputs.metrics.functions import FunctionMetrics
from canary.outputs.metrics.metrics import AgentMetrics, MeasuredValues
from canary.outputs.page.history import History
from canary.outputs.page.views import Views
from canary.outputs.report.page import render_page
from canary.outputs.report.postmortem import render_postmortem
from canary.outputs.report.reading import incident_report, last_report
from canary.outputs.status.client import AgentAnswer
from canary.outputs.status.fleet_status import FleetAgent, fleet_status
from tests.journal.journals import opened, written
from tests.outputs.page.states import CANARIES, HEALTHY, ROUTES, attached, heard, status_of
from tests.outputs.page.views_rig import links, page
from tests.outputs.probes import NODES, all_nodes, function_incident, group, probed, refused, skipped
from tests.outputs.records import WALL_OFFSET_S, closed, heartbeat, with_counts

FUNCTIONS = ("edit", "typing")
TEXT_WORKS = (*attached(), *heard(1), *heard(2))
WORKING = [*all_nodes("edit", 20.0), *all_nodes("typing", 20.0)]
BROKEN = NODES[1:2]
CASES = {
    "all work": (WORKING, "ok", Health.HEALTHY),
    "no result yet": (WORKING[1:], "unknown", Health.INCONCLUSIVE),
    "old results": ([*all_nodes("edit", -100.0), *WORKING[3:]], "unknown", Health.INCONCLUSIVE),
    "skipped": ([*WORKING, skipped(probed(due_at=80.0))], "unknown", Health.INCONCLUSIVE),
    "switched off": ([*WORKING, skipped(probed(due_at=80.0), "allow edits")], "unknown", Health.INCONCLUSIVE),
    "a probe fails": ([*WORKING, *all_nodes("edit", 80.0, BROKEN)], "suspect", Health.INCONCLUSIVE),
    "skipped after a failure": (
        [*WORKING[3:], *all_nodes("edit", 20.0, BROKEN), *map(skipped, all_nodes("edit", 80.0))],
        "suspect",
        Health.INCONCLUSIVE,
    ),
    "it works again": ([*all_nodes("edit", -40.0, BROKEN), *WORKING], "ok", Health.HEALTHY),
    "a ticket": ([*WORKING, function_incident("typing", 100.0)], "ticket", Health.FAILING),
    "a page": (
        [*WORKING, function_incident("typing", 100.0), function_incident(at=100.0)],
        "page",
        Health.FAILING,
    ),
}
HOSTILE = "[/red]\x1b[2J<script>"
FAILING = status_of(
    *TEXT_WORKS,
    *WORKING[3:],
    *all_nodes("edit", 80.0, BROKEN),
    function_incident(at=100.0),
    functions=FUNCTIONS,
)


def shown(renderable, width=100):
    console = Console(file=io.StringIO(), width=width, color_system=None)
    console.print(renderable)
    return console.file.getvalue()


@pytest.mark.parametrize("case", CASES)
def test_status_fleet_screen_and_metrics_agree_on_the_state(case):
    events, state, health = CASES[case]
    status = status_of(*events, *TEXT_WORKS, functions=FUNCTIONS)
    assert (status.state, status.functions[0].state) == (state, state)
    assert status.text.startswith("All is well") == (state == "ok")
    assert (status.shards, status.reach, status.cells) == (HEALTHY.shards, HEALTHY.reach, HEALTHY.cells)
    assert health_of([AgentAnswer("url", status)]) is health
    fleet = fleet_status(replace(HEALTHY, agent="other", id="other"), [FleetAgent("url", status)])
    assert (fleet.state, fleet.rows[0].state) == (state, state)
    groups = [*map(group, FUNCTIONS)]
    screen, metrics = ScreenState("demo", WALL_OFFSET_S, probes=LatestProbes(groups)), FunctionMetrics(groups)
    text = AgentMetrics(CANARIES, ROUTES, 0.0, 0.0, "1")
    for event in with_counts(*events, *TEXT_WORKS):
        screen.observe(event)
        text.observe(event)
        metrics.handlers(event)
    assert shown(render(screen, 100, 40)).split()[0] == state.upper()
    states = dict(dict(metrics.families(screen.now, text.open_incidents))[FUNCTION_STATE])
    assert max(states.values()) == ["ok", "unknown", "suspect", "ticket", "page"].index(state)


@pytest.mark.parametrize(("attached_at", "shown_state"), [(20.0, "starting"), (-100.0, "unknown")])
def test_an_agent_is_starting_until_its_first_idle_sessions_are_due(attached_at, shown_state):
    status = status_of(*attached(attached_at), *heard(1), *heard(2), functions=["idle_session"])
    assert (status.state, status.shown_state) == ("unknown", shown_state)


def test_shards_whose_functions_all_work_share_a_line():
    functions = [replace(FAILING.functions[1], shard=f"s{number:02}") for number in range(20)]
    (line,) = function_lines(functions, 80)
    assert line.plain == "s00 and 19 more, ok on every node (1): typing"


def test_the_table_marks_the_node_that_explains_the_failures():
    assert FAILING.functions[0].nodes == dict(zip(NODES, ["ok", "page", "ok"], strict=True))
    _, row, working = (line.plain for line in function_lines(FAILING.functions, 100))
    assert row.split()[:6] == ["!", "edit", "PAGE", "ok", "FAILED", "ok"]
    assert working == "us-east, ok on every node (1): typing"
    assert "PAGE        us-east-2:" in [*function_lines(FAILING.functions, 40)][1].plain


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"kind": Kind.LATE}, ["PAGE", "ok", "LATE", "ok"]),
        ({"recovering": Recovering(0.0, 0.0)}, ["RECOVERING", "ok", "better", "ok"]),
    ],
    ids=["late", "recovering"],
)
def test_each_function_of_a_joined_incident_has_its_own_words(change, words):
    typing = function_incident("typing", 100.0)
    parts = typing.incident, replace(function_incident().incident, **change)
    joined = replace(typing, incident=replace(typing.incident, parts=tuple(map(FunctionPart.of, parts))))
    status = status_of(*TEXT_WORKS, *all_nodes("edit", 80.0, BROKEN), joined, functions=FUNCTIONS)
    assert [one.state for one in status.functions] == ["page", "ticket"]
    _, edit, typing = (line.plain.split() for line in function_lines(status.functions, 100))
    assert (edit[2:6], typing[2]) == (words, "TICKET")
    metrics = FunctionMetrics([*map(group, FUNCTIONS)])
    found = {instrument: dict(points) for instrument, points in metrics.families(100.0, [joined.incident])}
    assert [labels[1:] for labels, count in found[FUNCTION_INCIDENTS].items() if count] == [
        ("edit", "page"),
        ("typing", "ticket"),
    ]
    assert found[FUNCTION_RECOVERING] == {
        ("us-east", "edit"): "recovering" in change,
        ("us-east", "typing"): 0,
    }


def test_the_metrics_of_text_ignore_functions_and_the_plan_bounds_the_others():
    text, functions = AgentMetrics(CANARIES, ROUTES, 0.0, 0.0, "1"), FunctionMetrics([group("typing")])
    outside = MeasuredValues({}, {}, {}, 0, 0.0, None)
    before, planned = text.families(300.0, outside), dict(functions.families(300.0, []))
    renamed = [
        replace(one, sender=replace(one.sender, node="new")) for one in all_nodes("typing", 100.0, BROKEN)
    ]
    for event in (*renamed, function_incident("typing")):
        text.observe(event)
        functions.handlers(event)
    assert text.families(300.0, outside) == before
    found = {
        instrument: dict(points) for instrument, points in functions.families(300.0, text.open_incidents)
    }
    assert (
        [len(points) for points in found.values()]
        == [len(points) for points in planned.values()]
        == [18, 1, 1, 2, 1]
    )
    assert all(
        len(labels) == len(one.labels) for one in {*OF_FUNCTIONS} - {*OF_REPLIES} for labels in found[one]
    )
    assert found[PROBES]["us-east", "typing", NODES[0], NODES[1], "failed"] == 1
    assert found[FUNCTION_INCIDENTS] == {
        ("us-east", "typing", "page"): 0,
        ("us-east", "typing", "ticket"): 1,
    }
    assert FunctionMetrics([]).families(0.0, []) == []


@pytest.fixture
def path(tmp_path):
    """A journal in which text works, and edits fail from the time 100 to 340."""
    rounds = [
        all_nodes("edit", at, BROKEN if 100 <= at < 340 else ()) for at in map(float, range(40, 460, 60))
    ]
    rounds[2][0] = refused(rounds[2][0], HOSTILE)
    beats = [closed(heartbeat(seq, 40.0 + 5 * seq)) for seq in range(90)]
    changes = function_incident(), function_incident(at=340.0, change=Change.RESOLVED)
    written(
        tmp_path / "journal", *beats, probed("search"), *[one for made in rounds for one in made], *changes
    )
    return tmp_path / "journal"


def test_the_report_of_a_functions_incident_counts_its_probes_also_after_pruning(path):
    with follow(path) as journal:
        report = incident_report(journal, journal.incidents()[0])
    assert (report.deliveries, report.tried.heartbeats) == (Availability(15, 9), Rate(8, 12))
    assert report.tried.steps == {"edit": 1}
    assert {cell.receiver_node for cell in report.cells if cell.failed.share == 1} == set(BROKEN)
    html, markdown = render_page(report), render_postmortem(report)
    assert "Steps that failed" in html
    assert f"canary trace {probed().id}" in markdown
    assert "heartbeat" not in markdown + html.partition("<body>")[2]
    with opened(path) as journal:
        journal.prune(WALL_OFFSET_S + 10**6, 0)
        pruned = incident_report(journal, journal.incidents()[0])
    assert (pruned.impact(), pruned.cells, pruned.steps) == (report.impact(), report.cells, report.steps)


def test_a_period_with_failed_probes_is_not_well_even_without_an_incident(tmp_path):
    written(
        tmp_path / "journal",
        *[closed(heartbeat(seq, 70.0 + seq)) for seq in range(70)],
        probed(broken=BROKEN),
    )
    with follow(tmp_path / "journal") as journal:
        report = last_report(journal, 60.0)
    assert report.deliveries.share == 1
    assert report.headline.endswith("Probes failed: edit.")
    assert ">WELL<" not in render_page(report)


def test_the_live_page_leads_to_the_round_the_report_and_the_runbook(path):
    views = Views(path, History(path))
    text = page(views, "/", FAILING)
    assert '<span class="tile s-page">FAILED</span>' in text
    wanted = [f"heartbeat?id={probed().id}", "incident?id=i-edit", "runbook?kind=functions"]
    assert set(wanted) <= set(links(text))
    for address, words in zip(
        wanted, ["no event within 15 s", "Probes of edit", "canary check"], strict=True
    ):
        assert words in page(views, f"/{address}")
    assert "<script>" not in page(views, f"/heartbeat?id={probed(due_at=160.0).id}")


def test_canary_trace_shows_the_round_of_an_incidents_example(path):
    def trace(*words):
        done = CliRunner().invoke(cli, ["trace", *words, "--journal", str(path)])
        assert done.exit_code == 0, done.output
        return done.output

    for name in ("i-edit", probed().id):
        assert "FAILED  edit: no event within 15 s" in trace(name)
        assert [one["function"] for one in json.loads(trace(name, "--json"))["probes"]] == ["search", "edit"]
    assert "FAILED  edit" in trace("--last-failed")
    assert "\x1b" not in trace(probed(due_at=160.0).id)
