"""Outcomes and trials -> alarms: sequential tests with a stated budget of false alarms.

Input: what became of each heartbeat on each route, and every other trial. The detector decides that a shard fails,
but not why or where. It uses no clock and no random numbers.

It works in three steps:

1.  *Streams.* Each kind of failure is watched on each route, and on groups of routes that one fault may hit together:
    all of a sender, of a receiver, of the shard. A group fails in a slot of the schedule if any of its members does.
    Multiplying the members' evidence instead would raise a page for one lost message, because all receivers miss it
    together.
2.  *Evidence.* Each stream has a score (`canary.judge.detector.evidence`): the number of rounds of normal operation that it
    would take to see this once. The weighted sum of all scores is the evidence for the whole agent. The weights add
    up to 1 (`canary.judge.detector.budget`).
3.  *Tier.* A shard becomes SUSPECT, and then PAGE, when its evidence reaches the respective budget, both in rounds.

On a healthy fleet it takes at least A rounds on average until the evidence reaches A, whatever the dependence between
streams. (Less about 25 rounds, because streams start at their steady state and not at 0.) This follows from the
construction and needs no calibration; `tests/judge/detector/test_detector.py` measures it.

Silence does not have to wait for the deadline: an overdue heartbeat counts by how unlikely a silence of its age is,
at any moment. Every other failure arrives as a `Trial` once it has happened.

The agent's own delays are subtracted from a heartbeat's latency and from its silence so far.
"""

from canary.judge.detector.detector import POLL_S, SUSPECT_ENDS, Detector, ShardEvidence
from canary.judge.detector.shard import QUIET_S

__all__ = ["POLL_S", "QUIET_S", "SUSPECT_ENDS", "Detector", "ShardEvidence"]
