#!/usr/bin/env python3
"""Install Debian's fish and zsh, in which completion is tested, unless they are on PATH.

Needs root, or sudo without a password.
"""

import sys

from installing import DebianPackage, report


def install() -> None:
    for shell in ("fish", "zsh"):
        DebianPackage(shell, provides=shell).install()


if __name__ == "__main__":
    sys.exit(report("fish and zsh", install, "On other systems, install both and put them on PATH."))
