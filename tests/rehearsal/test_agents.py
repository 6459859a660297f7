"""Tests the score of several agents from their journals. tests/e2e plays a whole incident with one agent for
each region.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from random import Random

import msgspec
import pytest
import trio

from canary.events import (
    Canary,
    Change,
    End,
    Heartbeat,
    HeartbeatId,
    IncidentChanged,
    Labels,
    Route,
    Settled,
    Verdict,
)
from canary.journal import open_journal
from canary.plan import Plan, make_plan
from canary.rehearsal.agents import AgentFailed, play_with_agents, score_agents
from canary.rehearsal.scenario import parse_scenario
from canary.rehearsal.score import Score
from canary.rehearsal.truth import DeliveryOutcome, GroundTruth, OwedDelivery
from tests.outputs import records
from tests.support.proving import HANG_S
from tests.support.simulated import demo_config

BEGAN_WALL = 1_600_000_000.0
SECONDS = range(2, 30)
WITHHELD = range(10, 20)
"""In these seconds, messages reach only the clients of the node that accepted them."""

SCENARIO = """
title = "t"
cluster = { regions = ["us-east", "singapore"], nodes = 3, build = "good-1" }
step = [{ do = "end" }]
expect = { pages = 1, kind = "undelivered" }
"""

Judge = Callable[[Heartbeat, Canary, bool], Verdict | None]
"""The verdict of an agent on a heartbeat for a receiver, and whether the cluster delivered it.

None: no verdict.
"""


def right(heartbeat: Heartbeat, receiver: Canary, is_handed: bool) -> Verdict | None:
    return Verdict.DELIVERED if is_handed else Verdict.UNDELIVERED


@pytest.fixture(scope="module")
def plan() -> Plan:
    """Return the plan for the shard us-east, which is watched from both regions."""
    config = demo_config()
    return make_plan(replace(config, shards=config.shards[:1]), Random(1))


def score_of(
    plan: Plan, place: Path, judge: Judge = right, agents: tuple[str, ...] = ("us-east", "singapore")
) -> Score:
    """Return the score of two agents that judge the same ten seconds of withheld deliveries."""
    deliveries, closed = [], {region: [] for region in agents}
    members = [canary for canary in plan.canaries if canary.member]
    for sender in (canary for canary in members if canary.sends):
        for second in SECONDS:
            name = HeartbeatId(f"e.{sender.name}.{second}")
            heartbeat = Heartbeat(name, sender.name, sender.shard, second, second, BEGAN_WALL + second)
            found: dict[str, list[Settled]] = {region: [] for region in agents}
            for receiver in members:
                is_handed = second not in WITHHELD or receiver.node == sender.node
                deed = DeliveryOutcome.HANDED if is_handed else DeliveryOutcome.WITHHELD
                deliveries.append(
                    OwedDelivery(name, receiver.name, sender.node, "good-1", BEGAN_WALL + second, deed)
                )
                if verdict := judge(heartbeat, receiver, is_handed):
                    found[receiver.region].append(settled(heartbeat, sender, receiver, verdict))
            for region in agents:
                own = {
                    "node": sender.node,
                    "settled": tuple(found[region]),
                    "remote": region != sender.region,
                }
                closed[region].append(
                    msgspec.structs.replace(records.closed(heartbeat), at=second + 5.0, **own)
                )
    journals = {region: place / f"{region}.sqlite" for region in agents}
    for number, (region, path) in enumerate(journals.items()):
        with open_journal(path, "demo", BEGAN_WALL) as journal:
            journal.append([*opened_and_resolved(16.0 + number), *closed[region]])
    truth = GroundTruth(tuple(deliveries), ())
    return score_agents(parse_scenario("x", SCENARIO), 7, journals, truth, plan, BEGAN_WALL)


def settled(heartbeat: Heartbeat, sender: Canary, receiver: Canary, verdict: Verdict) -> Settled:
    ends = [End(one.region, one.node, "good-1", one.name) for one in (sender, receiver)]
    result = records.settled(heartbeat, verdict=verdict, latency_s=None)
    return msgspec.structs.replace(
        result, route=Route(sender.name, receiver.name), labels=Labels(sender.shard, *ends)
    )


def opened_and_resolved(at: float) -> list[IncidentChanged]:
    wall = BEGAN_WALL + at
    opened = msgspec.structs.replace(
        records.incident(name=f"i{at:g}"), onset_wall=BEGAN_WALL + 10, opened_wall=wall
    )
    resolved = msgspec.structs.replace(opened, resolved_wall=wall + 9)
    return [
        IncidentChanged(opened, Change.OPENED, "", at),
        IncidentChanged(resolved, Change.RESOLVED, "", at + 9),
    ]


def test_two_agents_together_cover_all_routes_and_page_once(plan, tmp_path):
    score = score_of(plan, tmp_path)
    assert score.failures == []
    assert (score.routes, score.routes_covered) == (18, 18)
    assert (score.heartbeats, score.withheld) == (3 * 28, 3 * 10 * 4)
    assert (score.missed, score.invented, score.pages, score.false_pages) == (0, 0, 1, 0)
    assert {region: one["us-east"].kind for region, one in score.agents.items()} == {
        "us-east": "undelivered",
        "singapore": "undelivered",
    }


def test_a_wrong_verdict_of_one_agent_is_a_failure_with_its_name(plan, tmp_path):
    def judge(heartbeat: Heartbeat, receiver: Canary, is_handed: bool) -> Verdict | None:
        if (heartbeat.seq, receiver.name) == (12, "singapore-at-us-east-1"):
            return None if not is_handed else Verdict.LATE
        return right(heartbeat, receiver, is_handed)

    score = score_of(plan, tmp_path, judge)
    assert not score.ok
    assert (score.missed, score.invented) == (2, 1)
    text = (
        "compared with the cluster's log: 2 withheld deliveries missed, "
        "1 failures reported that did not happen"
    )
    assert score.failures == [text, f"agent of singapore, {text}"]


@pytest.mark.slow
async def test_an_agent_that_does_not_start_is_named_with_its_reason(tmp_path):
    config = tmp_path / "regions.toml"
    config.write_text("fleet = ")
    said: list[str] = []

    async def play() -> None:
        raise AssertionError("no agent runs")

    with trio.fail_after(HANG_S), pytest.raises(ExceptionGroup) as caught:
        await play_with_agents(config, {"eu": tmp_path / "eu.sqlite"}, 1, 1.0, said.append, play)
    (error,) = caught.value.exceptions
    assert isinstance(error, AgentFailed)
    assert str(error).startswith(f"the agent of eu ended with exit code 2: canary: {config}: not TOML")
    assert said == [f"eu: {str(error).partition(': ')[2]}"]
