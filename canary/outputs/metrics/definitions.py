"""Defines each metric of an agent.

Labels have no ids and no error texts. The plan bounds their values, and `nodes.py` the names from a shard.
"""

from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

from canary.outputs.metrics.histogram import Histogram


class MetricType(Enum):
    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


class Instrument(NamedTuple):
    """The definition of one metric: name, type, unit, labels and description.

    `name` and `unit` follow OpenTelemetry.
    """

    name: str
    form: MetricType
    unit: str
    labels: tuple[str, ...]
    meaning: str


LabelValues = tuple[str, ...]
"""Values of an instrument's labels, in the order of `Instrument.labels`."""


class Family(NamedTuple):
    """A metric with its current values, one for each combination of labels."""

    instrument: Instrument
    points: Sequence[tuple[LabelValues, float | Histogram]]


ROUTE = ("shard", "sender", "receiver", "sender_region", "receiver_region")
NODE_END = ("shard", "node", "end")

SENT = Instrument(
    "canary.heartbeats.sent",
    MetricType.COUNTER,
    "",
    ("shard", "sender"),
    "Heartbeats sent: their request was written to the connection.",
)
SKIPPED = Instrument(
    "canary.heartbeats.skipped",
    MetricType.COUNTER,
    "",
    ("shard", "sender"),
    "Heartbeats that were due and not sent. They are never counted as missing messages.",
)
ANSWERED = Instrument(
    "canary.heartbeats.answered",
    MetricType.COUNTER,
    "",
    ("shard", "sender", "answer"),
    "The shard's responses to heartbeats: `accepted`, `refused`, or `unanswered`.",
)
DELIVERIES = Instrument(
    "canary.deliveries",
    MetricType.COUNTER,
    "",
    (*ROUTE, "verdict"),
    "Heartbeats by route (sender and receiver) and by their first verdict.",
)
DUE = Instrument(
    "canary.availability.deliveries",
    MetricType.COUNTER,
    "",
    ("shard", "sender_region", "receiver_region", "result"),
    "Deliveries that were due by the plan: `arrived` in time, `failed` (also unsent, or without a session), "
    "`replaced` (between two sessions during a deploy) or `unwatched` (a fault of canary). "
    "Availability is arrived / (arrived + failed).",
)
UPGRADES = Instrument(
    "canary.deliveries.upgraded",
    MetricType.COUNTER,
    "",
    ("shard", "was", "verdict"),
    "Verdicts that a later fact changed. `canary.deliveries` still counts the first verdict, "
    "because a counter never decreases.",
)
TRIALS = Instrument(
    "canary.trials",
    MetricType.COUNTER,
    "",
    ("shard", "aspect", "result"),
    "Checks other than arrival in time, by aspect (arrival, send, look, session, leak, connect, "
    "read) and result: `ok`, or the kind of failure.",
)
LATENCY = Instrument(
    "canary.delivery.latency",
    MetricType.HISTOGRAM,
    "s",
    ("shard", "sender_region", "receiver_region"),
    "Time from the moment a heartbeat was due to its receipt, for heartbeats received in time. If another "
    "agent sent it and the clocks cannot be compared (see `canary.latency.error`), "
    "the time counts from the fastest delivery.",
)
NODE_DELIVERIES = Instrument(
    "canary.node.deliveries",
    MetricType.COUNTER,
    "",
    (*NODE_END, "result"),
    "Deliveries of accepted heartbeats: `in_time`, or `missed` at the deadline. Each counts for the node at "
    "each `end`: `sender` and `receiver`. A node's series go a minute after its last delivery. Above 200 "
    "nodes in a shard, the rest is named `other`.",
)
NODE_SENDS = Instrument(
    "canary.node.sends",
    MetricType.COUNTER,
    "",
    ("shard", "node", "result"),
    "Heartbeats sent through the node: `accepted`, or `failed` if they were refused or got no answer.",
)
NODE_LATE = Instrument(
    "canary.node.late", MetricType.COUNTER, "", NODE_END, "The missed deliveries that arrived later."
)
NODE_LATENCY = Instrument(
    "canary.node.latency",
    MetricType.HISTOGRAM,
    "s",
    NODE_END,
    "Time from the send to the receipt, also of late deliveries.",
)
NODE_BUILD = Instrument(
    "canary.node.info",
    MetricType.GAUGE,
    "",
    ("shard", "node", "build"),
    "Always 1. The build that the node reports, or `unknown`.",
)
LATENCY_ERROR = Instrument(
    "canary.latency.error",
    MetricType.GAUGE,
    "s",
    ("shard",),
    "Largest error of the latencies on a shard whose senders run in other agents, "
    "because their machines have clocks of their own; absent while the clocks cannot be compared.",
)
SEND_LAG = Instrument(
    "canary.send.lag",
    MetricType.HISTOGRAM,
    "s",
    ("shard",),
    "Time from the moment a heartbeat was due to its send: the agent's own delay.",
)
SEND_DURATION = Instrument(
    "canary.send.duration",
    MetricType.HISTOGRAM,
    "s",
    ("shard", "sender_region"),
    "Time from the request to the shard's response.",
)
AVAILABILITY = Instrument(
    "canary.availability",
    MetricType.GAUGE,
    "1",
    ("shard",),
    "Share of the deliveries due in the last 10 s that arrived in time, as on the live page; "
    "absent if over a quarter of those from each sending region were not watched.",
)
REACH = Instrument(
    "canary.reach",
    MetricType.GAUGE,
    "1",
    ("shard",),
    "The same share over the last minute.",
)
EXERCISED = Instrument(
    "canary.route.exercised",
    MetricType.GAUGE,
    "s",
    ("shard", "sender", "receiver"),
    "Unix time of the last heartbeat on this route that counted for or against the shard; "
    "0 if there was none.",
)
SESSIONS = Instrument(
    "canary.sessions",
    MetricType.GAUGE,
    "",
    ("shard", "region", "state"),
    "Test clients by the state of their session: `attached` or `detached`.",
)
NODES_LISTED = Instrument(
    "canary.nodes.listed",
    MetricType.GAUGE,
    "",
    ("shard",),
    "The addresses in the name of a shard with `address_per_node`: in Kubernetes, its ready pods.",
)
ROUND_TRIP = Instrument(
    "canary.network.round_trip",
    MetricType.GAUGE,
    "s",
    ("shard",),
    "TCP's round trip to the shard: the network's part of a latency within the region. Absent if not known.",
)
PACKETS = Instrument(
    "canary.network.packets",
    MetricType.COUNTER,
    "",
    ("shard",),
    "TCP packets with data, to and from the shard.",
)
PACKETS_RESENT = Instrument(
    "canary.network.packets.resent",
    MetricType.COUNTER,
    "",
    ("shard",),
    "TCP packets that were resent to the shard, or that arrived from it out of order.",
)
SESSIONS_ENDED = Instrument(
    "canary.sessions.ended",
    MetricType.COUNTER,
    "",
    ("shard", "region", "violation"),
    "Sessions that were lost or silent. `violation` is `yes` if the shard broke its own protocol.",
)
EVIDENCE = Instrument(
    "canary.evidence",
    MetricType.GAUGE,
    "",
    ("shard", "kind"),
    "Evidence of a failure: how many periods of normal operation it would take, on average, "
    "to see this once by chance.",
)
TIER = Instrument(
    "canary.tier",
    MetricType.GAUGE,
    "",
    ("shard",),
    "State of the shard's text messages according to the detector: 0 OK, 1 SUSPECT or a ticket, 2 PAGE.",
)
INCIDENTS = Instrument(
    "canary.incidents",
    MetricType.COUNTER,
    "",
    ("kind",),
    "Incidents of text messages opened since the agent started.",
)
INCIDENTS_OPEN = Instrument(
    "canary.incidents.open",
    MetricType.GAUGE,
    "",
    ("shard", "kind"),
    "Open incidents of text messages that page, counted on each shard that they affect.",
)
INCIDENT_SHARE = Instrument(
    "canary.incident.share",
    MetricType.GAUGE,
    "1",
    ("shard", "function", "kind", "failure", "nodes", "builds"),
    "The share in the alert of an open incident; 0 once the failure has stopped. The last three labels are "
    "text for people: what fails, and what the alert blames.",
)
RUNBOOK = Instrument(
    "canary.runbook.info",
    MetricType.GAUGE,
    "",
    ("url",),
    "Always 1. The address of the runbooks, as in canary's own alerts. Absent if those have no link.",
)
SLOW_TICKETS = Instrument(
    "canary.slow.tickets",
    MetricType.GAUGE,
    "",
    ("shard",),
    "Open slowdowns of text messages that only make a ticket, because `[detection] slow_pages` is false.",
)
RECOVERING = Instrument(
    "canary.recovering",
    MetricType.GAUGE,
    "",
    ("shard",),
    "1 if the text messages of the shard have open incidents, and the failure of each has stopped. "
    "They still count as open.",
)
PROBES = Instrument(
    "canary.probe.results",
    MetricType.COUNTER,
    "",
    ("shard", "function", "sender_node", "receiver_node", "result"),
    "Results of probes, one for each user that had to see one: `ok`, `failed` or `unjudged`. "
    "A node has its configured name; behind a load balancer, that of the probing user stands for it.",
)
PROBE_LATENCY = Instrument(
    "canary.probe.latency",
    MetricType.HISTOGRAM,
    "s",
    ("shard", "function"),
    "Time until the result of a probe was seen, for those that worked.",
)
REPLY_FIRST_CHUNK = Instrument(
    "gen_ai.client.operation.time_to_first_chunk",
    MetricType.HISTOGRAM,
    "s",
    ("shard",),
    "Time from a question of the function `reply` to the first text of its reply.",
)
REPLY_PAUSE = Instrument(
    "canary.reply.longest_pause",
    MetricType.HISTOGRAM,
    "s",
    ("shard",),
    "The longest pause within each reply that has ended.",
)
REPLY_TOTAL = Instrument(
    "gen_ai.client.operation.duration",
    MetricType.HISTOGRAM,
    "s",
    ("shard",),
    "Time from a question to the end of its reply, for those that were complete and right.",
)
FUNCTION_STATE = Instrument(
    "canary.function.state",
    MetricType.GAUGE,
    "",
    ("shard", "function"),
    "State of a probed function: 0 works, 1 not measured, 2 its last probes failed, 3 a ticket is open, "
    "4 it pages.",
)
FUNCTION_INCIDENTS = Instrument(
    "canary.function.incidents.open",
    MetricType.GAUGE,
    "",
    ("shard", "function", "severity"),
    "Open incidents of a probed function. One that lists several counts for each. "
    "`severity` is `page` or `ticket`.",
)
FUNCTION_RECOVERING = Instrument(
    "canary.function.recovering",
    MetricType.GAUGE,
    "",
    ("shard", "function"),
    "1 if a probed function has open incidents, and its failure has stopped in each.",
)
MAINTENANCE = Instrument(
    "canary.maintenance",
    MetricType.GAUGE,
    "",
    ("shard",),
    "1 while maintenance of the shard is in effect, so that no alert about it is sent, else 0.",
)
BLIND = Instrument(
    "canary.blind",
    MetricType.GAUGE,
    "",
    (),
    "1 while the agent cannot judge all its shards because of a long problem of its own, else 0.",
)
CLOCK_WRONG = Instrument(
    "canary.clock.wrong",
    MetricType.GAUGE,
    "",
    (),
    "1 while the clock of the agent's machine is wrong by seconds, "
    "compared with those of the chat servers or of other agents, else 0.",
)
STALLS = Instrument(
    "canary.stalls",
    MetricType.COUNTER,
    "",
    (),
    "Times when the agent could not do its own work, for example because its host stalled.",
)
STALLED_TIME = Instrument(
    "canary.stalled.time",
    MetricType.COUNTER,
    "s",
    (),
    "Total time in which the agent could not do its own work.",
)
LOOP_LAG = Instrument(
    "canary.loop.lag",
    MetricType.HISTOGRAM,
    "s",
    (),
    "Delay with which the agent's event loop wakes from a sleep.",
)
COLLECTION_PAUSE = Instrument(
    "canary.collection.pause",
    MetricType.HISTOGRAM,
    "s",
    (),
    "Pauses in which Python collects garbage and the agent does nothing else.",
)
ROUTES = Instrument(
    "canary.plan.routes",
    MetricType.GAUGE,
    "",
    ("shard",),
    "Routes (pairs of sender and receiver) in the plan.",
)
JOURNAL_WAITING = Instrument(
    "canary.journal.waiting",
    MetricType.GAUGE,
    "",
    ("follower",),
    "Backlog of each reader of the journal (traces, alerts): rows that it has not yet delivered.",
)
DROPPED = Instrument(
    "canary.journal.dropped",
    MetricType.COUNTER,
    "",
    ("what",),
    "Journal rows deleted or lost: pruned (`heartbeats`, `probes`, `transitions`), pruned before a reader "
    "had them (`unread_...`), rejected for good by their destination (`refused_...`), "
    "refused by the disk for too long (`unwritten`).",
)
JOURNAL_SIZE = Instrument(
    "canary.journal.size",
    MetricType.GAUGE,
    "By",
    (),
    "Size of the journal on disk, including its write-ahead log.",
)
RELOAD_FAILED = Instrument(
    "canary.reload.failed",
    MetricType.GAUGE,
    "",
    (),
    "1 if the last reload failed, so that the agent runs with an earlier configuration than "
    "that in its file.",
)
BUGS = Instrument(
    "canary.bugs",
    MetricType.COUNTER,
    "",
    ("part",),
    "Bugs in canary that have interrupted a part of the agent, which then started again. "
    "A part without a bug has no series.",
)
BUILD = Instrument(
    "canary.build.info", MetricType.GAUGE, "", ("version",), "Always 1. The label is the version of canary."
)
CPU = Instrument(
    "process.cpu", MetricType.COUNTER, "s", (), "CPU time of the agent, without the trace exporter."
)
MEMORY = Instrument(
    "process.resident_memory", MetricType.GAUGE, "By", (), "Resident memory of the agent. Only on Linux."
)
STARTED = Instrument("process.start_time", MetricType.GAUGE, "s", (), "Unix time at which the agent started.")

INSTRUMENTS = tuple(value for value in dict(globals()).values() if isinstance(value, Instrument))

OF_REPLIES = (REPLY_FIRST_CHUNK, REPLY_PAUSE, REPLY_TOTAL)
OF_FUNCTIONS = (PROBES, PROBE_LATENCY, FUNCTION_STATE, FUNCTION_INCIDENTS, FUNCTION_RECOVERING, *OF_REPLIES)
"""The instruments that only an agent with probes has. `functions.py` counts them."""
