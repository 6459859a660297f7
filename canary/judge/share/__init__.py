"""Computes every share of an incident from the record of tests (`history.py`) and the timeline.

*Now* is the latest whole rounds since the diagnosis has last found a change. The *worst* is the share of all
tests of the worst *stretch*, a time in which the share has changed only by chance. The *mean* is over all.

meter.py           `Meter`, which sets the rows and the shares of a failure at each evaluation. Begin here
reading.py         one shard at one moment
present_rows.py    its present rows
failure_counts.py  the counts of one failure since its onset, and its three shares
due_counts.py      its counts of the deliveries that were due, which give these shares
row_counts.py      its counts for the rows send and receive
since_onset.py     adds the tests of a reading to either
lateness.py        the latency of late probes and of slow reads
window.py          which tests count as now
rounds.py          the counts since the onset, and their worst stretch
weights.py         which of them count if some nodes have more clients than others
heartbeats.py      the tests of the rows send and receive: what went over the wire
calls.py           the tests of the rows connect and history
deliveries.py      the deliveries that were due, also those that a failed send or a lost session has prevented
"""
