"""The probes get only the users that they need, and routes between all nodes, at a cost that grows with the
number of entries.
"""

from dataclasses import replace

import pytest

from canary.config import Config, ConfigError
from canary.functions import FUNCTIONS
from canary.plan import Plan, spot_check
from canary.probe_plan import probe_users
from tests.support.plan_configs import config, plan, shard


def probed(*names: str, nodes: int = 3, period_s: float | None = None, channel: str = "canary:c") -> Config:
    rows = [FUNCTIONS[name] for name in names or FUNCTIONS]
    functions = tuple(replace(row, period_s=period_s or row.period_s) for row in rows)
    east = replace(shard("east", nodes), functions=functions, channel=channel)
    return config(east, period_s=30.0, east=("east",), west=("east",))


def names(made: Plan) -> set[str]:
    """Return the users and channels of the probes."""
    channels = {channel for team in made.probes[0].teams for channel in team.channels}
    return channels | {user.name for user in probe_users(made.probes)}


def test_only_the_users_exist_that_the_listed_functions_need():
    assert [user.name for user in probe_users(plan(probed("login", nodes=1)).probes)] == ["east-probe-east-1"]
    users = probe_users(plan(probed("edit", "thread", "member_removed", nodes=1)).probes)
    assert {user.name for user in users} == {"east-probe-east-1", "east-peer-east-1"}


def test_only_the_shards_own_region_probes():
    assert plan(probed(), "west").probes == ()
    assert plan(probed(), "east").probes == plan(probed()).probes


@pytest.mark.parametrize("nodes", [1, 2, 3, 4, 20, 100])
def test_each_node_sends_to_several_nodes_and_receives_from_several(nodes):
    (group,) = plan(probed("edit", nodes=nodes)).probes
    node_of = {user.name: user.node for user in group.canaries}
    pairs = [(node_of[route.sender], node_of[route.receiver]) for route in group.routes]
    for node in set(node_of.values()):
        for end in (0, 1):
            assert min(nodes, 2) <= sum(pair[end] == node for pair in pairs) <= 3
    assert len(set(node_of.values())) == nodes


def test_the_cost_for_each_node_does_not_grow_with_the_shard():
    few, many = (sum(group.calls for group in plan(probed(nodes=nodes)).probes) / nodes for nodes in (3, 100))
    assert many <= few


def test_checks_instances_and_regions_share_no_user_and_no_channel_even_if_names_are_long():
    of = probed(channel="canary:" + "c" * 55)
    suffixed = [replace(of, shards=(of.shards[0].with_suffix(suffix),)) for suffix in ("-agent-b", "-gate-1")]
    all_names = [names(plan(one)) for one in (of, spot_check(of), spot_check(of, ("west",)), *suffixed)]
    assert len(set.union(*all_names)) == sum(map(len, all_names))
    assert max(len(name.partition(":")[2]) for name in set.union(*all_names)) <= 64


def test_periods_that_exceed_the_limit_of_a_user_are_refused_with_a_remedy():
    with pytest.raises(ConfigError, match=r"shards.east.functions.*a user of the probes.* 2 times as long"):
        plan(probed(period_s=5.0))
    assert plan(probed(period_s=10.0)).probes
