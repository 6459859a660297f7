"""Compares the rows of incidents with the chat's own count of the same tests.

Messages add up the rows of the agents, so the rows are checked where they are made: in each agent's events.

A row may have no more successes or failures than the chat allows, and no fewer than `certain.py` finds. Where
each test is certain, both limits are equal, and the row must be exact.
"""

from collections.abc import Iterator
from typing import NamedTuple

from canary.events import Activity, Kind, ResultRow
from canary.functions import TEXT
from tests.simulation.tolerances import REMOTE_SEND_ERROR_S
from tests.simulation.whole.certain import CALLS, JUDGED_S, CertainTests, Least
from tests.simulation.whole.deployment import shard_in_chat
from tests.simulation.whole.host import Life
from tests.simulation.whole.play import Run
from tests.simulation.whole.record import OF_ACCOUNTS, Use

ROUNDING_S = 0.01

ROW_AGE = 2
"""Rows are measured when a failure is evaluated. An event may have them until so many intervals later."""

DUE_ERROR_S = 0.15
"""An agent knows the due time of another agent's heartbeat only to within its fastest delivery."""

LATENCY_ERROR_S = 0.05
"""The chat counts from the due time, and an agent from its send."""


class Count(NamedTuple):
    """What the chat has recorded of the tests of a row."""

    tests: int
    worked: int
    """Those that have certainly succeeded, and were not slow."""
    failed: int
    """Those that have certainly failed."""


def false_figures(run: Run, uses: list[Use]) -> Iterator[str]:
    for host in run.hosts:
        machine = host.machine.name
        for life in host.lives:
            for at, change in life.changes:
                if not (change.incident.measured or change.incident.has_stopped or change.occasion):
                    yield f"figure: {machine} at {at:.0f} s: incident {change.incident.id} has no rows"
            offset_s = run.site.stage.world.wall_at(0.0) + life.clock_error_s
            certain = CertainTests(run, machine, life)
            for at, changed_at, shard, row in new_rows(life, offset_s):
                measured_at = min(changed_at, run.measured_at.get(row, changed_at))
                known_at = min(at - JUDGED_S, measured_at - ROUNDING_S)
                from_at, until_at = row.from_wall - offset_s, row.until_wall - offset_s
                # The due times of another agent's heartbeats are known only as well as its clock.
                if row.activity is Activity.RECEIVE and _has_wrong_clock(run):
                    continue
                if row.activity in CALLS:
                    calls = _calls(row.activity, machine, shard, uses, from_at, at)
                    # The record calls a slow answer failed, which a row may count as a success.
                    tests = len(calls) + _unprepared(row.activity, machine, uses, from_at, at)
                    count = Count(tests, sum(not use.kinds for use in calls), 0)
                    read_at = max(until_at - ROUNDING_S, at - ROW_AGE * run.options.evaluate_s)
                    if row.failed and not any(use.kinds and until_at < use.at < read_at for use in calls):
                        read_at = until_at - ROUNDING_S  # an open alarm keeps its last failing row
                    least = certain.count_calls(row, shard, calls, from_at, min(known_at, read_at))
                else:
                    may_be_remote = row.activity is Activity.RECEIVE and len(run.hosts) > 1
                    error_s = _due_error_s(uses, machine, life, from_at) if may_be_remote else 0.0
                    due = due_between(uses, shard, from_at - error_s, until_at + error_s)
                    count = count_of_chat(row.activity, life, machine, shard, due)
                    inside = due_between(due, shard, from_at + error_s, until_at - error_s)
                    least = certain.count(row, shard, inside, known_at)
                    if truth := _other_latency(run, row, due):
                        yield f"figure: {machine} at {at:.0f} s: receive takes {row.latency_s} s, but {truth}"
                if not _agrees(row, count, least):
                    said = f"{row.failed} of {row.tests} fail and {row.slow} are slow"
                    span = f"from {from_at:.1f} to {until_at:.1f} s, but {count} and {least}"
                    yield f"figure: {machine} at {at:.0f} s: {row.activity.value}: {said} {span}"


def new_rows(life: Life, offset_s: float) -> Iterator[tuple[float, float, str, ResultRow]]:
    """Yield each row of this life: when it was published, the time in its event, its shard, and the row."""
    seen = set[tuple[str, ResultRow]]()
    for at, change in life.changes:
        records = change.incident, *change.incident.by_shard
        for results in (results for record in records for results in record.measured):
            for row in results.recent:
                is_own = life.from_at <= row.until_wall - offset_s <= at + ROUNDING_S
                is_new = row.tests and is_own and (results.shard, row) not in seen
                if is_new and row.kind is not Kind.DETACHED:  # `messages.py` judges the lost sessions
                    seen.add((results.shard, row))
                    yield at, change.at, results.shard, row


def _due_error_s(uses: list[Use], machine: str, life: Life, at: float) -> float:
    """Return DUE_ERROR_S, or more if the agent has had no such fast delivery from a peer by this time."""
    received = (use for use in uses if use.what == "delivery" and life.from_at <= use.at <= at)
    remote = (use for use in received if use.receiver.machine == machine != use.sender.machine)
    fastest_s = min((use.latency_s for use in remote if use.latency_s), default=0.0)
    return max(DUE_ERROR_S, min(fastest_s + ROUNDING_S, REMOTE_SEND_ERROR_S))


def _has_wrong_clock(run: Run) -> bool:
    return len(run.hosts) > 1 and any(one.kind == "clock wrong" for one in run.disruptions)


def due_between(uses: list[Use], shard: str, from_at: float, until_at: float) -> list[Use]:
    return [
        use
        for use in uses
        if use.heartbeat
        and from_at < use.heartbeat.due_at <= until_at
        and shard_in_chat(use.heartbeat.shard) == shard_in_chat(shard)
    ]


def count_of_chat(activity: Activity, life: Life, machine: str, shard: str, uses: list[Use]) -> Count:
    sends = [use for use in uses if use.what == "send"]
    if activity is Activity.SEND:
        own = [use for use in sends if use.sender.machine == machine]
        refused = sum(Kind.REJECTED in use.kinds for use in own)
        return Count(len(own), sum(not use.kinds for use in own), refused)
    results: dict[tuple[str, str], list[Use]] = {}
    if spares := life.plan.spare_users.get(shard):  # a row leaves out visits: theirs, and of failed accounts
        uses = [use for use in uses if use.receiver.user.name not in spares and use.cause not in OF_ACCOUNTS]
    for use in uses:  # during a renewal, a canary has two sessions
        if use.what == "delivery" and use.receiver.machine == machine and not _is_to_idle(use, life):
            results.setdefault((use.heartbeat.id, use.receiver.user.name), []).append(use)
    due = sum(one.shard == shard for send in sends for one in life.members_at(send.at))
    worked = sum(not any(use.kinds for use in same) for same in results.values())
    withheld = sum(all(use.cause for use in same) for same in results.values())
    return Count(due, worked, withheld)


def _calls(
    activity: Activity, machine: str, shard: str, uses: list[Use], from_at: float, until_at: float
) -> list[Use]:
    """Return the calls of members that have ended in this time."""
    calls = [use for use in uses if use.what in CALLS[activity] and use.function == TEXT]
    calls = [use for use in calls if use.sender.user.member and not use.is_search]
    own = [use for use in calls if (use.sender.machine, use.sender.user.shard) == (machine, shard)]
    return [use for use in own if from_at - ROUNDING_S <= use.at + use.latency_s <= until_at + ROUNDING_S]


def _unprepared(activity: Activity, machine: str, uses: list[Use], from_at: float, until_at: float) -> int:
    """Count the attempts to connect that have failed before their call, because no account could be made."""
    lost = (use for use in uses if use.what == "session" and use.kinds and use.latency_s is None)
    own = (use for use in lost if use.sender.machine == machine and activity is Activity.CONNECT)
    return sum(from_at - ROUNDING_S <= use.at <= until_at for use in own)


def _other_latency(run: Run, row: ResultRow, due: list[Use]) -> str:
    """Return the true latencies if that of a row for receive is not among them."""
    has_one_clock = len(run.hosts) == 1 and not any(one.kind == "stalled" for one in run.disruptions)
    if row.activity is not Activity.RECEIVE or row.latency_s is None or not has_one_clock:
        return ""
    latencies_s = [use.latency_s for use in due if use.what == "delivery" and use.latency_s is not None]
    least_s, most_s = min(latencies_s, default=0.0), max(latencies_s, default=0.0)
    is_true = least_s - LATENCY_ERROR_S <= row.latency_s <= most_s + LATENCY_ERROR_S
    return "" if is_true else f"deliveries took {least_s:.3f} to {most_s:.3f} s"


def _is_to_idle(delivery: Use, life: Life) -> bool:
    """Return True if the receiver is a reserve canary that was not in service when the heartbeat was sent."""
    return delivery.receiver.user.is_reserve and delivery.receiver.user not in life.members_at(delivery.at)


def _agrees(row: ResultRow, count: Count, least: Least) -> bool:
    leaks = dict(row.kinds).get(Kind.MISDELIVERED, 0)  # they are tests of other routes
    tests, failed = row.tests - leaks, row.failed - leaks
    # An agent leaves out what it cannot judge. It never adds a failure or a success.
    is_within = (
        failed <= count.tests - count.worked and tests - failed - row.slow <= count.tests - count.failed
    )
    return is_within and failed >= least.failed and tests - failed >= least.worked
