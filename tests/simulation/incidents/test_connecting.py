"""Whole agents find the faults that only new connections or reads meet."""

from itertools import pairwise
from statistics import median

import pytest
import trio

from canary.drivers import Unauthorized
from tests.simulation.incidents.connecting import CALM_S, FAULTS, TRIALS, Trial, run, until_page

pytestmark = pytest.mark.slow

MEDIAN_MAX_S = {
    "one node refuses": 40,
    "one node hangs": 60,
    "one certificate has expired": 60,
    "all get HTTP 503": 60,
    "a cut-off pod has 10 % of the weight": 60,
}


def description(trial: Trial) -> str:
    return trial.page.data["description"]


@pytest.mark.parametrize("trials", [3, pytest.param(TRIALS, marks=pytest.mark.long)])
@pytest.mark.parametrize("fault", MEDIAN_MAX_S)
def test_the_page_comes_in_time_and_has_a_next_step(fault, trials):
    played = [until_page(FAULTS[fault], seed) for seed in range(trials)]
    assert median(trial.delay_s for trial in played) <= MEDIAN_MAX_S[fault]
    assert all(trial.page.briefing["next_step"] for trial in played)


@pytest.mark.parametrize("fault", ["all get HTTP 503", "one node refuses"])
def test_refusals_without_a_failed_trial_do_not_name_the_key(fault):
    assert "`canaries`" not in description(until_page(FAULTS[fault], seed=1))


def test_alert_and_status_state_the_nodes_without_a_test_client():
    trial = until_page(FAULTS["all get HTTP 503"], seed=1, keys="canaries = 3")
    assert "Not tested now: 1 of 4 known nodes" in description(trial)
    assert any("1 of 4 known nodes" in line for line in trial.page.status["untested"])


@pytest.mark.parametrize("retry_after_s", [0, 30])
def test_a_rate_limit_slows_the_attempts_and_pages(retry_after_s):
    def limit(chat) -> None:
        chat.status, chat.retry_after_s = 429, retry_after_s

    trial = until_page(limit, seed=1)
    attempts_at = [at for at in trial.chat.connected_at if at >= trial.began_at]
    assert min(later - earlier for earlier, later in pairwise(attempts_at)) >= max(retry_after_s, 2)
    assert trial.page.leading_row["name"] == "connect"
    assert "429" in trial.page.leading_row["text"]


@pytest.mark.parametrize(("keys", "every_s"), [("", 5), ('connect_every = "20s"', 20)])
def test_the_key_sets_the_pace(keys, every_s):
    async def script(trial: Trial, start_agent) -> None:
        async with start_agent(keys):
            await trio.sleep(CALM_S)
            trial.chat.connected_at.clear()
            await trio.sleep(160)

    attempts = median(len(run(script, seed).chat.connected_at) for seed in (1, 2, 3))
    assert 160 / (every_s + 2) <= attempts <= 160 / every_s + 20  # renewals and the test for drains add some


def test_a_drain_that_refuses_connections_for_25_s_does_not_page():
    async def script(trial: Trial, start_agent) -> None:
        async with start_agent():
            await trio.sleep(CALM_S)
            node = trial.chat.nodes[0]
            trial.chat.expired.add(node)  # no node answers these attempts
            await trio.sleep(25)
            trial.chat.remove(node)
            await trio.sleep(90)

    assert [seed for seed in range(3) if run(script, seed).page] == []


@pytest.mark.parametrize("fault", ["one node refuses", "one node hangs"])
def test_short_runs_continue_the_failures_that_wait_for_a_decision(fault):
    run_s = {"one node refuses": 8, "one node hangs": 25}[fault]  # too short to decide

    async def script(trial: Trial, start_agent) -> None:
        FAULTS[fault](trial.chat)
        for _ in range(4):
            async with start_agent():
                await trio.sleep(run_s)
            await trio.sleep(300)

    assert "new connections fail" in run(script, seed=1).page.headline


def test_a_node_that_refuses_the_preparation_keeps_no_run_from_starting():
    async def script(trial: Trial, start_agent) -> None:
        refusals = iter([True, False, True, True, True])

        async def prepare(*users) -> None:
            if next(refusals, False):
                raise Unauthorized("invalid token", "check the secret")

        trial.chat.prepare = prepare
        async with start_agent():
            await trio.sleep(10)
            assert len(trial.chat.connected_at) >= 6

    assert run(script, seed=1).played.said[1:] == []


@pytest.mark.parametrize(("keys", "stage"), [("", "PAGE"), ("[detection]\nslow_pages = false", "TICKET")])
def test_reads_that_have_become_slow_alert_as_slow_deliveries_do(keys, stage):
    async def script(trial: Trial, start_agent) -> None:
        async with start_agent(keys):
            await trio.sleep(CALM_S)
            for node in trial.chat.nodes:
                node.defects["history"] = "slow", 1.0
            await trio.sleep(90)

    first, *_ = run(script, seed=1).played.messages
    assert (first.stage, "history reads are slow" in first.headline) == (stage, True)


def test_reads_that_have_always_been_slow_do_not_alert():
    async def script(trial: Trial, start_agent) -> None:
        for node in trial.chat.nodes:
            node.defects["history"] = "slow", 1.0
        async with start_agent():
            await trio.sleep(180)

    assert run(script, seed=1).played.messages == []


def test_successes_at_other_nodes_do_not_end_the_refusals_of_one():
    async def script(trial: Trial, start_agent) -> None:
        async with start_agent():
            await trio.sleep(CALM_S)
            FAULTS["one node refuses"](trial.chat)
            trial.chat.weights[trial.chat.nodes[0]] = 0.3
            await trio.sleep(600)

    assert {message.stage for message in run(script, seed=1).played.messages} <= {"PAGE", "UPDATE"}
