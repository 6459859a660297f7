"""What was tested, and with which result? Begin with `history.py`.

history.py       the record of recent tests, in which the other parts of the judge look back
trial_record.py  its entry for one test
rates.py         whether failure rates differ by more than chance
failed_calls.py  the calls that have failed in a row, for the duration of an incident
stalls.py        whether the agent was unable to test at the begin or the end of a failure
"""
