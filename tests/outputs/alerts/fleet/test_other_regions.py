"""An alert about one region states from where the chat works, if a peer has proved that."""

import pytest
import trio
from msgspec.structs import replace

from canary.events import Kind, Outage, Rate, Scope
from canary.outputs.alerts.fleet.answers import QUICK_S
from canary.outputs.status.agent_status import PairStatus, ShardStatus
from canary.outputs.status.fleet_status import FleetAgent, fleet_status
from tests.outputs.alerts.fleet.rig import fleet
from tests.outputs.records import WALL_OFFSET_S

NO_SESSION = {
    "kind": Kind.DETACHED,
    "scope": Scope((), Rate(0, 0)),
    "outages": (Outage("us-east", (), 0, True),),
}
WORKING = ShardStatus("us-east", "near", "ok", "", availability=1.0, delivered_wall=WALL_OFFSET_S + 0.5)


async def far_and_near(world, shard=WORKING):
    far, near = world.start("far"), world.start("near")
    status, pairs = near.status, (PairStatus("us-east", "near", "near", 1.0),)
    near.status = lambda: replace(status(), shards=(shard,), pairs=pairs)
    await trio.sleep(1)
    return far, near


async def test_each_message_and_the_board_name_the_region_that_works(autojump_clock):
    async with fleet("far", "near") as world:
        far, near = await far_and_near(world)
        far.sees(10, **NO_SESSION)
        (shown,) = fleet_status(near.status(), [FleetAgent("far", far.status())]).incidents
        await trio.sleep(10)
        far.sees_the_end()
        await trio.sleep(10)
    page, end = world.texts()
    assert "From near it works." in page
    assert "check what only the clients in far use: their network, a proxy or a node" in page
    assert "from far, the chat could not be reached" in end
    assert " down" not in page + end
    assert (shown.incident.path.regions, shown.incident.path.works_from) == (("far",), ("near",))


@pytest.mark.parametrize(
    "doubt",
    [
        {"delivered_wall": WALL_OFFSET_S - 3},
        {"delivered_wall": None},
        {"state": "suspect"},
        {"state": "unknown", "availability": 0.5},
    ],
)
async def test_a_peer_that_may_only_be_slower_to_see_the_outage_proves_nothing(autojump_clock, doubt):
    async with fleet("far", "near") as world:
        far, _ = await far_and_near(world, replace(WORKING, **doubt))
        far.sees(10, **NO_SESSION)
        await trio.sleep(5)
    assert "us-east is down" in world.texts()[0]


async def test_a_silent_peer_hardly_delays_the_page_and_its_last_answer_does_not_count(autojump_clock):
    async with fleet("far", "near") as world:
        far, _ = await far_and_near(world)
        world.is_partitioned = True
        far.sees(10, **NO_SESSION)
        await trio.sleep(QUICK_S + 0.5)
    assert "us-east is down" in world.texts()[0]
