"""Decides what became of each heartbeat at each receiver, and how each other step that can fail went.

The ledger expects each heartbeat at every receiver that had a session when it was sent. It follows the
heartbeat until it has arrived everywhere, or until store and replay have given their final answers. It uses
the time limits of the schedule, and no statistics, incidents or sockets.

Begin with `Ledger` in `ledger.py`. Its `observe` takes facts and its `advance` takes the time. Both return
findings, and neither blocks or reads a clock.

    entry.py, route_state.py   what is known about one heartbeat, and about one of its routes
    senders.py, presence.py    what is known about one sender, and about one canary's session
    entry_table.py             the entries of all heartbeats
    fast_path.py               the arrivals without a fault, in batches
    arrivals.py, silence.py    a route on which the heartbeat has arrived, and one on which it has not
    lookups.py, askers.py      what a lookup proves, and which canary makes it
    verdicts.py, settler.py    which verdict a route gets, and when
    reports.py                 the findings about a heartbeat, with closed_record.py
    sessions.py, rollouts.py   the trials of sessions, with equal_ages.py
    calls.py                   the trials of new connections and reads, with call_series.py, call_places.py,
                               reached.py and failing_reads.py
    send_places.py             the node at which a failed send counts
    round_trips.py             the network's round trip, for the record of a heartbeat
    remote.py                  which heartbeats other agents have sent, with remote_clock.py, remote_nodes.py
                               and remote_searches.py

The life of one heartbeat, by the time since it was sent:

    sent                       EXPECTED on every route. An arrival waits for the shard's answer, which names
                               the accepting node
    accepted + AUDIT_AFTER_S   a sample of the accepted heartbeats is looked up, even if they arrived
    pause allowance            OVERDUE where it has not arrived, and it is looked up
    deadline                   MISSED where it has not arrived; settled if store and replay both have it
    during the audit window    store and replay are asked again until they have it
    end of the audit window    they are asked for the last time: a no is final, and no answer proves nothing
    all routes settled         Closed; the entry is kept for a while, for late and duplicate arrivals

A verdict depends only on the facts known. A later fact may bring another verdict, which names the one that it
replaces. Each trial is reported once. A step that the agent itself may have spoilt is no trial.
"""

from canary.judge.ledger.ledger import REMEMBERED_MAX, UNKNOWN_ERROR_S, Ledger

__all__ = ["REMEMBERED_MAX", "UNKNOWN_ERROR_S", "Ledger"]
