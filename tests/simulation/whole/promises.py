"""The promises that whole agents must keep in every simulated run.

Each check yields one line for each thing that is wrong.
"""

import re
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing
from math import inf
from typing import NamedTuple

from canary.events import Availability, Change, Heartbeat, Incident, Kind
from canary.functions import TEXT
from canary.journal import follow
from canary.journal.sums import MINUTE, slot_of
from canary.journal.sums.reading import sums_between
from canary.outputs.briefing.figures import result_rows
from tests.simulation.capacity import overloads
from tests.simulation.disruptions import LIVE, Disruption
from tests.simulation.tolerances import REMOTE_SEND_ERROR_S
from tests.simulation.whole import exemptions
from tests.simulation.whole.deployment import CHANGES, PROBE_PERIOD_S, shard_in_chat
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.evidence import Evidence, all_uses
from tests.simulation.whole.green import green_only_if_tested
from tests.simulation.whole.host import Host, Life
from tests.simulation.whole.play import EVIDENCE_S, RECOVERY_MAX_S, Run
from tests.simulation.whole.record import Use

RESTARTS_S, ROLLBACK_S = 180.0, 60.0
"""A node may page if it ends its sessions three times within the first time, or twice within the second."""
VISIT_S = 45.0
"""A longer session is that of a canary."""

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


# --- alerts -------------------------------------------------------------------------------------------------


def paged_with_cause(run: Run) -> Iterator[str]:
    for host in run.hosts:
        for life in host.lives:
            for at, event in life.changes:
                incident = event.incident
                if event.change is Change.OPENED and not _has_cause(run, incident, at):
                    yield (
                        f"{host.machine.name} opened {incident.function} {incident.kind.value} on "
                        f"{incident.shards} at {at:.0f} s without cause: {event.reason}; {incident.reason}"
                    )


def _has_cause(run: Run, incident: Incident, at: float) -> bool:
    shards = {shard_in_chat(name) for name in incident.shards}
    if incident.coverage:
        return incident.is_ticket  # `tickets.py` checks its claim
    if incident.restarting:
        return _most_restarts(run, shards, 0.0, at) > 2
    rounds_s = 2 * run.options.period_s if incident.function == TEXT else 4 * PROBE_PERIOD_S
    rounds_s += exemptions.drain_s(run, incident.kind)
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
    if Kind.DETACHED in says and run.options.chat.access == "balancer":
        # Canaries with a session elsewhere may have met that node too.
        calls = (use for use in run.site.service.record.calls if at - EVIDENCE_S - rounds_s < use.at < at)
        met = {kind for use in calls if use.function == TEXT for kind in use.kinds}
        says |= met & {Kind.UNCONNECTABLE, Kind.UNREADABLE}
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


class Proof(NamedTuple):
    """A time that proves a fault."""

    from_at: float
    until_at: float
    machine: str = ""
    """That whose uses have failed. Empty if any use must fail."""


def faults_reported(run: Run) -> Iterator[str]:
    """Check that the webhook got each fault that the canaries have met, or must have met, often enough."""
    uses = all_uses(run)
    plans = [life.plan for host in run.hosts for life in host.lives]
    spares = {name for plan in plans for names in plan.spare_users.values() for name in names}
    failed = [use for use in uses if use.kinds]
    # A visitor that cannot connect has lost no session. Its attempt still counts.
    failed = [use for use in failed if use.what != "session" or use.sender.user.name not in spares]
    for fault in run.disruptions:
        for function in (TEXT, *sorted(fault.functions)):
            wait_s = exemptions.known_s(run, TEXT) if function == TEXT else EVIDENCE_S
            if fault.kind in ("user banned", "accounts deaf"):
                wait_s += exemptions.CROSS_CHECK_S
            met = [use for use in failed if _may_be_by(fault, function, use)]
            proofs = [*_sure_spans(run, fault, function), *_met_spans(run, function, met)]
            waited = (proof._replace(until_at=proof.until_at + wait_s) for proof in proofs)
            usable = (
                one.until_at
                for one in sorted(waited, key=lambda one: one.until_at)
                if _could_report(run, fault, one)
                and not exemptions.is_by_text(run, fault, function, failed, one.from_at, one.until_at)
            )
            due_at = next(usable, inf)
            if due_at >= fault.until_at:
                continue
            if not _was_reported(Evidence(run, [fault.shard], uses), fault, function, met, due_at):
                name = f"{fault.kind} on {fault.place} at {fault.from_at:.0f} s"
                yield f"{name}: no alert about {function} by {due_at:.0f} s"


def _rounds_of(run: Run, function: str) -> tuple[int, float]:
    """Return the number of rounds that prove a failure, and their period."""
    if function == TEXT:
        return exemptions.PROVING, run.options.period_s
    return exemptions.PROVING_PROBES, exemptions.probe_period_s(run, function)


def _sure_spans(run: Run, fault: Disruption, function: str) -> Iterator[Proof]:
    """Yield the time that proves a total failure. It needs no use, so an agent that stops testing fails."""
    rounds, period_s = _rounds_of(run, function)
    until_at = fault.from_at + exemptions.reach_s(run, fault) + rounds * period_s
    is_total = fault.share > 0.95 and (fault.says == LIVE or fault.kind == "calls refused")
    is_avoidable = exemptions.may_be_unlisted(run, fault, until_at)
    if (is_total or function != TEXT) and not is_avoidable:
        yield Proof(fault.from_at, until_at)


def _may_be_by(fault: Disruption, function: str, failed: Use) -> bool:
    if failed.cause == "deaf account" and fault.kind != "accounts deaf":
        return False
    is_there = shard_in_chat(failed.sender.user.shard) == fault.shard and fault.touches(failed.at, failed.at)
    return is_there and failed.function == function and (function != TEXT or bool(failed.kinds & fault.says))


def _met_spans(run: Run, function: str, met: list[Use]) -> Iterator[Proof]:
    """Yield each time in which the uses of one agent have failed in enough rounds to prove a fault."""
    rounds, period_s = _rounds_of(run, function)
    series = defaultdict[tuple[str, float], dict[float, float]](dict)
    for use in met:
        drain_s = max(exemptions.drain_s(run, kind) for kind in use.kinds)
        dns_s = max(exemptions.stale_dns_s(run, kind) for kind in use.kinds)
        drain_s = max(drain_s, dns_s - rounds * period_s)  # the rounds pass meanwhile
        series[use.receiver.machine, drain_s].setdefault(use.at // period_s, use.at)
    for (machine, drain_s), first_of_rounds in series.items():
        times = list(first_of_rounds.values())
        for first_at, last_at in zip(times, times[rounds - 1 :], strict=False):
            yield Proof(first_at, last_at + drain_s, machine)


def _could_report(run: Run, fault: Disruption, proof: Proof) -> bool:
    from_at, until_at, machine = proof
    if exemptions.cannot_send(run, min(from_at, until_at - EVIDENCE_S), until_at):
        return False
    has_witness = bool(machine) and not exemptions.has_restarted(run, machine, from_at, until_at)
    return has_witness or not exemptions.has_no_sender(run, fault.shard, from_at, until_at)


def _was_reported(evidence: Evidence, fault: Disruption, function: str, met: list[Use], by_at: float) -> bool:
    """Return True if a message describes the kind and place of this fault. `met` may have failed by it."""
    alerts = evidence.run.site.internet.alerts
    about = [one for one in alerts if _is_about(one, {function}, [fault.shard])]
    before = {alert.subject: alert for alert in about if alert.at < fault.from_at}
    since = [alert for alert in about if fault.from_at <= alert.at <= by_at]
    reported = [one.incident for one in before.values() if one.is_of_failure and not one.incident.has_stopped]
    reported += [one.incident for one in since if one.is_of_failure and one.incident.is_failing]
    if function != TEXT:  # `messages.py` judges its place
        return any(
            part.function == function and part.is_failing for one in reported for part in one.by_function
        )
    if not reported and not any(one.is_of_failure and one.incident.has_paused for one in before.values()):
        return False
    # The reader of an open alert gets the next message after a pause.
    update_at = by_at + exemptions.LAST_S
    reported += [one.incident for one in about if by_at < one.at <= update_at and one.is_of_failure]
    is_excused = fault.until_at < update_at or not _could_report(evidence.run, fault, Proof(by_at, update_at))
    there = [use for use in met if fault.place in use.place] or met
    return is_excused or any(_describes_any(evidence, one, there) for one in reported)


def _describes_any(evidence: Evidence, incident: Incident, failed: list[Use]) -> bool:
    rows = (row for row in result_rows(incident) if row.hurts)
    kinds = {incident.kind, *incident.also, *(row.kind for row in rows)}
    has_any_kind = incident.users or incident.outages
    return any((has_any_kind or use.kinds & kinds) and evidence.describes(incident, use) for use in failed)


def _is_about(alert: Alert, functions: Iterable[str], shards: Iterable[str]) -> bool:
    named = {shard_in_chat(name) for name in alert.data.get("shards", ())}
    return not alert.functions.isdisjoint(functions) and not named.isdisjoint(map(shard_in_chat, shards))


def incidents_alerted(run: Run) -> Iterator[str]:
    """Check that the webhook got each incident from some agent, unless its agent was killed before it could
    store or send it.
    """
    alerts = run.site.internet.alerts
    closed_at = {alert.subject: alert.at if alert.closes else inf for alert in alerts}
    for host in run.hosts:
        machine = host.machine.name
        for life in host.lives:
            for at, event in life.changes:
                if event.change is not Change.OPENED or exemptions.is_unwritten(run, machine, at):
                    continue
                incident = event.incident
                about = [alert for alert in alerts if _is_about(alert, incident.functions, incident.shards)]
                if not any(closed_at[alert.subject] >= at for alert in about):
                    yield f"no alert was open for incident {incident.id} of {machine} at {at:.0f} s, or later"


def alerts_closed(run: Run) -> Iterator[str]:
    for alert in run.site.internet.open_alerts():
        if exemptions.is_forgotten(run, alert, run.stopped_at):
            continue
        summary = alert.body.get("data", alert.body.get("payload"))["summary"]
        yield (
            f"{alert.subject} from {alert.machine} at {alert.at:.0f} s is open {RECOVERY_MAX_S:.0f} s after "
            f"the end: {summary}"
        )
    for host in run.hosts:
        yield from (f"{host.machine.name}: incident {name} is open" for name in host.open_incidents())


def unproven_ends_left_open(run: Run) -> Iterator[str]:
    """Check that a lone agent neither resolves an alert after `CLOSED`, nor pages under its key again."""
    if len(run.hosts) > 1 or run.options.is_scheduled:
        return  # a peer that is cut off, or a run with another journal, cannot know of that message
    closed = set()
    for alert in (one for one in run.site.internet.alerts if one.destination == "pager"):
        if (action := alert.body["event_action"]) == "closed":
            closed.add(alert.subject)
        elif alert.subject in closed:
            yield f"{action} for {alert.subject} at {alert.at:.0f} s"


# --- journals -----------------------------------------------------------------------------------------------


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

    Where the agents were undisturbed they must be equal. Elsewhere a journal must not have more than truly
    arrived.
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
            yield f"{host.machine.name}: the sums have {delivered.total()} deliveries; the chat made fewer"
        deadline_s = host.lives[0].plan.config.heartbeat.deadline_s
        for minute in _undisturbed_minutes(run):
            if (at := minute - run.site.stage.world.wall_at(0.0)) < max(host.journal_lost_at, default=0.0):
                continue
            place = f"{host.machine.name}: minute from {at:.0f} s"
            # Between two machines, an arrival just after the deadline may be an error of their clocks.
            in_time = sum(latency_s <= deadline_s for latency_s in of_canaries.get(minute, ()))
            nearly = sum(
                latency_s <= deadline_s + REMOTE_SEND_ERROR_S for latency_s in latencies.get(minute, ())
            )
            if not in_time <= delivered[minute] <= nearly:
                yield f"{place}: {delivered[minute]} in the sums, {in_time} in the chat"
            is_healthy = not any(
                fault.shard and fault.touches(at - EVIDENCE_S, at + MINUTE + 20) for fault in run.disruptions
            )
            if availability[minute].arrived > nearly + 1e-6 or (is_healthy and availability[minute].failed):
                yield f"{place}: {availability[minute]} in the sums, {in_time} arrived in the chat"


def _arrived_by_minute(run: Run, host: Host, has_visits: bool) -> dict[float, list[float]]:
    # Returns the latency of each delivery to a canary of this host, by the minute in which its heartbeat was
    # due.
    truth, receivers = run.site.stage.world.truth, run.site.service.receivers
    first_at: dict[tuple[str, str], float] = {}
    for (name, connection), delivery in truth.deliveries.items():
        session = run.site.service.record.connections[connection]
        is_counted = has_visits or not run.options.chat.users or session.until_at - session.from_at > VISIT_S
        if session.party.user.is_reserve and not has_visits:  # it reads on for a moment after its withdrawal
            due_at = truth.messages[name].heartbeat.due_at
            lives = (life for life in host.lives if life.from_at <= due_at <= life.until_at)
            is_counted = any(session.party.user in life.members_at(due_at) for life in lives)
        if is_counted and receivers[connection].machine is host.machine and delivery.heard_at:
            key = name, delivery.canary
            first_at[key] = min(first_at.get(key, inf), *delivery.heard_at)
    latencies: dict[float, list[float]] = {}
    copies = Counter[str]()
    for (name, _), at in first_at.items():
        heartbeat = truth.messages[name].heartbeat
        copies[name] += 1
        if run.options.chat.users and not has_visits and copies[name] > _member_count(host, heartbeat):
            continue  # a canary that changes its account has a session of each for a moment
        latencies.setdefault(slot_of(heartbeat.due_wall, MINUTE), []).append(at - heartbeat.due_at)
    return latencies


def _member_count(host: Host, heartbeat: Heartbeat) -> int:
    lives = (life for life in host.lives if life.from_at <= heartbeat.due_at <= life.until_at)
    return sum(one.shard == heartbeat.shard for life in lives for one in life.members_at(heartbeat.due_at))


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
    unproven_ends_left_open,
    journals_open,
    sums_true,
    green_only_if_tested,
    harmed_nothing,
    spared,
)
