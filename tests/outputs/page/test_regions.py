"""Delivery and latency from region to region, in the status and on the board."""

from functools import cache

import trio
from msgspec.structs import replace

from canary.events import SentElsewhere
from canary.outputs.live import LiveState
from canary.outputs.page.history import History
from canary.outputs.page.views import Views
from canary.outputs.region_matrix import REGIONS_SHOWN, RegionCell, region_matrix
from canary.outputs.status.agent_status import AgentFacts, AgentStatus, agent_status
from canary.outputs.status.fleet_status import FleetAgent
from tests.fleet.agents import FAR, HOME, REGIONS, Agents, all_send, simulate_agents
from tests.outputs.page.views_rig import page
from tests.support.simulated import Simulation


def status_of(agent: Simulation) -> AgentStatus:
    """Return the status after a run in which the clocks of the two agents may differ by 40 ms."""
    plan, state = agent.plan, LiveState("demo", 0.0)
    for event in agent.events:
        state.observe(replace(event, error_s=0.04) if isinstance(event, SentElsewhere) else event)
    more = {"remote_senders": plan.remote_senders, "homes": {HOME: HOME}}
    return agent_status(
        AgentFacts("demo", "host", "1", 0.0, plan.canaries, plan.routes, **more), state, 9, ""
    )


@cache
def statuses() -> list[AgentStatus]:
    async def timeline(agents: Agents) -> None:
        for region in REGIONS:
            agents.start(all_send(), region)
        await trio.sleep(8)

    agents = simulate_agents(all_send(), timeline)
    return [replace(status_of(agent), id=region) for agent, region in zip(agents, REGIONS, strict=True)]


def test_each_pair_of_regions_has_its_own_latency_and_error():
    pairs = {(one.sender_region, one.receiver_region): one for at in statuses() for one in at.region_pairs}
    assert [pair.reach for pair in pairs.values()] == [1] * 4
    assert pairs[HOME, HOME].latency.p50_s < pairs[FAR, HOME].latency.p50_s < pairs[FAR, FAR].latency.p50_s
    assert (pairs[FAR, FAR].latency.error_s, pairs[HOME, FAR].latency.error_s) == (0, 0.04)
    shards = [status.shards[0] for status in statuses()]
    assert {(shard.region, shard.same_region.error_s) for shard in shards} == {(HOME, 0)}


def test_the_board_has_the_results_of_the_agents_that_answer(tmp_path):
    (home, far), journal = statuses(), tmp_path / "canary.sqlite"
    for problem, measured in (("", 4), ("no answer", 2)):
        peers = [FleetAgent("http://far:9464", far, problem)]
        html = page(Views(journal, History(journal), peers.copy), "/", home)
        table = html.partition("Between regions")[2].partition("</table>")[0]
        assert (table.count("100%"), table.count("not measured")) == (measured, 4 - measured)
        assert "±40 ms" in table


def test_a_large_matrix_keeps_the_worst_results():
    cells = [
        RegionCell(f"r{sender}", f"r{receiver}", 1.0, "") for sender in range(30) for receiver in range(30)
    ]
    matrix = region_matrix("chat", [*cells, RegionCell("r9", "r8", 0.0, "")])
    assert (len(matrix.senders), matrix.is_cut) == (REGIONS_SHOWN, True)
    assert matrix.cells[matrix.senders[-1], matrix.receivers[-1]].share == 0
