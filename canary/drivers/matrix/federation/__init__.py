"""Shards whose nodes are homeservers that federate.

`keys` reads their configuration, and `pairs` names their rooms.
"""
