"""Decides whether successes show the end of a failure, or only that the canaries no longer meet it.

A *witness* is a session on which a failure has shown. The fleet keeps it until it works again.
If it ends earlier, a load balancer may give its canary a healthy node. The canaries then open new sessions,
until they are back on the same nodes, or have had so many that luck is ruled out.

    route_results.py   which routes are tested, and which of them work
    sightings.py       the pairs of sessions between which a failure has shown
    lost_pairs.py      the pairs of nodes whose witnesses have ended, and which of them are suspected
    search.py          the new sessions that stand in for lost witnesses
    moved_doubt.py     joins these two, and decides when lost witnesses no longer put the end in doubt
    working_nodes.py   the nodes that have passed the failed test since
    session_choice.py  which sessions the fleet keeps and replaces
    proof.py           joins these for one kind of failure on one shard, in a `Trail` that the fleet reads
    witnesses.py       keeps the proofs of all open incidents. Begin here
"""

from canary.judge.incident.ending.witnesses.witnesses import Witnesses

__all__ = ["Witnesses"]
