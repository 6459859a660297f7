"""What each command does.

Its options and its help are declared in the module of the same name in `canary.cli`.
"""
