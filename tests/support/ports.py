"""Ports for programs that listen only later."""

import socket
from contextlib import suppress
from itertools import cycle
from random import SystemRandom

PORTS = range(20_000, 32_000)
"""Below those that Linux gives to outgoing connections, which could take a port before its program starts."""

_candidates = cycle(SystemRandom().sample(PORTS, len(PORTS)))


def free_port() -> int:
    """Return an unused port of 127.0.0.1 that this process has not returned before."""
    while True:
        port = next(_candidates)
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


def free_ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]
