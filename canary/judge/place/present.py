"""Selects the trials that show the *present* of a symptom: where it fails now.

The *window* has the trials of the last half minute or so, up to the last failure. Of these, only each route's
trials since its failure rate last changed are *steady*, and show the present. A failure at a node that has
worked since is *healed*, and is left out too.

`trial.shows(alarm)` is True for a failure, False for a success, and None while the result is unknown. A time
of -inf means "never".
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from math import inf, log
from operator import attrgetter
from typing import NamedTuple, Protocol

from canary.events import UNKNOWN, Aspect, IncidentId, Kind, Labels, Rate, Route, Rule
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.place.controls import SAME_TIME_S
from canary.judge.place.scope import Cells, covers, matches
from canary.judge.record.history import TrialHistory
from canary.judge.record.rates import DIFFERENT, last_change, last_stretch
from canary.judge.record.trial_record import TrialRecord

WINDOW_S, WINDOW_FAILURES = 30.0, 12
"""The window begins `WINDOW_S` before the last failure. For a rare failure it begins earlier, so that it has
`WINDOW_FAILURES` different times at which trials failed."""

PAUSE_FACTOR = 2.0
"""A gap between two failures is a pause if it lasts this many times as long as the `WINDOW_FAILURES` failures
before it took together.

At a steady rate, that is one gap in 170 000."""

SWITCHED = 0.9
"""A route whose failure rate has changed by this much has begun or stopped to fail. Chance does not explain
that."""

PRECEDING_S = 5.0
"""The onset is estimated from the routes that raised the alarm. Others may have failed this much earlier."""


HEALED_RATE_MAX = 0.75
"""The highest failure rate that `_healed_nodes` assumes. So even after a total failure, a node needs four
successes in a row to count as healed."""


class SymptomCounts(Protocol):
    """The trials of a symptom since its onset, without those that other incidents count."""

    @property
    def exclusions(self) -> Mapping[IncidentId, object]:
        """What each other incident has taken."""

    @property
    def newest_at(self) -> float: ...

    def is_counted(self, trial: TrialRecord) -> bool: ...

    def rates_by_labels(self) -> dict[Labels, Rate]: ...

    def failure_times(self) -> list[float]:
        """Return the different due times of the latest failed trials, oldest first."""


class CountedSymptom(Protocol):
    """One kind of failure within an incident, as `locate` reads it."""

    @property
    def alarm(self) -> Kind: ...

    @property
    def source(self) -> Aspect:
        """Which trials test it, such as the deliveries or the sends."""

    @property
    def tolerated(self) -> float:
        """The share of trials that fail on a healthy shard."""

    @property
    def shards(self) -> Collection[str]: ...

    @property
    def onset_at(self) -> float: ...

    @property
    def counts(self) -> SymptomCounts: ...

    @property
    def has_news(self) -> bool:
        """True if the count of failed trials has changed since the last evaluation."""


class SteadyTrials(NamedTuple):
    trials: list[TrialRecord]
    """The trials of each route since its failure rate last changed."""
    changed_at: float
    """The latest of these changes."""
    switched_at: float
    """When a route last began or stopped to fail."""


def present_window(symptom: CountedSymptom, history: TrialHistory, begin_at: float) -> list[TrialRecord]:
    """Return the trials in which the present is searched, oldest first.

    They end with the last failure, because successes are known earlier than failures. `begin_at` is when the
    incident last recovered, or when its shard fell silent.
    """
    times = symptom.counts.failure_times()
    if not times:
        return []
    last_at = times[-1]
    # The last `WINDOW_S`, or the last `WINDOW_FAILURES` failures (all, if fewer), whichever is longer.
    from_at = min(times[-WINDOW_FAILURES:][0], last_at - WINDOW_S)
    begin_at = max(begin_at, _calls_steady_since(symptom, history))
    # If the incident recovered, or the rate of calls changed, within that time, only the failures since
    # then are the present. `SAME_TIME_S` includes the other trials of the first and last one's round.
    if from_at < begin_at <= last_at:
        first_failure_at = times[bisect_left(times, begin_at)]
        from_at = first_failure_at - SAME_TIME_S
    from_at = max(from_at, resumed_at(times) - WINDOW_S)  # leaves out the failures before a long pause
    until_at = last_at + SAME_TIME_S
    trials = [trial for trial in history.since(symptom.source, from_at) if trial.due_at <= until_at]
    judged = [trial for trial in trials if trial.shows(symptom.alarm) is not None]
    return [trial for trial in judged if symptom.counts.is_counted(trial)]


def resumed_at(times: Sequence[float]) -> float:
    """Return when the failures resumed after their latest long pause, or -inf. `times` are their due times.

    Such a pause need not be a recovery of the incident, because another kind of failure may have gone on.
    """
    # Only a pause before one of the last `WINDOW_FAILURES` failures can lie in the window. And it needs as
    # many failures before it, to be compared with them.
    first = max(WINDOW_FAILURES, len(times) - WINDOW_FAILURES)
    for position in reversed(range(first, len(times))):
        pause_s = times[position] - times[position - 1]
        failing_before_s = times[position - 1] - times[position - WINDOW_FAILURES]
        if pause_s > max(WINDOW_S, PAUSE_FACTOR * failing_before_s):
            return times[position]
    return -inf


def _calls_steady_since(symptom: CountedSymptom, history: TrialHistory) -> float:
    """Return since when the failure rate of the calls has been steady on some shard.

    Calls are reads and attempts to connect. For a symptom of other trials the result is -inf.
    """
    begins_at = []
    for shard in symptom.shards:
        if calls := last_stretch(list(history.calls[shard, symptom.source])):
            begins_at.append(calls[0].at)
    return min(begins_at, default=-inf)


def since_last_changes(symptom: CountedSymptom, trials: Iterable[TrialRecord]) -> SteadyTrials:
    """Return the trials of each route since its failure rate last changed.

    Each call of a canary may reach another node, so calls form a series for each node instead.
    """
    all_series = defaultdict[Route | str, list[TrialRecord]](list)
    for trial in trials:
        node = trial.labels.receiver.node
        is_call_at_node = symptom.source in CALL_RULES and node != UNKNOWN
        all_series[node if is_call_at_node else trial.route].append(trial)
    latest: list[TrialRecord] = []
    changed_at = switched_at = -inf
    for series in all_series.values():
        # `first` is the index from which the rate is steady, or 0 if it never changed. `step` is the size
        # of that change: 1 from "none fails" to "all fail", or back.
        first, step = last_change([bool(trial.shows(symptom.alarm)) for trial in series])
        latest += series[first:]
        if first:
            changed_at = max(changed_at, series[first - 1].due_at)
        if step >= SWITCHED:
            switched_at = max(switched_at, series[first].due_at)
    return SteadyTrials(latest, changed_at, switched_at)


def preceding_trials(symptom: CountedSymptom, history: TrialHistory, first_at: float) -> list[TrialRecord]:
    """Return all trials of the heartbeats that failed just before the window, and before the onset.

    `first_at` is when the first trial of the window was due.
    """
    end_at = min(first_at, symptom.onset_at)
    early = [
        trial for trial in history.since(symptom.source, first_at - PRECEDING_S) if trial.due_at < end_at
    ]
    judged = [trial for trial in early if trial.shows(symptom.alarm) is not None]
    failed_heartbeats = {trial.heartbeat for trial in judged if trial.shows(symptom.alarm)}
    return [trial for trial in judged if trial.heartbeat in failed_heartbeats]


def cells_until_last_failure(symptom: CountedSymptom, history: TrialHistory) -> Cells:
    """Return the failure rates by labels over the whole time, without the successes after the last failure.

    Those show that the failure is over, not where it was.
    """
    later = history.since(symptom.source, symptom.counts.failure_times()[-1] + SAME_TIME_S)
    clean = (trial for trial in later if trial.shows(symptom.alarm) is False)
    successes = Counter(trial.labels for trial in clean if symptom.counts.is_counted(trial))
    return {
        labels: Rate(rate.missed, max(rate.total - successes[labels], rate.missed))
        for labels, rate in symptom.counts.rates_by_labels().items()
    }


def healed_failures(alarm: Kind, rule: Rule, trials: Sequence[TrialRecord]) -> Iterator[tuple[Route, float]]:
    """Yield route and due time of each failure in `rule` at a node that has worked since.

    Successes count with any build, so that a rollback heals a node. Whole nodes are judged, because a
    single route has too few trials to show the end of a partial loss.
    """
    place = rule.conjunctions[0]
    place_without_build = tuple((name, value) for name, value in place if not name.endswith(".build"))
    all_labels = {trial.labels for trial in trials}
    tested_labels = {labels for labels in all_labels if matches(place_without_build, labels)}
    covered_labels = {labels for labels in tested_labels if covers(rule, labels)}
    tested = [trial for trial in trials if trial.labels in tested_labels]
    inside = [trial for trial in tested if trial.labels in covered_labels]
    failed = [trial for trial in inside if trial.shows(alarm)]
    if not failed:
        return
    for node_of in (attrgetter("labels.sender.node"), attrgetter("labels.receiver.node")):
        healed_nodes = _healed_nodes(node_of, tested, inside, failed)
        yield from ((trial.route, trial.due_at) for trial in failed if node_of(trial) in healed_nodes)


def _healed_nodes(
    node_of: Callable[[TrialRecord], str],
    tested: Sequence[TrialRecord],
    inside: Sequence[TrialRecord],
    failed: Sequence[TrialRecord],
) -> set[str]:
    """Return the nodes with so many successes since their last failure that the fault there has ended.

    At the failure rate of the rule, chance would not explain these successes. If 75 % failed, that takes 4
    successes. If 20 % failed, it takes 25.

    Args:
        node_of: returns the node at one end of a trial.
        tested: the trials at the place of the rule, with any build.
        inside: those of them that the rule covers.
        failed: those of `inside` that have failed, oldest first. There is at least one.
    """
    # A test is a pair of node and due time, so that a heartbeat counts once at each node.
    failures = {(node_of(trial), trial.due_at) for trial in failed}
    last_failure_at = dict(sorted(failures))  # by node; of its times, the latest one stays
    earliest_at = min(last_failure_at.values())
    later_tests = {(node_of(trial), trial.due_at) for trial in tested if trial.due_at > earliest_at}
    successes = Counter(node for node, due_at in later_tests if due_at > last_failure_at.get(node, inf))
    if not successes:
        return set()
    # The failure rate counts the tests up to the last failure, and one success after it. If all later
    # successes counted, the rate would keep falling while the node works, and so would their evidence.
    tests = {(node_of(trial), trial.due_at) for trial in inside if trial.due_at <= failed[-1].due_at}
    rate = min(len(failures) / (len(tests) + 1), HEALED_RATE_MAX)
    evidence_of_a_success = -log(1 - rate)
    return {node for node, count in successes.items() if count * evidence_of_a_success >= DIFFERENT}
