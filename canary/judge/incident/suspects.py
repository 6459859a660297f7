"""What has changed before a failure? Finds the suspect deploys and rollout, and what the network shows.

`timeline/deploys.py`, `timeline/rollouts.py` and `place/network.py` have the rules.
"""

from collections.abc import Mapping
from math import inf

from msgspec import Struct
from msgspec.structs import replace

from canary.events import Aspect, Deploy, NodeRollout, PathEvidence, Rule
from canary.events.places import ROLLBACK_S
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.record.outline import Outline
from canary.judge.timeline.deploys import deploys_of, gone_builds
from canary.judge.timeline.rollouts import updated_rollout


class Rollback(Struct, frozen=True, gc=False):
    """The suspected builds that no node runs any more."""

    gone_at: Mapping[str, float] = {}
    """When each was first seen to be gone."""
    cleared: tuple[str, ...] = ()
    """Those that the failure has outlasted."""
    withdrawn: tuple[str, ...] = ()
    """The others."""
    explains_end: bool = False
    """True if a suspect build or rollout is gone, and the failure has not outlasted it."""

    @property
    def gone(self) -> tuple[str, ...]:
        return tuple(self.gone_at)


class SuspectChanges(Struct, frozen=True, gc=False):
    """The answer of `changes`. The fields are explained in `FailureRecord`."""

    deploys: tuple[Deploy, ...] = ()
    rollout: NodeRollout | None = None
    path: PathEvidence | None = None
    past_rules: tuple[Rule, ...] = ()
    """The rules of the failure's whole time. A build that they name stays suspect when the scope changes."""


def find_rollback(
    tests: FailureTests,
    stated: Outline,
    suspects: SuspectChanges,
    last_at: float,
    before: Rollback,
    now: float,
) -> Rollback:
    """Return which `suspects` of the pass before are gone. `last_at` is the last failure of this run."""
    known = replace(_with_rules(stated, suspects.past_rules), deploys=suspects.deploys)
    gone = gone_builds(tests.shared.timeline, known)
    answering = _answering_builds(tests, now) if gone else set()
    gone_at = {build: before.gone_at.get(build, now) for build in gone if build not in answering}
    cleared = tuple(build for build, at in gone_at.items() if last_at > at + ROLLBACK_S)
    withdrawn = tuple(build for build in gone_at if build not in cleared)
    rollout = suspects.rollout
    last_wall = max(last_at + tests.wall_offset_s, stated.last_failure_wall or inf)
    is_undone = rollout is not None and rollout.undone_wall is not None and rollout.may_cause(last_wall)
    return Rollback(gone_at, cleared, withdrawn, explains_end=is_undone or bool(withdrawn))


def changes(
    tests: FailureTests, outline: Outline, past_rules: tuple[Rule, ...], before: SuspectChanges, now: float
) -> SuspectChanges:
    """Return what may have caused a failure."""
    shared = tests.shared
    deploys = deploys_of(shared.timeline, _with_rules(outline, past_rules))
    failed_paths = [trial.labels.nodes for tally in tests.tallies.values() for trial in tally.counts.failures]
    rollout = updated_rollout(
        shared.fleet_timeline, replace(outline, deploys=deploys), failed_paths, tests.period_s, now
    )
    return SuspectChanges(deploys, rollout, shared.paths.evidence(outline, before.path), past_rules)


def _answering_builds(tests: FailureTests, now: float) -> set[str]:
    """Return the builds with which nodes have just accepted heartbeats, after their newest session began.

    After an upgrade that closes no session, only these show the new build.
    """
    timeline = tests.shared.timeline
    opened_at = {
        (shard, session.node): session.at
        for shard in tests.shards
        for session in sorted(timeline.open_sessions(shard), key=lambda session: session.at)
    }
    from_at = now - 2 * tests.period_s * timeline.periods_per_send(tests.shards)
    return {
        trial.labels.sender.build
        for trial in tests.shared.history.since(Aspect.LIVE, from_at)
        if trial.due_at > opened_at.get((trial.labels.shard, trial.labels.sender.node), inf)
    }


def _with_rules(outline: Outline, rules: tuple[Rule, ...]) -> Outline:
    return replace(outline, scope=replace(outline.scope, rules=(*rules, *outline.scope.rules)))
