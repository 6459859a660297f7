"""An incident as the reader of some shards gets it. The simulation has whole agents, in `test_routing.py`."""

from msgspec.structs import replace

from canary.events import (
    Activity,
    Incident,
    IncidentId,
    Outage,
    Rate,
    ResultRow,
    RowState,
    Rule,
    Scope,
    ShardResults,
)
from canary.events.acknowledgements import Acknowledgement
from canary.judge.incident.limit_to_shards import all_limited_to, continues, limited_to
from canary.outputs.alerts.fleet.acknowledgements import Acknowledgements
from tests.outputs.records import incident

EVERYWHERE = Scope((Rule(((),), Rate(9, 9)),), Rate(0, 0))


def record(shard: str, opened_wall: float, resolved_wall: float | None = None) -> Incident:
    return replace(
        incident(),
        id=IncidentId(f"{shard}/{opened_wall}"),
        shards=(shard,),
        scope=EVERYWHERE,
        onset_wall=opened_wall - 5,
        opened_wall=opened_wall,
        resolved_wall=resolved_wall,
    )


def whole(*records: Incident) -> Incident:
    shards = tuple(dict.fromkeys(one.shards[0] for one in records))
    return replace(records[0], id=IncidentId("whole"), shards=shards, resolved_wall=None, by_shard=records)


def test_a_reader_of_all_its_shards_gets_the_records_too_and_one_of_none_nothing():
    both = whole(record("a", 100.0), record("b", 200.0))
    assert limited_to(both, ["a", "b", "c"]).shards == ("a", "b")
    held_open_by_another_shard = whole(record("a", 100.0, 300.0))
    assert limited_to(held_open_by_another_shard, ["a"]).resolved_wall == 300.0
    assert limited_to(both, ["c"]) is None


def test_times_and_escalations_are_those_of_the_listed_shards():
    records = replace(record("a", 100.0), escalations=2), record("b", 200.0, 300.0), record("c", 250.0, 400.0)
    limited = limited_to(whole(*records), ["b", "c"])
    assert (limited.id, limited.shards, limited.escalations) == ("whole", ("b", "c"), 0)
    assert (limited.onset_wall, limited.alerted_wall, limited.resolved_wall) == (195.0, 200.0, 400.0)
    assert limited.scope.places == ((("shard", "b"),), (("shard", "c"),))


def test_a_failure_after_the_end_of_all_listed_ones_begins_anew():
    limited = limited_to(whole(record("a", 100.0), record("b", 200.0, 300.0), record("b", 900.0)), ["b"])
    assert (limited.opened_wall, limited.resolved_wall) == (900.0, None)


def test_a_share_needs_counts_of_each_listed_shard():
    counts = {"a": Rate(1, 10), "b": Rate(3, 10), "c": Rate(0, 0)}
    three = whole(*(replace(record(shard, 100.0), deliveries=rate) for shard, rate in counts.items()))
    assert limited_to(three, ["a", "b"]).deliveries == Rate(4, 20)
    assert limited_to(three, ["a", "c"]).deliveries == Rate(0, 0)


def test_two_failures_of_one_shard_count_its_tests_once():
    rows = (ResultRow(Activity.RECEIVE, RowState.FAILING, 10, 5),)
    records = (
        replace(record("a", wall), measured=(ShardResults("a", rows, rows),)) for wall in (100.0, 200.0)
    )
    assert limited_to(whole(*records), ["a"]).measured[0].recent == rows


def test_each_part_ends_with_the_whole():
    ended = replace(whole(record("a", 100.0), record("b", 200.0)), resolved_wall=500.0)
    assert limited_to(ended, ["b"]).resolved_wall == 500.0


def test_without_records_the_other_shards_are_left_out():
    rules = tuple(Rule(((("shard", shard),),), Rate(9, 9)) for shard in "ab")
    outages = tuple(Outage(shard, (), 0, True) for shard in "ab")
    old = replace(incident(), shards=("a", "b"), scope=Scope(rules, Rate(0, 0)), outages=outages)
    limited = limited_to(old, ["b"])
    assert (limited.shards, limited.scope.rules, limited.down_shards) == (("b",), rules[1:], ("b",))


def test_an_incident_continues_another_only_if_nothing_else_fails_there():
    stays, moves = record("a", 100.0), record("b", 200.0)
    assert continues(whole(moves), limited_to(whole(stays, moves), ["b"]))
    assert not continues(whole(moves), whole(stays, moves))
    assert not continues(whole(moves), whole(record("b", 10.0, 20.0)))


def test_a_record_that_has_moved_counts_only_in_its_last_incident():
    left, last = whole(record("b", 200.0, 250.0)), whole(record("b", 200.0, 400.0))
    assert [one.resolved_wall for one in all_limited_to([left, last], ["b"])] == [400.0]


def test_only_a_listed_shard_that_gets_worse_ends_an_acknowledgement():
    def holds(acknowledgements: Acknowledgements, now: Incident) -> bool:
        acknowledgements.of_incident([now], now, 400.0)
        limited = limited_to(now, ["b"])
        given = acknowledgements.of_shards(("b",), [limited], limited, 400.0)
        return given is not None and given.holds_at(401.0)

    first, second, acknowledgements = record("a", 100.0), record("b", 200.0), Acknowledgements()
    acknowledgements.add([Acknowledgement("1", ("whole",), whole(first, second), 300.0)])
    assert holds(acknowledgements, whole(first, second))
    assert holds(acknowledgements, whole(replace(first, escalations=1), second))
    assert not holds(acknowledgements, whole(first, replace(second, resolved_wall=310.0), record("b", 350.0)))
    assert not holds(acknowledgements, whole(first, replace(second, escalations=1)))
