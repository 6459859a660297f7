"""What a run takes over from the journal. Nothing in a journal may keep an agent from starting.

    takeover.py   open incidents, unsettled heartbeats, the agent's own faults and maintenance
    notes.py      the notes that the journal itself needs

What cannot be resumed is *set aside*: it stays stored, the operator gets one line about it, and the next
start does not try it again.
"""
