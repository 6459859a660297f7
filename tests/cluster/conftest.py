"""Fixtures that start real clusters, and clients for them.

These tests use the address blocks (`--net`) 40 to 49, so they can run beside a demo cluster and other test
suites.
"""

import json
import os
import subprocess
import sys
import urllib.parse
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx
import jwt
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from cluster import control
from tests.support.proving import HANG_S, run_cluster, stop, want_nats_server

ROOT = Path(__file__).parents[2]
ANSWER_WITHIN_S = HANG_S
SHARED_NET = 40
BROKEN_NET = 42


@dataclass
class Up:
    """A running `python -m cluster up`."""

    process: subprocess.Popen[str]
    state: Path
    mark: str
    ready: dict[str, Any] = field(default_factory=dict)

    def wait_ready(self) -> dict[str, Any]:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, f"up ended with {self.process.wait()}: {self.error_output()}"
        self.ready = json.loads(line)
        return self.ready

    def error_output(self) -> str:
        assert self.process.stderr is not None
        return self.process.stderr.read()

    def processes(self) -> list[int]:
        """Return the ids of all running processes that this `up` has started, including its own."""
        return [pid for pid in map(int, filter(str.isdigit, os.listdir("/proc"))) if self._is_ours(pid)]

    def _is_ours(self, pid: int) -> bool:
        try:
            return self.mark.encode() in Path(f"/proc/{pid}/environ").read_bytes()
        except OSError:
            return False

    def ended(self) -> int:
        """Wait for the end of the process, and return its exit code."""
        return self.process.wait(HANG_S)

    def stop(self) -> None:
        """Stop the cluster if it still runs, and close its pipes."""
        try:
            stop(self.process)
        finally:
            for stream in (self.process.stdin, self.process.stdout, self.process.stderr):
                if stream is not None:
                    stream.close()


def start_cluster(state: Path, *arguments: object, **options: Any) -> Up:
    """Start `python -m cluster up` with these arguments, and options of `subprocess.Popen`."""
    want_nats_server()
    mark = f"CLUSTER_TEST_MARK={uuid.uuid4().hex}"
    key, _, value = mark.partition("=")
    process = subprocess.Popen(
        [sys.executable, "-m", "cluster", "up", "--json", "--state", str(state), *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=ROOT,
        env={**os.environ, key: value},
        **options,
    )
    return Up(process, state, mark)


SHARED: list[Up] = []
"""The clusters that several tests use."""


def start_shared(state: Path, *arguments: object) -> Up:
    """Start a cluster for all tests of this folder, and wait until it is ready."""
    SHARED.append(start_cluster(state, *arguments))
    SHARED[-1].wait_ready()
    return SHARED[-1]


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(nextitem: pytest.Item | None) -> None:
    """Stop the shared clusters after the last test of this folder.

    They would use CPU time while other tests run.
    """
    if nextitem is None or Path(__file__).parent not in nextitem.path.parents:
        while SHARED:
            SHARED.pop().stop()


@pytest.fixture
def start() -> Iterator[Callable[..., Up]]:
    """Return `start_cluster`.

    The clusters that the test leaves behind are stopped, as its addresses are used by other tests.
    """
    started: list[Up] = []

    def go(state: Path, *arguments: object, **options: Any) -> Up:
        started.append(start_cluster(state, *arguments, **options))
        return started[-1]

    yield go
    for up in started:
        up.stop()


@dataclass
class Cluster:
    """A running cluster, with methods for what the tests do with it."""

    up: Up
    region: str
    http: httpx.Client = field(default_factory=lambda: httpx.Client(timeout=ANSWER_WITHIN_S))

    @property
    def secret(self) -> str:
        return Path(self.up.ready["secret_file"]).read_text()

    def url(self, node: int, region: str | None = None, seen_from: str | None = None) -> str:
        """Return the URL of a node. `seen_from` is the region of the client, if it is another one."""
        region = region or self.region
        described = self.up.ready["regions"][region]["nodes"][f"{region}-{node}"]
        return described["from"][seen_from] if seen_from else described["url"]

    def run(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Run a command of `python -m cluster` on this cluster."""
        return run_cluster(*arguments, "--state", self.up.state)

    def events(self, *arguments: object) -> list[dict[str, Any]]:
        """Run a command that must succeed, and return the events that it printed."""
        done = self.run(*arguments, "--json")
        assert done.returncode == 0, done.stdout + done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]

    def request(self, do: str, **fields: Any) -> list[dict[str, Any]]:
        """Send a request that must succeed, as the command line does, but without starting a process."""
        events = list(control.send_request(self.up.state, {"do": do, **fields}))
        assert events[-1]["ok"], events
        return events

    def deploy(self, build: str, node: int) -> None:
        """Deploy a build to one node."""
        self.request("deploy", build=build, regions=[], nodes=[f"{self.region}-{node}"], pause_s=0)

    def delivery_log(self, what: str = "") -> list[dict[str, Any]]:
        """Return the entries of all nodes, or only those of the type `what`."""
        files = Path(self.up.ready["log"]).glob("*.jsonl")
        entries = [
            json.loads(line) for file in files for line in file.read_text().splitlines() if what in line
        ]
        return [entry for entry in entries if what in ("", entry["what"])]

    def token(self, user: str | None = None, secret: str | None = None, **claims: Any) -> str:
        """Return a token for a user, or a server token if `user` is None."""
        who = {"user_id": user} if user else {"server": True}
        return jwt.encode({**who, **claims}, jwt.Key.from_secret(secret or self.secret))

    def call(
        self,
        user: str | None,
        node: int,
        method: str,
        path: str,
        body: Any = None,
        *,
        token: str | None = None,
        url: str | None = None,
        http: httpx.Client | None = None,
        **query: Any,
    ) -> httpx.Response:
        """Make a REST call as a user, or with a server token if `user` is None."""
        return (http or self.http).request(
            method,
            (url or self.url(node)) + path,
            params={"api_key": self.up.ready["api_key"], **query},
            headers={"authorization": token or self.token(user), "stream-auth-type": "jwt"},
            json=body if method in ("POST", "PUT") else None,
        )

    def make_channel(self, *members: str) -> str:
        """Create a channel of the type `messaging` with these members, and return its id."""
        channel = f"test-{uuid.uuid4().hex[:12]}"
        data = {"members": list(members), "created_by_id": members[0]}
        self.call(None, 1, "POST", f"/channels/messaging/{channel}/query", {"data": data}).raise_for_status()
        return channel

    def send(
        self, user: str | None, node: int, channel: str, *, http: httpx.Client | None = None, **message: Any
    ) -> httpx.Response:
        path = f"/channels/messaging/{channel}/message"
        return self.call(user, node, "POST", path, {"message": message}, http=http)

    def watch(self, client: Client, channel: str, node: int) -> httpx.Response:
        """Ask `node` to let the client's websocket watch a channel.

        The answer contains the state of the channel.
        """
        return self.call(
            client.user,
            node,
            "POST",
            f"/channels/messaging/{channel}/query",
            {"watch": True, "state": True},
            connection_id=client.connection,
        )


class Client:
    """A client with one websocket.

    `hello` is the first event; `next`, `next_event` and `until` read the following ones.
    """

    def __init__(
        self,
        cluster: Cluster,
        user: str,
        node: int,
        *,
        url: str | None = None,
        token: str | None = None,
        hello_within_s: float = ANSWER_WITHIN_S,
        **options: Any,
    ):
        self.user = user
        query = {
            "json": json.dumps({"user_id": user, "user_details": {"id": user}}),
            "api_key": cluster.up.ready["api_key"],
            "authorization": token or cluster.token(user),
            "stream-auth-type": "jwt",
        }
        base = (url or cluster.url(node)).replace("http", "ws", 1)
        self.socket = connect(
            f"{base}/connect?{urllib.parse.urlencode(query)}",
            legacy=True,
            open_timeout=ANSWER_WITHIN_S,
            close_timeout=0.5,
            **options,
        )
        try:
            self.hello = self.next(hello_within_s)
        except TimeoutError:
            self.socket.close()
            raise

    @property
    def connection(self) -> str:
        return self.hello["connection_id"]

    def next(self, timeout_s: float = ANSWER_WITHIN_S) -> dict[str, Any]:
        return json.loads(self.socket.recv(timeout=timeout_s))

    def next_event(self, timeout_s: float = ANSWER_WITHIN_S) -> dict[str, Any]:
        """Return the next frame that is no health check. A node sends those at any moment of a test."""
        while (frame := self.next(timeout_s))["type"] == "health.check":
            pass
        return frame

    def until(self, **expected: Any) -> list[dict[str, Any]]:
        """Read events up to the first one with these fields, and return all that were read.

        The field `message` stands for the id of the message.
        """
        read = []
        while True:
            read.append(self.next_event())
            if all(_field(read[-1], key) == value for key, value in expected.items()):
                return read

    def read_to_end(self) -> tuple[list[dict[str, Any]], int]:
        """Read until the websocket is closed, and return the events and the close code."""
        read = []
        while True:
            try:
                read.append(self.next_event())
            except ConnectionClosed as closed:
                return read, closed.rcvd.code if closed.rcvd else 1006

    def close_code(self) -> int:
        """Read until the websocket is closed, and return the close code."""
        return self.read_to_end()[1]


def _field(event: dict[str, Any], key: str) -> Any:
    return event.get("message", {}).get("id") if key == "message" else event.get(key)


@pytest.fixture(scope="session")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster with two regions of three nodes, for all files of this folder.

    Tests that deploy a build must restore good-1.
    """
    state = tmp_path_factory.mktemp("shared") / "state"
    up = start_shared(state, "--net", SHARED_NET, "--regions", "us-east,singapore", "--wan-delay-ms", 90)
    cluster = Cluster(up, "us-east")
    with cluster.http:
        yield cluster


@pytest.fixture(scope="session")
def broken(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster with one region of three nodes, for tests of faults.

    Nodes 2 and 3 run the build that the last test deployed. Node 1 runs a good build.
    """
    state = tmp_path_factory.mktemp("broken") / "state"
    up = start_shared(state, "--net", BROKEN_NET, "--regions", "us-east")
    cluster = Cluster(up, "us-east")
    with cluster.http:
        yield cluster


@pytest.fixture
def connected() -> Iterator[Callable[..., Client]]:
    """Return a function that connects a client, which is closed after the test."""
    clients: list[Client] = []

    def go(cluster: Cluster, user: str, node: int = 1, **options: Any) -> Client:
        clients.append(Client(cluster, user, node, **options))
        return clients[-1]

    yield go
    for client in clients:
        client.socket.close()


@pytest.fixture
def name() -> Callable[[str], str]:
    """Return a function that makes a unique user name. Rate limits and memberships are counted per user."""
    return lambda stem: f"{stem}-{uuid.uuid4().hex[:8]}"


@pytest.fixture
def cluster_of() -> Iterator[Callable[[Up, str], Cluster]]:
    """Return a function that makes a `Cluster` for a cluster that the test has started itself."""
    made: list[Cluster] = []

    def go(up: Up, region: str) -> Cluster:
        made.append(Cluster(up, region))
        return made[-1]

    yield go
    for cluster in made:
        cluster.http.close()
