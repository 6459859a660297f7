"""A whole fleet on a shard with `public_url`, in virtual time."""

from dataclasses import replace
from random import Random

import pytest
import trio

from canary.config import ConfigError, parse
from canary.drivers import OwnFault, Part
from canary.drivers.plugins import Drivers
from canary.events import WAY_IN, Acked, Attached, IncidentChanged, NodesReached
from canary.judge.availability import counts_of_run, total
from canary.outputs.briefing import briefing
from canary.outputs.briefing.advice import Remedy
from canary.outputs.briefing.figures import worst_and_mean
from canary.outputs.functions import untested_ways_in
from canary.plan import gate_fleet, make_plan
from canary.testing.memory import GOOD, LOCAL_FANOUT
from tests.fleet.nodes.simulated_api import play_pods
from tests.fleet.nodes.story import CONFIG, Story, config_with, play

PUBLIC = 'public_url = "https://chat.example.com"'
LISTED = 'nodes = { a = "http://a", b = "http://b", c = "http://c" }'
CLIENT = "here-at-chat-way-in"


@pytest.fixture(params=[pytest.param(kind, marks=pytest.mark.slow) for kind in ("api", "dns", "nodes")])
def play_shard(request, api):
    """Plays a script on four pods, or on three listed nodes."""

    def play_it(script, **options) -> Story:
        if request.param == "api":
            return play_pods(api, script, PUBLIC, nodes=4, period_s=1.0, **options)
        if request.param == "dns":
            return play(script, nodes=4, line=PUBLIC, period_s=1.0, **options)
        return play(script, nodes=0, line=f"{LISTED}\n{PUBLIC}", period_s=1.0, **options)

    return play_it


def session_at_way_in(story: Story):
    sessions = (session for node in story.world.nodes.values() for session in node.sessions)
    return next(session for session in sessions if session.canary.is_at_way_in)


def stop_way_in(story: Story) -> None:
    story.world.is_way_in_down = True
    session_at_way_in(story).end("the connection was reset")


def refuse_new_connections(story: Story) -> None:
    """The open connection stays, and the sends still work, as they do over a websocket."""
    story.world.chats["chat"].refused = CLIENT


def repair(story: Story) -> None:
    story.world.is_way_in_down = False
    story.world.chats["chat"].refused = ""


def refuse_all_calls(story: Story) -> None:
    story.world.is_way_in_down = True


@pytest.mark.parametrize("fault", [stop_way_in, refuse_new_connections, refuse_all_calls])
def test_a_fault_of_the_way_in_pages_within_40_s_and_blames_no_node(play_shard, fault):
    async def script(story):
        await trio.sleep(20)
        fault(story)
        await trio.sleep(35)
        assert story.incident().is_failing
        await trio.sleep(40)
        repair(story)
        await trio.sleep(70)

    story = play_shard(script)
    assert story.incident().resolved_wall is not None
    assert {node for brief in story.briefings() for node in brief.place.nodes} == {WAY_IN}
    assert {brief.advice.action for brief in story.briefings() if brief.advice} == {Remedy.CHECK_WAY_IN}
    assert story.briefings()[0].headline.startswith("chat: the way in fails")
    failing = [row for row in story.briefings()[0].rows if row.failed]
    assert failing
    assert all(row.failed == row.tests for row in failing)
    assert [rate.total for rate in worst_and_mean(story.incident())] == [0, 0]


def pass_no_messages(story: Story) -> None:
    story.world.deaf_accounts.add(CLIENT)


def stop_a_node(story: Story) -> None:
    node = next(node for node in story.world.nodes.values() if node.sessions)
    node.up = False
    for session in list(node.sessions):
        session.end("the connection was reset")


def stop_a_node_and_the_way_in(story: Story) -> None:
    stop_way_in(story)
    stop_a_node(story)


def deafen_the_node_behind_the_way_in(story: Story) -> None:
    story.world.nodes[session_at_way_in(story).node].build = replace(GOOD, deaf=1.0)


def deafen_another_node(story: Story) -> None:
    nodes = (node for name, node in story.world.nodes.items() if name != session_at_way_in(story).node)
    next(node for node in nodes if node.sessions).build = replace(GOOD, deaf=1.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "share"),
    [
        (repair, 1),
        (stop_way_in, 0),
        (refuse_all_calls, 0),
        (pass_no_messages, 0),
        (stop_a_node_and_the_way_in, 0),
        (deafen_the_node_behind_the_way_in, 7 / 9),  # it gets only its own messages
        (deafen_another_node, 7 / 9),
    ],
)
def test_the_availability_is_what_users_get(fault, share):
    began_at = []

    async def script(story):
        await trio.sleep(10)
        fault(story)
        began_at.append(trio.current_time())
        await trio.sleep(60)

    story = play(script, nodes=0, line=f"{LISTED}\n{PUBLIC}", period_s=1.0)
    counts = [(count.due_at - began_at[0], count) for count in counts_of_run(story.events)]
    assert total(count for after_s, count in counts if after_s < -2).share == 1
    during = total(count for after_s, count in counts if 2 < after_s < 52)
    assert during.share == pytest.approx(share, abs=0.01)
    assert during.due == pytest.approx(4 * 4 * 50, rel=0.05)


def test_a_way_in_that_passes_no_messages_is_blamed(play_shard):
    async def script(story):
        await trio.sleep(20)
        pass_no_messages(story)
        await story.until_incident(60)

    assert play_shard(script).briefings()[0].advice.action is Remedy.CHECK_WAY_IN


@pytest.mark.parametrize(
    "build",
    [replace(GOOD, local_fanout=True, deaf=1.0), replace(GOOD, refused=1.0), replace(GOOD, delay_s=(2, 2.1))],
    ids=["cut off", "refusing", "slow"],
)
def test_a_fault_of_the_node_behind_the_way_in_names_only_that_node(play_shard, build):
    async def script(story):
        await trio.sleep(70)
        node = story.world.nodes[session_at_way_in(story).node]
        node.build = build
        await trio.sleep(40)

    briefings = play_shard(script).briefings()
    assert not any(WAY_IN in brief.place.nodes for brief in briefings)
    assert len(briefings[-1].place.nodes) == 1


def test_a_loss_on_all_nodes_does_not_show_the_way_in_as_working(play_shard):
    async def script(story):
        await trio.sleep(20)
        story.world.loss = 0.4
        await trio.sleep(60)

    last = play_shard(script).briefings()[-1]
    assert (last.place.nodes, last.place.others_work) == ((), False)


def test_an_outage_of_all_nodes_counts_only_these(play_shard):
    async def script(story):
        await trio.sleep(20)
        for node in story.world.nodes.values():
            node.up = False
            for session in list(node.sessions):
                session.end("the connection was reset")
        await story.until_incident(70)

    story = play_shard(script)
    assert all(brief.place.is_chat_down and WAY_IN not in brief.place.nodes for brief in story.briefings())


def test_a_dead_node_does_not_hide_a_fault_of_the_way_in(play_shard):
    async def script(story):
        stop_a_node(story)
        await trio.sleep(90)
        stop_way_in(story)
        await trio.sleep(40)

    changes = play_shard(script).of(IncidentChanged)
    assert any(WAY_IN in briefing(change.incident).place.nodes for change in changes)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_bad_rollout_stays_one_incident(api, seed):
    async def script(story):
        await trio.sleep(20)
        for address in story.addresses:
            await story.replace(address, replace(LOCAL_FANOUT, name=GOOD.name), closes_after_s=2)
            await trio.sleep(8)
        await trio.sleep(60)

    briefings = play_pods(api, script, PUBLIC, nodes=4, period_s=1.0, seed=seed).briefings()
    assert briefings[0].advice.action is Remedy.UNDO_ROLLOUT
    assert not any(WAY_IN in brief.place.nodes for brief in briefings)


@pytest.mark.slow
def test_healthy_rollouts_and_restarts_of_the_way_in_are_silent(api):
    async def script(story):
        for _ in range(5):
            for address in sorted(story.world.listed):
                await story.replace(address, closes_after_s=1)
                await trio.sleep(6)
            session_at_way_in(story).end("the connection was reset")
            await trio.sleep(20)

    assert play_pods(api, script, PUBLIC, nodes=4, period_s=1.0).of(IncidentChanged) == []


def test_the_way_in_sends_gets_most_new_connections_and_is_no_node(play_shard):
    async def script(story):
        await trio.sleep(100)

    story = play_shard(script)
    assert {event.node for event in story.of(Attached) if event.canary == CLIENT} == {WAY_IN}
    assert 95 < sum(event.node == WAY_IN for event in story.of(Acked)) < 105
    assert story.world.chats["chat"].connections[CLIENT] >= 15
    assert not any(WAY_IN in event.nodes for event in story.of(NodesReached))


def test_a_missing_route_to_the_way_in_voids_no_test_of_the_nodes(api):
    async def script(story):
        chat = story.world.chats["chat"]
        admit = chat.admit

        async def admit_on_nodes(canary):
            if canary.is_at_way_in:
                raise OwnFault("network is unreachable", Part.ROUTE)
            return await admit(canary)

        chat.admit = admit_on_nodes
        await story.until_incident(40)

    assert play_pods(api, script, PUBLIC).briefings()[0].advice.action is Remedy.CHECK_WAY_IN


def test_the_status_names_a_shard_without_a_public_address_and_a_gate_has_none():
    without, with_it = (config_with(f'url = "http://chat"\n{line}') for line in ("", PUBLIC))
    assert untested_ways_in(without.shards)[0].startswith("Only the nodes of chat are tested")
    assert untested_ways_in(with_it.shards) == []
    assert not any(canary.is_at_way_in for canary in make_plan(gate_fleet(with_it), Random(1)).canaries)


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        (f'url = "http://chat"\n{PUBLIC}', "public_url: is for a shard with `nodes`"),
        (f'url = "http://chat"\n{LISTED}', "url: beside `nodes`, write .* as `public_url`"),
        (f'{LISTED}\npublic_url = "chat.example.com"', "public_url: "),
    ],
)
def test_a_wrong_use_of_the_key_is_an_error(lines, problem):
    with pytest.raises(ConfigError, match=problem):
        parse(CONFIG.replace("address_per_node = true", lines), {"SECRET": "s" * 32}, str, Drivers())
