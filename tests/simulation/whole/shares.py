"""Compares the shares of an incident, which are in its JSON, with the chat's record."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from math import ceil, inf
from statistics import fmean
from typing import NamedTuple

from canary.events import Incident, Kind, Rate, Route, sender_of
from canary.functions import TEXT
from canary.judge.place.suspects import is_down
from canary.plan import routes_between
from tests.simulation.whole import exemptions
from tests.simulation.whole.deployment import shard_in_chat
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.evidence import Evidence, Falsehood, shards_of
from tests.simulation.whole.host import Life
from tests.simulation.whole.record import OF_ACCOUNTS, Use

OF_SENDS = {Kind.REJECTED, Kind.UNACKED}
OF_DELIVERIES = {Kind.UNDELIVERED, Kind.LATE, Kind.DETACHED, *OF_SENDS}
"""The kinds of failure that lower the share of deliveries."""

RARE_SHARE, LONGEST_COUNT_S = 0.1, 60.0
"""A failure that is so rare is counted over its whole time, up to this limit."""

RETRY_S = 15.0
"""A canary without a session tries again within this time."""


class Bounds(NamedTuple):
    """The share that has surely failed, and that with the uses whose result a client may count either way."""

    low: float
    high: float


def false_shares(evidence: Evidence, message: Alert) -> Iterator[Falsehood]:
    incident = message.incident
    is_text = incident.function == TEXT
    if incident.users or incident.node_ticket or (is_text and incident.kind not in OF_DELIVERIES):
        return
    if not incident.has_stopped:
        if is_text and incident.current.missed:
            yield from _compare(
                incident, "now", incident.current, list(_present(evidence, incident, message.at))
            )
        return
    if not incident.deliveries.missed or incident.is_failing or is_down(incident):
        return
    spans = _spans(evidence, incident)
    if is_text:
        series = [rounds for span in spans for rounds in _rounds(evidence, incident, *span)]
        means = [_mean(part) for rounds in series for part in (rounds, rounds[1:]) if part]
        worst = max(incident.worst, incident.deliveries, key=lambda rate: rate.share)
        yield from _compare(
            incident, "at worst", worst, [*means, *(one for rounds in series for one in rounds)]
        )
    else:
        function = incident.function
        means = [_of_probes(evidence.between(begin, end + 1.0, function), function) for begin, end in spans]
    yield from _compare(incident, "on average", incident.deliveries, means)


def _compare(incident: Incident, when: str, said: Rate, truths: Sequence[Bounds]) -> Iterator[Falsehood]:
    low, high = min((one.low for one in truths), default=0), max((one.high for one in truths), default=0)
    error = exemptions.share_error(incident, said)
    if not max(low - error, low / 3) <= said.share <= high + error:
        yield Falsehood("share", f"{said.missed} of {said.total} fail {when}", f"{low:.0%} to {high:.0%} did")


def _present(evidence: Evidence, incident: Incident, at: float) -> Iterator[Bounds]:
    """Yield the shares that an agent can have measured in the last rounds with failures."""
    period_s = evidence.run.options.period_s
    if incident.current.share < RARE_SHARE:
        from_at = at - min(incident.duration_s + period_s, LONGEST_COUNT_S)
        yield from (_mean(rounds) for rounds in _rounds(evidence, incident, from_at, at) if rounds)
    last_at = max((use.at for use in evidence.between(-inf, at) if use.kinds), default=at)
    from_at = last_at - exemptions.known_s(evidence.run, TEXT) - 5 * period_s
    for rounds in _rounds(evidence, incident, from_at, at):
        if failing := [number for number, one in enumerate(rounds) if one.high]:
            # A fault of some messages, such as the large ones, leaves clean rounds that belong to its share.
            yield _mean(rounds[failing[0] :])
            # The round in which a failure begins has only a part of it.
            whole = [this for before, this in pairwise(rounds) if before.high and this.high]
            yield from whole or (rounds[number] for number in failing)


def _spans(evidence: Evidence, incident: Incident) -> list[tuple[float, float]]:
    """Return the time from the first failure to the last, by each clock that an agent has had."""
    run = evidence.run
    errors_s = {life.clock_error_s for host in run.hosts for life in host.lives}
    onsets = (incident.onset_wall - run.site.stage.world.wall_at(0.0) - error_s for error_s in errors_s)
    return [(at, min(at + incident.duration_s, run.stopped_at)) for at in onsets if 0 < at < run.stopped_at]


def _rounds(
    evidence: Evidence, incident: Incident, from_at: float, until_at: float
) -> Iterator[list[Bounds]]:
    """Yield the share in each round of this time, for each agent. Its rounds may begin with any sender."""
    period_s = evidence.run.options.period_s
    numbers = range(ceil((until_at - from_at) / period_s) + 1)
    for shift in (0.01, 0.34, 0.67):
        begins = [from_at + (number - shift) * period_s for number in numbers]
        for life in (life for host in evidence.run.hosts for life in host.lives):
            lived = [at for at in begins if life.from_at <= at <= min(life.until_at, until_at)]
            yield [_of_round(evidence, incident, life, at) for at in lived]


def _of_round(evidence: Evidence, incident: Incident, life: Life, from_at: float) -> Bounds:
    uses = evidence.between(from_at, from_at + evidence.run.options.period_s)
    failed_sends = (use for use in uses if use.what == "send" and use.kinds)
    unsent = {sender_of(use.heartbeat.id): use.sender.node for use in failed_sends}
    receiving = {use.receiver.user.name: use.receiver.node for use in uses if use.what == "delivery"}
    by_route = defaultdict[Route, list[Use]](list)
    for use in uses:
        if use.what == "delivery":
            by_route[Route(sender_of(use.heartbeat.id), use.receiver.user.name)].append(use)
    receivers = [one for one in life.members_at(from_at) if shard_in_chat(one.shard) in evidence.shards]
    # Lost sessions count once the incident reports them. Until then they may be a restart.
    offline = _offline(evidence, from_at) if Kind.DETACHED in incident.kinds else set()
    prevented = set() if _are_sends_reported_apart(evidence, incident) else set(unsent)
    routes, by_nodes = [], defaultdict[tuple[str, str], list[Bounds]](list)
    for route in routes_between([*life.plan.canaries, *life.plan.remote_senders], receivers):
        if deliveries := by_route[route]:
            is_sure = all(use.cause and use.cause not in OF_ACCOUNTS for use in deliveries)
            is_missing = any(Kind.UNDELIVERED in use.kinds for use in deliveries)
            routes.append(Bounds(is_sure, is_missing or route.sender in unsent))
            by_nodes[deliveries[0].sender.node, deliveries[0].receiver.node].append(routes[-1])
        else:
            routes.append(
                Bounds(route.sender in prevented or bool({route.sender, route.receiver} & offline), 1.0)
            )
            if route.sender in prevented and route.receiver in receiving:
                by_nodes[unsent[route.sender], receiving[route.receiver]].append(routes[-1])
    # Each named node behind a load balancer has the same weight, unless its clients have different results.
    chat, alike = evidence.run.options.chat, [group for group in by_nodes.values() if len(set(group)) == 1]
    if chat.access == "balancer" and chat.names_nodes and sum(map(len, alike)) == len(routes):
        return _mean([group[0] for group in alike])
    return _mean(routes)


def _are_sends_reported_apart(evidence: Evidence, incident: Incident) -> bool:
    """Return True if the failed sends belong to another incident of that time, whose share has them."""
    others = (alert.incident for alert in evidence.run.site.internet.alerts if alert.is_of_failure)
    return not incident.kinds & OF_SENDS and any(
        other.id != incident.id and other.kinds & OF_SENDS and shards_of(other) & shards_of(incident)
        for other in others
        if -other.duration_s <= other.onset_wall - incident.onset_wall <= incident.duration_s
    )


def _offline(evidence: Evidence, from_at: float) -> set[str]:
    """Return the users that have no session in the round from this time on, and keep trying."""
    period_s = evidence.run.options.period_s
    if exemptions.cannot_send(evidence.run, from_at, from_at + period_s):
        return set()
    uses = evidence.between(from_at - RETRY_S, from_at + period_s)
    sessions = [use for use in uses if use.what == "session" and use.cause not in OF_ACCOUNTS]
    online = {use.receiver.user.name for use in sessions if not use.kinds and use.at > from_at - period_s}
    return {use.receiver.user.name for use in sessions if use.kinds} - online


def _of_probes(uses: Sequence[Use], function: str) -> Bounds:
    own = _mean([Bounds(bool(use.kinds), bool(use.kinds)) for use in uses if use.function == function])
    # The record does not have how many probes a failed call or a lost session has cost.
    return own if all(use.function == function for use in uses) else Bounds(own.low, 1.0)


def _mean(shares: Sequence[Bounds]) -> Bounds:
    return Bounds(*map(fmean, zip(*shares, strict=True))) if shares else Bounds(0.0, 0.0)
