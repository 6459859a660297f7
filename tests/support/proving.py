"""Runs the command `canary`, in this process or in another one, and the test cluster.

All output of `canary` is checked here, so that no test can miss a traceback, a secret or a token in it.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import chdir, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from canary.cli import cli
from cluster.__main__ import main as cluster_cli
from cluster.jetstream import BinaryMissing, find_binary

ROOT = Path(__file__).parents[2]
CANARY = Path(sys.executable).parent / "canary"
HANG_S = 120.0
"""The bound of every wait for a process.

Only a process that hangs takes so long, however busy the machine is.
"""
READY_WITHIN_S = HANG_S
TOKEN_START = "eyJ"  # begin of every JWT: `{"` in base64

Json = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Done:
    """The exit code and the output of a command that has ended."""

    code: int
    stdout: str
    stderr: str
    took_s: float

    @property
    def json(self) -> Any:
        return json.loads(self.stdout)

    @property
    def complaints(self) -> list[str]:
        """The lines on standard error, each without the prefix `canary: `."""
        return [line.removeprefix("canary: ") for line in self.stderr.splitlines()]


def invoke(*words: object, cwd: Path = ROOT, secret: str = "", **environ: str) -> Done:
    """Run `canary WORDS` in this process and return its result. This takes a tenth of the time of `canary`.

    Fails if the output contains `secret`. `environ` is added to the environment.
    """
    began_at = time.monotonic()
    with chdir(cwd):
        done = CliRunner().invoke(
            cli, [*map(str, words)], env=environ, catch_exceptions=False, prog_name="canary"
        )
    check_said(done.output, secret)
    return Done(done.exit_code, done.stdout, done.stderr, time.monotonic() - began_at)


def canary(
    *words: object, cwd: Path = ROOT, within_s: float = HANG_S, secret: str = "", **environ: str
) -> Done:
    """Run `canary WORDS` as a process and return its result. Fails if the output contains `secret`.

    `environ` is added to the environment.
    """
    began_at = time.monotonic()
    done = subprocess.run(
        [CANARY, *map(str, words)],
        capture_output=True,
        text=True,
        timeout=within_s,
        cwd=cwd,
        env=os.environ | environ,
    )
    check_said(done.stdout + done.stderr, secret)
    return Done(done.returncode, done.stdout, done.stderr, time.monotonic() - began_at)


def run_cluster(*words: object) -> subprocess.CompletedProcess[str]:
    """Run `python -m cluster WORDS` in this process and return its result.

    Not for `up`, which sets limits of its process.
    """
    with chdir(ROOT):
        done = CliRunner().invoke(
            cluster_cli, [*map(str, words)], catch_exceptions=False, prog_name="python -m cluster"
        )
    return subprocess.CompletedProcess(words, done.exit_code, done.stdout, done.stderr)


def check_said(said: str, secret: str = "") -> None:
    """Fail if the output of a command contains a traceback, the report of a bug in a part, a token or
    `secret`.
    """
    assert "Traceback" not in said, said
    assert "a bug interrupted" not in said, said
    assert TOKEN_START not in said, "the output contains a token"
    assert not secret or secret not in said, "the output contains a secret"


def wait_until(condition: Callable[[], Any], within_s: float = HANG_S) -> Any:
    """Call a condition until its value is true, and return that value. Fails after `within_s` seconds."""
    give_up_at = time.monotonic() + within_s
    while not (value := condition()):
        assert time.monotonic() < give_up_at, f"not within {within_s:g} s"
        time.sleep(0.05)
    return value


def stop(process: subprocess.Popen[Any], within_s: float = HANG_S) -> None:
    """End a process with SIGTERM if it still runs.

    If it does not end in time, kill it and raise TimeoutExpired.
    """
    process.terminate()
    try:
        process.wait(within_s)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
        raise


# --- a command in the background ----------------------------------------------------------------------------


@dataclass(slots=True)
class Running:
    """A `canary` process in the background. Its output goes to files."""

    process: subprocess.Popen[bytes]
    out: Path
    err: Path

    def events(self, kind: str | None = None) -> list[Json]:
        """Return the events printed so far (with --json): all, or those of one kind."""
        lines = self.out.read_text().split("\n")[:-1]
        return [event for line in lines if (event := json.loads(line)) and kind in (None, event["event"])]

    def wait_event(
        self, kind: str, fits: Callable[[Json], Any] = lambda _: True, within_s: float = HANG_S
    ) -> Json:
        """Wait for an event of this kind for which `fits` returns a true value, and return it."""

        def found() -> Json | None:
            assert self.process.poll() is None, (
                f"ended with {self.process.returncode}: {self.err.read_text()}"
            )
            return next((event for event in self.events(kind) if fits(event)), None)

        event: Json = wait_until(found, within_s)
        return event

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self.process.kill()
        self.process.wait()

    def end(self, signum: int, within_s: float = HANG_S) -> int:
        """Send a signal and return the exit code."""
        self.process.send_signal(signum)
        return self.ended(within_s)

    def ended(self, within_s: float = HANG_S) -> int:
        """Wait for the end of the process and return its exit code."""
        code = self.process.wait(within_s)
        check_said(self.err.read_text())
        return code


@contextmanager
def canary_running(
    *words: object,
    out: Path,
    cwd: Path = ROOT,
    new_session: bool = False,
    environ: Mapping[str, str] | None = None,
    program: Sequence[object] = (CANARY,),
) -> Iterator[Running]:
    """Run `canary WORDS` during the block, or another `program` with these words.

    Its standard output goes to the file `out`, its standard error to a file beside it.
    """
    err = out.with_suffix(".stderr")
    with out.open("wb") as stdout, err.open("wb") as stderr:
        process = subprocess.Popen(
            [*map(str, program), *map(str, words)],
            stdout=stdout,
            stderr=stderr,
            cwd=cwd,
            start_new_session=new_session,
            env=os.environ | (environ or {}),
        )
    try:
        yield Running(process, out, err)
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()


# --- a cluster ----------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Cluster:
    """A running test cluster. `ready` is the line that it printed when it was ready."""

    ready: Json
    state: Path
    place: Path
    regions: Sequence[str] = field(init=False)

    def __post_init__(self) -> None:
        self.regions = list(self.ready["regions"])

    @property
    def secret(self) -> str:
        return Path(self.ready["secret_file"]).read_text().strip()

    @property
    def log(self) -> Path:
        return Path(self.ready["log"])

    def nodes(self, region: str) -> dict[str, Json]:
        nodes: dict[str, Json] = self.ready["regions"][region]["nodes"]
        return nodes

    def order(self, *words: object) -> list[Json]:
        """Run `python -m cluster WORDS`, which must succeed, and return the events that it printed."""
        done = run_cluster(*words, "--state", self.state, "--json")
        assert done.returncode == 0, done.stdout + done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]

    def config(self, *extra: str, api_key: str = "", secret_file: Path | None = None) -> Path:
        """Write a new regions.toml for this cluster and return its path. `extra` are lines for its top."""
        lines = ['fleet = "test"', *extra]
        for region in self.regions:
            lines += [f"[regions.{region}]", f"watches = {json.dumps(self.regions)}"]
            lines += [f"[shards.{region}]", f'api_key = "{api_key or self.ready["api_key"]}"']
            lines += [f'secret_file = "{secret_file or self.ready["secret_file"]}"']
            lines += [f"[shards.{region}.nodes]"]
            lines += [_node_line(name, node) for name, node in self.nodes(region).items()]
        path = self.place / f"regions-{len(list(self.place.iterdir()))}.toml"
        path.write_text("\n".join(lines) + "\n")
        return path


def _node_line(name: str, node: Json) -> str:
    seen = ", ".join(f'{region} = "{url}"' for region, url in node["from"].items())
    return f'{name} = {{ url = "{node["url"]}", from = {{ {seen} }} }}'


def want_nats_server() -> str:
    """Return the path of nats-server, or skip the test. `.ci/run` does not begin without it."""
    try:
        return find_binary()
    except BinaryMissing:
        pytest.skip("the test cluster needs nats-server; `make nats-server` shows how to get it")


@contextmanager
def cluster_running(place: Path, net: int, *words: object) -> Iterator[Cluster]:
    """Run a test cluster during the block, with `python -m cluster up WORDS`.

    Its files go to the new directory `place`. `net` shifts its addresses, so that tests can run side by side.
    """
    want_nats_server()
    place.mkdir(parents=True)
    state, out, err = place / "state", place / "up.jsonl", place / "up.stderr"
    command = [sys.executable, "-m", "cluster", "up", "--net", str(net), "--state", str(state)]
    command += ["--log", str(place / "deliveries"), "--json", *map(str, words)]
    with out.open("w") as stdout, err.open("w") as stderr:
        process = subprocess.Popen(command, stdout=stdout, stderr=stderr, cwd=ROOT)

    def ready() -> Json | None:
        assert process.poll() is None, err.read_text()
        events = [json.loads(line) for line in out.read_text().splitlines(keepends=True) if line[-1] == "\n"]
        return next((event for event in events if event["event"] == "ready"), None)

    try:
        yield Cluster(wait_until(ready, READY_WITHIN_S), state, place)
    finally:
        stop(process)
