"""Finds the processes below a process, and reads what they use."""

import os
from contextlib import suppress
from pathlib import Path


def _read(pid: int, name: str) -> str:
    with suppress(OSError):  # the process has ended
        return Path(f"/proc/{pid}/{name}").read_text()
    return ""


def _stat(pid: int) -> list[str]:
    """Return the fields of proc_pid_stat(5), from the state on."""
    return _read(pid, "stat").rpartition(")")[2].split()


def tree(root: int) -> list[int]:
    """Return a process and all its descendants, parents first."""
    parents = {int(name): _stat(int(name))[1:2] for name in os.listdir("/proc") if name.isdigit()}
    found = [root]
    for pid in found:
        found += [child for child, parent in parents.items() if parent == [str(pid)]]
    return found


def command_of(pid: int) -> str:
    return _read(pid, "cmdline")


def is_running(pid: int) -> bool:
    return _stat(pid)[:1] not in ([], ["Z"])


def cpu_s(root: int) -> float:
    """Return the CPU time of a tree, with that of its processes that have ended."""
    return sum(int(ticks) for pid in tree(root) for ticks in _stat(pid)[11:15]) / os.sysconf("SC_CLK_TCK")


def proportional_bytes(root: int) -> int:
    """Return the memory of a tree. A page that several processes share is divided among them (PSS)."""
    lines = [line for pid in tree(root) for line in _read(pid, "smaps_rollup").splitlines()]
    return sum(int(line.split()[1]) * 1024 for line in lines if line.startswith("Pss:"))
