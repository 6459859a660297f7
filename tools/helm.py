#!/usr/bin/env python3
"""Print the path of Helm. Unless it is on PATH, install it from conda-forge into `.kubernetes/helm`."""

import shutil
import sys
from pathlib import Path

from installing import CondaPackages, report

HELM = CondaPackages(Path(__file__).resolve().parent.parent / ".kubernetes/helm", ("kubernetes-helm=4.2.0",))

ALTERNATIVES = """Put one of these on PATH, and run this again:
  Helm 3.17 or later  https://helm.sh/docs/intro/install/
  micromamba          https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html"""


def install() -> Path:
    """Return the program. Raises InstallError."""
    if found := shutil.which("helm"):
        return Path(found)
    HELM.install()
    return HELM.place / "bin/helm"


if __name__ == "__main__":
    sys.exit(report("helm", lambda: print(install()), ALTERNATIVES))
