"""What canary reports about the plays. `make rollouts` plays the same, and prints the alerts."""

import pytest

from tests.deploy.rollout_figures import calm_end, figures_of, pages_of
from tests.kubernetes.node import WAIT_S
from tests.kubernetes.outcomes import RESULTS, Outcome, Play, median_page_s, rollouts_of, table
from tests.kubernetes.plays import PLAYS, play_all
from tests.kubernetes.rollout_plays import PAGE_MEDIAN_S_MAX, roll_out, undo
from tests.kubernetes.stage import new_stage
from tests.kubernetes.user_plays import WAY_IN_FAULTS, way_in_misses

pytestmark = pytest.mark.kubernetes


def test_a_bad_rollout_is_one_incident_whose_page_names_it(node):
    """A short play of the gate. It waits for each event, and rates no time."""
    with new_stage(node, RESULTS / "short", "api") as stage:
        healthy = roll_out(stage, "memory")
        stage.namespace.wait_rolled_out("chat")
        stage.wait_messages(pages_of, WAIT_S)
        undo(stage, healthy)
        stage.wait_messages(calm_end, WAIT_S)
        figures = figures_of(stage.messages(), stage.pods(), healthy, "api")
        print(stage.story())
    assert figures.misses(recovering_s_max=WAIT_S) == []


def test_an_ingress_that_is_down_is_one_page_that_blames_the_way_in(node):
    """The other short play of the gate."""
    cause, repair = WAY_IN_FAULTS["ingress"]
    with new_stage(node, RESULTS / "short-way-in", "api") as stage:
        stage.change(*cause)
        stage.wait_messages(pages_of, WAIT_S)
        stage.change(*repair)
        stage.wait_messages(calm_end, WAIT_S)
        print(stage.story())
        assert way_in_misses(stage, stage.messages()) == []


@pytest.fixture(scope="module")
def outcomes(node) -> dict[Play, Outcome]:
    played = dict(play_all(node, PLAYS))
    print(table(played))
    return played


@pytest.mark.long
def test_with_the_api_the_page_soon_follows_the_first_bad_pod(outcomes):
    assert median_page_s(rollouts_of(outcomes, "api")) <= PAGE_MEDIAN_S_MAX


@pytest.mark.long
@pytest.mark.parametrize("play", PLAYS, ids=lambda play: play.name)
def test_a_play_meets_its_demands(outcomes, play):
    assert outcomes[play].misses == []
