"""Chooses what the result of a spot check states: its gravest finding, an example, and the next step.

A failure of text messages has the words and the advice of an alert. The sentences here are for the results
that no alert has: healthy, above a limit, or not fully tested.
"""

from collections.abc import Iterator, Sequence, Sized
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.events import ORACLE_TEXTS, Activity, Detached, HeartbeatId, Kind, NodeCoverage, Scope
from canary.judge.coverage import NO_CROSSING, ONE_ACCOUNT, ONE_NODE_HINT, gap_text, gaps_clause, remedy_text
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.people import PEOPLE_REMEDY
from canary.judge.probe_results import FunctionState
from canary.judge.share.leading import leading_row
from canary.judge.share.rows import ACTIVITIES
from canary.judge.spotcheck import Health, SpotCheckResult
from canary.judge.spotcheck.functions import CheckedFunction
from canary.judge.spotcheck.latency import MeasuredLatency
from canary.judge.spotcheck.rows import SpotRows
from canary.judge.spotcheck.slowdowns import Slowdown
from canary.lists import number_text
from canary.outputs.briefing.advice import Remedy
from canary.outputs.briefing.rows import BriefingRow, briefing_rows
from canary.outputs.briefing.wordings import agreeing, latency_text, names_text, sentences
from canary.outputs.console.check_failure import MISSING, failure_briefing
from canary.outputs.console.follow_up import FollowUp
from canary.outputs.console.functions import (
    function_briefing,
    function_error_text,
    function_names_text,
    function_text,
    having,
)
from canary.outputs.text import one_line, route_text, same_line


class CheckBriefing(Struct, frozen=True):
    """The result of a check as its screen shows it. Each text is one line, and may be empty."""

    headline: str = ""
    next_step: str = ""
    rows: tuple[BriefingRow, ...] = ()
    where: str = ""
    example: tuple[str, ...] = ()
    """One test that shows the finding, and how to see more of it."""


class CheckDiagnosis(NamedTuple):
    briefing: CheckBriefing
    traces: Sequence[HeartbeatId] = ()
    """The heartbeats, or else the probe, that show the finding and have a trace."""
    function: CheckedFunction | None = None
    """The failed function that the headline describes, if any."""
    latencies: Sequence[MeasuredLatency] = ()
    """The latencies that it describes."""
    gap: NodeCoverage | None = None
    """The untested nodes that it describes."""


def diagnose(
    result: SpotCheckResult,
    counted: SpotRows,
    slowdowns: Sequence[Slowdown],
    scope: Scope | None,
    follow_up: FollowUp,
) -> CheckDiagnosis:
    """Describe the gravest finding. `scope` is where heartbeats went missing, or None if that is unknown."""
    leading = leading_row(counted.rows)
    # A failure of text messages may explain those of the functions, so it has priority.
    if result.failed_functions and result.text_health is not Health.FAILING:
        found = _failed_functions(result.failed_functions, counted, follow_up)
    elif leading and leading.kind and (result.text_health is Health.FAILING or result.troubles):
        found = _failed_text(result, counted, leading.kind, scope, follow_up)
    elif result.health is Health.SLOW:
        found = _above_limit(result, follow_up)
    elif result.text_health is Health.HEALTHY:
        found = _working_text(result, follow_up)
    else:
        found = _unjudged_text(result, follow_up)

    brief, slow = found.briefing, [_slowdown_text(one) for one in slowdowns]
    headline = [brief.headline, *slow]
    if slow and result.health is Health.HEALTHY:
        headline = [*slow, brief.headline]
        brief = replace(
            brief, next_step=failure_briefing(result, counted, Kind.LATE, None, follow_up).next_step
        )
    if result.is_interrupted:
        headline.append(_interrupted_text(result, follow_up.expected))
    shown = CheckBriefing(
        same_line(sentences(*headline)),
        same_line(brief.next_step),
        brief.rows or briefing_rows(counted.rows),
        brief.where,
        tuple(map(same_line, brief.example)),
    )
    return found._replace(briefing=shown)


def sessions_text(events: Sequence[Detached]) -> str:
    """Return the first canary that lost or got no session, the number of the others, and its reason."""
    return f"{events[0].canary}{_others_text(events)}: {one_line(events[0].reason)}"


def _others_text(items: Sized) -> str:
    return f" (and {len(items) - 1} more)" if len(items) > 1 else ""


# --- failures ---


def _failed_text(
    result: SpotCheckResult, counted: SpotRows, kind: Kind, scope: Scope | None, follow_up: FollowUp
) -> CheckDiagnosis:
    brief = failure_briefing(result, counted, kind, scope, follow_up)
    # The row for receive counts a heartbeat as missing, whatever its lookups have found.
    alike = MISSING if kind is Kind.UNDELIVERED else {kind}
    failed = sorted(
        (one for one in result.failures if one.kind in alike), key=lambda one: one.kind is not kind
    )
    heartbeats = list(dict.fromkeys(one.heartbeat for one in failed)) or result.main_heartbeats
    traces = [heartbeat for heartbeat in heartbeats if heartbeat in result.recorded]
    if failed:
        example = [f"Example: {route_text(failed[0].route, kind)}: {one_line(failed[0].reason)}."]
        example += map(follow_up.trace_text, traces[:1])
    else:
        example = [f"Example: {next(_failed_calls(result, kind, follow_up))}."]
    next_step = brief.next_step
    if brief.advice and brief.advice.action is Remedy.CHECK_DESCRIPTION:
        next_step += f" To see the frames: {follow_up.again} --frames"
    elif not next_step and not result.has_network:
        next_step = f"Next: check the address, and this machine's network. Then: {follow_up.again}"
    headline = ": ".join(filter(None, (names_text(counted.shards), f"{brief.headline}.")))
    return CheckDiagnosis(CheckBriefing(headline, next_step, brief.rows, brief.where, tuple(example)), traces)


def _failed_calls(result: SpotCheckResult, kind: Kind, follow_up: FollowUp) -> Iterator[str]:
    """Describe the failures in the row of `kind` that belong to no heartbeat, the most telling first."""
    if ACTIVITIES[kind] is Activity.CONNECT and result.troubles.keys() - result.disabled:
        yield _troubles_text(result)
    for call in result.failed_calls:
        if CALL_RULES[call.aspect].kind is kind:
            what = f"read {ORACLE_TEXTS[call.oracle]}" if call.oracle else "open a new session"
            where = f" at {follow_up.addresses[call.canary]}" if call.canary in follow_up.addresses else ""
            yield f"{call.canary} could not {what}{where}: {one_line(call.error)}"
    yield sessions_text(result.violations or result.endings or result.refusals)


def _troubles_text(result: SpotCheckResult) -> str:
    name = min(result.troubles, key=lambda name: name in result.disabled)
    return f"{name} has no session{_others_text(result.troubles)}: {one_line(result.troubles[name])}"


def _failed_functions(
    failed: Sequence[CheckedFunction], counted: SpotRows, follow_up: FollowUp
) -> CheckDiagnosis:
    first, *others = failed
    brief = function_briefing(first)
    headline = f"{brief.headline}." + (f" Also failing: {function_names_text(others)}." if others else "")
    traces = [] if first.probe in follow_up.untraced else [HeartbeatId(first.probe)]
    example = tuple(filter(None, (function_error_text(first), *map(follow_up.trace_text, traces))))
    rows = (*briefing_rows(counted.rows), *brief.rows)
    return CheckDiagnosis(CheckBriefing(headline, brief.next_step, rows, brief.where, example), traces, first)


# --- latency ---


def _above_limit(result: SpotCheckResult, follow_up: FollowUp) -> CheckDiagnosis:
    slowest = result.slowest[0]
    exceeded = [latency for latency in result.latencies if latency.is_exceeded]
    example = (
        f"Slowest: {route_text(slowest.route, Kind.LATE)}: {latency_text(slowest.latency_s or 0.0)}.",
        follow_up.trace_text(slowest.heartbeat),
    )
    traces = list(dict.fromkeys(settled.heartbeat for settled in result.slowest))
    return CheckDiagnosis(
        CheckBriefing(" ".join(map(limit_text, exceeded)), example=example), traces, latencies=exceeded
    )


def limit_text(latency: MeasuredLatency) -> str:
    name = f"p{latency.percentile} on {latency.shard}"
    if latency.latency_ms is None:
        return (
            f"{name} is unknown: it needs {latency.deliveries_min} deliveries after the first heartbeat of "
            f"each sender, and there were {latency.deliveries}."
        )
    return (
        f"{name} is {latency.latency_ms:g} ms; the limit is {latency.limit_ms:g} ms "
        f"({latency.deliveries} deliveries)."
    )


def _slowdown_text(slowdown: Slowdown) -> str:
    shard, took = slowdown.shard, latency_text(slowdown.latency_s)
    if slowdown.others_s is None:
        return f"{shard} is slow: {took}, and `tolerated_latency` is {latency_text(slowdown.bound_s)}."
    paths = f"{number_text(len(slowdown.places), 'path')} of {shard} {agreeing('is', 'are', slowdown.places)}"
    subject = f"{slowdown.node} is" if slowdown.node else paths
    return f"{subject} slow: {took}, and {latency_text(slowdown.others_s)} on the other paths."


# --- no failure ---


def _working_text(result: SpotCheckResult, follow_up: FollowUp) -> CheckDiagnosis:
    if unjudged := having(result.functions, FunctionState.UNJUDGED):
        first, *others = unjudged
        also = f" Nor could {function_names_text(others)}." if others else ""
        next_step = f"Next: check again, or choose other functions with --only: {follow_up.again}"
        return CheckDiagnosis(CheckBriefing(f"{function_text(first)}{also} Text messages arrive.", next_step))
    total = len(result.settled)
    texts = [f"Every delivery was in time ({total} of {total})."]
    if gap := next(iter(result.shortages), None):
        step = _coverage_step(result, gap, follow_up)
        brief = CheckBriefing(sentences(gap_text(gap), *texts), f"Next: {step[0].lower()}{step[1:]}")
        return CheckDiagnosis(brief, gap=gap)
    if result.uncrossed:  # the receivers were on several nodes, but never at the same time
        headline = f"{NO_CROSSING.capitalize()} on {names_text(result.uncrossed)}."
        next_step = f"Next: check again: {follow_up.again}"
        return CheckDiagnosis(CheckBriefing(sentences(headline, *texts, ONE_NODE_HINT), next_step))
    if result.gaps:
        texts.insert(0, f"{gaps_clause(result.gaps).capitalize()}.")
    elif result.lacks_pairs:
        texts.append("Not every pair of nodes was tested.")
    next_step = ""
    if shared := [shard.name for shard in follow_up.shards if shard.driver.has_one_account]:
        texts.insert(0, f"{ONE_ACCOUNT.capitalize()}.")
        next_step = f"Next: give the test clients of {names_text(shared)} at least two accounts."
    if working := having(result.functions, FunctionState.OK):
        texts.append(f"All checked functions work ({len(working)}).")
    return CheckDiagnosis(CheckBriefing(sentences(*texts), next_step))


def _coverage_step(result: SpotCheckResult, gap: NodeCoverage, follow_up: FollowUp) -> str:
    receivers = {one.route.receiver for one in result.settled if one.labels.shard == gap.shard}
    if gap.lacks_crossing and "://" in follow_up.again:
        return f"{remedy_text(gap)} Without a file, give such a key as in `--set min_nodes=1`."
    if len(gap.nodes) < max(len(receivers), 2):
        return remedy_text(gap)
    beats = 2 * follow_up.heartbeats_min
    return f"The test clients take turns; --heartbeats {beats} gives them more time. {remedy_text(gap)}"


def _unjudged_text(result: SpotCheckResult, follow_up: FollowUp) -> CheckDiagnosis:
    mend = f"Next: mend that, and check again: {follow_up.again}"
    if people := next(iter(result.people), None):
        headline = f"Nothing was sent in {names_text(people.rooms)}, because people there would be notified."
        return CheckDiagnosis(CheckBriefing(headline, f"Next: {PEOPLE_REMEDY}."))
    if result.troubles:
        return CheckDiagnosis(CheckBriefing(f"{_troubles_text(result)}.", mend))
    if result.is_interrupted:
        return CheckDiagnosis(CheckBriefing())
    if result.refusals:
        headline = f"Clients could not connect at first: {sessions_text(result.refusals)}."
        return CheckDiagnosis(
            CheckBriefing(headline, f"Next: if a node has restarted, check again: {follow_up.again}")
        )
    unknown = [latency for latency in result.latencies if latency.latency_ms is None]
    if unknown and result.judged == len(result.settled) and not result.skipped:
        headline = f"Every delivery was in time, but {limit_text(unknown[0])}"
        next_step = f"Next: leave out --heartbeats, or give at least {follow_up.heartbeats_min}."
        return CheckDiagnosis(CheckBriefing(headline, next_step), latencies=unknown[:1])
    cause = (
        f"this agent itself was at fault ({result.stalls[0].reason})"
        if result.stalls
        else result.excused_refusal
    )
    if cause:
        return CheckDiagnosis(CheckBriefing(f"Not everything could be tested: {one_line(cause)}.", mend))
    if result.unready:
        headline = (
            f"Not everything could be tested: {result.unready[0]}{_others_text(result.unready)} was still "
            "waiting for its account, its channels or its connection."
        )
        next_step = f"Next: see whether the chat is slow to answer, and check again: {follow_up.again}"
        return CheckDiagnosis(CheckBriefing(headline, next_step))
    next_step = f"Next: look at this machine's own network, and check again: {follow_up.again}"
    return CheckDiagnosis(CheckBriefing("Not everything could be tested.", next_step))


def _interrupted_text(result: SpotCheckResult, expected: int) -> str:
    in_time = ", all in time" if result.judged and result.delivered == result.judged else ""
    return f"Interrupted: {result.judged} of {expected} deliveries were judged{in_time}."
