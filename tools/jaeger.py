#!/usr/bin/env python3
"""Build Jaeger from its Go module, and run it on loopback.

`install` builds `.jaeger/bin/jaeger` unless that file exists. `run` replaces this process with Jaeger, configured by
`jaeger.yaml` in this folder.

Jaeger v2 is released under tags such as v2.12.0, but its module path has no `/v2` suffix. Go therefore knows the same commit
as v1.75.0. The module does not contain the web pages: a browser gets a placeholder from this binary, but the query API
(`/api/traces`, `/api/v3`) is complete. Jaeger serves the web pages from the folder that the environment variable JAEGER_UI names.
The container image and the download include them.
"""

import argparse
import os
import sys
from pathlib import Path

from installing import GoProgram, InstallError, check_disk, report

RELEASE = "2.12.0"
# A cold build of v1.75.0 left 1.3 GB of modules and 1.6 GB of build cache; it took 7 min 40 s on two shared cores.
DISK_FREE_GB_MIN = 5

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

ALTERNATIVES = f"""Other ways to get Jaeger:
  container  docker run --rm -p 127.0.0.1:4318:4318 -p 127.0.0.1:16686:16686 jaegertracing/jaeger:{RELEASE}
  download   https://www.jaegertracing.io/download/ ; save the program `jaeger` as {JAEGER.binary}"""


def install() -> None:
    """Build Jaeger unless its file exists. Raises InstallError."""
    if not JAEGER.binary.exists():
        check_disk(HERE, DISK_FREE_GB_MIN)
        JAEGER.install()
    print(
        f"jaeger {RELEASE}: {JAEGER.binary} (a build from source has the query API; for web pages set JAEGER_UI)"
    )


def run() -> None:
    """Replace this process with Jaeger. Raises InstallError if it is not installed, or if JAEGER_UI is wrong."""
    os.environ["JAEGER_UI"] = pages = _web_pages()
    if not JAEGER.binary.exists():
        raise InstallError(f"{JAEGER.binary} is missing; build it with `python tools/jaeger.py install`")
    otlp = os.environ.get("JAEGER_OTLP_HTTP_PORT", "4318")
    query = os.environ.get("JAEGER_QUERY_PORT", "16686")
    print(
        f"jaeger: OTLP at http://127.0.0.1:{otlp}, query API at http://127.0.0.1:{query}/api/traces",
        flush=True,
    )
    if pages:
        print(f"jaeger: web pages at http://127.0.0.1:{query}", flush=True)
    os.execv(JAEGER.binary, [str(JAEGER.binary), "--config", str(CONFIG)])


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


def main() -> int:
    """Run the command line and return the exit code."""
    parser = argparse.ArgumentParser(
        description="Build Jaeger, or run it on loopback with traces in memory.",
        epilog="These environment variables change the ports: JAEGER_OTLP_HTTP_PORT (4318), JAEGER_OTLP_GRPC_PORT (4317), "
        "JAEGER_QUERY_PORT (16686) and JAEGER_QUERY_GRPC_PORT (16685). JAEGER_UI names a folder with Jaeger's web pages.",
    )
    parser.add_argument("verb", choices=["install", "run"])
    verb = parser.parse_args().verb
    return report("jaeger", {"install": install, "run": run}[verb], ALTERNATIVES)


if __name__ == "__main__":
    sys.exit(main())
