"""Runs a real agent on Socket.IO behind a real load balancer, while other clients come and go."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random

from websockets.exceptions import WebSocketException
from websockets.sync.client import connect

from tests.servers.balancers import THREE_NAMED, Balancer
from tests.servers.nights import Night
from tests.servers.on_call import OnCall, watched
from tests.servers.sites import behind

NETWORK = "127.0.93"
DIFFERING = {
    "source": f"source_addresses = {[f'{NETWORK}.{number}' for number in range(101, 113)]}",
    "cookie": 'sticky_cookies = ["SERVERID"]',
}
CALM_S = 20.0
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
    kind: type[Balancer],
    method: str,
    place: Path,
    differs: bool = True,
    nodes: int = 3,
    network: str = NETWORK,
) -> Iterator[tuple[OnCall, dict[str, float]]]:
    keys = THREE_NAMED + (DIFFERING.get(method, "") if differs else "")
    night = Night(partial(behind, kind, method=method, keys=keys, network=network, nodes=nodes), [])
    with watched(night, place) as on_call, other_clients(on_call.site.servers.balancer.url) as first_wall:
        time.sleep(CALM_S)
        yield on_call, first_wall
