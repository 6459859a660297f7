"""Measures the CPU time that `canary` needs to start, as a multiple of `python -c "import click"`.

The runs of all commands alternate, so that a busy machine slows them equally. Set `CANARY_BENCH=full` for the
figure that docs may quote.
"""

import os
import resource
import subprocess
import sys

import pytest

from tests.bench.figures import show
from tests.support.proving import CANARY, ROOT

pytestmark = pytest.mark.bench

RUNS = 50 if os.environ.get("CANARY_BENCH") == "full" else 10
RATIO_MAX = 1.5
"""Of the commands that must answer at once."""

TAB = {"_CANARY_COMPLETE": "bash_complete"}
PEER = "import click"
COMMANDS: dict[str, tuple[list[str], dict[str, str], int]] = {
    PEER: ([sys.executable, "-c", "import click"], {}, 0),
    "canary --help": ([str(CANARY), "--help"], {}, 0),
    "canary --version": ([str(CANARY), "--version"], {}, 0),
    "canary TAB": ([str(CANARY)], TAB | {"COMP_WORDS": "canary ", "COMP_CWORD": "1"}, 0),
    "canary check --shard TAB": (
        [str(CANARY)],
        TAB | {"COMP_WORDS": "canary check --shard ", "COMP_CWORD": "3"},
        0,
    ),
    "canary incidents": ([str(CANARY), "incidents", "--journal", "/nowhere"], {}, 2),
    "canary config": ([str(CANARY), "config", "--config", "/nowhere"], {}, 2),
    "canary check": ([str(CANARY), "check", "--config", "/nowhere"], {}, 2),
}
"""Name -> command, environment and exit code. The last three end once they have found no file."""

AT_ONCE = list(COMMANDS)[1:5]


def cpu_s(name: str) -> float:
    """Run a command and return the CPU time that it used."""
    command, environ, code = COMMANDS[name]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(command, env=os.environ | environ, cwd=ROOT, capture_output=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    assert done.returncode == code, done.stderr
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def test_the_command_line_starts_almost_as_fast_as_click():
    runs = [{name: cpu_s(name) for name in COMMANDS} for _ in range(RUNS)]
    show(f"`{PEER}`", [1e6 * run[PEER] for run in runs], unit="us")
    for name in list(COMMANDS)[1:]:
        show(
            f"`{name}`, against `{PEER}`",
            [run[name] / run[PEER] for run in runs],
            RATIO_MAX if name in AT_ONCE else None,
        )
