"""A whole fleet on a shard with `kubernetes_service`, in virtual time. The simulated chat also is the API."""

from random import Random

import pytest
import trio

from canary.config import ConfigError, parse
from canary.drivers.plugins import Drivers
from canary.events import (
    Acked,
    AddressPath,
    Alarm,
    Attached,
    Detached,
    IncidentChanged,
    NodesListed,
    NodesReached,
    PathMeasured,
    PathState,
)
from canary.fleet.nodes import Following
from canary.fleet.nodes.kubernetes_api import Conditions, WrongSetup
from canary.fleet.reserve import Reserve
from canary.judge.coverage import why_not_green
from canary.outputs.briefing.advice import Remedy
from canary.plan import make_plan
from canary.testing.memory import GOOD, LOCAL_FANOUT
from tests.fleet.nodes.simulated_api import KEY, play_pods
from tests.fleet.nodes.story import CONFIG, config_with
from tests.simulation.chat import World
from tests.simulation.clock import VirtualClock


def test_a_rollout_whose_pods_close_before_the_api_shows_it_is_silent_and_names_the_pods(api):
    async def script(story):
        for address in story.addresses:
            story.world.start_node("chat")
            story.world.stop_node(address)
            await trio.sleep(0.1)
            story.world.listed.remove(address)
            await trio.sleep(3)
        await trio.sleep(5)

    story = play_pods(api, script, period_s=1.0)
    assert story.of(IncidentChanged) == []
    assert {event.bug for event in story.of(Detached)} == {True}
    # The chat calls them pod-1 to pod-6.
    assert {event.node for event in (*story.of(Attached), *story.of(Acked))} == {
        f"chat-{number}" for number in range(1, 7)
    }
    assert {event.build for event in story.of(Attached)} == {GOOD.name}
    last = story.of(NodesListed)[-1]
    assert (last.listed, last.left) == (("chat-4", "chat-5", "chat-6"), ("chat-1", "chat-2", "chat-3"))
    assert (story.of(NodesListed)[0].joined, last.joined) == ((), last.listed)


def test_a_new_pod_with_a_fault_pages_within_20_s(api):
    async def script(story):
        story.world.start_node("chat", LOCAL_FANOUT)
        await trio.sleep(20)

    assert play_pods(api, script).incident().is_failing


def test_a_ready_pod_that_never_answers_has_its_name_and_is_down_after_10_s(api):
    async def script(story):
        story.world.listed.add("10.9.9.9")
        await story.until_incident(20)

    story = play_pods(api, script, nodes=2)
    assert [outage.down for outage in story.incident().outages] == [("chat-9",)]
    assert story.of(Detached)[-1].reason.endswith("(at chat-9)")


def test_a_service_without_a_ready_pod_pages_that_none_is_ready(api):
    async def script(story):
        api.conditions = dict.fromkeys(story.addresses, Conditions(ready=False))
        await story.until_incident(20)

    page = play_pods(api, script, nodes=4).briefings()[0]
    assert "chat is down: 4 of 4 nodes (no pod is ready)" in page.headline
    assert page.advice.action is Remedy.CHECK_PODS


def test_a_service_that_selects_no_pod_pages_for_its_selector_and_blames_no_pod(api):
    async def script(story):
        story.world.listed.clear()
        await story.until_incident(20)

    page = play_pods(api, script).briefings()[0]
    assert "(the Service selects no pod)" in page.headline
    assert (page.place.nodes, page.advice.action) == ((), Remedy.CHECK_SELECTOR)


def test_pods_that_all_terminate_and_still_serve_are_no_failure(api):
    async def script(story):
        api.conditions = dict.fromkeys(
            story.addresses, Conditions(ready=False, serving=True, terminating=True)
        )
        await trio.sleep(35)

    story = play_pods(api, script)
    assert story.of(Alarm) == story.of(Detached) == []


def test_a_pod_that_is_gone_before_its_first_session_does_not_pause_the_reserve(api, monkeypatch):
    pauses, usual_list = [], api.list
    monkeypatch.setattr(Reserve, "pause_until", lambda reserve, at: pauses.append(at))

    async def list_after_the_failure():
        api.world.listed.discard("10.9.9.9")
        return await usual_list()

    async def script(story):
        story.world.listed.add("10.9.9.9")
        api.list = list_after_the_failure
        await trio.sleep(10)

    story = play_pods(api, script)
    assert story.of(NodesListed)[-1].left == ("chat-9",)
    assert pauses == story.of(Alarm) == []


def test_a_pod_that_gets_the_address_of_another_is_another_node(api):
    async def script(story):
        api.names[story.addresses[0]] = "chat-new"
        await story.world.restart(story.world.nodes["pod-1"], 0.1, GOOD, "deleted")
        await trio.sleep(8)

    story = play_pods(api, script)
    assert {event.node for event in story.of(Acked)[-3:]} == {"chat-new", "chat-2", "chat-3"}
    last = story.of(NodesListed)[-1]
    assert (last.listed, last.left) == (("chat-2", "chat-3", "chat-new"), ("chat-1",))
    assert not any(event.returned for event in story.of(NodesListed))


def test_a_rollout_while_the_api_fails_is_not_blamed_on_the_chat(api):
    async def script(story):
        api.is_down = True
        for address in story.addresses:
            await story.replace(address)
            await trio.sleep(20)
        assert "the Kubernetes API fails" in story.of(Detached)[-1].reason
        assert "the Kubernetes API fails" in why_not_green(story.of(NodesReached)[-1])
        api.is_down = False
        await trio.sleep(10)
        assert why_not_green(story.of(NodesReached)[-1]) == ""
        assert story.canaries_by_node() == {"pod-4": 1, "pod-5": 1, "pod-6": 1}

    story = play_pods(api, script)
    assert story.of(IncidentChanged) == []
    assert sum("its last addresses stay in use" in line for line in story.said) == 1


def test_a_missing_right_ends_a_fleet_at_its_first_start(api):
    async def refuse(version):
        raise WrongSetup("the service account may not watch")

    api.check_watch = refuse
    with pytest.RaisesGroup(WrongSetup):
        play_pods(api, script=None)


def test_lost_messages_page_while_the_api_fails(api):
    async def script(story):
        api.is_down = True
        story.world.nodes["pod-1"].build = LOCAL_FANOUT
        await story.until_incident(30)

    assert play_pods(api, script).incident().is_failing


def test_the_key_implies_address_per_node_and_keeps_the_usual_session_down():
    text = CONFIG.replace("address_per_node = true", KEY) + 'url = "http://chat"'
    config = parse(text, {"SECRET": "s" * 32}, str, Drivers())
    assert config.shards[0].address_per_node is True
    assert config.own_session_down_s == {}
    assert list(config_with('url = "http://chat"').own_session_down_s.values()) == [40]


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        (
            'url = "http://chat"\nkubernetes_service = "nodes.chat.svc"',
            "kubernetes_service: must be the name",
        ),
        ('url = "http://chat"\nkubernetes_service = "a/b/c"', "kubernetes_service: must be the name"),
        (f'nodes.one = "http://chat"\n{KEY}', "kubernetes_service: needs `url`"),
        (f'url = "http://chat"\n{KEY}\naddress_per_node = false', "remove one of these keys"),
        (f'url = "http://chat"\n{KEY}\naddress_per_node = "nodes"', "remove one of these keys"),
    ],
)
def test_a_wrong_use_of_the_key_is_an_error(lines, problem):
    with pytest.raises(ConfigError, match=problem):
        parse(CONFIG.replace("address_per_node = true", lines), {"SECRET": "s" * 32}, str, Drivers())


async def test_the_paths_are_those_to_the_listed_pods_and_to_other_hosts(api, nursery, autojump_clock):
    config = config_with(f'url = "http://chat"\n{KEY}')
    world = api.world = World(config, Random(1), VirtualClock())
    world.listed = {"10.0.0.1", "10.0.0.2"}
    following = Following(make_plan(config, Random(1)), world.chats, world, Random(1), print, True)
    following.start(nursery, [])
    await trio.sleep(0.3)
    world.listed.remove("10.0.0.1")
    await trio.sleep(0.3)
    send, receive = trio.open_memory_channel(1)
    paths = tuple(AddressPath(name, PathState.UNANSWERED) for name in ("10.0.0.1", "10.0.0.2", "login"))
    await following.path_reporter(send.send)(PathMeasured("chat", 0.0, paths))
    assert [path.name for path in receive.receive_nowait().addresses] == ["chat-2", "login"]
