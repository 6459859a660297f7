#!/usr/bin/env python3
"""Get Jaeger, and run it on loopback.

`get` downloads the official release as `.jaeger/bin/jaeger`, unless a Jaeger is installed. `install` builds
that file from the Go module instead, and `get` does so if the release cannot be reached. `run` replaces this
process with Jaeger, configured by `jaeger.yaml` in this folder. `demo` plays an incident into it, and must
run with the Python that has canary.

Jaeger v2 is released under tags such as v2.12.0, but its module path has no `/v2` suffix. Go therefore knows
the same commit as v1.75.0. The module does not contain the web pages: a browser gets a placeholder from a
build, but the query API is complete. Jaeger serves the web pages from the folder that the environment
variable JAEGER_UI names.
"""

import argparse
import hashlib
import json
import os
import platform
import shutil
import signal
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPException
from io import BytesIO
from pathlib import Path
from urllib.request import ProxyHandler, build_opener, urlopen

import installing
from installing import GoProgram, InstallError, check_disk, report

RELEASE = "2.12.0"
# A cold build of v1.75.0 left 1.3 GB of modules and 1.6 GB of build cache; it took 7 min 40 s on two shared
# cores.
DISK_FREE_GB_MIN = 5
SILENCE_MAX_S, START_MAX_S = 20, 60

HERE = Path(__file__).resolve().parent
CONFIG = HERE / "jaeger.yaml"
JAEGER = GoProgram(
    binary=HERE.parent / ".jaeger" / "bin" / "jaeger",
    module="github.com/jaegertracing/jaeger",
    version="v1.75.0",
    checksum="h1:OWj6uKRJ8QaH+AVypRwqINGi3Q/WOchbEfp53FJK0Xk=",
    package="./cmd/jaeger",
    version_setting=f"github.com/jaegertracing/jaeger/internal/version.latestVersion=v{RELEASE}",
)
RELEASE_URL = (
    os.environ.get("JAEGER_RELEASE_URL") or f"https://{JAEGER.module}/releases/download/{JAEGER.version}"
)
OTLP_URL = f"http://127.0.0.1:{os.environ.get('JAEGER_OTLP_HTTP_PORT', '4318')}"
QUERY_URL = f"http://127.0.0.1:{os.environ.get('JAEGER_QUERY_PORT', '16686')}"
SCENARIO = "2020-12-09"

ALTERNATIVES = f"""Other ways to get Jaeger:
  container  docker run --rm -p 127.0.0.1:4318:4318 -p 127.0.0.1:16686:16686 jaegertracing/jaeger:{RELEASE}
  download   https://www.jaegertracing.io/download/ ; save the program `jaeger` as {JAEGER.binary}"""


def install() -> None:
    """Build Jaeger unless its file exists. Raises InstallError."""
    if not JAEGER.binary.exists():
        check_disk(HERE, DISK_FREE_GB_MIN)
        JAEGER.install()
    print(
        f"jaeger {RELEASE}: {JAEGER.binary} (a build from source has the query API; "
        "for web pages set JAEGER_UI)"
    )


def get() -> None:
    """Download Jaeger unless it is installed, or else build it. Raises InstallError."""
    if _installed():
        return
    # The names are those of `scripts/build/package-deploy.sh` in Jaeger's repository.
    machine = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
    package = f"jaeger-{RELEASE}-{platform.system().lower()}-{machine}"
    print(f"jaeger: downloading {RELEASE_URL}/{package}.tar.gz")
    try:
        checksums, archive = _download(f"jaeger-{RELEASE}.sha256sum.txt"), _download(f"{package}.tar.gz")
    except (OSError, HTTPException, ValueError) as error:
        print(f"jaeger: no download ({error}); building from source, which needs Go and has no web pages")
        install()
        return
    if f"{hashlib.sha256(archive).hexdigest()} *{package}.tar.gz".encode() not in checksums.splitlines():
        raise InstallError(
            f"{package}.tar.gz does not match the checksums of the release; nothing was installed"
        )
    _unpack(archive, f"{package}/jaeger")


def _installed() -> str | None:
    return str(JAEGER.binary) if JAEGER.binary.exists() else shutil.which("jaeger")


def _download(name: str) -> bytes:
    with urlopen(f"{RELEASE_URL}/{name}", timeout=SILENCE_MAX_S) as answer:
        return bytes(answer.read())


def _unpack(archive: bytes, name: str) -> None:
    program = b""
    with suppress(tarfile.TarError, KeyError), tarfile.open(fileobj=BytesIO(archive)) as files:
        program = file.read() if (file := files.extractfile(name)) else b""
    if not program:
        raise InstallError(f"the download does not contain {name}")
    JAEGER.binary.parent.mkdir(parents=True, exist_ok=True)
    partial = JAEGER.binary.with_suffix(".partial")  # an interrupted write must not look complete
    partial.write_bytes(program)
    partial.chmod(0o755)
    partial.replace(JAEGER.binary)


def run() -> None:
    """Replace this process with Jaeger.

    Raises InstallError if it is not installed, or if JAEGER_UI is wrong.
    """
    os.environ["JAEGER_UI"] = pages = _web_pages()
    if not (binary := _installed()):
        raise InstallError(f"{JAEGER.binary} is missing; build it with `python tools/jaeger.py install`")
    print(f"jaeger: OTLP at {OTLP_URL}, query API at {QUERY_URL}/api/traces")
    if pages:
        print(f"jaeger: web pages at {QUERY_URL}")
    os.execv(binary, [binary, "--config", str(CONFIG)])


def _web_pages() -> str:
    # The absolute path of the folder in JAEGER_UI, or an empty text if it names none.
    if not (named := os.environ.get("JAEGER_UI")):
        return ""
    folder = Path(named).expanduser().absolute()
    if not (folder / "index.html").is_file():
        raise InstallError(
            f"JAEGER_UI: {folder} contains no index.html; name the folder `build` from assets.tar.gz of "
            "https://github.com/jaegertracing/jaeger-ui/releases"
        )
    return str(folder)


def demo() -> None:
    """Play an incident into Jaeger, and print two links.

    A Jaeger that this starts runs until Ctrl-C. Raises InstallError.
    """
    canary, journal = [sys.executable, "-m", "canary"], f".rehearsals/{SCENARIO}/journal.sqlite"
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), _running() as own:
        began_wall = time.time()
        with _process([*canary, "rehearse", SCENARIO, "--otlp", OTLP_URL]) as rehearsal:
            code = rehearsal.wait()
        if not Path(journal).exists() or Path(journal).stat().st_mtime < began_wall:
            sys.exit(code)  # it has printed why it did not start
        sent = json.loads(
            installing.run([*canary, "trace", "--send", OTLP_URL, "--journal", journal, "--json"])
        )
        _print_links({what: link[-32:] for what, link in sent["links"].items()})
        if own is not None:
            print("Jaeger runs until Ctrl-C.")
            own.wait()


def _print_links(traces: dict[str, str]) -> None:
    print()
    for what, trace in traces.items():
        print(f"A {what} heartbeat: {QUERY_URL}/trace/{trace}")
    if b"jaeger-ui-root" not in _front_page():
        print("This Jaeger has no web pages, as after a build from source. Draw the traces in a terminal:")
        for trace in traces.values():
            print(f"  curl -s {QUERY_URL}/api/traces/{trace} | python3 docs/howto/picture.py")
        print(ALTERNATIVES)


@contextmanager
def _running() -> Iterator[subprocess.Popen[bytes] | None]:
    # Yields when Jaeger answers: its process, or None if it ran before.
    if _front_page():
        print(f"jaeger: using the one that runs at {QUERY_URL}")
        yield None
        return
    get()
    with _process([sys.executable, __file__, "run"]) as process:
        give_up_at = time.monotonic() + START_MAX_S
        while not _front_page():
            if process.poll() is not None or time.monotonic() > give_up_at:
                raise InstallError(f"it does not answer at {QUERY_URL}; does another program use {OTLP_URL}?")
            time.sleep(0.2)
        yield process


@contextmanager
def _process(command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    process = subprocess.Popen(command)
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


def _front_page() -> bytes:
    # Empty if no Jaeger answers. A proxy from the environment does not lead to loopback.
    with (
        suppress(OSError, HTTPException),
        build_opener(ProxyHandler({})).open(QUERY_URL, timeout=5) as answer,
    ):
        return bytes(answer.read())
    return b""


def main() -> int:
    """Run the command line and return the exit code."""
    verbs = {"get": get, "install": install, "run": run, "demo": demo}
    parser = argparse.ArgumentParser(
        description=(
            "Download (get) or build (install) Jaeger, run it on loopback with traces in memory, "
            "or play an incident into it."
        ),
        epilog="These environment variables change the ports: JAEGER_OTLP_HTTP_PORT (4318), "
        "JAEGER_OTLP_GRPC_PORT (4317), "
        "JAEGER_QUERY_PORT (16686) and JAEGER_QUERY_GRPC_PORT (16685). JAEGER_UI names a folder with "
        "Jaeger's web pages, and JAEGER_RELEASE_URL a mirror of the release's files.",
    )
    parser.add_argument("verb", choices=verbs)
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    return report("jaeger", verbs[parser.parse_args().verb], ALTERNATIVES)


if __name__ == "__main__":
    sys.exit(main())
