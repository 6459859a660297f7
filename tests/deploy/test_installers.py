"""Run the installers of tools/ as `make tools` does, with a stand-in for the Go toolchain."""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tarfile
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from threading import Thread

import pytest

from tests.support.proving import HANG_S, ROOT

SUM = "h1:0KgkoNTrYY7vmOCs9BW2AHxLvvpoY9nEUzgBHiPUr0k="  # of actionlint v1.7.7, as in tools/linters.py
GO = """#!/bin/sh
echo "$*" >> "$GO_LOG"
case "$1" in
  mod) echo '{"Dir": "/module", "Sum": "'"$GO_SUM"'"}' ;;
  build)
    while [ "$1" != -o ]; do shift; done
    echo built > "$2"
    exit "$GO_BUILD_EXIT" ;;
esac
"""


class Clone:
    """A copy of tools/ in an empty folder, and the commands that its installers gave to Go."""

    def __init__(self, place: Path) -> None:
        shutil.copytree(ROOT / "tools", place / "tools", ignore=shutil.ignore_patterns("__pycache__"))
        self.place, self.log = place, place / "go.log"
        (place / "path").mkdir()
        (place / "path" / "go").write_text(GO)
        (place / "path" / "go").chmod(0o755)

    def run(self, *words: str, **environ: str) -> subprocess.CompletedProcess[str]:
        """Run an installer with a Python that has no third-party packages."""
        environ = {"GO_LOG": str(self.log), "GO_SUM": SUM, "GO_BUILD_EXIT": "0"} | environ
        environ.setdefault("PATH", f"{self.place / 'path'}:{os.environ['PATH']}")
        command = [sys.executable, "-S", "-E", *words]
        return subprocess.run(
            command, cwd=self.place, env=os.environ | environ, capture_output=True, text=True, timeout=HANG_S
        )

    @property
    def go_commands(self) -> list[str]:
        return self.log.read_text().splitlines()


@pytest.fixture
def clone(tmp_path: Path) -> Clone:
    return Clone(tmp_path)


def test_a_linter_is_built_once_and_its_path_is_all_that_is_printed(clone):
    binary = clone.place / ".linters/bin/actionlint"
    for _ in range(2):
        done = clone.run("tools/linters.py", "path", "actionlint")
        assert (done.returncode, done.stdout) == (0, f"{binary}\n")
    assert binary.read_text() == "built\n"
    download, build = clone.go_commands
    assert download == "mod download -json github.com/rhysd/actionlint@v1.7.7"
    assert build.startswith(
        "build -C /module -buildvcs=false -trimpath -gcflags=all=-dwarf=false -l -ldflags -s -w -o "
    )
    assert build.endswith(" ./cmd/actionlint")


def test_sources_with_another_checksum_are_not_built(clone):
    done = clone.run("tools/linters.py", "path", "actionlint", GO_SUM="h1:other")
    assert done.returncode == 1
    assert f"has the checksum h1:other, expected {SUM}" in done.stderr
    assert len(clone.go_commands) == 1
    assert not (clone.place / ".linters").exists()


def test_a_failed_build_leaves_no_file(clone):
    done = clone.run("tools/linters.py", "path", "actionlint", GO_BUILD_EXIT="1")
    assert (done.returncode, done.stdout) == (1, "")
    assert "ended with exit code 1" in done.stderr
    assert list((clone.place / ".linters/bin").iterdir()) == []


@pytest.mark.parametrize(
    ("release", "installed"), [("intact", ["released"]), ("changed", []), ("missing", ["built\n"])]
)
def test_jaeger_is_downloaded_if_its_checksum_fits_and_built_if_there_is_no_download(
    clone, tmp_path, release, installed
):
    (tmp_path / "program").write_text("released")
    sums = ""
    for package in ("jaeger-2.12.0-linux-amd64", "jaeger-2.12.0-linux-arm64"):
        with tarfile.open(archive := tmp_path / f"{package}.tar.gz", "w:gz") as files:
            files.add(tmp_path / "program", f"{package}/jaeger")
        sums += (
            f"{hashlib.sha256(archive.read_bytes() if release == 'intact' else b'').hexdigest()} "
            f"*{archive.name}\n"
        )
    if release != "missing":
        (tmp_path / "jaeger-2.12.0.sha256sum.txt").write_text(sums)
    (checksum,) = re.findall(r'checksum="(.*)"', (ROOT / "tools/jaeger.py").read_text())
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        done = clone.run("tools/jaeger.py", "get", JAEGER_RELEASE_URL=url, GO_SUM=checksum, no_proxy="*")
        server.shutdown()
    assert done.returncode == (0 if installed else 1), done.stderr
    assert [path.read_text() for path in clone.place.glob(".jaeger/bin/*")] == installed
    if release == "missing":
        version = "github.com/jaegertracing/jaeger/internal/version.latestVersion=v2.12.0"
        assert f"-ldflags -s -w -X {version} -o" in clone.go_commands[1]


def test_an_installer_that_fails_names_other_ways(clone):
    done = clone.run("tools/jaeger.py", "run")
    assert done.returncode == 1
    assert "build it with `python tools/jaeger.py install`" in done.stderr
    assert "docker run" in done.stderr


def test_a_nats_server_on_path_is_not_downloaded_again(clone):
    program = clone.place / "path/nats-server"
    program.write_text("")
    program.chmod(0o755)
    done = clone.run("tools/nats_server.py", PATH=str(program.parent))
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    assert not (clone.place / ".venv").exists()


def test_locust_is_not_installed_again_while_its_lock_file_is_the_same(clone):
    installed = clone.place / ".locust/installed.lock"
    installed.parent.mkdir()
    shutil.copyfile(clone.place / "tools/locks/locust.lock", installed)
    done = clone.run("tools/locust.py")
    assert (done.returncode, done.stdout) == (0, f"{installed.parent}/bin/locust\n")
    assert list(installed.parent.iterdir()) == [installed]


def test_without_debians_packages_the_other_ways_to_get_nats_server_are_named(clone):
    script = clone.place / "tools/nats_server.py"
    script.write_text(script.read_text().replace("usr/sbin", "empty"))  # this machine may have the package
    done = clone.run("tools/nats_server.py", PATH=str(clone.place / "path"))
    assert done.returncode == 1
    assert "`apt-get` is not on PATH: this system is not based on Debian" in done.stderr
    assert "brew install nats-server" in done.stderr
    assert list((clone.place / ".venv/bin").iterdir()) == []


def test_a_folder_without_the_web_pages_of_jaeger_is_one_error(clone, tmp_path):
    done = clone.run("tools/jaeger.py", "run", JAEGER_UI=str(tmp_path))
    assert (done.returncode, done.stdout) == (1, "")
    assert f"JAEGER_UI: {tmp_path} contains no index.html" in done.stderr


@pytest.mark.parametrize(
    ("words", "code"),
    [
        (["tools/jaeger.py", "--help"], 0),
        (["tools/prometheus.py", "--help"], 0),
        (["tools/prometheus.py", "path", "prometheus-3"], 1),
        (["tools/servers.py", "install", "nothing"], 2),
        (["tools/linters.py"], 2),
    ],
)
def test_a_command_line_ends_with_its_exit_code_and_without_a_traceback(clone, words, code):
    done = clone.run(*words)
    assert done.returncode == code, done.stderr
    assert "Traceback" not in done.stderr
