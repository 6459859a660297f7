"""Connects websockets of `websockets.trio`, subscribes them to channels of Centrifugo, and only receives.

`python -m tests.bench.bare_client URL NUMBER CHANNEL...` prints `ready` when all are subscribed, and runs
until it is ended.
"""

import json
import ssl
import sys

import trio
from websockets.trio.client import connect


async def receive(
    url: str, tls: ssl.SSLContext | None, channels: list[str], task_status: trio.TaskStatus[None]
) -> None:
    address = f"{url.replace('http', 'ws', 1)}/connection/websocket"
    async with connect(address, ssl=tls, compression=None, ping_interval=None) as websocket:
        await websocket.send(json.dumps({"id": 1, "connect": {"name": "bare"}}))
        await websocket.recv()
        for channel in channels:
            await websocket.send(json.dumps({"id": 2, "subscribe": {"channel": channel}}))
            await websocket.recv()
        task_status.started()
        while True:
            await websocket.recv()


async def main(url: str, number: str, *channels: str) -> None:
    tls = (
        ssl.create_default_context() if url.startswith("https") else None
    )  # all connections share it, as in canary
    async with trio.open_nursery() as nursery:
        for _ in range(int(number)):
            await nursery.start(receive, url, tls, list(channels))
        print("ready", flush=True)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
