"""Compares the canaries' connections during a failure behind a load balancer, and names the `Pattern`.

A *scope* locates a failure by the labels of its tests, or *trials*, as in `sender.node=a`. A pattern
describes connections, which no label does:

    split         groups of clients get only the heartbeats of their own group (`groups.py`)
    scattering    each heartbeat reaches one group, whichever canary has sent it
    confinement   the heartbeats that one node accepts reach only its own clients
    age           only the old or only the new sessions get no heartbeats (`session_ages.py`)
    new refused   new connections are refused, while the open ones work

A pattern must fit the latest results without exception. Otherwise the scope alone describes the failure.
A *symptom* is one kind of failure of an incident (`incident/diagnosis.py`). Begin with `Patterns.follow`.
"""

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Protocol

from canary.events import Aspect, Form, Kind, Labels, Pattern, Rate, Scope
from canary.judge.ledger.calls import GAP_MAX_S
from canary.judge.place.comparable import (
    RESULTS,
    as_delivery,
    by_heartbeat,
    last_of_each_route,
    since_last_moves,
)
from canary.judge.place.groups import (
    find_confinement,
    find_scattering,
    find_split,
    still_fits,
)
from canary.judge.place.scope import fit
from canary.judge.place.session_ages import SETTLING_S, deaf_sessions, find_age_pattern
from canary.judge.record.history import TrialHistory
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

FITTING_ROUNDS = 3
"""Groups stay while so many of the latest rounds fit them.

They are fewer than `RESULTS`, so that an arrival over a replaced session does not end the pattern."""


FULL_PROXY_KINDS = frozenset({Kind.UNREADABLE, Kind.UNACKED, Kind.REJECTED})
"""The kinds of failure that show first if a proxy accepts no connection, because their calls are frequent.

For these, the *renewals* decide: the attempts of canaries to replace an open session by a new one."""

RENEWALS_MIN, RENEWALS = 2, 4
"""New connections count as refused if the latest `RENEWALS` renewals have all failed. If fewer were made,
there must be at least `RENEWALS_MIN`."""


class _Summary(Protocol):
    @property
    def kind(self) -> Kind: ...

    @property
    def scope(self) -> Scope: ...


class _Counts(Protocol):
    def rates_by_labels(self) -> dict[Labels, Rate]: ...


class PatternedSymptom(Protocol):
    """What `Patterns` needs of a `DiagnosedSymptom`. It writes `pattern` and `pattern_at`."""

    pattern: Pattern | None
    pattern_at: float
    """When the last failure was due that fitted the pattern."""
    alarm: Kind
    """The kind that has raised the alarm. `present.kind` is `LATE` if missed heartbeats do arrive later."""
    onset_at: float
    latest: Sequence[TrialRecord]
    """The trials of each route since its failure rate last changed, oldest first."""
    preceding: Sequence[TrialRecord]
    """The trials of the heartbeats that failed just before the onset."""

    @property
    def present(self) -> _Summary:
        """The kind and the scope of what fails now."""

    @property
    def shards(self) -> set[str]: ...

    @property
    def counts(self) -> _Counts:
        """The failure rates since the onset."""


class Patterns:
    """Pass each diagnosed symptom to `follow`."""

    def __init__(self, timeline: Timeline, history: TrialHistory) -> None:
        self._timeline, self._history = timeline, history

    def are_balanced(self, shards: Iterable[str]) -> bool:
        return self._timeline.balanced.issuperset(shards)

    def follow(self, symptom: PatternedSymptom, period_s: float) -> None:
        """Update the pattern of a symptom.

        A pattern stays for a few rounds that show less of it, as while a canary moves or during the repair.
        """
        if len(symptom.shards) != 1 or not self.are_balanced(symptom.shards):
            symptom.pattern = None
            return
        if not symptom.latest:
            return
        (shard,) = symptom.shards
        last_at = max(trial.due_at for trial in symptom.latest)
        if symptom.alarm in FULL_PROXY_KINDS:
            related_from_at = max(symptom.onset_at, last_at - GAP_MAX_S)  # older failed calls are unrelated
            symptom.pattern = self._pattern_of_renewals(shard, related_from_at)
        elif symptom.alarm is Kind.UNDELIVERED and symptom.present.kind is not Kind.LATE:
            self._follow_deliveries(symptom, shard, last_at, period_s)
        else:
            symptom.pattern = None

    def _follow_deliveries(
        self, symptom: PatternedSymptom, shard: str, last_at: float, period_s: float
    ) -> None:
        """Replace the pattern if the new one covers at least as many nodes, or the old one fits no more."""
        latest = [trial for trial in symptom.latest if trial.labels.shard == shard]
        found = self._pattern_of_deliveries(symptom, latest, period_s)
        recent = (trial for trial in latest if trial.due_at > last_at - FITTING_ROUNDS * period_s)
        if symptom.pattern and still_fits(symptom.pattern, by_heartbeat(self._timeline, recent)):
            symptom.pattern_at = last_at
        # A pattern that no longer fits is kept for long enough that each route has `RESULTS` new results
        # after a move: for 8 s with a period of 1 s.
        is_outdated = last_at > symptom.pattern_at + SETTLING_S + (RESULTS + 1) * period_s
        if is_outdated or _node_count(found) >= _node_count(symptom.pattern):
            symptom.pattern, symptom.pattern_at = found, last_at

    def _pattern_of_renewals(self, shard: str, from_at: float) -> Pattern | None:
        """Return `NEW_REFUSED` if the canaries that have a session have lately failed to open a new one."""
        opened_at = {session.canary: session.at for session in self._timeline.open_sessions(shard)}
        last_attempts = {
            call.canary: call for call in self._history.calls[shard, Aspect.CONNECT] if not call.excused
        }
        renewals = []
        for canary, call in last_attempts.items():
            if canary in opened_at and opened_at[canary] <= call.at:  # its session was open at the attempt
                renewals.append(call)
        recent = [call for call in renewals if call.at >= from_at]
        latest = sorted(recent, key=attrgetter("began_at"))[-RENEWALS:]
        if len(latest) >= RENEWALS_MIN and all(call.error for call in latest):
            return Pattern(Form.NEW_REFUSED)
        return None

    def _pattern_of_deliveries(
        self, symptom: PatternedSymptom, latest: list[TrialRecord], period_s: float
    ) -> Pattern | None:
        """Return the first pattern that fits the missing heartbeats.

        A split is sought in the last `RESULTS` results of each route. These may have too few misses, so it is
        then sought together with the heartbeats that failed just before the onset.
        """
        trials = last_of_each_route(since_last_moves(self._timeline, latest))
        before_onset = [trial for trial in symptom.preceding if trial.labels.shard in symptom.shards]
        with_earlier = [*since_last_moves(self._timeline, before_onset), *trials]
        heartbeats = by_heartbeat(self._timeline, latest)
        if split := find_split(map(as_delivery, trials)):
            return split
        if split := find_split(map(as_delivery, with_earlier)):
            return split
        if scattering := find_scattering(heartbeats):
            return scattering
        # An exact scope is preferred to a confinement. If all nodes but one drop large messages, for example,
        # these reach only the clients of the healthy node, which looks as if that node confined them.
        scope = symptom.present.scope
        is_scope_exact = bool(scope.rules) and fit(scope) == 0  # it separates all failures from all successes
        if not is_scope_exact and (confinement := find_confinement(heartbeats)):
            return confinement
        sessions = deaf_sessions(self._timeline, trials)
        if sessions is None:
            return None
        rates = symptom.counts.rates_by_labels()
        return find_age_pattern(self._timeline, sessions, rates, symptom.onset_at, period_s)


def _node_count(pattern: Pattern | None) -> int:
    """Return how many nodes a pattern describes at least, or -1 without a pattern."""
    if pattern is None:
        return -1
    return sum(max(len(nodes), 1) for nodes in pattern.groups)  # a group without names has a node too
