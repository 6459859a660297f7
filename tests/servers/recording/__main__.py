"""Records nights on Socket.IO beside plain clients, for the tests in `tests/judge/nights/`."""

import json
import sys
import time
from argparse import ArgumentParser
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.judge.nights.recording import Recording
from tests.servers.nights import NIGHTS
from tests.servers.on_call import SHORT, watched
from tests.servers.recording import agent
from tests.servers.recording.plain import SocketIoClients

CALM_S, ACT_MAX_S = 20.0, 60.0
ON_SOCKETIO = [name for name in NIGHTS if name.startswith(("socketio", "nginx", "haproxy"))]
ON_SOCKETIO.remove("nginx-centrifugo")


def record(name: str, place: Path) -> None:
    night = NIGHTS[name]
    with watched(night, place, SHORT, program=(sys.executable, agent.__file__)) as on_call:
        servers = on_call.site.servers
        nodes = list(servers.urls.values())
        doors = [servers.balancer.url] if hasattr(servers, "balancer") else nodes
        plain = SocketIoClients(nodes, doors, servers.secret)
        with plain.running():
            time.sleep(CALM_S)
            for act in night.acts:
                on_call.note(act.title)
                with act.fault(servers):
                    time.sleep(min(act.lasts_s, ACT_MAX_S))
            on_call.note("repaired")
            on_call.wait_resolved()
            time.sleep(CALM_S)  # a later judge may need more successes
    judged = json.loads((place / "judge.json").read_text())
    Recording((place / "regions.toml").read_text(), plain=plain.tests, **judged).save(name)


parser = ArgumentParser(prog="python -m tests.servers.recording", description=__doc__)
parser.add_argument("night", choices=ON_SOCKETIO)
with TemporaryDirectory() as folder:
    record(parser.parse_args().night, Path(folder))
