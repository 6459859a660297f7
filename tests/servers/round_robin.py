"""Runs the chat of `examples/round-robin/`: three nodes behind real nginx."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.proving import ROOT

EXAMPLE = ROOT / "examples" / "round-robin"
ENVIRON = {"CHAT_PASSWORD": "sesame-open"}
CANDIDATE = "1.1"
"""The build of n3. The other nodes run 1.0."""


@dataclass(frozen=True)
class RoundRobinChat:
    url: str
    config: str
    """The example's `regions.toml`, with this address."""
    folder: Path

    @contextmanager
    def fault(self, name: str, node: str = "n3") -> Iterator[None]:
        """Give a node one of the faults that the example's README lists, during the block."""
        file = self.folder / f"{node}.{name}"
        file.touch()
        try:
            yield
        finally:
            file.unlink()


@contextmanager
def round_robin_chat(net: str) -> Iterator[RoundRobinChat]:
    """`net` has the first three numbers of its loopback addresses. Each file of tests needs its own."""
    command = [sys.executable, EXAMPLE / "start.py", "--net", net, "--build", CANDIDATE]
    with subprocess.Popen(command, env=os.environ | ENVIRON, stdout=subprocess.PIPE, text=True) as chat:
        try:
            assert chat.stdout is not None
            folder = chat.stdout.readline().partition("Its folder is ")[2].strip()
            assert folder, "the chat did not start"
            config = (EXAMPLE / "regions.toml").read_text().replace("127.9.1", net)
            yield RoundRobinChat(f"http://{net}.10:8000", config, Path(folder))
        finally:
            chat.terminate()
