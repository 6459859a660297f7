"""The text of alerts, and that text from a shard can do no harm in them."""

import shlex
from dataclasses import replace

import pytest

from canary.config.document import DEFAULT_FLEET, DEFAULT_REGION
from canary.events import Change, Kind, Rate, Rule, Scope
from canary.outputs.alerts.notifications import (
    TEXT_MAX,
    Notification,
    NotificationOrigin,
    headline_of,
    iso_time,
    minimal_notification_of,
    notification_of,
    notification_of_a_test,
)
from canary.outputs.briefing import briefing
from canary.outputs.text import EXAMPLES_MAX
from tests.outputs.alerts.notices import (
    AT,
    HERE,
    THERE,
    TRACE,
    TRACES,
    blind,
    told,
    told_widely,
    wrong_clock,
)
from tests.outputs.records import LOCAL_FANOUT, WALL_OFFSET_S, heartbeat, incident_changed
from tests.support.golden import assert_golden


def on_node(name: str) -> Scope:
    return Scope((Rule(((("receiver.node", name),),), Rate(4, 4)),), Rate(0, 20))


TEXTS = {
    "incident, opened": told(),
    "incident, resolved": told_widely(Change.RESOLVED),
    "incident, without a collector": told().without_links(),
    "incident, with other kinds and an error": told(
        kind=Kind.DETACHED, also=(Kind.REJECTED,), reason="HTTP 503"
    ),
    "incident, minimal": minimal_notification_of(incident_changed(), HERE),
    "blind, opened": blind(over=False),
    "blind, resolved": blind(over=True),
    "clock, opened": wrong_clock(),
    "clock, resolved": wrong_clock(over=True),
    "test": notification_of_a_test(HERE, AT),
}


def without_texts(notice: Notification) -> Notification:
    return replace(notice, summary="", description="", scope=(), remarks=())


@pytest.mark.parametrize("name", TEXTS)
def test_the_texts_of_a_notification(name):
    notice = TEXTS[name]
    assert_golden("alerts", name, "\n".join([notice.summary, notice.description, *notice.scope]))


def test_an_incident_has_its_briefing_its_links_and_its_times():
    notice = told()
    brief = briefing(notice.incident)
    assert (notice.summary, notice.description, notice.next_step) == (
        brief.headline,
        brief.body,
        brief.next_step,
    )
    assert notice.traces == (TRACE,)
    assert notice.runbook == "https://wiki.example.com/canary/undelivered"
    assert (notice.since_wall, notice.opened_wall, notice.at_wall) == (
        WALL_OFFSET_S + 100.0,
        WALL_OFFSET_S + 104.0,
        AT,
    )
    assert [one.is_held for one in (notice, told(maintenance="new disks"))] == [False, True]


def test_a_notification_has_all_facts_of_its_event():
    assert told(Change.RESOLVED, deliveries=Rate(21, 40)).reach == 0.475
    assert without_texts(told_widely(Change.RESOLVED)) == Notification(
        about="incident",
        subject="i7",
        kind="lost",
        also=("undelivered", "stale"),
        shards=("eu", "us"),
        summary="",
        description="",
        since_wall=WALL_OFFSET_S + 100.0,
        opened_wall=WALL_OFFSET_S + 104.0,
        at_wall=AT + 7.0,
        resolved_wall=WALL_OFFSET_S + 160.0,
        traces=TRACES,
        trace_command=f"Example: canary trace {heartbeat().id}",
        runbook="https://wiki.example.com/canary/lost",
        origin=HERE,
    )
    assert without_texts(blind(over=True)) == Notification(
        about="blind",
        subject="blind",
        kind="blind",
        summary="",
        description="",
        since_wall=WALL_OFFSET_S + 40.0,
        opened_wall=WALL_OFFSET_S + 40.0,
        at_wall=AT,
        resolved_wall=AT,
        runbook="https://wiki.example.com/canary/blind",
        origin=HERE,
    )
    assert without_texts(notification_of_a_test(HERE, AT)) == Notification(
        about="test",
        subject="test-1700000104",
        kind="test",
        summary="",
        description="",
        since_wall=AT,
        opened_wall=AT,
        at_wall=AT,
        origin=HERE,
    )


def test_a_failure_that_is_not_about_arrival_has_no_reach():
    assert told(kind=Kind.REJECTED).reach is None


def test_an_incident_without_measurements_has_no_reach():
    notice = told(scope=Scope((), Rate(0, 0)))
    assert notice.reach is None


def test_a_failure_of_a_whole_shard_has_one_rate():
    notice = told(scope=Scope((), Rate(14, 56)), deliveries=Rate(2, 8))
    assert (notice.reach, notice.scope) == (0.75, ())


def test_each_fault_of_an_incident_is_described():
    rules = Rule((LOCAL_FANOUT,), Rate(16, 16)), Rule(((("receiver.node", "n" * 5000),),), Rate(4, 4))
    notice = told(scope=Scope(rules, Rate(0, 20)))
    assert [len(text) for text in notice.scope] == [len(told().scope[0]), TEXT_MAX]
    assert "nnn" in notice.description


def test_an_incident_has_links_to_some_traces_if_their_address_is_known():
    examples = tuple(heartbeat(seq).id for seq in range(10))
    assert len(set(told(examples=examples).traces)) == EXAMPLES_MAX
    assert told(origin=NotificationOrigin("demo", "us-east")).traces == ()


def test_an_incident_without_links_has_the_command_for_a_trace_if_it_has_an_example():
    nowhere = NotificationOrigin("demo", "us-east")
    assert told(origin=nowhere).description.endswith(f" canary trace {heartbeat().id}")
    assert "trace" not in told(origin=nowhere, examples=()).description
    command = told().without_links()
    assert (command.without_links(), command.traces) == (command, ())
    assert blind(over=False).without_links() == blind(over=False)


def test_only_what_a_person_would_notice_is_new():
    assert told().reads_like(
        told(onset_wall=1.0, routes=(), scope=Scope((Rule((LOCAL_FANOUT,), Rate(1, 9)),), Rate(5, 56)))
    )
    changes = (
        {"kind": Kind.LOST},
        {"also": (Kind.LATE,)},
        {"shards": ("a",)},
        {"scope": Scope((), Rate(1, 2))},
    )
    assert not any(told().reads_like(told(**change)) for change in changes)
    assert not told().reads_like(told(Change.RESOLVED))


def test_the_first_word_of_a_message_depends_on_its_stage():
    words = [headline_of(told(), stage) for stage in ("opened", "updated", "resolved")]
    assert words == ["PAGE", "UPDATE", "RESOLVED"]
    assert headline_of(blind(over=False), "opened") == "PAGE"
    test = notification_of_a_test(HERE, AT)
    assert (test.about, test.kind, headline_of(test, "opened")) == ("test", "test", "TEST")


def test_each_agent_has_a_thread_of_its_own():
    assert told(origin=THERE).thread != told(origin=HERE).thread


def test_two_fleets_with_agents_of_one_name_have_threads_of_their_own():
    assert told(origin=replace(HERE, fleet="another")).thread != told(origin=HERE).thread


def test_two_states_within_a_second_have_names_of_their_own():
    assert len({replace(told(), at_wall=AT + after_s).name for after_s in (0.0, 0.25)}) == 2


def test_each_test_notification_has_a_thread_of_its_own():
    """A destination would otherwise add the second test to the first one, and alert no operator."""
    assert len({notification_of_a_test(HERE, AT + after_s).thread for after_s in (0, 60)}) == 2


def test_a_long_description_without_links_still_ends_with_the_whole_command():
    description = told(scope=on_node("a" * 5000)).without_links().description
    assert len(description) == TEXT_MAX
    assert description.endswith(f"canary trace {heartbeat().id}")


@pytest.mark.parametrize(
    ("wall", "text"),
    [
        (1.25, "1970-01-01T00:00:01.250Z"),
        (1.005, "1970-01-01T00:00:01.005Z"),
        (1.9996, "1970-01-01T00:00:02.000Z"),
    ],
)
def test_a_time_has_milliseconds(wall: float, text: str):
    assert iso_time(wall) == text


def test_a_minimal_notification_is_the_same_alert_as_the_full_one():
    for change in (Change.OPENED, Change.RESOLVED):
        full, minimal = told(change), minimal_notification_of(incident_changed(change), HERE)
        for field in ("thread", "about", "kind", "function", "is_ticket", "shards", "over", "is_held"):
            assert getattr(minimal, field) == getattr(full, field)


def test_a_wrong_clock_is_a_warning():
    notice = wrong_clock()
    assert notice.runbook == "https://wiki.example.com/canary/clock"
    assert [headline_of(notice, "opened"), headline_of(notice, "resolved")] == ["WARNING", "RESOLVED"]


def test_text_from_the_shard_becomes_one_line_of_bounded_length():
    notice = told(shards=("a\n" * 5000,), scope=on_node("a\n" * 5000))
    for text in (notice.summary, notice.description):
        assert len(text) == TEXT_MAX
        assert "\n" not in text


def test_the_command_for_a_trace_names_the_journal_as_a_shell_reads_it():
    notice = told(origin=replace(HERE, trace_view="", journal="/var/my chat/canary.sqlite"))
    words = ["canary", "trace", heartbeat().id, "--journal", "/var/my chat/canary.sqlite"]
    assert shlex.split(notice.lines[-1].removeprefix("Example: ")) == words


def test_a_later_message_begins_with_its_news_and_an_end_repeats_nothing():
    here = replace(HERE, trace_view="")
    update = told(origin=here).as_later_message("It fails again.")
    assert update.lines == ["It fails again.", *told(origin=here).lines]
    assert update.description.startswith("It fails again. receive: ")
    assert told(Change.RESOLVED, origin=here).as_later_message("").lines == ["Resolved at 22:16:00 UTC."]


def test_an_agent_without_names_shows_none_and_links_to_its_own_runbook():
    origin = NotificationOrigin(DEFAULT_FLEET, DEFAULT_REGION, live_page="http://agent:9464/")
    notice = notification_of(incident_changed(), origin)
    assert (notice.signature, origin.agent_text) == (f"id {notice.subject}", "the agent")
    assert notice.runbook == "http://agent:9464/runbook?kind=undelivered"


def test_an_end_has_one_line_below_its_headline_also_without_a_collector():
    end = told(Change.RESOLVED, withdrawn_builds=("b2",)).as_later_message("").without_links()
    [line] = end.lines
    assert (line.startswith("Build b2 is gone. Resolved at"), line.endswith("UTC.")) == (True, True)
    assert end.traces == ()
