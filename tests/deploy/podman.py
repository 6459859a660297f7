"""A Podman with its own storage, which builds the image without a registry."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from shutil import copytree
from tempfile import TemporaryDirectory

from tests.deploy.manifests import DEPLOY
from tests.support.proving import ROOT

INSTALLED = ROOT / ".image"
COMPOSE = ROOT / ".podman/compose/bin/podman-compose"
IMAGE = "localhost/canary:test"

# These need neither systemd nor the right to raise limits, which a machine for CI may lack.
SETTINGS = """
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
log_driver = "k8s-file"
http_proxy = false
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
tmp_dir = "{place}/tmp"
[network]
network_config_dir = "{place}/networks"
"""
STORAGE = """
[storage]
driver = "overlay"
graphroot = "{place}/root"
runroot = "{place}/run"
"""


@dataclass(frozen=True, slots=True)
class Podman:
    place: Path

    def __call__(self, *words: object, program: str | Path = "podman") -> str:
        """Run a command, which must succeed, and return its standard output."""
        environ = os.environ | {
            "CONTAINERS_CONF": str(self.place / "containers.conf"),
            "CONTAINERS_STORAGE_CONF": str(self.place / "storage.conf"),
        }
        done = subprocess.run([program, *map(str, words)], env=environ, capture_output=True, text=True)
        print(done.stderr, end="")
        assert done.returncode == 0, done.stdout
        return done.stdout.strip()

    def build(self) -> None:
        """Build IMAGE from the unchanged Containerfile, on the base that `tools/image_base.py` has made."""
        context = self.place / "context"
        assert COMPOSE.exists(), "run `make image`, which installs what this test needs"
        copytree(DEPLOY, context / "deploy")
        wheel = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", context / "dist"]
        subprocess.run(wheel, cwd=ROOT, check=True)
        variables = ("PATH=/usr/local/bin:/usr/bin", "PIP_NO_INDEX=1", "PIP_FIND_LINKS=/wheels")
        self("import", *(f"--change=ENV {one}" for one in variables), INSTALLED / "base.tar", "base")
        offline = ["--isolation=chroot", "--pull-never", "--from=base", f"-v={INSTALLED}/wheels:/wheels:ro"]
        self("build", *offline, "-f", context / "deploy/container/Containerfile", "-t", IMAGE, context)

    def remove_containers(self) -> None:
        self("stop", "--all", "--time=1")
        self("pod", "rm", "--all", "--force", "--time=0")
        self("rm", "--all", "--force", "--time=0")


@contextmanager
def new_podman() -> Iterator[Podman]:
    # Podman refuses a `runroot` of over 50 characters, so a folder of pytest would not do.
    with TemporaryDirectory(prefix="podman-") as place:
        Path(place, "containers.conf").write_text(SETTINGS.format(place=place))
        Path(place, "storage.conf").write_text(STORAGE.format(place=place))
        yield Podman(Path(place))
