"""Tests the score of a play: a correct report passes, and each difference is named."""

from dataclasses import dataclass, field

import pytest
from msgspec.structs import replace

from canary.events import (
    CanaryName,
    Change,
    HeartbeatId,
    IncidentChanged,
    IncidentId,
    Kind,
    Rate,
    Rule,
    Scope,
)
from canary.rehearsal.catalogue import parse_catalogue
from canary.rehearsal.confusion import FaultScore, PlayRecord, catalogue_score, score_play
from canary.rehearsal.truth import (
    ClientFailure,
    ClusterNodeEvent,
    DeliveryOutcome,
    FailureKind,
    GroundTruth,
    OutsideFault,
    OwedDelivery,
)
from tests.outputs.records import incident

RIGHT = "sender.build=bad"
TEXT = """\
[cluster]
regions = ["east", "west"]
nodes = 3
build = "good-1"
[times]
period = "1s"
deadline = "5s"
pause_allowance = "3s"
audit_window = "10s"
resolve_hold = "5s"
[fault.bad]
title = "t"
step = [{ do = "deploy", build = "bad", node = "east-2" }]
kind = "undelivered"
scope = { among = "sender.build=bad" }
reason = "500"
page_within = "7s"
lasts = "40s"
[fault.both]
title = "t"
step = [{ do = "deploy", build = "bad", node = "east-2" }, { do = "deploy", build = "late", node = "east-3" }]
kind = "undelivered"
scope = { among = "sender.build=bad" }
beside = [{ kind = "late", scope = { among = "sender.build=late" } }]
page_within = "7s"
lasts = "40s"
[fault.cut]
title = "t"
step = [{ do = "fault", kind = "cut", target = "west->east" }]
kind = "detached"
page_within = "7s"
lasts = "40s"
[fault.good]
title = "t"
step = [{ do = "deploy", build = "good-2" }]
lasts = "15s"
"""


@dataclass
class Play:
    """A play that begins at 0 and ends at 50.

    The fault is ordered at 10, the node runs the faulty build from 12, withholds its first delivery at 14,
    and is healed at 30.
    """

    fault: str = "bad"
    counts_from: str = "start"
    until: str = "over"
    more_keys: str = ""
    said: list[IncidentChanged] = field(default_factory=list)
    healed: float | None = 30.0
    trouble: str = ""
    effects: bool = True

    def incident(
        self,
        opened: float = 18.0,
        resolved: float | None = 40.0,
        kind: Kind = Kind.UNDELIVERED,
        where: str = RIGHT,
        reason: str = "HTTP 500",
        shards: tuple[str, ...] = ("east",),
        last_failure: float | None = None,
    ) -> Play:
        """Add an incident that opens with another scope, is corrected at once, and is resolved."""
        name = IncidentId(f"i{opened:g}")
        for change, place in (
            (Change.OPENED, "shard=east"),
            (Change.UPDATED, where),
            (Change.RESOLVED, where),
        ):
            if change is Change.RESOLVED and resolved is None:
                continue
            key, _, value = place.partition("=")
            changed = replace(
                incident(name=name),
                kind=kind,
                shards=shards,
                scope=Scope((Rule((((key, value),), (("same_node", "no"),)), Rate(9, 9)),), Rate(0, 9)),
                onset_wall=opened - 3,
                opened_wall=opened,
                resolved_wall=resolved if change is Change.RESOLVED else None,
                also=(Kind.LATE,),
                reason=reason,
                last_failure_wall=last_failure,
            )
            self.said.append(IncidentChanged(changed, change, "", 0.0))
        return self

    def score(self) -> FaultScore:
        text = TEXT.replace('page_within = "7s"', f'page_within = "7s"\ncounts_from = "{self.counts_from}"')
        text = text.replace(
            'page_within = "7s"', f'page_within = "7s"\nuntil = "{self.until}"\n{self.more_keys}'
        )
        (fault,) = parse_catalogue(text).only([self.fault]).faults
        heard = PlayRecord(fault, 0.0, 10.0, self.healed, 50.0, tuple(self.said), 99, self.trouble)
        return score_play(heard, self.truth() if self.effects else GroundTruth((), ()))

    def truth(self) -> GroundTruth:
        """Return the cluster's log, which also has a fault of an earlier play.

        The score must ignore that one.
        """
        nodes = tuple(ClusterNodeEvent(wall, "east-2", "bad", "ready") for wall in (-50.0, 12.0))
        deliveries = tuple(
            OwedDelivery(HeartbeatId("h"), CanaryName("c"), node, "bad", wall, DeliveryOutcome.WITHHELD)
            for wall, node in ((-48.0, "east-1"), (13.0, "west-1"), (14.0, "east-1"))
        )
        faults = tuple(
            OutsideFault(wall, "cut", "west->east", what) for wall, what in ((11, "fault"), (30, "heal"))
        )
        failures = (
            ClientFailure(FailureKind.REFUSED_SEND, "east-1", -48.0, -48.0),
            ClientFailure(FailureKind.REFUSED_SEND, "west-1", 12.0, 12.0),
            ClientFailure(FailureKind.REFUSED_SEND, "east-1", 15.0, 15.0),
            ClientFailure(FailureKind.REFUSED_SEND, "east-2", 23.0, 26.0),
            ClientFailure(FailureKind.REFUSED_CALL, "east-1", 28.0, 28.0),
            ClientFailure(FailureKind.REFUSED_SEND, "east-1", 60.0, 60.0),
        )
        return GroundTruth(deliveries, nodes, faults, failures)


def test_a_correct_report_passes():
    score = Play().incident().score()
    assert score.failures == []
    assert score.ok
    assert (score.fault, score.expected, score.said, score.also) == (
        "bad",
        "undelivered",
        "undelivered",
        ["late"],
    )
    assert (score.scope_said, score.scope_expected) == ([RIGHT, "same_node=no"], RIGHT)
    assert (score.flagged_after_s, score.flagged_within_s, score.resolved_after_s) == (6.0, 7.0, 10.0)
    assert (score.healthy_s, score.false_pages, score.heartbeats, score.took_s) == (22.0, [], 99, 50.0)


@pytest.mark.parametrize(
    ("last_failure", "is_right"), [(31.0, False), (33.0, True), (35.5, True), (37.0, False)]
)
def test_the_duration_must_be_within_two_periods_of_the_log(last_failure, is_right):
    score = Play("cut").incident(kind=Kind.DETACHED, last_failure=last_failure).score()
    assert (score.duration_s, score.true_duration_s) == (last_failure - 15, (19.0, 19.0))
    wrong = f"reported to last {last_failure - 15:.1f} s; the cluster's log has 19.0 to 19.0 s"
    assert score.failures == ([] if is_right else [wrong])


@pytest.mark.parametrize(
    ("last_failure", "is_right"), [(20.5, False), (21.0, True), (36.0, True), (36.5, False)]
)
def test_the_duration_must_reach_from_the_first_logged_failure_to_the_last(last_failure, is_right):
    play = Play("cut", more_keys='causes = "refused-send"')
    score = play.incident(kind=Kind.DETACHED, last_failure=last_failure).score()
    assert score.true_duration_s == (8.0, 19.0)
    assert score.ok is is_right


def test_a_fault_without_a_logged_failure_of_its_kind_must_last_as_long_as_it_was_present():
    play = Play("cut", more_keys='causes = "overtaken"').incident(kind=Kind.DETACHED, last_failure=31.0)
    assert play.score().true_duration_s == (19.0, 19.0)


def test_a_slow_fault_counts_from_the_first_delivery_withheld_on_its_shard():
    assert Play(counts_from="withheld").incident().score().flagged_after_s == 4.0


def test_a_play_that_ends_with_the_report_does_not_need_a_resolved_incident():
    assert Play(until="said").incident(resolved=None).score().ok


def test_a_fault_from_outside_counts_from_its_begin():
    score = Play("cut").incident(16.0, kind=Kind.DETACHED).score()
    assert score.ok
    assert score.flagged_after_s == 5.0


@pytest.mark.parametrize(
    ("play", "failure"),
    [
        (Play().incident(kind=Kind.LOST), "reported as lost; expected undelivered"),
        (Play().incident(where="size=large"), f"scope size=large | same_node=no; expected {RIGHT}"),
        (Play().incident(reason="silence"), 'reason "silence" does not contain "500"'),
        (Play().incident(opened=20.0), "PAGE came after 8.0 s; the limit is 7 s"),
        (Play().incident(resolved=None), "the incident was not resolved within 300 s after healing"),
        (Play(), "not reported within 40 s; expected undelivered"),
        (Play(effects=False), "the fault had no effect, by the cluster's own log"),
        (Play(trouble="no node").incident(), "could not be played: no node"),
    ],
)
def test_each_difference_from_the_expected_report_is_a_failure(play: Play, failure: str):
    score = play.score()
    assert not score.ok
    assert score.failures == [failure]


@pytest.mark.parametrize(
    "play",
    [
        pytest.param(Play().incident(5.0, 9.0).incident(), id="before anything was ordered"),
        pytest.param(Play().incident(11.5, 13.0).incident(), id="while the node restarted"),
        pytest.param(Play().incident().incident(42.0, 48.0), id="after the incident was resolved"),
        pytest.param(
            Play().incident().incident(20.0, 33.0, shards=("west",)), id="on a shard without a fault"
        ),
    ],
)
def test_a_page_without_an_active_fault_on_its_shard_is_false(play: Play):
    score = play.score()
    assert len(score.false_pages) == 1
    assert score.said == "undelivered"
    assert score.failures == [f"false page: {score.false_pages[0]}"]


def test_a_page_that_includes_a_healthy_shard_is_false():
    score = Play().incident(shards=("east", "west")).score()
    assert score.false_pages == [f"undelivered on east, west: {RIGHT}"]
    assert score.said == "nothing"


def test_an_intermittent_fault_may_cause_two_incidents():
    score = Play().incident(18.0, 22.0).incident(26.0, 40.0).score()
    assert score.ok
    assert (score.flagged_after_s, score.resolved_after_s) == (6.0, 10.0)


def test_two_faults_must_be_two_incidents_at_the_same_time():
    late = {"kind": Kind.LATE, "where": "sender.build=late"}
    right = Play("both").incident().incident(20.0, 45.0, **late).score()
    assert right.failures == []
    assert (right.said, right.beside, right.resolved_after_s) == ("undelivered", ["late"], 15.0)
    assert Play("both").incident().score().failures == ["no incident of its own for late (sender.build=late)"]
    assert Play().incident().incident(20.0, 45.0, **late).score().failures == [
        "one incident too many: late on east: sender.build=late"
    ]


def test_a_good_build_must_not_cause_a_page():
    quiet, paged = Play("good").score(), Play("good").incident().score()
    assert quiet.ok
    assert (quiet.expected, quiet.said, quiet.healthy_s) == ("nothing", "nothing", 50.0)
    assert paged.failures == [f"false page: undelivered on east: {RIGHT}"]


def test_a_play_that_could_not_start_fails_with_the_reason():
    score = Play(healed=None, trouble="the fleet was not healthy").score()
    assert score.failures == ["could not be played: the fleet was not healthy"]


def test_the_confusion_matrix_counts_injected_kinds_against_reported_kinds():
    right, wrong, missed = Play().incident(), Play().incident(kind=Kind.LOST), Play("cut")
    false = Play("good").incident()
    plays = [play.score() for play in (right, wrong, missed, false)]
    score = catalogue_score(plays, 123.45)
    assert score.matrix == {
        "undelivered": {"lost": 1, "undelivered": 1},
        "detached": {"nothing": 1},
        "healthy": {"nothing": 3, "undelivered": 1},
    }
    assert (score.ok, score.false_pages, score.took_s) == (False, 1, 123.5)
    assert score.healthy_s == sum(play.healthy_s for play in plays)
    assert [failure.partition(":")[0] for failure in score.failures] == ["bad", "cut", "good"]
    assert catalogue_score(plays[:1], 1.0).ok
