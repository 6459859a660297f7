"""Receives the same as `tests/bench/bare_client.py`, but with the library's protocol objects in a bare loop
around epoll.

There are no tasks, so this is roughly the least that Python needs for a delivery.
`python -m tests.bench.epoll_client URL NUMBER CHANNEL...` prints `ready` when all are subscribed, and runs
until it is ended.
"""

import json
import select
import socket
import sys
from urllib.parse import urlsplit

from websockets.client import ClientProtocol
from websockets.uri import parse_uri


class Client:
    def __init__(self, url: str) -> None:
        address = urlsplit(url)
        self.socket = socket.create_connection((address.hostname, address.port))
        self.protocol = ClientProtocol(parse_uri(f"{url.replace('http', 'ws', 1)}/connection/websocket"))
        self.protocol.send_request(self.protocol.connect())
        self.exchange()

    def exchange(self) -> None:
        """Send what waits to be sent, and wait for an answer."""
        for data in self.protocol.data_to_send():
            self.socket.sendall(data)
        self.receive()

    def receive(self) -> None:
        self.protocol.receive_data(self.socket.recv(65536))
        self.protocol.events_received()


def main(url: str, number: str, *channels: str) -> None:
    epoll, clients = select.epoll(), {}
    for _ in range(int(number)):
        client = Client(url)
        commands = [{"connect": {"name": "bare"}}, *({"subscribe": {"channel": name}} for name in channels)]
        for command in commands:
            client.protocol.send_text(json.dumps({"id": 1, **command}).encode())
            client.exchange()
        epoll.register(client.socket, select.EPOLLIN)
        clients[client.socket.fileno()] = client
    print("ready", flush=True)
    while True:
        for descriptor, _ in epoll.poll():
            clients[descriptor].receive()


if __name__ == "__main__":
    main(*sys.argv[1:])
