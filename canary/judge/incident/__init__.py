"""Alarms -> incidents: what kind of failure, where and since when. Incidents are opened, updated and resolved.

Input: outcomes and trials with their labels, lookups in the store and the replay, and alarms. Every change has a
reason in words. This module uses no clock: wall time is monotonic time plus an offset that is given once.

Each cause is one incident (`canary/judge/incident/cause.py`). A rollout that breaks two shards in the same way is one cause and
one notification. A node that dies refuses sends, ends sessions and loses messages, which is one cause as well. Each kind
of failure in an incident is one `Symptom` with an onset, a scope and a recovery of its own. The incident has the name
and the scope of the gravest, unless that was brief beside another one, and is resolved when the last one is over.

In the first seconds two causes may look like one. So an alarm first joins an open incident on the same shard or of the
same kind, and gets an incident of its own once further failures have shown that its place is another one. From then on
each failure is counted in one incident only.

Missing heartbeats are named by the results of their lookups. The scope is found from the failure rates by label
(`canary/judge/incident/scope.py`).
"""

from canary.judge.incident.incidents import RECOUNTED, Incidents

__all__ = [
    "RECOUNTED",
    "Incidents",
]
