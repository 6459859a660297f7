"""Captures packets, and compares their times with those that a client measured."""

import os
import re
import socket
import subprocess
import sys
import threading
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from canary.drivers.net.arrival import SO_TIMESTAMPNS, TIMESPEC
from tests.bench.peer import FULL
from tests.support.fast_chat import PORT

NODES = {f"n{number}": f"127.0.33.{number}" for number in range(1, 11)}
REGIONS = 100 if FULL else 10
RECEIVERS = len(NODES) * REGIONS
ETH_P_IP, SO_RCVBUFFORCE = 0x0800, 33
"""Constants of Linux that the module `socket` does not have."""
BUSY_SHARE = 0.8

BUSY = """
import time
while True:
    began = time.perf_counter()
    while time.perf_counter() < began + {share} * 0.01:
        pass
    time.sleep((1 - {share}) * 0.01)
"""
"""A program that uses this share of a core, in steps of 10 ms."""

Times = dict[str, list[float]]
"""The Unix times at which a heartbeat arrived at its receivers, by the id of the heartbeat."""


@contextmanager
def capturing(*groups: Collection[str]) -> Iterator[list[Times]]:
    """Yield a dictionary for each group of server addresses.

    It gets the times at which heartbeats from there arrived.
    """
    captured: list[Times] = [defaultdict(list) for _ in groups]
    by_server = {
        socket.inet_aton(host): times for hosts, times in zip(groups, captured, strict=True) for host in hosts
    }
    push = re.compile(rb'"push":.*?"id":"([^"]+)"')
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_IP)) as capture:
        capture.bind(("lo", ETH_P_IP))
        capture.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 28)
        capture.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        capture.settimeout(0.2)
        is_over = threading.Event()

        def read() -> None:
            while not is_over.is_set():
                try:
                    packet, control, _, source = capture.recvmsg(4096, 64)
                except TimeoutError:
                    continue
                is_arrival = (
                    source[2] != socket.PACKET_OUTGOING
                )  # on this interface, each packet is seen twice
                times = by_server.get(packet[12:16]) if packet[20:22] == PORT.to_bytes(2) else None
                if is_arrival and times is not None and (found := push.search(packet)):
                    seconds, nanoseconds = TIMESPEC.unpack(control[0][2])
                    times[found[1].decode()].append(seconds + nanoseconds / 1e9)

        reader = threading.Thread(target=read)
        reader.start()
        try:
            yield captured
        finally:
            is_over.set()
            reader.join()


@contextmanager
def busy_core(pid: int) -> Iterator[None]:
    """Give the core of a process 80 % of other work during a `with` block."""
    cores = os.sched_getaffinity(pid)
    with subprocess.Popen([sys.executable, "-c", BUSY.format(share=BUSY_SHARE)]) as other:
        try:
            for process in (pid, other.pid):
                os.sched_setaffinity(process, {min(cores)})
            yield
        finally:
            os.sched_setaffinity(pid, cores)
            other.terminate()


def errors_s(captured: Times, reported: Times, receivers: int = RECEIVERS) -> list[float]:
    """Return by how much the reported times differ from the captured ones, for every heartbeat that both have
    whole.
    """
    return [
        abs(one - other)
        for heartbeat, times in reported.items()
        if len(times) == len(captured.get(heartbeat, ())) == receivers
        for one, other in zip(sorted(times), sorted(captured[heartbeat]), strict=True)
    ]
