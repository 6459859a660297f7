"""Which failures are one incident? Begin with `open_incident.py`, which follows an example.

Several judges each report *failures*. The `Owner` joins those with one cause into an incident:

    heartbeats, probes --> Incidents (after a bug: plain.py) --+
    visits --------------> canary.judge.users -----------------+--> failures --> Owner --> events
    pods ----------------> canary.judge.listed ----------------+

Each cause is one incident. A node that dies refuses sends, ends sessions and loses messages: that is one
cause with three *symptoms*, each with its own onset, scope and end.

Grouping:
    faults.py               finds faults in trials: each is one kind of failure at one place
    error_texts.py          compares their errors
    cause.py                the rule: do two faults have one cause?
    fault_of_record.py      lets that rule compare the records of functions and agents
    alarm_routing.py        which open incident gets a new alarm
    separation.py           which faults of an open incident turn out to have another cause
    first_record.py         makes the record of a new failure from its alarm
    incidents.py            runs the open incidents of text, or of one function
    owner.py                joins their failures with those of the other judges, and emits the events
    failure_group.py        the joined failures of one incident
    across_agents.py        joins the incidents of several agents, with `combine_records.py`

One open incident:
    stages.py               updates its record each second, with the periods of `timing.py`
    symptom.py              locates one kind of failure; `lookup_results.py` names it
    trial_counts.py         counts its trials since the onset
    diagnosis.py            its present and its past, each as in `symptom_summary.py`
    present_summary.py      the error text, kind and examples of its present
    concurrent_symptoms.py  what one symptom means for another
    leading_symptom.py      which symptom the record states
    episodes.py             from when to when each has lasted
    silence.py              since when a shard delivers nothing
    hidden_times.py         whether it has lasted longer than its trials show
    escalation.py           whether it must page again
    changes.py              which changes are reported at once
    ending/                 whether it is over

Around it:
    maintenance.py          holds its alert back
    carry_over.py           continues it after a restart of the agent
    by_shard.py             diagnoses each shard alone; `limit_to_shards.py` shows only some of them
    record_homes.py         keeps the record of each shard in one incident
"""
