"""A whole fleet on a shard with `address_per_node`, in virtual time.

The simulated chat has the nodes and the resolver.
"""

import socket
from collections.abc import Callable
from contextlib import asynccontextmanager
from random import Random

import pytest
import trio
import trio.lowlevel
import trio.testing

from canary.config import ConfigError, parse
from canary.drivers.network import Sockets, count_nodes
from canary.drivers.plugins import Drivers
from canary.events import (
    UNKNOWN,
    Acked,
    Alarm,
    Attached,
    Change,
    Detached,
    IncidentChanged,
    Kind,
    NodesListed,
    NodesReached,
    Refused,
    UsersRefused,
)
from canary.events.fleet_memory import FleetMemory
from canary.fleet.nodes.name import NodeName
from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.fleet.nodes.story import CONFIG, ChatWithUsers, config_with, play
from tests.simulation.chat import World
from tests.simulation.clock import VirtualClock


@pytest.mark.parametrize("closes_after_s", [0.0, 5.0])
def test_nodes_that_leave_the_name_and_then_close_are_no_failure(closes_after_s):
    async def script(story):
        for address in story.addresses:
            await story.replace(address, closes_after_s=closes_after_s)
            await trio.sleep(3)
        await trio.sleep(5)
        assert story.canaries_by_node() == {"pod-4": 1, "pod-5": 1, "pod-6": 1}

    story = play(script, period_s=1.0)
    assert story.of(Alarm) == story.of(Refused) == []
    assert {event.bug for event in story.of(Detached)} == {True}
    assert {event.node for event in story.of(Acked)[-3:]} == {"pod-4", "pod-5", "pod-6"}


def test_the_build_of_9_december_on_a_new_node_pages_and_is_the_deploy_of_its_incident():
    async def script(story):
        await story.replace(story.addresses[0], LOCAL_FANOUT, closes_after_s=20.0)

    incident = play(script).incident()
    assert incident.kind is Kind.UNDELIVERED
    deploys = [(deploy.node, deploy.build, deploy.was) for deploy in incident.deploys]
    assert deploys == [("pod-4", LOCAL_FANOUT.name, GOOD.name)]


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_node_that_stays_in_the_name_and_does_not_answer_is_down(nodes):
    async def script(story):
        await trio.sleep(12)
        node = min(story.canaries_by_node())
        story.world.stop_node(story.addresses[int(node.removeprefix("pod-")) - 1])
        await story.until_incident(55)
        assert [outage.down for outage in story.incident().outages] == [(node,)]

    play(script, nodes)


def test_a_new_node_that_never_answers_is_called_by_its_address_and_no_other_is_blamed():
    async def script(story):
        story.world.listed.add("10.9.9.9")
        await story.until_incident(60)

    story = play(script)
    assert [outage.down for outage in story.incident().outages] == [("10.9.9.9",)]
    assert {event.node for event in story.of(Detached) if not event.bug} == {"10.9.9.9"}
    assert story.of(Detached)[-1].reason.endswith("(at 10.9.9.9)")


def test_a_canary_stays_on_a_faulty_node_while_another_visits_new_nodes():
    async def script(story):
        story.world.by_address[story.addresses[0]].build = Build(GOOD.name, local_fanout=True)
        await trio.sleep(6)
        for _ in range(3):
            story.world.start_node("chat")
        await trio.sleep(30)
        assert "pod-1" in story.canaries_by_node()

    story = play(script)
    assert len({event.node for event in story.of(Attached)}) == 6
    assert Change.RESOLVED not in {event.change for event in story.of(IncidentChanged)}


def test_a_canary_with_a_spare_account_follows_its_seat_and_visits_move_no_seat():
    async def script(story):
        story.world.chats["chat"].refused = "here-at-chat-door-1"
        await story.world.restart(
            story.world.nodes[story.node_of("here-at-chat-door-1")], 0.1, GOOD, "restarting"
        )
        await trio.sleep(15)
        assert [event.user for event in story.of(Attached) if event.user]
        for address in story.addresses:
            await story.replace(address, closes_after_s=4.0)
        assert story.of(Detached)[-1].at < trio.current_time() - 12
        assert story.node_of("here-at-chat-door-1") in {"pod-4", "pod-5", "pod-6"}

    play(script, line='users = 6\n[heartbeat]\nleave_after = "100ms"', period_s=1.0)


def test_a_dead_first_address_does_not_keep_the_others_from_being_watched():
    async def script(story):
        assert story.canaries_by_node() == {"pod-1": 1, "pod-2": 1}

    play(script, nodes=2, dead=["10.0.0.0"])


def test_while_the_resolver_fails_the_last_answer_holds():
    async def script(story):
        story.world.is_resolver_down = True
        await trio.sleep(13)
        await story.world.restart(story.world.nodes["pod-1"], 1.0, GOOD, "restarting")
        await trio.sleep(3)
        assert story.canaries_by_node() == {"pod-1": 1, "pod-2": 1, "pod-3": 1}

    story = play(script, period_s=1.0)
    assert story.of(IncidentChanged) == []
    assert story.said == [
        "canary: chat does not resolve (Temporary failure in name resolution); its last addresses stay in use"
    ]


@pytest.mark.parametrize("nodes_stop", [True, False])
def test_a_name_without_addresses_is_an_outage_until_it_has_them_again(nodes_stop):
    async def script(story):
        story.world.listed.clear()
        for address in story.addresses * nodes_stop:
            story.world.stop_node(address)
        await story.until_incident(55)
        opened = story.of(IncidentChanged)[0].incident
        assert (opened.kind, [outage.is_total for outage in opened.outages]) == (Kind.DETACHED, [True])
        assert opened.reason == "no node is ready: chat has no address"
        story.world.start_node("chat")
        await trio.sleep(25)

    story = play(script)
    assert not story.incident().is_failing
    assert [*dict.fromkeys(event.addresses for event in story.of(NodesListed))] == [3, 0, 1]


@pytest.mark.parametrize("gap_s", [0, 10])
def test_a_rollout_behind_an_answer_that_is_30_s_old_is_no_incident(gap_s):
    async def script(story):
        for address in story.addresses:
            story.world.stop_node(address)
            await trio.sleep(gap_s)
        await trio.sleep(30 - 3 * gap_s)
        story.world.listed = {story.world.start_node("chat") for _ in range(3)}
        await trio.sleep(15)

    assert play(script, period_s=1.0).of(IncidentChanged) == []


def waiting(seconds: float):
    async def script(story):
        await story.until_incident(seconds)

    return script


def banning(name: str) -> Callable[[World], None]:
    return lambda world: setattr(world.chats["chat"], "banned", name)


def break_first_node(world: World) -> None:
    world.nodes["pod-1"].build = LOCAL_FANOUT


def test_a_faulty_node_that_leaves_the_name_fails_until_it_closes():
    async def script(story):
        await trio.sleep(8)
        story.world.listed.remove(story.addresses[0])
        await trio.sleep(30)
        assert story.incident().is_failing
        story.world.stop_node(story.addresses[0])
        await trio.sleep(25)

    story = play(script, before=break_first_node)
    assert not story.incident().is_failing
    assert story.incident().left_nodes == ("pod-1",)


@pytest.mark.parametrize("leaves", [True, False])
def test_a_node_that_keeps_crashing_is_a_ticket_also_if_a_cache_keeps_it_listed(leaves):
    async def script(story):
        for _ in range(3):
            assert story.of(IncidentChanged) == []
            story.world.listed = set(story.addresses[leaves:])
            await story.world.restart(story.world.nodes["pod-1"], 5.0, GOOD, "killed")
            story.world.listed = set(story.addresses)
            await trio.sleep(15)

    incident = play(script).incident()
    assert (incident.is_ticket, incident.restarting) == (True, ("pod-1",))


def test_two_caches_that_list_a_new_node_in_turn_and_not_are_no_ticket():
    async def script(story):
        address = story.world.start_node("chat")
        for _ in range(8):
            await trio.sleep(4)
            story.world.listed ^= {address}

    assert not any(event.returned for event in play(script, nodes=2, period_s=1.0).of(NodesListed))


def test_with_an_old_and_a_new_cache_the_canaries_go_to_the_new_nodes_and_stay_there():
    async def script(story):
        old, random = set(story.addresses), Random(1)
        new = {story.world.start_node("chat") for _ in range(3)}
        story.world.listed = new
        await trio.sleep(2)
        for address in old:
            story.world.stop_node(address)
        await trio.sleep(2)
        story.events.clear()
        for _ in range(300):
            story.world.listed = random.choice([old, new])
            await trio.sleep(0.1)
            assert story.canaries_by_node().keys() == {"pod-4", "pod-5", "pod-6"}

    story = play(script)
    assert story.of(Detached) == []
    assert {event.listed for event in story.of(NodesListed)} <= {("pod-4", "pod-5", "pod-6")}


def test_an_earlier_answer_holds_again_once_all_caches_give_it():
    async def script(story):
        address = story.world.start_node("chat")
        await trio.sleep(4)
        story.world.listed.remove(address)
        await trio.sleep(7)

    listed = [event.addresses for event in play(script).of(NodesListed)]
    assert list(dict.fromkeys(listed)) == [3, 4]
    assert listed[-1] == 3


def test_after_a_restart_a_canary_returns_to_the_faulty_node_among_many():
    async def script(story):
        assert "pod-1" in story.canaries_by_node()
        await trio.sleep(12)
        assert "pod-1" in story.canaries_by_node()

    memory = FleetMemory()
    for nodes in (3, 200):
        play(script, nodes, line="canaries = 3", memory=memory, before=break_first_node)


@pytest.mark.parametrize("banned", ["10.0.0.1", "here-at-chat-door-1", "here-at-chat-door-3"])
def test_an_address_or_account_that_is_refused_at_the_start_pages_and_the_rest_is_tested(banned):
    story = play(waiting(50), before=banning(banned))
    assert len({event.node for event in story.of(Acked)}) >= 2
    assert "HTTP 401" in story.incident().reason


@pytest.mark.parametrize("has_worked", [True, False])
def test_a_spare_user_that_is_refused_at_the_start_pages_only_if_it_has_worked(has_worked):
    user, memory = "here-user-chat-1", FleetMemory()
    if has_worked:
        play(waiting(1), line="users = 24", memory=memory)
    story = play(waiting(60), line="users = 24", memory=memory, before=banning(user))
    assert {event.incident.users.names for event in story.of(IncidentChanged)} == (
        {(user,)} if has_worked else set()
    )
    assert [event.names for event in story.of(UsersRefused)] == ([] if has_worked else [(user,)])
    assert len(memory.users["chat"]) > 3


@pytest.mark.parametrize(("line", "tested"), [("", 5), ("canaries = 3", 3)])
def test_a_spot_check_reports_the_nodes_that_it_has_not_tested(line, tested):
    async def script(story):
        await trio.sleep(1)

    story = play(script, nodes=5, beats=2, period_s=1.0, line=line)
    assert len({event.node for event in story.of(Acked)}) == tested
    assert len(story.of(NodesReached)[-1].untested) == 5 - tested


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ('url = "http://10.0.0.1:80"', "needs a host name in `url`, and 10.0.0.1 is an address"),
        ('nodes.one = "http://chat"', "needs `url` with the name of the nodes"),
    ],
)
def test_the_key_needs_a_url_with_a_name(line, problem):
    with pytest.raises(ConfigError, match=f"shards.chat.address_per_node: {problem}"):
        config_with(line)


@pytest.mark.parametrize(
    ("addresses", "nodes"),
    [({"10.0.0.1", "10.0.0.2"}, 2), ({"10.0.0.1"}, 0), ({"10.0.0.1", "93.184.216.34"}, 0), (set(), 0)],
)
def test_only_a_name_with_several_private_addresses_seems_to_list_nodes(addresses, nodes):
    clock = VirtualClock()

    async def count() -> int:
        world = World(config_with('url = "http://chat"'), Random(1), clock)
        world.listed = addresses
        return await count_nodes("http://chat:8080", world)

    assert trio.run(count, clock=clock) == nodes


class DualStackResolver(trio.abc.HostnameResolver):
    """Prefers IPv6. Only the name `chat` also has an address of IPv4."""

    async def getaddrinfo(self, host, port, *_):
        answers = [(socket.AF_INET6, socket.SOCK_STREAM, 0, "", ("fd00::1", 0, 0, 0))]
        if host == b"chat":
            answers.append((socket.AF_INET, socket.SOCK_STREAM, 0, "", ("10.0.0.1", 0)))
        return answers

    async def getnameinfo(self, sockaddr, flags):
        raise NotImplementedError  # Trio's interface requires this method, but no test calls it


@pytest.mark.parametrize(
    ("host", "line", "addresses"),
    [
        ("chat", "", ("fd00::1",)),
        ("chat", "ip_version = 4", ("10.0.0.1",)),
        ("chat", "ip_version = 6", ("fd00::1",)),
        ("new", "ip_version = 4", ()),
    ],
)
async def test_the_ip_version_chooses_among_the_addresses_of_the_nodes(host, line, addresses, nursery):
    trio.socket.set_custom_hostname_resolver(DualStackResolver())
    (shard,) = config_with(f'url = "http://{host}"\n{line}').shards
    name = NodeName(shard.nodes_host, Sockets(), print, ip_version=shard.ip_version)
    nursery.start_soon(name.keep_current)
    await trio.testing.wait_all_tasks_blocked()
    assert name.addresses == addresses


def test_the_key_may_give_another_name_than_that_of_the_url():
    def shard_with(name: str):
        text = CONFIG.replace("true", f'"{name}"') + 'url = "https://chat.example.com"'
        return parse(text, {"SECRET": "s" * 32}, str, Drivers()).shards[0]

    assert shard_with("pods.chat.svc.").nodes_host == "pods.chat.svc."
    for wrong in ("http://pods", "pods:80", "10.0.0.1", "", "true"):
        with pytest.raises(ConfigError, match="address_per_node: must be true"):
            shard_with(wrong)


@pytest.mark.slow
def test_a_canary_that_shares_the_heartbeats_stays_on_a_pod_until_it_has_sent_there():
    story = play(waiting(50), nodes=30, period_s=2.0)
    visited = {one.node for one in story.of(Attached) if one.at < story.events[-1].at - 20}
    assert len(visited) > 20
    assert visited <= {one.node for one in story.of(Acked)}


class ChatThatNamesPodsAtTheJoin(ChatWithUsers):
    @asynccontextmanager
    async def attach(self, canary):
        if not canary.member:
            await trio.sleep(0.5)  # so that it connects last
        async with super().attach(canary) as session:
            session.node = session.node if canary.member else UNKNOWN
            yield session


def test_an_outsider_that_learns_no_name_leaves_the_pod_its_name():
    def before(world):
        world.chats["chat"] = ChatThatNamesPodsAtTheJoin(world, config_with('url = "http://chat"').shards[0])

    async def script(story):
        await trio.sleep(10)

    story = play(script, before=before)
    reached = story.of(NodesReached)[-1]
    assert (reached.nodes, reached.untested) == (("pod-1", "pod-2", "pod-3"), ())
