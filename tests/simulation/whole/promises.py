"""The promises that whole agents must keep in every simulated run. Each check yields one line for each thing that is wrong."""

import re
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing
from math import inf

from canary.events import ASPECTS, Availability, Change, Incident, Kind
from canary.functions import TEXT
from canary.journal import follow
from canary.journal.sums import MINUTE, slot_of
from canary.journal.sums.reading import sums_between
from canary.judge.ledger import UNKNOWN_ERROR_S
from canary.judge.ledger.calls import CALL_RULES
from tests.simulation.capacity import overloads
from tests.simulation.disruptions import LIVE, Disruption
from tests.simulation.whole.deployment import CHANGES, PROBE_PERIOD_S, shard_in_chat
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.host import Host, Life
from tests.simulation.whole.play import EVIDENCE_S, RECOVERY_MAX_S, Run

RESTARTS_S, ROLLBACK_S = 180.0, 60.0
"""A node may page if it ends its sessions three times within the first time, or twice within the second."""
VISIT_S = 45.0
"""A longer session is that of a canary."""
TEXT_ROUNDS = 12
"""A total loss on some route must be reported within this many rounds and `EVIDENCE_S`."""
FUNCTION_ROUNDS = 5
"""The same for a function that fails on all nodes."""
UNSURE = {"catch_up", "idle_session"}
"""Their rounds are longer than most disruptions."""

OWN_TROUBLES = {"agent stopped", "agent killed", "clock wrong", "stalled", "unplugged", *CHANGES}
"""The disruptions during which an agent may not see everything."""


def failures(run: Run) -> list[str]:
    """Return everything that is wrong with a run; empty if all checks pass."""
    if crashes := [f"stayed up: {text}" for text in stayed_up(run)]:
        return crashes  # all other checks would fail too
    return [f"{check.__name__.replace('_', ' ')}: {text}" for check in CHECKS for text in check(run)]


def stayed_up(run: Run) -> Iterator[str]:
    for host in run.hosts:
        yield from (f"{host.machine.name} ended {crash}" for crash in host.crashes)
    yield from (f"{machine} did not end after SIGTERM" for machine in run.hanging)


def had_no_bug(run: Run) -> Iterator[str]:
    """Check that the agents did not merely survive a bug, and took every configuration."""
    for host in run.hosts:
        for at, line in host.said:
            if re.search(
                r"\bbug\b|stays in effect|cannot resume(?!.*shard is no longer)|set aside what", line
            ):
                yield f"{host.machine.name} at {at:.0f} s: {line}"


def sent_once(run: Run) -> Iterator[str]:
    for name, message in run.site.stage.world.truth.messages.items():
        if message.posts > 1:
            yield f"{name} was sent {message.posts} times"


# --- alerts ----------------------------------------------------------------------------------------------------------


def paged_with_cause(run: Run) -> Iterator[str]:
    for host in run.hosts:
        for life in host.lives:
            for at, event in life.changes:
                incident = event.incident
                if event.change is Change.OPENED and not _has_cause(run, incident, at):
                    yield (
                        f"{host.machine.name} opened {incident.function} {incident.kind.value} on {incident.shards} at {at:.0f} s"
                        f" without cause: {event.reason}; {incident.reason}"
                    )


def _has_cause(run: Run, incident: Incident, at: float) -> bool:
    shards = {shard_in_chat(name) for name in incident.shards}
    if incident.restarting:
        return _most_restarts(run, shards, 0.0, at) > 2
    rounds_s = 2 * run.options.period_s if incident.function == TEXT else 4 * PROBE_PERIOD_S
    if rule := CALL_RULES.get(
        ASPECTS[incident.kind]
    ):  # until then, no client can rule out that the node drains
        rounds_s += rule.outlast * run.site.deployment.config().detection.session_down_s
    recent = [
        disruption
        for disruption in run.disruptions
        if disruption.shard in shards and disruption.touches(at - EVIDENCE_S - rounds_s, at)
    ]
    if incident.function != TEXT:
        return any(
            disruption.grave
            or disruption.kind == "calls refused"
            or incident.function in disruption.functions
            for disruption in recent
        )
    says = {kind for disruption in recent for kind in disruption.says}
    if run.options.chat.access == "balancer" and Kind.DETACHED in says:
        says |= {Kind.UNCONNECTABLE, Kind.UNREADABLE}  # canaries with a session elsewhere meet that node too
    if incident.kind in says:
        return True
    return incident.kind is Kind.DETACHED and (
        _most_restarts(run, shards, at - RESTARTS_S, at) > 2
        or _most_restarts(run, shards, at - ROLLBACK_S, at) > 1
    )


def _most_restarts(run: Run, shards: set[str], from_at: float, until_at: float) -> int:
    # Returns how often the node that did so most often ended all its sessions.
    world = run.site.stage.world
    restarts = Counter(
        node
        for at, node in world.truth.restarts
        if from_at <= at <= until_at and world.nodes[node].shard in shards
    )
    return max(restarts.values(), default=0)


def faults_reported(run: Run) -> Iterator[str]:
    """Check that the webhook got each sure fault that lasted long enough, if nothing else kept the agents from seeing it."""
    for fault in run.disruptions:
        is_whole = fault.share > 0.95 and (fault.says == LIVE or fault.kind == "calls refused")
        is_whole &= run.options.chat.access != "balancer"  # it may send no canary to that node
        due = {TEXT: TEXT_ROUNDS * run.options.period_s + 15} if is_whole else {}
        if fault.place == fault.shard:
            due |= dict.fromkeys(fault.functions - UNSURE, FUNCTION_ROUNDS * PROBE_PERIOD_S + EVIDENCE_S)
        for function, within_s in sorted(due.items()):
            due_at = fault.from_at + within_s
            if fault.until_at <= due_at or not _is_undisturbed(run, fault, due_at):
                continue
            # While an incident of text is open, it stands for the functions of its shard.
            if not (_was_reported(run, fault, function, due_at) or _was_reported(run, fault, TEXT, due_at)):
                yield f"{fault.kind} on {fault.place} at {fault.from_at:.0f} s: no alert about {function} by {due_at:.0f} s"


def _is_undisturbed(run: Run, fault: Disruption, until_at: float) -> bool:
    # A full disk and an absent peer excuse nothing.
    return not any(
        other is not fault
        and (other.shard == fault.shard or other.kind in {*OWN_TROUBLES, "destinations down"})
        and other.touches(fault.from_at - (EVIDENCE_S if other.kind == "destinations down" else 0), until_at)
        for other in run.disruptions
    )


def _was_reported(run: Run, fault: Disruption, function: str, by_at: float) -> bool:
    is_open = {}
    for alert in run.site.internet.alerts:
        if _is_about(alert, {function}, [fault.shard]) and alert.at <= by_at:
            is_open[alert.subject] = alert.at >= fault.from_at or not alert.closes
    return any(is_open.values())


def _is_about(alert: Alert, functions: Iterable[str], shards: Iterable[str]) -> bool:
    named = {shard_in_chat(name) for name in alert.data.get("shards", ())}
    return not alert.functions.isdisjoint(functions) and not named.isdisjoint(map(shard_in_chat, shards))


def incidents_alerted(run: Run) -> Iterator[str]:
    """Check that the webhook got each incident from some agent, unless its agent was killed before it could store or send it."""
    alerts = run.site.internet.alerts
    closed_at = {alert.subject: alert.at if alert.closes else inf for alert in alerts}
    for host in run.hosts:
        machine = host.machine.name
        for life in host.lives:
            for at, event in life.changes:
                if event.change is not Change.OPENED or _is_unwritten(run, machine, at):
                    continue
                incident = event.incident
                about = [alert for alert in alerts if _is_about(alert, incident.functions, incident.shards)]
                if not any(closed_at[alert.subject] >= at for alert in about):
                    yield f"no alert was open for incident {incident.id} of {machine} at {at:.0f} s, or later"


def _is_unwritten(run: Run, machine: str, at: float) -> bool:
    # What happened at this time may be in no journal, because the agent ended before its disk had room.
    return any(
        disruption.kind == "disk full"
        and disruption.place.startswith(machine)
        and disruption.touches(at - 1, at + 1)
        for disruption in run.disruptions
    )


def alerts_closed(run: Run) -> Iterator[str]:
    for alert in run.site.internet.open_alerts():
        summary = alert.body.get("data", alert.body.get("payload"))["summary"]
        yield f"{alert.subject} from {alert.machine} at {alert.at:.0f} s is open {RECOVERY_MAX_S:.0f} s after the end: {summary}"
    for host in run.hosts:
        yield from (f"{host.machine.name}: incident {name} is open" for name in host.open_incidents())


# --- journals --------------------------------------------------------------------------------------------------------


def journals_open(run: Run) -> Iterator[str]:
    for host in run.hosts:
        with closing(sqlite3.connect(host.journal)) as database:
            if (damage := database.execute("PRAGMA integrity_check").fetchone()[0]) != "ok":
                yield f"{host.machine.name}: {damage}"
        with follow(host.journal) as journal:
            for incident in journal.incidents(open_only=True):
                yield f"{host.machine.name}: incident {incident.id} is open in the journal"


def sums_true(run: Run) -> Iterator[str]:
    """Check the deliveries in the sums against the chat's own record, minute by minute.

    Where the agents were undisturbed they must be equal. Elsewhere a journal must not have more than truly arrived.
    """
    for host in run.hosts:
        # What arrives during the visit of a user is not in the sums.
        latencies, of_canaries = (_arrived_by_minute(run, host, has_visits) for has_visits in (True, False))
        delivered, availability = Counter[float](), defaultdict[float, Availability](Availability)
        with follow(host.journal) as journal:
            for summed in sums_between(journal, 0.0, 4e9, MINUTE):
                delivered[slot_of(summed.begin_wall, MINUTE)] += summed.verdicts.get("delivered", 0)
                availability[slot_of(summed.begin_wall, MINUTE)] += summed.deliveries
        if delivered.total() > sum(map(len, latencies.values())):
            yield f"{host.machine.name}: the sums have {delivered.total()} deliveries, more than the chat made"
        deadline_s = host.lives[0].plan.config.heartbeat.deadline_s
        for minute in _undisturbed_minutes(run):
            at = minute - run.site.stage.world.wall_at(0.0)
            place = f"{host.machine.name}: minute from {at:.0f} s"
            # Between two machines, an arrival just after the deadline may be an error of their clocks.
            in_time = sum(latency_s <= deadline_s for latency_s in of_canaries.get(minute, ()))
            nearly = sum(latency_s <= deadline_s + UNKNOWN_ERROR_S for latency_s in latencies.get(minute, ()))
            if not in_time <= delivered[minute] <= nearly:
                yield f"{place}: {delivered[minute]} in the sums, {in_time} in the chat"
            is_healthy = not any(
                fault.shard and fault.touches(at - EVIDENCE_S, at + MINUTE + 20) for fault in run.disruptions
            )
            if availability[minute].arrived > nearly + 1e-6 or (is_healthy and availability[minute].failed):
                yield f"{place}: {availability[minute]} in the sums, {in_time} arrived in the chat"


def _arrived_by_minute(run: Run, host: Host, has_visits: bool) -> dict[float, list[float]]:
    # Returns the latency of each delivery to a canary of this host, by the minute in which its heartbeat was due.
    truth, receivers = run.site.stage.world.truth, run.site.service.receivers
    first_at: dict[tuple[str, str], float] = {}
    for (name, connection), delivery in truth.deliveries.items():
        session = run.site.service.record.connections[connection]
        is_counted = has_visits or not run.options.chat.users or session.until_at - session.from_at > VISIT_S
        if is_counted and receivers[connection].machine is host.machine and delivery.heard_at:
            key = name, delivery.canary
            first_at[key] = min(first_at.get(key, inf), *delivery.heard_at)
    latencies: dict[float, list[float]] = {}
    for (name, _), at in first_at.items():
        heartbeat = truth.messages[name].heartbeat
        latencies.setdefault(slot_of(heartbeat.due_wall, MINUTE), []).append(at - heartbeat.due_at)
    return latencies


def _undisturbed_minutes(run: Run) -> Iterator[float]:
    # Yields the minutes, as Unix times, around which every host had one agent with the right time.
    start_wall = run.site.stage.world.wall_at(0.0)
    for minute in range(int(slot_of(start_wall, MINUTE)) + MINUTE, int(start_wall + run.stopped_at), MINUTE):
        from_at, until_at = minute - start_wall - 20, minute - start_wall + MINUTE + 20
        is_troubled = any(
            disruption.kind in OWN_TROUBLES and disruption.touches(from_at, until_at)
            for disruption in run.disruptions
        )
        if not is_troubled and all(
            any(_covers(life, from_at, until_at) for life in host.lives) for host in run.hosts
        ):
            yield minute


def _covers(life: Life, from_at: float, until_at: float) -> bool:
    return life.from_at <= from_at and until_at <= life.until_at and not life.clock_error_s


def harmed_nothing(run: Run) -> Iterator[str]:
    for shard, store in run.site.service.stores.shards.items():
        yield from (f"{shard}: {name} of a person was deleted" for name in store.lost())


def spared(run: Run) -> Iterator[str]:
    return overloads(run.site.stage.world.queues)


CHECKS = (
    had_no_bug,
    sent_once,
    paged_with_cause,
    faults_reported,
    incidents_alerted,
    alerts_closed,
    journals_open,
    sums_true,
    harmed_nothing,
    spared,
)
