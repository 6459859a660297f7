"""What happened when: lanes and the story, from the transitions of an incident."""

from msgspec.structs import replace

from canary.events import Blind, Change, ClockWrong, Detached, Event, Stalled, Tier
from canary.outputs.report.timeline import STORY_ENTRIES_MAX, TROUBLES_MAX, ReportTimeline, TimeSpan, Trouble
from tests.outputs.records import FAR, NEAR, alarm, incident_changed
from tests.outputs.report.outages import at, attached, built, outage_report, plain_outage_report


def test_a_nodes_lane_has_a_gap_while_no_canary_had_a_session():
    lanes = {
        lane.name: [(s.begin_wall, s.end_wall, s.text) for s in lane.segments]
        for lane in plain_outage_report().nodes
    }
    assert lanes["us-east-1"] == [(at(40), at(220), "good-1")]
    assert lanes["us-east-2"] == [(at(40), at(95), "good-1"), (at(98), at(220), "local-fanout")]


def test_the_alarms_of_a_shard_have_a_lane():
    report = plain_outage_report()
    (shard,) = report.alarms
    assert [(s.begin_wall, s.text) for s in shard.segments] == [
        (at(102), "SUSPECT undelivered"),
        (at(104), "PAGE undelivered"),
    ]


def test_a_session_that_is_renewed_on_the_same_node_is_not_in_the_timeline():
    report = built(*(attached(NEAR, float(at), "us-east-1", "good-1") for at in (-10, *range(10, 30))))
    assert (report.tried.attached, [*report.story]) == (0, [])


def test_a_canary_that_moves_leaves_its_node(tmp_path):
    report = outage_report(tmp_path, attached(FAR, 130.0, "us-east-3", "good-1"))
    lanes = {lane.name: lane.segments for lane in report.nodes}
    assert lanes["us-east-2"][-1].end_wall == at(130)


def test_faults_of_the_agent_have_lanes_and_a_total(tmp_path):
    events = [
        Stalled(120.0, 2.0, "too little CPU"),
        Stalled(123.0, 1.0, "too little CPU"),
        Blind(130.0, 118.0, "no network", False),
        Blind(140.0, 118.0, "no network", True),
    ]
    report = outage_report(tmp_path, *events)
    (trouble,) = report.troubles
    assert (trouble.reason, trouble.times, trouble.lasted_s) == ("too little CPU", 2, 3.0)
    blind, stalled = report.agent
    assert [(s.begin_wall, s.end_wall) for s in blind.segments] == [(at(118), at(140))]
    assert [(s.begin_wall, s.end_wall) for s in stalled.segments] == [(at(118), at(120)), (at(122), at(123))]


def test_a_long_log_keeps_its_beginning_and_its_end_and_counts_the_rest(tmp_path):
    flapping = [
        event
        for number in range(2 * STORY_ENTRIES_MAX)
        for event in (
            Detached(FAR, 105.0 + number / 20, f"reason {number}"),
            attached(FAR, 105.02 + number / 20, "us-east-2", f"build-{number}"),
        )
    ]
    report = outage_report(tmp_path, *flapping)
    assert len(report.story) <= 2 * STORY_ENTRIES_MAX
    assert report.untold > 0
    assert {"page", "resolved", "ok"} <= {told.mark for told in report.story}
    assert len(report.tried.detached) <= 7
    assert report.tried.detached["others"] > STORY_ENTRIES_MAX


# --- without a journal: 400 s, so that a gap of one second is just visible ----------------------------------


def timeline_of(*events: Event) -> ReportTimeline:
    timeline = ReportTimeline(TimeSpan(0.0, 400.0))
    for event in events:
        timeline.observe(event)
    timeline.finish()
    return timeline


def drawn(lanes) -> dict[str, list[tuple[float, float, str]]]:
    return {lane.name: [(s.begin_wall, s.end_wall, s.text) for s in lane.segments] for lane in lanes.lanes()}


def test_a_span_includes_its_beginning_and_not_its_end():
    span = TimeSpan(1.0, 3.0)
    assert [span.holds(wall) for wall in (0.9, 1.0, 2.9, 3.0)] == [False, True, True, False]


def test_a_gap_that_is_too_narrow_to_see_is_not_drawn():
    events = [
        attached(NEAR, -50.0, "n", "b"),
        Detached(NEAR, 100.0, "restart"),
        attached(NEAR, 100.9, "n", "b"),
        Detached(NEAR, 200.0, "restart"),
        attached(NEAR, 201.1, "n", "b"),
        attached(FAR, 300.0, "n", "c"),
    ]
    assert drawn(timeline_of(*events).nodes) == {
        "n": [(0.0, 200.0, "b"), (201.1, 300.0, "b"), (300.0, 400.0, "c")]
    }


def test_a_node_is_drawn_until_its_last_canary_leaves():
    both = [attached(NEAR, 10.0, "n", "b"), attached(FAR, 10.0, "n", "b")]
    gone = [Detached(NEAR, 20.0, "closed"), Detached(FAR, 30.0, "closed"), Detached(FAR, 40.0, "refused")]
    assert drawn(timeline_of(*both, *gone).nodes) == {"n": [(10.0, 30.0, "b")]}


def test_an_alarm_is_drawn_from_its_first_tier_to_its_end_or_that_of_the_chart():
    over = [alarm(Tier.SUSPECT, Tier.OK, 10.0), alarm(Tier.PAGE, Tier.SUSPECT, 20.0), alarm(Tier.OK, at=30.0)]
    timeline = timeline_of(*over, alarm(Tier.SUSPECT, Tier.OK, 390.0))
    assert drawn(timeline.alarms) == {
        "us-east": [
            (10.0, 20.0, "SUSPECT undelivered"),
            (20.0, 30.0, "PAGE undelivered"),
            (390.0, 400.0, "SUSPECT undelivered"),
        ]
    }
    (lane,) = timeline.alarms.lanes()
    assert [segment.look for segment in lane.segments] == ["suspect", "page", "suspect"]


def test_blindness_counts_only_within_the_shown_time_and_lasts_if_it_does_not_end():
    why = "no network"
    timeline = timeline_of(
        Blind(-10.0, -20.0, why, over=False),
        Blind(30.0, -20.0, why, over=True),
        Blind(350.0, 340.0, why, over=False),
    )
    assert drawn(timeline.agent) == {"blind": [(0.0, 30.0, why), (340.0, 400.0, why)]}
    assert timeline.blind_s == 90.0
    ended_later = timeline_of(Blind(350.0, 340.0, why, over=False), Blind(450.0, 340.0, why, over=True))
    assert ended_later.blind_s == 60.0
    assert drawn(ended_later.agent) == {"blind": [(340.0, 400.0, why)]}
    assert timeline_of(Blind(30.0, -20.0, why, over=True)).blind_s == 30.0, "the journal has only its end"
    assert (
        timeline_of(Blind(-10.0, -20.0, why, over=False), Blind(-5.0, -20.0, why, over=True)).blind_s == 0.0
    )


def test_the_time_with_a_wrong_clock_is_drawn():
    why = "3 s ahead"
    timeline = timeline_of(ClockWrong(90.0, 30.0, why, over=False), ClockWrong(120.0, 30.0, why, over=True))
    assert drawn(timeline.agent) == {"clock": [(30.0, 120.0, why)]}
    lasting = timeline_of(ClockWrong(90.0, 30.0, why, over=False))
    assert drawn(lasting.agent) == {"clock": [(30.0, 400.0, why)]}


def test_a_fault_without_a_duration_is_visible_and_one_outside_the_shown_time_is_not_counted():
    timeline = timeline_of(
        Stalled(-1.0, 5.0, "early"), Stalled(100.0, 0.0, "clock"), Stalled(400.0, 1.0, "after")
    )
    assert [(one.reason, one.times, one.lasted_s) for one in timeline.troubles()] == [("clock", 1, 0.0)]
    assert (99.0, 100.0, "clock") in drawn(timeline.agent)["stalled"]


def test_of_many_different_faults_the_known_ones_are_still_counted():
    faults = [Stalled(float(number), 1.0, f"fault {number:03}") for number in range(TROUBLES_MAX + 10)]
    found = timeline_of(*faults, Stalled(100.0, 2.0, "fault 000")).troubles()
    assert len(found) == TROUBLES_MAX
    assert (found[0].times, found[0].lasted_s) == (2, 3.0)


def test_the_log_has_alarms_and_other_entries_in_the_order_of_time():
    session = attached(NEAR, 350.0, "n", "b")
    timeline = timeline_of(
        Stalled(100.0, 1.0, "first"), alarm(at=200.0), Stalled(300.0, 1.0, "last"), session
    )
    assert [entry.wall for entry in timeline.story()] == [100.0, 200.0, 300.0, 350.0]


def test_each_of_two_agents_has_lanes_log_entries_and_faults_of_its_own():
    why = "no network"
    timeline = ReportTimeline(TimeSpan(0.0, 400.0))
    for event, later_s in (
        (Stalled(100.0, 10.0, why), 1.0),
        (alarm(at=104.0), 1.0),
        (incident_changed(Change.OPENED, 104.0), 1.0),
        (Blind(200.0, 190.0, why, over=False), 5.0),
        (ClockWrong(300.0, 290.0, "3 s ahead", over=False), 1.0),
        (Detached(FAR, 350.0, "closed"), 1.0),
    ):
        timeline.observe(event, "eu")
        timeline.observe(replace(event, at=event.at + later_s), "us")
    timeline.observe(Blind(220.0, 190.0, why, over=True), "eu")
    timeline.finish()
    assert drawn(timeline.alarms) == {
        "us-east (eu)": [(104.0, 400.0, "PAGE undelivered")],
        "us-east (us)": [(105.0, 400.0, "PAGE undelivered")],
    }
    assert drawn(timeline.agent) == {
        "blind (eu)": [(190.0, 220.0, why)],
        "blind (us)": [(190.0, 400.0, why)],
        "clock (eu)": [(290.0, 400.0, "3 s ahead")],
        "clock (us)": [(290.0, 400.0, "3 s ahead")],
        "stalled (eu)": [(90.0, 100.0, why)],
        "stalled (us)": [(91.0, 101.0, why)],
    }
    assert timeline.blind_s == 30.0 + 210.0
    assert [(entry.wall, entry.mark, entry.text[-4:]) for entry in timeline.story()] == [
        *((100.0, "agent", "(eu)"), (101.0, "agent", "(us)")),
        *(
            (104.0, "page", "(eu)"),
            (104.0, "incident", "(eu)"),
            (105.0, "page", "(us)"),
            (105.0, "incident", "(us)"),
        ),
        *((200.0, "blind", "(eu)"), (205.0, "blind", "(us)"), (220.0, "blind", "(eu)")),
        *((300.0, "clock", "(eu)"), (301.0, "clock", "(us)")),
        *((350.0, "session", "(eu)"), (351.0, "session", "(us)")),
    ]
    assert timeline.troubles() == (Trouble(f"{why} (eu)", 1, 10.0), Trouble(f"{why} (us)", 1, 10.0))


def test_the_log_leaves_out_the_middle_and_other_entries_displace_no_alarm():
    alarms = [alarm(at=float(number)) for number in range(STORY_ENTRIES_MAX + 7)]
    timeline = timeline_of(*alarms, *(Stalled(300.0 + number, 1.0, f"{number}") for number in range(3)))
    walls = [entry.wall for entry in timeline.story()]
    half = STORY_ENTRIES_MAX // 2
    assert walls == [*range(half), *range(half + 7, STORY_ENTRIES_MAX + 7), 300, 301, 302]
    assert timeline.untold == 7
