"""Decides what became of each heartbeat at each receiver, and how each other step that can fail went.

The ledger expects each heartbeat at every receiver that had a session when it was sent. It follows the heartbeat until it
has arrived everywhere, or until store and replay have given their final answers. It knows the time limits of the schedule,
and nothing of statistics, incidents or sockets.
`observe` takes facts and `advance` takes the time. Both return findings; neither blocks or reads a clock.

The life of one heartbeat, by the time since it was sent:

    sent                         EXPECTED on every route. An arrival waits for the shard's answer, which names the accepting node
    accepted + AUDIT_AFTER_S     a sample of the accepted heartbeats is looked up, even if they arrived
    pause allowance              OVERDUE where it has not arrived, and it is looked up
    deadline                     MISSED where it has not arrived; settled if store and replay have both answered yes
    .. + audit window            store and replay are asked again until they answer yes
    end of the audit window      they are asked for the last time: a no is final, and a missing answer proves nothing
    all routes settled           Closed; the entry is kept for a while, for late and duplicate arrivals

A verdict depends only on the facts known, so a later fact may bring another one, which names the verdict that it replaces.
Each trial is reported once. A step that the agent itself may have spoilt is no trial.
"""

from canary.judge.ledger.ledger import REMEMBERED_MAX, UNKNOWN_ERROR_S, Ledger

__all__ = ["REMEMBERED_MAX", "UNKNOWN_ERROR_S", "Ledger"]
