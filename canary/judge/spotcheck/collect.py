"""Collects the result of a spot check from its events."""

from collections.abc import Iterable, Mapping, Sequence
from math import inf

from canary.events import (
    FAILED,
    Acked,
    Alive,
    Attached,
    CanaryName,
    Closed,
    Detached,
    Event,
    Labels,
    NodesReached,
    PeopleFound,
    Probed,
    Rate,
    Received,
    Rule,
    Scope,
    Sent,
    Settled,
    Skipped,
    Stalled,
    Tried,
)
from canary.judge.availability import counts_of_run, total
from canary.judge.place.evident import refine_by_nodes
from canary.judge.place.explain import FEW_CHANNELS, explain
from canary.judge.place.scope import Cells, rated
from canary.judge.record.rates import rates_of
from canary.judge.spotcheck.functions import check_functions
from canary.judge.spotcheck.latency import LatencyLimit
from canary.judge.spotcheck.result import JUDGED, SpotCheckResult
from canary.probe_plan import ProbeGroup


def of_type[E](events: Iterable[Event], kind: type[E]) -> list[E]:
    return [event for event in events if isinstance(event, kind)]


def judge_spot_check(
    events: Iterable[Event],
    troubles: Mapping[CanaryName, str] | None,
    limits: Sequence[LatencyLimit] = (),
    probes: Sequence[ProbeGroup] = (),
    min_nodes: Mapping[str, int] = {},
) -> SpotCheckResult:
    """Return the result of `canary check`, given all its events.

    `troubles` has the error text of each canary that could not connect, or is None if the check was
    interrupted. `probes` are those of the plan. `SpotCheckResult` explains each field that is set here.
    """
    events = list(events)
    # A heartbeat is closed again when a late fact changes a verdict; the last one counts.
    closed = {event.heartbeat.id: event for event in of_type(events, Closed)}
    attempts = [event for event in events if isinstance(event, Attached | Detached)]
    # Canaries that have not tried to connect yet are left out, because nothing is known about them.
    latest = {event.canary: event for event in attempts}
    absent = of_type(latest.values(), Detached)
    known_troubles = {event.canary: event.reason for event in absent} if troubles is None else troubles
    absent_by_bug = {event.canary for event in absent if event.bug}
    stalls = of_type(events, Stalled)
    # A call is `excused` if the agent was at fault. It has a `remedy` if the chat does not permit it, so that
    # the operator must change the configuration.
    calls = [event for event in of_type(events, Tried) if event.error and not event.excused]
    refusals, endings = _interruptions(events)
    skipped = of_type(events, Skipped)
    found_people = (event.people for event in of_type(events, PeopleFound))
    last_sent_at = max((event.at for event in of_type(events, Sent)), default=-inf)
    return SpotCheckResult(
        closed=list(closed.values()),
        skipped=bool(skipped),
        violations=[event for event in of_type(events, Detached) if event.violation],
        stalls=stalls,
        troubles=known_troubles,
        disabled=absent_by_bug & known_troubles.keys(),
        limits=limits,
        is_interrupted=troubles is None,
        unfinished=[settled for settled in _last_verdicts(events) if settled.heartbeat not in closed],
        failed_calls=[call for call in calls if not call.remedy and not _is_stalled(call, stalls)],
        forbidden=[call for call in calls if call.remedy],
        refusals=refusals,
        endings=endings,
        has_contact=not stalls and any(_is_contact(event, last_sent_at) for event in events),
        availability=total(counts_of_run(events)),
        functions=check_functions(probes, of_type(events, Probed)),
        remarks=[event.remark for event in of_type(events, Acked) if event.remark],
        min_nodes=min_nodes,
        reached={event.shard: event for event in of_type(events, NodesReached)},
        unready=_unready_senders(skipped, attempts),
        people=[people for people in found_people if people and people.holds_heartbeats],
    )


def _last_verdicts(events: Iterable[Event]) -> list[Settled]:
    # A late fact may replace a verdict.
    last = {(event.heartbeat, event.route): event for event in of_type(events, Settled)}
    return list(last.values())


def _unready_senders(skipped: Iterable[Skipped], attempts: Sequence[Attached | Detached]) -> list[CanaryName]:
    """Return the senders that skipped a heartbeat before their first attempt to connect had ended."""
    first_attempt_at: dict[CanaryName, float] = {}
    for attempt in attempts:
        first_attempt_at.setdefault(attempt.canary, attempt.at)
    return sorted({skip.sender for skip in skipped if skip.at < first_attempt_at.get(skip.sender, inf)})


def _is_contact(event: Event, last_sent_at: float) -> bool:
    """Return True if the event shows that this machine's network reaches the chat.

    Data counts only if it came after the last send. The network may have failed after any earlier data.
    """
    if isinstance(event, Detached):
        return event.refused
    return isinstance(event, Alive | Received) and event.at > last_sent_at


def _is_stalled(call: Tried, stalls: Iterable[Stalled]) -> bool:
    return any(stall.at - stall.lasted_s <= call.at and call.began_at <= stall.at for stall in stalls)


def _interruptions(events: Iterable[Event]) -> tuple[list[Detached], list[Detached]]:
    """Return the failed attempts before each canary's first session, and the ordinary ends of sessions.

    Attempts of a canary that never got a session are left out, because it is among the `troubles`.
    """
    has_session: dict[CanaryName, bool] = {}
    refusals, endings = list[Detached](), list[Detached]()
    for event in events:
        match event:
            case Attached():
                has_session[event.canary] = True
            case Detached(bug=False, violation=False) if event.canary not in has_session:
                refusals.append(event)
            case Detached(bug=False, violation=False) if has_session[event.canary]:
                has_session[event.canary] = False
                endings.append(event)
    return [refusal for refusal in refusals if refusal.canary in has_session], endings


def locate_losses(events: Iterable[Event], tolerated_loss: float) -> Scope:
    """Return what the missing heartbeats of a spot check have in common, such as the node that accepted them.

    The result has no rules if no place stands out. If a verdict was replaced later, the last one counts.
    `tolerated_loss` is the share, 0 to 1, that a healthy shard may lose.

    It compares all labels of the deliveries, such as channel, size and build. `SpotRows.scope` compares only
    nodes, but also locates failures of the other rows.
    """
    judged = [settled for settled in _last_verdicts(events) if settled.verdict in JUDGED]
    on_nodes = [settled for settled in judged if not settled.labels.is_through_way_in]
    if any(settled.verdict in FAILED for settled in on_nodes):
        judged = on_nodes  # the way in leads to these nodes, and fails with them
    rates = rates_of((settled.labels, settled.verdict in FAILED) for settled in judged)
    # If the statistics of `explain` find no place, `completed` names the nodes at which all deliveries fail.
    # A check has few heartbeats, so one failure on each path is enough for that.
    return _broken_channels(rates) or refine_by_nodes(explain(rates, tolerated_loss), rates, repeats=1)


def _broken_channels(cells: Cells) -> Scope | None:
    """Return a scope that names the channels with failures, if only the channel explains them. Else None.

    A check sends only one or two heartbeats in each of many channels, which is too few for statistics. So
    this demands a clean split: nothing was delivered in these channels, and each sender, size and text of the
    failed heartbeats was delivered in another channel.
    """
    failed = [labels for labels, rate in cells.items() if rate.missed]
    shards = {labels.shard for labels in failed}
    delivered = []
    for labels, rate in cells.items():
        if labels.shard in shards and rate.missed < rate.total:
            delivered.append(labels)
    broken = {labels.shape.channel for labels in failed}
    working = {labels.shape.channel for labels in delivered}
    if not _senders_sizes_and_texts(failed) <= _senders_sizes_and_texts(delivered):
        return None  # one of them occurs only in failures, and may be the cause
    if not broken.isdisjoint(working):
        return None
    if len(broken | working) <= FEW_CHANNELS:
        return None  # `explain` compares so few channels like any other label
    condition = ("channel", ",".join(sorted(broken)))
    conjunction = (condition,)
    rule = Rule((conjunction,), Rate(0, 0))  # `rated` fills in the rates
    return rated(Scope((rule,), Rate(0, 0)), cells)


def _senders_sizes_and_texts(deliveries: Iterable[Labels]) -> set[object]:
    properties = set[object]()
    for labels in deliveries:
        properties.update((labels.sender, labels.shape.size, labels.shape.text))
    return properties
