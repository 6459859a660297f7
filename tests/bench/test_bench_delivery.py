"""Measures the CPU time that one delivery costs after it was received: in the judge, the metrics and the
journal.

`x` is the time in which Python's `json` parses the delivered message (`tests/bench/peer.py`). Set
`CANARY_BENCH=full` for figures that docs may quote.
"""

import gc
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby, pairwise
from math import inf
from pathlib import Path
from statistics import median

import pytest
import trio
from prometheus_client import CollectorRegistry, Metric, generate_latest
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector

from canary.agent import frozen_heap
from canary.events import Closed, Event, EventHandlers, Fact, Received, Settled, Verdict
from canary.fleet.fact_queue import FactQueue
from canary.journal import open_journal, write_journal
from canary.journal.thread import WriterLimits
from canary.judge.batches import Batch, Completed, flat
from canary.judge.own_health.selfcheck import TICK_S
from canary.judge.watch import Watch
from canary.outputs.metrics.exposition import exposition
from canary.outputs.metrics.metrics import AgentMetrics, MeasuredValues
from canary.plan import Plan
from tests.bench.figures import Guard
from tests.bench.peer import FULL, parse_s, show_pairs, show_ratios, spent_s
from tests.bench.traffic import WALL_OFFSET_S, Moment, by_second, fleet, traffic, watch_over

pytestmark = pytest.mark.bench

SHARDS = 34
"""They have 612 deliveries a second, about as many as the agent of `test_bench_agent.py`."""

WRITE_EVERY_S, WRITTEN_S = 0.05, 0.1
"""Time between two transactions of the journal, and a pause after which it has written what it was given.

So the traffic of one second gets one transaction, as in an agent, although the test takes less than a second
for it.
"""

BARS = {"judge": Guard(5), "metrics": Guard(0.7), "journal, event loop": 0.1, "journal, its thread": Guard(4)}
"""Part -> the highest cost of a delivery that is good enough."""


def judged(watch: Watch, moments: list[Moment]) -> list[Event | Batch]:
    """Return all events that follow from these facts, with the same calls as in the agent, which judges ten
    times a second.
    """
    events, deadline, queue = list[Event | Batch](), inf, FactQueue()
    for _, those in groupby(moments, key=lambda moment: int(moment[0] / TICK_S)):
        for moment in those:
            now, facts = moment
            queue._facts += facts
        while facts := queue.take(deadline=deadline):
            if deadline <= facts[0].at and not isinstance(facts[0], Received):
                events += watch.advance_all(facts[0].at)
                deadline = watch.next_deadline() or inf
            events += facts
            events += watch.observe_all(facts)
        events += watch.advance_all(now)
        deadline = watch.next_deadline() or inf
    return events


def pass_on(events: list[Event | Batch], output: EventHandlers) -> None:
    """Pass the events to an output as the agent does."""
    for event in events:
        if (handler := output.get(type(event))) is not None:
            handler(event)


def counting(plan: Plan) -> AgentMetrics:
    return AgentMetrics(plan.canaries, plan.routes, WALL_OFFSET_S, 0.0, "bench")


def deliveries(moments: list[Moment]) -> int:
    return sum(isinstance(fact, Received) for _, facts in moments for fact in facts)


async def test_cost_of_a_delivery(tmp_path: Path) -> None:
    limits = WriterLimits(write_every_s=WRITE_EVERY_S)
    plan = fleet(SHARDS)
    watch, metrics = watch_over(plan), counting(plan)
    costs: dict[str, list[float]] = {part: [] for part in BARS}
    ratios: dict[str, list[float]] = {part: [] for part in BARS}
    verdicts, heartbeats = set[Verdict](), 0
    with open_journal(tmp_path / "journal.sqlite", "bench", WALL_OFFSET_S) as journal:
        async with write_journal(journal, print, 86_400.0, 10**9, limits=limits) as put:
            for moments in by_second(traffic(plan, 120 if FULL else 20)):
                count = deliveries(moments)
                times = [time.thread_time()]
                events = judged(watch, moments)
                times.append(time.thread_time())
                pass_on(events, metrics.handlers)
                times.append(time.thread_time())
                others = time.process_time() - time.thread_time()
                pass_on(events, put)
                times.append(time.thread_time())
                await trio.sleep(WRITTEN_S)
                others = time.process_time() - time.thread_time() - others
                verdicts |= {event.verdict for event in flat(events) if isinstance(event, Settled)}
                heartbeats += sum(isinstance(event, Closed | Completed) for event in events)
                if not count:
                    continue
                spent = [after - before for before, after in pairwise(times)]
                peer = parse_s()
                for part, took_s in zip(BARS, [*spent, others], strict=True):
                    costs[part].append(took_s / count)
                    ratios[part].append(took_s / count / peer)
        assert journal.last_heartbeat() == heartbeats
    assert verdicts == {Verdict.DELIVERED}
    for part, bar in BARS.items():
        show_ratios(f"a delivery, {part}", ratios[part], bar, median(costs[part]))


def judge_costs(plan: Plan, facts: list[tuple[float, Fact]]) -> Iterator[float]:
    """Yield the CPU seconds of the judge per delivery, for each second of traffic."""
    watch = watch_over(plan)
    for moments in by_second(facts):
        if count := deliveries(moments):
            yield spent_s(lambda: judged(watch, moments)) / count  # noqa: B023 - it is called at once


def test_a_large_fleet_costs_no_more_per_delivery() -> None:
    """One heartbeat of the large fleet stays silent, so that the detector has to evaluate its shard ten times
    a second.
    """
    small, large = fleet(2), fleet(200 if FULL else 60)
    lost = large.routes[0]
    facts = [
        (at, fact)
        for at, fact in traffic(large, 10 if FULL else 4)
        if not (
            isinstance(fact, Received)
            and fact.receiver == lost.receiver
            and fact.heartbeat == f"e.{lost.sender}.1"
        )
    ]
    pairs = list(zip(judge_costs(large, facts), judge_costs(small, traffic(small, 10)), strict=False))
    show_pairs(
        f"a delivery among {len(large.routes)} routes, against {len(small.routes)}",
        pairs,
        1.5,
    )


def test_pause_for_garbage_collection() -> None:
    """The peer is a full collection before the agent freezes the objects that live as long as it does."""
    plan = fleet(200 if FULL else 20)
    watch, facts = watch_over(plan), traffic(plan, 5)
    unfrozen_s = median(spent_s(gc.collect) for _ in range(5))
    frozen_s = []
    with frozen_heap():
        for moments in by_second(facts):
            judged(watch, moments)
            frozen_s.append(spent_s(gc.collect))
    ratios = [one / unfrozen_s for one in frozen_s]
    show_ratios(
        f"a full garbage collection with {len(plan.routes)} routes, frozen", ratios, 0.1, median(frozen_s)
    )


@pytest.mark.parametrize(
    "accept", ["text/plain", "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily"]
)
def test_cost_of_a_scrape(accept: str) -> None:
    """The peer is the official client library, which writes the same values as text."""
    plan = fleet(10)
    metrics, watch = counting(plan), watch_over(plan)
    for moments in by_second(traffic(plan, 5)):
        for event in judged(watch, moments):
            metrics.handlers(event)
    outside = MeasuredValues(watch.evidence(), {}, {}, 1, 1.0, 1)

    def scrape(accept: str) -> bytes:
        return exposition(metrics.families(5.0, outside), {"fleet": "bench"}, accept)[1]

    registry = CollectorRegistry()
    registry.register(Parsed(list(text_string_to_metric_families(scrape("text/plain").decode()))))
    pairs = [
        (spent_s(lambda: scrape(accept)), spent_s(lambda: generate_latest(registry)))
        for _ in range(30 if FULL else 3)
    ]
    form = accept.partition(";")[0]
    show_pairs(
        f"a scrape of {len(plan.routes)} routes as {form}, against prometheus_client",
        pairs,
        1.0,
    )


@dataclass(eq=False)
class Parsed(Collector):
    """Values for the official client library."""

    families: list[Metric]

    def collect(self) -> list[Metric]:
        return self.families
