"""Keeps a wrong wall clock from deleting or hiding the records of a journal.

history.py    where the clock has jumped, and the age of a record without these jumps
run_clock.py  adds the time of a run to that history
"""
