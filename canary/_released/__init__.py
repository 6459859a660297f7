"""What exists only so that programs written for released versions keep working.

    names.py        the tables: moved modules and names, old members and arguments
    finder.py       applies the tables to each module when it is imported
    arguments.py    makes a method accept old arguments
    the others      retired code, by the package that had it

`canary/__init__.py` installs the finder. No other module imports this package, and retired code is loaded only when a program uses it.
"""
