"""Mutation test of `canary`: plant one bug at a time and check that a test of the changed module fails.

`make mutants` plants the bugs of `tools/planted.py`. By hand:

    .venv/bin/python tools/mutants.py [--jobs N] [MODULE ...]

A MODULE such as `drivers` or `drivers/xmpp` selects all bugs in it.

Each bug is a replacement of text in a copy of the source tree. The text must occur exactly once; otherwise
the run stops with an error, because a list that no longer fits the code would test nothing. The fast tests of
the changed module then run until the first failure. A false message must instead be found in a play of the
simulation. At the end, the tests that failed must pass without a bug. Exit code 0 if the tests catch every
bug, else 1.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter

ROOT = Path(__file__).parent.parent
sys.path.insert(0, str(ROOT))  # so that this file also runs as a script

from tools.planted import BUGS, Bug  # noqa: E402 - it needs that path

COPIED = ("canary", "cluster", "docs", "tests", "tools", "scenarios", "pyproject.toml", "regions.toml")
LEFT_OUT = shutil.ignore_patterns("node_modules")
"""Not copied.

Compiled files are copied: they stay valid, because the copies keep the times of the sources.
"""
FAST = "not (bench or catalogue or e2e or sdk or servers or slow)"
"""The tests that `make test` runs too, as a pytest expression."""
HANGS_S = 600.0
"""Time limit for the tests of one bug.

They never take so long in health, so a run that exceeds it counts as caught. The tests that caught the bugs,
which run together without a bug, have no limit.
"""


@dataclass(frozen=True, slots=True)
class Caught:
    """Result of the tests for one bug."""

    by: str
    """The first test that failed, or an empty string if all passed."""
    took_s: float


def planted(bug: Bug, source: str) -> str:
    """Return the source with the bug in it.

    Raises ValueError if the text to replace does not occur exactly once.
    """
    if (count := source.count(bug.old)) != 1:
        raise ValueError(
            f"{bug.name}: {bug.file} contains the text to replace {count} times, not once;"
            " correct it in tools/planted.py"
        )
    return source.replace(bug.old, bug.new)


def run(bug: Bug | None, tests: Iterable[str]) -> Caught:
    """Run the tests in a copy of the source tree that has this bug, or no bug if None."""
    began_s = perf_counter()
    with TemporaryDirectory(prefix="mutant-") as name:
        place = Path(name)
        place.chmod(0o755)  # some tests import modules as another user
        for part in COPIED:
            if (ROOT / part).is_dir():
                shutil.copytree(ROOT / part, place / part, ignore=LEFT_OUT)
            else:
                shutil.copy2(ROOT / part, place / part)
        if bug is not None:
            file = place / bug.file
            file.write_text(planted(bug, file.read_text()))
            for compiled in (file.parent / "__pycache__").glob(f"{file.stem}.*"):
                compiled.unlink()
        by = first_failure(place, tests, None if bug is None else HANGS_S)
    return Caught(by, perf_counter() - began_s)


def first_failure(place: Path, tests: Iterable[str], limit_s: float | None = None) -> str:
    """Run the tests in `place` and return the name of the first that fails, or an empty string.

    If they take longer than `limit_s` seconds, they are stopped and count as failed.
    """
    words = ["-x", "-q", "--tb=no", "-rfE", "-p", "no:cacheprovider", "-m", FAST]
    words += ["--hypothesis-profile", "thorough"]
    try:
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *words, *tests],
            cwd=place,
            env={**os.environ, "PYTHONPATH": str(place), "TZ": "XST-5:45"},  # as in `make test`
            capture_output=True,
            text=True,
            timeout=limit_s,
        )
    except subprocess.TimeoutExpired:
        return f"still running after {limit_s:.0f} s"
    if done.returncode == 0:
        return ""
    failed = re.search(r"^(?:FAILED|ERROR) (\S+)", done.stdout, re.MULTILINE)
    if failed is None:
        raise RuntimeError(f"pytest ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return failed[1]


def proof(bug: Bug, by: str) -> Sequence[str]:
    """Return the tests that must pass without this bug.

    That is the one that caught it, or all of the module if they did not end.
    """
    if by.startswith("tests/"):
        return (by.partition("[")[0],)
    return bug.tests if by else ()


def chosen(modules: Sequence[str]) -> list[Bug]:
    """Return the bugs in these modules or folders. Without `modules`, return all."""
    if modules:
        return [bug for bug in BUGS if any(f"{bug.module}/".startswith(f"{name}/") for name in modules)]
    return list(BUGS)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        description="Plant bugs, one at a time, and check that the tests find each."
    )
    parser.add_argument(
        "modules", nargs="*", metavar="MODULE", help="only bugs in this module or folder of canary"
    )
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="how many to plant at the same time")
    given = parser.parse_args(arguments)
    bugs = chosen(given.modules)
    for bug in BUGS:  # check the whole list first, because the tests take minutes
        compile(planted(bug, (ROOT / bug.file).read_text()), bug.file, "exec")
    with ThreadPoolExecutor(given.jobs) as pool:
        caught = [pool.submit(run, bug, bug.tests) for bug in bugs]
        print(f"{'planted bug':<80} {'module':<28} {'s':>4}  caught by")
        for bug, one in zip(bugs, caught, strict=True):
            result = one.result()
            by = result.by.removeprefix("tests/") or "NOT CAUGHT"
            print(f"{bug.name:<80} {bug.module:<28} {result.took_s:4.0f}  {by}", flush=True)
    proofs = {test for bug, one in zip(bugs, caught, strict=True) for test in proof(bug, one.result().by)}
    if proofs and (broken := run(None, sorted(proofs)).by):
        print(f"{broken} fails without any bug: correct that first", file=sys.stderr)
        return 1
    total = sum(bool(one.result().by) for one in caught)
    print(f"{total} of {len(bugs)} caught")
    return 0 if total == len(bugs) else 1


if __name__ == "__main__":
    sys.exit(main())
