import json
from random import Random

import msgspec
from msgspec.structs import replace

from canary.events import (
    Acked,
    Aspect,
    Attached,
    Blind,
    Change,
    ClockWrong,
    Closed,
    Detached,
    Excuse,
    Flag,
    Kind,
    Occasion,
    Rate,
    Refused,
    Route,
    Rule,
    Scope,
    Skipped,
    Stalled,
    Tier,
    Tolerated,
    Trial,
    Unanswered,
    Verdict,
)
from canary.outputs.briefing import briefing
from canary.outputs.log.entries import GROUPS_MAX, LogBuilder
from canary.outputs.log.lines import json_line, run_lines
from canary.outputs.log.sessions import FORGOTTEN_S, KnownSessions
from canary.supervision import supervising
from tests.outputs.records import (
    FAR,
    NEAR,
    OUTSIDER,
    SENDER,
    WALL_OFFSET_S,
    alarm,
    channel_of,
    closed,
    complete_record,
    heartbeat,
    incident,
    incident_changed,
    maintenance,
    sent,
    settled,
    silent,
    trial,
)
from tests.support.golden import assert_golden


async def lines_of(*events, as_json=False):
    written = []
    async with channel_of(events) as receive:
        await run_lines(receive, written.append, as_json, WALL_OFFSET_S)
    assert all(line.endswith("\n") and line.count("\n") == 1 for line in written)
    return written


async def plain(*events):
    """The marks and texts, without the time of day."""
    return [line[:-1].split(maxsplit=3)[2:] for line in await lines_of(*events)]


async def assert_log(name, marks, *events):
    """Check the marks of the entries, and compare the lines with tests/golden/log.txt."""
    lines = await lines_of(*events)
    assert [line.split()[2] for line in lines] == marks.split()
    assert_golden("log", name, "".join(lines))


def carried(changed):
    return replace(changed, change=Change.UPDATED, occasion=Occasion.CARRIED)


async def test_a_remark_in_an_acknowledgement_is_an_entry():
    accepted = Acked(heartbeat().id, 1.0, "us-east-1", "good-1")
    assert await plain(accepted, replace(accepted, remark="few calls are left")) == [
        ["SEND", "few calls are left"]
    ]


async def test_each_event_is_one_json_object_with_its_name_and_unix_time():
    first = replace(sent(), at=100.1234567)
    told = [json.loads(line) for line in await lines_of(first, settled(heartbeat()), alarm(), as_json=True)]
    assert [record["event"] for record in told] == ["sent", "settled", "alarm"]
    assert told[0]["wall"] == 1_700_000_100.123457
    assert told[1]["verdict"] == "delivered"
    assert told[1]["route"] == {"sender": "us-east-1-a", "receiver": "us-east-1-b"}
    assert told[2]["tier"] == "page"


def test_the_readable_log_needs_an_acknowledgement_only_if_it_has_a_remark():
    """Each event that it needs wakes a task."""
    log, acked = LogBuilder(WALL_OFFSET_S), Acked(heartbeat().id, 1.0, "n1", "b1")
    assert [log.needs(event) for event in (acked, replace(acked, remark="nearly too often"))] == [False, True]


def test_a_json_line_holds_the_whole_record():
    said = complete_record()
    assert msgspec.json.decode(json_line(said, WALL_OFFSET_S), type=Closed) == said
    tried = trial(Kind.STALE)
    assert json.loads(json_line(tried, WALL_OFFSET_S))["event"] == "trial"
    assert msgspec.json.decode(json_line(tried, WALL_OFFSET_S), type=Trial) == tried


async def test_successful_heartbeats_write_no_plain_lines():
    assert await plain(sent(), settled(heartbeat()), closed(heartbeat())) == []


def test_the_log_needs_few_events_and_the_end_of_a_heartbeat_only_while_entries_wait():
    """The agent passes no others, to save CPU time."""
    end, refused = closed(heartbeat()), Refused(heartbeat().id, 1.0, "busy")
    for waiting in (refused, Attached(NEAR, 1.0, "us-east-1", "good-1", "c1"), Detached(NEAR, 1.0, "closed")):
        log = LogBuilder(WALL_OFFSET_S)
        assert [log.needs(event) for event in (refused, end, sent(), settled(heartbeat()))] == [True] + [
            False
        ] * 3
        assert log.observe(waiting) == []
        assert [log.needs(event) for event in (end, sent(), settled(heartbeat()))] == [True, True, False]
        assert len(log.observe(end)) == 1


async def test_sessions_that_attach_together_are_one_line():
    assert await plain(
        Attached(FAR, 1.0, "us-east-2", "good-1", "c2"),
        Attached(NEAR, 1.2, "us-east-1", "good-1", "c1"),
        sent(due_at=3.0),
    ) == [["SESSION", "2 test clients attached to us-east-1 and us-east-2 (good-1)"]]


async def test_a_node_that_restarts_with_another_build_is_reported_with_both_builds():
    await assert_log(
        "a restart with another build",
        "SESSION SESSION SESSION",
        Attached(NEAR, 1.0, "us-east-1", "good-1", "c1"),
        Attached(FAR, 1.0, "us-east-1", "good-1", "c2"),
        Detached(NEAR, 5.0, "1001 going away"),
        Detached(FAR, 5.1, "1001 going away"),
        Attached(NEAR, 8.0, "us-east-1", "local-fanout", "c3"),
        Attached(FAR, 8.1, "us-east-1", "local-fanout", "c4"),
    )


async def test_a_renewed_session_is_reported_only_with_a_new_node_or_build():
    first = Attached(NEAR, 1.0, "us-east-1", "good-1", "c1")
    moved = replace(first, at=20.0, node="us-east-2")
    assert await plain(
        first,
        replace(first, at=10.0, connection="c2"),
        moved,
        replace(first, at=30.0),
        replace(moved, at=40.0, build="good-2"),
        Detached(NEAR, 50.0, "closed"),
    ) == [
        ["SESSION", "1 test client attached to us-east-1 (good-1)"],
        ["SESSION", "1 test client attached to us-east-2 (good-1)"],
        ["SESSION", "1 test client attached to us-east-2 (good-2, was good-1)"],
        ["SESSION", "1 test client detached from us-east-2: closed"],
    ]


async def test_the_earlier_build_of_a_node_is_named_only_when_it_changes():
    old = Attached(NEAR, 1.0, "us-east-1", "good-1", "c1")
    new = replace(old, at=5.0, build="good-2")
    told = await plain(old, new, replace(new, at=9.0, canary=FAR))
    assert [text.partition(" (")[2] for _, text in told] == ["good-1)", "good-2, was good-1)", "good-2)"]


async def test_an_incident_that_opens_links_to_its_first_trace():
    written, examples = [], (heartbeat(1).id, heartbeat(2).id)
    opened = replace(incident_changed(), incident=replace(incident(), examples=examples))
    async with channel_of([opened]) as receive:
        await run_lines(receive, written.append, False, WALL_OFFSET_S, "http://jaeger/trace/{trace_id}")
    assert written[0].endswith(f"; trace http://jaeger/trace/{heartbeat().trace_id} [i1]\n")


async def test_an_incident_names_the_command_for_its_trace_if_no_page_shows_it():
    written = []
    async with channel_of([incident_changed()]) as receive:
        await run_lines(receive, written.append, False, WALL_OFFSET_S, "", "canary trace")
    assert written[0].endswith(f"; its trace: canary trace {heartbeat().id} [i1]\n")


def test_an_entry_has_the_command_for_a_trace_while_no_collector_receives_traces():
    view = "http://jaeger/trace/{trace_id}"
    log = LogBuilder(WALL_OFFSET_S, view, "canary trace", has_collector=lambda: False)
    (entry,) = log.observe(incident_changed())
    assert entry.text.endswith(f"; its trace: canary trace {heartbeat().id} [i1]")


async def test_alarms_and_incidents_are_reported_at_once():
    await assert_log(
        "alarms and an incident",
        "SUSPECT PAGE INCIDENT",
        alarm(Tier.SUSPECT, Tier.OK),
        alarm(),
        incident_changed(),
    )


async def test_an_entry_has_all_shards_of_an_incident_and_all_flags_of_a_delivery():
    opened = incident_changed()
    scope = Scope((Rule(((("sender.node", "a"),),), Rate(5, 6)), Rule(((),), Rate(3, 4))), Rate(1, 40))
    wide = replace(opened.incident, shards=("eu", "us"), kind=Kind.REJECTED, scope=scope)
    opened = replace(opened, incident=wide)
    await assert_log(
        "an incident on two shards, and after a restart", "INCIDENT INCIDENT", opened, carried(opened)
    )
    odd = settled(heartbeat(), flags=frozenset({Flag.CORRUPTED, Flag.DUPLICATED}))
    assert [text for _, text in await plain(odd)] == [
        "1 delivery corrupted on us-east",
        "1 delivery duplicated on us-east",
    ]


async def test_a_resolved_incident_is_reported_with_its_duration():
    await assert_log(
        "a resolved incident", "RESOLVED", incident_changed(Change.RESOLVED, reason="clean for 30 s")
    )


async def test_an_incident_that_was_open_before_the_start_has_its_onset_and_is_no_page():
    after_minutes, after_days = (carried(incident_changed(at=at)) for at in (300.0, 200_000.0))
    await assert_log("an incident of an earlier run", "INCIDENT INCIDENT", after_minutes, after_days)


async def test_a_flood_of_different_refusals_stays_a_bounded_number_of_lines():
    refusals = [Refused(heartbeat(n).id, 1.0, f"403 number {n}") for n in range(500)]
    told = await plain(*refusals, refusals[0])
    assert len(told) == GROUPS_MAX + 1
    assert told[0] == ["SEND", "2 heartbeats refused by the shard: 403 number 0"]
    assert told[-1] == ["SEND", f"{500 - GROUPS_MAX} heartbeats of other kinds"]


async def test_a_stall_of_this_agent_and_corrupted_deliveries_are_reported():
    odd = settled(heartbeat(), verdict=Verdict.DELIVERED, flags=frozenset({Flag.CORRUPTED}))
    await assert_log("a stall and corrupted deliveries", "AGENT ODD", odd, odd, Stalled(100.5, 1.25))


async def test_an_alarm_names_its_kind_of_failure():
    await assert_log(
        "alarms of other kinds",
        "PAGE PAGE PAGE PAGE OK",
        replace(alarm(), kind=Kind.DUPLICATED, loss=0.25),
        replace(alarm(), kind=Kind.REJECTED, routes=(Route(SENDER, SENDER),)),
        replace(alarm(), kind=Kind.UNMEASURED, routes=()),
        replace(alarm(), kind=Kind.UNMEASURED, routes=(Route(SENDER, FAR),)),
        alarm(Tier.OK, Tier.PAGE),
    )


async def test_an_incident_names_the_other_kinds_and_the_shards_reason():
    refused = replace(incident(), kind=Kind.REJECTED, also=(Kind.DUPLICATED,), reason="HTTP 429 slow\ndown")
    ((mark, text),) = await plain(replace(incident_changed(), incident=refused))
    assert mark == "INCIDENT"
    assert briefing(refused).body in text
    assert "HTTP 429 slow down" in text


async def test_the_beginning_and_the_end_of_blindness_are_reported():
    why = "own network is down"
    await assert_log(
        "blindness", "BLIND BLIND", Blind(220.0, 100.0, why, over=False), Blind(250.0, 100.0, why, over=True)
    )


async def test_a_wrong_clock_is_reported_in_one_plain_line():
    why = "the clock of this machine is 3 s ahead of the clocks of 6 chat servers"
    await assert_log(
        "a wrong clock",
        "CLOCK CLOCK",
        ClockWrong(220.0, 100.0, why, over=False),
        ClockWrong(250.0, 100.0, why, over=True),
    )


async def test_a_lasting_fault_of_the_agent_is_reported_once():
    network = [Stalled(100.0 + second, 1.0, "no network") for second in range(60)]
    told = await plain(
        *network[:5],
        *(Stalled(at, 0.0, "no descriptors") for at in (105.0, 106.0)),
        *network[5:],
        Stalled(175.0, 1.0, "no network"),
    )
    assert ["network" in text for _, text in told] == [True, False, True]


async def test_a_fault_of_the_agent_is_reported_with_its_reason_and_its_duration_if_any():
    await assert_log(
        "faults of the agent",
        "AGENT AGENT",
        Stalled(100.5, 2.0, "own network is down"),
        Stalled(100.5, 0.0, "the wall clock stepped by +3600 s"),
    )


async def test_a_change_of_the_tolerated_loss_is_reported():
    await assert_log("a learned loss", "LEARNED", Tolerated("us-east", 0.0031, 103, 100_000, 9.0))


async def test_a_breach_of_the_protocol_is_marked_and_precedes_more_frequent_reasons():
    assert await plain(
        Attached(NEAR, 1.0, "us-east-1", "good-1", "c1"),
        Attached(FAR, 1.0, "us-east-1", "good-1", "c2"),
        Detached(NEAR, 5.0, "1001 going away"),
        Detached(NEAR, 5.0, "1001 going away"),
        Detached(FAR, 5.1, "closed with 1000", violation=True),
    ) == [
        ["SESSION", "2 test clients attached to us-east-1 (good-1)"],
        ["SESSION", "2 test clients detached from us-east-1: closed with 1000 (against the protocol)"],
    ]


async def test_leaks_and_failed_lookups_are_reported_and_good_ones_are_not():
    await assert_log(
        "leaks and failed lookups",
        "ODD ODD",
        trial(Kind.MISDELIVERED, OUTSIDER),
        trial(Kind.MISDELIVERED, OUTSIDER),
        trial(Kind.STALE),
        trial(None, aspect=Aspect.LOOK),
        trial(None, OUTSIDER, Aspect.LEAK),
        trial(Kind.LATE),  # one in twenty is later than 95 % are
    )


async def test_line_ends_in_a_shards_answer_do_not_end_the_line():
    ((mark, text),) = await plain(Refused(heartbeat().id, 1.0, "403\r\n\x1b[2Jno"))
    assert (mark, text) == ("SEND", "1 heartbeat refused by the shard: 403 [2Jno")


async def test_the_begin_and_end_of_maintenance_and_what_it_holds_back_are_reported():
    await assert_log(
        "maintenance",
        "PLANNED INCIDENT PLANNED",
        maintenance(),
        silent(incident_changed()),
        maintenance(over=True, at=190.0),
    )
    assert await plain(maintenance(over=True, shards=())) == [
        ["PLANNED", "The maintenance of all shards has ended: new disks"]
    ]


async def test_an_entry_has_the_time_of_its_event_and_a_group_that_of_its_first():
    refusals = [Refused(heartbeat().id, at, "busy") for at in (100.0, 100.9, 101.5, 101.9, 102.5)]
    assert await lines_of(alarm(Tier.OK, Tier.PAGE, at=99.0), *refusals) == [
        "22:14:59 UTC  OK        us-east delivers again\n",
        "22:15:00 UTC  SEND      2 heartbeats refused by the shard: busy\n",
        "22:15:02 UTC  SEND      3 more times until 22:15:02 UTC: heartbeat refused by the shard: busy\n",
    ]


async def test_heartbeats_without_an_answer_and_those_that_were_skipped_are_reported_apart():
    skipped = Skipped(SENDER, 1, 100.0, 100.0, "no session", Excuse.NO_SESSION)
    session = Attached(NEAR, 100.5, "us-east-1", "good-1", "c1")
    await assert_log(
        "unanswered and skipped heartbeats",
        "SESSION SEND SEND",
        Unanswered(heartbeat().id, 100.0, "time-out"),
        skipped,
        skipped,
        session,
    )


async def test_a_changed_incident_is_logged_only_if_more_than_its_counts_have_changed():
    def updated(**changes):
        return replace(incident_changed(Change.UPDATED), incident=replace(incident(), **changes))

    lines = await plain(
        incident_changed(),
        updated(deliveries=Rate(2, 9)),
        updated(deliveries=Rate(3, 9)),
        updated(shards=("eu",)),
    )
    (_, opened), (_, changed) = lines
    assert briefing(incident()).text in opened
    assert briefing(updated(shards=("eu",)).incident).text in changed


async def test_the_last_line_about_a_node_shows_whether_it_has_sessions():
    back = Attached(NEAR, 1.0, "us-east-1", "good-1", "c1")
    lost = [Detached(NEAR, at, "closed") for at in (3.0, 5.0, 9.0)]
    assert [text for _, text in await plain(back, *lost[:2], replace(back, at=7.0), lost[2])] == [
        "1 test client attached to us-east-1 (good-1)",
        "1 test client detached from us-east-1: closed",
        "once more until 22:13:25 UTC: test client detached from us-east-1: closed",
        "1 test client attached to us-east-1 (good-1)",
        "1 test client detached from us-east-1: closed",
    ]


async def test_a_line_that_repeats_is_written_once_a_minute_and_is_new_again_after_a_pause():
    refusals = [Refused(heartbeat().id, at, f"wait {at % 7} s") for at in (*range(100, 170), 300)]
    assert await lines_of(*refusals) == [
        "22:15:00 UTC  SEND      1 heartbeat refused by the shard: wait 2 s\n",
        "22:16:00 UTC  SEND      59 more times until 22:15:59 UTC: "
        "heartbeat refused by the shard: wait 5 s\n",
        "22:18:20 UTC  SEND      10 more times until 22:16:09 UTC: "
        "heartbeat refused by the shard: wait 1 s\n",
        "22:18:20 UTC  SEND      1 heartbeat refused by the shard: wait 6 s\n",
    ]


async def test_more_than_two_nodes_and_routes_are_only_counted():
    sessions = [Attached(name, 1.0, f"node-{name}", "good-1", name) for name in (NEAR, FAR, OUTSIDER)]
    page = alarm(at=3.0)
    told = await plain(*sessions, replace(page, routes=(*page.routes, Route(SENDER, NEAR))))
    assert told[0] == ["SESSION", "3 test clients attached to 3 nodes (good-1)"]
    assert told[1][1].endswith(" on us-east-1-a -> us-east-2-a and 2 more routes")


def test_nodes_that_deploys_have_replaced_are_forgotten_and_one_in_use_is_not():
    sessions = KnownSessions()
    sizes = []
    for hour in range(7 * 24):
        canary = FAR if hour == 0 else NEAR
        assert sessions.attach(Attached(canary, 3600.0 * hour, f"node-{hour}", f"build-{hour}", "c"))
        sessions.builds[f"node-{hour}"] = f"build-{hour}"
        sizes.append(len(sessions.builds))
    assert max(sizes) == sizes[24] <= FORGOTTEN_S / 3600 + 2
    assert sessions.builds["node-0"] == "build-0"


async def test_a_bug_costs_only_the_lines_of_one_event():
    broken = replace(alarm(), kind=None)
    with supervising(lambda _: None, Random(1)) as supervisor:
        marks = [mark for mark, _ in await plain(broken, alarm())]
    assert (marks, supervisor.bugs) == (["PAGE"], {"log": 1})
