"""The command of `deploy --gate`: its exit code, its output, and how it is ended."""

import asyncio
import os
import time
from pathlib import Path

from cluster.gate import GateCommand
from tests.support.proving import wait_until


def run_gate(text: str, output: Path, *, interrupt_after_s: float | None = None, **facts: str) -> int | None:
    async def go() -> int | None:
        interrupted = asyncio.Event()
        if interrupt_after_s is not None:
            asyncio.get_running_loop().call_later(interrupt_after_s, interrupted.set)
        return await GateCommand(text, str(output.parent), os.environ["PATH"]).run(output, facts, interrupted)

    return asyncio.run(go())


def test_the_exit_code_is_returned_and_the_output_is_written_to_a_file(tmp_path):
    output = tmp_path / "said"
    assert run_gate("echo one; echo two >&2; exit 3", output) == 3
    assert output.read_text() == "one\ntwo\n"


def test_the_command_runs_in_the_callers_directory_with_the_given_variables(tmp_path):
    assert run_gate('test "$PWD" = "$WHERE"', tmp_path / "said", WHERE=str(tmp_path)) == 0


def test_a_missing_command_returns_127(tmp_path):
    assert run_gate("no-such-command-anywhere", tmp_path / "said") == 127


def test_interrupting_a_command_also_ends_the_processes_it_started(tmp_path):
    began_at = time.monotonic()
    child = tmp_path / "child"
    text = f"sleep 60 & echo $! > {child}; wait"
    assert run_gate(text, tmp_path / "said", interrupt_after_s=0.3) is None
    assert time.monotonic() - began_at < 50
    assert wait_until(lambda: has_ended(child))


def has_ended(child: Path) -> bool:
    """Return whether the process whose id is in the file `child` has ended.

    A zombie counts as ended. It is not our child, so its own parent must reap it.
    """
    try:
        return Path(f"/proc/{child.read_text().strip()}/stat").read_text().split()[2] == "Z"
    except FileNotFoundError, ProcessLookupError:
        return True
