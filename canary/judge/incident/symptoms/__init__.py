"""What has failed, how often, and from when to when? Begin with `count.py`.

A *symptom* is one kind of failure within an incident. The first three modules are the record of its tests,
which grows with each trial. The others are answers, which each pass computes from that record.

    tests.py      the record of one open failure, and what all failures share
    tally.py      the part of that record for one kind of alarm
    counts.py     its counts by route and labels
    count.py      `count`, which returns each `Symptom` with its times and the state of its recovery
    recovery.py   whether enough trials have succeeded since
    naming.py     what it is called: lookups may turn missing heartbeats into lost ones
    outages.py    which nodes are down
"""
