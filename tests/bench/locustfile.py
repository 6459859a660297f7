"""A scenario for Locust: each user subscribes to the heartbeats of canary and reports the latency of every
one that it receives.

It has the form of the websocket user in `locust-plugins`, to which Locust's documentation refers: a greenlet
receives, and each message fires the event `request` with the time since the sender's timestamp. It does no
needless work: a compiled library parses only the fields that are used, and websocket-client does not check
UTF-8, which takes most of the time by default because that check is pure Python.

When Locust ends, it writes the latencies to the file LATENCIES as JSON: a list for each heartbeat, in
seconds. Its own statistics round them to milliseconds.
"""

import json
import os
import time
from collections import defaultdict
from pathlib import Path

import gevent
import msgspec
import websocket
from locust import User, events, task

latencies: dict[str, list[float]] = defaultdict(list)


class Timing(msgspec.Struct):
    due_ns: str


class Message(msgspec.Struct):
    id: str
    canary: Timing


class Publication(msgspec.Struct):
    data: Message


class Push(msgspec.Struct):
    pub: Publication


class Frame(msgspec.Struct):
    push: Push | None = None
    """None: the frame is a reply to a command."""


decode = msgspec.json.Decoder(Frame).decode


class Receiver(User):
    def on_start(self) -> None:
        self.websocket = websocket.create_connection(
            f"{self.host}/connection/websocket", skip_utf8_validation=True, enable_multithread=False
        )
        channels = os.environ["CHANNELS"].split()
        commands = [{"connect": {"name": "locust"}}, *({"subscribe": {"channel": one}} for one in channels)]
        for number, command in enumerate(commands, 1):
            self.websocket.send(json.dumps({"id": number, **command}))
        self.receiving = gevent.spawn(self.receive)

    def receive(self) -> None:
        while True:
            self.on_message(self.websocket.recv())

    def on_message(self, text: str) -> None:
        received_at = time.time()
        push = decode(text).push
        if push is None:
            return
        message = push.pub.data
        latency_s = received_at - int(message.canary.due_ns) / 1e9
        latencies[message.id].append(latency_s)
        self.environment.events.request.fire(
            request_type="WSR",
            name="heartbeat",
            response_time=latency_s * 1000,
            response_length=len(text),
            exception=None,
            context={},
        )

    @task
    def wait(self) -> None:
        gevent.sleep(3600)

    def on_stop(self) -> None:
        self.receiving.kill()
        self.websocket.close()


@events.quitting.add_listener
def write_latencies(**_: object) -> None:
    Path(os.environ["LATENCIES"]).write_text(json.dumps(latencies))
