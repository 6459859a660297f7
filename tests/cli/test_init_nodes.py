"""What `canary init` concludes from the headers and cookies of a chat."""

import tomllib

import httpx
import pytest

from canary.cli.actions.init_nodes import node_lines
from canary.drivers.node_names import ObservedAnswers
from tests.drivers.conftest import SHARD

LONG = "Zk3pQ9xLm2bVt7RrwZk3pQ9xLm2bVt7Rrw"


@pytest.mark.parametrize(
    ("headers", "cookies", "keys"),
    [
        ([], {}, {}),
        ([{"x-node": "a"}], {}, {"node_from": "header:X-Node"}),
        ([{"x-node": "a"}, {}], {}, {}),
        ([{"x-served-by": "a"}], {}, {}),
        ([{"x-served-by": "a"}, {"x-served-by": "b"}], {}, {"node_from": "header:X-Served-By"}),
        ([{"x-served-by": "cache-1"}, {"x-served-by": "cache-2"}], {}, {}),
        ([], {"SRV": {"a", "b"}}, {"node_from": "cookie:SRV", "sticky_cookies": ["SRV"]}),
        ([], {"AWSALB": {LONG, LONG * 2}, "sid": {"a", "b"}}, {"sticky_cookies": ["AWSALB"]}),
        *(
            ([], {name: {LONG}}, {"sticky_cookies": [name]})
            for name in ("server_id", "AWSALBAPP-0", "AWSALBTG", "AWSELBCORS")
        ),
    ],
)
def test_only_what_is_certain_becomes_a_key(headers, cookies, keys, capsys):
    answers = ObservedAnswers(list(map(httpx.Headers, headers)), cookies)
    declared = {} if "node_from" in keys else {"unnamed_nodes": True}  # and never `min_nodes = 1`
    assert tomllib.loads("\n".join(node_lines(SHARD, answers, offline=True))) == keys | declared
    assert LONG not in capsys.readouterr().err


def test_a_chat_whose_sessions_report_their_nodes_is_not_declared_unnamed(capsys):
    assert node_lines(SHARD, ObservedAnswers(), offline=True, nodes={"a"}) == []
    assert "`min_nodes = 1`" in " ".join(capsys.readouterr().err.split())


def test_the_nodes_that_a_trial_has_met_are_not_asked_for():
    lines = node_lines(SHARD, ObservedAnswers(), offline=True, nodes={"a", "b", "c"})
    assert tomllib.loads("\n".join(lines)) == {"min_nodes": 3}
