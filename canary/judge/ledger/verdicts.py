"""Decides the verdict of one heartbeat on one route, with its reason, from the facts in the ledger's entry.

In each function, the first condition that fits decides. docs/contributing/design.md explains the verdicts.

    entry.acked          the chat's confirmation of the send, or None
    entry.answer         the result of the send as text
    entry.is_accepted    True if anything shows that the chat has accepted the heartbeat
    entry.lookups        the searches in store and replay. They have `expired` after the audit window
    state.receipt        the first arrival at this receiver, or None
    state.excuse         why silence proves nothing: `VOID` (the agent's fault) or `DETACHED` (no session)
"""

from canary.events import Oracle, Verdict
from canary.judge.batches import IN_TIME
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.route_state import RouteState


def judge(entry: LedgerEntry, state: RouteState) -> tuple[Verdict, str] | None:
    """Return the verdict of a heartbeat at one receiver with its reason, or None if more facts are needed."""
    if state.receipt is not None:
        return _judge_arrival(entry, state, state.receipt.at > entry.deadline_at)
    if entry.is_refusal_excused:
        return Verdict.VOID, entry.answer
    # If the agent itself was at fault, its own time limit may have ended the send, which then looks like a
    # refusal.
    if entry.refused and state.excuse is not Verdict.VOID:
        return Verdict.REJECTED, entry.answer
    if not entry.deadline_passed:
        return None
    if entry.lookups.pending() and not entry.lookups.expired:
        return None
    return _judge_silence(entry, state)


def _judge_arrival(entry: LedgerEntry, state: RouteState, is_late: bool) -> tuple[Verdict, str] | None:
    if not is_late and entry.acked is not None and not entry.lookups.answers:
        return IN_TIME  # the usual case: `DELIVERED`, with its reason
    if entry.answered_at is None and not entry.lookups.expired and state.settled is None:
        return None  # the answer may still name the accepting node
    is_of_this_run = not entry.resumed
    if is_late and state.excuse is Verdict.VOID and is_of_this_run:
        return Verdict.VOID, state.excuse_reason
    if is_late:
        return Verdict.LATE, "arrived after the deadline" + _lookup_faults(entry)
    if entry.acked is None:
        return Verdict.DELIVERED, f"arrived although the send said: {entry.answer}"
    return Verdict.DELIVERED, IN_TIME[1] + _lookup_faults(entry)


def _lookup_faults(entry: LedgerEntry) -> str:
    """Return text such as `; late in the store`, for a heartbeat that has arrived."""
    text = ""
    if fault := entry.lookups.stored.fault:
        text += f"; {fault} in the store"
    if fault := entry.lookups.replayed.fault:
        text += f"; {fault} in the replay"
    return text


def _judge_silence(entry: LedgerEntry, state: RouteState) -> tuple[Verdict, str]:
    """Judge a route on which nothing has arrived, after the deadline and the last lookup."""
    stored = entry.is_stored  # None if unknown, as is `replayed`
    replayed = entry.lookups.replayed.found
    if stored is False and entry.is_accepted:
        return Verdict.LOST, "accepted, and not in the store" + ("; the replay has it" if replayed else "")
    if state.excuse is Verdict.VOID:
        return Verdict.VOID, state.excuse_reason
    if stored is False:
        return Verdict.REJECTED, f"{entry.answer}; not in the store"
    if state.excuse is Verdict.DETACHED:
        return Verdict.DETACHED, state.excuse_reason
    if not entry.is_accepted:
        return Verdict.UNACKED, f"{entry.answer}; {_why_unknown(entry, Oracle.STORED)}"
    if entry.is_acceptance_assumed:
        doubt = "the sending agent has not reported that the chat accepted this copy"
        return Verdict.UNDELIVERED, f"no receipt; it may not have been sent: {doubt}"
    if stored is None:
        return Verdict.UNDELIVERED, f"no receipt; {_why_unknown(entry, Oracle.STORED)}"
    if entry.lookups.is_stranded:
        return Verdict.UNDELIVERED, "no receipt; stored on the sender's server, not on the receiver's"
    if replayed is False:
        return Verdict.UNREPLAYED, "no receipt; stored, not in the replay"
    if replayed is None:
        return Verdict.UNDELIVERED, f"no receipt; stored; {_why_unknown(entry, Oracle.REPLAYED)}"
    return Verdict.UNDELIVERED, "no receipt; stored and replayed"


def _why_unknown(entry: LedgerEntry, oracle: Oracle) -> str:
    if oracle is Oracle.STORED and entry.lookups.stored.found is False:
        return "the store was asked before the heartbeat arrived anywhere"
    name = "store" if oracle is Oracle.STORED else "replay"
    if oracle in entry.lookups.oracles:
        return f"the {name} could not be asked"
    return f"this chat has no {name}"
