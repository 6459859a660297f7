"""Runs the canaries of one agent and reports what they observe.

The tasks of this folder connect to the chat, send heartbeats, receive them, and look up those that are
missing. They put what they observe as facts into one bounded channel. A single task passes the facts to the
judge (`canary/judge/`) and its findings to the outputs. Only the judge decides what a fact means.

Begin with `run.py`, which connects the parts. `client.py` keeps the session of each canary. A heartbeat
passes `sender.py`, `receiver.py`, `judging.py` and, if it is looked up, `auditor.py` and `lookups.py`. The
folders answer further questions:

    placement/   when is a session opened, kept and closed?
    nodes/       to which address does a canary connect, if each node has its own?
    extra/       how much more traffic may a shard in trouble get?
    probes/      do the other functions of the chat work?
    users/       does the chat work for other accounts too?
"""

from canary.fleet.arguments import Fleet
from canary.fleet.dispatch import Output
from canary.fleet.run import run_fleet

__all__ = ["Fleet", "Output", "run_fleet"]
