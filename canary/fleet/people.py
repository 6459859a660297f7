"""Looks for people in the rooms of the heartbeats, and holds back the heartbeats that would disturb them.

A room is *new* until an agent with this journal has sent into it. No heartbeat or probe is sent on a shard
while a new room has people who would be notified. In any other room, people only cause a ticket.
"""

from collections.abc import Mapping, Sequence
from math import inf

import trio

from canary.drivers import DriverError
from canary.drivers.people import HeartbeatRooms, RoomMembers
from canary.events import PeopleFound, RoomPeople
from canary.events.fleet_memory import EVERY_ROOM
from canary.fleet.arguments import Fleet
from canary.fleet.bugs import BugReporter
from canary.fleet.client import Client
from canary.fleet.sender import ReportFact
from canary.judge.people import NAMED_MAX, people_warning
from canary.supervision import keep_running

FIRST_READS, FIRST_PAUSE_S = 3, 0.5
"""A new room is used after so many reads of its members have failed, because the chat may not offer them."""
FIRST_READ_S = 5.0
"""The time limit for each of these reads. A node that hangs must not keep the shard from being tested."""
DECISION_S = FIRST_READS * (FIRST_READ_S + FIRST_PAUSE_S)
SESSION_EVERY_S = 0.1
"""How often to look for a session, before the first read."""

UNREAD = "the members of a new room are not known yet"
HELD = "people in a new room would be notified"


class PeopleCheck:
    """Watches the rooms of the shard of `clients`, and sets their `Sender.held_for`."""

    def __init__(self, fleet: Fleet, clients: Sequence[Client], tell: ReportFact, bugs: BugReporter) -> None:
        self._fleet = fleet
        self._clients = clients
        self._tell = tell
        self._bugs = bugs
        self._shard = shard = fleet.plan.config.shard(clients[0].canary.shard)
        self._senders = [client for client in clients if client.canary.sends]
        driver = fleet.drivers[shard.name]
        self._driver = driver if isinstance(driver, RoomMembers) and self._senders else None
        self._rooms = rooms = self._driver.heartbeat_rooms() if self._driver else HeartbeatRooms()
        if fleet.memory.rooms is None:
            fleet.memory.rooms = {}
        self._used = fleet.memory.rooms.setdefault(shard.name, set())
        if EVERY_ROOM in self._used or shard.allow_people or not rooms.notifies:
            self._used.discard(EVERY_ROOM)
            self._used.update(rooms.names)
        self._reported: RoomPeople | None = None
        self._has_ticket = shard.name in fleet.watch.shards_with_people
        self._decided = trio.Event()
        self.held_for = ""
        """Why nothing may be sent on the shard. Empty if it may."""
        if not self._used.issuperset(rooms.names):
            self._hold(UNREAD)

    async def wait_decided(self) -> None:
        """Wait for the first reads of new rooms, unless no sender has a session for them."""
        if self.held_for and any(client.attached for client in self._senders):
            await self._decided.wait()

    async def run(self) -> None:
        await keep_running(f"search for people in the rooms of shard {self._shard.name}", self._watch)

    async def _watch(self) -> None:
        driver = self._driver
        if driver is None or self._rooms.read_every_s == inf or self._shard.allow_people:
            await self._report(None)
            return
        failures = 0
        while self.held_for or self._fleet.sends_alerts:
            found = await self._read(driver, failures)
            failures += found is None
            if found is None and self.held_for == UNREAD and failures < FIRST_READS:
                await trio.sleep(FIRST_PAUSE_S)
                continue
            if found is not None or self.held_for == UNREAD:
                await self._decide(found or {})
            await trio.sleep(self._rooms.read_every_s)

    async def _read(self, driver: RoomMembers, failures: int) -> Mapping[str, Sequence[str]] | None:
        """Return the people by room, or None if the read has failed. That is no evidence against the chat.

        After each failure another sender reads.
        """
        is_first = self.held_for == UNREAD
        while not (attached := [client for client in self._senders if client.attached]):  # noqa: ASYNC110 - any of them may be the first
            await trio.sleep(SESSION_EVERY_S if is_first else FIRST_PAUSE_S)
        found = None
        try:
            with trio.move_on_after(FIRST_READ_S if is_first else inf):
                found = await driver.people(attached[failures % len(attached)].user)
        except* DriverError:
            pass
        except* Exception as errors:  # noqa: BLE001 - a bug here must not hold back the heartbeats
            self._bugs.driver_error(errors, f"reading the members on shard {self._shard.name}")
        return found

    async def _decide(self, found: Mapping[str, Sequence[str]]) -> None:
        rooms = sorted(room for room, names in found.items() if names)
        is_held = bool(self.held_for) and not self._used.issuperset(rooms)
        self._hold(HELD if is_held else "")
        if not is_held:
            self._used.update(self._rooms.names)
        self._decided.set()
        names = sorted({name for room in rooms for name in found[room]})
        people = RoomPeople(tuple(rooms[:NAMED_MAX]), tuple(names[:NAMED_MAX]), len(names), is_held)
        before = self._reported
        if names and (before is None or before.holds_heartbeats != is_held):
            self._fleet.say(people_warning(self._shard.name, rooms, names, is_held, self._rooms.cost))
        await self._report(people if names else None)

    async def _report(self, people: RoomPeople | None) -> None:
        if people != self._reported or self._has_ticket:
            self._reported, self._has_ticket = people, False
            await self._tell(PeopleFound(self._shard.name, trio.current_time(), people))

    def _hold(self, reason: str) -> None:
        self.held_for = reason
        for client in self._clients:
            client.sender.held_for = reason
