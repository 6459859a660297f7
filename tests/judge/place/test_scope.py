"""The scope covers exactly the failing routes with the shortest conditions, and is empty on a healthy
fleet.
"""

from collections.abc import Callable
from itertools import product
from random import Random

import pytest
from msgspec.structs import replace

from canary.events import UNKNOWN, Aspect, End, Labels, Rate, Rule, Scope, Shape
from canary.judge.place.evident import refine_by_nodes
from canary.judge.place.explain import explain
from canary.judge.place.scope import add_region, covers, remove_region
from canary.plan import shape_of
from tests.support.places import (
    NEW_BUILD_TO_OTHER_NODE,
    Loss,
    Place,
    both_regions_per_node,
    cells,
    exactly,
    local_fanout,
    one_region_per_node,
    passages,
    rollout,
    said,
    shaped,
)


@pytest.mark.parametrize("places", [one_region_per_node(), both_regions_per_node()])
@pytest.mark.parametrize("share", [1.0, 0.66])
def test_each_stage_of_a_rollout_is_located_exactly_after_five_heartbeats(
    places: list[Place], share: float
) -> None:
    for seed in range(10):
        random = Random(seed)
        for stage in (1, 2, 3):
            routes = passages(places, rollout(stage))

            def loss(labels: Labels) -> float:
                return share * local_fanout(labels)

            counted = cells(routes, loss, 5, random)
            scope = explain(counted, 0.001)
            assert exactly(scope, counted, loss)
            (equivalents,) = said(scope)
            if stage == 1:
                assert NEW_BUILD_TO_OTHER_NODE in equivalents
                assert frozenset({"sender.build=B", "receiver.build=A"}) in equivalents
                assert scope.rules[0].conjunctions[0] == (("sender.build", "B"), ("same_node", "no"))
            elif stage == 2:
                assert equivalents == {NEW_BUILD_TO_OTHER_NODE}
            else:
                assert equivalents == {frozenset({"same_node=no"})}


def test_a_complete_rollout_is_still_attributed_to_the_build_by_its_earlier_stages() -> None:
    places, counted = both_regions_per_node(), {}
    for stage in (1, 2, 3):
        counted |= cells(passages(places, rollout(stage)), local_fanout, 5, Random(stage))
    assert said(explain(counted, 0.001)) == [{NEW_BUILD_TO_OTHER_NODE}]


@pytest.mark.parametrize(
    ("loss", "heartbeats", "words"),
    [
        pytest.param(
            lambda labels: labels.receiver.node == "n12",
            3,
            {"receiver.node=n12"},
            id="a receiving node is dead",
        ),
        pytest.param(
            lambda labels: 0.2 * (labels.sender.node != labels.receiver.node),
            20,
            {"same_node=no"},
            id="a fifth between nodes",
        ),
        pytest.param(
            lambda labels: 0.2 * (labels.sender.region == "eu" and labels.receiver.region == "us"),
            20,
            {"sender.region=eu", "receiver.region=us"},
            id="a fifth from eu to us",
        ),
        pytest.param(
            lambda labels: 0.2 * (labels.shard == "shard-2"), 20, {"shard=shard-2"}, id="a fifth of a shard"
        ),
        pytest.param(
            lambda labels: 0.66 * (labels.sender.node == "n00" and labels.receiver.node == "n01"),
            20,
            {"sender.node=n00", "receiver.node=n01"},
            id="two thirds of one pair",
        ),
        pytest.param(
            lambda labels: 0.05 * (labels.sender.build == "B"), 60, {"sender.build=B"}, id="one in 20 from B"
        ),
    ],
)
def test_a_fault_is_described_by_the_fewest_conditions(loss: Loss, heartbeats: int, words: set[str]) -> None:
    for seed in range(5):
        counted = cells(passages(one_region_per_node(), rollout(1)), loss, heartbeats, Random(seed))
        scope = explain(counted, 0.001)
        assert len(scope.rules) == 1
        assert frozenset(words) in said(scope)[0]


def test_two_faults_are_two_rules() -> None:
    def loss(labels: Labels) -> float:
        return max(local_fanout(labels), float(labels.receiver.node == "n32"))

    counted = cells(passages(one_region_per_node(), rollout(2, ["shard-0"])), loss, 5, Random(1))
    scope = explain(counted, 0.001)
    assert len(scope.rules) == 2
    assert exactly(scope, counted, loss)
    assert frozenset({"receiver.node=n32"}) in set().union(*said(scope))


def test_a_healthy_fleet_gets_no_rule() -> None:
    for seed in range(40):
        routes = passages(one_region_per_node(), rollout(seed % 4))
        counted = cells(routes, lambda labels: 0.0005, 300, Random(seed))
        assert explain(counted, 0.001) == Scope((), Rate(sum(r.missed for r in counted.values()), 36 * 300))


def test_a_tolerated_loss_gives_no_rule_wherever_it_occurs() -> None:
    counted = cells(passages(one_region_per_node(), rollout(0)), lambda labels: 0.0, 300, Random(1))
    counted[next(iter(counted))] = Rate(4, 300)
    assert explain(counted, 0.001).rules == ()


def test_a_new_build_is_named_before_the_node_that_runs_it() -> None:
    places = [place for place in one_region_per_node() if place.shard == "shard-0"]
    counted = cells(
        passages(places, rollout(1)), lambda labels: float(labels.sender.build == "B"), 5, Random(1)
    )
    (rule,) = explain(counted, 0.001).rules
    assert rule.conjunctions == ((("sender.build", "B"),), (("sender.node", "n00"),), (("sender", "c00"),))


def test_a_loss_that_is_the_same_everywhere_is_one_rule_without_conditions() -> None:
    counted = cells(passages(one_region_per_node(), rollout(0)), lambda labels: 1.0, 3, Random(1))
    assert explain(counted, 0.001) == Scope((Rule(((),), Rate(108, 108)),), Rate(0, 0))


def test_without_trials_there_is_no_rule() -> None:
    assert explain({}, 0.001) == Scope((), Rate(0, 0))


# --- properties of the message ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("loss", "heartbeats", "words"),
    [
        pytest.param(
            lambda labels: labels.shape.size == "large", 2, {"size=large"}, id="only large messages"
        ),
        pytest.param(
            lambda labels: labels.shape.text == "unicode", 2, {"text=unicode"}, id="only letters beyond ASCII"
        ),
        pytest.param(
            lambda labels: labels.shape.channel == "messaging:us-0",
            3,
            {"channel=messaging:us-0"},
            id="one channel",
        ),
        pytest.param(lambda labels: labels.session == "old", 2, {"session=old"}, id="only old sessions"),
        pytest.param(
            lambda labels: labels.receiver.canary == "us-1-sg", 1, {"receiver=us-1-sg"}, id="one user"
        ),
        pytest.param(
            lambda labels: labels.receiver.node == "us-1" and labels.shape.size == "large",
            2,
            {"receiver.node=us-1", "size=large"},
            id="large messages to one node",
        ),
        pytest.param(
            lambda labels: labels.receiver.build == "B" and labels.session == "old",
            6,
            {"receiver.build=B", "session=old"},
            id="old sessions on the new build",
        ),
        pytest.param(local_fanout, 1, {"sender.build=B", "same_node=no"}, id="the ninth of December"),
        pytest.param(
            lambda labels: labels.receiver.node == "us-1", 1, {"receiver.node=us-1"}, id="a dead node"
        ),
        pytest.param(
            lambda labels: labels.sender.node == "us-1",
            1,
            {"sender.node=us-1"},
            id="a node that sends nothing on",
        ),
    ],
)
def test_a_fault_of_some_messages_is_located_by_their_properties(
    loss: Loss, heartbeats: int, words: set[str]
) -> None:
    for seed in range(10):
        for more in (0, 1, 6):
            routes = passages(both_regions_per_node(), rollout(1))
            counted = shaped(routes, loss, heartbeats + more, Random(seed))
            scope = explain(counted, 0.001)
            assert len(scope.rules) == 1
            assert exactly(scope, counted, loss)
            assert {f"{name}={value}" for name, value in scope.rules[0].conjunctions[0]} == words


def test_a_place_is_named_before_a_property_of_the_messages_sent_there() -> None:
    """In the first second the only sender on the new build sent a large message, and no other sender did."""
    routes = passages([place for place in both_regions_per_node() if place.shard == "us"], rollout(1))
    counted = {
        replace(
            labels, shape=Shape("messaging:us-0", "large" if labels.sender.build == "B" else "small")
        ): Rate(3 * (labels.sender.build == "B"), 3)
        for labels in routes.values()
    }
    (rule,) = explain(counted, 0.001).rules
    assert rule.conjunctions == (
        (("sender.build", "B"),),
        (("sender.node", "us-0"),),
        (("size", "large"),),
        (("sender", "us-0-us"),),
    )


def test_a_healthy_fleet_with_many_kinds_of_messages_gets_no_rule() -> None:
    for seed in range(20):
        routes = passages(both_regions_per_node(), rollout(seed % 4))
        assert explain(shaped(routes, lambda labels: 0.0005, 200, Random(seed)), 0.001).rules == ()


def test_a_canary_that_never_had_a_session_is_named_and_not_its_unknown_build() -> None:
    ends = {End("eu", "n1", UNKNOWN, "refused"): Rate(9, 9), End("eu", "n1", "b1", "other"): Rate(0, 9)}
    scope = explain({Labels("chat", end, end): rate for end, rate in ends.items()}, 0.001, Aspect.SESSION)
    assert scope.rules[0].conjunctions[0] == (("receiver", "refused"),)


def test_an_unknown_label_is_no_explanation() -> None:
    """Some records have a channel and a canary, others do not."""
    routes = passages(both_regions_per_node(), rollout(0))
    counted = {}
    for labels in routes.values():
        old = replace(
            labels, sender=replace(labels.sender, canary=""), receiver=replace(labels.receiver, canary="")
        )
        counted |= {labels: Rate(0, 5), old: Rate(5, 5)}
    names = {
        name for rule in explain(counted, 0.001).rules for words in rule.conjunctions for name, _ in words
    }
    assert not names & {"sender", "receiver", "channel"}


@pytest.mark.parametrize(
    ("aspect", "unspoken"),
    [
        (Aspect.SEND, {"receiver", "session", "same"}),
        (Aspect.SESSION, {"sender", "session", "same", "channel", "size", "text"}),
        (Aspect.LOOK, {"session"}),
    ],
)
def test_a_failed_trial_is_explained_only_by_attributes_that_can_matter_for_it(
    aspect: Aspect, unspoken: set[str]
) -> None:
    """One canary fails in a trial without a second canary; the labels have it at both ends."""
    places = both_regions_per_node()
    alone = {
        route: labels
        for route, labels in passages(places, rollout(0)).items()
        if route.sender == route.receiver
    }
    counted = shaped(alone, lambda labels: labels.sender.canary == "us-1-us", 16, Random(1))
    (rule,) = explain(counted, 0.001, aspect).rules
    names = {name for words in rule.conjunctions for name, _ in words}
    assert names
    assert not {name.partition(".")[0].partition("_")[0] for name in names} & unspoken


def test_two_broken_nodes_of_three_are_named_and_not_their_shard():
    routes = passages(both_regions_per_node(), rollout(0))

    def dead(labels: Labels) -> float:
        return float(labels.receiver.node in ("us-0", "us-2"))

    for heartbeats in (3, 30):
        counted = cells(routes, dead, heartbeats, Random(1))
        scope = explain(counted, 0.001)
        assert sorted(min(rule, key=sorted) for rule in said(scope)) == [
            frozenset({"receiver.node=us-0"}),
            frozenset({"receiver.node=us-2"}),
        ]
        assert exactly(scope, counted, dead)


PAIR = (("receiver.region", "us"), ("shard", "eu"))


@pytest.mark.parametrize(
    ("conjunctions", "expected"),
    [
        (((("shard", "eu"),),), (PAIR, (("shard", "eu"),))),
        (((("shard", "us"),),), ((("shard", "us"),),)),
        (((("receiver.node", "eu-1"),),), ((("receiver.node", "eu-1"),),)),
        ((PAIR,), (PAIR,)),
        (((),), ((),)),
    ],
    ids=["a remote shard", "the agent's own shard", "one node", "named already", "everywhere"],
)
def test_only_a_whole_remote_shard_gets_the_region_from_which_it_is_seen(conjunctions, expected):
    before = Scope((Rule(conjunctions, Rate(9, 9)),), Rate(0, 9))
    after = add_region(before, {"eu": "us"})
    assert after == Scope((Rule(expected, Rate(9, 9)),), Rate(0, 9))
    assert remove_region(after, {"eu": "us"}) == before
    assert add_region(before, {}) == before


MANY = tuple(f"chat:c{number}" for number in range(1, 25))


def in_many_channels(is_lost: Callable[[Labels], bool], heartbeats: int) -> dict[Labels, Rate]:
    """Return the cells of one shard with 24 channels. All receivers miss a lost heartbeat."""
    routes, counted = passages(one_region_per_node()[:3], lambda _: "A"), dict[Labels, Rate]()
    for seq in range(heartbeats):
        lost: dict[str, bool] = {}
        for route, plain in routes.items():
            labels = replace(plain, shape=shape_of(route.sender, seq, MANY))
            rate = counted.get(labels, Rate(0, 0))
            missed = lost.setdefault(route.sender, is_lost(labels))
            counted[labels] = Rate(rate.missed + missed, rate.total + 1)
    return counted


@pytest.mark.parametrize("broken", [MANY[9:10], MANY[8::10], MANY[::4], MANY[::2]])
def test_broken_channels_among_many_are_one_rule(broken: tuple[str, ...]) -> None:
    counted = in_many_channels(lambda labels: labels.shape.channel in broken, 40)
    (rule,) = explain(counted, 0.001).rules
    assert rule.conjunctions == ((("channel", ",".join(broken)),),)
    assert all(covers(rule, labels) == bool(rate.missed) for labels, rate in counted.items())


@pytest.mark.parametrize(("share", "heartbeats"), [(0.04, 50), (0.3, 10)])
def test_random_losses_are_not_blamed_on_some_of_many_channels(share: float, heartbeats: int) -> None:
    random = Random(1)
    for _ in range(15):
        scope = explain(in_many_channels(lambda _: random.random() < share, heartbeats), 0.001)
        assert "channel=" not in str(said(scope))


@pytest.mark.parametrize("broken", [MANY[9:10], MANY[3:8:4], MANY[::8]])
def test_a_few_broken_channels_are_named_after_each_has_had_a_heartbeat(broken: tuple[str, ...]) -> None:
    (rule,) = explain(in_many_channels(lambda labels: labels.shape.channel in broken, 11), 0.001).rules
    assert (("channel", ",".join(broken)),) in rule.conjunctions


@pytest.mark.parametrize("first_seq", range(8))
def test_a_node_that_is_cut_off_is_named_after_three_heartbeats(first_seq: int) -> None:
    """With so few, a single direction may not stand out among the sizes, texts and channels."""
    ends = [End("here", node, "A", f"here-at-{node}") for node in ("n1", "n2", "n3")]
    counted = {}
    for number, sender, receiver in product(range(3), ends, ends):
        is_cut = (sender.node == "n3") != (receiver.node == "n3")
        is_restarting = (number, sender.node) == (0, "n1")
        shape = shape_of(sender.canary, first_seq + number, MANY[:2])
        if not (is_cut and is_restarting):
            counted[Labels("chat", sender, receiver, shape, "old" if number else "new")] = Rate(is_cut, 1)
    places = refine_by_nodes(explain(counted, 0.001), counted).places
    assert set(places) == {((f"{end}.node", "n3"), ("same_node", "no")) for end in ("sender", "receiver")}
