"""The checks that every simulated run must pass. Each check yields one line for each thing that is wrong.

Verdicts are checked twice. The reference judge of `tests/properties` reads the finished history of facts: did
the ledger draw the right conclusions? The records of the simulated chat show what truly happened: were the
facts right?
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice
from math import inf
from typing import Any

from canary.events import (
    Acked,
    Alarm,
    Alive,
    Attached,
    CanaryName,
    Closed,
    Detached,
    Finding,
    Flag,
    HeartbeatId,
    IncidentChanged,
    Kind,
    Live,
    Looked,
    Outcome,
    Received,
    Refused,
    Resumed,
    Route,
    Sent,
    Settled,
    Stalled,
    Tier,
    Unanswered,
    Verdict,
)
from tests.properties import reference_judge as properties
from tests.simulation.capacity import overloads
from tests.simulation.disruptions import LIVE, Disruption
from tests.simulation.play import Life, Run
from tests.simulation.tolerances import ARRIVALS_TO_LEARN

FACTS = (
    Sent | Resumed | Acked | Refused | Unanswered | Received | Looked | Attached | Detached | Alive | Stalled
)

FLAGGED_ROUNDS = 12
"""A total loss on some route must page within this many rounds and a deadline, even if it begins with a
restart.
"""
FLAGGED_LATER_ROUNDS = 60
"""The same for a loss of at least half, or of something that is checked less often."""
RESTARTS_ROUNDS = 100
QUIET_ROUNDS = 2
"""A page may follow the last evidence of a disruption within this many rounds."""
HELD_MAX = 500_000
"""Limit for the entries of all containers of a watch: the sum of its own limits for the largest simulated
plan.
"""


def failures(run: Run) -> list[str]:
    """Return everything that is wrong with a run; empty if all checks pass."""
    found: list[str] = []
    checks = (sent_once, settled_once, judged, possible, paged_with_cause, flagged)
    for check in (*checks, came_right, spared, ended_quietly, bounded):
        name = check.__name__.replace("_", " ")
        found += [f"{name}: {text}" for text in check(run)]
    return found


# --- promises of the fleet and the ledger -------------------------------------------------------------------


def sent_once(run: Run) -> Iterator[str]:
    for name, message in run.world.truth.messages.items():
        if message.posts > 1:
            yield f"{name} was sent {message.posts} times"
    told = [event.heartbeat.id for _, event in run.of(Sent)]
    if len(told) != len(set(told)):
        yield "a heartbeat was told as sent twice"


def settled_once(run: Run) -> Iterator[str]:
    for life in run.lives:
        findings: list[Finding] = [event for _, event in life.of(Outcome, Settled, Closed)]
        closed = {event.heartbeat.id for event in findings if isinstance(event, Closed)}
        whole = [
            event
            for event in findings
            if not isinstance(event, Outcome | Settled) or event.heartbeat in closed
        ]
        try:
            properties.every_expectation_ends_once(whole)
            properties.every_verdict_names_the_one_it_replaces(whole)
        except AssertionError as error:
            yield f"life from {life.from_at:.0f} s: {error}"
    if run.unsettled:
        yield f"{len(run.unsettled)} heartbeats were never settled, such as {next(iter(run.unsettled))}"


# --- the judge of the finished history ----------------------------------------------------------------------


@dataclass(slots=True)
class _Facts:
    """The facts of one run of the agent, by heartbeat and by canary, each with its position in the
    history.
    """

    beats: dict[HeartbeatId, list[tuple[int, properties.Seen]]] = field(default_factory=dict)
    sessions: dict[CanaryName, list[tuple[int, properties.Seen]]] = field(default_factory=dict)
    lives: dict[CanaryName, list[tuple[int, properties.Seen]]] = field(default_factory=dict)
    last: dict[HeartbeatId, dict[CanaryName, tuple[int, properties.Seen]]] = field(default_factory=dict)
    """By heartbeat and canary, the latest fact about a session when the heartbeat was sent."""
    stalls: list[tuple[int, properties.Seen]] = field(default_factory=list)

    def history(self, name: HeartbeatId, receiver: CanaryName, until_at: float) -> list[properties.Seen]:
        """Return all facts that can affect the verdict of a heartbeat on one route, in order.

        Of the signs of life since it was sent, the first is enough."""
        places = dict(self.beats[name])
        began, opening = self.beats[name][0]
        if receiver in self.last[name]:
            places |= [self.last[name][receiver]]
        places |= _between(self.sessions.get(receiver, []), began, until_at)
        places |= _between(self.stalls, began, until_at)
        began_at = max(opening.at, opening.fact.heartbeat.due_at)
        life = _between(self.lives.get(receiver, []), began, until_at)
        places |= islice((entry for entry in life if entry[1].fact.at > began_at), 1)
        return [places[place] for place in sorted(places)]


def _between(
    seen: list[tuple[int, properties.Seen]], began: int, until_at: float
) -> Iterator[tuple[int, properties.Seen]]:
    low, high = 0, len(seen)
    while low < high:
        middle = (low + high) // 2
        low, high = (middle + 1, high) if seen[middle][0] < began else (low, middle)
    while low < len(seen) and seen[low][1].at <= until_at:
        yield seen[low]
        low += 1


def _facts(life: Life) -> _Facts:
    facts, sessions = _Facts(), dict[CanaryName, tuple[int, properties.Seen]]()
    for place, (_, event) in enumerate(life.events):
        if not isinstance(event, FACTS):
            continue
        entry = (
            place,
            properties.Seen(event.at, event),
        )  # however late the judge takes a fact, its own time counts
        match event:
            case Sent(heartbeat) | Resumed(heartbeat):
                facts.beats[heartbeat.id] = [entry]
                facts.last[heartbeat.id] = dict(sessions)
            case Acked(name) | Refused(name) | Unanswered(name) | Looked(name) | Received(name):
                if name in facts.beats:
                    facts.beats[name].append(entry)
        match event:
            case Attached(canary) | Detached(canary):
                sessions[canary] = entry
        match event:
            case Attached(canary) | Detached(canary):
                facts.sessions.setdefault(canary, []).append(entry)
            case Alive(canary) | Received(_, canary):
                facts.lives.setdefault(canary, []).append(entry)
            case Stalled():
                facts.stalls.append(entry)
    return facts


def judged(run: Run) -> Iterator[str]:
    """Check that the last verdict and the last live state of each route are those of the reference judge.

    Heartbeats that were under way while the agent was stopped are left out, because the judge assumes that
    time is always reported without delay."""
    names = tuple(canary.name for canary in run.plan.canaries)
    routes: dict[CanaryName, list[Route]] = {}
    for route in run.plan.routes:
        routes.setdefault(route.sender, []).append(route)
    for life in run.lives:
        facts = _facts(life)
        verdicts, lives, closed = (
            dict[tuple[HeartbeatId, Route], Verdict](),
            dict[tuple[HeartbeatId, Route], Live](),
            set(),
        )
        for _, event in life.of(Settled, Outcome, Closed):
            match event:
                case Settled():
                    verdicts[event.heartbeat, event.route] = event.verdict
                case Outcome():
                    lives[event.heartbeat, event.route] = event.live
                case Closed(heartbeat):
                    closed.add(heartbeat.id)
        for name in facts.beats.keys() & closed:
            opening = facts.beats[name][0][1].fact
            assert isinstance(opening, Sent | Resumed)
            until_at = max(opening.at, opening.heartbeat.due_at) + run.config.heartbeat.deadline_s
            if any(stall.touches(opening.heartbeat.due_at, until_at + TOLD_S) for stall in run.stalls):
                continue
            for route in routes[opening.heartbeat.sender]:
                history = facts.history(name, route.receiver, until_at)
                judge = properties.Judge(
                    history, opening.heartbeat, route, times=run.config.heartbeat, names=names
                )
                said = verdicts.get((name, route)), lives.get((name, route))
                should = judge.verdict(), judge.live()
                if said != should and not _is_missed_before_excused(said, judge):
                    yield f"{name} to {route.receiver}: said {_words(said)}, the judge {_words(should)}"


def _is_missed_before_excused(said: tuple[Any, Any], judge: properties.Judge) -> bool:
    """Return True if a silent session got a heartbeat after its deadline, and before the agent's judge woke.

    That judge takes waiting receipts before it passes deadlines, so it finds the session alive.
    """
    if said != (Verdict.LATE, Live.MISSED) or judge.verdict() is not Verdict.LATE or judge.lived():
        return False
    return judge.receipts((judge.route.receiver,))[0].at <= judge.deadline_at + TOLD_S


def _words(pair: tuple[Any, Any]) -> str:
    return " and ".join("nothing" if one is None else one.value for one in pair)


# --- the chat's own truth -----------------------------------------------------------------------------------


def possible(run: Run) -> Iterator[str]:
    """Check that each last verdict is possible, given what truly happened."""
    sent = {event.heartbeat.id: event for _, event in run.of(Sent)}
    resumed = {event.heartbeat.id: event.heartbeat for _, event in run.of(Resumed)}
    heard: dict[tuple[HeartbeatId, CanaryName], list[float]] = {}
    for life in run.lives:
        for _, event in life.events:
            if isinstance(event, Received):
                heard.setdefault((event.heartbeat, event.receiver), []).append(event.at)
    last = {(event.heartbeat, event.route): event for _, event in run.of(Settled)}
    for (name, route), settled in last.items():
        if name in resumed:
            continue  # no canary listened in between; `judged` checks it
        allowed = set(_allowed(run, sent[name], route, heard.get((name, route.receiver), [])))
        if settled.verdict not in allowed:
            yield (
                f"{name} to {route.receiver}: said {settled.verdict.value} ({settled.reason}),"
                f" true is {' or '.join(sorted(one.value for one in allowed))}"
            )
        copies = len(heard.get((name, route.receiver), []))
        if (Flag.DUPLICATED in settled.flags) is not (copies > 1):
            yield f"{name} to {route.receiver}: came {copies} times, flags {settled.flags}"
    yield from _unheard(run, heard)


def _allowed(run: Run, sent: Sent, route: Route, heard_at: list[float]) -> Iterator[Verdict]:
    timing, name = run.config.heartbeat, sent.heartbeat.id
    deadline_at = max(sent.at, sent.heartbeat.due_at) + timing.deadline_s
    patient_until = deadline_at + timing.audit_window_s
    message = run.world.truth.messages.get(name)
    own_fault = any(spell.touches(sent.heartbeat.due_at, deadline_at + TOLD_S) for spell in run.own_faults())
    if heard_at and heard_at[0] <= deadline_at:
        yield Verdict.DELIVERED
        return
    if own_fault:
        yield Verdict.VOID
    if heard_at:
        yield Verdict.LATE
        return
    if message is not None and message.refused:
        yield Verdict.REJECTED
        return
    asked = {
        oracle: any(look.began_at >= patient_until or look.found for look in looks)
        for oracle, looks in _looks(run, name).items()
    }
    unasked = len(asked) < 2 or not all(asked.values())
    if message is None or message.committed_at is None:
        yield Verdict.UNACKED if unasked else Verdict.REJECTED
        return
    if run.world.truth.is_dark(route.receiver, sent.at, deadline_at):
        yield Verdict.DETACHED
    if unasked:
        yield from (Verdict.UNDELIVERED, Verdict.UNACKED)
    if not message.stored or message.readable_at > patient_until:
        yield Verdict.LOST
    if message.stored and (not message.replayable or message.readable_at > patient_until):
        yield Verdict.UNREPLAYED
    if message.stored and message.replayable:
        yield Verdict.UNDELIVERED


def _looks(run: Run, name: HeartbeatId) -> dict[Any, list[Looked]]:
    found: dict[Any, list[Looked]] = {}
    for look in run.looks.get(name, ()):
        found.setdefault(look.oracle, []).append(look)
    return found


TOLD_S = 31.0
"""Simulated time in which the judge takes an arrival: it wakes every half minute, twice in each round, to
save time.
"""


def _unheard(run: Run, heard: dict[tuple[HeartbeatId, CanaryName], list[float]]) -> Iterator[str]:
    """Check that every message that arrived at a client was reported, unless the agent was killed at that
    moment.

    If two sessions of one canary each got a copy, one report is right.
    """
    deaths = [
        disruption.from_at for disruption in run.disruptions if disruption.kind == "killed and restarted"
    ]
    came: dict[tuple[HeartbeatId, CanaryName], list[list[float]]] = {}
    for (name, _), delivery in run.world.truth.deliveries.items():
        came.setdefault((name, delivery.canary), []).append(delivery.heard_at)
    for key, copies in came.items():
        told = heard.get(key, [])
        killed = any(at - 1 <= death <= at + TOLD_S for each in copies for at in each for death in deaths)
        if len(told) != max(map(len, copies)) and not killed:
            yield f"{key[0]} came to {key[1]} at {copies}, told were {told}"


# --- pages --------------------------------------------------------------------------------------------------


def paged_with_cause(run: Run) -> Iterator[str]:
    """Check that each page has a cause: a disruption of that shard, still there or just over, that may page
    for this kind.

    Restarts, stalls of the agent and chance must never page.
    """
    for page in run.pages():
        causes = [
            disruption
            for disruption in run.disruptions
            if disruption.shard == page.shard
            and page.kind in disruption.says
            and disruption.from_at
            <= page.at
            <= disruption.until_at + _evidence_s(run) + _held_s(run, page.kind)
        ]
        if not causes and not (page.kind is Kind.DETACHED and _restarts_again_and_again(run, page)):
            yield (
                f"{page.shard} paged at {page.at:.0f} s for {page.kind.value} without cause; "
                f"{_around(run, page.at)}"
            )


def _restarts_again_and_again(run: Run, page: Alarm) -> bool:
    """Decide whether a node restarted more than twice in a short time.

    A deploy restarts it once, and a rollback once more.
    """
    since_at = page.at - RESTARTS_ROUNDS * run.options.period_s
    gone = Counter(name for at, name in run.world.truth.restarts if since_at <= at <= page.at)
    names = {node.name for node in run.world.nodes_of(page.shard)}
    return max((gone[name] for name in names), default=0) > 2


def _evidence_s(run: Run) -> float:
    """Return how long after a disruption its last evidence may come: the deadline, the audit window and the
    last answers.
    """
    timing, unit_s = run.config.heartbeat, run.options.unit_s
    return timing.deadline_s + timing.audit_window_s + 6 * unit_s + QUIET_ROUNDS * timing.period_s


def _held_s(run: Run, kind: Kind) -> float:
    """Return for how long a failure of this kind is held, to see whether its session outlasts it."""
    return {Kind.UNCONNECTABLE: 3, Kind.UNREADABLE: 1}.get(kind, 0) * run.config.detection.session_down_s


def _around(run: Run, at: float) -> str:
    near = [
        f"{disruption.kind} of {disruption.place} {disruption.from_at:.0f}-{disruption.until_at:.0f}"
        for disruption in run.disruptions
        if disruption.touches(at - 40 * run.options.period_s, at)
    ]
    return "; ".join(near) or "nothing near"


def flagged(run: Run) -> Iterator[str]:
    """Check that each disruption with a sure loss of at least half is in an incident, if it was alone and
    lasted long enough.
    """
    for disruption in run.disruptions:
        if disruption.share < 0.5:
            continue
        rounds = (
            FLAGGED_ROUNDS if disruption.share > 0.95 and disruption.says == LIVE else FLAGGED_LATER_ROUNDS
        )
        until_at = disruption.from_at + rounds * run.options.period_s + _evidence_s(run)
        alone = not any(
            other is not disruption
            and other.shard in ("", disruption.shard)
            and other.touches(disruption.from_at, until_at)
            for other in run.disruptions
        )
        if Kind.LATE in disruption.says and not _knows_what_is_usual(run, disruption):
            continue
        if alone and disruption.until_at >= until_at and not _in_incident(run, disruption, until_at):
            yield (
                f"{disruption.kind} of {disruption.place} (share {disruption.share:.0%}) at "
                f"{disruption.from_at:.0f} s was not flagged by {until_at:.0f} s"
            )


def _knows_what_is_usual(run: Run, disruption: Disruption) -> bool:
    """Decide whether the detector had learned the usual latency before a disruption.

    It learns only from a shard without an alarm, and starts anew with each run of the agent."""
    life = max(
        (life for life in run.lives if life.from_at <= disruption.from_at), key=lambda life: life.from_at
    )
    taught = dict.fromkeys(run.plan.routes_of(disruption.shard), 0)
    tier = Tier.PAGE if disruption.shard in _open_shards(run, life.from_at) else Tier.OK
    for at, event in life.of(Alarm, Outcome):
        if at > disruption.from_at:
            break
        if isinstance(event, Alarm) and event.shard == disruption.shard:
            tier = event.tier
        elif isinstance(event, Outcome) and event.live is Live.ARRIVED and event.route in taught:
            taught[event.route] += tier is Tier.OK
    return min(taught.values()) >= ARRIVALS_TO_LEARN


def _in_incident(run: Run, disruption: Disruption, until_at: float) -> bool:
    opened = any(
        disruption.from_at <= at <= until_at
        and disruption.shard in event.incident.shards
        and event.incident.resolved_wall is None
        for at, event in run.of(IncidentChanged)
    )
    return opened or disruption.shard in _open_shards(run, until_at)


def _open_shards(run: Run, at: float) -> tuple[str, ...]:
    """Return the shards of the incidents that are open at this time."""
    last = {event.incident.id: event.incident for told_at, event in run.of(IncidentChanged) if told_at <= at}
    return tuple(shard for one in last.values() if one.resolved_wall is None for shard in one.shards)


# --- afterwards ---------------------------------------------------------------------------------------------


def came_right(run: Run) -> Iterator[str]:
    """Check that after the last disruption every incident resolves and every canary gets a session."""
    if run.calm_at == inf or run.calm_at < run.healed_at:
        yield f"not calm: {', '.join(run.incidents) or 'no incident'} open"
    for name in run.incidents:
        yield f"incident {name} was never resolved"


def spared(run: Run) -> Iterator[str]:
    return overloads(run.world.queues)


def ended_quietly(run: Run) -> Iterator[str]:
    """Check that nothing pages after the evidence of the last disruption, and that the last heartbeats are
    settled in time.
    """
    timing, unit_s = run.config.heartbeat, run.options.unit_s
    for page in run.pages():
        if page.at > run.healed_at + _evidence_s(run):
            yield (
                f"{page.shard} paged at {page.at:.0f} s, {page.at - run.healed_at:.0f} s after the "
                "last disruption"
            )
    patience_s = timing.deadline_s + timing.audit_window_s + 12 * unit_s
    if run.ended_at - run.stopped_at > patience_s:
        yield (
            f"the last heartbeats took {run.ended_at - run.stopped_at:.0f} s to settle, "
            f"{patience_s:.0f} s are enough"
        )


def bounded(run: Run, held_max: int = HELD_MAX) -> Iterator[str]:
    """Check that the watch has settled every heartbeat and holds no more entries than `held_max`."""
    assert run.watch is not None
    if run.watch.unsettled:
        yield f"{run.watch.unsettled} heartbeats are still open in the ledger"
    if (held := entries(run.watch)) > held_max:
        yield f"the judgement holds {held} entries; {held_max} is the bound"


def entries(thing: object) -> int:
    """Count the entries of all containers that can be reached from an object, each once.

    The contents of events are not counted."""
    seen, waiting, total = set[int](), [thing], 0
    slots: dict[type, list[str]] = {}
    while waiting:
        one = waiting.pop()
        kind = type(one)
        if kind not in slots:
            ours = kind.__module__.startswith("canary.") and not kind.__module__.startswith("canary.events.")
            slots[kind] = (
                [name for each in kind.__mro__ for name in getattr(each, "__slots__", ())] if ours else []
            )
        if kind not in CONTAINERS and not slots[kind] and not hasattr(one, "__dict__"):
            continue
        if id(one) in seen:
            continue
        seen.add(id(one))
        if kind in CONTAINERS:
            total += len(one)
            waiting += one.values() if isinstance(one, dict) else one
        elif kind.__module__.startswith("canary."):
            waiting += [getattr(one, slot, None) for slot in slots[kind]]
            waiting += getattr(one, "__dict__", {}).values()
    return total


CONTAINERS = (dict, OrderedDict, Counter, list, tuple, set, frozenset, deque)
