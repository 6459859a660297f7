"""The state of an agent in data and in words."""

import msgspec
import pytest
from msgspec import structs

from canary.events import (
    Aspect,
    Attached,
    Availability,
    Blind,
    Canary,
    Change,
    ClockWrong,
    Detached,
    Kind,
    Live,
    Measured,
    NodesReached,
    SentElsewhere,
    Tier,
    Tolerated,
)
from canary.outputs.briefing import briefing
from canary.outputs.live import STARTING_S, LiveState
from canary.outputs.status.agent_status import (
    AgentFacts,
    AgentStatus,
    CellStatus,
    LatencyStatus,
    PairStatus,
    RegionPairStatus,
    ShardStatus,
    agent_status,
    latency_quantiles,
    overall_state,
)
from tests.outputs.console.live_events import SHARDS, canary, demonstration
from tests.outputs.page.states import CANARIES, HEALTHY, ROUTES, VIEW, attached, heard, status_of
from tests.outputs.records import (
    FAR,
    WALL_OFFSET_S,
    alarm,
    counted,
    heartbeat,
    incident_changed,
    maintenance,
    sent,
    trial,
    with_counts,
)
from tests.support.golden import assert_golden

MISSED = [*attached(), *heard(1, Live.MISSED), *heard(2, Live.MISSED)]
BLIND = Blind(109.0, 100.0, "no network", over=False)


def test_a_healthy_fleet_is_ok_and_each_pair_has_its_reach():
    assert (HEALTHY.state, HEALTHY.text, HEALTHY.reach) == (
        "ok",
        "All is well: messages arrive in time.",
        1.0,
    )
    (shard,), (pair,) = HEALTHY.shards, HEALTHY.pairs
    assert (shard.state, shard.text, shard.region) == ("ok", "all messages arrive in time", "us-east")
    assert (shard.same_region.p50_s, shard.cross_region) == (0.004, None)
    assert (pair.sender_region, pair.receiver_region, pair.reach) == ("us-east", "us-east", 1.0)
    assert [(cell.sender_node, cell.receiver_node, cell.reach) for cell in HEALTHY.cells] == [
        ("us-east-1", "us-east-1", 1.0),
        ("us-east-1", "us-east-2", 1.0),
    ]


STATES = {
    "nothing measured": ([], "", "unknown"),
    "suspect": ([alarm(Tier.SUSPECT, Tier.OK)], "", "suspect"),
    "page without an incident": ([alarm()], "", "page"),
    "incident": ([alarm(), incident_changed(), BLIND], "no heartbeat", "page"),
    "blind": ([*MISSED, BLIND], "", "blind"),
    "stopped": (MISSED, "no heartbeat was sent for 40 s", "stopped"),
    "ok": ([*attached(), *heard(1), *heard(2)], "", "ok"),
}


@pytest.mark.parametrize("name", STATES)
def test_the_status_is_the_gravest_state(name):
    events, problem, state = STATES[name]
    status = status_of(*events, problem=problem)
    assert status.state == state
    assert_golden("status", name, "\n".join([status.text, *(shard.text for shard in status.shards)]))


def test_a_new_agent_is_starting_until_its_time_is_up_or_a_session_fails():
    first, *_ = sessions = [*attached()]
    starting = status_of(*sessions)
    assert (starting.state, starting.shown_state) == ("unknown", "starting")
    later = structs.replace(first, at=first.at + STARTING_S)
    assert status_of(*sessions, later).shown_state == "unknown"
    assert status_of(*sessions, Detached(first.canary, first.at, "refused")).shown_state == "unknown"


def test_a_wrong_clock_is_reported_and_does_not_change_the_state():
    wrong = ClockWrong(109.0, 100.0, "the clock of this machine is 3 s ahead of that of n1", over=False)
    found = status_of(*attached(), *heard(1), *heard(2), wrong)
    assert (found.state, found.clock, found.clock_since_wall) == ("ok", wrong.reason, WALL_OFFSET_S + 100.0)
    assert_golden("status", "wrong clock", found.text)


@pytest.mark.parametrize("shards", [("us-east",), ("eu", "us-east")])
def test_an_open_incident_of_an_earlier_run_makes_its_shards_page(shards):
    """This run has raised no alarm of its own yet."""
    opened = incident_changed()
    opened = structs.replace(opened, incident=structs.replace(opened.incident, shards=shards))
    found = status_of(*attached(), *heard(1), opened)
    (shard,) = found.shards
    assert shard.state == "page"
    assert_golden("status", f"incident of an earlier run on {', '.join(shards)}", shard.text)
    assert status_of(incident_changed(), incident_changed(Change.RESOLVED)).incidents == ()


def test_a_shard_with_two_open_incidents_names_both():
    other = incident_changed()
    late = structs.replace(other, incident=structs.replace(other.incident, id="i2", kind=Kind.LATE))
    (shard,) = status_of(*attached(), *heard(1), incident_changed(), late).shards
    assert_golden("status", "two incidents on one shard", shard.text)


def test_the_sentence_about_an_agent_names_all_incidents_with_their_shards():
    first, other = incident_changed(), incident_changed()
    wide = structs.replace(other.incident, id="i2", kind=Kind.LATE, shards=("eu", "us"))
    text = status_of(first, structs.replace(other, incident=wide)).text
    assert text == f"{briefing(first.incident).headline}. {briefing(wide).headline}."


def test_a_suspected_failure_precedes_a_shard_that_cannot_be_judged():
    state = LiveState("demo", WALL_OFFSET_S)
    assert overall_state(state, {"eu": "unknown", "us": "suspect"})[0] == "suspect"
    word, text = overall_state(state, {"asia": "suspect", "eu": "ok", "us": "suspect"})
    assert word == "suspect"
    assert_golden("status", "two suspect shards", text)


def test_one_shard_that_cannot_be_judged_is_named_although_the_others_can():
    state = LiveState("demo", WALL_OFFSET_S, delivered_at={"us": 1.0})
    found = overall_state(state, {"eu": "ok", "us": "unknown"})
    assert found[0] == "unknown"
    assert_golden("status", "one of two shards unknown", found[1])


def test_a_node_without_a_session_keeps_its_place_and_is_named():
    found = status_of(*attached(), *heard(1), Detached(FAR, 105.0, "connection refused"))
    assert found.cells[1].receiver_node == "us-east-2"
    assert found.cells[1].reach is None
    assert found.state == "unknown"
    assert found.shards[0].text == "no session on us-east-2"
    assert [cell.receiver_node for cell in status_of().cells] == ["us-east-1", "us-east-2"]


def test_a_silent_node_has_a_place_in_the_region_of_its_receiver():
    canaries = [structs.replace(one, region="singapore") if one.name == FAR else one for one in CANARIES]
    about = AgentFacts("demo", "host", "1", 0.0, canaries, ROUTES)
    found = agent_status(about, LiveState("demo", WALL_OFFSET_S), WALL_OFFSET_S, "")
    assert {cell.receiver_node: cell.receiver_region for cell in found.cells}["us-east-2"] == "singapore"


def test_behind_a_load_balancer_a_node_without_a_session_has_the_name_that_it_reported():
    state = LiveState("demo", WALL_OFFSET_S)
    for event in [*attached(), *heard(1), Detached(FAR, 105.0, "closed")]:
        state.observe(event)
    canaries = [structs.replace(one, node="") for one in CANARIES]
    found = agent_status(AgentFacts("demo", "host", "1", 0.0, canaries, ROUTES), state, WALL_OFFSET_S, "")
    assert found.shards[0].text == "no session on us-east-2"
    assert [cell.receiver_node for cell in found.cells] == ["us-east-1", "us-east-2"]
    third = structs.replace(CANARIES[2], name="us-east-3-a", node="us-east-3")  # it has never connected
    found = agent_status(AgentFacts("", "", "", 0.0, [*canaries, third], ROUTES), state, WALL_OFFSET_S, "")
    assert found.shards[0].text == "no session on us-east-2, us-east-3"
    for known in (attached()[:1], attached()[1:]):  # the nodes of the others are not known yet
        unknown = LiveState("demo", WALL_OFFSET_S)
        for event in known:
            unknown.observe(event)
        about = AgentFacts("demo", "host", "1", 0.0, canaries, ROUTES)
        assert agent_status(about, unknown, WALL_OFFSET_S, "").cells == ()


def test_the_median_and_the_99_per_cent_quantile_are_measured_latencies():
    assert tuple(latency_quantiles([0.25], 0.5, 0.99)) == (0.25, 0.25)
    assert tuple(latency_quantiles([3.0, 1.0, 2.0], 0.5, 0.99)) == (2.0, 3.0)
    assert tuple(latency_quantiles(range(200, 0, -1), 0.5, 0.99)) == (101, 199)


def test_the_status_has_the_facts_of_the_agent_and_what_was_observed_of_its_shard():
    canaries = [
        structs.replace(one, region="asia" if one.name == FAR else "eu") for one in CANARIES
    ]  # no region has the name of the shard
    about = AgentFacts(
        "demo", "host", "1.2.3", 7.0, canaries, ROUTES, VIEW, "http://wiki/{kind}", instance="b"
    )
    state = LiveState("demo", WALL_OFFSET_S)
    leaks = [trial(failed, aspect=Aspect.LEAK) for failed in (Kind.MISDELIVERED, None, None, None)]
    new, learned = Attached(FAR, 99.0, "us-east-2", "new", "c"), Tolerated("us-east", 0.25, 1, 4, 99.0)
    elsewhere = SentElsewhere(heartbeat(), 100.1, 100.0, None)
    works = [maintenance(), maintenance()]
    works[1] = structs.replace(works[1], window=structs.replace(works[1].window, id="w2"))
    wrong = ClockWrong(109.0, 101.0, "3 s ahead", over=False)
    acked, *outcomes = heard(1)
    for number, region in enumerate(("eu", "asia")):
        ends = outcomes[number].labels
        sender, receiver = (
            structs.replace(end, region=at) for end, at in ((ends.sender, "eu"), (ends.receiver, region))
        )
        outcomes[number] = structs.replace(
            outcomes[number], labels=structs.replace(ends, sender=sender, receiver=receiver)
        )
    for event in with_counts(
        *attached(),
        sent(),
        acked,
        *outcomes,
        new,
        learned,
        elsewhere,
        *leaks,
        *works,
        wrong,
    ):
        state.observe(event)
    found = agent_status(about, state, 9.0, "")
    exact, latency = LatencyStatus(0.004, 0.004, 0.0, 0.004), LatencyStatus(0.004, 0.004, None, 0.004)
    assert found == AgentStatus(
        fleet="demo",
        agent="host",
        version="1.2.3",
        regions=("asia", "eu"),
        started_wall=7.0,
        wall=9.0,
        state="ok",
        text="All is well: messages arrive in time. 3 s ahead.",
        sent=1,
        routes=2,
        reach=1.0,
        shards=(
            ShardStatus(
                "us-east",
                "eu",
                "ok",
                "all messages arrive in time",
                exact,
                latency,
                0.25,
                0.25,
                1.0,
                delivered_wall=WALL_OFFSET_S + outcomes[-1].due_at,
            ),
        ),
        pairs=(PairStatus("us-east", "eu", "asia", 1.0), PairStatus("us-east", "eu", "eu", 1.0)),
        cells=(
            CellStatus("us-east", "us-east-1", "good-1", "asia", "us-east-2", 1.0, 0.004),
            CellStatus("us-east", "us-east-1", "good-1", "eu", "us-east-1", 1.0, 0.004),
        ),
        trace_view=VIEW,
        runbook="http://wiki/{kind}",
        maintenance=tuple(work.window for work in works),
        instance="b",
        clock="3 s ahead",
        clock_since_wall=WALL_OFFSET_S + 101.0,
        deliveries=Availability(arrived=2),
        region_pairs=tuple(RegionPairStatus("us-east", "eu", to, 1.0, latency) for to in ("asia", "eu")),
    )
    assert msgspec.json.decode(msgspec.json.encode(found), type=AgentStatus) == found
    state.observe(BLIND)
    blind = agent_status(about, state, 9.0, "stuck")
    assert (blind.state, blind.blind_since_wall) == ("blind", WALL_OFFSET_S + 100.0)
    assert blind.text == "This agent cannot judge the chat: no network. 3 s ahead."
    assert blind.shards[0].state == "unknown"
    assert {one.reach for one in (blind, *blind.pairs, *blind.region_pairs)} == {None}


def test_an_agent_is_named_by_its_regions_and_by_its_own_name_if_they_have_several():
    assert (HEALTHY.place, structs.replace(HEALTHY, instance="b").place) == ("us-east", "us-east (b)")
    assert structs.replace(HEALTHY, regions=("eu", "us"), instance="b").place == "eu, us (b)"


def test_a_sender_in_another_agent_has_its_place_before_anything_is_received():
    sender, *receivers = CANARIES
    about = AgentFacts("demo", "host", "1", 0.0, receivers, ROUTES, remote_senders=[sender])
    found = agent_status(about, LiveState("demo", WALL_OFFSET_S), WALL_OFFSET_S, "")
    assert [(cell.sender_node, cell.receiver_node, cell.reach) for cell in found.cells] == [
        ("us-east-1", "us-east-1", None),
        ("us-east-1", "us-east-2", None),
    ]
    assert [shard.region for shard in found.shards] == ["us-east"]


def test_the_latencies_of_heartbeats_from_another_agent_have_the_error_of_the_clocks():
    elsewhere = SentElsewhere(heartbeat(), 100.1, 100.0, 0.02)
    slow = [structs.replace(one, latency_s=0.1) for one in heard(3)[1:]]
    (pair,) = status_of(elsewhere, *attached(), *heard(1), *heard(2), *slow).region_pairs
    assert pair.latency == LatencyStatus(0.004, 0.1, 0.02, 0.1)


def test_a_cell_whose_only_heartbeat_could_not_be_judged_has_no_share():
    found = status_of(*attached(), *heard(1, Live.EXCUSED))
    assert [cell.reach for cell in found.cells] == [1.0, None]


def test_missing_messages_are_reported_even_if_no_failure_is_suspected():
    (shard,) = status_of(*MISSED).shards
    assert (shard.state, shard.text) == ("unknown", "only 50% of the last messages arrived in time")
    few = status_of(*attached(), *heard(1), Measured(105.0, 1.0, (counted(101.0, Availability(97, 1)),), ()))
    assert (few.state, few.text) == (
        "ok",
        "No failure is suspected: 99% of the last messages arrived in time.",
    )


def test_the_status_warns_if_all_canaries_are_on_one_node():
    together = [structs.replace(one, node="us-east-1") for one in attached()]
    (warning,) = status_of(*together).untested
    assert warning.startswith("Delivery between nodes is not tested on us-east")
    assert HEALTHY.untested == ()


def test_the_headline_has_the_gap_and_too_few_nodes_are_not_ok():
    working = (*heard(1), Measured(105.0, 1.0, (counted(101.0, Availability(97)),), ()))
    together = [structs.replace(one, node="us-east-1") for one in attached()]
    assert status_of(*together, *working).text.startswith("Delivery between nodes is not shown.")
    few = status_of(*attached(), *working, NodesReached("us-east", 105.0, ("us-east-1", "us-east-2"), 5))
    assert (few.state, few.text.partition(".")[0]) == ("unknown", "Too few nodes are tested")


@pytest.mark.parametrize(("has_crossed", "state"), [(False, "unknown"), (True, "ok"), (None, "ok")])
def test_on_one_node_the_agent_is_ok_only_if_messages_cross_or_need_not(has_crossed, state):
    together = [structs.replace(one, node="us-east-1") for one in attached()]
    reached = NodesReached("us-east", 105.0, ("us-east-1",), 0, has_crossed=has_crossed)
    found = status_of(
        *together, *heard(1), Measured(105.0, 1.0, (counted(101.0, Availability(97)),), ()), reached
    )
    is_missing = has_crossed is False
    assert (found.state, found.shards[0].state, found.lacks_nodes) == (state, state, is_missing)
    assert ("`min_nodes = 1`" in " ".join(found.notes)) == is_missing
    assert ("is not shown" in found.text) == (not has_crossed)
    assert ("all is well" in found.text.lower()) != is_missing


@pytest.mark.parametrize("lack", [{"untested": ("us-east-3",)}, {"is_searching": True}])
def test_neither_the_agent_nor_the_shard_is_ok_until_all_nodes_are_tested(lack):
    working = (*attached(), *heard(1), Measured(105.0, 1.0, (counted(101.0, Availability(97)),), ()))
    tested = NodesReached("us-east", 105.0, (), 0)
    early = status_of(*working, structs.replace(tested, **lack))
    assert (early.state, early.shards[0].state) == ("unknown", "unknown")
    assert "not tested" in early.shards[0].text
    assert status_of(*working, tested).state == "ok"


def test_maintenance_changes_no_state_and_is_listed_while_it_is_in_effect():
    window = maintenance().window
    found = status_of(*attached(), *heard(1), maintenance(), incident_changed())
    assert (found.state, found.maintenance) == ("page", (window,))
    assert msgspec.json.decode(msgspec.json.encode(found), type=AgentStatus) == found
    assert status_of(maintenance(), maintenance(over=True)).maintenance == ()


def test_each_shard_has_a_state_latencies_and_pairs_of_its_own():
    canaries = [
        Canary(
            canary(shard, node, region), region, shard, "http://x", shard == region, node=f"{shard}-{node}"
        )
        for shard in SHARDS
        for node in (1, 2, 3)
        for region in SHARDS
    ]
    state = LiveState("demo", WALL_OFFSET_S)
    silent = [Detached(canary("us-east", 1, region), 21.0, "closed") for region in SHARDS]
    for event in with_counts(*demonstration(), *silent):
        state.observe(event)
    found = agent_status(AgentFacts("demo", "host", "1", 0.0, canaries, []), state, WALL_OFFSET_S, "")
    assert [(shard.name, shard.region, shard.state) for shard in found.shards] == [
        ("singapore", "singapore", "ok"),
        ("us-east", "us-east", "page"),
    ]
    assert found.shards[0].text == "all messages arrive in time"
    assert found.regions == ("singapore", "us-east")
    for shard in found.shards:
        assert (shard.same_region, shard.cross_region) == (
            LatencyStatus(0.004, 0.004, p95_s=0.004),
            LatencyStatus(0.187, 0.187, p95_s=0.187),
        )
    pairs = [(pair.sender_region, pair.receiver_region, pair.reach) for pair in found.pairs]
    assert pairs == [
        ("singapore", "singapore", 1.0),
        ("singapore", "us-east", 1.0),
        ("us-east", "singapore", 5 / 9),
        ("us-east", "us-east", 5 / 9),
    ]


@pytest.mark.parametrize(("shard", "expected"), [("ok", "unknown"), ("suspect", "suspect"), ("page", "page")])
def test_an_agent_with_a_failing_part_is_not_ok_and_names_the_part(shard, expected):
    state, text = overall_state(LiveState("demo", WALL_OFFSET_S), {"eu": shard}, failing_parts=["peers"])
    assert state == expected
    assert "peers" in text
