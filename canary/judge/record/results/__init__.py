"""What do the tests show? Connect, send, receive and history are each a *row* of an alert or a spot check.

rows.py         makes a row from tests. Begin here
sums.py         makes one row from those of several shards or agents
result.py       one test, and the figures of a list of them
common_node.py  the node that the failed tests of a row have in common
leading.py      chooses the row that hurts most
over_time.py    keeps the worst state of each row, and the last failing one while its alarm is open
stretches.py    the times in which a share has changed only by chance
"""
