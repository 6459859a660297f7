"""Computes every share of an incident from the record of tests (`history.py`) and the timeline.

The time of an incident falls into *stretches*, between the changes that the diagnosis has found. *Now* is the
latest whole rounds of the last stretch, the *worst* is the highest value of now, and the *mean* is over all.

meter.py       `Meter`, which sets the rows and the shares of a failure at each evaluation
reading.py     one shard at one moment
window.py      which tests count as now
weights.py     which of them count if some nodes have more clients than others
heartbeats.py  the tests of the rows send and receive: what went over the wire
calls.py       the tests of the rows connect and history
deliveries.py  the deliveries that were due, also those that a failed send or a lost session has prevented
"""
