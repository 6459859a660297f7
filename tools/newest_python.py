#!/usr/bin/env python3
"""Run targets of the Makefile with the newest supported Python: `tools/newest_python.py TARGET ...`.

They run in a temporary copy of this tree, which gets its own `.venv`. If that Python is not on PATH, it is
installed from conda-forge into `.python`.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from installing import CondaPackages, InstallError, report, run

VERSION = "3.14"
PROGRAM = f"python{VERSION}"
ROOT = Path(__file__).resolve().parent.parent
PACKAGES = CondaPackages(ROOT / ".python", (f"python={VERSION}",))


def interpreter() -> str:
    """Return the path of the interpreter, which is installed if necessary. Raises InstallError."""
    if found := shutil.which(PROGRAM):
        return found
    if shutil.which("micromamba") is None:
        raise InstallError("it is not on PATH; install it, or micromamba")
    PACKAGES.install()
    return str(PACKAGES.place / "bin" / PROGRAM)


def copy_tree(copy: Path) -> None:
    """Copy the files that git does not ignore, with their uncommitted changes."""
    names = run(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=ROOT)
    for name in names.split("\0"):
        if (ROOT / name).is_file():
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, copy / name)


def make(targets: list[str]) -> None:
    """Run the targets. Raises InstallError if one fails."""
    command = ["make", f"PYTHON={interpreter()}", *targets]
    with tempfile.TemporaryDirectory(prefix="canary-") as folder:
        copy_tree(Path(folder))
        if subprocess.run(command, cwd=folder, check=False).returncode != 0:
            raise InstallError(f"`make {' '.join(targets)}` failed")


if __name__ == "__main__":
    sys.exit(report(PROGRAM, lambda: make(sys.argv[1:])))
