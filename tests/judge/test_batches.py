"""One record for several receivers of a heartbeat means the same as a separate event for each of them."""

from collections import Counter
from functools import cache
from itertools import count, groupby
from operator import itemgetter
from random import Random

import pytest
from msgspec.structs import replace

from canary.events import Aspect, Attached, Finding, IncidentId, Outcome, Received, Sent, Trial
from canary.judge.batches import Batch, Completed, Deliveries, Expected, Successes, flat
from canary.judge.detector import Detector
from canary.judge.record.history import RECENT_MAX, TrialHistory
from canary.judge.record.trial_record import TrialRecord, source_of
from canary.judge.watch import FREQUENT_FACTS, Watch
from canary.outputs.live import LiveState
from canary.outputs.metrics.definitions import REACH
from canary.outputs.metrics.metrics import AgentMetrics, MeasuredValues
from tests.bench.traffic import WALL_OFFSET_S, fleet, traffic, watch_over
from tests.support.proving import ROOT

PLAN = fleet(1)
SECONDS = 230
"""Long enough for the detector to learn the usual latencies, and then to report slower arrivals."""


@cache
def findings() -> tuple[Finding | Batch, ...]:
    """Return what a judge finds in a fleet in which a few messages arrive ever later, and a few are
    missing.
    """
    watch = Watch(
        PLAN.config, PLAN.canaries, PLAN.routes, WALL_OFFSET_S, lambda wall: IncidentId(f"{wall:.0f}")
    )
    found, number = list[Finding | Batch](), count()
    for canary in PLAN.canaries:
        found += watch.observe_all([Attached(canary.name, 0.0, canary.node, "good-1", canary.name)])
    for at, moment in groupby(traffic(PLAN, SECONDS), key=itemgetter(0)):
        arrived = []
        for _, fact in moment:
            if not isinstance(fact, Received):
                found += watch.observe_all([fact])
            elif (nth := next(number)) % 700:
                arrived.append(fact if nth % 100 else replace(fact, at=fact.at + at / 200))
        found += watch.observe_all(arrived) if arrived else ()
        found += watch.advance_all(at)
    return tuple(found)


def test_nearly_all_arrivals_are_joined():
    joined = sum(isinstance(one, Deliveries) for one in findings())
    separate = sum(isinstance(one, Outcome) for one in findings())
    arrived = sum(isinstance(one, Outcome) for one in flat(findings()))
    assert arrived > 5 * joined > 25 * separate


def test_facts_that_are_judged_together_have_the_same_results():
    assert results(together=False) == results(together=True)


def results(together: bool) -> Counter[Finding]:
    """Return what a judge finds that gets the facts of each tenth of a second in a random order, after the
    sent heartbeats.
    """
    watch, random, found = watch_over(PLAN), Random(1), Counter[Finding]()
    for tick, moments in groupby(traffic(PLAN, 20), key=lambda moment: int(10 * moment[0])):
        facts = [fact for _, fact in moments]
        random.shuffle(facts)
        facts.sort(key=lambda fact: type(fact) is not Sent)
        for joined, run in groupby(facts, key=lambda fact: type(fact) in FREQUENT_FACTS):
            for those in [list(run)] if joined and together else [[fact] for fact in run]:
                found.update(flat(watch.observe_all(those)))
        found.update(watch.advance((tick + 1) / 10))
    return found


def test_the_detector_finds_the_same():
    routes = {"shard-0": PLAN.routes}
    one, other = (Detector(PLAN.config.heartbeat, PLAN.config.detection, routes) for _ in range(2))
    late = 0
    for finding in findings():
        if isinstance(finding, Expected):
            one.expect(finding)
            found = []
        elif isinstance(finding, Deliveries):
            found = list(one.deliver(finding))
        elif isinstance(finding, Successes):
            one.count_successes(finding)
            found = []
        elif isinstance(finding, Outcome | Trial):
            found = list(one.observe(finding))
        else:
            continue
        events = [event for event in flat([finding]) if isinstance(event, Outcome | Trial)]
        assert found == [more for event in events for more in other.observe(event)]
        late += len(found)
    assert late > 0
    assert one.evidence("shard-0") == other.evidence("shard-0")


def test_the_history_has_the_same_records():
    one, other = TrialHistory(), TrialHistory()
    for finding in findings():
        if isinstance(finding, Deliveries | Successes | Outcome | Trial):
            one.postpone(finding)
        for event in flat([finding]):
            if isinstance(event, Outcome | Trial):
                other.postpone(event)
    for aspect in {source_of(event.aspect) for event in findings() if isinstance(event, Trial)}:
        records = [sorted(history.of(aspect), key=place) for history in (one, other)]
        assert records[0] == records[1]


def place(record: TrialRecord) -> tuple[float, tuple[str, str]]:
    return record.due_at, (record.route.sender, record.route.receiver)


def test_the_history_forgets_the_oldest_arrivals():
    (event, *_) = [one for one in findings() if isinstance(one, Deliveries) and len(one.places) > 1]
    history, size = TrialHistory(), len(event.places)
    for _ in range(2 * RECENT_MAX // size):
        history.postpone(event)
    assert RECENT_MAX <= history._postponed[Aspect.LIVE].size < RECENT_MAX + size


def test_the_live_page_shows_the_same():
    one, other = (LiveState("demo", WALL_OFFSET_S) for _ in range(2))
    for finding in findings():
        if isinstance(finding, Deliveries):
            one.observe_deliveries(finding)
        elif isinstance(finding, Successes):
            one.observe_successes(finding)
        elif not isinstance(finding, Expected | Completed):
            one.observe(finding)
        for event in flat([finding]):
            other.observe(event)
    assert one.rates() == other.rates()
    assert one.reach() == other.reach()
    assert one.latencies.keys() == other.latencies.keys()
    for key, latencies in one.latencies.items():
        assert [round(latency, 9) for latency in latencies] == [
            round(latency, 9) for latency in other.latencies[key]
        ]


def test_the_metrics_are_the_same():
    one, other = (AgentMetrics(PLAN.canaries, PLAN.routes, WALL_OFFSET_S, 0.0, "1") for _ in range(2))
    for finding in findings():
        one.handlers(finding)
        for event in flat([finding]):
            other.handlers(event)
    nothing = MeasuredValues({}, {}, {}, 0, 0.0, 0)
    for family, expected in zip(
        one.families(SECONDS, nothing), other.families(SECONDS, nothing), strict=True
    ):
        if family.instrument is REACH:  # joined arrivals count in one second, separate ones each in its own
            assert family.points == [(("shard-0",), pytest.approx(expected.points[0][1], abs=0.001))]
        else:
            assert family == expected


def test_only_judge_metrics_live_state_and_journal_import_batches():
    """`fleet/dispatch.py` turns batches into events for all other outputs."""
    permitted = (
        "judge/",
        "journal/",
        "outputs/metrics/",
        "outputs/monitor.py",
        "outputs/live.py",
        "fleet/dispatch.py",
        "fleet/extra/traffic.py",
        "fleet/coverage.py",
    )
    package = ROOT / "canary"
    users = [
        path.relative_to(package).as_posix()
        for path in package.rglob("*.py")
        if "judge.batches" in path.read_text()
    ]
    assert [path for path in users if not path.startswith(permitted)] == []
