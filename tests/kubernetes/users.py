"""Plain clients of Centrifugo that come through the ingress, and record what they experience.

They share no code with canary, so they show whether a play's fault was real.
"""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import count
from math import inf
from threading import Event, Thread

import jwt
from websockets.exceptions import WebSocketException
from websockets.sync.client import ClientConnection, connect

from tests.kubernetes.node import WAIT_S

CHANNEL = "room:lobby"
PERIOD_S = 2
"""Between two messages of a user. It is also the time that a message has to arrive."""

STAYS_S = (inf, inf, inf, inf, 6, 7)
"""How long each user keeps a connection. The ingress takes the pods in turn, so one user stays on each."""


@dataclass(slots=True)
class Visit:
    """One connection. Its times are Unix times."""

    began_at: float
    ended_at: float = inf
    sent: dict[int, float] = field(default_factory=dict)
    received: set[int] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class Experience:
    """What the users have experienced in some time."""

    connections: int
    refusals: int
    deliveries: int
    """The messages of one user that were due at another, while both were connected."""
    missing: int

    def __str__(self) -> str:
        return (
            f"{self.refusals} of {self.connections + self.refusals} connections failed, "
            f"{self.missing} of {self.deliveries} messages were missing"
        )


class Users:
    def __init__(self, address: str, secret: str) -> None:
        self._url, self._secret = f"ws://{address}/connection/websocket", secret
        self._visits: list[Visit] = []
        self._refused_at: list[float] = []
        self._numbers = count()
        self._must_stop = Event()

    @contextmanager
    def chatting(self) -> Iterator[Users]:
        """Connect one user after the other, and let them chat during the block."""
        threads = [Thread(target=self._chat, args=user) for user in enumerate(STAYS_S)]
        try:
            for number, thread in enumerate(threads):
                thread.start()
                give_up_at = time.monotonic() + WAIT_S
                while len(self._visits) <= number:
                    assert time.monotonic() < give_up_at, f"no user can connect to {self._url}"
                    time.sleep(0.1)
            yield self
        finally:
            self._must_stop.set()
            for thread in filter(Thread.is_alive, threads):
                thread.join()

    def since(self, began_at: float) -> Experience:
        visits, ended_at = list(self._visits), time.time() - PERIOD_S
        arrivals = [
            number in receiver.received
            for sender in visits
            for number, at in list(sender.sent.items())
            if began_at <= at <= min(ended_at, sender.ended_at - PERIOD_S)
            for receiver in visits
            if receiver is not sender and receiver.began_at <= at <= receiver.ended_at - PERIOD_S
        ]
        return Experience(
            connections=sum(visit.began_at >= began_at for visit in visits),
            refusals=sum(at >= began_at for at in self._refused_at),
            deliveries=len(arrivals),
            missing=arrivals.count(False),
        )

    def _chat(self, user: int, stay_s: float) -> None:
        token = jwt.encode({"sub": f"user-{user}"}, jwt.Key.from_secret(self._secret))
        while not self._must_stop.is_set():
            tried_at = time.time()
            try:
                with connect(self._url, proxy=None, open_timeout=5, close_timeout=1) as connection:
                    _call(connection, "connect", token=token)
                    _call(connection, "subscribe", channel=CHANNEL)
                    self._visit(connection, stay_s)
            except OSError, WebSocketException:
                self._refused_at.append(tried_at)
                self._must_stop.wait(1)

    def _visit(self, connection: ClientConnection, stay_s: float) -> None:
        visit = Visit(time.time())
        self._visits.append(visit)
        with suppress(WebSocketException):
            while time.time() < visit.began_at + stay_s and not self._must_stop.is_set():
                number = next(self._numbers)
                visit.sent[number] = time.time()
                connection.send(json.dumps({"id": 2, "publish": {"channel": CHANNEL, "data": number}}))
                _receive(connection, visit.received, until=time.time() + PERIOD_S)
        visit.ended_at = time.time()


def _call(connection: ClientConnection, method: str, **arguments: str) -> None:
    connection.send(json.dumps({"id": 1, method: arguments}))
    reply = json.loads(connection.recv(timeout=5).splitlines()[0])
    if "error" in reply:
        raise ConnectionRefusedError(reply["error"])


def _receive(connection: ClientConnection, received: set[int], until: float) -> None:
    with suppress(TimeoutError):
        while True:
            for reply in map(json.loads, connection.recv(timeout=until - time.time()).splitlines()):
                if not reply:  # a ping
                    connection.send("{}")
                elif publication := reply.get("push", {}).get("pub"):
                    received.add(publication["data"])
