"""Renew `tests/heavy.txt` from the output of `pytest --durations=0` on standard input: `make heavy-list`.

The limits are shares of the whole time, so a slow machine gives the same list.
"""

import re
import sys
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

LIST = Path(__file__).resolve().parents[1] / "tests" / "heavy.txt"
HEADER = "# The tests that `make test` leaves to `make test-heavy`. `make heavy-list` writes this file."

QUICK_SHARE = 0.05
"""The fastest test functions stay in `make test`, until they take this share of the time."""

FIXTURE_SHARE = 0.0005
"""A file with a longer setup is heavy as a whole, because any of its tests might be the one that needs it."""

ALWAYS_QUICK = ("tests/test_tidy.py", "tests/test_reference.py", "tests/test_golden.py", "tests/released/")
"""An ordinary change often fails these."""

DURATION = re.compile(r"([\d.]+)s (setup|call|teardown) +(\S+\.py)::(\w+)")


def heavy_tests(lines: Iterable[str]) -> list[str]:
    """Return the ids of whole files and of test functions, without parameters."""
    times, setups = Counter[tuple[str, str]](), Counter[str]()
    for found in filter(None, map(DURATION.match, lines)):
        seconds, phase, file, function = found.groups()
        if file.startswith(ALWAYS_QUICK):
            continue
        times[file, function] += float(seconds)
        if phase == "setup":
            setups[file] = max(setups[file], float(seconds))
    heavy = {file for file, seconds in setups.items() if seconds > FIXTURE_SHARE * times.total()}
    left_s = QUICK_SHARE * times.total()
    for (file, function), seconds in reversed(times.most_common()):
        if file not in heavy:
            left_s -= seconds
            if left_s < 0:
                heavy.add(f"{file}::{function}")
    return sorted(heavy)


if __name__ == "__main__":
    if not (names := heavy_tests(sys.stdin)):
        sys.exit("the input has no durations; check that `make test` runs")
    LIST.write_text("\n".join([HEADER, *names, ""]))
