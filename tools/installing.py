"""Steps that the installers in this folder share.

They run a command, build a Go program, install packages of PyPI, npm, conda-forge or Debian.
Standard library only: the installers run with the system's `python3`, before the virtual environment exists.
"""

import fcntl
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from glob import glob
from pathlib import Path

APT_LOCK_TIMEOUT_S = 300
"""Maximum wait for another apt-get process to finish."""


class InstallError(Exception):
    """An installation failed. The message gives the reason."""


def report(name: str, action: Callable[[], None], alternatives: str = "") -> int:
    """Run `action` and return the exit code: 0, or 1 if it raised InstallError or OSError.

    The error is printed to stderr, followed by `alternatives`: other ways to get the program.
    """
    try:
        action()
    except (InstallError, OSError) as error:  # OSError: a read-only folder, a full disk
        print(f"{name}: {error}", *filter(None, [alternatives]), sep="\n", file=sys.stderr)
        return 1
    return 0


def run(command: Sequence[str | Path], *, cwd: Path | None = None, **environ: str) -> str:
    """Run a command and return its standard output. Its standard error is passed through.

    Raises InstallError if the command is missing or its exit code is not 0.
    """
    words = [str(word) for word in command]
    try:
        done = subprocess.run(
            words, cwd=cwd, env=os.environ | environ, stdout=subprocess.PIPE, text=True, check=False
        )
    except FileNotFoundError as error:
        raise InstallError(f"`{error.filename}` is not on PATH") from None
    if done.returncode != 0:
        raise InstallError(f"`{' '.join(words)}` ended with exit code {done.returncode}: {done.stdout}")
    return done.stdout


def check_disk(place: Path, free_gb_min: int) -> None:
    """Raise InstallError if the disk that contains `place` has less free space than this."""
    free_gb = shutil.disk_usage(place).free / 1e9
    if free_gb < free_gb_min:
        raise InstallError(f"{free_gb_min} GB of free disk space are required, {free_gb:.1f} GB are free")


@dataclass(frozen=True, slots=True)
class GoProgram:
    """A program that is built from the sources of a Go module at a pinned version."""

    binary: Path
    module: str
    version: str
    checksum: str
    """The module's hash as in a `go.sum` file: `h1:...`."""

    package: str = "."
    """The program's folder inside the module."""

    version_setting: str = ""
    """`VARIABLE=VALUE`, the variable with its package. Without it, the program reports no release number."""

    tags: str = ""
    """Build tags, separated by commas."""

    def install(self) -> None:
        """Build the program unless its file exists. Raises InstallError."""
        if self.binary.exists():
            return
        source = self._download()
        # stdout is for results: `linters.py path` prints only a path there.
        print(f"building {self.module}@{self.version}: minutes on a cold cache", file=sys.stderr, flush=True)
        self.binary.parent.mkdir(parents=True, exist_ok=True)
        # An interrupted build must not leave a file that looks complete.
        partial = self.binary.with_name(f"{self.binary.name}.{os.getpid()}")
        try:
            self._build(source, partial)
            partial.replace(self.binary)
        finally:
            partial.unlink(missing_ok=True)

    def _download(self) -> Path:
        """Return the module's folder in Go's cache, after checking the checksum."""
        release = f"{self.module}@{self.version}"
        module = json.loads(run(["go", "mod", "download", "-json", release]))
        if module["Sum"] != self.checksum:
            raise InstallError(f"{release} has the checksum {module['Sum']}, expected {self.checksum}")
        return Path(module["Dir"])

    def _build(self, source: Path, output: Path) -> None:
        # Inside the module, because `go install module@version` refuses a go.mod with a replace directive
        # (Jaeger's).
        linked = f"-s -w -X {self.version_setting}" if self.version_setting else "-s -w"
        flags = [
            "-buildvcs=false",
            "-trimpath",
            "-gcflags=all=-dwarf=false -l",  # no debug data and no inlining: the build is a third shorter
            "-ldflags",
            linked,
            *(["-tags", self.tags] if self.tags else []),
        ]
        command = ["nice", "-n", "10", "go", "build", "-C", source, *flags, "-o", output, self.package]
        run(command, GOWORK="off")  # Prometheus's go.work names folders that its module does not contain


@dataclass(frozen=True, slots=True)
class PythonProgram:
    """A Python program with its dependencies, in a virtual environment of its own."""

    place: Path
    lock: Path
    """A requirements file with the hash of every package. `make lock` renews it."""

    python: Path = Path(sys.executable)

    def install(self) -> None:
        """Install the locked packages unless this lock file is installed already. Raises InstallError."""
        installed = self.place / "installed.lock"
        if installed.exists() and installed.read_bytes() == self.lock.read_bytes():
            return
        run([self.python, "-m", "venv", "--clear", self.place])
        # Wheels only: a build from source would run build tools that no hash covers.
        flags = ["-q", "--disable-pip-version-check", "--require-hashes", "--only-binary", ":all:"]
        run([self.place / "bin" / "pip", "install", "--no-deps", *flags, "-r", self.lock])
        shutil.copyfile(self.lock, installed)


@dataclass(frozen=True, slots=True)
class NodePackages:
    """The dependencies of a Node.js program, in `place / "node_modules"`."""

    place: Path
    source: Path
    """The folder with `package.json`, `package-lock.json` and `.npmrc`."""

    def install(self) -> None:
        """Install the locked packages unless this lock file is installed already. Raises InstallError."""
        installed, lock = self.place / "installed.lock", self.source / "package-lock.json"
        if installed.exists() and installed.read_bytes() == lock.read_bytes():
            return
        self.place.mkdir(parents=True, exist_ok=True)
        for name in ("package.json", lock.name, ".npmrc"):
            shutil.copyfile(self.source / name, self.place / name)
        run(["npm", "ci"], cwd=self.place)
        shutil.copyfile(lock, installed)


@dataclass(frozen=True, slots=True)
class CondaPackages:
    """Programs of conda-forge, in an environment of their own. Needs `micromamba`."""

    place: Path
    packages: tuple[str, ...]
    """Each as `NAME=VERSION`."""

    def install(self) -> None:
        """Install the packages unless they are installed already. Raises InstallError."""
        installed, wanted = self.place / "installed.lock", "\n".join(self.packages)
        if not (installed.exists() and installed.read_text() == wanted):
            run(["micromamba", "create", "-y", "-q", "-p", self.place, "-c", "conda-forge", *self.packages])
            installed.write_text(wanted)


@dataclass(frozen=True, slots=True)
class DebianPackage:
    """A package of Debian, installed into the system. Needs root, or sudo without a password."""

    package: str
    provides: str
    """A program on PATH or a glob pattern of files. If it exists, nothing is installed."""

    def install(self) -> None:
        """Install the package unless what it provides exists. Raises InstallError."""
        if self._is_installed():
            return
        become_root = [] if os.geteuid() == 0 else ["sudo", "-n"]
        apt = [*become_root, "apt-get", "-q", "-o", f"DPkg::Lock::Timeout={APT_LOCK_TIMEOUT_S}"]
        _update_package_lists(*apt)
        run(
            [*apt, "install", "-y", "--no-install-recommends", self.package], DEBIAN_FRONTEND="noninteractive"
        )
        if not self._is_installed():
            raise InstallError(f"the Debian package {self.package} does not provide {self.provides}")

    def _is_installed(self) -> bool:
        return bool(shutil.which(self.provides) or glob(self.provides))


def unpack_packages(packages: Sequence[str], folder: Path) -> Path:
    """Download packages of Debian, unpack them below `folder`, and return the root of their files.

    The system does not change. No root is needed, unless the package lists were never downloaded. Raises
    InstallError.
    """
    for program in ("apt-get", "dpkg-deb"):
        if shutil.which(program) is None:
            raise InstallError(f"`{program}` is not on PATH: this system is not based on Debian")
    # apt-get run by root downloads as a user of its own, which must be able to write here.
    folder.chmod(0o777)
    download = ["apt-get", "download", "-qq", *packages]
    try:
        run(download, cwd=folder)
    except InstallError:
        if os.geteuid() != 0:
            raise InstallError("apt-get cannot download the packages; run `apt-get update` as root") from None
        _update_package_lists("apt-get", "-qq")
        run(download, cwd=folder)
    root = folder / "root"
    for package in sorted(folder.glob("*.deb")):
        run(["dpkg-deb", "-x", package, root])
    return root


def _update_package_lists(*apt: str) -> None:
    """Run `apt-get update`, one process at a time: it fails while another one runs."""
    with open(__file__) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        run([*apt, "update"])
