"""Compares the evidence against a shard with its budgets, changes its tier, and makes the alarms.

Evidence and budgets are measured in rounds: 3600 means that a healthy shard looks as bad once in 3600 rounds.

    OK       -> SUSPECT  the evidence reaches the budget `suspect_rounds`
    SUSPECT  -> OK       it falls below `SUSPECT_ENDS` of that
    SUSPECT  -> PAGE     it reaches the budget `page_rounds`
    PAGE     -> PAGE     a further kind of failure reaches `page_rounds` by itself
    PAGE     -> OK       only by `return_to_ok`, when the incident is resolved

A shard also pages as `unmeasured` if none of its heartbeats could be judged for `UNMEASURED_ROUNDS`.

A heartbeat that has not arrived yet is evidence too, by how long it has been *silent* up to a *cutoff*. For a
page, the cutoff is earlier by the *pause allowance*, the time for which a healthy chat may hold it up.
"""

from collections.abc import Iterator, Mapping

from canary.events import Alarm, Kind, Tier
from canary.judge.detector.agent_delays import AgentDelays
from canary.judge.detector.evidence import CEILING
from canary.judge.detector.rounds import SETTLED, SilenceCutoff
from canary.judge.detector.shard import ShardState
from canary.judge.detector.streams import failing_routes

SUSPECT_ENDS = 0.1
"""SUSPECT ends when the evidence falls below this share of its bound.

At a higher share, a shard whose score stays near the bound would switch back and forth. A fall to a tenth
takes enough clean heartbeats to show that the loss has stopped.
"""


class TierRules:
    """`allowance_s` is the pause allowance."""

    def __init__(self, allowance_s: float, delays: AgentDelays) -> None:
        self._allowance_s = allowance_s
        self._delays = delays

    def evaluate(self, shard: ShardState, now: float) -> Iterator[Alarm]:
        """Change the tier as the evidence demands, and yield an alarm for each change."""
        if shard.tier is Tier.PAGE:
            yield from self._page_further_kinds(shard, now)
            return
        cutoff = self.suspect_cutoff(now)
        evidence = shard.evidence(cutoff)
        total = sum(evidence.values())
        if shard.tier is Tier.OK and total >= shard.suspect_rounds:
            yield _change(shard, Tier.SUSPECT, now, cutoff, evidence)
        if shard.tier is Tier.SUSPECT:
            # A page ignores more silence, so its evidence is never above `total`. It is expensive, and is
            # computed only if it can reach the budget.
            if total >= shard.page_rounds and (page := self._page_if_due(shard, now)):
                yield page
            elif total < SUSPECT_ENDS * shard.suspect_rounds:
                yield _change(shard, Tier.OK, now, cutoff, shard.evidence(cutoff))
        if shard.is_unmeasured:
            yield _page_unmeasured(shard, now)

    def _page_if_due(self, shard: ShardState, now: float) -> Alarm | None:
        cutoff = self.page_cutoff(now)
        evidence = shard.evidence(cutoff)
        if sum(evidence.values()) >= shard.page_rounds:
            return _change(shard, Tier.PAGE, now, cutoff, evidence)
        return None

    def _page_further_kinds(self, shard: ShardState, now: float) -> Iterator[Alarm]:
        cutoff = self.page_cutoff(now)
        for kind, evidence in shard.evidence_without_page(cutoff).items():
            if evidence >= shard.page_rounds:
                yield _change(shard, Tier.PAGE, now, cutoff, {kind: evidence})

    def suspect_cutoff(self, now: float) -> SilenceCutoff:
        # After a delay of the agent, heartbeats may have arrived and still be unread. So if the agent was
        # delayed for 0.3 s, the last 0.3 s of silence do not count. Only delays within the last pause
        # allowance are added up. So this cannot postpone a page, which ignores that much silence anyway.
        return SilenceCutoff(now - self._delays.delayed_s(now - self._allowance_s, now))

    def page_cutoff(self, now: float) -> SilenceCutoff:
        return SilenceCutoff(now - self._allowance_s, overdue_only=True)


def return_to_ok(shard: ShardState, at: float) -> Alarm:
    """End all alarms of a shard, and return the alarm that reports the tier OK."""
    shard.reset()
    return _change(shard, Tier.OK, at, SETTLED, shard.evidence(SETTLED))


def _change(
    shard: ShardState, tier: Tier, now: float, cutoff: SilenceCutoff, evidence: Mapping[Kind, float]
) -> Alarm:
    """Set the tier. The alarm names the strongest kind of failure, and the routes where it occurs."""
    was = shard.tier
    shard.tier = tier
    kind = max(evidence, key=evidence.__getitem__)
    if tier is Tier.PAGE:
        shard.paging.add(kind)
    readings = shard.read(kind, cutoff)
    strongest = max(
        readings, key=lambda reading: (reading.weight * reading.score, -reading.onset_at), default=None
    )
    return Alarm(
        shard=shard.name,
        tier=tier,
        was=was,
        at=now,
        evidence_rounds=sum(evidence.values()),
        loss=strongest.loss if strongest else 0.0,
        onset_at=min(strongest.onset_at, now) if strongest else now,
        routes=failing_routes(readings),
        kind=kind,
    )


def _page_unmeasured(shard: ShardState, now: float) -> Alarm:
    was = shard.tier
    shard.tier = Tier.PAGE
    shard.paging.add(Kind.UNMEASURED)
    onset_at = now - shard.unmeasured_rounds * shard.period_s
    # This alarm comes from no score. It reports the highest evidence, a total loss, and no routes.
    return Alarm(shard.name, Tier.PAGE, was, now, CEILING, 1.0, onset_at, (), Kind.UNMEASURED)
