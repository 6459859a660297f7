#!/usr/bin/env python3
"""Install the load tester Locust into `.locust/`, unless it is there, and print the path of its program.

Only a benchmark needs it, so it is not installed with the development dependencies.
"""

import sys
from pathlib import Path

from installing import PythonProgram, report

HERE = Path(__file__).resolve().parent
LOCUST = PythonProgram(HERE.parent / ".locust", HERE / "locks" / "locust.lock")


def main() -> int:
    """Install Locust and return the exit code."""
    code = report("locust", LOCUST.install)
    if code == 0:
        print(LOCUST.place / "bin" / "locust")
    return code


if __name__ == "__main__":
    sys.exit(main())
