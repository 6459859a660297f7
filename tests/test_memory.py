"""The tuning of memory."""

import subprocess
import sys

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
