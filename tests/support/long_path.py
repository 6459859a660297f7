"""A long network path that delays and loses packets, with the kernel's own TCP at both ends.

    with long_path() as path, fast_chat_running(*NODES):    # the test is now at the chat's end
        with path.far_end():                                # what starts here is across the path
            agent = subprocess.Popen(...)
        path.loss = 1.0

Each end is a network namespace without a name, so it disappears with its last process. A thread copies the
packets between their TUN devices, because not every kernel has `netem`.
"""

import fcntl
import heapq
import itertools
import os
import random
import select
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager

import pytest

NODES = ("10.141.0.1", "10.141.0.2", "10.141.0.3")
SERVICES = "10.141.0.100"
"""An address at the chat's end whose packets are never lost: for peers, control targets and alerts."""
FAR = "10.141.0.200"

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
DEVICE = "path"
PACKET_BYTES_MAX = 1500
ENDPOINTS = struct.Struct("!12x4s4sHH")
"""Source and destination of a TCP packet without IP options: the addresses, then the ports."""


class LongPath:
    """A test may change `round_trip_s` and `loss` at any time. The loss applies to each direction."""

    def __init__(self, far_namespace: int, round_trip_s: float, loss: float) -> None:
        self.round_trip_s = round_trip_s
        self.loss = loss
        self.lost_packets = 0
        self._far_namespace = far_namespace
        self._random = random.Random(0)
        self._connections = set()
        self._forgotten = set()

    def far_end(self) -> AbstractContextManager[None]:
        """Open the sockets and start the processes of a `with` block at the far end. They stay there."""
        return _inside(self._far_namespace)

    def forget_connections(self) -> None:
        """Lose all further packets of the connections that exist now, as a restarted NAT does."""
        self._forgotten = self._connections.copy()

    def carry(self, near_device: int, far_device: int, has_ended: threading.Event) -> None:
        opposite = {near_device: far_device, far_device: near_device}
        under_way, order = [], itertools.count()
        while not has_ended.is_set():
            wait_s = max(0.0, under_way[0][0] - time.monotonic()) if under_way else 0.1
            for device in select.select(opposite, [], [], wait_s)[0]:
                packet = os.read(device, PACKET_BYTES_MAX)
                if self._is_lost(packet):
                    self.lost_packets += 1
                else:
                    due_at = time.monotonic() + self.round_trip_s / 2
                    heapq.heappush(under_way, (due_at, next(order), opposite[device], packet))
            while under_way and under_way[0][0] <= time.monotonic():
                _, _, device, packet = heapq.heappop(under_way)
                os.write(device, packet)

    def _is_lost(self, packet: bytes) -> bool:
        source, destination, source_port, destination_port = ENDPOINTS.unpack_from(packet)
        if socket.inet_aton(SERVICES) in (source, destination):
            return False
        connection = frozenset({(source, source_port), (destination, destination_port)})
        self._connections.add(connection)
        return connection in self._forgotten or self._random.random() < self.loss


@contextmanager
def long_path(round_trip_s: float = 0.22, loss: float = 0.0) -> Iterator[LongPath]:
    """Move this thread to the chat's end of a new path. Skips the test if the system does not allow that."""
    with ExitStack() as undo:
        try:
            near_namespace, near_device = undo.enter_context(_end([*NODES, SERVICES]))
            far_namespace, far_device = undo.enter_context(_end([FAR]))
        except (PermissionError, FileNotFoundError) as error:
            pytest.skip(f"LOST PACKETS ARE NOT TESTED: that needs root, `ip` and /dev/net/tun: {error}")
        path, has_ended = LongPath(far_namespace, round_trip_s, loss), threading.Event()
        carrier = threading.Thread(target=path.carry, args=(near_device, far_device, has_ended))
        carrier.start()
        undo.callback(carrier.join)
        undo.callback(has_ended.set)
        with _inside(near_namespace):
            yield path


@contextmanager
def _end(addresses: Sequence[str]) -> Iterator[tuple[int, int]]:
    """Yield the file descriptors of a new namespace, and of its device with these addresses."""
    with ExitStack() as files:
        with _inside(None):
            namespace = files.enter_context(_opened("/proc/thread-self/ns/net"))
            device = files.enter_context(_opened("/dev/net/tun", os.O_RDWR))
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
            commands = [f"address add {address}/24 dev {DEVICE}" for address in addresses]
            commands += ["link set lo up", f"link set {DEVICE} up"]
            subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
        yield namespace, device


@contextmanager
def _inside(namespace: int | None) -> Iterator[None]:
    """Move this thread into a namespace for a `with` block. None stands for a new one."""
    with _opened("/proc/thread-self/ns/net") as before:
        if namespace is None:
            os.unshare(os.CLONE_NEWNET)
        else:
            os.setns(namespace, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(before, os.CLONE_NEWNET)


@contextmanager
def _opened(path: str, flags: int = os.O_RDONLY) -> Iterator[int]:
    descriptor = os.open(path, flags)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
