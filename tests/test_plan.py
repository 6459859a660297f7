"""The plan covers every ordered pair of nodes and keeps the limits of the shards, or is refused with the
calculation.
"""

from dataclasses import replace
from itertools import combinations, pairwise, product
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from canary.config import Config, ConfigError, Region
from canary.drivers.matrix import CAPABILITIES as MATRIX
from canary.drivers.stream import CAPABILITIES
from canary.drivers.xmpp import CAPABILITIES as XMPP
from canary.events import CanaryName, Route, Shape
from canary.plan import Plan, gate_fleet, make_plan, of_shards, shape_of, spot_check
from tests.support.plan_configs import TWO, config, plan, shard

STREAM = CAPABILITIES.limits
LANES = 4


def refused(of: Config, *regions: str) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        plan(of, *regions)
    return [str(problem) for problem in caught.value.problems]


def test_every_ordered_pair_of_nodes_is_a_route_also_a_node_with_itself():
    made = plan(config(shard("east"), east=("east",)))
    names = [canary.name for canary in made.canaries]
    assert names == ["east-at-east-1", "east-at-east-2", "east-at-east-3"]
    assert set(made.routes) == {Route(sender, receiver) for sender, receiver in product(names, names)}


def test_agents_for_different_shards_together_have_the_plan_of_one_agent():
    parts = [plan(of_shards(TWO, (name,))) for name in ("east", "west")]
    assert {canary for part in parts for canary in part.canaries} == set(plan(TWO).canaries)
    assert {route for part in parts for route in part.routes} == set(plan(TWO).routes)
    for names in ((), ("west", "east")):
        assert plan(of_shards(TWO, names)).canaries == plan(TWO).canaries
    with pytest.raises(ConfigError, match="there is no shard `mars`; there are east, west"):
        of_shards(TWO, ("mars",))


def test_only_the_shards_own_region_sends_and_every_watching_region_listens():
    made = plan(TWO)
    assert {canary.name for canary in made.canaries if canary.sends} == {
        f"{name}-at-{name}-{node}" for name in ("east", "west") for node in (1, 2, 3)
    }
    assert len(made.canaries) == 12
    assert len(made.routes_of("east")) == len(made.routes_of("west")) == 3 * 6
    assert {route.sender for route in made.routes_of("east")} == {
        f"east-at-east-{node}" for node in (1, 2, 3)
    }
    assert set(made.routes_of("east")) | set(made.routes_of("west")) == set(made.routes)
    shard_of = {canary.name: canary.shard for canary in made.canaries}
    assert all(shard_of[route.sender] == shard_of[route.receiver] for route in made.routes)


def test_a_region_connects_to_a_node_at_the_address_configured_for_that_region():
    places = {canary.name: (canary.url, canary.node) for canary in plan(TWO).canaries}
    assert places["west-at-east-1"] == ("http://relay", "east-1")
    assert places["east-at-east-1"] == ("http://east-1", "east-1")


def test_the_plans_of_two_regions_have_all_routes_and_share_none():
    whole, east, west = plan(TWO), plan(TWO, "east"), plan(TWO, "west")
    assert set(east.routes) | set(west.routes) == set(whole.routes)
    assert len(east.routes) + len(west.routes) == len(whole.routes) == 36
    assert {*east.canaries, *west.canaries} == set(whole.canaries)


def test_an_agent_judges_the_routes_that_end_at_its_canaries():
    made = plan(TWO, "west")
    own = {canary.name for canary in made.canaries}
    assert {canary.region for canary in made.canaries} == {"west"}
    assert {route.receiver for route in made.routes} == own
    assert {canary.name for canary in made.remote_senders} == {route.sender for route in made.routes} - own
    assert len(made.routes_of("east")) == len(made.routes_of("west")) == 9
    assert {canary.name for canary in made.remote_receivers} == {f"east-at-west-{node}" for node in (1, 2, 3)}
    assert plan(TWO).remote_senders == plan(TWO).remote_receivers == ()


def test_an_agent_ignores_the_senders_of_shards_that_it_does_not_watch():
    separate = config(shard("east"), shard("west"), east=("east",), west=("west",))
    assert plan(separate, "west").remote_senders == ()


def test_the_senders_of_other_agents_count_against_the_limit_of_a_shard():
    east, west = plan(TWO, "west").loads
    assert (east.senders, east.receivers, east.live_per_client_per_s, east.messages_per_month) == (
        0,
        3,
        3.0,
        0,
    )
    assert (west.senders, west.receivers, west.live_per_client_per_s) == (3, 3, 3.0)


def test_without_the_secret_all_agents_add_their_canaries_as_the_same_creator_of_the_channels():
    east, west = TWO.shards
    shared = replace(TWO, shards=(replace(east, token_command=("token", "{user}")), west))
    far, near = plan(shared, "west"), plan(shared, "east")
    assert far.routes == plan(TWO, "west").routes
    creator = next(canary for canary in near.canaries if canary.sends and canary.shard == "east")
    assert far.creator_elsewhere("east") == creator
    assert near.creator_elsewhere("east") is far.creator_elsewhere("west") is None
    matrix = replace(shared.shards[0], driver=MATRIX)  # there, each user can join a room
    assert plan(replace(TWO, shards=(matrix, west)), "west").creator_elsewhere("east") is None


def test_a_shard_on_which_no_region_sends_is_left_out():
    unsent = replace(TWO, regions=(TWO.regions[1],))
    assert {canary.shard for canary in plan(unsent, "west").canaries} == {"west"}


@pytest.mark.parametrize("outsiders", [0, 3])
def test_the_plan_states_the_load_of_each_shard_and_counts_outsiders_as_connections_only(outsiders: int):
    east, _ = plan(TWO, outsiders=bool(outsiders)).loads
    assert (east.shard, east.senders, east.receivers, east.outsiders) == ("east", 3, 6, outsiders)
    assert (east.live_per_client_per_s, east.calls_per_user_per_min) == (3.0, 60.0)


def test_the_plan_states_users_connections_and_messages_per_month():
    east, _ = plan(TWO, outsiders=True).loads
    assert (east.users, east.connections_max, east.messages_per_month) == (9, 18, 3 * 30 * 86400)
    (slow,) = plan(config(shard("east"), period_s=60.0, east=("east",))).loads
    assert (slow.messages_per_month, slow.calls_per_user_per_min) == (3 * 30 * 1440, 1.0)


def test_a_plan_at_the_limit_is_kept_and_one_above_it_is_refused_with_its_sum():
    assert plan(config(shard("east", nodes=5), east=("east",)))
    assert refused(config(shard("east", nodes=6), east=("east",))) == [
        f"shards.east: the traffic breaks a limit ({STREAM.source}): "
        "6 senders / 1 s = 6 live messages/s to every client; the limit is 5. A period of 1.2s keeps it"
    ]


def test_a_sender_that_would_call_too_often_is_refused_with_its_sum():
    assert refused(config(shard("east", nodes=1), period_s=0.5, east=("east",))) == [
        f"shards.east: the traffic breaks a limit ({STREAM.source}): "
        "60 s / 0.5 s = 120 sends/min by every sender; the limit is 60. A period of 1s keeps it"
    ]


def test_all_shards_that_break_a_limit_are_named_at_once():
    both = config(shard("east", 6), shard("west", 6), east=("east",), west=("west",))
    assert [problem.split(":")[0] for problem in refused(both)] == ["shards.east", "shards.west"]


@given(st.integers(1, 40))
def test_the_period_that_a_refusal_proposes_is_long_enough(senders: int):
    try:
        plan(config(shard("east", nodes=senders), east=("east",)))
    except ConfigError as error:
        proposed_s = float(str(error).rpartition("A period of ")[2].partition("s keeps it")[0])
        assert plan(config(shard("east", nodes=senders), period_s=proposed_s, east=("east",)))


def test_names_are_refused_only_if_the_chat_would_refuse_the_ids_of_messages():
    # `EPOCH.NAME-at-NAME-1.SEQ` has 254 or 256 letters.
    named = {letters: "e" * letters for letters in (113, 114)}
    fits, long = (config(shard(name), west=(name,), **{name: (name,)}) for name in named.values())
    assert plan(fits, outsiders=True).canaries
    text = (
        "the names are too long: `stream` accepts message ids of at most 255 letters, "
        "and an id contains the names of region, "
        "node (or shard) and instance. Shorten them by {} letters together"
    )
    assert refused(long) == [f"shards.{named[114]}: {text.format(1)}"]
    with pytest.raises(ConfigError, match="Shorten them by 7 letters"):
        make_plan(with_instances(fits, **{named[113]: ("b",)}), Random(1), instance="b")
    assert plan(replace(long, shards=(replace(long.shards[0], driver=XMPP),))).canaries
    assert plan(config(shard("east"), east=("east",), **{"w" * 300: ("east",)})).canaries, "it only receives"


def test_an_unknown_region_is_an_error_that_lists_the_configured_ones():
    assert refused(TWO, "south") == ["regions: there is no region `south`; there are east, west"]
    with pytest.raises(ConfigError, match="there is no region `south`"):
        make_plan(with_instances(TWO, east=("b",)), Random(1), ("south",), instance="b")


def test_a_region_that_only_receives_has_a_plan():
    made = plan(config(shard("east"), east=("east",), west=("east",)), "west")
    assert not any(canary.sends for canary in made.canaries)
    assert len(made.routes) == 9


def test_a_plan_without_a_route_is_refused():
    unsent = config(shard("east", region="north"), west=("east",))
    assert refused(unsent, "west") == [
        "regions: nothing to test: west watches no shard on which a region sends"
    ]


@given(st.integers(1, 5), st.sampled_from([1.0, 2.5, 10.0]), st.integers())
def test_the_senders_of_a_shard_are_spread_evenly_over_the_period(senders: int, period_s: float, seed: int):
    both = config(
        shard("east", senders), shard("west"), period_s=period_s, east=("east",), west=("west", "east")
    )
    made = plan(both, seed=seed, outsiders=True)
    phases = sorted(phase for name, phase in made.phase_s.items() if name.startswith("east-"))
    assert len(phases) == senders
    assert all(0 <= phase < period_s for phase in phases)
    following = [*phases[1:], phases[0] + period_s]
    gaps = [after - before for before, after in zip(phases, following, strict=True)]
    assert gaps == pytest.approx([period_s / senders] * senders)


def test_four_shards_get_their_heartbeats_at_the_same_moments():
    """The agent then wakes less often. Two agents still send at different moments."""
    names = [f"s{number}" for number in range(5)]
    only_received = [shard(f"w{number}", region="west") for number in range(4)]
    shards = [
        shard(names[0], region="east"),
        *only_received,
        *(shard(name, region="east") for name in names[1:]),
    ]
    made = plan(config(*shards, east=tuple(one.name for one in shards)))
    moments = [
        {round(phase, 6) for name, phase in made.phase_s.items() if f"-at-{one}-" in name} for one in names
    ]
    assert moments[0] == moments[1] == moments[2] == moments[3] != moments[4]


# --- several agents of one region ---------------------------------------------------------------------------


def with_instances(of: Config, **instances: tuple[str, ...]) -> Config:
    regions = tuple(replace(region, instances=instances.get(region.name, ())) for region in of.regions)
    return replace(of, regions=regions)


def test_the_agents_of_one_region_share_no_user_and_no_channel():
    both = with_instances(TWO, east=("b",), west=("b",))
    first, second = plan(both, outsiders=True), make_plan(both, Random(1), instance="b")
    assert not {canary.name for canary in first.canaries} & {canary.name for canary in second.canaries}
    for name in [one.name for one in TWO.shards]:
        assert not {*first.config.shard(name).channels} & {*second.config.shard(name).channels}
    assert places(first) == places(second)
    assert len(first.routes) == len(second.routes) == 36


def test_further_agents_change_no_user_and_no_channel_of_the_first():
    alone, accompanied = plan(TWO), plan(with_instances(TWO, east=("b",)))
    assert (accompanied.canaries, accompanied.routes) == (alone.canaries, alone.routes)
    assert accompanied.config.shards == alone.config.shards


def test_an_agent_expects_no_heartbeats_from_a_region_without_an_agent_of_the_same_name():
    only_east = with_instances(TWO, east=("b",))
    made = make_plan(only_east, Random(1), ("east",), instance="b")
    assert (made.remote_senders, made.remote_receivers) == ((), ())
    assert {canary.shard for canary in made.canaries} == {"east"}
    assert make_plan(only_east, Random(1), instance="b").routes == made.routes


@pytest.mark.parametrize(
    ("regions", "problem"),
    [
        (("west",), "regions.west: there is no instance `b`; there are c"),
        ((), "regions: there is no instance `b`; there are c"),
    ],
)
def test_an_agent_that_is_not_configured_is_an_error_with_the_setting_to_add(regions, problem):
    with pytest.raises(ConfigError) as caught:
        make_plan(with_instances(TWO, east=("c",)), Random(1), regions, instance="b")
    assert str(caught.value) == f'{problem}. Add it with `instances = ["b"]`'


def test_the_agents_of_a_region_share_the_additional_heartbeats_for_a_suspect_shard():
    of = config(shard("east"), period_s=10.0, east=("east",))
    assert [plan(with_instances(of, east=names)).speedups["east"] for names in ((), ("b",), ("b", "c"))] == [
        5,
        2,
        1,
    ]
    elsewhere = replace(of, regions=(*of.regions, Region("west", ("east",), ("b", "c"))))
    assert plan(elsewhere).speedups["east"] == 5


# --- outsiders ----------------------------------------------------------------------------------------------


def test_the_shards_own_region_has_one_outsider_on_every_entry_and_no_route_includes_it():
    made = plan(TWO, outsiders=True)
    outside = [canary for canary in made.canaries if not canary.member]
    assert [(canary.name, canary.region, canary.url, canary.node) for canary in outside] == [
        (f"{name}-outside-{name}-{node}", name, f"http://{name}-{node}", f"{name}-{node}")
        for name in ("east", "west")
        for node in (1, 2, 3)
    ]
    assert not any(canary.sends for canary in outside)
    names = {canary.name for canary in outside}
    assert not names & {end for route in made.routes for end in (route.sender, route.receiver)}
    assert not names & made.phase_s.keys()
    assert made.routes == plan(TWO).routes
    assert {one.shard for one in plan(TWO, "west", outsiders=True).canaries if not one.member} == {"west"}


def test_an_outsider_uses_the_address_that_a_node_has_for_its_region():
    made = plan(config(shard("east", east="http://inside"), east=("east",)), outsiders=True)
    assert {(canary.member, canary.url) for canary in made.canaries} == {
        (member, "http://inside") for member in (True, False)
    }


def test_all_canaries_with_outsiders_have_names_of_their_own_in_a_check_too():
    both = [*plan(TWO, outsiders=True).canaries, *plan(spot_check(TWO), outsiders=True).canaries]
    assert len({canary.name for canary in both}) == len(both)


def test_a_plan_has_outsiders_by_default():
    assert make_plan(TWO, Random(1)) == plan(TWO, outsiders=True) != plan(TWO)


# --- shapes -------------------------------------------------------------------------------------------------

CHANNELS = ("canary:heartbeats", "canary:heartbeats-2")
SENDERS = [CanaryName(f"east-at-east-{node}") for node in range(1, 6)]
ROTA = 105


def shapes(sender: CanaryName, start: int = 0) -> list[Shape]:
    return [shape_of(sender, seq, CHANNELS) for seq in range(start, start + ROTA)]


@given(st.sampled_from(SENDERS), st.integers(0, 10**9))
def test_a_sequence_of_message_shapes_has_the_same_share_of_each_feature_wherever_it_begins(
    sender: CanaryName, start: int
):
    rota = shapes(sender, start)
    assert sum(shape.channel == CHANNELS[1] for shape in rota) == ROTA * 2 // 5
    assert sum(shape.size == "large" for shape in rota) == ROTA * 2 // 7
    assert sum(shape.text == "unicode" for shape in rota) == pytest.approx(ROTA // 3, abs=1)


@pytest.mark.parametrize("sender", SENDERS[:3])
def test_each_three_heartbeats_have_one_with_unicode(sender):
    texts = [shape.text for shape in shapes(sender)]
    assert all(texts[seq : seq + 3].count("unicode") == 1 for seq in range(0, ROTA, 3))


@pytest.mark.parametrize("every", [2, 3, 6, 15, 30, 60, 105])
def test_a_fault_that_returns_at_an_interval_meets_each_text_in_its_share(every):
    for first in range(3):
        texts = [shape_of(SENDERS[0], first + every * turn, CHANNELS).text for turn in range(300)]
        assert texts.count("unicode") / len(texts) == pytest.approx(1 / 3, abs=0.09)


def test_every_combination_of_message_features_occurs_and_the_features_are_independent():
    rota = [shape_of(SENDERS[0], seq, CHANNELS) for seq in range(100 * ROTA)]
    for channel, size, text in product(CHANNELS, ("small", "large"), ("ascii", "unicode")):
        expected = len(rota)
        for feature, value in (("channel", channel), ("size", size), ("text", text)):
            expected = expected * sum(getattr(shape, feature) == value for shape in rota) / len(rota)
        assert rota.count(Shape(channel, size, text)) == pytest.approx(expected, rel=0.1)


def test_senders_next_to_each_other_send_large_heartbeats_in_different_rounds():
    rotas = [shapes(sender) for sender in SENDERS[:3]]
    for round_ in zip(*rotas, strict=True):
        assert [shape.size for shape in round_].count("large") <= 1


def test_a_heartbeat_of_any_shape_can_be_overtaken_on_its_channel():
    """Each heartbeat can be swapped with the next one, also if only every second one is."""
    rota = [shape_of(SENDERS[0], seq, CHANNELS) for seq in range(4 * ROTA)]
    for parity in (0, 1):
        pairs = zip(rota[parity::2], rota[parity + 1 :: 2], strict=False)
        overtaken = {first for first, second in pairs if first.channel == second.channel}
        assert overtaken == set(rota)


# --- probing ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("nodes", "period_s", "times"),
    [
        (1, 1.0, 1),  # 60 sends/min are the limit
        (1, 1.5, 1),  # 40 sends/min; twice as many would exceed it
        (3, 2.0, 2),
        (3, 5.0, 5),
        (3, 60.0, 5),
        (7, 5.0, 3),  # 7 senders / 5 s = 1.4 live messages/s, of 5 that are allowed
        (10, 5.0, 2),  # 10 senders / 5 s = 2 live messages/s
        (25, 5.0, 1),
    ],
)
def test_a_suspect_shard_is_probed_as_often_as_its_limits_allow(nodes: int, period_s: float, times: int):
    made = plan(config(shard("east", nodes=nodes), period_s=period_s, east=("east",)))
    assert made.speedups == {"east": times}
    plan(config(shard("east", nodes=nodes), period_s=period_s / times, east=("east",)))


def test_one_seed_gives_one_plan_and_another_seed_other_phases():
    assert plan(TWO, seed=1) == plan(TWO, seed=1)
    assert plan(TWO, seed=1).phase_s != plan(TWO, seed=2).phase_s


def places(made: Plan) -> set[tuple[str, str]]:
    return {(canary.url, canary.node) for canary in made.canaries}


def test_a_spot_check_shares_no_users_and_no_channels_with_the_running_agents():
    watching, checking = plan(TWO), plan(spot_check(TWO))
    assert not {canary.name for canary in watching.canaries} & {canary.name for canary in checking.canaries}
    assert not {shard.channel for shard in watching.config.shards} & {
        shard.channel for shard in checking.config.shards
    }
    assert len(checking.routes) == len(watching.routes)
    assert places(checking) == places(watching)
    assert checking.config.heartbeat.audit_each == 1, "every heartbeat is looked up"


def test_a_spot_check_from_another_region_sends_from_that_region():
    made = plan(spot_check(TWO, ("west",), ("east",)), "west")
    assert {(canary.region, canary.shard, canary.sends) for canary in made.canaries} == {
        ("west", "east", True)
    }
    assert len(made.routes) == 9


@pytest.mark.parametrize(
    "chosen", [some for size in (1, 2, 3) for some in combinations(("north", "west", "south"), size)][1:]
)
def test_a_spot_check_without_the_shards_region_sends_from_the_first_one_that_watches_it(chosen):
    shards = shard("east"), shard("north")
    of = config(*shards, north=("north",), west=("east",), south=("east", "north"), east=("east",))
    made = plan(spot_check(of, chosen, ("east",)), *chosen)
    assert {canary.region for canary in made.canaries if canary.sends} == {
        "west" if "west" in chosen else "south"
    }


def test_a_spot_check_from_several_regions_sends_from_the_shards_own_region():
    made = plan(spot_check(TWO))
    assert {(canary.region, canary.shard) for canary in made.canaries if canary.sends} == {
        ("east", "east"),
        ("west", "west"),
    }


def test_a_gates_fleet_has_users_and_channels_of_its_own_and_keeps_every_limit():
    gate, watching = plan(gate_fleet(TWO)), plan(TWO)
    assert not {canary.name for canary in gate.canaries} & {canary.name for canary in watching.canaries}
    assert not {one.channel for one in gate.config.shards} & {one.channel for one in TWO.shards}
    assert len({one.channel for one in gate.config.shards}) == LANES
    assert len(gate.routes) == LANES * len(watching.routes)
    assert places(gate) == places(watching)


def test_a_gate_uses_only_the_selected_shards():
    assert {one.name.partition("-")[0] for one in gate_fleet(TWO, ("west",)).shards} == {"west"}
    with pytest.raises(ConfigError, match="there is no shard `north`"):
        gate_fleet(TWO, ("west", "north"))


def many(number: int) -> tuple[str, ...]:
    return replace(shard("east"), channel_count=number).channels


@given(st.sampled_from([1, 3, 7, 10, 21, 24, 64]), st.integers(0, 10**9))
def test_one_sender_soon_uses_every_channel_and_three_do_in_a_third_of_the_time(number: int, start: int):
    def used(senders: str, beats: float) -> set[str]:
        names, seqs = [CanaryName(f"n{digit}") for digit in senders], range(start, start + int(beats) + 2)
        return {shape_of(name, seq, many(number)).channel for name in names for seq in seqs}

    assert used("1", 1.3 * number) == used("123", 1.3 * -(-number // 3)) == set(many(number))


@pytest.mark.parametrize("number", [3, 7, 10, 21, 24])
def test_each_of_many_channels_gets_every_kind_of_heartbeat_and_two_in_a_row(number: int):
    channels = many(number)
    rota = [shape_of(SENDERS[0], seq, channels) for seq in range(200 * number)]
    for channel in channels:
        own = [shape for shape in rota if shape.channel == channel]
        assert sum(shape.size == "large" for shape in own) / len(own) == pytest.approx(2 / 7, abs=0.08)
        assert sum(shape.text == "unicode" for shape in own) / len(own) == pytest.approx(1 / 3, abs=0.08)
        assert sum(one.channel == other.channel == channel for one, other in pairwise(rota)) > 30


def test_users_adds_accounts_and_no_load_and_a_check_has_none():
    without = config(shard("east"), east=("east",))
    with_users = replace(without, shards=(replace(without.shards[0], users=24),))
    before, after = plan(without), plan(with_users)
    assert (
        before.spare_users
        == plan(spot_check(with_users)).spare_users
        == plan(gate_fleet(with_users)).spare_users
        == {}
    )
    assert len({*after.spare_users["east"], *(canary.name for canary in after.canaries)}) == 24
    assert (after.canaries, after.phase_s) == (before.canaries, before.phase_s)
    assert after.loads == (replace(before.loads[0], spare_users=21),)


def test_users_must_be_more_than_the_canaries():
    with pytest.raises(ConfigError, match=r"shards\.east\.users: must be more than 3"):
        plan(config(replace(shard("east"), users=3), east=("east",)))
