"""One websocket to a Centrifugo server: commands, replies, pushes and pings."""

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from itertools import count
from math import inf
from typing import Any

import msgspec
import trio
from websockets.exceptions import ConnectionClosed

from canary import wire
from canary.drivers import (
    LoginExpired,
    Receipt,
    SessionEnded,
)
from canary.drivers.authors import FirstAuthors
from canary.drivers.centrifugo.messages import (
    CONNECTION_EXPIRED,
    NOT_AVAILABLE,
    PAGE_MAX,
    STAY_AWAY,
    CommandError,
    CommandReply,
    Push,
    ReplyError,
    Subscribed,
    close_code,
    decoded,
    result_of,
)
from canary.drivers.codes import REFUSED_BY_CHAT, TIMEOUT
from canary.drivers.live import LiveSession, RecentHeartbeats
from canary.drivers.net.arrival import Arrival
from canary.drivers.text import clean_name
from canary.drivers.websocket import CHECK_EVERY_S, DatedConnection
from canary.events import UNKNOWN, Canary, HeartbeatId

PING = b"{}"
"""The server sends this as a ping, and the client answers with the same."""
PING_LATE_S = 10.0
"""How much later than its interval a ping may arrive, as in the official clients."""
OFFSETS_S = 5.0
"""The offset of a heartbeat is remembered for at least this time, or for the next 80 publications. Nearly all
lookups come a second after the heartbeat. A later one searches the history.
"""

ReplyLimit = Callable[[], AbstractContextManager[None]]
"""Returns a block that limits the wait for one reply."""


class LiveOffsets:
    """The offsets of the last heartbeats of one channel in the history of this channel.

    The server sends the offset with each message, so that a client that reconnects can ask for what it
    missed.
    """

    def __init__(self) -> None:
        self.epoch = ""
        """The id of the history.

        It changes when the server loses the history and begins again at offset 1.
        """
        self._newer: dict[HeartbeatId, int] = {}
        self._older: dict[HeartbeatId, int] = {}
        """Two dictionaries take turns, so that no entry needs a time."""
        self._swap_at = -inf

    def begin(self, epoch: str) -> None:
        """Forget the offsets of another history."""
        if epoch != self.epoch:
            self.epoch, self._newer, self._older = epoch, {}, {}

    def add(self, heartbeat: HeartbeatId, offset: int) -> None:
        now = trio.current_time()
        if now >= self._swap_at or len(self._newer) >= PAGE_MAX // 2:
            self._newer, self._older, self._swap_at = {}, self._newer, now + OFFSETS_S
        self._newer[heartbeat] = offset

    def span(self, heartbeats: Collection[HeartbeatId]) -> range | None:
        """Return the offsets from the first to the last of these heartbeats.

        None if one did not arrive, or long ago.
        """
        offsets = [self._newer.get(heartbeat) or self._older.get(heartbeat, 0) for heartbeat in heartbeats]
        return range(min(offsets), max(offsets) + 1) if all(offsets) else None


class CentrifugoConnection(LiveSession):
    """Sends commands to Centrifugo over one websocket, and receives their replies and the heartbeats."""

    def __init__(
        self,
        websocket: DatedConnection,
        canary: Canary,
        fleet: str,
        recent: RecentHeartbeats | None = None,
        offsets: defaultdict[str, LiveOffsets] | None = None,
        authors: FirstAuthors | None = None,
    ) -> None:
        super().__init__(websocket, recent)
        self._authors = authors or FirstAuthors()
        self._offsets = defaultdict(LiveOffsets) if offsets is None else offsets
        self.node = canary.node or UNKNOWN
        self.build = self.connection = ""
        self._fleet = fleet
        self._channels: tuple[str, ...] = ()
        """Those that it has asked for. The server may subscribe it to others, and end that."""
        self._ids = count(1)
        self._replies: dict[int, tuple[CommandReply, float] | None] = {}
        """Command id -> its reply and when it arrived. None while there is no reply."""
        self._ping_s = 0
        """The interval of the server's pings in seconds. 0 if it sends none."""
        self._checks = 0
        """Checks since the server's last ping."""
        self.has_token_expired: Callable[[], bool] | None = None
        """Asked if the server closes the connection as expired."""
        self._start()

    async def connect(self, token: str) -> dict[str, Any]:
        """Log in, and return the fields of the server's greeting."""
        reply, _ = await self.ask("connect", token=token, name="canary")
        hello = result_of(reply.connect)
        self.connection, self.build = clean_name(hello.client), clean_name(hello.version) or UNKNOWN
        self._ping_s = hello.ping
        if hello.ping:
            self._patience_s = hello.ping + PING_LATE_S
        return msgspec.structs.asdict(hello)

    async def subscribe(self, channel: str, **position: Any) -> Subscribed:
        self._channels = (*{*self._channels, channel},)
        reply, _ = await self.ask("subscribe", channel=channel, recoverable=True, **position)
        return self._subscribed(channel, reply)

    async def subscribe_all(self, channels: Sequence[str], limit: ReplyLimit) -> None:
        """Call `subscribe` for each channel, without waiting for a reply in between.

        Each reply is awaited within its own `limit`. The server handles one channel after the other, so a
        limit for all would make a slow node refuse canary, while it admits clients with fewer channels.
        """
        self._channels += tuple(channels)
        commands = [{"subscribe": {"channel": channel, "recoverable": True}} for channel in channels]
        for channel, (reply, _) in zip(
            channels, await self._ask_together(*commands, limit=limit), strict=True
        ):
            self._subscribed(channel, reply)

    def _subscribed(self, channel: str, reply: CommandReply) -> Subscribed:
        subscribed = result_of(reply.subscribe)
        if not subscribed.recoverable:
            raise CommandError(ReplyError(NOT_AVAILABLE, f"no recovery in {channel}"))
        self._offsets[channel].begin(subscribed.epoch)
        return subscribed

    async def publish(self, channel: str, message: dict[str, Any]) -> float:
        """Publish a message in a channel.

        Return the time of the server's acknowledgement in monotonic seconds. Raises CommandError if the
        server refuses the message, and SessionEnded if the connection ends before the answer.
        """
        reply, at = await self.ask("publish", channel=channel, data=message)
        result_of(reply.publish)
        return at

    async def ask(self, command: str, **words: Any) -> tuple[CommandReply, float]:
        """Send a command with the parameters `words`.

        Return the reply and its arrival time in monotonic seconds. Raises CommandError if the reply is an
        error, and SessionEnded if the connection ends before the reply.
        """
        [reply] = await self._ask_together({command: words})
        return reply

    async def _ask_together(
        self, *commands: dict[str, Any], limit: ReplyLimit = nullcontext
    ) -> list[tuple[CommandReply, float]]:
        """Send several commands in one frame, each as `{name: parameters}`.

        Return the replies as `ask` does.
        """
        if not commands:
            return []
        numbers = [next(self._ids) for _ in commands]
        self._replies |= dict.fromkeys(numbers)
        try:
            numbered = zip(numbers, commands, strict=True)
            lines = [msgspec.json.encode({"id": number, **command}) for number, command in numbered]
            self._websocket.post(b"\n".join(lines))
            replies = []
            for number in numbers:
                with limit():
                    replies.append(await self._wait(partial(self._replies.get, number)))
        finally:
            for number in numbers:
                del self._replies[number]
        for reply, _ in replies:
            if reply.error is not None:
                raise CommandError(reply.error)
        return replies

    def _handle(self, message: bytes, arrival: Arrival) -> None:
        if (seen := self._recent.find(message)) is not None:
            self._add(Receipt(seen.id, arrival.at, arrival.stamp, seen.intact, "", seen.body))
            return
        # A frame may contain several replies, one a line. The JSON of a user may have a carriage return.
        lines = [line for part in message.split(b"\n") if (line := part.strip())]
        if PING in lines:
            self._checks = 0
            self._websocket.post(PING)
        for line in lines:
            if line != PING:
                seen = self._handle_reply(decoded(line, bool(self.connection)), arrival)
                if seen is not None and len(line) == len(message):
                    self._recent.remember(message, seen)

    def _handle_reply(self, reply: CommandReply, arrival: Arrival) -> wire.Recognised | None:
        """Process one message from the server: the reply to a command, or a new message in a channel.

        A reply is passed to the method that sent the command. If a new message is a heartbeat, its
        arrival is recorded, and the heartbeat is returned.
        """
        if reply.id in self._replies:
            self._replies[reply.id] = reply, arrival.at
            self._news.unpark_all()
        return None if reply.push is None else self._handle_push(reply.push, arrival)

    def _handle_push(self, push: Push, arrival: Arrival) -> wire.Recognised | None:
        if push.unsubscribe is not None and push.channel in self._channels:
            raise SessionEnded(
                f"the chat cancelled the subscription: {push.unsubscribe.reason}", code=REFUSED_BY_CHAT
            )
        if push.pub is None:
            return None
        seen = wire.recognise(push.pub.message, self._fleet)
        if seen is None or self._authors.is_copy(seen, push.pub.info.user):
            return None
        self._add(Receipt(seen.id, arrival.at, arrival.stamp, seen.intact, "", seen.body))
        self._offsets[push.channel].add(seen.id, push.pub.offset)
        return seen

    def _ended(self, error: ConnectionClosed) -> SessionEnded:
        ending = super()._ended(error)
        if close_code(error) == CONNECTION_EXPIRED and self.has_token_expired and self.has_token_expired():
            return LoginExpired(f"the token has expired: {ending}")
        ending.violation |= any(close_code(error) in codes for codes in STAY_AWAY)
        return ending

    def _check(self) -> None:
        if not self._silent:  # the official clients count a silence from the last data of any kind
            self._checks += 1
        if self._ping_s and self._checks * CHECK_EVERY_S > self._ping_s + PING_LATE_S:
            raise SessionEnded("the chat stopped sending pings", violation=True, code=TIMEOUT)
