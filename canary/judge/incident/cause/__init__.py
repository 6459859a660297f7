"""Which failures have one cause? Begin with `rule.py`.

faults.py        finds faults in trials and in records: each is one kind of failure at one place
rule.py          whether two faults have one cause
attribution.py   `attribute`, which returns the cause of one open failure, and the faults that have another
"""
