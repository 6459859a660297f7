"""Reads the deliveries that were due from the record, for `current`, `worst` and `deliveries` of a failure.

While sends and sessions work, they are the tests of an alert's row "receive". Otherwise they also include the
deliveries that a failed send or a lost session has prevented, which that row does not count.
"""

from collections.abc import Set

from canary.events import UNACCEPTED, Aspect, Excuse, FailureRecord, Kind, Live, Verdict
from canary.judge.record.measuring.heartbeats import HeartbeatTests, result_of
from canary.judge.record.results.result import Result


def due_deliveries(tests: HeartbeatTests, failure: FailureRecord, from_at: float) -> list[Result]:
    """Return the deliveries of heartbeats that were due from this time on.

    Failed sends and lost sessions count only once the failure has their alarm, because they may be a restart.
    """
    counts_sessions = Kind.DETACHED in failure.kinds
    counts_sends = counts_sessions or any(kind in UNACCEPTED for kind in failure.kinds)
    sends = tests.records(Aspect.SEND, from_at) if counts_sends else []
    send_faults = {send.heartbeat: send.fault for send in sends}
    results = []
    for record in tests.records(Aspect.LIVE, from_at):
        kind = send_faults.get(record.heartbeat) or tests.missed_as(record)
        if counts_sessions and record.excuse is Verdict.DETACHED:
            kind = Kind.DETACHED
        if kind or record.live is Live.ARRIVED:
            results.append(result_of(record, kind))
    refused_senders = {send.route.sender for send in sends if send.fault is Kind.REJECTED}
    results += _skipped_deliveries(tests, from_at, refused_senders, counts_sessions)
    are_some_nodes_down = any(not outage.is_total for outage in failure.outages)
    if failure.kind in UNACCEPTED or are_some_nodes_down:
        # Only this agent's senders count. Of other agents, only the sends that have worked are known, which
        # would lower the share.
        results = [result for result in results if result.sender in tests.timeline.canaries]
    return tests.sorted_without_stalls(results)


def _skipped_deliveries(
    tests: HeartbeatTests, from_at: float, refused_senders: Set[str], counts_sessions: bool
) -> list[Result]:
    """Return a failed delivery to each member for each heartbeat that the failure has prevented."""
    members = [canary.name for canary in tests.timeline.members(tests.shard)]
    results = []
    for skip in tests.history.skipped:
        if skip.due_at < from_at or skip.sender not in members:
            continue
        # A sender that the chat has refused skips its next heartbeats, without a `cause`.
        waits_after_refusal = skip.cause is None and skip.sender in refused_senders
        has_no_session = counts_sessions and skip.cause is Excuse.NO_SESSION
        if waits_after_refusal or has_no_session:
            for receiver in members:
                results.append(Result(skip.due_at, skip.at, receiver, Kind.DETACHED, sender=skip.sender))
    return results


def probe_results(tests: HeartbeatTests, failure: FailureRecord, from_at: float) -> list[Result]:
    """Return a test for each user that had to see the result of a probe. A wrong result has failed too.

    For a leak, each outsider counts instead, because the members only prove that the message was sent.
    """
    if failure.kind is Kind.MISDELIVERED:
        leak_checks = tests.records(Aspect.LEAK, from_at)
        return tests.sorted_without_stalls(result_of(record, record.fault) for record in leak_checks)
    send_faults = {send.heartbeat: send.fault for send in tests.records(Aspect.SEND, from_at)}
    results = []
    for record in tests.records(Aspect.LIVE, from_at):
        kind = send_faults.get(record.heartbeat) or tests.missed_as(record) or record.fault
        if kind or record.live is Live.ARRIVED:
            results.append(result_of(record, kind))
    return tests.sorted_without_stalls(results)
