"""Decides at each evaluation whether an open incident is failing, paused or recovering.

An incident may have several kinds of failure. Each has its own test of recovery (`recovery.py`), and passes
its state here as an `Ending`. A *trial* is one test, and is *clean* if it succeeds. A kind has *stopped*
after enough clean trials and at least `STOPPED_S` without a failed one.

`Course.follow` takes the first row that applies:

    recovering   no new failure, the kinds that failed last have stopped, and no `Doubts.may_fail` remains
    paused       nothing fails any more, but the trials do not show a repair yet
    failing      otherwise

A recovering incident stays so until it is resolved, or until a failure returns, which is a *relapse*.
`phases.py` writes the result into the record.

A failed trial has up to three times: when it was *due*, when the agent *gave up* waiting for it, and when its
result became known. A lookup can make the last one half a minute later than the first.
"""

from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import AnyRecord, FailureRecord, Recovering
from canary.events.places import ROLLBACK_S
from canary.judge.incident.ending.phases import as_failing, as_paused, as_recovering, in_joint_phase
from canary.judge.incident.ending.recovery import SPARSE_WAIT_S, STOPPED_S, Recovery

RELAPSE = "phase: failing"
"""The reason of an update with which a pause or a recovery ends."""

RECOUNTED = "counted again"
"""The reason of an update in which only the evidence has changed. It is no news for people."""

RECOUNT_S = (5.0, 60.0)
"""Shortest and longest time between two such updates. Within these, it is a tenth of the incident's age."""

END_TOGETHER_S = 10.0
"""Kinds of failure whose last failures are within this time have ended together, so the clean trials of
any of them show the end."""

PRESENT_TOGETHER_S = STOPPED_S / 2
"""A kind stays present if it ended at most this long before the incident's last failure.

After a repair, the kinds end within seconds of each other. Without this tolerance, the kind that ends last
would briefly lead the incident, and be reported as a change."""

OUTAGE_GRACE_S = STOPPED_S
"""After an outage, a failed trial is no relapse if it was due within this time after `Course.recovered_at`.

Canaries return one by one, and the check of an account can hold back their trials."""

ANNOUNCED_ERROR_S = 5.0
"""The announced time of a resolution stays while the estimate is within this time of it, or within a tenth
of the time left."""


class Ending(NamedTuple):
    """How near one kind of failure of an incident is to its end."""

    last_failure_at: float
    """When its last failure was due; -inf if this run has seen none."""
    recovery: Recovery
    is_awaited: bool = False
    """True while a heartbeat is probably missing, but has no final result yet. A recovery that began now
    would relapse at once."""
    gap_s: float = 0.0
    """A long pause between two of its latest failures. While the failure goes on, only about one pause in a
    hundred is twice as long."""
    given_up_at: float = -inf
    """When the agent stopped waiting for the trial that failed last. A lost session shows at once, a hanging
    send after its deadline."""
    is_sampled: bool = False
    """True if only a sample of the heartbeats tests it, as with lookups."""


RARE_S = 60.0
"""Trials are *rare* if their period is longer than this, or if they are samples. They may take a quarter of
an hour to show that a failure has stopped. So after a rollback, one clean trial is enough for that. The
resolution needs fewer too; see `Recovery.is_rolled_back`."""


class TrialSchedule(NamedTuple):
    """How often the trials of an incident are made."""

    period_s: float
    """The time between two regular trials."""
    has_extra_trials: Callable[[], bool]
    """Returns whether further ones are made during an incident."""


class Doubts(NamedTuple):
    """Why clean trials may not show the end of a failure."""

    may_fail: bool
    """True while the clean trials miss the place of the failure, or while something that has not paged yet
    fails on its shards. It prevents a recovery."""
    is_unseen: bool
    """True if the canaries no longer meet the failure, although no trials have shown its end. It pauses
    the incident."""
    not_before_at: float
    """The earliest time of its resolution."""


class Course:
    """Decides the phase of one open incident. Call `follow` at each evaluation.

    `carried` is its record from an earlier run of the agent, if it began there.
    """

    def __init__(self, wall_offset_s: float, carried: FailureRecord | None, schedule: TrialSchedule) -> None:
        self.schedule = schedule
        self._wall_offset_s = wall_offset_s
        self._carried_failure_wall = -inf
        """The last failure of an earlier run."""
        if carried:
            self._carried_failure_wall = carried.last_failure_wall or carried.counted_wall
        self._failure_known_at: float | None = None
        """When the last failure became known, which is up to `audit_window` after it was due. None until the
        first call of `follow`."""
        self.recovered_at = -inf
        """The begin of the clean time on which the last recovery was based. -inf if there was none."""
        self._longest_pauses_s: list[float] = []
        """The two longest times without a failure that ended in a relapse, the shorter one first."""
        self._gone_since: dict[str, float] = {}
        """For each suspected build that no node runs any more, when that was first seen."""

    @property
    def rolled_back_at(self) -> float:
        """When the last suspected build was known to be gone, or -inf."""
        return max(self._gone_since.values(), default=-inf)

    def is_present(self, ending: Ending, newest_at: float) -> bool:
        """Return True if one kind of failure goes on.

        `newest_at` is when the incident's last failure of any kind was due. A kind that can no longer be
        tested, such as lateness in a chat that is down, is not present. It is not over either.
        """
        has_failed_last = ending.last_failure_at >= newest_at
        has_failed_since_recovery = ending.last_failure_at >= self.recovered_at
        ended_at = max(ending.last_failure_at, ending.given_up_at)
        if has_failed_last or (has_failed_since_recovery and ended_at >= newest_at - PRESENT_TOGETHER_S):
            return True
        # A kind that failed earlier is present while its pause is no longer than usual for it. If it has
        # failed about every 10 s, it stays for 5 + 2 * 10 s.
        silent_max_s = STOPPED_S + max(self.schedule.period_s, 2 * ending.gap_s)
        is_recent = ending.last_failure_at > max(newest_at - silent_max_s, self.recovered_at)
        return is_recent and not ending.recovery.has_stopped

    def follow(
        self,
        failure: FailureRecord,
        endings: Sequence[Ending],
        now: float,
        hold_s: float,
        gone: tuple[str, ...],
        doubts: Doubts,
    ) -> FailureRecord:
        """Return `failure` with its present phase, `last_failure_wall` and builds.

        `hold_s` is the time without a failure that a resolution needs. `gone` are the suspected builds that
        no node runs any more.
        """
        last_at = max(ending.last_failure_at for ending in endings)
        last_wall = self._last_failure_wall(failure, last_at)
        has_failed = self.is_new_failure(failure, last_at)
        if has_failed and failure.recovering:
            self._note_relapse(pause_s=last_wall - failure.recovering.since_wall)
        if has_failed or self._failure_known_at is None:
            self._failure_known_at = now
        failure = replace(self._with_gone_builds(failure, gone, last_at, now), last_failure_wall=last_wall)
        self._update_recoveries(endings, _is_rolled_back(failure), now)

        # The kinds that failed last decide. The quiet time counts from when the last failure became known,
        # not from when it was due.
        latest = [ending.recovery for ending in endings if ending.last_failure_at >= last_at - END_TOGETHER_S]
        quiet_s = now - max(self._failure_known_at, *(ending.given_up_at for ending in endings))
        if has_failed:
            return _paused_if_quiet(as_failing(failure), latest, quiet_s, doubts)
        if not failure.recovering:
            is_in_doubt = doubts.may_fail or any(ending.is_awaited for ending in endings)
            if is_in_doubt or not self._has_stopped(latest, quiet_s):
                return _paused_if_quiet(failure, latest, quiet_s, doubts)
            self.recovered_at = now - STOPPED_S  # nothing has failed for at least so long
        kinds_over_at = [self._over_at(ending.recovery, now, hold_s) for ending in endings]
        over_at = max(doubts.not_before_at, *kinds_over_at)
        recovering = Recovering(last_wall, self._announced_wall(failure.recovering, over_at, now), gone)
        return as_recovering(failure, recovering)

    def is_new_failure(self, failure: FailureRecord, due_at: float) -> bool:
        """Return True if a failure that was due at this time continues the incident, or ends its recovery."""
        if due_at == -inf:
            return False
        grace_s = OUTAGE_GRACE_S if failure.outages else 0.0
        if failure.recovering and due_at < self.recovered_at + grace_s:
            return False  # a late verdict about the time before the recovery
        return self._last_failure_wall(failure, due_at) > (failure.last_failure_wall or -inf)

    def _note_relapse(self, pause_s: float) -> None:
        self._longest_pauses_s = sorted([*self._longest_pauses_s, pause_s])[-2:]

    def _update_recoveries(self, endings: Sequence[Ending], is_rolled_back: bool, now: float) -> None:
        for ending in endings:
            ending.recovery.note_time(now, is_regular=not self.schedule.has_extra_trials())
            is_rare = ending.is_sampled or self.schedule.period_s > RARE_S
            ending.recovery.is_rolled_back = is_rolled_back and is_rare

    def _with_gone_builds(
        self, failure: FailureRecord, gone: tuple[str, ...], last_failure_at: float, now: float
    ) -> FailureRecord:
        """List a build that is gone as *cleared* if the failure has outlasted it, and else as *withdrawn*."""
        self._gone_since = {build: self._gone_since.get(build, now) for build in gone}
        cleared = tuple(build for build in gone if last_failure_at > self._gone_since[build] + ROLLBACK_S)
        withdrawn = tuple(build for build in gone if build not in cleared)
        return replace(failure, cleared_builds=cleared, withdrawn_builds=withdrawn)

    def _has_stopped(self, latest: Sequence[Recovery], quiet_s: float) -> bool:
        """Return True if the kinds that failed last have stopped. Nothing has failed for `quiet_s`."""
        if quiet_s < self._wait_s():
            return False
        if all(recovery.is_rolled_back for recovery in latest):  # see `RARE_S`
            return any(recovery.clean for recovery in latest)
        return any(recovery.has_stopped for recovery in latest)

    def _last_failure_wall(self, failure: FailureRecord, last_at: float) -> float:
        """Return the Unix time of the last failure of all runs. `last_at` is that of this run, or -inf."""
        return max(last_at + self._wall_offset_s, self._carried_failure_wall, failure.onset_wall)

    def _over_at(self, recovery: Recovery, now: float, hold_s: float) -> float:
        """Estimate when one kind of failure will be over."""
        over_at = recovery.over_at(now, hold_s, self.schedule.period_s)
        if self.schedule.period_s <= SPARSE_WAIT_S or not self.schedule.has_extra_trials():
            return over_at
        # With a long period, the first clean trials are extra ones. Their quick pace does not last, so the
        # estimate is at least the wait that applies when trials are few: `hold_s` and `SPARSE_WAIT_S`.
        return max(over_at, min(recovery.failed_at, now) + hold_s + SPARSE_WAIT_S)

    def _wait_s(self) -> float:
        """Return for how long no trial must fail before the incident can be recovering."""
        if len(self._longest_pauses_s) < 2:  # one relapse may be a fix that did not hold
            return STOPPED_S
        # After two relapses, the failure comes and goes. The wait is then twice its second longest pause:
        # 40 s after pauses of 20 and 90 s.
        second_longest_s = self._longest_pauses_s[0]
        return max(STOPPED_S, 2 * second_longest_s)

    def _announced_wall(self, before: Recovering | None, over_at: float, now: float) -> float:
        """Return the time of the resolution that messages state. See `ANNOUNCED_ERROR_S`."""
        over_wall = over_at + self._wall_offset_s
        if before is None or before.resolves_wall < now + self._wall_offset_s:
            return over_wall
        is_near = abs(over_wall - before.resolves_wall) <= max(ANNOUNCED_ERROR_S, (over_at - now) / 10)
        return before.resolves_wall if is_near else over_wall


def _is_rolled_back(failure: FailureRecord) -> bool:
    """Return True if a suspect build or rollout is gone, and the failure has not outlasted it."""
    rollout = failure.rollout
    if rollout and rollout.undone_wall is not None and rollout.may_cause(failure.last_failure_wall or inf):
        return True
    return bool(failure.withdrawn_builds)


def _paused_if_quiet(
    failure: FailureRecord, latest: Sequence[Recovery], quiet_s: float, doubts: Doubts
) -> FailureRecord:
    """Return `failure` as paused if the canaries no longer meet it, or if it has not shown for a while."""
    is_quiet = quiet_s >= STOPPED_S and any(recovery.has_paused for recovery in latest)
    return as_paused(failure) if doubts.is_unseen or is_quiet else failure


def recount_s(failure: FailureRecord, wall: float, is_retested: bool) -> float:
    """Return the time until the next update with the reason `RECOUNTED`.

    `is_retested` is True while this run tests a failure of an earlier one again; see `retests.py`.
    """
    shortest_s, longest_s = RECOUNT_S
    if is_retested:  # a scheduled run ends soon, and the next one knows only what was reported
        return shortest_s
    return min(max((wall - failure.opened_wall) / 10, shortest_s), longest_s)


def with_course(failure: AnyRecord, records: Sequence[FailureRecord]) -> AnyRecord:
    """Return `failure` with the joint phase of `records`, and their times from first to last.

    The records are those of one incident's functions, or of the agents that see it.
    """
    joint = in_joint_phase(failure, records)
    doubts = [record.unobserved for record in records if record.unobserved]
    return replace(
        joint,
        unobserved=doubts[0] if doubts and joint.has_stopped else None,
        onset_wall=min(record.onset_wall for record in records),
        opened_wall=min(record.opened_wall for record in records),
        last_failure_wall=max(record.last_failure_wall or 0.0 for record in records) or None,
    )
