"""Measures what fleets of several sizes cost one agent: the share of a core, and the memory of a canary.

The server is the one of `tests/support/fast_chat.py`, in a process of its own. The memory is compared with
that of a bare client of `websockets.trio` with as many connections, which get as many messages. Set
`CANARY_BENCH=full` for the figures that docs may quote.
"""

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
import trustme

from canary.events import Verdict
from tests.bench.figures import Guard, show
from tests.bench.measured_agent import bare_clients_running, cpu_s, verdicts
from tests.bench.memory import memory_bytes
from tests.bench.peer import FULL
from tests.support.fast_chat import PORT, TLS_PORT, fast_chat_running
from tests.support.proving import canary_running, wait_until

NODES, REGIONS = 3, 2
HOSTS_IN_NETWORK = 250
WINDOW_S, WARM_UP_S = (30.0, 60.0) if FULL else (3.0, 3.0)
WORKED_S = float(os.environ.get("CANARY_BENCH_MEMORY_S", "90" if FULL else "6"))
"""When the memory of working canaries is measured, in seconds after all have connected."""
START_MAX_S = 600.0

pytestmark = pytest.mark.bench


def hosts(shards: int) -> list[str]:
    """Return a loopback address for each node."""
    places = (divmod(number, HOSTS_IN_NETWORK) for number in range(shards * NODES))
    return [f"127.0.{34 + network}.{1 + host}" for network, host in places]


def config(shards: int, has_tls: bool = False, period: str = "1s") -> str:
    """Return the regions.toml of a fleet in which both regions watch all shards, and each is the home of half
    of them.
    """
    scheme, port = ("https", TLS_PORT) if has_tls else ("http", PORT)
    names, addresses = [f"s{number}" for number in range(shards)], hosts(shards)
    lines = [
        'fleet = "drill"',
        f'heartbeat.period = "{period}"',
        *(f"[regions.r{region}]\nwatches = {names}" for region in range(REGIONS)),
    ]
    for number, name in enumerate(names):
        lines += [
            f"[shards.{name}]",
            'driver = "centrifugo"\nsecret_env = "CHAT_SECRET"',
            f'region = "r{number % REGIONS}"\nchannel = "canary:{name}"',
            f"[shards.{name}.nodes]",
            *(
                f'{name}n{node} = "{scheme}://{addresses[NODES * number + node]}:{port}"'
                for node in range(NODES)
            ),
        ]
    return "\n".join(lines)


@contextmanager
def fleet_running(shards: int, folder: Path, period: str = "1s", has_tls: bool = False) -> Iterator[int]:
    """Run an agent during a `with` block, which begins with its first heartbeat.

    Yield the id of its process.
    """
    folder.mkdir()
    (folder / "regions.toml").write_text(config(shards, has_tls, period))
    words = ("run", "--config", folder / "regions.toml", "--journal", folder / "journal")
    published, environ = f"http://{hosts(1)[0]}:{PORT}/published", {"CHAT_SECRET": "k" * 32}
    with canary_running(
        *words, "--listen", "127.0.31.1:9464", out=folder / "events", environ=environ
    ) as agent:
        wait_until(lambda: int(httpx.get(published, trust_env=False).json()), START_MAX_S)
        yield agent.process.pid
        assert agent.end(signal.SIGTERM) == 0
    judged = verdicts(folder / "journal")
    print(f"\n{shards} shards: { {verdict.value: number for verdict, number in judged.items()} }", end="")
    assert judged[Verdict.DELIVERED] > 0


@pytest.mark.parametrize(("shards", "bar"), [(2, 3), (100 if FULL else 20, Guard(95))], ids=["demo", "large"])
def test_share_of_a_core(shards: int, bar: float, tmp_path: Path) -> None:
    with fast_chat_running(*hosts(shards)), fleet_running(shards, tmp_path / "fleet") as pid:
        time.sleep(WARM_UP_S)
        spent_s, began = cpu_s(pid), time.monotonic()
        time.sleep(WINDOW_S)
        share = (cpu_s(pid) - spent_s) / (time.monotonic() - began)
    routes = shards * NODES * NODES * REGIONS
    show(
        f"share of a core for {routes} deliveries/s, Centrifugo, {shards} shards",
        [100 * share],
        bar,
        "%",
    )


def canaries_of(shards: int) -> int:
    return shards * NODES * (REGIONS + 1)  # one outsider for each node


def memories(
    shards: int, folder: Path, certificates: Path | None, period: str, at_s: float
) -> tuple[int, int]:
    """Return the memory of an agent and of the peer, in bytes, `at_s` after all canaries have connected.

    The peer has a connection for each canary, which gets as many heartbeats as that canary.
    """
    has_tls = certificates is not None
    url = f"https://{hosts(1)[0]}:{TLS_PORT}" if has_tls else f"http://{hosts(1)[0]}:{PORT}"
    with (
        fast_chat_running(*hosts(shards), certificates=certificates),
        bare_clients_running(url, shards * NODES * REGIONS, channels=("canary:s0", "canary:s0-2")) as members,
        bare_clients_running(url, shards * NODES, channels=()) as outsiders,
    ):
        idle_bytes = memory_bytes(members.pid, outsiders.pid)
        with fleet_running(shards, folder, period, has_tls) as pid:
            wait_until(lambda: len(os.listdir(f"/proc/{pid}/fd")) > canaries_of(shards), START_MAX_S)
            # A single shard stands for the memory without canaries, which does not grow.
            time.sleep(at_s if shards > 1 else min(at_s, 10.0))
            return memory_bytes(pid), memory_bytes(members.pid, outsiders.pid) if at_s else idle_bytes


@pytest.mark.parametrize(
    ("period", "at_s", "bar"),
    [
        # On a slow machine, the first canaries would do a minute of work before the last one has connected.
        pytest.param("60s", 0.0, Guard(1.8), id="start"),
        # A working canary has a second connection for its lookups.
        pytest.param("5s", WORKED_S, Guard(5.2), id="working"),
    ],
)
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
@pytest.mark.long
def test_memory_of_a_canary(
    has_tls: bool, period: str, at_s: float, bar: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The difference between a large fleet and a single shard, so that the memory of Python and its modules
    does not count.
    """
    large = 222 if FULL else 20
    if has_tls:
        authority = trustme.CA()
        authority.cert_pem.write_to_path(tmp_path / "authority.pem")
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
        for host in hosts(large):
            authority.issue_cert(host).private_key_and_cert_chain_pem.write_to_path(tmp_path / f"{host}.pem")
    certificates = tmp_path if has_tls else None
    few, many = (
        memories(shards, tmp_path / f"{shards}", certificates, period, at_s) for shards in (1, large)
    )
    more = canaries_of(large) - canaries_of(1)
    mine, peer = ((after - before) / more / 1024 for before, after in zip(few, many, strict=True))
    case = f"memory of each of {canaries_of(large)} canaries{' with TLS' if has_tls else ''} after {at_s:g} s"
    show(case, [mine], unit="kB")
    show(f"{case}, against websockets.trio", [mine / peer], bar, note=f"{peer:.0f} kB")
