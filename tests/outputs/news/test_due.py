"""Tests which message is due, and why. tests/outputs/alerts/fleet/ tests the same with whole notifiers."""

from dataclasses import replace as changed

import pytest
from msgspec.structs import replace

from canary.events import (
    Basis,
    Deploy,
    Doubt,
    Episode,
    Form,
    Incident,
    Kind,
    Method,
    Outage,
    Pattern,
    Rate,
    Recovering,
    ResultRow,
    RowAlarm,
    RowState,
    Rule,
    Scope,
    ShardResults,
    Topology,
)
from canary.judge.share.rows import ACTIVITIES
from canary.outputs.briefing import briefing
from canary.outputs.news.claim import claim_of
from canary.outputs.news.differences import News, news_between
from canary.outputs.news.due import RULES, Message, message_due
from canary.outputs.news.situation import (
    Address,
    OperatorSilences,
    PreviousMessage,
    Regions,
    Routing,
    Situation,
    Subject,
    Topic,
    UnsentChange,
)
from tests.outputs.records import incident
from tools import message_tables


def on_node(node: str, doubt: Doubt | None = None) -> Scope:
    basis = Basis(Method.RATES, Rate(9, 9), Rate(0, 20), 1e6, doubt)
    return Scope((Rule(((("sender.node", node),),), Rate(9, 9), basis=basis),), Rate(0, 20))


FAILING = replace(incident(), scope=on_node("n1"), current=Rate(20, 40), worst=Rate(20, 40), deploys=())
PAUSED = replace(FAILING, has_paused=True)
RECOVERING = replace(FAILING, recovering=Recovering(0.0, 60.0))
RESOLVED = replace(FAILING, resolved_wall=60.0)
MOVED = replace(FAILING, scope=on_node("n2"))
GROWN = replace(FAILING, current=Rate(32, 40), worst=Rate(32, 40))
WIDER = replace(FAILING, shards=("us-east", "eu"))
UNREACHED = replace(PAUSED, unreached_nodes=("n1",))
ESCALATED = replace(FAILING, escalations=1)
DOWN = replace(FAILING, outages=(Outage("us-east", (), 0, True),))
UNCERTAIN = replace(FAILING, scope=on_node("n1", Doubt.CHANCE))
DEPLOYED = replace(FAILING, deploys=(Deploy("us-east", "n1", "b2", "b1", FAILING.onset_wall - 1),))

PAGED = PreviousMessage(topic=Topic.FAILURE, wall=0.0, claim=claim_of(FAILING), in_a_row=1)
RECOVERED = replace(PAGED, topic=Topic.RECOVERY, stopped_wall=0.0)
RELAPSED = replace(PAGED, has_relapsed=True)
CLOSED = PreviousMessage(topic=Topic.END, wall=0.0)
TICKETED = replace(PAGED, claim=claim_of(replace(FAILING, is_ticket=True)))
SILENCED = replace(PAGED, is_acknowledged=True)


def at(
    wall: float, last: PreviousMessage, record: Incident, silences: OperatorSilences | None = None, **subject
) -> Situation:
    claim = claim_of(record)
    return Situation(
        last,
        Subject(phase=claim.phase, claim=claim, alerted_wall=0.0, **subject),
        silences or OperatorSilences(),
        Address(repeat_s=3600.0, takes_acknowledgements=True),
        wall,
    )


def after(changed_wall: float, wall: float, last: PreviousMessage, record: Incident, ago_s=0.0) -> Situation:
    """Return the situation of a record that has been so since `changed_wall`, and last failed `ago_s` ago."""
    record = replace(record, last_failure_wall=wall - ago_s)
    return changed(at(wall, last, record), earlier_change=UnsentChange(changed_wall, claim_of(record)))


def having_sent(record: Incident, last: PreviousMessage = PAGED) -> PreviousMessage:
    return replace(last, claim=claim_of(record))


def routed(record: Incident, last: PreviousMessage | None = None, **facts) -> Situation:
    return changed(at(99, last or PreviousMessage(), record), routing=Routing(applies=True, **facts))


EXAMPLES = {
    Message.PAGE: [
        (routed(FAILING, after_s=30, lasted_s=30), "it is new"),
        (routed(FAILING, min_regions=2, regions=(Regions(failing=1, unknown=1),)), "it is new"),
        (at(99, PreviousMessage(), FAILING), "it is new"),
        (at(30, PreviousMessage(), RECOVERING), "it is new"),
        (at(1, CLOSED, FAILING, seen_wall=1.0), "since a peer sent the end"),
        (at(1, TICKETED, FAILING), "has joined a ticket"),
        (at(1, RECOVERED, ESCALATED), "far more"),
        (at(1, PAGED, replace(ESCALATED, has_paused=True), is_graver_at_peer=True), "far more"),
        (
            at(1, PAGED, MOVED, OperatorSilences(was_acknowledged=True, has_other_failure=True)),
            "another failure",
        ),
        (at(1, SILENCED, FAILING, OperatorSilences(was_acknowledged=True)), "cannot take it back"),
    ],
    Message.UPDATE: [
        (after(3, 8, RECOVERED, FAILING), "failed again"),
        (after(1, 6, PAGED, replace(FAILING, kind=Kind.LOST)), "much graver"),
        (after(1, 6, PAGED, DOWN), "now down"),
        (after(1, 6, RELAPSED, DOWN), "now down"),
        (after(1, 45, PAGED, replace(FAILING, pattern=Pattern(Form.NEW_REFUSED))), "further activity"),
        (
            changed(
                at(1, PreviousMessage(topic=Topic.FAILURE, wall=0.0), FAILING),
                subject=Subject(phase=claim_of(FAILING).phase, has_new_silence=True),
            ),
            "the chat may be down",
        ),
        (after(25, 45, PAGED, GROWN), "has grown"),
        (after(25, 45, RELAPSED, GROWN), "has grown"),
        (
            changed(at(909, PAGED, FAILING, seen_wall=905.0, run_wall=900.0), address=Address(reopens=True)),
            "further scheduled run",
        ),
        (after(1, 6, PAGED, WIDER), "further shard"),
        (after(1, 45, PAGED, replace(FAILING, function="edit")), "further function"),
        (
            after(1, 45, PAGED, replace(FAILING, outages=(Outage("us-east", ("n1",), 3, False),))),
            "more nodes",
        ),
        (after(1, 45, PAGED, replace(FAILING, also=(Kind.REJECTED,))), "further activity"),
        (after(1, 45, RELAPSED, replace(FAILING, also=(Kind.REJECTED,))), "further activity"),
        (after(40, 60, PAGED, MOVED), "has not named"),
        (after(40, 60, RELAPSED, MOVED), "has not named"),
        (after(40, 60, having_sent(MOVED), UNCERTAIN), "the place differs"),
        (after(1, 45, having_sent(UNCERTAIN), FAILING), "other advice"),
        (after(1, 45, having_sent(DEPLOYED), replace(DEPLOYED, cleared_builds=("b2",))), "other advice"),
        (after(40, 45, PAGED, GROWN), "has grown"),
        (after(1, 45, PAGED, replace(FAILING, session_age_s=30.0)), "the age"),
        (after(1, 45, having_sent(PAUSED), FAILING), "during a pause"),
    ],
    Message.RECOVERING: [(at(1, PAGED, RECOVERING), "has stopped")],
    Message.REMINDER: [(at(3600, PAGED, FAILING), "`repeat`")],
    Message.ACKNOWLEDGEMENT: [
        (at(1, PAGED, FAILING, OperatorSilences(is_acknowledged=True)), "acknowledged")
    ],
    Message.RESOLVED: [
        (routed(RESOLVED, PAGED, is_of_other_shards=True), "has ended"),
        (at(60, PAGED, RESOLVED, OperatorSilences(has_maintenance=True, is_acknowledged=True)), "has ended"),
        (at(60, PreviousMessage(), RESOLVED), "has ended"),
    ],
    Message.NOTHING: [
        (routed(FAILING, is_of_other_shards=True), "none of its shards"),
        (routed(FAILING, after_s=30, lasted_s=29), "less than `after`"),
        (routed(FAILING, min_regions=2, regions=(Regions(failing=1, working=1),)), "fewer regions"),
        (routed(RESOLVED), "it has stopped"),
        (at(1, PAGED, RECOVERING, is_secondary=True), "now reports another incident"),
        (at(900, PAGED, GROWN, seen_wall=40.0, run_wall=900.0), "earlier scheduled run"),
        (at(1, PAGED, ESCALATED, OperatorSilences(has_maintenance=True)), "have maintenance"),
        (at(60, PreviousMessage(), RESOLVED, OperatorSilences(was_held=True)), "during maintenance"),
        (at(1, PreviousMessage(), FAILING, is_answering_peer=True), "answers again"),
        (
            at(99, PAGED, replace(ESCALATED, last_failure_wall=60.0), is_graver_at_peer=True),
            "a peer's record",
        ),
        (at(31, PreviousMessage(), PAUSED), "has waited"),
        (at(60, PAGED, RESOLVED, is_open_elsewhere=True), "still be needed"),
        (at(1, SILENCED, RECOVERING, OperatorSilences(is_acknowledged=True)), "acknowledged"),
        (at(1, RELAPSED, RECOVERING), "no news"),
        (after(3, 7, RECOVERED, FAILING), "no news"),
        (after(1, 5, PAGED, WIDER), "no news"),
        (after(1, 89, replace(PAGED, in_a_row=5), GROWN), "no news"),
        (after(1, 999, PAGED, UNREACHED), "no news"),
        (after(1, 55, PAGED, replace(FAILING, current=Rate(4, 40))), "no news"),
        (after(1, 55, PAGED, replace(FAILING, also=(Kind.LATE,))), "no news"),
        (after(1, 55, PAGED, replace(FAILING, kind=Kind.CORRUPTED)), "no news"),
        (after(1, 55, PAGED, replace(FAILING, current=Rate(27, 40))), "no news"),
        (after(1, 55, PAGED, UNCERTAIN), "no news"),
        (after(1, 44, PAGED, GROWN), "no news"),
        (after(1, 55, PAGED, GROWN, ago_s=15), "no news"),
        (after(40, 59, PAGED, MOVED), "no news"),
        (after(40, 99, PAGED, MOVED, ago_s=40), "no news"),
        (after(1, 55, PAGED, PAUSED), "no news"),
        (after(1, 99, having_sent(UNCERTAIN, RELAPSED), FAILING), "no news"),
        (after(1, 99, having_sent(MOVED, RELAPSED), UNCERTAIN), "no news"),
        (at(3600, RECOVERED, replace(FAILING, last_failure_wall=2.0)), "no news"),
        (at(1, CLOSED, FAILING), "no news"),
        (at(60, CLOSED, RESOLVED), "no news"),
    ],
}
CASES = [(now, message, reason) for message, examples in EXAMPLES.items() for now, reason in examples]


@pytest.mark.parametrize(("now", "message", "reason"), CASES)
def test_the_message_and_its_reason(now, message, reason):
    assert message_due(now).message is message
    assert reason in message_due(now).reason


def test_each_rule_decides_an_example():
    deciding = [next((rule for rule in RULES if rule.fits(now)), None) for now, _, _ in CASES]
    assert [rule for rule in RULES if rule not in deciding] == []


def with_row(kind: Kind, failed: int, tests: int, **fields) -> Incident:
    kinds = ((kind, failed),)
    rows = (ResultRow(ACTIVITIES[kind], RowState.FAILING, tests, failed, kinds=kinds, alarm=RowAlarm.OWN),)
    return replace(FAILING, kind=kind, measured=(ShardResults("us-east", rows, rows),), **fields)


def disconnected(clients: int, **fields) -> Incident:
    return with_row(Kind.DETACHED, clients, 3, **fields)


@pytest.mark.parametrize(("ago_s", "message"), [(5.0, Message.NOTHING), (0.0, Message.UPDATE)])
def test_an_alarm_that_comes_after_the_repair_is_not_sent(ago_s, message):
    refusing = with_row(Kind.UNCONNECTABLE, 7, 21)
    assert message_due(after(40, 60, PAGED, refusing, ago_s)).message is message


@pytest.mark.parametrize(("wall", "message"), [(60, Message.NOTHING), (80, Message.UPDATE)])
def test_a_lesser_failure_that_outlasts_a_repair_titles_no_message_until_it_has_lasted(wall, message):
    episodes = (Episode(Kind.UNDELIVERED, 0.0, 50.0, False), Episode(Kind.UNREADABLE, 0.0, wall, True))
    reading = with_row(Kind.UNREADABLE, 2, 2, episodes=episodes)
    assert message_due(after(30, wall, PAGED, reading)).message is message


@pytest.mark.parametrize(("is_present", "message"), [(True, Message.NOTHING), (False, Message.UPDATE)])
def test_it_is_news_that_the_kind_in_the_last_headline_has_ended(is_present, message):
    episodes = (Episode(FAILING.kind, 0.0, 10.0, is_present), Episode(Kind.CORRUPTED, 0.0, 99.0, True))
    altered = replace(FAILING, kind=Kind.CORRUPTED, episodes=episodes)
    assert message_due(after(1, 200, PAGED, altered)).message is message


@pytest.mark.parametrize(
    ("wall", "tests", "message"), [(55, 3, Message.NOTHING), (55, 9, Message.UPDATE), (60, 3, Message.UPDATE)]
)
def test_a_relapse_waits_some_seconds_for_its_share(wall, tests, message):
    sent = having_sent(with_row(Kind.REJECTED, 3, 24), RECOVERED)
    assert message_due(after(50, wall, sent, with_row(Kind.REJECTED, 1, tests))).message is message


@pytest.mark.parametrize(("clients", "message"), [(3, Message.NOTHING), (2, Message.UPDATE)])
def test_an_outage_is_sent_within_seconds_unless_the_page_has_shown_it(clients, message):
    down = disconnected(3, outages=DOWN.outages)
    assert message_due(after(1, 6, having_sent(disconnected(clients)), down)).message is message


def test_the_wait_of_an_update_begins_again_when_the_failure_gets_worse():
    waiting = after(1, 44, PAGED, MOVED)
    worse = after(1, 45, PAGED, replace(GROWN, scope=MOVED.scope))
    assert waiting.change.wall == 1
    worse = changed(worse, earlier_change=waiting.change)
    assert (worse.change.wall, message_due(worse).message) == (45, Message.NOTHING)


@pytest.mark.parametrize(("wall", "message"), [(119, Message.NOTHING), (120, Message.UPDATE)])
def test_a_far_larger_share_leaves_the_judge_the_time_to_page(wall, message):
    sent = having_sent(with_row(Kind.UNDELIVERED, 10, 100))
    assert message_due(after(100, wall, sent, with_row(Kind.UNDELIVERED, 60, 100))).message is message


@pytest.mark.parametrize("is_exact", [False, True])
def test_an_exact_share_is_beyond_chance(is_exact):
    now = with_row(Kind.UNDELIVERED, 8, 16)
    rows = (replace(now.measured[0].recent[0], is_exact=is_exact),)
    now = replace(now, measured=(ShardResults("us-east", rows, rows),))
    assert bool(news_between(claim_of(with_row(Kind.UNDELIVERED, 4, 12)), claim_of(now))) is is_exact


def test_searches_that_end_are_no_growth():
    assert news_between(claim_of(with_row(Kind.LOST, 6, 11)), claim_of(with_row(Kind.LOST, 103, 116))) == {}


def test_a_share_that_it_has_had_before_is_no_growth():
    high, low = with_row(Kind.REJECTED, 60, 100), with_row(Kind.REJECTED, 20, 100)
    relapse = replace(low, measured=(replace(low.measured[0], worst=high.measured[0].worst),))
    assert News.WORSE in news_between(claim_of(low), claim_of(high))
    assert news_between(claim_of(relapse), claim_of(high)) == {}


@pytest.mark.parametrize(
    ("before", "now"),
    [
        [{"outages": (Outage("us-east", pods, len(pods), True),)} for pods in (("a", "b"), ("b", "c", "d"))],
        [{"pattern": Pattern(Form.SPLIT, ((), ()), is_incomplete)} for is_incomplete in (False, True)],
    ],
)
def test_a_difference_that_changes_neither_place_nor_advice_is_no_news(before, now):
    assert news_between(claim_of(replace(FAILING, **before)), claim_of(replace(FAILING, **now))) == {}


def test_a_failure_on_another_node_is_another_failure_and_a_larger_share_is_not():
    assert News.OTHER_FAILURE in news_between(claim_of(FAILING), claim_of(MOVED))
    assert news_between(claim_of(FAILING), claim_of(GROWN)).keys() == {News.WORSE}


def test_another_thing_to_look_at_is_no_news():
    anywhere = replace(FAILING, scope=Scope((), Rate(5, 10)))
    remote = replace(anywhere, topology=Topology(rooms_server="rooms.example"))
    assert briefing(remote).advice != briefing(anywhere).advice
    assert news_between(claim_of(anywhere), claim_of(remote)) == {}


def test_it_is_no_news_that_missing_messages_arrive_late():
    missing = with_row(Kind.UNDELIVERED, 9, 27)
    late = replace(with_row(Kind.LATE, 9, 27), kind=Kind.UNDELIVERED)
    assert news_between(claim_of(missing), claim_of(late)) == {}


@pytest.mark.parametrize(("refused", "news"), [(33, set()), (60, {News.WORSE})])
def test_another_leading_row_is_news_only_if_it_has_grown(refused, news):
    def both(missing: int, refused: int) -> Incident:
        rows = [with_row(Kind.REJECTED, refused, 100), with_row(Kind.UNDELIVERED, missing, 100)]
        recent = tuple(record.measured[0].recent[0] for record in rows)
        return replace(FAILING, also=(Kind.REJECTED,), measured=(ShardResults("us-east", recent, recent),))

    assert news_between(claim_of(both(35, 30)), claim_of(both(20, refused))).keys() == news


def test_the_manual_has_the_present_tables():
    text = message_tables.PAGE.read_text()
    assert text == message_tables.page(), "renew it with: make reference"
    assert all(f"`make reference` from {name} " in text for name in message_tables.TABLES)
