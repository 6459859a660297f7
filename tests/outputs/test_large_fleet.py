"""The screens of 20 shards and 12 pods: what fails comes first, and a report has only its own shard."""

import io
import re
from pathlib import Path

import pytest
from msgspec.structs import replace
from rich.console import RenderableType

from canary.events import Closed
from canary.journal import follow
from canary.outputs.console.follow_up import FollowUp
from canary.outputs.console.screen import render
from canary.outputs.console.status import status_parts
from canary.outputs.console.summary import Summary, render_summary, summarise
from canary.outputs.console.terminal import TextConsole
from canary.outputs.page.history import History
from canary.outputs.report.page import render_page
from canary.outputs.report.reading import incident_report
from canary.outputs.status.agent_status import RegionPairStatus
from canary.outputs.status.client import AgentAnswer
from canary.testing.memory import BORN_WALL
from tests.outputs.page.states import HEALTHY
from tests.support.golden import assert_golden
from tests.support.large_fleet import (
    FAULTS,
    HEALTHY_S,
    HOMES,
    LARGE_SHARD,
    NEW_BUILD,
    OLD_BUILD,
    PODS,
    SCENES,
    Scene,
    scene,
)

FAULTY_CELLS = {"failing": "✕ 0%", "slow": "slow 2.0 s", "late": "✕ late 8.0 s"}


def printed(width: int, *parts: RenderableType) -> str:
    """Return the text. Latencies below 100 ms are masked, because chance decides them."""
    console = TextConsole(file=(file := io.StringIO()), width=width, color_system=None)
    for part in parts:
        console.print(part)
    text = re.sub(
        r"\b(\d\.\d/\d\.\d|\d\d?) ms", lambda figure: re.sub(r"\d", "#", figure[0]), file.getvalue()
    )
    return re.sub(" +\n", "\n", text)


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENES)
def test_the_screens_of_a_large_fleet(name, tmp_path):
    """One test for all screens, so that only one worker plays the scene."""
    played = scene(name)
    state = played.state()
    for width, height in ((80, 24), (120, 40)):
        text = printed(width, render(state, width, height))
        if name in FAULTS:
            first, second = text.partition("\nsent through")[2].splitlines()[1:3]
            assert re.search(f"w6czb {NEW_BUILD}.*{FAULTY_CELLS[name]}", first)
            assert OLD_BUILD in second
        assert_golden("large-fleet", f"{name}: screen of {width} columns", text)
    status = status_parts([AgentAnswer("http://127.0.0.1:9464", played.status())], 80)
    assert_golden("large-fleet", f"{name}: status", printed(80, *status))
    if name in FAULTS:
        assert_golden("large-fleet", f"{name}: check", printed(80, render_summary(spot_check(played))))
    if name == "failing":
        played.write_journal(tmp_path / "journal")
        check_report(tmp_path / "journal")
        check_live_charts(played, tmp_path / "journal")


def spot_check(played: Scene) -> Summary:
    """Return what a check makes of the heartbeats of ten seconds after the deploy."""
    closed = [one for one in played.events if isinstance(one, Closed)]
    checked = [one for one in closed if HEALTHY_S + 5 <= one.heartbeat.due_at < HEALTHY_S + 15]
    return summarise(checked, {}, None, FollowUp(canaries=played.plan.canaries))


def check_report(journal: Path) -> None:
    with follow(journal) as follower:
        (incident,) = follower.incidents()
        report = incident_report(follower, incident)
    page = render_page(report)
    assert [shard for shard in HOMES if shard in page] == [LARGE_SHARD]
    assert [lane.name for lane in report.nodes] == PODS
    # One of 12 pods reaches none of the 11 others. The last bar may be incomplete.
    *steady, newest = (step.deliveries for step in report.steps if step.begin_wall > incident.onset_wall)
    assert [one.share for one in steady] == [pytest.approx(1 - 11 / 144, abs=0.01)] * len(steady)
    assert len(steady) > 3
    assert newest.failed


def check_live_charts(played: Scene, journal: Path) -> None:
    history = History(journal, lambda: played.wall)
    with follow(journal) as follower:
        assert history.read(follower)
    past = history.period("hour")
    assert BORN_WALL <= past.shown.begin_wall < past.shown.end_wall <= played.wall
    assert (past.steps[0].deliveries.share, past.step_s) == (1.0, 10.0)
    assert past.steps[-1].deliveries.share < 0.95
    assert len(past.builds) == 2


def test_the_status_of_many_shards_in_one_region_does_not_name_it():
    pairs = tuple(
        RegionPairStatus(shard, "here", "here", 0.5 if shard == LARGE_SHARD else 1.0) for shard in HOMES
    )
    status = replace(HEALTHY, region_pairs=pairs)
    lines = printed(80, *status_parts([AgentAnswer("http://agent", status)], 80)).splitlines()
    assert lines[-len(HOMES)].split() == [LARGE_SHARD, "50%"]
