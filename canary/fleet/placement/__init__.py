"""The one place that decides when a session is opened, kept and closed. Begin with the table in `rules`.

rules.py        the table
schedule.py     when canary tests whether clients can connect
needs.py        which sessions are evidence of a failure, or grow old
drains.py       which nodes get no new connections
admission.py    whether an added canary may stay, or fills a connection limit
room.py         measures whether further connections work
pinning.py      whether the load balancer keeps each account on one node
met.py          which nodes need a canary
answering.py    adds the nodes that sends, reads and probes reach
census.py       whether there are `min_nodes`
occupancy.py    collects these facts for the canaries of one region on one shard
goals.py        why a candidate is opened
searches.py     which canary opens a candidate, and which node it looks for
vacancies.py    the same for the nodes without a canary
turn_taking.py  the same for the moves from node to node
search_pace.py  when a candidate may open
placement.py    opens the candidates, and accepts or declines them
sends.py        spreads the HTTP connections of the senders
placements.py   runs all this for a fleet

The terms of this folder:

* A *candidate* is a new session that opens beside a canary's old one. It is then accepted or declined.
* A *member* is a canary that is in the channels, and so no outsider.
* A node is *occupied* if a member has its session there, and else *vacant*.
* A *planned* canary always runs. An *added* one belongs to the reserve. It is *idle* until it is needed, and
  *serves* from its first accepted session on.
* An added canary is *on trial* until further connections have worked beside it.
* A node is *drained* if it still runs, but the load balancer gives it no new connections.
* *Round robin* and *least connections* are the usual ways in which a balancer chooses a node. The second
  gives each new session to the node that has the fewest.
* The *budget* limits the extra traffic that canary causes on a shard.

`canary.judge.turns` has the times. A time of -inf means "never so far". An interval of inf means "never".
"""
