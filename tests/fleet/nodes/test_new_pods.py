"""What an alert states about new and replaced pods, in virtual time."""

from dataclasses import replace

import pytest
import trio

from canary.events import UNKNOWN, IncidentChanged, NodeEvent, Phase
from canary.events.fleet_memory import FleetMemory
from canary.fleet.nodes.replica_sets import build_of
from canary.outputs.briefing.advice import Advice, Remedy
from canary.testing.memory import GOOD, Build
from tests.fleet.nodes.simulated_api import KEY, SimulatedApi, play_pods
from tests.fleet.nodes.story import Story, play

ALONE = replace(GOOD, local_fanout=True, deaf=1.0)
"""The same build, with a setting that makes it share no messages."""


async def update(api: SimulatedApi, story: Story, names: list[str], build: Build) -> None:
    """Replace these pods of a StatefulSet, one after the other."""
    for name in names:
        (old,) = (address for address in story.world.listed if api.name_at(address) == name)
        story.world.listed.remove(old)
        await trio.sleep(1)
        story.world.stop_node(old)
        await trio.sleep(4)
        api.names[story.world.start_node("chat", build)] = name
        await trio.sleep(2)


@pytest.mark.slow
@pytest.mark.parametrize("updated", [1, 2, 4])
@pytest.mark.parametrize("seed", [1, 2])
def test_a_bad_update_of_a_stateful_set_is_one_incident_that_names_it_and_fails_until_it_is_undone(
    api, updated, seed
):
    names = ["chat-4", "chat-3", "chat-2", "chat-1"][:updated]

    async def script(story):
        await trio.sleep(130)
        await update(api, story, names, ALONE)
        await trio.sleep(40)
        await update(api, story, names[:-1], GOOD)
        assert {brief.phase for brief in story.briefings()} == {Phase.FAILING}
        assert story.incident().rollout.undone_wall is None
        await update(api, story, names[-1:], GOOD)
        await trio.sleep(60)

    briefings = play_pods(api, script, nodes=4, period_s=1.0, seed=seed).briefings()
    assert "chat-4 was replaced" in briefings[0].changed
    assert briefings[0].next_step.startswith("Next: if that was a rollout of StatefulSet chat, undo it.")
    assert briefings[-1].phase is not Phase.FAILING


def test_no_step_names_the_only_new_pod_if_it_is_leaving_already(api):
    async def script(story):
        await trio.sleep(130)
        await update(api, story, ["chat-4"], ALONE)
        await story.until_incident(30)
        story.world.listed -= {address for address in story.world.listed if api.name_at(address) == "chat-4"}
        await trio.sleep(30)

    last = play_pods(api, script, nodes=4, period_s=1.0).briefings()[-1]
    assert last.next_step.endswith("If not, read the logs of the new nodes.")


@pytest.mark.slow
def test_healthy_updates_of_a_stateful_set_are_silent(api):
    async def script(story):
        for _ in range(5):
            await update(api, story, ["chat-4", "chat-3", "chat-2", "chat-1"], GOOD)

    assert play_pods(api, script, nodes=4, period_s=1.0).of(IncidentChanged) == []


def test_with_dns_a_node_that_has_its_name_at_a_new_address_was_replaced():
    async def script(story):
        await story.replace(story.addresses[0], ALONE)
        story.world.nodes["pod-4"].name = "pod-1"
        await story.until_incident(30)

    rollout = play(script).incident().rollout
    assert [(start.node, start.event, start.is_late) for start in rollout.starts] == [
        ("pod-1", NodeEvent.REPLACED, True)
    ]


@pytest.mark.parametrize(("down_s", "words"), [(0, "joined"), (60, "is new, and was first seen")])
def test_the_time_at_which_a_pod_has_joined_is_stated_only_if_it_is_known(api, down_s, words):
    async def script(story):
        api.is_down = bool(down_s)
        await trio.sleep(1)
        story.world.start_node("chat", ALONE)
        await trio.sleep(down_s)
        api.is_down = False
        await story.until_incident(30)

    assert f"chat-4 {words} " in play_pods(api, script).briefings()[0].changed


def test_the_first_page_of_a_run_names_the_rollout_since_the_run_before(api):
    old = {f"10.0.0.{number}": f"chat-844654b94c-x2k4{letter}" for number, letter in enumerate("bcd", 1)}
    memory = FleetMemory()

    async def script(story):
        await story.until_incident(15)

    def roll_out(world):
        api.world = world
        world.listed.remove("10.0.0.1")
        api.names[world.start_node("chat", ALONE)] = "chat-7f498c9894-flk4l"

    api.names = old
    play_pods(api, script, memory=memory)
    page = play(script, line=KEY, memory=memory, before=roll_out).briefings()[0]
    assert page.advice == Advice(Remedy.UNDO_ROLLOUT, ("chat-7f498c9894",))
    assert "was first seen" in page.changed


def test_two_old_answers_of_dns_in_a_row_do_not_add_up_to_a_node_that_is_down():
    async def script(story):
        world, (first, *kept) = story.world, story.addresses
        await trio.sleep(10)
        world.stop_node(first)
        await trio.sleep(28)
        world.listed = {*kept, "10.9.9.9"}  # that pod has been deleted since this answer
        await trio.sleep(30)
        world.listed = set(kept)
        await trio.sleep(30)

    assert play(script, nodes=3, period_s=1.0).of(IncidentChanged) == []


def test_an_outage_pages_although_its_nodes_keep_being_replaced():
    async def script(story):
        await trio.sleep(10)
        for address in story.addresses:
            story.world.stop_node(address)
        for number in range(4):
            await trio.sleep(20)
            story.world.listed = {f"10.9.{number}.{node}" for node in (1, 2, 3)}

    assert play(script, nodes=3, period_s=1.0).briefings()[0].headline.startswith("chat is down")


def test_an_outage_counts_all_listed_nodes_although_dns_lags():
    async def script(story):
        await trio.sleep(10)
        for address in story.addresses:
            story.world.stop_node(address)
        await trio.sleep(10)
        story.world.listed.clear()
        await story.until_incident(60)

    assert "4 of 4 nodes" in play(script, nodes=4).briefings()[0].headline


@pytest.mark.parametrize(
    ("pod", "reported", "compared", "build"),
    [
        ("chat-7f498c9894-flk4l", "1.4", ["chat-7f498c9894"], "chat-7f498c9894"),
        ("chat-7f498c9894-flk4l", "1.4", ["844654b94c", "7f498c9894"], "7f498c9894"),
        ("chat-844654b94c-5zpfk", "1.4", ["chat-7f498c9894"], "1.4"),
        ("chat-844654b94c-5zpfk", UNKNOWN, ["chat-7f498c9894"], "chat-844654b94c"),
        ("chat-844654b94c-5zpfk", UNKNOWN, [], UNKNOWN),
        ("chat-0", "1.4", ["1.5"], "1.4"),
    ],
)
def test_a_gate_counts_a_pod_at_the_replica_set_that_it_compares(pod, reported, compared, build):
    assert build_of(pod, reported, compared) == build
