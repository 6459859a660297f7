"""The delivery log: a record of what the cluster did with every message, written by the node that did it.

A canary fleet is scored against this log. Each line is therefore written after the action, in the code that
performs it, and faulty builds cannot change it: a message that a build withholds has no `hand` line, and one
that it repeats or leaks has a line for each delivery.

`began` is when the refused call arrived. A node logs refusals only while it is ready. An `omit` line of a
read may name a message that was never sent: a node does not know what another has acknowledged without
storing it.

Each node has one file of JSON lines, which is appended to across restarts. `t` is seconds since 1970.
`cluster.jsonl` holds the faults that were applied to nodes and links from outside.

{"t": 1.5, "node": "us-east-1", "build": "good-1", "what": "start" | "ready" | "drain" | "stop"}
{..., "what": "connect" | "close", "connection": C, "user": U}
{..., "what": "watch" | "unwatch", "connection": C, "user": U, "cid": CID}
{..., "what": "accept", "message": M, "cid": CID, "user": U}   acknowledged and stored
{..., "what": "accept", ..., "stored": "no"}                   acknowledged by a faulty build, but not stored
{..., "what": "hand", "message": M, "connection": C, "user": U, "type": EVENT}   written to that websocket
{..., "what": "refuse", "call": NAME, "status": 503, "began": 1.2}   a call, or "Connect", failed through a
fault of the node {..., "what": "ask", "message": M}                             a client read this message by
its id {..., "what": "omit", "message": M, "answer": "read" | "replay"}   that answer lacked the message {"t":
1.5, "node": "cluster", "build": "", "what": "fault" | "heal", "fault": KIND, "target": T, "hit": NAMES}
"""

import json
import time
from pathlib import Path
from typing import TextIO


class DeliveryLog:
    """Appends lines to the delivery log of one node."""

    def __init__(self, directory: Path, node: str, build: str) -> None:
        self._file: TextIO = (directory / f"{node}.jsonl").open("a", buffering=1, encoding="utf-8")
        self._node = node
        self._build = build

    def write(self, what: str, **facts: str | float) -> None:
        """Append one line with the current time, the node, its build, `what` happened, and further `facts`.

        The kernel has the line when this returns, so it survives the death of the process.
        """
        line = {"t": time.time(), "node": self._node, "build": self._build, "what": what, **facts}
        self._file.write(json.dumps(line, separators=(",", ":")) + "\n")

    def close(self) -> None:
        self._file.close()
