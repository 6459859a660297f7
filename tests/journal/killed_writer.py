"""A program that writes a journal until it is killed."""

WRITER = """
import sys, itertools
from pathlib import Path
from tests.outputs.records import WALL_OFFSET_S, closed, heartbeat, sent
from canary.journal import open_journal
with open_journal(Path(sys.argv[1]), "demo", WALL_OFFSET_S) as journal:
    for seq in itertools.count(1):
        journal.append([sent(seq)])
        if seq % 2:
            journal.append([closed(heartbeat(seq))])
        print(seq, flush=True)
"""
