"""What was tested, and what share of it failed? Begin with `history.py`.

history.py       the record of recent tests, in which everything else here looks back
trial_record.py  its entry for one test
postponed.py     its queue of results that no caller has read yet
measuring/       computes the shares of an incident from that record
results/         the rows of an alert or a spot check: connect, send, receive and history
failed_calls.py  the calls that have failed in a row, for the duration of an incident
stalls.py        whether the agent was unable to test at the begin or the end of a failure
rates.py         whether two failure rates differ by more than chance
last_change.py   since when a failure rate has been steady
"""
