"""Computes the metrics of the probed functions.

The plan bounds their series, and an agent without probes has none.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence

from canary.events import (
    UNKNOWN,
    EventHandlers,
    FailureRecord,
    Incident,
    Observation,
    Probed,
    ReplyPart,
)
from canary.functions import Trait
from canary.judge.incident.across_agents import all_recover
from canary.outputs.functions import FUNCTION_STATES, PAGE, TICKET, LatestProbes, incident_state
from canary.outputs.metrics.definitions import (
    FUNCTION_INCIDENTS,
    FUNCTION_RECOVERING,
    FUNCTION_STATE,
    PROBE_LATENCY,
    PROBES,
    REPLY_FIRST_CHUNK,
    REPLY_PAUSE,
    REPLY_TOTAL,
    Family,
    LabelValues,
)
from canary.outputs.metrics.histogram import Histogram
from canary.probe_plan import ProbeGroup

WORKED, FAILED, UNJUDGED = "ok", "failed", "unjudged"
RESULTS = (WORKED, FAILED, UNJUDGED)
"""The values of the label `result`."""

REPLY_INSTRUMENTS = {
    ReplyPart.FIRST_CHUNK: REPLY_FIRST_CHUNK,
    ReplyPart.LONGEST_PAUSE: REPLY_PAUSE,
    ReplyPart.TOTAL: REPLY_TOTAL,
}


class FunctionMetrics:
    """Counts the results of the probes in `groups`.

    Pass every event to `handlers`, and call `families` at any time.
    """

    def __init__(self, groups: Sequence[ProbeGroup]) -> None:
        self._latest = LatestProbes(groups)
        self._nodes: dict[str, str] = {}
        """Prober -> the label of its node."""
        self._latencies: dict[tuple[str, str], Histogram] = {}
        """By shard and function."""
        self._replies: dict[ReplyPart, dict[LabelValues, Histogram]] = {part: {} for part in ReplyPart}
        self._results = Counter[LabelValues]()
        for group in groups:
            self._add_series(group)
        self.handlers = EventHandlers({Probed: self._probed})

    def _add_series(self, group: ProbeGroup) -> None:
        # Each series begins at 0, because Prometheus sees no increase in a counter whose first value is 1.
        shard, function = group.shard, group.function.name
        for prober in group.canaries:
            self._nodes[prober.name] = prober.node or prober.name
        self._latencies[shard, function] = Histogram()
        if Trait.COSTS_MONEY in group.function.traits:
            for by_shard in self._replies.values():
                by_shard[shard,] = Histogram()
        for route in group.routes:
            sender_node, receiver_node = self._nodes[route.sender], self._nodes[route.receiver]
            for result in RESULTS:
                self._results[shard, function, sender_node, receiver_node, result] = 0

    def _probed(self, probed: Probed) -> None:
        self._latest.observe(probed)
        for part, took_s in probed.reply_times_s.items():
            self._replies[part][probed.shard,].observe(took_s)
        sender_node = self._nodes.get(probed.sender.canary, UNKNOWN)
        for observation in probed.observations:
            receiver_node = self._nodes.get(observation.receiver.canary, UNKNOWN)
            result = _result_of(observation)
            # A leak is on no route, so its series begins here.
            self._results[probed.shard, probed.function, sender_node, receiver_node, result] += 1
            if result == WORKED and observation.latency_s is not None:
                self._latencies[probed.shard, probed.function].observe(observation.latency_s)

    def families(self, now: float, open_incidents: Sequence[Incident]) -> list[Family]:
        """Return the metrics with their current values. `now` is on the agent's monotonic clock."""
        if not self._latencies:
            return []
        states = [
            ((status.shard, status.function), FUNCTION_STATES.index(status.state))
            for status in self._latest.statuses(now, open_incidents)
        ]
        parts = _parts_by_labels(open_incidents)
        incidents = [
            ((*labels, severity), sum(incident_state([part]) == severity for part in parts[labels]))
            for labels in self._latencies
            for severity in (PAGE, TICKET)
        ]
        recovering = [(labels, int(all_recover(parts[labels]))) for labels in self._latencies]
        return [
            Family(PROBES, list(self._results.items())),
            Family(PROBE_LATENCY, list(self._latencies.items())),
            Family(FUNCTION_STATE, states),
            Family(FUNCTION_INCIDENTS, incidents),
            Family(FUNCTION_RECOVERING, recovering),
            *(Family(REPLY_INSTRUMENTS[part], [*of.items()]) for part, of in self._replies.items() if of),
        ]


def _parts_by_labels(incidents: Sequence[Incident]) -> defaultdict[LabelValues, list[FailureRecord]]:
    parts = defaultdict[LabelValues, list[FailureRecord]](list)
    for part in (part for incident in incidents for part in incident.open_parts):
        for shard in part.shards:
            parts[shard, part.function].append(part)
    return parts


def _result_of(observation: Observation) -> str:
    if observation.failed:
        return FAILED
    return WORKED if observation.is_judged else UNJUDGED
