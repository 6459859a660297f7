"""Service levels: how much of a period a chat has worked, compared with the objectives.

`levels.py` computes the records of `records.py`, with `times.py`, `tally.py` and `history.py`. `words.py` and
`render.py` show them.
"""
