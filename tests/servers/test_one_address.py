"""A real agent on nodes of Socket.IO behind real load balancers, while other clients come and go.

The machine must be idle. `-s` prints the messages.
Times are printed and not asserted, because they depend on the machine.
"""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random

import pytest
from websockets.exceptions import WebSocketException
from websockets.sync.client import connect

from tests.servers.balancers import THREE_NAMED, Balancer, HaProxy, Nginx, RetryingNginx
from tests.servers.nights import Night
from tests.servers.on_call import OnCall, watched
from tests.servers.sites import behind
from tests.support.proving import HANG_S, canary, invoke, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long]

NETWORK = "127.0.93"
DIFFERING = {
    "source": f"source_addresses = {[f'{NETWORK}.{number}' for number in range(101, 113)]}",
    "cookie": 'sticky_cookies = ["SERVERID"]',
}
WAYS = [(kind, method) for kind in (Nginx, HaProxy) for method in kind.methods]
RESTART_WAYS = WAYS + [(RetryingNginx, method) for method in RetryingNginx.methods]
CALM_S, STEP_S, REPORTED_WITHIN_S = 20.0, 15.0, 600.0
USERS, STAY_MAX_S = 12, 10.0


@contextmanager
def other_clients(url: str) -> Iterator[dict[str, float]]:
    """Let clients come and go. Yield the Unix time at which the first one has reached each node."""
    stop, first_wall = threading.Event(), dict[str, float]()
    address = f"{url.replace('http', 'ws')}/socket.io/?EIO=4&transport=websocket"

    def come_and_go(random: Random) -> None:
        while not stop.wait(random.random()):
            source = f"{NETWORK}.{random.randrange(150, 250)}", 0
            with (
                suppress(OSError, WebSocketException),
                connect(address, proxy=None, source_address=source) as client,
            ):
                first_wall.setdefault(client.response.headers["X-Node"].split()[-1], time.time())
                stop.wait(random.uniform(0, STAY_MAX_S))

    threads = [threading.Thread(target=come_and_go, args=[Random(seed)]) for seed in range(USERS)]
    for thread in threads:
        thread.start()
    try:
        yield first_wall
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@contextmanager
def watched_behind(
    kind: type[Balancer], method: str, place: Path, differs: bool = True, nodes: int = 3
) -> Iterator[tuple[OnCall, dict[str, float]]]:
    keys = THREE_NAMED + (DIFFERING.get(method, "") if differs else "")
    night = Night(partial(behind, kind, method=method, keys=keys, network=NETWORK, nodes=nodes), [])
    with watched(night, place) as on_call, other_clients(on_call.site.servers.balancer.url) as first_wall:
        time.sleep(CALM_S)
        yield on_call, first_wall


def require_page(on_call: OnCall, node: str, since_wall: float) -> None:
    page, *_ = wait_until(lambda: on_call.messages("PAGE"), REPORTED_WITHIN_S)
    on_call.note(f"paged after {page['wall'] - since_wall:.1f} s")
    time.sleep(STEP_S)
    assert page["kind"] == "undelivered"
    assert f"take {node} out" in page["description"]
    assert on_call.messages("PAGE", "RECOVERING", "RESOLVED") == [page]


@pytest.mark.parametrize(("kind", "method"), WAYS)
def test_a_running_node_that_stops_sharing_events_is_named(kind, method, tmp_path):
    with watched_behind(kind, method, tmp_path) as (on_call, _):
        chat = on_call.site.servers
        assert on_call.messages() == []
        chat.share_events("n2", False)
        require_page(on_call, chat.balancer.name_of("n2"), on_call.note("n2 shares no events"))


@pytest.mark.parametrize(("kind", "method"), RESTART_WAYS)
def test_a_deployed_node_that_shares_no_events_is_named(kind, method, tmp_path):
    """The restart drives the canaries to the other nodes, so one must return."""
    with watched_behind(kind, method, tmp_path) as (on_call, first_wall):
        chat = on_call.site.servers
        node = chat.balancer.name_of("n2")
        on_call.note("n2 gets the faulty build")
        chat.kill("n2")
        first_wall.clear()
        chat.start("n2", "--without-adapter")
        require_page(on_call, node, wait_until(lambda: first_wall.get(node), REPORTED_WITHIN_S))


@pytest.mark.parametrize("kind", [Nginx, HaProxy])
def test_canaries_that_cannot_differ_make_a_ticket_before_any_fault(kind, tmp_path):
    with watched_behind(kind, "source", tmp_path, differs=False) as (on_call, _):
        (ticket,) = wait_until(on_call.messages, REPORTED_WITHIN_S)
    assert ticket["is_ticket"]
    assert "source_addresses" in ticket["description"]


@pytest.mark.parametrize(("kind", "method"), RESTART_WAYS)
def test_restarts_reloads_and_scaling_send_no_message(kind, method, tmp_path):
    with watched_behind(kind, method, tmp_path) as (on_call, _):
        chat = on_call.site.servers

        def balance(title: str, *names: str) -> None:
            on_call.note(title)
            chat.balancer.nodes = {name: chat.urls[name] for name in names}
            chat.balancer.reload()
            time.sleep(2 * STEP_S)

        for name in chat.names:
            on_call.note(f"{name} restarts")
            chat.kill(name)
            chat.start(name)
            time.sleep(STEP_S)
        balance("the balancer reloads", *chat.names)
        chat.add("n4")
        balance("n4 is added", *chat.names)
        chat.kill("n1")
        balance("n1 is removed", "n2", "n3", "n4")
        time.sleep(CALM_S)
    assert on_call.messages() == []


def members_nodes(on_call: OnCall) -> list[str]:
    """Return the node of each member's session, sorted."""
    events = (one for one in on_call.agent.events() if one["event"] in ("attached", "detached", "withdrawn"))
    last = {one["canary"]: one for one in events if "-outside-" not in one["canary"]}
    return sorted(one["node"] for one in last.values() if one["event"] == "attached")


def descriptors_and_memory_mb(on_call: OnCall) -> tuple[int, float]:
    """Return the fewest descriptors of some seconds, because calls and renewals open further ones."""
    process, counts = Path(f"/proc/{on_call.agent.process.pid}"), []
    for _ in range(20):
        counts.append(len(list((process / "fd").iterdir())))
        time.sleep(0.5)
    return min(counts), int((process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


@pytest.mark.parametrize("kind", [Nginx, HaProxy])
def test_the_sessions_follow_a_chat_from_three_nodes_to_ten_and_to_three_others(kind, tmp_path):
    with watched_behind(kind, "round-robin", tmp_path) as (on_call, _):
        chat, sizes = on_call.site.servers, [descriptors_and_memory_mb(on_call)]

        def scale_to(numbers: range) -> None:
            before, names = list(chat.balancer.nodes), [f"n{number}" for number in numbers]
            for name in (one for one in names if one not in before):
                chat.add(name)
            chat.balancer.nodes = {name: chat.urls[name] for name in names}
            chat.balancer.reload()
            scaled_wall = on_call.note(f"scaled to {len(names)} nodes")
            for name in (one for one in before if one not in names):
                chat.kill(name)
            while members_nodes(on_call) != sorted(map(chat.balancer.name_of, names)):
                assert time.time() < scaled_wall + REPORTED_WITHIN_S
                time.sleep(5)
            on_call.note("each node has one member")
            time.sleep(2 * STEP_S)
            sizes.append(descriptors_and_memory_mb(on_call))

        scale_to(range(1, 11))
        scale_to(range(8, 11))
        on_call.note(f"descriptors and MB: {sizes}")
    (descriptors, memory_mb), _, (last_descriptors, last_memory_mb) = sizes
    assert on_call.messages() == []
    assert last_descriptors <= descriptors + 2  # a candidate and its call
    assert last_memory_mb < 1.1 * memory_mb  # the judge's records are still filling up


FAULTS = {"cut off": "resetchannels", "local fan-out": "-publish"}
"""What a node loses of its rights in Redis."""


@pytest.mark.parametrize("kind", [Nginx, HaProxy])
@pytest.mark.parametrize("nodes", [4, 10])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_node_beyond_min_nodes_is_named_by_the_agent_and_by_a_check(kind, nodes, fault, tmp_path):
    with watched_behind(kind, "round-robin", tmp_path, nodes=nodes) as (on_call, _):
        chat = on_call.site.servers
        chat.set_rights("n4", FAULTS[fault])
        require_page(on_call, node := chat.balancer.name_of("n4"), on_call.note(f"n4: {fault}"))
        checked = invoke("check", cwd=tmp_path, **on_call.site.environ)
        assert checked.code == 1, checked.stdout
        assert node in checked.stdout


@pytest.mark.parametrize(
    ("kind", "nodes", "fault"),
    [
        (Nginx, 4, "local fan-out"),
        (Nginx, 10, "cut off"),
        (HaProxy, 4, "cut off"),
        (HaProxy, 10, "local fan-out"),
    ],
)
def test_a_scheduled_run_names_a_node_that_had_failed_before(kind, nodes, fault, tmp_path):
    with (
        behind(kind, tmp_path, keys=THREE_NAMED, network=NETWORK, nodes=nodes) as site,
        other_clients(site.servers.balancer.url),
    ):
        site.servers.set_rights("n4", FAULTS[fault])
        done = canary("run", "--for", "2m", cwd=tmp_path, within_s=120 + HANG_S, **site.environ)
    print(done.stdout, done.stderr)
    assert done.code == 1
    assert f"take {site.servers.balancer.name_of('n4')} out" in " ".join(done.stdout.split())


@pytest.mark.parametrize("kind", [Nginx, HaProxy])
def test_a_fourth_node_that_joins_with_the_fault_is_named(kind, tmp_path):
    with watched_behind(kind, "round-robin", tmp_path) as (on_call, _):
        chat = on_call.site.servers
        chat.add("n4")
        chat.set_rights("n4", FAULTS["local fan-out"])
        chat.balancer.nodes = chat.urls
        chat.balancer.reload()
        require_page(on_call, chat.balancer.name_of("n4"), on_call.note("n4 has joined"))
