"""How is each function of the chat tested? Runs the probes, and reports what happens as `ProbeFact`s.

Begin with `steps/`, which shows what a probe does, and then `runner.py`. The terms:

* An *entry* is one address of a shard, usually that of a node. A *team* has up to three entries, and each
  has one user of each `Role`. An entry's *place* is its index in the team.
* The *prober* of an entry is its user that acts in most probes.
* A probe that is *not judged* or *excused* counts neither as a success nor as a failure.
* The *actor* of a probe uses the function, and its *receivers* must see the result. That arrives as a
  *signal*, such as the event of an edit.
* A *round* is one probe of each function with the same period, from one entry. Those that share a step are a
  *batch*. The usual shared step sends the *target*: the message that they edit, search for or react to.

    probing.py        starts and ends the probes of all shards
    shard.py          makes the users of a shard, and holds what its tasks share
    upkeep.py         prepares the users in the chat, keeps them connected, and deletes leftovers
    runner.py         starts each entry's rounds, regular and extra
    schedule.py       when the rounds are due, and which receivers they have
    open_batches.py   starts each batch, and keeps those apart that must not overlap
    rounds.py         runs the probes of one round
    steps/            the steps of each function, and what they need of a driver
    batch.py          the probes of a round that share a step, and the clean-up after them
    probe.py          one probe: turns its calls and waits into facts
    step_report.py    makes and times one step of a probe, and reports it
    signal_wait.py    the wait of one receiver for its signal
    signal_source.py  whether the connection for a signal has worked all the time
    questions.py      how many questions the assistant gets, and which of its replies are slow
    accounts.py       tests whether a user whose step has failed fails as an account
    chat.py           calls the driver, and decides which errors count against the chat
    users.py          the sessions of the users
    idle_rotation.py  for how long their sessions stay idle before a test
    idle_timeout.py   recognises that a timeout ends their quiet sessions
    inbox.py          the signals that arrive on the sessions, and to which probe each belongs
    listener.py       the HTTP server for push notifications and webhooks
"""

from canary.fleet.probes.probing import Probing

__all__ = ["Probing"]
