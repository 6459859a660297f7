"""Plays an incident on Socket.IO behind HAProxy, and prints the alerts beside what plain clients saw.

It judges nothing. These incidents are a sample of how often alerts are right, so do not fit rules to them.
"""

import resource
import signal
import subprocess
import sys
import time
from argparse import ArgumentParser
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.servers.balancers import NODE_FROM, HaProxy
from tests.servers.nights import Night
from tests.servers.on_call import OnCall, watched
from tests.servers.on_redis import REDIS_PORT
from tests.servers.recording.plain import SocketIoClients, truth
from tests.servers.sites import BalancedSocketIo, Site, write_example

SETTINGS = '[detection]\nresolve_hold = "20s"\ntolerated_latency = "1s"\n'
CALM_S, AFTERMATH_S = 40, 20
SPARE = ("n5", "n6")


class Chat(BalancedSocketIo):
    """Its nodes report their builds. The `SPARE` ones run v2."""

    wrong_secret_at = ""

    def command(self, name: str) -> list[str]:
        command, app = super().command(name), self.place / "app.mjs"
        app.write_text(app.read_text().replace("{ ok: true }", "{ ok: true, build: process.env.BUILD }"))
        return command

    def environ(self, name: str) -> Mapping[str, str]:
        secret = self.secret[::-1] if name == self.wrong_secret_at else self.secret
        return {"CHAT_PASSWORD": secret, "BUILD": "v2" if name in SPARE else "v1"}

    def _start_relay(self, name: str) -> None:
        host = self._relay_host(name)
        arguments = [str(REDIS_PORT), f"{host}={self._redis_host}", "later_delay_s=1"]
        self.run(f"to-{name}", [sys.executable, "-m", "tests.servers.relay", *arguments], host, REDIS_PORT)

    def join(self, name: str, *options: str) -> None:
        self.start(name, *options)
        self.balancer.set_state(name, "ready")

    def remove(self, name: str) -> None:
        self.balancer.set_state(name, "maint")
        self.kill(name)

    def replace(self, old: str, new: str, *options: str) -> None:
        self.join(new, *options)
        self.remove(old)

    def limit_memory(self, size: int) -> None:
        subprocess.check_output(
            ["redis-cli", "-h", self._redis_host, "config", "set", "maxmemory", str(size)]
        )


Stages = Iterator[float]
"""A script changes the chat, and yields for how many seconds it stays so."""


def new_secret(chat: Chat) -> Stages:
    chat.wrong_secret_at = "n5"
    chat.replace("n4", "n5")
    yield 120
    chat.remove("n5")


def descriptors(chat: Chat) -> Stages:
    limits = partial(resource.prlimit, chat.processes["n2"].pid, resource.RLIMIT_NOFILE)
    soft, hard = limits()
    limits((10, hard))
    yield 150
    limits((soft, hard))


def full_balancer(chat: Chat) -> Stages:
    chat.balancer.limit_connections(1)
    yield 100
    chat.balancer.reload()  # HAProxy has hung when the limit was raised in place


def bad_rollout(chat: Chat) -> Stages:
    chat.replace("n3", "n5", "--without-adapter")
    yield 40
    chat.replace("n4", "n6", "--without-adapter")
    yield 50
    chat.replace("n5", "n3")
    chat.replace("n6", "n4")


def no_write_deploy(chat: Chat) -> Stages:
    chat.set_rights("n5", "-rpush")
    chat.join("n5")
    yield 80
    chat.remove("n5")


def two_faults(chat: Chat) -> Stages:
    chat.set_rights("n1", "-rpush")
    yield 40
    chat.share_events("n3", False)
    yield 40
    chat.set_rights("n1", "+rpush")
    yield 40
    chat.share_events("n3", True)


def no_reads(chat: Chat) -> Stages:
    chat.set_rights("n3", "-lrange")
    yield 120
    chat.set_rights("n3", "+lrange")


def full_redis(chat: Chat) -> Stages:
    chat.limit_memory(1)
    yield 50
    chat.limit_memory(0)


def far_redis(chat: Chat) -> Stages:
    chat.processes["to-n2"].send_signal(signal.SIGUSR1)
    yield 70
    chat.cut("n2")
    chat.heal("n2")


def spreading(chat: Chat) -> Stages:
    chat.set_rights("n1", "-rpush")
    yield 40
    for name in ("n2", "n3"):
        chat.set_rights(name, "-rpush")
    yield 60
    for name in ("n1", "n2", "n3"):
        chat.set_rights(name, "+rpush")


def no_publish(chat: Chat) -> Stages:
    chat.set_rights("n4", "-publish")
    yield 60
    chat.set_rights("n4", "+publish")


def hung_link(chat: Chat) -> Stages:
    chat.silence("n1")
    yield 60
    chat.remove("n1")
    chat.heal("n1")
    chat.join("n1")


SCRIPTS = [
    *(new_secret, descriptors, full_balancer, bad_rollout, no_write_deploy, two_faults),
    *(no_reads, full_redis, far_redis, spreading, no_publish, hung_link),
]


@contextmanager
def site(network: str, place: Path) -> Iterator[Site]:
    with (
        Chat(place / "servers", network, nodes=6) as chat,
        HaProxy(place / "balancer", f"{network}.20", chat.urls) as chat.balancer,
    ):
        for name in SPARE:
            chat.remove(name)
        write_example(place, f'url = "{chat.balancer.url}"\n{NODE_FROM}\nmin_nodes = 3')
        config, table = place / "regions.toml", "[shards.chat.subscribe]\n"
        keys = 'expect = { ok = true }\ntake = { build = "build" }\n'
        config.write_text(config.read_text().replace(table, table + keys))
        yield Site(chat, {"CHAT_PASSWORD": chat.secret})


def play(script: Callable[[Chat], Stages], on_call: OnCall) -> None:
    chat = on_call.site.servers
    plain = SocketIoClients(list(chat.urls.values()), [chat.balancer.url], chat.secret)
    with plain.running():
        time.sleep(CALM_S)
        began_wall = time.time()
        for stage, lasts_s in enumerate(script(chat), 1):
            on_call.note(f"{script.__name__}, stage {stage}")
            time.sleep(lasts_s)
        on_call.note("repaired")
        time.sleep(AFTERMATH_S)
    on_call.notes += truth(plain.tests, began_wall)
    on_call.wait_resolved()


if __name__ == "__main__":
    parser = ArgumentParser(prog="python -m tests.servers.recording.samples", description=__doc__)
    parser.add_argument("number", type=int, choices=range(1, len(SCRIPTS) + 1))
    number = parser.parse_args().number
    night = Night(partial(site, f"127.1.{number}"), [])
    with TemporaryDirectory() as folder, watched(night, Path(folder), SETTINGS) as on_call:
        play(SCRIPTS[number - 1], on_call)
