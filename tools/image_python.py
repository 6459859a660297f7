#!/usr/bin/env python3
"""Install the Python that stands in for that of the container image into `.python`. Needs `micromamba`.

Debian's is too old, and this one runs wherever it is copied to.
"""

import sys
from pathlib import Path

from installing import CondaPackages, report

PYTHON = CondaPackages(Path(__file__).resolve().parent.parent / ".python", ("python=3.15",))

if __name__ == "__main__":
    sys.exit(report("python", PYTHON.install))
