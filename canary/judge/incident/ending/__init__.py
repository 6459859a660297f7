"""Is the failure over? Begin with `recovery.py`.

recovery.py         whether enough tests have worked where one kind of failure occurred
trial_pace.py       how fast they are made, to predict the end
deciding_trials.py  which tests these are
symptom_end.py      passes their results to the recovery, and dates the last failure
undelivered_end.py  does so for missing heartbeats
course.py           whether the incident fails, has paused or is recovering, from all its kinds of failure
phases.py           writes that into the record
doubts.py           whether something else on its shards fails, or keeps it from showing
retests.py          continues the test of a recovery in the next run of the agent
witnesses/          whether successes show a repair, or only that the canaries no longer meet the fault

Each `Symptom` uses the first five, and `OpenIncident` the next two. `Stages` applies the last three to each
`OpenIncident`.
"""
