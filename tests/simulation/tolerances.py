"""What the checks allow an agent. None is imported from the judge, so a change there is noticed."""

from canary.events import Kind

REMOTE_SEND_ERROR_S = 1.0
"""How much earlier than assumed another agent may have sent a heartbeat."""

ARRIVALS_TO_LEARN = 3
"""The latency of a route must be judged after so many arrivals."""

TICK_S = 0.1
"""A fact must reach the judge within this time."""

DRAINING_S = 30.0
"""A row may leave out the calls that fail within this time of a restart."""

DRAIN_FACTORS = {Kind.UNCONNECTABLE: 3, Kind.UNREADABLE: 1}
"""Calls may fail without an alarm for this multiple of `session_down`."""

DEPLOY_BLAMED_S = 120.0
"""A deploy may be suspected of a failure that begins so long after it."""

LEAVE_S = {3: 155.0, 4: 216.0, 5: 280.0, 6: 344.0, 7: 417.0}
"""By the number of nodes: a drained, healthy one must be left within this time."""

CUT_OFF_PAGE_S = {(3, True): 33.3, (10, True): 92.3, (3, False): 360.0, (10, False): 1260.0}
"""By the number of nodes and whether they have names: the time until the page, at a period of 10 s."""

TURN_S, STAY_S, MISSED_SHARE = 10.0, 20.0, 1e-4
"""A search for a node may open a session so seldom, stay so long, and miss the node with this chance."""
