#!/usr/bin/env python3
"""Build actionlint and kustomize, which check the files in deploy/ and are not on PyPI.

`path TOOL` builds the tool into `.linters/bin` unless its file exists, and prints the file's path. A build
takes about a minute on a cold cache.
"""

import sys
from pathlib import Path

from installing import GoProgram, report

BIN = Path(__file__).resolve().parent.parent / ".linters" / "bin"
TOOLS = {
    "actionlint": GoProgram(
        binary=BIN / "actionlint",
        module="github.com/rhysd/actionlint",
        version="v1.7.7",
        checksum="h1:0KgkoNTrYY7vmOCs9BW2AHxLvvpoY9nEUzgBHiPUr0k=",
        package="./cmd/actionlint",
    ),
    "kustomize": GoProgram(
        binary=BIN / "kustomize",
        module="sigs.k8s.io/kustomize/kustomize/v5",
        version="v5.6.0",
        checksum="h1:MWtRRDWCwQEeW2rnJTqJMuV6Agy56P53SkbVoJpN7wA=",
    ),
}


def main() -> int:
    """Run the command line and return the exit code."""
    if len(sys.argv) != 3 or sys.argv[1] != "path" or sys.argv[2] not in TOOLS:
        print(f"usage: tools/linters.py path {'|'.join(TOOLS)}", file=sys.stderr)
        return 2
    tool = TOOLS[sys.argv[2]]
    code = report(sys.argv[2], tool.install, "Go itself: https://go.dev/doc/install")
    if code == 0:
        print(tool.binary)
    return code


if __name__ == "__main__":
    sys.exit(main())
