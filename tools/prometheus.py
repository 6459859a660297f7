#!/usr/bin/env python3
"""Put two Prometheus servers and Alertmanager into `.prometheus/`, without installing them into the system.

`path TOOL` puts a tool into `.prometheus/bin` unless it is there, and prints its path. `install` does so for
all tools. `run TOOL ...` replaces this process with the tool. No root is needed, and the system does not
change.

`prometheus`, `promtool`, `prometheus-alertmanager` and `amtool` are unpacked from Debian's packages. Debian's
Prometheus cannot receive pushed metrics, so `prometheus-3` is built from the Go module of a newer release.
The module does not contain the web pages, but the API is complete. Targets can come only from its
configuration, from files and over HTTP, because the clients of clouds would double the build.

Debian's Alertmanager reads its templates from a system folder whose path is compiled into the program. That
folder exists only where the package is installed. `install` therefore replaces the path in its copy with one
of the same length that leads to file descriptor 9. A shell script of two lines opens the unpacked templates
on that descriptor and starts the program.
"""

import argparse
import os
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from installing import GoProgram, InstallError, check_disk, report, unpack_packages

PACKAGES = ("prometheus", "prometheus-alertmanager")
UNPACKED = ("prometheus", "promtool", "prometheus-alertmanager", "amtool")
DISK_FREE_GB_MIN = (
    3  # the unpacked packages take about 300 MB, sources and build cache of `prometheus-3` 1.7 GB
)

TEMPLATES = "usr/share/prometheus/alertmanager"
TEMPLATES_DESCRIPTOR = "proc/self/fd/9"

HERE = Path(__file__).resolve().parent
PLACE = HERE.parent / ".prometheus"
BIN = PLACE / "bin"

# A cold build of 3.11.3 took 9 minutes of CPU time on two busy cores.
PROMETHEUS_3 = GoProgram(
    binary=BIN / "prometheus-3",
    module="github.com/prometheus/prometheus",
    version="v0.311.3",  # Go's number of the release 3.11.3
    checksum="h1:3IrVxQv6v5i/ZCGi6OrYeBhtCwaPTn6Z3DYruXoYm3M=",
    package="./cmd/prometheus",
    version_setting="github.com/prometheus/common/version.Version=3.11.3",
    tags="remove_all_sd",
)
TOOLS = (*UNPACKED, PROMETHEUS_3.binary.name)

ALTERNATIVES = f"""Other ways to get Prometheus and Alertmanager:
  Debian     as root: apt-get install {" ".join(PACKAGES)} ; then link the programs into {BIN}
  download   https://prometheus.io/download/ ; put {", ".join(TOOLS)} into {BIN}
             (in the downloads, prometheus-alertmanager is called `alertmanager`,
             and prometheus-3 `prometheus`)"""


def path(tool: str) -> Path:
    """Return the tool's path, after installing the tool if it is missing. Raises InstallError."""
    found = BIN / tool
    if not found.exists():
        check_disk(HERE, DISK_FREE_GB_MIN)
        if found == PROMETHEUS_3.binary:
            PROMETHEUS_3.install()
        else:
            PLACE.mkdir(exist_ok=True)
            # An interrupted installation must not leave files that look complete.
            with tempfile.TemporaryDirectory(dir=PLACE) as folder:
                _unpack(Path(folder))
    return found


def _unpack(folder: Path) -> None:
    """Download and unpack the packages in `folder`, and move the tools to their place."""
    root = unpack_packages(PACKAGES, folder)
    missing = [tool for tool in UNPACKED if not (root / "usr" / "bin" / tool).exists()]
    if missing:
        raise InstallError(f"the packages {', '.join(PACKAGES)} do not contain {', '.join(missing)}")
    _redirect_templates(root)
    BIN.mkdir(exist_ok=True)
    for tool in UNPACKED:
        (root / "usr" / "bin" / tool).replace(BIN / tool)


def _redirect_templates(root: Path) -> None:
    """Make the unpacked Alertmanager read its templates from `.prometheus/alertmanager/templates`."""
    program, kept = root / "usr" / "bin" / "prometheus-alertmanager", PLACE / "alertmanager"
    compiled_in, redirected = f"/{TEMPLATES}", f"/{TEMPLATES_DESCRIPTOR}"
    text = program.read_bytes()
    if compiled_in.encode() not in text:
        return  # this build contains its templates
    shutil.rmtree(kept, ignore_errors=True)
    shutil.copytree(root / TEMPLATES, kept / "templates")
    # Extra leading slashes do not change the path. They keep its length, so that nothing in the program
    # moves.
    program.write_bytes(text.replace(compiled_in.encode(), redirected.rjust(len(compiled_in), "/").encode()))
    program.replace(kept / "program")
    beside = '"$(dirname "$(readlink -f "$0")")/../alertmanager'
    program.write_text(f'#!/bin/sh\nexec 9< {beside}/templates"\nexec {beside}/program" "$@"\n')
    program.chmod(0o755)


def print_paths(*tools: str) -> None:
    """Print the paths of tools, after installing those that are missing. Raises InstallError."""
    for tool in tools:
        print(path(tool))


def become(tool: str, arguments: list[str]) -> None:
    """Replace this process with the tool, after installing it if it is missing. Raises InstallError."""
    program = str(path(tool))
    os.execv(program, [program, *arguments])


def main() -> int:
    """Run the command line and return the exit code."""
    parser = argparse.ArgumentParser(description="Get and run Prometheus and Alertmanager.")
    verbs = parser.add_subparsers(dest="verb", required=True)
    verbs.add_parser("install", help="put all tools into .prometheus/bin, and print their paths")
    verbs.add_parser("path", help="put a tool there, and print its path").add_argument("tool", choices=TOOLS)
    runs = verbs.add_parser("run", help="put a tool there, and run it with arguments")
    runs.add_argument("tool", choices=TOOLS)
    runs.add_argument("arguments", nargs=argparse.REMAINDER)
    asked = parser.parse_args()
    if asked.verb == "install":
        action = partial(print_paths, *TOOLS)
    elif asked.verb == "path":
        action = partial(print_paths, asked.tool)
    else:
        action = partial(become, asked.tool, asked.arguments)
    return report("prometheus", action, ALTERNATIVES)


if __name__ == "__main__":
    sys.exit(main())
