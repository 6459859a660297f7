"""Relays TCP connections until it is killed: `python relay.py HOST PORT TARGET_HOST TARGET_PORT`."""

import socket
import sys
from contextlib import suppress
from threading import Thread


def copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    server = socket.create_server((sys.argv[1], int(sys.argv[2])))
    while True:
        client, _ = server.accept()
        try:
            ends = client, socket.create_connection((sys.argv[3], int(sys.argv[4])))
        except ConnectionError:  # the target restarts
            client.close()
            continue
        for direction in (ends, ends[::-1]):
            Thread(target=copy, args=direction).start()
