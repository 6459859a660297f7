#!/usr/bin/env python3
"""Install web pages for a Jaeger that was built from source, and print their folder for JAEGER_UI.

They are those of Jaeger 1.31, the version on conda-forge. Its program `jaeger-query` contains them, so it
runs once on loopback while they are copied. Needs `micromamba`. Nothing happens if the folder exists.
"""

import fcntl
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from installing import CondaPackages, InstallError, report

PAGES = Path(__file__).resolve().parents[1] / ".jaeger" / "pages"
PACKAGE = "jaeger-query=1.31.0"
START_MAX_S = 60
FILE_NAME = re.compile(rb"static/(?:css|js|media)/[\w.-]+\.(?:css|js|svg)\b")

ALTERNATIVES = """Or unpack assets.tar.gz of https://github.com/jaegertracing/jaeger-ui/releases,
and set JAEGER_UI to its folder `build`."""


def install() -> None:
    PAGES.parent.mkdir(exist_ok=True)
    with PAGES.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run side by side
        if not PAGES.exists():
            with tempfile.TemporaryDirectory(dir=PAGES.parent) as folder:
                programs, copy = Path(folder, "programs"), Path(folder, "pages")
                CondaPackages(programs, (PACKAGE,)).install()
                with _serving(programs / "bin" / "jaeger-query") as url:
                    _copy(url, "index.html", copy)
                copy.rename(PAGES)
    print(PAGES)


@contextmanager
def _serving(program: Path) -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    listeners = {
        "query.http-server": address,
        "query.grpc-server": "127.0.0.1:0",
        "admin.http": "127.0.0.1:0",
    }
    options = [f"--{name}.host-port={value}" for name, value in listeners.items()]
    environ = {"SPAN_STORAGE_TYPE": "memory", "JAEGER_DISABLED": "true"}  # else it traces itself
    with subprocess.Popen([str(program), "--log-level=error", *options], env=environ) as process:
        try:
            _wait_for(f"http://{address}", process)
            yield f"http://{address}"
        finally:
            process.kill()


def _wait_for(url: str, process: subprocess.Popen[bytes]) -> None:
    give_up_at = time.monotonic() + START_MAX_S
    while process.poll() is None and time.monotonic() < give_up_at:
        with suppress(OSError):
            _get(url)
            return
        time.sleep(0.2)
    raise InstallError(f"jaeger-query does not answer at {url}")


def _copy(url: str, name: str, folder: Path) -> None:
    """Copy a file, and all files that it names."""
    content = _get(f"{url}/{name}")
    (folder / name).parent.mkdir(parents=True, exist_ok=True)
    (folder / name).write_bytes(content)
    for named in map(bytes.decode, FILE_NAME.findall(content)):
        if not (folder / named).exists():
            _copy(url, named, folder)


def _get(url: str) -> bytes:
    with build_opener(ProxyHandler({})).open(url, timeout=START_MAX_S) as answer:
        return bytes(answer.read())


if __name__ == "__main__":
    sys.exit(report("Jaeger's pages", install, ALTERNATIVES))
