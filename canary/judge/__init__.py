"""The judges: facts go in, verdicts, alarms and incidents come out. Pure: no clock, no socket, no file.

`canary.judge.watch.Watch` joins them: ledger (facts -> verdicts), detector (verdicts -> alarms) and incidents (alarms ->
incidents). `probes` adds a judge for each function of the chat. `gate` and `spotcheck` judge a rollout and a spot check.
"""
