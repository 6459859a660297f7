"""Remembers from run to run what has worked at a chat.

A refusal of something that has never worked is a configuration error. After it has worked, it is a failure.
"""

from hashlib import blake2b

from canary.events import Attached, EventHandlers, Probed
from canary.events.fleet_memory import EVERY_ROOM, FleetMemory
from canary.plan import Plan


class WorkedRecord:
    """Keeps the addresses and the functions in `memory` up to date. Pass the events to `handlers`."""

    def __init__(self, plan: Plan, memory: FleetMemory) -> None:
        self._memory = memory
        digests = {url: _digest(url) for url in {canary.url for canary in plan.canaries}}
        self._address_of = {canary.name: digests[canary.url] for canary in plan.canaries}
        known = {canary.shard for canary in plan.canaries if digests[canary.url] in memory.addresses}
        self._known = known
        memory.functions = {shard: memory.functions.get(shard, set()) for shard in known}
        memory.oracles = {shard: memory.oracles.get(shard, set()) for shard in known}
        self.knows_chat = bool(known) if memory.addresses else None
        """Whether an address of the plan has worked. None if none is stored, as by earlier versions."""
        self.handlers = EventHandlers({Attached: self._observe_session, Probed: self._observe_probe})

    def keep_used_rooms(self, plan: Plan, worked_before: bool) -> None:
        """Forget the rooms of other chats. Without a record, a shard that has worked has used all."""
        memory = self._memory
        known = self._known if memory.addresses or not worked_before else {load.shard for load in plan.loads}
        if memory.rooms is None:
            memory.rooms = {shard: {EVERY_ROOM} for shard in known}
        else:
            moved = {load.shard for load in plan.loads} - known
            memory.rooms = {shard: rooms for shard, rooms in memory.rooms.items() if shard not in moved}

    def _observe_session(self, event: Attached) -> None:
        if address := self._address_of.get(event.canary):
            self._memory.addresses.add(address)

    def _observe_probe(self, event: Probed) -> None:
        functions = self._memory.functions.setdefault(event.shard, set())
        if event.remedy:
            functions.discard(event.function)
        elif any(seen.is_judged and seen.failed is None for seen in event.observations):
            functions.add(event.function)


def _digest(url: str) -> str:
    # A URL may contain a password.
    return blake2b(url.encode(errors="replace"), digest_size=6).hexdigest()
