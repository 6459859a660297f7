import io
import re
import threading
from dataclasses import replace as replace_fields
from random import Random

import pytest
import trio
import trio.testing
from msgspec.structs import replace
from rich.console import Console

from canary.events import (
    Attached,
    Availability,
    Blind,
    CanaryName,
    Change,
    ClockWrong,
    Detached,
    HeartbeatId,
    Kind,
    Live,
    Measured,
    NodesReached,
    Occasion,
    Rate,
    Rule,
    Scope,
    SentElsewhere,
    Stalled,
    Tier,
    Tolerated,
)
from canary.journal import open_journal
from canary.journal.alert_ids import ALERT_IDS_NOTE
from canary.judge.spotcheck import MatrixPlace
from canary.outputs.briefing import briefing, symptom_text
from canary.outputs.console.redrawing import show_live
from canary.outputs.console.screen import INCIDENTS_MAX, ScreenState, render, run_screen
from canary.outputs.console.shown_ids import ShownIds
from canary.outputs.functions import LatestProbes
from canary.outputs.log.entries import LogEntry
from canary.supervision import supervising
from tests.outputs.console.live_events import attached, canary, demonstration, leak, outcome
from tests.outputs.page.demo_fleet import RECOVERING_INCIDENT
from tests.outputs.probes import all_nodes, function_incident, group
from tests.outputs.records import (
    LOCAL_FANOUT,
    OUTSIDER,
    WALL_OFFSET_S,
    alarm,
    channel_of,
    counted,
    heartbeat,
    incident,
    incident_changed,
    maintenance,
    sent,
    with_counts,
)
from tests.support.golden import assert_golden
from tests.support.proving import HANG_S


def state_of(*events):
    state = ScreenState("demo", WALL_OFFSET_S)
    for event in with_counts(*events):
        state.observe(event)
    return state


def drawn(state, width=80, height=24):
    """Return the lines of the screen on a terminal of this size."""
    console = Console(file=io.StringIO(), width=width, height=height, color_system=None)
    console.print(render(state, width, height))
    return console.file.getvalue().splitlines()


def words(lines):
    """Return the lines as one, without the breaks that wrapping has added."""
    return " ".join(" ".join(lines).split())


def row(lines, start):
    """Return the words after `start` in the first line that begins with it."""
    return next(line.removeprefix(start).split() for line in lines if line.startswith(start))


def test_a_cell_is_the_reach_of_the_last_heartbeats_only():
    cell = MatrixPlace("us-east", "us-east-1", "us-east", "us-east-2")
    state = state_of(*(outcome(seq, Live.MISSED) for seq in range(20)))
    assert state.cells() == {cell: 0.0}
    for seq in range(20, 24):
        state.observe(outcome(seq))
    assert state.cells() == {cell: pytest.approx(0.8)}
    state.observe(outcome(24))
    assert state.cells() == {cell: 1.0}


# --- what it counts -----------------------------------------------------------------------------------------


def test_an_overdue_heartbeat_counts_as_missing_until_it_arrives_and_once():
    state = state_of(outcome(1), outcome(2, Live.OVERDUE))
    assert (state.reach(), list(state.cells().values())) == (0.5, [0.5])
    state.observe(outcome(2, Live.MISSED))
    assert (state.reach(), list(state.cells().values())) == (0.5, [0.5])
    late = state_of(outcome(1), outcome(2, Live.OVERDUE), outcome(2, Live.ARRIVED))
    assert (late.reach(), list(late.cells().values())) == (1.0, [1.0])


def second(due_at, **deliveries):
    return Measured(due_at + 4.0, 1.0, (counted(due_at, Availability(**deliveries)),), ())


def test_the_headline_is_the_availability_of_the_last_ten_seconds_with_what_was_not_watched():
    state = state_of(second(1.0, failed=9), second(10.0, arrived=9))
    assert "availability 50% in 10 s" in drawn(state)[1]
    state.observe(second(11.0, unwatched=1))
    assert "availability 100% in 10 s; 10% not watched" in drawn(state)[1]


def test_a_shard_whose_other_agent_is_silent_is_not_ok_and_stays_on_the_screen():
    state = state_of(outcome(1), outcome(1, shard="singapore"))
    for due_at in range(2, 200):
        state.observe(outcome(due_at, shard="singapore"))
        state.observe(second(due_at, unwatched=9))
        if due_at in (3, 199):
            lines = drawn(state)
            assert lines[0].split()[0] == "UNKNOWN"
            assert any(line.startswith("us-east UNKNOWN") for line in lines)
            assert not any(line.startswith("us-east-1") and "100%" in line for line in lines)


def test_the_row_of_a_node_is_empty_as_soon_as_its_sender_has_no_session():
    state = state_of(outcome(1), Detached(canary("us-east", 1, "us-east"), 2.0, "closed"))
    assert list(state.cells().values()) == [None]


def test_the_screen_warns_if_all_canaries_are_on_one_node():
    warning = "Delivery between nodes is not tested on us-east"
    assert drawn(state_of(outcome(1, receiver=1)))[3].startswith(warning)
    assert not any(warning in line for line in drawn(state_of(outcome(1))))


def test_the_screen_is_not_green_until_a_message_has_crossed_between_nodes():
    state = state_of(outcome(1))
    assert "All is well" in words(drawn(state))
    state.reached["us-east"] = NodesReached("us-east", 3.0, (), 0, has_crossed=False)
    assert re.match("UNKNOWN Delivery between nodes is not shown", words(drawn(state)))


def test_a_page_does_not_call_its_node_untested_or_list_the_functions_that_it_excuses():
    nodes = ("us-east-1", "us-east-2")
    state = state_of(*demonstration(nodes=2, beats=range(8, 23)))
    state.reached["us-east"] = NodesReached("us-east", 22.0, nodes, 2, untested=nodes[1:])
    state.probes = LatestProbes([group("edit")])
    state.incidents.clear()
    assert all(text in words(drawn(state, 80, 40)) for text in ("are not tested", "not measured"))
    state.observe(incident_changed(at=22.0))
    assert not any(text in words(drawn(state, 80, 40)) for text in ("are not tested", "not measured"))


def test_a_receiver_without_a_session_leaves_its_cell_empty_and_a_moved_one_leaves_it():
    cell = MatrixPlace("us-east", "us-east-1", "us-east", "us-east-2")
    state = state_of(attached("us-east", 2, "us-east"), outcome(2))
    state.observe(Detached(canary("us-east", 2, "us-east"), 3.0, "1001"))
    assert state.cells() == {cell: None}
    state.observe(replace(attached("us-east", 2, "us-east", at=4.0), node="us-east-3"))
    assert state.cells() == {}
    state.observe(attached("us-east", 2, "us-east", at=5.0))
    assert state.cells() == {}


def test_a_shard_is_not_ok_while_one_of_its_nodes_has_no_session():
    canaries = [attached("us-east", node, "us-east") for node in (1, 2, 3)]
    state = state_of(*canaries, outcome(2), outcome(2, receiver=3))
    assert drawn(state)[0].split()[0] == "OK"
    state.observe(Detached(canary("us-east", 3, "us-east"), 3.0, "closed"))
    assert drawn(state)[0].split()[0] == "UNKNOWN"


def test_a_node_that_no_longer_accepts_heartbeats_is_removed():
    state = state_of(outcome(1), outcome(200, sender=3))
    assert {cell.sender_node for cell in state.cells()} == {"us-east-3"}


def test_an_outsider_does_not_lower_the_reach():
    outside = Attached(OUTSIDER, 1.0, "us-east-2", "good-1", "c9")
    fleet = [attached("us-east", 2, "us-east"), outcome(2), outcome(3)]
    without, with_one = state_of(*fleet), state_of(outside, *fleet, leak(2, False), leak(3, True))
    assert with_one.cells() == without.cells()
    assert with_one.reach() == without.reach() == 1.0
    assert with_one.outsiders == {"us-east": {OUTSIDER}}
    assert with_one.leaked("us-east") == 0.5


def test_old_leaks_are_removed_and_their_memory_is_bounded():
    state = state_of(*(leak(seq, True) for seq in range(500)))
    assert len(state._leaks["us-east"]) <= 21
    for seq in range(500, 520):
        state.observe(leak(seq, False))
    assert state.leaked("us-east") == 0.0
    assert state.leaked("singapore") == 0.0


def test_a_build_is_new_for_half_a_minute_after_it_changed():
    old, new = (attached("us-east", 1, "us-east", at, build) for at, build in ((1.0, "a"), (50.0, "b")))
    state = state_of(old, outcome(2), new)
    for now, text in ((79.0, "us-east-1 b*"), (81.0, "us-east-1 b")):
        state.observe(outcome(now, at=now))
        assert next(line for line in drawn(state) if line.startswith("us-east-1")).split("  ")[0] == text
    assert "*" not in "".join(drawn(state_of(old, outcome(2))))


# --- what it shows ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("nodes", [3, 12])
def test_a_small_terminal_marks_a_dead_node_and_keeps_each_next_step(nodes):
    lost = [Detached(canary("us-east", 3, region), 21.0, "closed") for region in ("us-east", "singapore")]
    second = function_incident(at=21.0)
    state = state_of(*demonstration(nodes), *lost, second, maintenance(at=21.0), *later(500.0))
    state.probes.groups = [group("edit"), group("typing")]
    lines = drawn(state, 80, 24)
    assert len(lines) < 24
    assert "! DOWN, no client is connected: us-east-3" in lines
    assert any(line.startswith("us-east-3 DOWN") for line in drawn(state, 80, 60))
    assert all(briefing(one).next_step in words(lines) for one in (incident(), second.incident))


@pytest.mark.parametrize(
    "excuse", [{"bug": True}, {"is_remote": True}], ids=["a fault of canary", "another server"]
)
def test_a_node_that_is_not_to_blame_is_not_marked(excuse):
    lost = Detached(canary("us-east", 2, "us-east"), 3.0, "closed", **excuse)
    assert state_of(attached("us-east", 2, "us-east"), outcome(2), lost).nodes_down() == []


def test_a_node_that_its_canaries_have_left_leaves_the_matrix_and_the_functions():
    places = [attached("us-east", node, "us-east") for node in (1, 2)]
    state = state_of(*places, outcome(2), *all_nodes("edit", 2.0))
    probed = group("edit")
    state.probes.groups = [
        replace_fields(probed, canaries=tuple(replace(one, entry="a") for one in probed.canaries))
    ]
    moved = replace(outcome(9), labels=outcome(9, sender=3).labels)
    for event in with_counts(replace(places[0], node="us-east-3", at=4.0), moved):
        state.observe(event)
    assert {cell.sender_node for cell in state.cells()} == {"us-east-3"}
    assert set(state.functions()[0].nodes) == {"us-east-2", "us-east-3"}


def test_a_recovering_incident_is_not_red_and_has_no_next_step():
    recovering = replace(incident_changed(), incident=RECOVERING_INCIDENT)
    state = state_of(outcome(1), alarm(at=1.0), recovering)
    state.feed.clear()
    text = words(drawn(state))
    assert text.startswith("RECOVERING")
    assert "us-east RECOVERING" in text
    assert not re.search("PAGE|Next:", text)
    styles = [str(one.style) for line in render(state, 80, 24).renderables for one in (line, *line.spans)]
    assert not any("red" in style for style in styles)


def test_an_incident_comes_first_and_its_headline_stands_once():
    lines = drawn(state_of(*demonstration()), height=40)
    brief = briefing(incident())
    assert words(lines).startswith(words([f"PAGE {brief.headline}", *brief.lines, "Incident i1"]))
    assert words(lines).count(symptom_text(Kind.UNDELIVERED)) == 1
    assert_golden("console", "screen: a faulty build", "\n".join(lines))


def test_an_incident_has_its_latest_count_until_it_is_resolved():
    counts = [replace(incident(), deliveries=Rate(failed, 9)) for failed in (2, 6)]
    lines = drawn(state_of(*(replace(incident_changed(), incident=one) for one in counts), outcome(1)))
    assert f" PAGE  {briefing(counts[-1]).headline}" in lines
    assert not state_of(incident_changed(), incident_changed(Change.RESOLVED)).incidents


def test_the_outsiders_are_counted():
    one = leak(1, False)
    other = replace(one, route=replace(one.route, receiver=CanaryName("another")))
    assert "2 test clients listening for leaks" in drawn(state_of(outcome(1), one, other), 120)[2]


def test_the_whole_picture_of_a_bad_day():
    """Two shards, two incidents, two maintenance windows, and two faults of the agent itself."""
    rules = (
        Rule((LOCAL_FANOUT, (("sender.node", "us-east-1"), ("same_node", "no"))), Rate(5, 6)),
        Rule(((("receiver.node", "us-east-2"),),), Rate(3, 4)),
    )
    slow = replace(
        incident(name="i2"),
        kind=Kind.LOST,
        also=(Kind.LATE,),
        reason="no disk",
        shards=("singapore", "us-east"),
        scope=Scope(rules, Rate(1, 40)),
        onset_wall=WALL_OFFSET_S + 12.0,
        counted_wall=WALL_OFFSET_S + 18.0,
        examples=(heartbeat(7).id, heartbeat(8).id),
    )
    window = replace(maintenance().window, id="w2", shards=("singapore",), why="new rack")
    state = ScreenState("demo", WALL_OFFSET_S, "http://jaeger/{trace_id}")
    for event in with_counts(
        *demonstration(nodes=2, beats=range(8, 23)),
        outcome(22, Live.MISSED, "singapore", receiver=1, region="us-east"),
        *(leak(seq, failed=seq > 18) for seq in (17, 18, 19)),
        maintenance(at=16.0),
        replace(maintenance(at=16.0), window=window),
        Tolerated("singapore", 0.0031, 103, 100_000, 20.0),
        SentElsewhere(heartbeat(1, 20.0), 20.1, 20.0, 0.04),
        Blind(21.0, 9.0, "no network", over=False),
        ClockWrong(21.0, 8.0, "the clock is 3 s ahead", over=False),
        replace(incident_changed(at=21.5), incident=slow),
        Detached(canary("us-east", 2, "singapore"), 22.0, "closed"),
    ):
        state.observe(event)
    assert_golden("console", "screen: a bad day", "\n".join(drawn(state, 100, 40)))
    state.observe(Blind(22.0, 9.0, "no network", over=True))
    lines = render(state, 100, 40).renderables
    styles = [
        [(line.plain[span.start : span.end].strip(), span.style) for span in line.spans] for line in lines
    ]
    assert styles[0][0] == ("PAGE", "bold white on red")
    assert not any(re.match(r"availability \d", line.plain) for line in lines), "the alert has the figure"
    assert [("100% 4 ms", "green"), ("✕ 0%", "bold red"), ("100% 187 ms", "green"), ("?", "dim")] in styles


async def test_the_screen_has_the_live_page_and_the_id_that_a_peer_has_given_the_alert(tmp_path, nursery):
    with open_journal(tmp_path / "journal", "test", 0.0) as journal:
        journal.write_notes({ALERT_IDS_NOTE: {"i1": ("of-peer", "i1")}})
    ids = ShownIds(tmp_path / "journal")
    state = ScreenState("canary", WALL_OFFSET_S, page=lambda: "http://page/", alert_id=ids.of)
    state.observe(incident_changed())
    assert "  Incident i1" in drawn(state)
    nursery.start_soon(ids.keep_reading)
    with trio.fail_after(HANG_S):
        while "  Incident of-peer" not in drawn(state):  # noqa: ASYNC110 - a thread reads the journal
            await trio.sleep(0.01)
    assert "live page http://page/" in words(drawn(state))
    assert "fleet" not in words(drawn(state))


def test_an_incident_that_has_lasted_for_days_has_the_date_of_its_beginning():
    lines = drawn(state_of(incident_changed(), *later(100_000.0)), width=120)
    assert "2023-11-14" in " ".join(row(lines, " PAGE"))


def test_an_incident_of_an_earlier_run_is_a_page_from_the_first_picture():
    state = state_of(replace(incident_changed(Change.UPDATED), occasion=Occasion.CARRIED))
    lines = drawn(state)
    assert lines[0].startswith(" PAGE ")
    assert f" PAGE  {briefing(incident()).headline}" in lines
    assert [entry.mark for entry in state.feed] == ["incident"]


def test_leaks_stand_below_their_shard():
    leaking = drawn(state_of(*demonstration(), leak(16, True), leak(17, False)), height=40)
    at = leaking.index("! 50% reaches test clients outside the channel")
    assert leaking[at - 1].startswith("us-east-3")
    quiet = drawn(state_of(outcome(1), leak(1, False)))
    assert not any("reaches test clients" in line for line in quiet)


def test_an_incident_shows_a_trace_to_open():
    state = state_of(incident_changed())
    state.trace_view = "http://jaeger.example.com/trace/{trace_id}"
    # The URL has room on the line, and the heartbeat's id after it has not.
    assert any(f"http://jaeger.example.com/trace/{heartbeat().trace_id}" in line for line in drawn(state))
    state.has_collector = lambda: False
    assert f"  its trace: canary trace {heartbeat().id}" in drawn(state)
    state.trace_command = "canary trace --journal .rehearsals/2020-12-09/journal.sqlite"
    assert f"  {state.trace_command} --last-failed" in drawn(state)  # the id would be cut off


@pytest.mark.parametrize(
    ("events", "word"),
    [
        ([outcome(1)], "OK"),
        ([outcome(1), alarm(Tier.SUSPECT)], "SUSPECT"),
        ([outcome(1), alarm()], "PAGE"),
        ([alarm()], "PAGE"),
        (
            [outcome(1), Blind(2.0, 1.0, "no network", over=False)],
            "BLIND",
        ),
        (
            [
                attached("us-east", 2, "us-east"),
                outcome(1),
                Detached(canary("us-east", 2, "us-east"), 3.0, "x"),
            ],
            "UNKNOWN",
        ),
    ],
    ids=["ok", "suspect", "page", "page-before-any-result", "blind", "unknown"],
)
def test_the_first_line_is_the_overall_state(events, word):
    assert drawn(state_of(*events))[0].split()[0] == word


@pytest.mark.parametrize(
    ("fault", "line"),
    [(Blind, "! THIS AGENT IS BLIND since 22:15:00 UTC: the reason"), (ClockWrong, "! the reason")],
)
def test_a_fault_of_the_agent_is_shown_until_it_ends(fault, line):
    state = state_of(*demonstration(), fault(220.0, 100.0, "the reason", over=False))
    lines = drawn(state)
    assert line in lines
    assert len(lines) <= 24
    state.observe(fault(300.0, 100.0, "the reason", over=True))
    assert line not in drawn(state)


def test_a_state_and_a_learned_loss_are_those_of_their_shard():
    learned = Tolerated("us-east", 0.0031, 103, 100_000, 2.0)
    lines = drawn(state_of(outcome(1), outcome(1, shard="singapore"), learned, alarm()))
    assert lines[0].split()[0] == "PAGE"
    assert any(line.startswith("us-east PAGE  may lose 0.31%") for line in lines)
    assert any(line.startswith("singapore OK  median") for line in lines)


def test_no_time_is_shown_before_the_first_event():
    assert drawn(state_of()) == [" STARTING  The test clients connect."]


def test_a_state_without_incidents_and_heartbeats_is_shown_as_such():
    lines = drawn(state_of(Stalled(0.0, 0.0)))
    assert lines[1:3] == ["availability unknown in 10 s", "22:13:20 UTC   0 heartbeats sent   fleet demo"]
    assert lines[0].startswith(" STARTING ")


@pytest.mark.parametrize("width", [40, 60, 80, 120, 200])
def test_no_line_is_wrapped_and_the_picture_fits(width):
    state = state_of(*demonstration())
    lines = drawn(state, width, 24)
    assert max(map(len, lines)) <= width
    assert len(lines[-1]) <= width - len("^C")  # the terminal prints it there
    assert len(lines) <= 24
    assert lines[0].startswith(" PAGE ")


def test_with_more_nodes_than_fit_the_regions_share_their_columns():
    lines = drawn(state_of(*demonstration(nodes=8)), height=60)
    assert "Each cell: the worst of 2 regions." in lines
    cells = row(lines, "us-east-1 local-fanout*")
    assert (cells[:2], set(cells[2:])) == (["187", "ms"], {"✕", "0%"})


def test_only_some_incidents_are_shown_and_the_others_counted():
    opened = [
        replace(incident_changed(), incident=replace(incident(name=f"i{number}"), shards=(f"shard{number}",)))
        for number in range(INCIDENTS_MAX + 2)
    ]
    lines = drawn(state_of(*opened), height=60)
    shown = [line.split()[1].rstrip(":") for line in lines if line.startswith(" PAGE")]
    assert shown == [f"shard{number}" for number in range(INCIDENTS_MAX)]
    assert "! and 2 more incidents" in lines
    assert not any("more incidents" in line for line in drawn(state_of(*opened[:INCIDENTS_MAX]), height=60))


@pytest.mark.parametrize(("width", "cells"), [(80, ["100%", "4", "ms", "?"]), (30, ["4", "ms", "?"])])
def test_a_receiver_without_a_session_is_shown_as_waiting(width, cells):
    state = state_of(
        outcome(1, sender=3), outcome(2, receiver=3), outcome(2), outcome(2, sender=3, receiver=3)
    )
    state.observe(Detached(canary("us-east", 3, "us-east"), 3.0, "closed"))
    lines = drawn(state, width)
    assert row(lines, "us-east-1") == cells
    labels = [line.split()[0] for line in lines if line.startswith("us-east-")]
    assert labels == ["us-east-1", "us-east-3"]


def test_latencies_are_quantiles_of_the_arrived_heartbeats():
    beats = [replace(outcome(seq), latency_s=seq / 1000) for seq in range(1, 101)]
    lines = drawn(state_of(*beats, outcome(101, Live.MISSED)))
    assert lines[1].endswith("latency: median 51 ms, p95 96 ms")


@pytest.mark.parametrize(
    ("error_s", "shown"),
    [
        (0.0, "cross-region 187/187 ms"),
        (0.01, "cross-region 187/187 ms"),
        (0.04, "cross-region 187/187 ms ±40 ms"),
        (None, "cross-region 187/187 ms above the fastest"),
    ],
)
def test_the_error_of_latencies_between_two_machines_is_shown_where_it_matters(error_s, shown):
    state = state_of(outcome(1, region="singapore"), SentElsewhere(heartbeat(), 100.1, 100.0, error_s))
    assert next(line for line in drawn(state) if line.startswith("us-east OK")).rstrip().endswith(shown)


def test_the_error_of_latencies_is_compared_with_the_median():
    beats = [outcome(seq, region="singapore") for seq in range(1, 5)]
    slowest = replace(beats[0], heartbeat=HeartbeatId("e1.x.9"), latency_s=2.0)
    state = state_of(*beats, slowest, SentElsewhere(heartbeat(), 100.1, 100.0, 0.04))
    assert any("cross-region 187/2000 ms ±40 ms" in line for line in drawn(state))


def test_the_screen_states_that_no_heartbeat_was_due_only_until_the_first_result():
    assert "no heartbeat was due yet" in drawn(state_of(sent()))
    assert "no heartbeat was due yet" not in drawn(state_of(outcome(1)))


def later(now):
    """An event that changes nothing but the time."""
    return [Stalled(now, 0.0)]


def test_each_shard_has_bars_for_its_reach_and_its_latencies():
    """Three steps of ten seconds: all arrives, half is missing, then all arrives twice as late as before."""
    beats = [outcome(seq, Live.MISSED if 10 <= seq < 20 and seq % 2 else Live.ARRIVED) for seq in range(20)]
    late = [replace(outcome(seq), latency_s=0.008) for seq in range(20, 30)]
    assert "availability █▄█  latency ▄▄█" in drawn(state_of(*beats, *late, *later(34.0)))
    broken = [outcome(seq, Live.MISSED if seq < 10 else Live.ARRIVED) for seq in range(20)]
    assert "availability ▁█  latency  ▄" in drawn(state_of(*broken, *later(24.0)))
    far = [outcome(seq, region="singapore") for seq in range(30)]
    assert "availability █▆█  same region ▄▄█  cross-region ▄▄▄" in drawn(
        state_of(*beats, *late, *far, *later(34.0))
    )


def test_a_terminal_that_is_too_narrow_shows_no_bars():
    state = state_of(outcome(1), *later(14.0))
    assert any(line.startswith("availability █") for line in drawn(state, 33))
    assert not any(line.startswith("availability █") for line in drawn(state, 32))


def test_a_bar_is_drawn_when_missing_heartbeats_are_known():
    """The heartbeats of the last seconds may be missing although none is overdue."""
    beats = [outcome(seq) for seq in range(12)]
    assert not any(line.startswith("availability █") for line in drawn(state_of(*beats, *later(13.9))))
    assert "availability █  latency ▄" in drawn(state_of(*beats, *later(14.0)))


def test_renewals_of_sessions_do_not_push_alarms_out_of_the_feed():
    events = [attached("us-east", 2, "us-east"), incident_changed(at=5.0)]
    events += [attached("us-east", 2, "us-east", at=float(at)) for at in range(10, 400, 5)]
    marks = [entry.mark for entry in state_of(*events).feed]
    assert marks == ["session", "page"]


def test_a_low_terminal_gets_no_empty_lines_above_the_log():
    state = state_of(*demonstration(), *later(24.0))
    assert "" in drawn(state, height=40)[:10]
    low = drawn(state, height=24)
    assert low.count("") == 1


def test_the_log_fills_the_rest_of_a_high_terminal():
    state = state_of(outcome(1), *(alarm(Tier.SUSPECT, Tier.OK, at=float(second)) for second in range(2, 60)))
    assert [len(drawn(state, height=height)) for height in (30, 40)] == [29, 39]


def test_a_line_end_in_the_name_of_a_build_does_not_end_the_line():
    state = state_of(attached("us-east", 1, "us-east", build="a\nb\x1b[2J"), outcome(2))
    assert any(line.startswith("us-east-1 a b [2J ") for line in drawn(state))


def test_steps_from_outside_stand_among_the_entries_of_the_log():
    steps = [LogEntry(WALL_OFFSET_S + 19.5, "rehearse", "deploying bad to us-east-1")]
    state = ScreenState("demo", WALL_OFFSET_S, steps=steps)
    for event in (alarm(Tier.SUSPECT, Tier.OK, at=19.0), incident_changed(at=20.0)):
        state.observe(event)
    assert [line[13:21].strip() for line in drawn(state)[-3:]] == ["SUSPECT", "REHEARSE", "PAGE"]


# --- as an output -------------------------------------------------------------------------------------------


async def test_the_last_picture_stays_when_the_run_ends():
    console = Console(file=io.StringIO(), width=80, height=24, force_terminal=True, color_system=None)
    async with channel_of(demonstration()) as events:
        with trio.fail_after(HANG_S):
            await run_screen(
                events,
                "demo",
                WALL_OFFSET_S,
                "http://x/{trace_id}",
                console,
                "show",
                [LogEntry(WALL_OFFSET_S + 20.1, "rehearse", "deploying bad to us-east-1")],
                has_collector=lambda: False,
            )
    assert "REHEARSE deploying bad to us-east-1" in console.file.getvalue()
    assert symptom_text(Kind.UNDELIVERED) in console.file.getvalue()
    assert f"its trace: show {heartbeat().id}" in console.file.getvalue()


async def test_a_terminal_that_was_resized_is_cleared_before_the_next_picture():
    console = Console(file=io.StringIO(), width=80, height=24, force_terminal=True, color_system=None)
    async with channel_of(demonstration()) as events:
        await show_live(events, lambda _: None, lambda width, _: f"{width} columns", console)
    assert "\x1b[2J" not in console.file.getvalue()

    async def resize():
        yield sent(1, 1.0)
        while "80 columns" not in console.file.getvalue()[before:]:  # noqa: ASYNC110 - the terminal is no trio object
            await trio.sleep(0.01)
        console.width = 60
        while "60 columns" not in console.file.getvalue():  # noqa: ASYNC110 - a terminal gives no signal
            await trio.sleep(0.01)

    before = len(console.file.getvalue())
    with trio.fail_after(HANG_S):
        await show_live(
            resize(), lambda _: None, lambda width, _: f"{width} columns", console, transient=True
        )
    old, new = console.file.getvalue()[before:].split("\x1b[2J")
    assert "80 columns" in old
    assert "60 columns" in new
    assert "80 columns" not in new
    assert "\x1b[2K" in new.rpartition("60 columns")[2]  # the last picture is removed


async def test_a_screen_that_has_missed_an_event_continues_and_is_not_green():
    console = Console(file=io.StringIO(), width=80, height=24, force_terminal=True, color_system=None)
    broken = replace(incident_changed(at=2.0), incident=None)
    with supervising(lambda _: None, Random(1)) as supervisor:
        async with channel_of([broken, *with_counts(outcome(1)), sent(1, 2.0)]) as events:
            await run_screen(events, "demo", WALL_OFFSET_S, console=console)
    assert supervisor.bugs == {"live screen": 1}
    last_picture = console.file.getvalue().rpartition("\x1b[2K")[2]
    assert last_picture.split()[0] == "UNKNOWN"
    assert "1 heartbeat sent" in last_picture


async def test_a_picture_that_cannot_be_drawn_replaces_the_previous_one_until_it_works_again(autojump_clock):
    console = Console(file=io.StringIO(), width=80, height=24, force_terminal=True, color_system=None)
    pictures = iter(["healthy", None])

    def picture(_width, _height):
        return next(pictures, "recovered").upper()

    async def events():
        while "RECOVERED" not in console.file.getvalue():  # noqa: ASYNC110 - a terminal gives no signal
            await trio.sleep(0.1)
        yield sent()

    with supervising(lambda _: None, Random(1)):
        await show_live(events(), lambda _: None, picture, console)
    assert re.findall("HEALTHY|UNKNOWN|RECOVERED", console.file.getvalue())[:3] == [
        "HEALTHY",
        "UNKNOWN",
        "RECOVERED",
    ]


class FrozenTerminal(io.StringIO):
    """A terminal that reads all output, except while it is frozen."""

    def __init__(self):
        super().__init__()
        self.may_write = threading.Event()
        self.may_write.set()
        self.asked = threading.Event()

    def write(self, text):
        if not self.may_write.is_set():
            self.asked.set()
            self.may_write.wait()
        return super().write(text)


async def test_a_terminal_that_does_not_read_delays_no_event(nursery):
    terminal = FrozenTerminal()
    console = Console(file=terminal, width=80, height=24, force_terminal=True, color_system=None)
    send, events = trio.open_memory_channel(0)
    nursery.start_soon(run_screen, events, "demo", WALL_OFFSET_S, "", console)
    await trio.testing.wait_all_tasks_blocked()
    terminal.may_write.clear()
    rescue = threading.Timer(HANG_S, terminal.may_write.set)
    rescue.start()
    await trio.to_thread.run_sync(terminal.asked.wait)
    for event in demonstration():
        await send.send(event)
    assert not terminal.may_write.is_set()
    rescue.cancel()
    terminal.may_write.set()
    await send.aclose()


def test_maintenance_is_one_line_until_it_ends():
    state = state_of(*demonstration(), maintenance(at=16.0))
    line = "Maintenance of us-east until 22:44:50 UTC, no alerts: new disks"
    assert line in drawn(state)
    state.observe(maintenance(over=True, at=17.0))
    assert line not in drawn(state)


def test_a_healthy_screen_states_that_the_test_clients_share_an_account():
    state = state_of(outcome(1))
    state.has_one_account = True
    assert re.match("OK .*delivery between users is not shown", words(drawn(state)))
