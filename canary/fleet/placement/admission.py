"""Keeps the canaries of the reserve from filling a connection limit that the operator has not declared.

An added canary is *on trial* until `room` has measured that the further connections which canary needs still
work beside it. That takes a few seconds, during which no other is added. Only the canaries that are added
before the first heartbeats are on trial together.

If there is no room, the newest canary on trial is closed, and the room is measured again:

    more room than before    A limit is likely. The log and the alerts name the key `canaries`, and the next
                             trial follows after a pause.
    no more room             The chat fails for another reason. The next trial follows once connections work.

A canary that has passed is never closed for a limit, and neither is one on which a failure shows.
"""

from collections.abc import Callable
from math import inf
from typing import NoReturn

import trio

from canary.events import (
    UNKNOWN,
    Aspect,
    Attached,
    Detached,
    ErrorCode,
    Fact,
    Refused,
    Tried,
    Unanswered,
    Withdrawn,
)
from canary.fleet.client import Client
from canary.fleet.placement.needs import Needs
from canary.fleet.placement.room import DROP_S, POLL_S, Room, RoomMeter, RoomRefusal
from canary.fleet.reserve import Reserve, ReserveClient

SETTLE_S = 2.0
"""A canary passes no sooner than this after it was added, or after the heartbeats began. The connections of
the sends and the probes are open by then."""

PAUSE_FIRST_S, PAUSE_AT_LIMIT_S, PAUSE_MAX_S = 2.0, 15.0, 300.0
"""The pause after a failed trial, the shortest one if a limit is likely, and the longest."""

PAUSE_FACTOR = 4
"""The pause grows by this factor until a canary passes."""

REPEAT_FIRST_S, REPEAT_MAX_S = 0.25, 5.0
"""The pause after a measurement that shows nothing. It doubles each time."""

LIMIT_KEPT_S = 2 * PAUSE_MAX_S
"""A limit is forgotten after this time, unless another trial has met it."""


class ReserveAdmission:
    """The trials of one shard behind one address.

    Run `keep_trying` in a task. Report each added canary to `put_on_trial`, and each fact of the shard's
    canaries to `observe`. Call `make_room` and then `begin` before the first heartbeats.
    """

    def __init__(self, reserve: Reserve, needs: Needs, say: Callable[[str], None]) -> None:
        self._reserve = reserve
        self._needs = needs
        self._say = say
        self._meter = RoomMeter(reserve)
        self._on_trial: dict[ReserveClient, float] = {}
        """The canaries on trial, the newest last, each with the time from which it can pass."""
        self._has_begun = False
        self._is_urgent = False
        """True if a call has failed since the last measurement began, so that the limit may be full."""
        self._is_measuring = False
        self._changed = trio.Event()
        """Set when `_on_trial` or `_is_urgent` changes."""
        self._connected = trio.Event()
        """Set when a session opens."""
        self._pause_s = PAUSE_FIRST_S
        self._refusal: RoomRefusal | None = None
        """How a limit has made the latest trial fail."""
        self._refused_at = -inf
        self._added_max = 0
        """The most added canaries for which that limit has had room."""

    @property
    def permits_addition(self) -> bool:
        return not (self._is_measuring or (self._has_begun and self._on_trial))

    @property
    def limit_code(self) -> ErrorCode | None:
        """The error with which a limit has made the latest trial fail. None if there is no such trial."""
        return self._limit.code if self._limit else None

    @property
    def _limit(self) -> RoomRefusal | None:
        return self._refusal if trio.current_time() < self._refused_at + LIMIT_KEPT_S else None

    def put_on_trial(self, client: ReserveClient) -> None:
        self._on_trial[client] = trio.current_time() + SETTLE_S if self._has_begun else inf
        self._changed.set()

    def observe(self, client: Client, fact: Fact) -> None:
        match fact:
            case Attached() | Tried(aspect=Aspect.CONNECT, error=""):
                self._connected.set()
            case Withdrawn() if isinstance(client, ReserveClient):
                self._on_trial.pop(client, None)
                self._changed.set()
            case Detached():
                self._meter.note_end(fact)
                self._measure_now()
            case Refused() | Unanswered() | Tried():
                self._measure_now()

    async def make_room(self) -> None:
        """Measure now, and wait until the canaries for which there is no room are closed."""
        self._measure_now()
        while self._on_trial and (self._is_urgent or self._is_measuring):  # noqa: ASYNC110 - only at the start
            await trio.sleep(POLL_S)

    def begin(self) -> None:
        """Record that the heartbeats begin."""
        self._has_begun = True
        self._on_trial = dict.fromkeys(self._on_trial, trio.current_time() + SETTLE_S)
        self._changed.set()

    def _measure_now(self) -> None:
        if self._on_trial:
            self._is_urgent = True
            self._changed.set()

    async def keep_trying(self) -> NoReturn:
        while True:
            due_at = min(self._on_trial.values(), default=inf)
            if self._on_trial and (self._is_urgent or trio.current_time() >= due_at):
                self._is_measuring = True
                try:
                    await self._decide()
                finally:
                    self._is_measuring = False
            elif self._reserve.is_held and not self._on_trial:
                await self._wait_for_room()
                self._reserve.is_held = False
            else:
                self._is_urgent = False
                self._changed = trio.Event()
                with trio.move_on_at(due_at):
                    await self._changed.wait()

    async def _decide(self) -> None:
        """Measure, and close canaries on trial until there is room or none is left."""
        began_at = trio.current_time()
        first = room = await self._measure_until_certain()
        has_closed = False
        while not room.is_enough and (client := self._newest_to_close()):
            self._reserve.is_held = has_closed = True
            await client.dismiss()
            await trio.sleep(DROP_S)  # a proxy must notice that the connection has ended
            self._is_urgent = False  # the calls that have failed so far may have met the full limit
            room = await self._measure_until_certain()
        if has_closed and first.refusals and room.free > first.free:
            self._note_limit(first.refusals[-1])
        if room.is_enough:
            self._pass([client for client, due_at in self._on_trial.items() if due_at <= began_at])
        else:
            self._on_trial.clear()  # a failure shows on these

    def _pass(self, clients: list[ReserveClient]) -> None:
        for client in clients:
            del self._on_trial[client]
        # A canary that only replaces another one does not show that a limit is gone.
        is_limit_gone = self._limit is None or self._reserve.serving > self._added_max
        if clients and is_limit_gone and not self._reserve.is_held:
            self._pause_s = PAUSE_FIRST_S
            self._refusal = None

    async def _measure_until_certain(self) -> Room:
        """Repeat the measurement until it shows that there is room, or that there is none.

        A limit refuses every time, and at any node. So it takes two results if some session opens, and the
        refusals of a single named node show nothing. With no canary left on trial, any answer is enough.
        """
        refusing_nodes: set[str] = set()
        has_lacked_room = False
        pause_s = REPEAT_FIRST_S
        while True:
            is_urgent, self._is_urgent = self._is_urgent, False
            room = await self._meter.measure(is_urgent)
            # While the driver waits after a refusal, only the calls that fail show that the limit is full.
            refusals = [refusal for refusal in room.refusals if is_urgent or not refusal.is_unsent]
            if room.is_enough or (refusals and not self._on_trial):
                return room
            refusing_nodes.update(refusal.node for refusal in refusals)
            if refusals and (UNKNOWN in refusing_nodes or len(refusing_nodes) > 1):
                if has_lacked_room or not room.free:
                    return room
                has_lacked_room = True
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, REPEAT_MAX_S)

    def _newest_to_close(self) -> ReserveClient | None:
        for client in reversed(self._on_trial):
            if not self._needs.shows_failure(client.canary.name):
                return client
        return None

    def _note_limit(self, refusal: RoomRefusal) -> None:
        if self._limit is None:
            self._added_max = 0
            self._say(
                f"canary: {self._reserve.shard} may limit the connections of an address or account: "
                f"{refusal.reason}. New connections failed beside an added test client, and worked again "
                "without it. Canary tries again later. If there is such a limit, set `canaries`."
            )
        self._refusal, self._refused_at = refusal, trio.current_time()
        self._added_max = max(self._added_max, self._reserve.serving)
        self._pause_s = max(self._pause_s, PAUSE_AT_LIMIT_S)

    async def _wait_for_room(self) -> None:
        """Pause after a failed trial. Return once connections work, and there is room for another trial."""
        while True:
            await trio.sleep(self._pause_s)
            self._pause_s = min(PAUSE_FACTOR * self._pause_s, PAUSE_MAX_S)
            await self._wait_for_session()
            # A limit that drops sessions could drop a witness of the open failure.
            while self._limit and self._limit.is_drop and self._needs.is_in_doubt(self._reserve.shard):
                await self._wait_for_session()
            if (await self._measure_until_certain()).is_enough:
                return

    async def _wait_for_session(self) -> None:
        self._connected = trio.Event()
        await self._connected.wait()
