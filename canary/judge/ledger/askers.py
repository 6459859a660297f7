"""Chooses the canaries that look up a heartbeat in the store and the replay, and interprets their answers."""

from collections.abc import Container

from msgspec.structs import replace

from canary.events import CanaryName, Looked
from canary.judge.ledger.entry import LedgerEntry


def askers_of(
    entry: LedgerEntry, now: float, audit_each: int, federated: Container[str]
) -> tuple[CanaryName, ...]:
    """Return the receivers that must look up a heartbeat now.

    Every receiver that misses it asks. If none does, one receiver asks about a heartbeat that is sampled
    or was looked up before. One in `audit_each` heartbeats is sampled. `federated` are the shards whose nodes
    have stores of their own.
    """
    if now >= entry.overdue_at and (missing := entry.missing_receivers()):
        return missing
    if now >= entry.lookups.due_at:
        return _single_asker(entry, audit_each, federated)
    return ()


def _single_asker(entry: LedgerEntry, audit_each: int, federated: Container[str]) -> tuple[CanaryName, ...]:
    """Return one receiver with a session, if there is any. It stays the same while it has one."""
    sender, lookups = entry.sender, entry.lookups
    if sender is None:
        return ()
    attached = [member.canary.name for member in sender.receivers.members if member.session is not None]
    if not attached:
        return ()
    if lookups.asker is None or lookups.asker not in attached:
        # Where servers federate, only the server of a receiver that lacks the heartbeat shows why.
        missing = entry.missing_receivers() if entry.heartbeat.shard in federated else ()
        candidates = [name for name in attached if name in missing] or attached
        lookups.asker = choose_asker(candidates, entry.heartbeat.seq, sender.index, audit_each)
    return (lookups.asker,)


def choose_asker(attached: list[CanaryName], seq: int, sender: int, every: int) -> CanaryName:
    """Choose which of the `attached` canaries looks up a heartbeat.

    The canaries take turns, and different ones look up the heartbeats that different senders send at the same
    time. `seq` is the number of the heartbeat, `sender` the index of its sender, and one heartbeat in
    `every` is sampled.
    """
    # The order shifts by one whenever all have had a turn, so that no canary meets the same kind of heartbeat
    # every time. Three canaries ask in the order 0 1 2, 1 2 0, 2 0 1.
    turn = seq // every + sender
    return attached[(turn + turn // len(attached)) % len(attached)]


def as_asker_sees(entry: LedgerEntry, answer: Looked) -> Looked:
    """Return the answer as it holds for the server of the canary that asked.

    Where servers federate, a heartbeat is stranded if only the sender's server has it. But if the asker's
    server had delivered it before the lookup, that server has got it and lost it. It is then "not found".
    """
    if not answer.is_stranded:
        return answer
    state = entry.routes.get(answer.asker)
    if state is None or state.receipt is None or state.receipt.at >= answer.began_at:
        return answer
    return replace(answer, found=False, is_stranded=False)
