"""What the simulated chat stores, behind the REST API of `canary.testing`, so that the real driver's clean-up
runs on it.

People use the chat too. They copy canary's messages, with all fields, and none of theirs may be deleted.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from random import Random
from types import SimpleNamespace
from typing import Any

import trio

from canary.drivers.probes import FIELD, Action, Delete, Post
from canary.events import Canary
from canary.testing.memory import MemoryNetwork
from canary.testing.store import Json, MemoryChannel, MemoryStore, time_text
from tests.simulation.chat import Message, World
from tests.simulation.whole.deployment import CHANNEL

PERSON = "alice"
COPIED = 0.02
"""The share of canary's messages that a person copies."""


class ShardStore:
    def __init__(self, world: World, shard: str, channels: MemoryStore, random: Random) -> None:
        self._world, self._channels, self._random = world, channels, random
        self._sent = world.chats[shard].messages
        self._synchronised_at = 0.0
        """The heartbeats that the chat has accepted before this time were put into the store."""
        self._heartbeats: list[Message] = []
        """Those that are in the store."""
        self._of_people: list[tuple[str, str]] = []
        """The channel and the id of each message that a person has written."""
        self.removed_heartbeats = 0

    def lost(self) -> list[str]:
        """Return the ids of the people's messages that are gone."""
        return [
            name
            for cid, name in self._of_people
            if cid not in self._channels or name not in self._channels[cid].messages
        ]

    def forget(self) -> None:
        """Delete all messages."""
        self._heartbeats.clear()
        self._of_people.clear()
        for channel in self._channels.values():
            channel.messages.clear()

    def create_heartbeat_channel(self, creator: Canary) -> None:
        self._create(CHANNEL, creator.name, {creator.name})

    def create_probe_channels(self, channels: Mapping[str, Sequence[Canary]]) -> None:
        """Create the channels of the probes, and one of a person that looks like the channel of a probe."""
        for cid, members in channels.items():
            self._create(cid, members[0].name, {member.name for member in members})
        cid, members = next(iter(channels.items()))
        self._create(f"{cid}-copy", PERSON, {PERSON, members[0].name}, **{FIELD: "copy"})
        self._copy(f"{cid}-copy", {"id": "hello", "text": "hello"}, self._wall())

    def record(self, user: Canary, action: Action) -> None:
        if action.channel not in self._channels:
            return
        if isinstance(action, Delete):
            self._channels[action.channel].remove({action.target})
        elif isinstance(action, Post):
            self._write(
                action.channel,
                user.name,
                {"id": action.id, "text": action.text, FIELD: action.id},
                self._wall(),
            )

    @contextmanager
    def heartbeats(self) -> Iterator[None]:
        """Put the new heartbeats into the store. Those that the block deletes are gone for lookups too."""
        new = [
            message
            for message in self._sent
            if message.stored and message.committed_at > self._synchronised_at
        ]
        self._synchronised_at = trio.current_time()
        for message in sorted(new, key=lambda message: message.committed_at):
            self._write(
                CHANNEL, message.heartbeat.sender, message.body, self._world.wall_at(message.committed_at)
            )
        self._heartbeats += new
        try:
            yield
        finally:
            for message in self._heartbeats:
                if message.body["id"] not in self._channels[CHANNEL].messages:
                    message.stored = message.replayable = False
                    self.removed_heartbeats += 1
            self._heartbeats = [message for message in self._heartbeats if message.stored]

    def _wall(self) -> float:
        return self._world.wall_at(trio.current_time())

    def _create(self, cid: str, creator: str, members: set[str], **fields: str) -> None:
        data = {"created_at": time_text(self._wall()), "created_by": {"id": creator}, **fields}
        self._channels.setdefault(cid, MemoryChannel(cid, data)).members |= members

    def _write(self, cid: str, author: str, message: Json, wall: float) -> None:
        self._store(cid, author, message, wall)
        if self._random.random() < COPIED:
            self._copy(cid, message, wall + 0.01)

    def _copy(self, cid: str, message: Json, wall: float) -> None:
        name = f"{message['id']}-copy"
        self._store(cid, PERSON, {**message, "id": name}, wall)
        self._of_people.append((cid, name))

    def _store(self, cid: str, author: str, message: Json, wall: float) -> None:
        stored = {**message, "cid": cid, "created_at": time_text(wall), "user": {"id": author}}
        self._channels[cid].messages[message["id"]] = stored, wall


class Stores:
    """The stores of all shards."""

    def __init__(self, world: World, random: Random, nursery: trio.Nursery) -> None:
        self._memory = MemoryNetwork(world.config.shards, random.getrandbits(32), nursery)
        self.shards = {
            node.shard: ShardStore(world, node.shard, self._memory.chat(node).store, Random(random.random()))
            for node in self._memory.nodes.values()
        }

    def network_for(self, machine: Any) -> SimpleNamespace:
        """Return the network of the real driver: the stores, and the clock of this machine."""
        return SimpleNamespace(
            transport=self._memory.transport, dial=self._memory.dial, tls=self._memory.tls, wall=machine.wall
        )
