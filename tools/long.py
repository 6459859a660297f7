#!/usr/bin/env python3
"""Run the parts of `make long` that have not passed on this commit: `tools/long.py [--jobs N] [PART ...]`.

A part that fails does not stop the others. Logs and results are in `build/long/COMMIT/`. File locks keep
parts apart that would disturb each other, so several of these commands may run at once too.
"""

import fcntl
import os
import subprocess
import sys
import tempfile
import time
from argparse import ArgumentParser
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from typing import NamedTuple

from installing import run

RESULTS = Path("build/long")
UNCOMMITTED = "uncommitted"

ALONE = "alone"
"""The lane of the parts that measure time, and so need an idle machine."""


class Part(NamedTuple):
    """How a target of the Makefile runs."""

    lane: str
    """The parts of a lane use the same addresses, or all cores, so they run one after the other."""
    marks: str = ""


# Neighbours have different lanes, so that a job seldom waits.
PARTS = {
    "servers": Part("servers", "long"),
    "sim-week": Part("simulation"),
    "slow-and-sdk": Part("cluster", "long"),
    "e2e-shared": Part("e2e", "long"),
    "sim": Part("simulation"),
    "sim-agents": Part("simulation"),
    "sim-cases": Part("simulation"),
    "lowest": Part("cluster"),
    "endurance": Part("e2e"),
    "sim-cut-off": Part("simulation"),
    "sim-limits": Part("simulation"),
    "catalogue": Part(ALONE),
    "e2e-quiet": Part(ALONE, "long"),
    "servers-alone": Part(ALONE),
    "bench-short": Part(ALONE),
    "kubernetes": Part(ALONE, "long"),
    "nights": Part(ALONE),
}


def commit() -> str:
    """Return the commit that the files are equal to, or UNCOMMITTED."""
    if run(["git", "status", "--porcelain"]):
        return UNCOMMITTED
    return run(["git", "rev-parse", "--short=12", "HEAD"]).strip()


@contextmanager
def turn_of(part: Part) -> Iterator[None]:
    with (RESULTS / f"{part.lane}.lock").open("w") as lane, (RESULTS / "machine.lock").open("w") as machine:
        fcntl.flock(lane, fcntl.LOCK_EX)
        fcntl.flock(machine, fcntl.LOCK_EX if part.lane == ALONE else fcntl.LOCK_SH)
        yield


def make(name: str, log: Path) -> bool:
    part = PARTS[name]
    # A simulation has virtual time, so it can leave the cores to real servers.
    command = ["nice", "-n", "19" if part.lane == "simulation" else "0", "make", name, f"MARKS={part.marks}"]
    # Each start of pytest closes its temporary folder to other users, and some tests run as one.
    with log.open("w") as out, tempfile.TemporaryDirectory(prefix="", ignore_cleanup_errors=True) as folder:
        os.chmod(folder, 0o755)
        environ = os.environ | {"PYTEST_DEBUG_TEMPROOT": folder}
        return subprocess.run(command, stdout=out, stderr=out, env=environ, check=False).returncode == 0


def passes(name: str, tested: str, interrupted: Event) -> bool:
    """Run a part, unless it has passed on the commit `tested`."""
    passed, log = (RESULTS / tested / f"{name}.{ending}" for ending in ("passed", "log"))
    with turn_of(PARTS[name]):
        if passed.exists():
            print(f"{name}: passed before", flush=True)
            return True
        if interrupted.is_set():
            return False
        print(f"{name}: running; its log is {log}", flush=True)
        began_at = time.monotonic()
        has_passed = make(name, log)
        if has_passed and tested == commit() != UNCOMMITTED:
            passed.touch()
    minutes = (time.monotonic() - began_at) / 60
    print(f"{name}: {'passed' if has_passed else 'FAILED'} after {minutes:.0f} min", flush=True)
    return has_passed


def main() -> int:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, choices=range(1, 5), default=1, help="parts at a time")
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(PARTS))
    chosen = parser.parse_args()
    if unknown := [name for name in chosen.parts if name not in PARTS]:
        parser.error(f"there is no part `{unknown[0]}`; there are {', '.join(PARTS)}")
    tested, interrupted = commit(), Event()
    if tested == UNCOMMITTED:
        print("No result is remembered, because there are uncommitted changes.")
    (RESULTS / tested).mkdir(parents=True, exist_ok=True)
    with ThreadPoolExecutor(chosen.jobs) as pool:
        try:
            results = list(pool.map(lambda name: passes(name, tested, interrupted), chosen.parts))
        except KeyboardInterrupt:
            interrupted.set()
            return 130
    failed = [name for name, has_passed in zip(chosen.parts, results, strict=True) if not has_passed]
    print(f"FAILED: {', '.join(failed)}" if failed else f"passed: {len(results)} of the {len(PARTS)} parts")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
