"""A mistake causes one true error, or a warning if the value is valid and cannot be meant."""

import pytest

from canary.config import Config, ConfigError, parse
from canary.drivers.plugins import Drivers

CHAT = """
[shards.chat]
driver = "custom"
connect.path = "/ws"
send.frame.text = "{text}"
"""
URL = 'url = "https://chat.example"\n'


def config_of(text: str) -> Config:
    return parse(text, {}, str, Drivers())


def only_problem(text: str) -> str:
    with pytest.raises(ConfigError) as raised:
        config_of(text)
    (problem,) = raised.value.problems
    return str(problem)


@pytest.mark.parametrize("line", ['min_nodes = "3"', 'users = "3"', "users = 1.5", 'canaries = "3"'])
def test_a_number_of_the_wrong_type_is_not_also_out_of_range(line):
    assert "must be a whole number" in only_problem(CHAT + URL + line)


def test_a_driver_of_the_wrong_type_does_not_need_the_keys_of_another():
    assert "driver: must be one of" in only_problem(CHAT.replace('"custom"', "3") + URL)


def test_the_case_of_a_scheme_does_not_matter():
    text = CHAT + URL + 'node_from = "header:X-Node"\n[agent]\ncontrol = ["tcp://10.0.0.1:53"]'
    assert config_of(text.replace("https:", "HTTPS:").replace("tcp:", "Tcp:")).shards[0].urls == (
        "https://chat.example",
    )


def test_the_number_of_listed_nodes_is_limited():
    lines = [f'nodes.n{number} = "http://n{number}"\n' for number in range(501)]
    assert len(config_of(CHAT + "".join(lines[:-1])).shards[0].entries) == 500
    assert "nodes: lists 501 nodes" in only_problem(CHAT + "".join(lines))


@pytest.mark.parametrize(
    ("line", "wrong", "right"),
    [
        ('receive.unique = "%s"', "$.data.id", "data.id"),
        ('receive.traceparent = "%s"', "/data/parent", "data.parent"),
        ('history = { get = "/messages", list = "%s" }', "$", "."),
        ('send.expect.ok = true\nsend.take.target = "%s"', "messages[0]['_id'].$oid", "messages.0._id.$oid"),
        ('node_from = "field:%s"', "$.node", "node"),
        ("ignored_cookies = %s", '["a, b"]', '["a", "b"]'),
        ('[journal]\nsize_max = "%s"', "10kB", "100MB"),
    ],
)
def test_a_value_that_cannot_be_meant_causes_a_warning_with_the_right_one(line, wrong, right):
    (warning,) = config_of(CHAT + URL + line % wrong).warnings
    assert warning.rstrip('"').endswith(right)
    assert config_of(CHAT + URL + line % right).warnings == ()
