"""Lets the agents of `[agent] peers` act as one: one message for each change, and common maintenance.

Agents only read each other's `/api/status`. None is a leader, and an agent that gets no answer sends by
itself.

link.py              `FleetLink`, which connects the parts below and keeps their state in the journal
answers.py           the latest status of each peer, with its times on this agent's clock
acknowledgements.py  those of `canary ack`, from the journal and from the peers
maintenance.py       the maintenance windows of the whole fleet
absence.py           the alert about an agent that does not answer
last_message.py      the record of a message that was sent
log.py               what each address has got, and under which key
messages.py          which agent sends the message that `canary.outputs.news` finds due
"""
