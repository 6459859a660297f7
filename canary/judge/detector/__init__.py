"""Does a shard fail? Sequential tests raise alarms, within a stated budget of false alarms.

The input is what became of each heartbeat on each route, and every other trial. The detector decides that a
shard fails, but not why or where. It uses no clock and no random numbers. Begin with `detector.py`.

It works in three steps:

1.  *Streams.* A stream is one kind of failure on one route, or on a group of routes that one fault may hit
    together: all of a sender, of a receiver, of the shard. A group fails in a *slot*, which is one period of
    the schedule, if any of its members does. Multiplying the members' evidence instead would raise a page for
    one lost message, because all receivers miss it together.
2.  *Evidence.* Each stream has a score. A score of 3600 means that a healthy stream looks as bad only once in
    3600 rounds. The evidence against a shard is the weighted sum of its scores. The weights of all shards of
    an agent add up to 1.
3.  *Tier.* A shard becomes SUSPECT, and then PAGE, when its evidence reaches the *budget* of that tier. The
    budget is the accepted time between two false alarms, in rounds: an hour is 3600 rounds of one second.

On a healthy fleet it takes at least A rounds on average until the evidence reaches A, whatever the dependence
between streams. (Less about 25 rounds, because streams start at their steady state and not at 0.) This
follows from the construction and needs no calibration; `tests/judge/detector/test_detector.py` measures it.

A heartbeat is *silent* from its due time until it is *settled*: arrived, missed at the deadline, or excused.
The detector does not wait for the deadline. A silent heartbeat counts at any moment, by how unlikely so long
a silence is. Every other failure arrives as a `Trial` once it has happened. The agent's own delays are
subtracted from a heartbeat's latency and from its silence so far.

detector.py    the interface
schedule.py    when each shard is evaluated
tiers.py       the tier of a shard, and its alarms
shard.py       the state of one shard, with learned_routes.py
live_rounds.py the rounds of one shard, and their scores
rounds.py      the heartbeats of one slot, and how surprising their losses and silences are
trials.py      the streams of all failures except missing heartbeats
streams.py     the scores of the groups of one kind of failure
evidence.py    the score of one stream, with the proof
budget.py      the groups, and their weights
silences.py, latencies.py with histogram.py, losses.py   what is normal; baseline.py stores latencies and loss
agent_delays.py, resends.py, slow_start.py, slow_reads.py   further rules for latency
promise.py     how soon a loss would page, for `canary config --details`, with simulated_loss.py
"""

from canary.judge.detector.detector import Detector, ShardEvidence
from canary.judge.detector.schedule import POLL_S
from canary.judge.detector.shard import QUIET_S
from canary.judge.detector.tiers import SUSPECT_ENDS

__all__ = ["POLL_S", "QUIET_S", "SUSPECT_ENDS", "Detector", "ShardEvidence"]
