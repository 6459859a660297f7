"""Turns alarms into incidents. Begin with `forward.py`, which has the pass and follows an example.

Several judges each report *failures*. The `FailureJoiner` joins those with one cause into an incident:

    heartbeats, probes --> Diagnosis (after a bug: plain.py) --+
    visits --------------> canary.judge.users -----------------+--> failures --> FailureJoiner --> events
    pods ----------------> canary.judge.listed ----------------+

Each cause is one incident. A node that dies refuses sends, ends sessions and loses messages: that is one
cause with three *symptoms*, each with its own onset, scope and end.

The answers of the pass about one open failure, besides `canary.judge.place` and `canary.judge.share`:

    symptoms/            what has failed, how often, and what has succeeded since
    cause/               which of that has one cause
    course/              from when to when, and whether it is over
    title.py             which symptom the record states
    suspects.py          what has changed before
    escalation.py        whether it must page again

What runs the pass:

    diagnosis.py         keeps the record of tests, and the open failures (`open_failure.py`)
    alarm_routing.py     which of them gets a new alarm
    first_record.py      makes the record of a new failure
    changes.py           which changes of a record are reported when

From failures to incidents:

    joiner.py            joins the failures of all judges, and emits the events
    failure_group.py     the joined failures of one incident
    maintenance.py       holds its alert back
    carry_over.py        continues it after a restart of the agent
    across_agents.py     joins the incidents of several agents, with `combine_records.py`
    by_shard.py          diagnoses each shard alone; `limit_to_shards.py` shows only some of them
    record_homes.py      keeps the record of each shard in one incident
"""
