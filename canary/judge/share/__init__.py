"""How much fails? `measure.py` computes every share of an incident from the record of tests.

*Now* is the latest whole rounds since the place has last changed. The *worst* is the share of all tests of
the worst *stretch*, a time in which the share has changed only by chance. The *mean* is over all.

measure.py       `measure`, and its answer `Share`. Begin here
reading.py       one shard at one moment
window.py        which tests count as now
heartbeats.py    the tests of the rows send and receive, and the deliveries that were due
calls.py         the tests of the rows connect and history
present_rows.py  the present rows, and the worst state of each so far
totals.py        the counts since the onset, and the three shares. `rounds.py` finds their worst stretch

An alert and a spot check have the same rows:

rows.py          makes a row from tests
leading.py       chooses the row that hurts most
sums.py          makes one row from those of several shards or agents
"""
