"""Limits the traffic that a shard in trouble gets beyond the usual, so that canary does not make an outage worse.

`canary.judge.extra_budget` counts what a shard may get. `strain` notices that it is short of capacity, and `questions` decides whether more heartbeats
would show anything. `traffic` connects the three to the events and the canaries. `reads` applies the budget to lookups.
`row_tests` spends it on reads for an alert whose row has no recent result.
"""
