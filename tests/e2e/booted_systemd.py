"""Runs the real systemd as the first process of a small system of its own, for the units in deploy/systemd/.

The system has namespaces for processes, mounts and control groups. Its folders are empty, except for /usr of
this machine, which it cannot change. It shares this machine's network, so that its services reach a test
cluster.
"""

import os
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.proving import HANG_S, wait_until

BOOT = """\
set -e
root=$1 files=$2 opt=$3 state=$4
mount -t tmpfs -o mode=755 tmpfs "$root"
cd "$root"
mkdir -p dev etc home old opt proc root run sys tmp usr var/lib var/tmp
chmod 1777 tmp var/tmp
for name in bin sbin lib lib32 lib64 libx32; do
    [ ! -L /$name ] || cp -P /$name .
done
for name in group ld.so.cache localtime nsswitch.conf os-release passwd; do
    cp -L /etc/$name etc
done
cp -r "$files"/. etc
mount --bind -o ro /usr usr
mount --bind -o ro "$opt" opt
mount --bind "$state" var/lib
# Only targets that start nothing by themselves.
mkdir etc/targets
for name in basic sysinit timers sockets paths slices network network-online shutdown; do
    cp /usr/lib/systemd/system/$name.target etc/targets
done
mount --bind etc/targets usr/lib/systemd/system
for name in null zero full random urandom tty; do
    touch dev/$name
    mount --bind /dev/$name dev/$name
done
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount --bind -o ro /sys sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
pivot_root . old
cd /
umount -l old
exec env -i PATH=/usr/sbin:/usr/bin container=test /usr/lib/systemd/systemd --unit=basic.target
"""


@dataclass(frozen=True, slots=True)
class Systemd:
    """A running systemd."""

    pid: int
    state: Path
    """The folder that the system has as /var/lib."""

    def systemctl(self, *words: str) -> str:
        """Run `systemctl` in the system. It must succeed."""
        inside = ["nsenter", f"--target={self.pid}", "--mount", "--pid", "--root", "--wd=/"]
        done = subprocess.run(
            [*inside, "systemctl", *words], capture_output=True, text=True, timeout=HANG_S, env={}
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def show(self, unit: str, name: str) -> str:
        """Return a property of a unit, such as `ActiveState`."""
        return self.systemctl("show", "--value", f"--property={name}", unit).strip()


@contextmanager
def systemd_running(opt: Path, files: Mapping[str, str]) -> Iterator[Systemd]:
    """Boot a system for the block, and end all its processes after it.

    `opt` is a folder that the system has as /opt. `files` are files in its /etc: path -> text.
    Skips the test if this machine cannot do it.
    """
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for name in ("root", "state"):
            (place / name).mkdir()
        for name, text in files.items():
            (place / "etc" / name).parent.mkdir(parents=True, exist_ok=True)
            (place / "etc" / name).write_text(text)
        group = stack.enter_context(_control_group())
        # A control group that a process joins before it gets a namespace is the root of that namespace.
        enter = f'echo $$ > "{group}/cgroup.procs"; exec "$@"'
        apart = ["--mount", "--pid", "--ipc", "--uts", "--cgroup", "--fork", "--kill-child"]
        boot = [
            "unshare",
            *apart,
            "sh",
            "-c",
            BOOT,
            "boot",
            place / "root",
            place / "etc",
            opt,
            place / "state",
        ]
        log = stack.enter_context((place / "log").open("w+"))
        process = subprocess.Popen(["sh", "-c", enter, "enter", *boot], stdout=log, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children")

        def started() -> Systemd | None:
            if process.poll() is not None:
                pytest.skip(f"SYSTEMD IS NOT RUN: it does not start here: {(place / 'log').read_text()}")
            pids = children.read_text().split()
            return Systemd(int(pids[0]), place / "state") if pids and _is_booted(int(pids[0])) else None

        yield wait_until(started)


def _is_booted(pid: int) -> bool:
    return Path(f"/proc/{pid}/root/run/systemd/private").exists()


@contextmanager
def _control_group() -> Iterator[Path]:
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    unified = [Path(mount[1]) for mount in mounts if mount[2] == "cgroup2"]
    if os.geteuid() != 0 or not unified or not Path("/usr/lib/systemd/systemd").exists():
        pytest.skip("SYSTEMD IS NOT RUN: it needs root, control groups of version 2, and the package systemd")
    group = unified[0] / f"canary-test-{os.getpid()}"
    group.mkdir()
    try:
        yield group
    finally:
        wait_until(lambda: "populated 0" in (group / "cgroup.events").read_text())
        for folder, _, _ in os.walk(group, topdown=False):
            os.rmdir(folder)
