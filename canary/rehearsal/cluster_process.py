"""Runs the local test cluster as a subprocess and controls it through its command line.

This module shares no code with the package `cluster`. It depends only on the JSON lines that the cluster
prints, so that a mistake in one of the two cannot hide in the other.
"""

import json
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, fields, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile

import msgspec
import trio

from canary.config import Config, Detection, Entry, Heartbeats, OwnHealth, Secret, Shard, Traces
from canary.drivers.stream import CAPABILITIES
from canary.errors import UserError
from canary.rehearsal.scenario import ClusterShape

READY_WITHIN_S = 60.0
"""Maximum time for a cluster to start: ten times what six nodes need on two cores."""

DOWN_WITHIN_S = 15.0
"""Time for a cluster to stop after SIGTERM, before it is killed."""


class ClusterError(UserError):
    """The cluster did not start, or a command to it failed.

    The message contains the last line that the cluster printed.
    """


class _ClusterNode(msgspec.Struct):
    url: str
    build: str
    seen_from: dict[str, str] = msgspec.field(name="from", default_factory=dict)
    """Region -> the URL at which clients of that region reach this node."""


class _ClusterRegion(msgspec.Struct):
    nodes: dict[str, _ClusterNode]


class _Ready(msgspec.Struct):
    """The line that the cluster prints when it is ready: the addresses of its nodes, and the credentials."""

    regions: dict[str, _ClusterRegion]
    api_key: str
    secret_file: str
    balancers: dict[str, str] = {}
    """Region -> the URL of its load balancer, if it has one."""


class ClusterEvent(msgspec.Struct):
    """One line of JSON that a command to the test cluster prints.

    `event` decides which other fields are set.
    """

    event: str
    node: str = ""
    build: str = ""
    said: str = ""
    """Last line of the output of a deploy gate."""
    took_s: float = 0.0
    code: int | None = None
    """The exit code of a deploy gate."""


@dataclass(frozen=True, slots=True)
class RunningCluster:
    """A running cluster on this machine.

    Send it commands with `order`, and monitor it with the configuration from `fit`.
    """

    ready: _Ready
    state: Path
    log: Path
    """Directory of the delivery logs."""

    def fit(self, config: Config) -> Config:
        """Return a copy of `config` whose canaries connect to this cluster.

        Its times and alarm budgets stay the same.
        """
        secret = Secret(Path(self.ready.secret_file).read_text().strip())
        shards = tuple(
            Shard(
                name=name,
                region=name,
                driver=CAPABILITIES,
                options={"api_key": self.ready.api_key},
                secret=secret,
                channel="canary:heartbeats",
                entries=self._entries(name),
                min_nodes=len(region.nodes) if name in self.ready.balancers else 0,
            )
            for name, region in self.ready.regions.items()
        )
        regions = tuple(region for region in config.regions if region.name in self.ready.regions)
        heartbeat = replace(config.heartbeat, shard_timings=())  # those were of the replaced shards
        return replace(config, heartbeat=heartbeat, shards=shards, regions=regions)

    def _entries(self, region: str) -> tuple[Entry, ...]:
        nodes = self.ready.regions[region].nodes
        if url := self.ready.balancers.get(region):
            return tuple(Entry(f"{region}-door-{number}", url, {}) for number in range(1, len(nodes) + 1))
        return tuple(Entry(node, at.url, at.seen_from, node) for node, at in nodes.items())

    def config_text(self, config: Config) -> str:
        """Return `config`, a result of `fit`, as the text of a regions.toml.

        With it, another process can monitor this cluster.
        """
        lines = [f'fleet = "{config.fleet}"']
        lines += _section("heartbeat", config.heartbeat)
        lines += _section("detection", config.detection)
        lines += _section("agent", replace(config.agent, peers=()))
        lines += _section("traces", config.traces)
        shards = {shard.name for shard in config.shards}
        for region in config.regions:
            watches = [name for name in region.watches if name in shards]
            lines += [f"[regions.{region.name}]", f"watches = {watches!r}"]
        for shard in config.shards:
            lines += [f"[shards.{shard.name}]", f'api_key = "{self.ready.api_key}"']
            lines += [f'secret_file = "{Path(self.ready.secret_file).absolute()}"']
            lines += _address_lines(shard)
        return "\n".join(lines) + "\n"

    async def order(
        self,
        *words: str,
        codes: tuple[int, ...] = (0,),
        observe: Callable[[ClusterEvent], None] = lambda _: None,
    ) -> list[ClusterEvent]:
        """Run a command of the cluster, such as `order("fault", "kill", "us-east-1")`.

        Returns the events that it printed.
        `observe` is called with each event as soon as it is printed. Raises ClusterError if the exit code is
        not in `codes`.
        """
        events: list[ClusterEvent] = []
        last, rest = b"", b""
        command = _command(*words, "--state", str(self.state), "--json")
        with TemporaryFile() as errors:
            async with trio.open_nursery() as nursery:
                # In a session of its own, so that Ctrl-C reaches only this process, which then ends the
                # command.
                run = partial(
                    trio.run_process,
                    command,
                    stdout=subprocess.PIPE,
                    stderr=errors,
                    check=False,
                    start_new_session=True,
                )
                process: trio.Process = await nursery.start(run)
                assert process.stdout is not None
                async for part in process.stdout:
                    *lines, rest = (rest + part).split(b"\n")
                    for last in lines:
                        events.append(msgspec.json.decode(last, type=ClusterEvent))
                        observe(events[-1])
            errors.seek(0)
            if process.returncode not in codes:
                raise ClusterError(f"cluster {words[0]} failed: {_last_line(errors.read()) or last.decode()}")
        return events


@asynccontextmanager
async def cluster_running(
    shape: ClusterShape, work: Path, options: tuple[str, ...]
) -> AsyncIterator[RunningCluster]:
    """Start a cluster, yield it, and stop it after the `with` block.

    Raises ClusterError if it does not start. `work` is the directory for its state and its delivery logs.
    `options` are further arguments for `python -m cluster up`.
    """
    state, log = work / "cluster", work / "deliveries"
    words = ["up", "--regions", ",".join(shape.regions), "--nodes", str(shape.nodes), "--build", shape.build]
    # --until-eof stops the cluster when our end of its standard input closes, so it stops even if this
    # process is killed.
    command = _command(*words, "--state", str(state), "--log", str(log), *options, "--until-eof", "--json")
    errors = (work / "cluster-errors.txt").open("w+b")
    with errors:
        process = await trio.lowlevel.open_process(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, start_new_session=True
        )
        try:
            ready = await _wait_ready(process, work / "cluster-errors.txt")
            yield RunningCluster(ready, state, log)
        finally:
            await _stop(process)


async def _wait_ready(process: trio.Process, errors: Path) -> _Ready:
    """Wait until the test cluster prints that it is ready, and return that line.

    `errors` is the file with its standard error. Raises ClusterError if the cluster ends or is not ready
    within 60 s.
    """
    assert process.stdout is not None
    output = b""
    with trio.move_on_after(READY_WITHIN_S):
        async for part in process.stdout:
            output += part
            for line in output.split(b"\n")[:-1]:
                if msgspec.json.decode(line).get("event") == "ready":
                    return msgspec.json.decode(line, type=_Ready)
        await process.wait()
    why = _last_line(await trio.Path(errors).read_bytes()) or f"not ready within {READY_WITHIN_S:g} s"
    raise ClusterError(f"the cluster did not start: {why}")


async def _stop(process: trio.Process) -> None:
    """Stop the cluster with SIGTERM, so that it can remove its files. Kill it if it still runs after 15 s.

    The cluster gets this time even if the calling task is cancelled.
    """
    with trio.CancelScope(shield=True):
        process.terminate()
        with trio.move_on_after(DOWN_WITHIN_S):
            await process.wait()
        if process.returncode is None:
            process.kill()
            await process.wait()


def _section(name: str, record: Heartbeats | Detection | OwnHealth | Traces) -> Iterator[str]:
    """Yield the lines of a section of the configuration file.

    Fields whose names end in `_s` are durations, and empty ones are left out.
    """
    yield f"[{name}]"
    for field in fields(record):
        value = getattr(record, field.name)
        if not value and value == field.default:  # stands for a key that is not set
            continue
        if field.name.endswith("_s"):
            yield f'{field.name.removesuffix("_s")} = "{value:.3f}s"'
        elif value not in ((), "", None):
            yield f"{field.name} = {json.dumps(value)}"


def _address_lines(shard: Shard) -> list[str]:
    if not shard.min_nodes:
        return [f"[shards.{shard.name}.nodes]", *map(_node_line, shard.entries)]
    url, canaries = shard.entries[0].url, len(shard.entries)
    return [f'url = "{url}"', f"canaries = {canaries}", f"min_nodes = {shard.min_nodes}"]


def _node_line(entry: Entry) -> str:
    seen = ", ".join(f'{region} = "{url}"' for region, url in entry.seen_from.items())
    return f'{entry.name} = {{ url = "{entry.url}", from = {{ {seen} }} }}'


def _command(*words: str) -> list[str]:
    return [sys.executable, "-m", "cluster", *words]


def _last_line(output: bytes) -> str:
    lines = output.decode(errors="replace").strip().splitlines()
    return lines[-1] if lines else ""
