"""Two agents on the same chats, with the driver for Stream Chat: one for each region, or both for one
region.
"""

from collections.abc import Iterator
from dataclasses import replace

import pytest
import trio

from canary.events import Alarm, Change, Incident, Kind, SearchDue, SentElsewhere, Verdict
from canary.judge.incident.across_agents import AgentIncident, merge_incidents
from canary.outputs.alerts.notifications import NotificationOrigin, notification_of
from canary.outputs.alerts.receivers.alertmanager_alerts import alerts_of
from canary.testing.memory import LOCAL_FANOUT, Build
from tests.fleet.agents import Agents, simulate_agents
from tests.support.simulated import Simulation, Timeline, demo_config, with_period

REGIONS = ("us-east", "singapore")


def simulate_two(timeline: Timeline, *which: tuple[str, str]) -> list[Simulation]:
    """Run both agents until `timeline` returns, then wait until all heartbeats are settled.

    `which` has the region and the instance of each. By default, there is one for each region."""
    config = demo_config()
    config = replace(config, regions=tuple(replace(region, instances=("b",)) for region in config.regions))

    async def start(agents: Agents) -> None:
        for region, instance in which or [(region, "") for region in REGIONS]:
            agents.start(config, region, instance)
        await timeline(agents.started[0])

    return simulate_agents(config, start)


async def deploy_a_faulty_build(agent: Simulation) -> None:
    """Replace one node's build by a faulty one, and after twelve seconds by a good one."""
    await trio.sleep(6)
    await agent.network.restart("us-east-1", 0.4, LOCAL_FANOUT)
    await trio.sleep(12)
    await agent.network.restart("us-east-1", 0.4, Build("good-2"))
    await trio.sleep(15)


@pytest.mark.slow
def test_two_agents_judge_each_route_once_and_find_the_same_fault():
    agents = simulate_two(deploy_a_faulty_build)
    routes = [{one.route for one in agent.settled()} for agent in agents]
    assert routes[0].isdisjoint(routes[1])
    assert len(routes[0] | routes[1]) == 36
    for agent in agents:
        assert agent.disagreements() == []
        assert agent.verdicts()[Verdict.UNDELIVERED] >= 10
        assert {shard for change in agent.incidents() for shard in change.incident.shards} == {"us-east"}
        (scope,) = {
            rule.conjunctions[0] for change in agent.incidents() for rule in change.incident.scope.rules
        }
        assert set(scope) == {("sender.build", "local-fanout"), ("same_node", "no")}
    near, far = (agent.pages()[0].at for agent in agents)
    assert far == pytest.approx(near, abs=1.0)


@pytest.mark.slow
def test_a_restart_with_another_plan_in_one_region_raises_no_alarm():
    """The new plan has another period, and lacks a node of each shard."""
    config = demo_config()
    shards = tuple(replace(shard, entries=shard.entries[:-1]) for shard in config.shards)

    async def timeline(agents: Agents) -> None:
        _, stop = [agents.start(config, region) for region in REGIONS]
        await trio.sleep(15)
        await stop()
        agents.start(with_period(replace(config, shards=shards), 2.0), REGIONS[1])
        await trio.sleep(25)

    agents = simulate_agents(config, timeline)
    for agent in agents:
        assert agent.of(Alarm) == []
        assert set(agent.verdicts()) <= {Verdict.DELIVERED, Verdict.DETACHED}
    stays, before, after = agents
    epochs = {
        one.heartbeat.split(".")[0] for one in stays.settled() if one.route.sender.startswith("singapore")
    }
    assert epochs == {"e2", "e3"}
    assert len(after.plan.routes) < len(before.plan.routes)


@pytest.mark.slow
def test_two_agents_of_one_region_share_no_users_and_send_equal_alerts():
    agents = simulate_two(deploy_a_faulty_build, ("us-east", ""), ("us-east", "b"))
    users = [{canary.name for canary in agent.plan.canaries} for agent in agents]
    assert users[0].isdisjoint(users[1])
    assert {one.user for one in agents[0].network.deliveries} <= users[0] | users[1]
    for agent in agents:
        assert agent.disagreements() == []
        assert agent.verdicts()[Verdict.UNDELIVERED] >= 10
    alerts = [{tuple(sorted(labels.items())) for labels in labels_of(agent)} for agent in agents]
    assert alerts[0] == alerts[1] != set()


def labels_of(agent: Simulation) -> Iterator[dict[str, str]]:
    """Yield the labels of all alerts that Alertmanager gets from an agent."""
    for change in agent.incidents():
        notice = notification_of(change, NotificationOrigin("demo", str(agent.plan.instance)))
        for alert in alerts_of(notice, None, 0.0, 240.0):
            yield alert["labels"]


@pytest.mark.slow
def test_a_cut_link_between_two_regions_is_paged_by_the_receiving_agent_and_names_both():
    async def timeline(agent: Simulation) -> None:
        await trio.sleep(6)
        await agent.network.cut("singapore")
        await trio.sleep(40)

    near, far = simulate_two(timeline)
    assert {(page.shard, page.kind) for page in near.pages()} == {("singapore", Kind.DETACHED)}
    assert far.pages() == []
    (incident,) = latest_incidents(near)
    (rule,) = incident.scope.rules
    assert rule.conjunctions[0] == (("receiver.region", "us-east"), ("shard", "singapore"))
    assert incident.earlier == ()


@pytest.mark.slow
def test_a_shard_that_is_down_is_one_incident_of_the_whole_shard_for_both_agents():
    async def timeline(agent: Simulation) -> None:
        await trio.sleep(6)
        for name, node in agent.network.nodes.items():
            if name.startswith("singapore"):
                node.up = False
                for held in list(node.sockets):
                    await held.end(None, "")
        await trio.sleep(40)

    agents = simulate_two(timeline)
    records = [
        AgentIncident(agent.plan.canaries[0].region, incident)
        for agent in agents
        for incident in latest_incidents(agent)
    ]
    assert {record.agent for record in records} == set(REGIONS)
    (merged,) = merge_incidents(records)
    assert merged.incident.shards == ("singapore",)
    assert [rule.conjunctions[0] for rule in merged.incident.scope.rules] == [(("shard", "singapore"),)]


def latest_incidents(agent: Simulation) -> list[Incident]:
    """Return the last state of each incident of an agent."""
    return list({change.incident.id: change.incident for change in agent.incidents()}.values())


@pytest.mark.slow
def test_a_silence_of_all_canaries_of_a_region_is_found_in_the_store():
    """Every node loses all messages for the other region from the first second on, and for its own."""

    async def timeline(agent: Simulation) -> None:
        for name, node in agent.network.nodes.items():
            if name.startswith("us-east"):
                node.build = Build("mute", dropped=1.0)
        await trio.sleep(15)

    _, far = simulate_two(timeline)
    assert far.of(SearchDue)
    assert "us-east" in {one.heartbeat.shard for one in far.of(SentElsewhere)}
    (page, *_) = far.pages()
    assert (page.shard, page.kind.value) == ("us-east", "undelivered")
    assert far.incidents()[0].change is Change.OPENED
