"""A real dnsmasq as the only resolver, for tests that run in a network and a mount namespace of their own."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import wraps
from pathlib import Path

import pytest

from tests.support.proving import ROOT, stop, wait_until

HOST = "nodes.chat.localhost"
"""Without TLS, drivers send a password only to such a name."""
INSIDE = "CANARY_TEST_NAMESPACE"
"""The environment variable that is set inside the namespaces."""
UNSHARE = ("unshare", "--net", "--mount", "--propagation", "private")


def in_namespaces(test: Callable[..., None]) -> Callable[..., None]:
    """Run a test in a new pytest, in new namespaces. Skips it if this user may not create them."""

    @wraps(test)
    def run(**arguments: object) -> None:
        if INSIDE in os.environ:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            return test(**arguments)
        if subprocess.run([*UNSHARE, "true"]).returncode != 0:
            pytest.skip("NO REAL RESOLVER IS TESTED: no namespace can be created")
        subprocess.run([sys.executable, ROOT / "tools" / "servers.py", "install", "dnsmasq"], check=True)
        this_test = os.environ["PYTEST_CURRENT_TEST"].removesuffix(" (call)")
        command = [*UNSHARE, sys.executable, "-m", "pytest", "-n", "0", "-qs", "-m", "servers", this_test]
        assert subprocess.run(command, cwd=ROOT, env=os.environ | {INSIDE: "1"}).returncode == 0
        return None

    return run


@dataclass
class Dnsmasq:
    process: subprocess.Popen[bytes]
    hosts: Path

    def publish(self, addresses: Iterable[str]) -> None:
        """Give `HOST` these addresses, and wait until it has them."""
        wanted = set(addresses)
        self.hosts.write_text("".join(f"{address} {HOST}\n" for address in wanted))
        self.process.send_signal(signal.SIGHUP)
        wait_until(lambda: _addresses() == wanted)


def resolve_on_loopback(place: Path) -> None:
    """Make 127.0.0.1 the only resolver of these namespaces."""
    assert INSIDE in os.environ, "this would replace the machine's resolver"
    (place / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    subprocess.run(["mount", "--bind", place / "resolv.conf", "/etc/resolv.conf"], check=True)


@contextmanager
def dnsmasq_running(place: Path, addresses: Iterable[str]) -> Iterator[Dnsmasq]:
    """Run a dnsmasq on loopback that forwards nothing, as the resolver of these namespaces."""
    place.mkdir()
    resolve_on_loopback(place)
    hosts = place / "hosts"
    hosts.write_text(f"127.0.0.1 {HOST}\n")
    alone = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/localhost/"]
    local = ["--listen-address=127.0.0.1", "--bind-interfaces", f"--addn-hosts={hosts}"]
    with (place / "log").open("w") as log:
        process = subprocess.Popen(["/usr/sbin/dnsmasq", *alone, *local], stdout=log, stderr=log)
    try:
        wait_until(_addresses)
        dnsmasq = Dnsmasq(process, hosts)
        dnsmasq.publish(addresses)
        yield dnsmasq
    finally:
        stop(process)


def _addresses() -> set[str]:
    try:
        return set(socket.gethostbyname_ex(HOST)[2])
    except OSError:
        return set()
