"""The first clean-up of a large backlog, on a real Synapse with SQLite, while a person sends."""

import json
import sqlite3
import time
from base64 import urlsafe_b64encode
from contextlib import closing
from dataclasses import replace
from hashlib import sha256
from itertools import cycle, islice

import pytest
import trio

from canary.config import Secret
from canary.drivers.matrix import open_driver
from canary.events import Canary, Heartbeat, Shape
from tests.drivers.conftest import FLEET
from tests.drivers.matrixserver import CHAT
from tests.servers.synapse import LIMITS, Person, installed_running, register

pytestmark = [pytest.mark.servers, pytest.mark.long, pytest.mark.alone, pytest.mark.timeout(1800)]

HOST, BACKLOG = "127.0.26.9", 50_000
SIZES = ["small"] * 5 + ["large"] * 2
TABLES = ("events", "event_json", "event_edges", "event_to_state_groups", "event_search")
"""Those in which Synapse has a row for each message."""


def id_of(event):
    """Return the id of a message: the hash of its redacted form, which Synapse checks when it reads one."""
    redacted = {key: event[key] for key in event.keys() - {"signatures", "unsigned"}} | {"content": {}}
    digest = sha256(json.dumps(redacted, sort_keys=True, separators=(",", ":")).encode()).digest()
    return "$" + urlsafe_b64encode(digest).decode().rstrip("=")


def append_copies(database, event_ids, count):
    """Append copies of the newest events to their room. To send them would take most of an hour."""
    database.row_factory = sqlite3.Row

    def row(table, event_id):
        return dict(database.execute(f"SELECT * FROM {table} WHERE event_id = ?", [event_id]).fetchone())

    models = [{table: row(table, event_id) for table in TABLES} for event_id in event_ids]
    last = models[-1]["events"]
    for model in islice(cycle(models), count):
        depth, previous = last["depth"] + 1, last["event_id"]
        event = json.loads(model["event_json"]["json"]) | {"depth": depth, "prev_events": [previous]}
        last = {
            "event_id": id_of(event),
            "json": json.dumps(event),
            "depth": depth,
            "topological_ordering": depth,
            "stream_ordering": last["stream_ordering"] + 1,
            "prev_event_id": previous,
        }
        for table, columns in model.items():
            values = [last.get(column, value) for column, value in columns.items()]
            database.execute(f"INSERT INTO {table} VALUES ({','.join('?' * len(values))})", values)
    newest = "UPDATE event_forward_extremities SET event_id = ? WHERE event_id = ?"
    database.execute(newest, [last["event_id"], event_ids[-1]])
    database.commit()


async def test_a_backlog_goes_while_no_send_of_a_person_takes_two_seconds(tmp_path):
    with installed_running(tmp_path, HOST, **LIMITS) as synapse:
        alice = Person(synapse.url, register(synapse.url, synapse.secret, "alice", is_admin=True))
        hers = alice.call("POST", "createRoom")["room_id"]
        alice.write(hers, "old")
        secrets = {"admin_token": Secret(alice.token)}
        shard = replace(CHAT, secret=Secret(synapse.secret), secrets=secrets, channel_count=1)
        old, new = (
            Canary(f"{region}-at-n1", region, shard.name, synapse.url, sends=True)
            for region in ("old", shard.region)
        )
        async with open_driver(shard, FLEET, 1.0) as driver:
            await driver.prepare([old])
            event_ids = []
            for seq, size in enumerate(SIZES):
                shape = Shape(shard.channel, size)
                heartbeat = Heartbeat(f"e1.{old.name}.{seq}", old.name, shard.name, seq, 0.0, 0.0, shape)
                event_ids.append((await driver.send(old, heartbeat)).message_id)
    with closing(sqlite3.connect(tmp_path / "homeserver.db")) as database:
        append_copies(database, event_ids, BACKLOG - len(SIZES))
    before_wall, sends_s = time.time(), []

    def write(room):
        began_at = time.monotonic()
        alice.write(room, "new")
        sends_s.append(time.monotonic() - began_at)

    async def keep_writing(rooms):
        for room in cycle(rooms):
            await trio.sleep(0.25)
            await trio.to_thread.run_sync(write, room)

    with installed_running(tmp_path, HOST, **LIMITS):
        ours = alice.enter("#canary-heartbeats:acme.example")
        async with open_driver(shard, FLEET, 1.0) as driver, trio.open_nursery() as nursery:
            await driver.prepare([new])
            nursery.start_soon(keep_writing, [ours, hers])
            began_at = time.monotonic()
            await driver.remove_heartbeats(new, before_wall)
            nursery.cancel_scope.cancel()
    print(f"{time.monotonic() - began_at:.0f} s; the slowest of {len(sends_s)} sends: {max(sends_s):.2f} s")
    with closing(sqlite3.connect(tmp_path / "homeserver.db")) as database:
        stored = database.execute(
            "SELECT sender, count(*) FROM events WHERE type = 'm.room.message' GROUP BY 1"
        )
        counts = dict(stored)
    assert counts.pop("@alice:acme.example") == len(sends_s) + 1
    assert sum(counts.values()) <= 1  # Synapse keeps the last event before the time of a purge
    assert max(sends_s) < 2
