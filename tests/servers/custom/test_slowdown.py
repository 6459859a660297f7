"""A slow node and a slow store of real Socket.IO: canary's latencies, and Jaeger's critical path."""

import json
import re
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from statistics import median
from typing import NamedTuple

import httpx
import pytest
from websockets.sync.client import ClientConnection, connect

from canary.journal import follow
from tests.e2e.jaeger_spans import Span, critical_child, spans_of
from tests.servers.custom.stacks import SocketIo
from tests.servers.on_redis import HTTP_PORT
from tests.support.jaeger import new_jaeger
from tests.support.ports import free_port
from tests.support.proving import HANG_S, ROOT, Json, canary, canary_running, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long]

EXAMPLE = ROOT / "examples" / "socketio"
DELAY_S, TOLERATED_S = 1.5, 0.5

SLOW_STORE = f"""
let storeDelayMs = 0;
process.on("SIGUSR2", () => (storeDelayMs = {DELAY_S * 1000:g}));
const slowly = (call) => new Promise((go) => setTimeout(go, storeDelayMs)).then(call);
"""

Latencies = dict[tuple[str, str], list[float]]
"""In seconds, by the accepting and the delivering node."""


class SlowSocketIo(SocketIo):
    """Clients reach n3 through a relay. The store can become slow without Redis's channels."""

    network = "127.0.162"
    collector = ""

    @property
    def urls(self) -> dict[str, str]:
        return super().urls | {"n3": f"http://{self.network}.23:{HTTP_PORT}"}

    def environ(self, name):
        otel = {"EXPORTER_OTLP_ENDPOINT": self.collector, "SERVICE_NAME": name, "BSP_SCHEDULE_DELAY": "100"}
        return {**super().environ(name), **{f"OTEL_{key}": value for key, value in otel.items()}}

    def command(self, name):
        command, program = super().command(name), self.place / "app.mjs"
        for file in ("tracing.js", "package.json"):
            shutil.copy(EXAMPLE / file, self.place)
        text, calls = re.subn(r"await (store\..*);", r"await slowly(() => \1);", program.read_text())
        assert calls == 2
        program.write_text(text + SLOW_STORE)
        return command

    def open_relay(self) -> None:
        host = f"{self.network}.23"
        words = [str(HTTP_PORT), f"{host}={self.host('n3')}", f"later_delay_s={DELAY_S}"]
        self.run("node", [sys.executable, "-m", "tests.servers.relay", *words], host, HTTP_PORT)

    def slow_down(self, part: str) -> None:
        if part == "node":
            self.processes["node"].send_signal(signal.SIGUSR1)
        for name in self.names if part == "store" else ():
            self.processes[name].send_signal(signal.SIGUSR2)


def arrival(client: ClientConnection, text: str) -> float:
    while text not in (frame := client.recv(HANG_S)):
        if frame == "2":
            client.send("3")
    return time.monotonic()


def plain_latencies(stack: SlowSocketIo, rounds: int) -> Latencies:
    """Send through each node in turn, and time the arrival at a client of each node."""
    login, latencies = {"user": "plain", "password": stack.secret}, Latencies()
    token = httpx.post(f"{stack.urls['n1']}/api/login", json=login, timeout=HANG_S).text
    with ExitStack() as sockets, ThreadPoolExecutor() as threads:
        clients = {}
        for node, url in stack.urls.items():
            url = f"ws{url.removeprefix('http')}/socket.io/?EIO=4&transport=websocket"
            client = clients[node] = sockets.enter_context(connect(url, proxy=None, close_timeout=0))
            for frame, answer in ((f"40{token}", '40{"sid"'), ('421["join","plain"]', "431")):
                client.send(frame)
                arrival(client, answer)
        for number, sender in enumerate([*clients] * rounds):
            text, began_at = f"hello {number}.", time.monotonic()
            arrivals = {node: threads.submit(arrival, client, text) for node, client in clients.items()}
            clients[sender].send("42" + json.dumps(["message", {"room": "plain", "text": text}]))
            for node, arrived_at in arrivals.items():
                latencies.setdefault((sender, node), []).append(arrived_at.result() - began_at)
    return latencies


class Slowdown(NamedTuple):
    plain: Latencies
    status: Json
    report: Json
    traces: list[list[Span]]
    """Those of the heartbeats with a slow delivery."""


@pytest.fixture(
    scope="module",
    params=[(part, is_traced) for part in ("node", "store") for is_traced in (True, False)],
    ids=lambda param: f"{param[0]}-{'traced' if param[1] else 'untraced'}",
)
def slowdown(request, tmp_path_factory) -> Slowdown:
    (part, is_traced), place = request.param, tmp_path_factory.mktemp("slowdown")
    stack, config, journal = SlowSocketIo(place / "chat"), place / "regions.toml", place / "journal"
    address = f"127.0.0.1:{free_port()}"
    words = ["run", "--json", "--config", config, "--journal", journal, "--listen", address]
    with new_jaeger(place).running() as jaeger:
        stack.collector = jaeger.otlp_url if is_traced else ""
        example = (EXAMPLE / "regions.toml").read_text()
        example = re.sub(r"http://127.9.0.(\d):3000", lambda url: stack.urls[f"n{url[1]}"], example)
        config.write_text(f'{example}[traces]\nendpoint = "{jaeger.otlp_url}"\n')
        with stack:
            stack.open_relay()
            with canary_running(*words, out=place / "out", environ={"CHAT_PASSWORD": stack.secret}) as agent:
                agent.wait_event("closed", lambda event: event["heartbeat"]["seq"] >= 15, within_s=120)
                stack.slow_down(part)
                agent.wait_event("incident", within_s=120)
                latencies = plain_latencies(stack, rounds=3)
                status = httpx.get(f"http://{address}/api/status").json()
                agent.end(signal.SIGTERM)
        with follow(journal) as follower:
            slow = [one.heartbeat for one in follower.heartbeats_between(0.0, time.time()) if one.slower_at]
        traces = [spans_of(wait_until(lambda one=one: jaeger.trace(one.trace_id))) for one in slow]
    return Slowdown(latencies, status, canary("report", "--journal", journal, "--json").json, traces)


def test_each_matrix_marks_the_slow_paths_and_has_their_latency(slowdown):
    medians = {path: median(latencies) for path, latencies in slowdown.plain.items()}
    slow = {path: latency_s for path, latency_s in medians.items() if latency_s > TOLERATED_S}
    for cells in (slowdown.status["cells"], slowdown.report["cells"]):
        shown = {
            (one["sender_node"], one["receiver_node"]): one["latency_s"] for one in cells if one["is_slow"]
        }
        print(f"\nplain client {slow}\ncanary {shown}")
        assert shown == pytest.approx(slow, rel=0.2)


def test_the_alert_has_the_latency_of_the_slow_messages(slowdown):
    slow = [one for latencies in slowdown.plain.values() for one in latencies if one > TOLERATED_S]
    rows = slowdown.status["incidents"][0]["measured"][0]["recent"]
    (row,) = [row for row in rows if row["activity"] == "receive"]
    assert (row["state"], row["latency_s"]) == ("slow", pytest.approx(median(slow), rel=0.2))


def test_a_slow_trace_has_one_red_root_and_a_receive_on_its_critical_path(slowdown):
    found = 0
    for spans in slowdown.traces:
        (root,) = [span for span in spans if span.parent is None]
        (send,) = [span for span in spans if span.name == "send"]
        assert root.failed
        longest = critical_child(spans, root)
        # If all deliveries have waited for the send, that step is red in their place.
        found += longest.name == "receive" and (longest.failed or send.failed)
    print(f"\na slow `receive` has most of the critical path in {found} of {len(slowdown.traces)} traces")
    assert found >= 0.95 * len(slowdown.traces) > 0
