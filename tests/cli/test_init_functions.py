"""Which functions `canary init` lists, and how a check and a gate plan what it has written."""

import socket
from pathlib import Path
from random import Random

import pytest

from canary.api.spot_check import CHECK_BEATS, beats_for, without_used_listener
from canary.cli.actions import init_functions
from canary.cli.actions.function_trial import obstacle
from canary.cli.actions.init_functions import try_functions
from canary.cli.chat import Chat, configuration_text, function_lines, parse_chat
from canary.config import Config, ConfigError, Secret
from canary.drivers.plugins import Drivers
from canary.events import Kind
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck.functions import CheckedFunction
from canary.plan import gate_fleet, make_plan, shape_of, spot_check


def configured(*lines: str, driver: str = "stream", tail: str = "") -> Config:
    needed = {option.name: "x" for option in Drivers()[driver].options if option.default is None}
    urls = tuple(f"n{number}=https://n{number}.test" for number in (1, 2, 3))
    chat = Chat(urls, driver, needed, secret_file="typed", secret=Secret("secret"))
    return parse_chat(chat, configuration_text(chat, lines) + tail, Path())


async def test_a_function_is_left_out_only_if_it_is_switched_off_or_fails_again_through_another_node(
    monkeypatch,
):
    failed, unjudged, off = FunctionState.FAILED, FunctionState.UNJUDGED, FunctionState.OFF
    results = {
        "edit": [failed],
        "delete": [unjudged] * 2,
        "search": [failed] * 2,
        "typing": [off],
        "thread": [unjudged] * 3,
    }
    nodes = []

    async def probe_once(config, shard, names, suffix):
        nodes.extend(entry.node for entry in shard.entries)
        states = {name: results[name].pop() if results.get(name) else FunctionState.OK for name in names}
        late = CheckedFunction("chat", "reaction", failed, kind=Kind.LATE)
        return [
            late
            if name == "reaction"
            else CheckedFunction("chat", name, state, reason="why", remedy="switch it on")
            for name, state in states.items()
        ]

    monkeypatch.setattr(init_functions, "probe_once", probe_once)
    choice = await try_functions(configured(), "-test")
    assert nodes == ["n1", "n2", "n3"]
    assert choice.left_out.keys() == {"login", "push", "webhook", "search", "typing", "thread", "reply"}
    assert {"edit", "delete", "reaction", "idle_session"} <= set(choice.listed)
    assert choice.left_out["typing"] == "switched off in the chat: switch it on"
    assert choice.left_out["search"].startswith("failed in the trial: why")
    assert "`listen` and `url`" in choice.left_out["webhook"]


def test_a_function_that_needs_a_key_is_not_tried_without_it():
    without, given = configured(driver="xmpp"), configured('rooms = "rooms.test"', driver="xmpp")
    assert obstacle(without, without.shards[0], "new_channel").startswith("needs the key `rooms`")
    assert obstacle(given, given.shards[0], "new_channel") == ""


@pytest.mark.parametrize("driver", Drivers())
def test_all_functions_of_a_driver_keep_its_limits_in_an_agent_a_check_and_a_gate(driver):
    able = configured(driver=driver).shards[0].driver
    names = [
        name for name, support in able.functions.items() if not (support.needs_listener or support.needs_key)
    ]
    config = configured(f"channels = {able.initial_channels}", *function_lines(names), driver=driver)
    for one in (config, spot_check(config), gate_fleet(config)):
        assert sorted(group.function.name for group in make_plan(one, Random(1)).probes) == sorted(names)


def test_a_check_reaches_all_channels_unless_only_is_given():
    config = configured("channels = 24", 'functions = ["edit"]')
    plan = make_plan(spot_check(config), Random(1))
    channels = plan.config.shards[0].channels
    used = {
        shape_of(name, seq, channels).channel for name in plan.phase_s for seq in range(beats_for(plan, []))
    }
    assert len(used) == 24
    only_text = spot_check(config, only=("text",))
    assert only_text == spot_check(configured())
    assert beats_for(make_plan(only_text, Random(1)), []) == CHECK_BEATS


@pytest.mark.parametrize(
    ("name", "why"), [("search", "choose from text, edit"), ("idle_session", "takes minutes")]
)
def test_only_names_a_quick_function_of_the_configuration(name, why):
    with pytest.raises(ConfigError, match=why):
        spot_check(configured('functions = ["edit", "idle_session"]'), only=(name,))


def test_a_check_leaves_the_listener_to_a_running_agent():
    with socket.create_server(("127.0.0.1", 0)) as agent:
        listener = '[probes]\nlisten = "{0}"\nurl = "http://{0}"\n'.format(
            "{}:{}".format(*agent.getsockname())
        )
        plan = make_plan(configured('functions = ["edit", "webhook"]', tail=listener), Random(1))
        assert [group.function.quick for group in without_used_listener(plan).probes] == [True, False]
    assert without_used_listener(plan) == plan
