"""The text of a log entry for each type of event.

`wall_offset_s` is Unix time minus the agent's monotonic time.
"""

from collections import Counter
from collections.abc import Collection

from canary.events import (
    UNACCEPTED,
    UNKNOWN,
    Alarm,
    Blind,
    ClockWrong,
    IncidentChanged,
    MaintenanceChanged,
    Occasion,
    Probed,
    Stalled,
    Tier,
    Tolerated,
    Tried,
)
from canary.lists import list_text, number_text
from canary.outputs.briefing import briefing, symptom_text
from canary.outputs.functions import failure_text
from canary.outputs.text import (
    NOT_CONFIGURED,
    clock_text,
    maintenance_text,
    route_text,
    shards_text,
)

STALLED = Stalled(0.0, 0.0).reason
"""The reason of a stall whose cause is unknown. The log leaves it out."""


def alarm_text(alarm: Alarm, wall_offset_s: float) -> str:
    if alarm.tier is Tier.OK:
        return f"{alarm.shard} delivers again"
    doubt = "" if alarm.tier is Tier.PAGE else "it seems that "
    since = clock_text(alarm.onset_at + wall_offset_s)
    text = f"{alarm.shard}: {doubt}{symptom_text(alarm.kind)}, since {since}"
    if alarm.routes:
        text += f" on {route_text(alarm.routes[0], alarm.kind)}"
    if len(alarm.routes) > 1:
        text += f" and {number_text(len(alarm.routes) - 1, 'more route')}"
    return text


def resolved_text(changed: IncidentChanged) -> str:
    why = f" Resolved because {NOT_CONFIGURED}." if changed.occasion is Occasion.UNPLANNED else ""
    return f"{briefing(changed.incident).shortened().text}{why}"


def blind_text(blind: Blind, wall_offset_s: float) -> str:
    if blind.over:
        return f"this agent sees again; it was blind for {blind.at - blind.since_at:.0f} s: {blind.reason}"
    if blind.is_start_refused:
        return "nothing is watched, because the chat refuses this agent; an alert is sent"
    since = clock_text(blind.since_at + wall_offset_s)
    effect = "it may miss failures of the chat"
    if blind.silent_shards:
        effect = f"the chat may be down: messages have stopped arriving on {', '.join(blind.silent_shards)}"
    return f"this agent is blind since {since}: {blind.reason}; {effect}"


def wrong_clock_text(wrong: ClockWrong, wall_offset_s: float) -> str:
    if wrong.over:
        return f"the clock of this machine is right again, after {wrong.at - wrong.since_at:.0f} s"
    return f"{wrong.reason}, since {clock_text(wrong.since_at + wall_offset_s)}"


def failed_probe_text(probe: Probed) -> str:
    """Return what follows `1 probe`, such as `of edit failed from n1 to n2: no event`.

    The probe must have failed.
    """
    failures = [observation for observation in probe.observations if observation.failed]
    has_call_failed = failures[0].failed in UNACCEPTED
    is_own_result = all(failure.receiver == probe.sender for failure in failures)
    if has_call_failed or is_own_result:
        where = f"at {node_text(probe.sender.node)}"
    else:
        receivers = {failure.receiver.node for failure in failures}
        where = f"from {node_text(probe.sender.node)} to {nodes_or_count_text(receivers)}"
    return f"of {probe.function} failed {where}: {failure_text(probe)}"


def loss_reason_text(reasons: Counter[tuple[bool, str]]) -> str:
    """Return the most frequent reason why sessions ended.

    A violation of the protocol precedes any other reason. Each key of `reasons` is a pair: whether the shard
    violated its protocol, and the reason.
    """
    (is_violation, reason), _ = max(reasons.items(), key=lambda counted: (counted[0][0], counted[1]))
    return f"{reason} (against the protocol)" if is_violation else reason


def node_text(node: str) -> str:
    return "the chat" if node == UNKNOWN else node


def nodes_with_build_text(nodes: Collection[str], build: str) -> str:
    return nodes_or_count_text(nodes) + ("" if build == UNKNOWN else f" ({build})")


def nodes_or_count_text(nodes: Collection[str]) -> str:
    """Return the names of one or two nodes, or else their number."""
    return list_text(sorted(map(node_text, nodes))) if len(nodes) <= 2 else f"{len(nodes)} nodes"


def forbidden_read_text(call: Tried) -> str:
    return f"configuration error: {call.error}; lost messages cannot be recognised; {call.remedy}"


def maintenance_change_text(changed: MaintenanceChanged) -> str:
    if changed.over:
        return f"The maintenance of {shards_text(changed.window)} has ended: {changed.window.why}"
    return maintenance_text(changed.window)


def stalled_text(stalled: Stalled) -> str:
    # Some faults have no duration, for example a wall clock that was set.
    lasted = f" for {stalled.lasted_s:.1f} s" if stalled.lasted_s else ""
    reason = f": {stalled.reason}" if stalled.reason != STALLED else ""
    return f"this agent could not see{lasted}{reason}; what it did not see then proves nothing"


def tolerated_text(learned: Tolerated) -> str:
    seen = f"{learned.missed} of {learned.settled} heartbeats while no failure was suspected"
    return f"{learned.shard} may lose {learned.loss:.2%} from now on without an alarm: it lost {seen}"
