"""Puts into `.image` what the Containerfile needs for a build without a registry.

That is the locked wheels, and a stand-in for the base image: Debian 12 with Python. Needs root.
"""

import shutil
import sys
from pathlib import Path

from image_python import PYTHON
from installing import DebianPackage, run

ROOT = Path(__file__).resolve().parent.parent
PLACE = ROOT / ".image"


def install_base() -> None:
    """Install what is missing or outdated. Raises InstallError."""
    PLACE.mkdir(exist_ok=True)
    PYTHON.install()
    base = PLACE / "base.tar"
    if not base.exists() or base.stat().st_mtime < (PYTHON.place / "installed.lock").stat().st_mtime:
        DebianPackage("mmdebstrap", provides="mmdebstrap").install()
        # An interrupted build must not leave a file that looks complete.
        partial = PLACE / "partial.tar"
        # Without device files, which a user namespace may not create.
        flags = ["--quiet", "--variant=essential", "--skip=output/dev", "--include=ca-certificates"]
        python = f"--customize-hook=sync-in {PYTHON.place} /usr/local"
        run(["mmdebstrap", *flags, python, "bookworm", partial])
        partial.replace(base)
    installed, lock = PLACE / "installed.lock", ROOT / "deploy/requirements.lock"
    if not (installed.exists() and installed.read_bytes() == lock.read_bytes()):
        flags = ["-q", "--disable-pip-version-check", "--only-binary=:all:"]
        run([sys.executable, "-m", "pip", "download", *flags, "-r", lock, "-d", PLACE / "wheels"])
        shutil.copyfile(lock, installed)
