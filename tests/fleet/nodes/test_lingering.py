"""Canaries stay on the nodes that have left the list and still serve, in virtual time."""

from dataclasses import replace

import pytest
import trio

from canary.drivers import SendRefused
from canary.drivers.codes import CONNECTION_REFUSED
from canary.drivers.net.pinning import PIN
from canary.events import Acked, Alarm, Detached, IncidentChanged, NodesReached
from canary.outputs.briefing.advice import Remedy
from canary.testing.memory import GOOD
from tests.fleet.nodes.simulated_api import play_pods
from tests.fleet.nodes.story import Story, play

DEAF = replace(GOOD, deaf=1.0)


@pytest.fixture(params=["api", "dns"])
def play_shard(request, api):
    def play_it(script, **options) -> Story:
        options = {"nodes": 4, "period_s": 1.0, **options}
        return play_pods(api, script, **options) if request.param == "api" else play(script, **options)

    return play_it


def replace_all(story: Story) -> None:
    story.world.listed = {story.world.start_node("chat") for _ in story.addresses}


@pytest.mark.parametrize("line", ["", "canaries = 3"])
def test_a_split_pages_within_20_s_if_one_change_replaces_all_nodes(play_shard, line):
    async def script(story):
        replace_all(story)
        for address in story.addresses:
            story.world.by_address[address].build = DEAF
        await trio.sleep(20)

    assert play_shard(script, line=line).incident().is_failing


@pytest.mark.parametrize("number", range(4))
def test_an_unlisted_node_that_then_fails_pages_within_20_s(play_shard, number):
    async def script(story):
        await trio.sleep(12)
        story.world.listed.remove(story.addresses[number])
        await trio.sleep(20)
        story.world.by_address[story.addresses[number]].build = DEAF
        await trio.sleep(20)

    briefings = play_shard(script).briefings()
    (node,) = briefings[-1].place.paths[0].receivers
    assert node.endswith(f"-{number + 1}")
    assert briefings[-1].next_step.startswith(
        f"Next: close the connections on {node}: it is no longer listed"
    )
    assert Remedy.TAKE_OUT not in {brief.advice.action for brief in briefings}


def test_the_step_for_a_faulty_node_follows_whether_it_is_listed(play_shard):
    async def script(story):
        faulty = story.addresses[0]
        await trio.sleep(12)
        story.world.by_address[faulty].build = DEAF
        for change_list, action in (
            (story.world.listed.add, Remedy.TAKE_OUT),
            (story.world.listed.remove, Remedy.CLOSE_CONNECTIONS),
            (story.world.listed.add, Remedy.TAKE_OUT),
        ):
            change_list(faulty)
            await trio.sleep(25)
            brief = story.briefings()[-1]
            assert (brief.advice.action, brief.advice.names) == (action, brief.place.nodes)

    play_shard(script)


@pytest.mark.parametrize(("line", "stay_s"), [("", 180), ('[heartbeat]\nleave_after = "30s"', 30)])
def test_healthy_nodes_keep_one_canary_for_a_limited_time_while_the_new_ones_get_theirs(
    play_shard, line, stay_s
):
    old, new = ({f"pod-{first + number}" for number in range(4)} for first in (1, 5))

    async def script(story):
        await trio.sleep(12)
        replace_all(story)
        await trio.sleep(stay_s - 2)
        canaries = story.canaries_by_node()
        assert canaries == dict.fromkeys(old | new, 1)
        assert not story.of(NodesReached)[-1].vacant
        await trio.sleep(15)
        sessions = (session for node in old for session in story.world.nodes[node].sessions)
        assert list(sessions) == []

    story = play_shard(script, line=line, period_s=2.0)
    assert story.of(Alarm) == story.of(Detached) == []


def test_the_sends_of_a_canary_on_a_draining_node_go_to_listed_ones(play_shard):
    async def script(story):
        chat, draining = story.world.chats["chat"], story.addresses[0]
        send = chat.send

        async def send_unless_draining(canary, heartbeat):
            if PIN.get().address == draining:
                raise SendRefused("connection refused", code=CONNECTION_REFUSED)
            return await send(canary, heartbeat)

        story.world.listed.remove(draining)
        await trio.sleep(3)
        chat.send = send_unless_draining
        story.events.clear()
        await trio.sleep(30)
        assert "pod-1" in story.canaries_by_node()

    story = play_shard(script, nodes=3)
    assert story.of(IncidentChanged) == []
    assert len(story.of(Acked)) >= 88
