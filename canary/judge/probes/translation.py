"""Translates between the finder's failures and those of a function, as the `FailureJoiner` has them.

The finder judges probes as heartbeats. Its failures lack the function's name, the error of the probes, and
whether a rate limit has refused them. It also counts each result that has missed its deadline as
`UNDELIVERED`, while the failure of a function is `LATE` if the results arrive after all.
"""

from msgspec.structs import replace

from canary.events import FailureRecord, Kind, Probed, ProbeStep
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.probes.results import is_failed_call
from canary.probe_plan import ProbeGroup

MISSED = (Kind.UNDELIVERED, Kind.LATE)
"""The kinds of a result that has missed its deadline."""


class FailureTranslation:
    """The failures of one group. Pass each step to `note_step`, and each result to `note_result`."""

    def __init__(self, group: ProbeGroup, joiner: FailureJoiner) -> None:
        self._function = group.function
        carried = _open_failures(joiner, group)
        self.carried = [_as_pager_counts(failure) for failure in carried]
        """The failures that `joiner` has open at the start, for the finder to continue."""
        self._is_rate_limited = any(failure.is_rate_limited for failure in carried)
        """Whether the last call that failed was refused by a rate limit."""
        self._error = carried[0].reason if carried else ""
        """The error of the last failed probe, such as that of a call that reads the result."""
        self._wrong = next((failure.reason for failure in carried if failure.kind is Kind.CORRUPTED), "")
        """What was wrong with the last wrong result, if a step states that."""

    def note_step(self, step: ProbeStep) -> None:
        if is_failed_call(step):
            self._is_rate_limited = step.is_rate_limited

    def note_result(self, result: Probed) -> None:
        if any(observation.failed is Kind.CORRUPTED for observation in result.observations):
            self._wrong = _cause_of(result)
        elif result.has_failed:
            self._error = _cause_of(result)

    def for_joiner(self, failure: FailureRecord) -> FailureRecord:
        """Return a failure of the finder as one of the function."""
        failure = replace(
            failure,
            function=self._function.name,
            is_ticket=not self._function.pages,
            is_rate_limited=self._is_rate_limited and failure.kind is Kind.REJECTED,
            reason=self._error if failure.kind is Kind.UNDELIVERED else self._reason_of(failure),
        )
        if failure.kind in MISSED:
            # The meter sets `late_s` only if at least half of the missed results arrive after their deadline.
            kind = Kind.LATE if failure.late_s else Kind.UNDELIVERED
            failure = _missed_as(kind, failure)
        return failure

    def _reason_of(self, failure: FailureRecord) -> str:
        if failure.kind is Kind.CORRUPTED:
            return self._wrong or failure.reason
        return failure.reason


def _open_failures(joiner: FailureJoiner, group: ProbeGroup) -> list[FailureRecord]:
    of_function = [failure for failure in joiner.failures if failure.function == group.function.name]
    return [failure for failure in of_function if group.shard in failure.shards]


def _as_pager_counts(failure: FailureRecord) -> FailureRecord:
    """Return a reported failure with the kind that the finder uses: a late result has missed its deadline."""
    if failure.kind is Kind.LATE:
        return _missed_as(Kind.UNDELIVERED, failure)
    return failure


def _missed_as(kind: Kind, failure: FailureRecord) -> FailureRecord:
    """Return the failure with `kind` as its own kind, and as that of its episodes in `MISSED`."""
    episodes = []
    for episode in failure.episodes:
        episodes.append(replace(episode, kind=kind) if episode.kind in MISSED else episode)
    return replace(failure, kind=kind, episodes=tuple(episodes))


def _cause_of(result: Probed) -> str:
    """Return the first error of a step that states more than that the result is missing, or an empty text."""
    for step in result.steps:
        if is_failed_call(step) or step.code is not None or (step.part and step.error):
            return step.error
    return ""
