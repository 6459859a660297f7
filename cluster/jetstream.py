"""Starts nats-server processes: finds the program and writes its configuration.

The JetStream stream inside the servers is managed by `store.py`.
"""

import json
import shutil
import sysconfig
from pathlib import Path

from cluster.addresses import NATS_PORT, ROUTES_PORT, Layout, NodeAddress
from cluster.children import ChildProcess, start_program

# Disk space that nats-server may reserve. The stream itself keeps some 40 MB of messages.
STORE_BYTES_MAX = 1 << 30

DEBIAN_PLACE = "/usr/sbin"
WAYS_TO_INSTALL = (
    "`apt-get install nats-server` (Debian, Ubuntu), `brew install nats-server` (Homebrew), "
    "`go install github.com/nats-io/nats-server/v2@latest` (Go), or put the program from "
    "https://github.com/nats-io/nats-server/releases into a folder on PATH"
)


class BinaryMissing(Exception):
    """The program nats-server is not installed."""


def find_binary(debian_place: str = DEBIAN_PLACE) -> str:
    """Return the path of nats-server.

    A program on PATH is preferred. Otherwise it is the one beside this Python interpreter, or the one of
    Debian's package, whose folder is not on the PATH of every user. Raises BinaryMissing if there is none.
    """
    places = (None, sysconfig.get_path("scripts"), debian_place)
    found = next(filter(None, (shutil.which("nats-server", path=place) for place in places)), None)
    if found is None:
        raise BinaryMissing(f"nats-server not found; install it in one of these ways: {WAYS_TO_INSTALL}")
    return found


def configuration(layout: Layout, node: NodeAddress, store: Path) -> str:
    """Return the configuration file of the nats-server of `node`, as JSON, which nats-server accepts.

    `store` is the directory for its data.
    """
    peers = layout.shard(node.region)
    settings: dict[str, object] = {
        "server_name": node.name,
        "listen": f"{node.host}:{NATS_PORT}",
        "jetstream": {"store_dir": str(store), "max_memory_store": 0, "max_file_store": STORE_BYTES_MAX},
    }
    if len(peers) > 1:
        settings["cluster"] = {
            "name": node.region,
            "listen": f"{node.host}:{ROUTES_PORT}",
            "routes": [peer.route_url for peer in peers if peer != node],
        }
    return json.dumps(settings, indent=1)


async def start_server(
    binary: str, layout: Layout, node: NodeAddress, directory: Path, stderr: Path
) -> ChildProcess:
    """Start the nats-server of `node`, with its data and configuration in `directory`.

    Data from an earlier run is used again. The output goes to the file `stderr`.
    """
    store = directory / node.name
    store.mkdir(parents=True, exist_ok=True)
    config = directory / f"{node.name}.conf"
    config.write_text(configuration(layout, node, store))
    return await start_program(f"nats:{node.name}", [binary, "--config", str(config)], stderr)
