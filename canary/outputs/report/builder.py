"""Adds up the sums and transitions of a period to a `Report`.

`ReportBuilder` takes the journal's sums one by one, so pruning changes no figure, and a month needs no more
memory than a minute. `timeline.py` builds the timeline.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from functools import reduce
from math import floor
from operator import or_

from msgspec.structs import replace

from canary.events import (
    Attached,
    Availability,
    Detached,
    Incident,
    Rate,
    Skipped,
)
from canary.functions import TEXT
from canary.journal import Transition
from canary.journal.sums import EXACT, HOUR, MINUTE, Sum, add_counts, joined, slot_of
from canary.journal.sums.details import (
    ANSWER,
    CELL,
    FAILED,
    FEATURE,
    KIND,
    LOOK,
    OTHERS,
    ROUTE,
    TOTAL,
    UNJUDGED_KEY,
    main_nodes,
    with_only,
)
from canary.journal.sums.probes import STEP
from canary.journal.sums.weighing import TimeShare
from canary.lists import number_text
from canary.outputs.availability import (
    availability_text,
)
from canary.outputs.briefing import incident_headline
from canary.outputs.report.regions import PairCounts
from canary.outputs.report.report import ExampleHeartbeat, Feature, Report, ReportCell, Totals, WorstMoment
from canary.outputs.report.steps import ChartStep, StepCounts, WatchedTime, step_width, whole_periods
from canary.outputs.report.timeline import ReportTimeline, TimeSpan
from canary.outputs.text import (
    duration_text,
    moment_text,
    one_line,
    time_text,
)

WORST_S = 60.0
"""The worst moment of a report is at most this long. It is shorter if the steps of the charts are."""
SAME_TIME_S = 1e-5
"""The due time of one heartbeat differs by less than this between the journals of two agents."""
TEXTS_MAX = 50
"""Different texts from outside, such as error messages, that are counted separately."""
TEXTS_SHOWN = 6
"""The most frequent texts, which are shown.

Few, because each node words the same error with its own address.
"""
TEXT_MAX = 100
"""The most letters of such a text."""


class _Texts(Counter[str]):
    """A counter for texts, such as error messages.

    The number of different texts is limited. Further ones are counted together as `others`. Long texts are
    cut off.
    """

    def add(self, text: str, times: int = 1) -> None:
        plain = one_line(text)[:TEXT_MAX] or "no reason given"
        self[plain if plain in self or len(self) < TEXTS_MAX else OTHERS] += times

    def top(self) -> dict[str, int]:
        """Return the six most frequent texts in this counter, such as error messages, each with its count.

        `others` is the count of all other texts.
        """
        top = dict(
            Counter({text: count for text, count in self.items() if text != OTHERS}).most_common(TEXTS_SHOWN)
        )
        rest = self.total() - sum(top.values())
        return top | ({OTHERS: rest} if rest else {})


class ReportBuilder:
    """A builder for a report, which counts the events and messages of a period.

    First pass all events to `observe`, in order, until the end of the period. Begin with the earlier
    events that show the state in which the period began. Then pass the sums of the period
    to `add`, in order of time and at most `sum_width_s` wide. Then call `report`.
    """

    def __init__(
        self,
        shown: TimeSpan,
        counted: TimeSpan,
        incident: Incident | None,
        regions: Sequence[str] = (),
        narrowest_s: float = 0.0,
        period_s: float = 0.0,
    ) -> None:
        # The time counts as watched only while deliveries to each of `regions` could be judged. Without
        # `regions`, any delivery is enough.
        self._shown, self._counted, self._incident = shown, counted, incident
        self._step_s = whole_periods(max(step_width(shown.lasted_s), narrowest_s), period_s)
        self.sum_width_s = max(width for width in (EXACT, MINUTE, HOUR) if width <= self._step_s)
        self._first_wall = slot_of(shown.begin_wall, self.sum_width_s)
        """The begin of the first step. No sum lies in two steps."""
        self._step_counts: defaultdict[int, StepCounts] = defaultdict(StepCounts)
        self._details = defaultdict[tuple[str, str, str], dict[tuple[str, ...], int]](dict)
        """`Sum.details` by shard, build and receiver region."""
        self._heartbeats = Counter[tuple[str, ...]]()
        self._slot: list[Sum] = []
        """The counted sums that begin at the latest time."""
        self._by_shard = defaultdict[str, TimeShare](TimeShare)
        self._pairs = PairCounts()
        self._moments = defaultdict[int, Availability](Availability)
        self._failed_from: dict[int, float] = {}
        """For each of these moments with a failure, when the first failed delivery was due."""
        self._watched = {region: WatchedTime() for region in regions or ("",)}
        self._skipped, self._detached, self._attached = _Texts(), _Texts(), 0
        self._timeline = ReportTimeline(shown)

    def observe(self, event: Transition, agent: str = "") -> None:
        """Add an event, such as an alarm or a new connection, to the timeline and the counts of the report.

        `agent` is the name of the agent that reported it, if there are several.
        """
        if not self._timeline.observe(event, agent) or not self._counted.holds(event.at):
            return
        match event:
            case Skipped():
                self._skipped.add(event.reason)
            case Attached():
                self._attached += 1
            case Detached():
                self._detached.add(event.reason)

    def add(self, slot_sum: Sum, is_counted: bool) -> None:
        """Add a sum of the shown time to the charts and, if it is of the counted time, to the figures."""
        key = slot_sum.key
        if self._incident and key.shard not in self._incident.shards:
            return
        # Heartbeats may be due exactly at the borders of steps, where rounding must not decide.
        since_s = slot_sum.begin_wall - self._first_wall + SAME_TIME_S
        step = self._step_counts[max(0, floor(since_s / self._step_s))]
        step.add_sum(slot_sum)
        step.deliveries += slot_sum.deliveries
        if not is_counted:
            return
        add_counts(self._details[key.shard, key.build, key.receiver_region], slot_sum.details)
        if self._slot and abs(slot_sum.begin_wall - self._slot[0].begin_wall) > SAME_TIME_S:
            self._count_slot()
        self._slot.append(slot_sum)
        self._pairs.add(slot_sum)
        if slot_sum.minutes or key.function != TEXT:
            self._by_shard[key.shard].add(slot_sum)

    def _count_slot(self) -> None:
        # Each receiver region has counted the same heartbeats, possibly in the journal of another agent.
        heartbeats_by_sender = defaultdict[tuple[str, str, str], dict[str, Counter[tuple[str, ...]]]](dict)
        for slot_sum in self._slot:
            by_region = heartbeats_by_sender[
                slot_sum.key.shard, slot_sum.key.sender_region, slot_sum.key.function
            ]
            by_region.setdefault(slot_sum.key.receiver_region, Counter()).update(slot_sum.heartbeats)
        for by_region in heartbeats_by_sender.values():
            # The union of counters has the largest count of each key.
            self._heartbeats.update(reduce(or_, by_region.values()))
        for region, watched in self._watched.items():
            sums = [slot_sum for slot_sum in self._slot if region in ("", slot_sum.key.receiver_region)]
            for stretch in joined({stretch for slot_sum in sums for stretch in slot_sum.watched}):
                watched.add(*stretch)
        self._count_moments(self._slot)
        self._slot.clear()

    def _count_moments(self, sums: Sequence[Sum]) -> None:
        # Of an hour, only the minutes with a failure can be the worst.
        failing = {
            minute
            for slot_sum in sums
            if slot_sum.deliveries.failed
            for minute, deliveries in slot_sum.minutes.items()
            if deliveries.failed
        }
        moment_s = min(self._step_s, WORST_S)
        for slot_sum in sums:
            for minute in slot_sum.minutes.keys() & failing if slot_sum.width_s == HOUR else slot_sum.minutes:
                wall, deliveries = max(minute, slot_sum.begin_wall), slot_sum.minutes[minute]
                moment = floor((wall - self._first_wall) / moment_s)
                self._moments[moment] += deliveries
                if deliveries.failed:
                    self._failed_from[moment] = min(wall, self._failed_from.get(moment, wall))

    def report(
        self,
        fleet: str,
        others: list[Incident],
        examples: list[ExampleHeartbeat],
        dropped: dict[str, int],
        agents: tuple[str, ...] = (),
        incomplete_wall: float | None = None,
    ) -> Report:
        self._count_slot()
        if incomplete_wall is not None and incomplete_wall <= self._counted.begin_wall:
            incomplete_wall = None
        timeline = self._timeline
        timeline.finish()
        steps = tuple(self._steps())
        by_shard = sorted(self._by_shard.items())
        report = Report(
            fleet=fleet,
            headline="",
            shown=self._shown,
            counted=self._counted,
            incident=self._incident,
            others=tuple(others),
            alarms=timeline.alarms.lanes(),
            nodes=timeline.nodes.lanes(),
            agent=timeline.agent.lanes(),
            step_s=self._step_s,
            steps=steps,
            cells=tuple(self._cells()),
            tried=self._totals(),
            troubles=timeline.troubles(),
            examples=tuple(examples),
            story=tuple(timeline.story()),
            untold=timeline.untold,
            dropped=dropped,
            watched_s=self._watched_s(self._counted),
            agents=agents,
            availability={shard: over_time.deliveries for shard, over_time in by_shard},
            region_pairs=self._pairs.figures(),
            worst_moment=self._worst_moment(),
            incomplete_before_wall=incomplete_wall,
            shares={shard: over_time.share() for shard, over_time in by_shard},
        )
        return replace(report, headline=self._headline(report) + incomplete_text(incomplete_wall))

    def _worst_moment(self) -> WorstMoment | None:
        moments = [
            WorstMoment(wall, self._moments[moment]) for moment, wall in sorted(self._failed_from.items())
        ]
        return min(moments, key=lambda moment: round(moment.deliveries.share or 0.0, 6), default=None)

    def _steps(self) -> Iterator[ChartStep]:
        for number, counts in sorted(self._step_counts.items()):
            yield counts.step(self._first_wall + number * self._step_s)

    def _rates(self, what: str) -> dict[tuple[str, str], Rate]:
        counts = Counter[tuple[str, ...]]()
        for details in self._details.values():
            counts.update({key[1:]: number for key, number in details.items() if key[0] == what})
        return {
            (first, second): Rate(counts[first, second, FAILED], total)
            for (first, second, outcome), total in sorted(counts.items())
            if outcome == TOTAL
        }

    def _cells(self) -> Iterator[ReportCell]:
        cells = defaultdict[tuple[str, str, str, str, str], dict[str, int]](dict)
        named = {
            shard: main_nodes(details for (other, _, _), details in self._details.items() if other == shard)
            for shard in {shard for shard, _, _ in self._details}
        }
        for (shard, build, region), details in self._details.items():
            for key, number in with_only(named[shard], details).items():
                if key[0] == CELL:
                    cells[shard, key[1], build, region, key[2]][key[3]] = number
        for cell, counts in sorted(cells.items()):
            yield ReportCell(*cell, Rate(counts.pop(FAILED, 0), counts.pop(TOTAL, 0)), counts)

    def _totals(self) -> Totals:
        heartbeats, answers = self._heartbeats, _Texts()
        for key, number in heartbeats.most_common():
            if key[0] == ANSWER:
                answers.add(key[1], number)
        routes, features = self._rates(ROUTE), self._rates(FEATURE)
        names = Counter(name for name, _ in features)
        return Totals(
            heartbeats=Rate(heartbeats[FAILED,], heartbeats[TOTAL,]),
            deliveries=Rate(
                sum(rate.missed for rate in routes.values()), sum(rate.total for rate in routes.values())
            ),
            unjudged=sum(details.get((UNJUDGED_KEY,), 0) for details in self._details.values()),
            kinds={key[1]: number for key, number in heartbeats.most_common() if key[0] == KIND},
            answers=answers.top(),
            skipped=self._skipped.top(),
            look_ups={
                key[1]: Rate(heartbeats[LOOK, key[1], FAILED], number)
                for key, number in sorted(heartbeats.items())
                if key[0] == LOOK and key[2] == TOTAL
            },
            attached=self._attached,
            detached=self._detached.top(),
            routes=len(routes),
            steps={key[1]: number for key, number in heartbeats.most_common() if key[0] == STEP},
            features=tuple(
                Feature(literal, rate)
                for literal, rate in features.items()
                if names[literal[0]] > 1  # an attribute that all deliveries share explains nothing
            ),
        )

    def _watched_s(self, span: TimeSpan) -> float:
        return min(watched.within(span) for watched in self._watched.values())

    def _headline(self, report: Report) -> str:
        if self._incident:
            return incident_headline(self._incident)
        shown = self._shown
        when = f"between {moment_text(shown.begin_wall)} and {time_text(shown.end_wall, shown.lasted_s)}"
        deliveries, others = report.deliveries, report.others
        if not deliveries.due:
            return f"Nothing could be judged {when}: what happened is not known."
        if (known_s := self._watched_s(shown)) < shown.lasted_s:
            when = f"in the {duration_text(known_s)} that were watched {when}"
        incidents = number_text(len(others), "incident") if others else "No incident"
        lost = self._timeline.blind_s
        who = "the agents were" if report.agents else "this agent was"
        blind = f", and {who} blind for {duration_text(lost)}" if lost else ""
        return f"{incidents} {when}: {availability_text(deliveries, report.share)}{blind}."


def incomplete_text(before_wall: float | None) -> str:
    """Return a sentence, after a space, which says that the figures before this Unix time are incomplete.

    Empty for None.
    """
    if before_wall is None:
        return ""
    return (
        f" Incomplete: an older version of canary deleted heartbeats before {moment_text(before_wall)}, "
        "delivered ones first, so the figures may be worse than the truth."
    )
