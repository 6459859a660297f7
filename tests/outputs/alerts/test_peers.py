"""Agents keep one PagerDuty alert for one fault, and leave none open. Time is virtual."""

import pytest
import trio
from msgspec.structs import replace

from canary.events import Kind, Outage, Rate, Rule, Scope, Unobserved
from canary.events.acknowledgements import Acknowledgement
from canary.events.alarms import Episode
from canary.outputs.alerts.fleet.answers import GRACE_S
from canary.outputs.alerts.fleet.messages import RENEW_S
from canary.supervision import supervising
from tests.outputs.alerts.fleet.rig import fleet, on_node, paged

KEY = "0" * 32
LATE = Episode(Kind.LATE, 2e9, 2e9, is_present=True)
PAGED_AGAIN = ["trigger 1", "acknowledge 1", "trigger 2", "resolve 1"]


async def end(*agents, name: str = "i") -> None:
    for agent in agents:
        agent.sees_the_end(name)
    await trio.sleep(10)


@pytest.mark.parametrize("seed", range(3))
async def test_agents_page_again_under_one_new_key_and_end_both_although_one_is_killed(autojump_clock, seed):
    async with fleet("a", "b", "c", seed=seed) as world:
        agents = await paged(world, routing_key=KEY)
        for agent in agents:
            agent.sees(escalations=1)
        await trio.sleep(12)
        agents.pop(seed).kill()
        await end(*agents)
        assert world.changes() == ["trigger 1", "trigger 2", "resolve 1"]
        await trio.sleep(GRACE_S)
    assert world.changes()[3:] == ["resolve 2"]


async def test_agents_that_could_not_reach_each_other_have_one_alert_which_the_last_ends(autojump_clock):
    async with fleet("a", "b") as world:
        a, b = (world.start(name, routing_key=KEY) for name in world.names)
        await trio.sleep(6)
        world.is_partitioned = True
        a.sees()
        b.sees(kind=Kind.LOST)
        await trio.sleep(3)
        world.is_partitioned = False
        await end(a)
        assert world.changes() == ["trigger 1"]
        await end(b)
    assert world.changes() == ["trigger 1", "resolve 1"]


async def test_the_alert_of_a_killed_agent_ends_although_it_was_sent_before_the_agents_had_met(
    autojump_clock,
):
    async with fleet("a", "b") as world:
        world.is_partitioned = True
        a, b = await paged(world, routing_key=KEY)
        world.is_partitioned = False
        await trio.sleep(20)
        a.kill()
        await end(b)
        await trio.sleep(GRACE_S)
    assert sorted(world.changes()) == ["resolve 1", "resolve 2", "trigger 1", "trigger 2"]


async def test_an_alert_that_a_peer_has_ended_across_a_cut_link_is_triggered_again(autojump_clock):
    async with fleet("a", "b") as world:
        a, _ = await paged(world, routing_key=KEY)
        world.is_partitioned = True
        await end(a)
        await trio.sleep(RENEW_S)
    assert [one for one in world.changes() if one.endswith("1")] == ["trigger 1", "resolve 1", "trigger 1"]


@pytest.mark.parametrize("seen_by", "ab")
async def test_two_faults_at_one_time_on_one_shard_have_two_alerts(autojump_clock, seen_by):
    async with fleet("a", "b") as world:
        a, _ = (world.start(name, routing_key=KEY) for name in world.names)
        await trio.sleep(6)
        a.sees(scope=on_node("n1"))
        world.agents[seen_by].sees(name="other", kind=Kind.DUPLICATED, scope=on_node("n9"))
        await trio.sleep(6)
    assert world.changes() == ["trigger 1", "trigger 2"]


async def test_the_alert_of_a_dead_agent_does_not_swallow_a_later_page(autojump_clock):
    async with fleet("a", "b") as world:
        a, b = (world.start(name, routing_key=KEY) for name in world.names)
        a.sees()
        await trio.sleep(12)
        a.kill()
        await trio.sleep(2 * GRACE_S)
        b.sees()
        await trio.sleep(3)
    assert world.changes() == ["trigger 1", "trigger 2"]


@pytest.mark.parametrize(("peers", "other_key"), [("ab", "z" * 32), ("c", KEY)])
async def test_other_routing_keys_and_other_installations_have_their_own_alerts(
    autojump_clock, peers, other_key
):
    async with fleet(*peers) as world:
        agents = [world.start("a", routing_key=KEY), world.start("b", routing_key=other_key)]
        for agent in agents:
            agent.sees()
        await trio.sleep(GRACE_S)
        await end(*agents)
    assert sorted(world.changes()) == ["resolve 1", "resolve 2", "trigger 1", "trigger 2"]


async def test_a_record_without_a_key_gets_the_newest_of_the_open_ones(autojump_clock):
    async with fleet("a") as world:
        (agent,) = await paged(world, routing_key=KEY)
        agent.kill()
        memory = agent.memory
        memory.messages["chat"]["i-a"] = replace(memory.messages["chat"]["i-a"], key="")
        memory.open_keys["chat"] = {"i-a": ["first", "second"]}
        await end(world.start("a", routing_key=KEY, before=agent))
    assert sorted(world.events[1:]) == [("resolve", "first"), ("resolve", "second")]


async def test_after_a_bug_in_asking_the_peers_the_alert_is_sent_and_ended(autojump_clock):
    async with fleet("a") as world:
        world.ask = None
        with supervising(print, world.random) as supervisor:
            await end(*await paged(world, routing_key=KEY))
            await trio.sleep(GRACE_S)
    assert (world.changes(), set(supervisor.bugs)) == (["trigger 1", "resolve 1"], {"peers"})


@pytest.mark.parametrize(
    ("later", "for_s", "in_chat", "on_pager"),
    [
        ({"failed": 1}, 999, ["PAGE"], PAGED_AGAIN[:2]),
        ({"scope": on_node("n2")}, 999, ["PAGE", "PAGE"], PAGED_AGAIN),
        ({"outages": (Outage("us-east", ("n2",), 3, False),)}, 999, ["PAGE", "PAGE"], PAGED_AGAIN),
        ({"episodes": (LATE,)}, 999, ["PAGE", "PAGE"], PAGED_AGAIN),
        ({"episodes": (replace(LATE, places=((("sender.node", "n1"),),)),)}, 999, ["PAGE"], PAGED_AGAIN[:2]),
        (
            {"scope": Scope((Rule(((("receiver.region", "eu"),),), Rate(9, 9)),), Rate(0, 20))},
            999,
            ["PAGE", "PAGE"],
            PAGED_AGAIN,
        ),
        ({"failed": 8}, 999, ["PAGE", "UPDATE"], PAGED_AGAIN),
        ({}, 30, ["PAGE"], PAGED_AGAIN),
    ],
)
async def test_an_acknowledgement_covers_only_what_was_seen(autojump_clock, later, for_s, in_chat, on_pager):
    async with fleet("a", "b", "c") as world:
        agents = [world.start("a"), world.start("b", routing_key=KEY), world.start("c", routing_key=KEY)]
        seen, *_ = [agent.sees(scope=on_node("n1")) for agent in agents]
        await trio.sleep(6)
        for agent in agents:
            agent.acknowledgements = (
                Acknowledgement("x", ("i-a",), seen, agent.wall(), agent.wall() + for_s),
            )
        await trio.sleep(10)
        for _ in range(4):
            for agent in agents:
                agent.sees(**later)
            await trio.sleep(12)
    assert (world.words(), world.changes()) == (in_chat, on_pager)


async def test_agents_that_know_different_acknowledgements_page_once_for_another_failure(autojump_clock):
    async with fleet("a", "b") as world:
        agents = [world.start(name) for name in world.names]
        seen, _ = [agent.sees(scope=on_node("n1")) for agent in agents]
        await trio.sleep(6)
        for agent in agents:  # each reads only that of the other
            agent.acknowledgements = (Acknowledgement(agent.name, ("i-a",), seen, agent.wall()),)
        await trio.sleep(10)
        for agent in agents:
            agent.sees(scope=on_node("n2"))
        await trio.sleep(30)
    assert world.words() == ["PAGE", "PAGE"]


@pytest.mark.parametrize("second", ["a", "b", "c"])
async def test_an_alert_that_was_left_open_swallows_no_page_of_any_agent(autojump_clock, second):
    async with fleet("a", "b", "c") as world:
        agents = {name: world.start(name, routing_key=KEY) for name in world.names}
        await trio.sleep(1)
        for name in "ab":
            agents[name].sees()
        await trio.sleep(10)
        agents["a"].sees_the_end(unobserved=Unobserved.RESTARTED)
        await trio.sleep(10)
        agents["b"].sees_the_end()
        await trio.sleep(600)
        assert world.changes() == ["trigger 1"]
        agents[second].sees(name="next")
        await trio.sleep(10)
        agents[second].sees_the_end("next")
        await trio.sleep(60)
    assert world.changes() == ["trigger 1", "trigger 2", "resolve 2"]
