"""Measures the share of a core that a small fleet takes with each driver, on a real server.

Each fleet has six senders with one heartbeat a second, and six receivers for each heartbeat, as the demo has.
For large fleets, see `test_bench_fleet.py`. Set `CANARY_BENCH=full` for the figures that docs may quote.
"""

import re
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import pytest

from canary.drivers.stream import CAPABILITIES as STREAM
from canary.events import Verdict
from canary.judge.own_health.pace import CALM_AFTER_S
from tests.bench.figures import Guard, show
from tests.bench.measured_agent import cpu_s, verdicts
from tests.bench.peer import FULL
from tests.bench.tls_front import TLS_PORT, tls_front_running
from tests.servers import prosody, synapse
from tests.servers.centrifugo import AUDIENCE, ISSUER, Centrifugo
from tests.servers.custom.stacks import SocketIo
from tests.support.proving import Cluster, canary_running, cluster_running, wait_until

WINDOWS, WINDOW_S, WARM_UP_S = (6, 10.0, 30.0) if FULL else (1, 3.0, 2.0)
PROBES_WINDOW_S, PROBES_WARM_UP_S = (280.0, 30.0) if FULL else (20.0, 5.0)
"""The full window has two of the longest periods. In the short one, a part of the probers has its turn."""
NET, CLUSTER_PORT = 0, 8800
DELIVERIES_PER_S = 36
LISTEN = "127.0.31.1:9464"

pytestmark = [pytest.mark.bench, pytest.mark.long]


def measure(
    case: str, config: str, place: Path, environ: dict[str, str], bar: float | None = None
) -> list[float]:
    """Run `canary run` with this regions.toml.

    Print and return its share of a core in each window, in per cent.
    """
    (place / "regions.toml").write_text(config)
    journal = place / "journal"
    words = ("run", "--config", place / "regions.toml", "--journal", journal, "--listen", LISTEN)
    with canary_running(*words, out=place / "events", environ=environ) as agent:

        def has_verdicts() -> bool:
            assert agent.process.poll() is None, agent.err.read_text()
            return bool(agent.out.read_text() and journal.exists() and verdicts(journal)[Verdict.DELIVERED])

        wait_until(has_verdicts, 120.0)
        time.sleep(WARM_UP_S if bar is None else max(WARM_UP_S, CALM_AFTER_S))
        shares = [share_of_a_core(agent.process.pid) for _ in range(WINDOWS)]
        agent.end(signal.SIGTERM)
    # On a busy machine the server may fall behind. The figure is then that of an outage.
    judged = verdicts(journal)
    note = f"{judged[Verdict.DELIVERED] / judged.total():.0%} in time"
    show(f"share of a core for {DELIVERIES_PER_S} deliveries/s, {case}", shares, bar, "%", note)
    return shares


def share_of_a_core(pid: int) -> float:
    spent_s, began = cpu_s(pid), time.monotonic()
    time.sleep(WINDOW_S)
    return 100 * (cpu_s(pid) - spent_s) / (time.monotonic() - began)


def one_shard(driver: str, url: str, **options: str) -> str:
    """Return the regions.toml of six canaries at one address, whose secret is in CHAT_SECRET."""
    shard = {"driver": driver, "region": "here", "url": url, "secret_env": "CHAT_SECRET", **options}
    head = ['fleet = "drill"', 'heartbeat.period = "1s"', 'regions.here.watches = ["chat"]', "[shards.chat]"]
    return "\n".join([*head, "canaries = 6", *(f'{key} = "{value}"' for key, value in shard.items())])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("bench") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east,singapore", "--nodes", 3) as cluster:
        yield cluster


def test_stream(cluster: Cluster, tmp_path: Path) -> None:
    measure("Stream", cluster.config().read_text(), tmp_path, {}, Guard(7))


def test_stream_over_tls(cluster: Cluster, tmp_path: Path) -> None:
    plain, address = cluster.config().read_text(), rf"http://([\d.]+):{CLUSTER_PORT}"
    with tls_front_running(tmp_path, CLUSTER_PORT, re.findall(address, plain)) as authority:
        config = re.sub(address, rf"https://\1:{TLS_PORT}", plain)
        measure("Stream over TLS", config, tmp_path, {"SSL_CERT_FILE": str(authority)})


def test_stream_with_all_functions(cluster: Cluster, tmp_path: Path) -> None:
    """Both agents run at the same time, so that a busy machine slows them alike."""
    plain = cluster.config().read_text()
    names = [name for name, support in STREAM.functions.items() if not support.needs_listener]
    probing = plain.replace("api_key =", f'channel = "messaging:probed"\nfunctions = {names}\napi_key =')
    probing = re.sub(r"(?m)^(?=\S+ = \{ url)", "probed-", probing)  # other users
    with ExitStack() as stack:
        agents = []
        for name, config in (("plain", plain), ("probing", probing)):
            (tmp_path / f"{name}.toml").write_text(config)
            words = ("run", "--config", tmp_path / f"{name}.toml", "--journal", tmp_path / f"{name}.sqlite")
            agents.append(stack.enter_context(canary_running(*words, out=tmp_path / name)))
        wait_until(lambda: all(agent.out.read_text() for agent in agents), 120.0)
        time.sleep(PROBES_WARM_UP_S)
        before = [cpu_s(agent.process.pid) for agent in agents]
        time.sleep(PROBES_WINDOW_S)
        without, with_all = (
            cpu_s(agent.process.pid) - was for agent, was in zip(agents, before, strict=True)
        )
        assert [agent.end(signal.SIGTERM) for agent in agents] == [0, 0]
    note = f"{with_all / PROBES_WINDOW_S:.1%} of a core"
    show(
        f"CPU time with {len(names)} functions, against none, Stream",
        [with_all / without],
        Guard(2),
        note=note,
    )


def test_matrix(tmp_path: Path) -> None:
    with synapse.installed_running(tmp_path / "synapse", **synapse.LIMITS) as server:
        measure("Matrix", one_shard("matrix", server.url), tmp_path, {"CHAT_SECRET": server.secret})


def test_xmpp(tmp_path: Path) -> None:
    with prosody.prosody_running(tmp_path / "prosody"):
        config = one_shard("xmpp", prosody.URL, domain=prosody.DOMAIN, rooms=prosody.ROOMS)
        measure("XMPP", config, tmp_path, {"CHAT_SECRET": "the password of the canaries"})


def test_socket_io_against_centrifugo(tmp_path: Path) -> None:
    with Centrifugo(tmp_path / "centrifugo") as server:
        config = one_shard("centrifugo", server.urls["n1"], audience=AUDIENCE, issuer=ISSUER)
        peer = median(measure("Centrifugo", config, server.place, {"CHAT_SECRET": server.secret}))
    with SocketIo(tmp_path / "socketio") as app:
        config = one_shard("custom", app.urls["n1"]) + app.description
        shares = measure("Socket.IO", config, app.place, {"CHAT_SECRET": app.secret})
    show("CPU for each delivery, Socket.IO against Centrifugo", [share / peer for share in shares], 1.5)
