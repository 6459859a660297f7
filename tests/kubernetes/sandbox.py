"""Namespaces in which a Kubernetes node can run without changing the machine.

They have their own users, network, mounts and processes, and no route out. Their root is an unused user
outside, so the kernel refuses its writes to the machine's sysctls, cgroups and files.
"""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

ROOT_OUTSIDE = 1_900_000_000
"""The user and group that root is on the machine. No tool assigns numbers in this range."""

LIB = Path("/var/lib")
"""Where processes inside see `Sandbox.lib`."""

ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": str(LIB), "TMPDIR": str(LIB / "tmp")}
NAMESPACES = ("--user", "--net", "--mount", "--pid", "--uts", "--ipc")

# Prints its id on the machine, and lives until its input is closed. That also happens if the tests are
# killed. The kernel then ends all processes inside, and the shell around them removes the folder.
FIRST_PROCESS = "read -r pid _ </proc/self/stat; echo $pid; exec cat"
AROUND = '"$@"; rm -rf "$0"'

MOUNTS = """
mount -t proc proc /proc
mount -t overlay usr -o lowerdir="$0/usr:/usr" /usr
mount --bind "$0/lib" /var/lib
mount --bind "$0/lib/log" /var/log
mount -t tmpfs run /run
mount -t tmpfs cache /var/cache
findmnt -nl -t cgroup,cgroup2 -o TARGET | xargs -n 1 mount -o remount,bind,ro
mount --make-rshared /
mount --make-rprivate /sys
"""


@dataclass(frozen=True, slots=True)
class Sandbox:
    """Running namespaces."""

    pid: int
    """A process inside, by its id on the machine."""
    lib: Path
    """The folder that is `/var/lib` inside."""
    daemons: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def run(self, *words: object) -> str:
        """Run a command inside, which must succeed, and return its output."""
        process = self._start(words, subprocess.PIPE)
        output = process.communicate()[0].decode()
        assert process.returncode == 0, f"{words}: {output}"
        return output

    def start(self, name: str, *words: object) -> None:
        """Start a command inside that runs to the end. Its output goes to `log/NAME.log` in `lib`."""
        with (self.lib / f"log/{name}.log").open("wb") as log:
            self.daemons.append(self._start(words, log))

    def hand_over(self, source: Path, name: str) -> Path:
        """Copy a file or folder into `lib`, and return its path inside. Root there cannot read a clone."""
        _copy(source, self.lib / name)
        return LIB / name

    @contextmanager
    def network(self) -> Iterator[None]:
        """Put the sockets, threads and processes that this thread creates in the block into the network."""
        with open("/proc/thread-self/ns/net") as outside, open(f"/proc/{self.pid}/ns/net") as inside:
            os.setns(inside, os.CLONE_NEWNET)
            try:
                yield
            finally:
                os.setns(outside, os.CLONE_NEWNET)

    def _start(self, words: tuple[object, ...], output: int | IO[bytes]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            ["nsenter", f"--target={self.pid}", *NAMESPACES, *map(str, words)],
            env=ENVIRONMENT,
            umask=0o022,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )


@contextmanager
def new_sandbox(usr: Path) -> Iterator[Sandbox]:
    """Create namespaces with the files of `usr` over their `/usr`. Nothing remains after the block."""
    # Other users can reach this folder. It is on a disk, as the layers of images require.
    place = Path(tempfile.mkdtemp(prefix="canary-node-", dir="/var/tmp"))
    for folder in (place / "lib/log", place / "lib/tmp"):
        folder.mkdir(parents=True)
    _give_to_root_inside(place)
    (place / "lib").chmod(0o755)
    _copy(usr, place / "usr")
    as_user = ["setpriv", f"--reuid={ROOT_OUTSIDE}", f"--regid={ROOT_OUTSIDE}", "--clear-groups"]
    first = [place / "usr/bin/catatonit", "--", "sh", "-c", FIRST_PROCESS]
    with subprocess.Popen(
        ["sh", "-c", AROUND, place, *as_user, "unshare", *NAMESPACES, "--fork", *first],
        cwd="/",
        env=ENVIRONMENT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as holder:
        pid = holder.stdout.readline()
        assert pid, "this machine allows no user namespaces"
        sandbox = Sandbox(int(pid), place / "lib")
        try:
            for kind in ("uid", "gid"):
                Path(f"/proc/{sandbox.pid}/{kind}_map").write_text(f"0 {ROOT_OUTSIDE} 65536")
            sandbox.run("sh", "-ec", MOUNTS, place)
            yield sandbox
        finally:
            holder.stdin.close()
            for daemon in sandbox.daemons:
                daemon.wait()


def _copy(source: Path, target: Path) -> None:
    if source.is_dir():
        shutil.copytree(source, target, symlinks=True)
    else:
        shutil.copy(source, target)
    _give_to_root_inside(target)


def _give_to_root_inside(path: Path) -> None:
    subprocess.run(["chown", "-R", f"{ROOT_OUTSIDE}:{ROOT_OUTSIDE}", path], check=True)
