"""The tuning of memory."""

import gc
import subprocess
import sys
import weakref

from canary.memory import count_closed_connection, frozen_heap

FRAGMENTS = """
from pathlib import Path
from canary.memory import release_free_memory

def resident() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1])

blocks = [b"x" * size for _ in range(1000) for size in (1000, 30_000)]
del blocks[1::2]
before = resident()
release_free_memory()
print(before - resident())
"""


def test_gaps_between_used_memory_are_returned_to_the_kernel():
    pages = subprocess.run([sys.executable, "-c", FRAGMENTS], capture_output=True, check=True).stdout
    assert int(pages) > 4000  # of some 7000 that were freed


def test_an_agent_collects_the_cycles_that_closed_connections_leave():
    class Connection:
        def __init__(self) -> None:
            self.cycle = self

    with frozen_heap():
        connection = Connection()
        gc.collect()  # it has become old, and Python would rarely look at it again
        watched = weakref.ref(connection)
        del connection
        for _ in range(1000):
            count_closed_connection()
        assert watched() is None
