"""Checks that `void` and `blind` last only while they have a reason, and that a limit for all users is none.

Each check yields one line for each thing that is wrong. `limit_calls` plays such a limit.
"""

from collections.abc import Iterator

import trio

from canary.events import Kind
from tests.simulation.disruptions import GONE, Disruption
from tests.simulation.whole.disruptions import close_sessions
from tests.simulation.whole.exemptions import session_down_s
from tests.simulation.whole.play import Run

LIMITED = "calls limited"
STALLS = {"stalled", "unplugged", "clock wrong"}
"""The disruptions that may make an agent blind."""
MOVES = {"pod replaced", "node added or removed", "shard added or removed"}
"""The disruptions that change the list of pods, so that canaries move."""
GIVEN_BACK = "closed this added test client"
"""How canary frees a connection. The manual states that, with its void heartbeats."""
VOID_S = 25.0
"""The time from a reason to its last void verdict: the deadline, the audit window and a period."""
BLIND_S = 25.0
"""The time from the last stall to the end of the alarm."""
HELD_S = 120.0
"""The alarm lasts this much longer after a lack of CPU."""
RESUMED_S = 35.0
"""The time from a start to the end of the alarm of the run before, without one period."""
DOUBT_S = 35.0
"""For this long a limit may pass for canary's own matter. A test must not ask for a wait of 35 to 45 s."""

LIMIT_KINDS = {
    "login": GONE | {Kind.REJECTED, Kind.UNCONNECTABLE},
    "attach": GONE | {Kind.UNCONNECTABLE},
    "send": frozenset({Kind.REJECTED, Kind.UNMEASURED}),
    "read": frozenset({Kind.UNREADABLE}),
}
"""The calls that a shard can limit, with the kinds of failure that may page for it."""


async def limit_calls(run: Run, call: str, wait_s: float, lasting_s: float, ends_sessions: bool) -> None:
    """Let all logins of the first shard expire, and answer `call` with 429 and a wait of `wait_s`."""
    world, now = run.site.stage.world, trio.current_time()
    run.disruptions.append(Disruption(LIMITED, "s0", "s0", LIMIT_KINDS[call], 0.0, now, now + lasting_s))
    limiter = world.limiters["s0"]
    limiter.key += 1
    limiter.waits_s[call] = wait_s
    for node in world.nodes_of("s0") if ends_sessions else ():
        close_sessions(run.site, node)
    await trio.sleep(lasting_s)
    del limiter.waits_s[call]


def paged_s(run: Run) -> float:
    """Return the time until a limit pages. The slowest refuses only renewals, which must outlast a drain."""
    return 2 * run.options.renew_s + 3 * session_down_s(run)


def blind_with_reason(run: Run) -> Iterator[str]:
    for host in run.hosts:
        is_carried = False
        for life in host.lives:
            moments = [(event.at, event.reason) for event in life.blindness]
            if life.blindness and not life.blindness[-1].over:
                moments.append((life.until_at, life.blindness[-1].reason))
            tested_at = life.from_at + life.plan.slowest.period_s + RESUMED_S if is_carried else 0.0
            for at, reason in moments:
                if at > tested_at and not _may_be_blind(run, at):
                    yield f"{host.machine.name} was blind at {at:.0f} s: {reason}"
            is_carried = not life.blindness[-1].over if life.blindness else is_carried


def _may_be_blind(run: Run, at: float) -> bool:
    stalls = [one for one in run.disruptions if one.kind in STALLS]
    bursts = [one for one in stalls if one.kind == "stalled" and one.touches(at - BLIND_S - HELD_S, at)]
    return bool(bursts) or any(stall.touches(at - BLIND_S, at) for stall in stalls)


def void_with_reason(run: Run) -> Iterator[str]:
    for host in run.hosts:
        for life in host.lives:
            # A new agent gives up the heartbeats that the one before has left open.
            later = [verdict for verdict in life.voids if verdict.at > life.from_at + VOID_S]
            later = [one for one in later if not _is_by_giving_back(run, one.reason, one.at)]
            unexplained = [one for one in later if not _has_reason(run, one.at - VOID_S, one.at)]
            for last in unexplained[-1:]:
                yield f"{host.machine.name} had {len(unexplained)} until {last.at:.0f} s: {last.reason}"


def _is_by_giving_back(run: Run, reason: str, at: float) -> bool:
    """Return True if canary freed a connection after failures that a connection limit could cause."""
    recent = (use for use in run.site.service.record.calls if at - VOID_S <= use.at <= at)
    return GIVEN_BACK in reason and any(use.kinds for use in recent)


def _has_reason(run: Run, from_at: float, until_at: float) -> bool:
    reasons = STALLS | MOVES if run.options.chat.access == "pods" else STALLS
    return any(
        from_at - DOUBT_S <= one.from_at <= until_at
        if one.kind == LIMITED
        else one.kind in reasons and one.touches(from_at, until_at)
        for one in run.disruptions
    )


def limits_paged(run: Run) -> Iterator[str]:
    paged_at = [alert.at for alert in run.site.internet.alerts if alert.incident and not alert.closes]
    for limit in run.disruptions:
        due_at = limit.from_at + paged_s(run)
        is_due = limit.kind == LIMITED and limit.until_at >= due_at
        if is_due and not any(limit.from_at <= at <= due_at for at in paged_at):
            yield f"{limit.kind} at {limit.from_at:.0f} s: no alert about the chat by {due_at:.0f} s"


def blindness_true(run: Run) -> Iterator[str]:
    """Run all checks of this module."""
    for check in (blind_with_reason, void_with_reason, limits_paged):
        yield from (f"{check.__name__.replace('_', ' ')}: {text}" for text in check(run))
