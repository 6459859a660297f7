#!/usr/bin/env python3
"""Unpack Debian's nats-server into `.venv/bin`, without installing it into the system.

The test cluster stores its messages in it. Nothing happens if `nats-server` is already there, on PATH or
installed by Debian's package. No root is needed: the package is downloaded and unpacked, and the system does
not change.
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

from installing import InstallError, report, unpack_packages

PROGRAM = "nats-server"
DEBIAN_PLACE = "usr/sbin"  # not on the PATH of every user
BIN = Path(__file__).resolve().parent.parent / ".venv" / "bin"

ALTERNATIVES = """Other ways to get nats-server; then run the command again:
  Homebrew   brew install nats-server
  Go         go install github.com/nats-io/nats-server/v2@latest
             then add the folder bin of `go env GOPATH` to PATH
  download   https://github.com/nats-io/nats-server/releases ; put nats-server into a folder on PATH"""


def install() -> None:
    """Download and unpack the program unless it exists. Raises InstallError."""
    places = [str(BIN), os.environ.get("PATH", os.defpath), f"/{DEBIAN_PLACE}"]
    if shutil.which(PROGRAM, path=os.pathsep.join(places)):
        return
    BIN.mkdir(parents=True, exist_ok=True)
    # An interrupted installation must not leave a file that looks complete.
    with tempfile.TemporaryDirectory(dir=BIN.parent) as folder:
        unpacked = unpack_packages([PROGRAM], Path(folder)) / DEBIAN_PLACE / PROGRAM
        if not unpacked.exists():
            raise InstallError(f"the package {PROGRAM} does not contain /{DEBIAN_PLACE}/{PROGRAM}")
        unpacked.replace(BIN / PROGRAM)


if __name__ == "__main__":
    sys.exit(report(PROGRAM, install, ALTERNATIVES))
