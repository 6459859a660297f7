"""The builds that a node can run: good ones, and builds with one fault each.

A build is what a release engineer deploys. `Build` is the good behaviour, with one method or attribute for
each place where a build may differ. A faulty build overrides one or two of them, so its class shows exactly
what the fault is. `python -m cluster builds` lists each build with the first line of its docstring.

Some builds take an argument, written `name:argument`. Where a build affects only a share of the messages or
users, a hash of their ids selects them, so the same fleet meets the same losses in every run. Builds do not
write the delivery log, so it stays true whatever a build does.
"""

import asyncio
import re
import time
from abc import ABC, abstractmethod
from collections import Counter
from dataclasses import replace
from functools import reduce
from hashlib import blake2b
from math import inf
from typing import Any, ClassVar, Protocol
from weakref import WeakKeyDictionary

from cluster.defects import DEFECTS
from cluster.hub import CLOSE_DRAIN, Frame, LiveEvent, Socket, frame
from cluster.protocol import ApiError

APPLICATION_CALLS_PER_MINUTE = {
    **dict.fromkeys(("DeleteChannel", "DeleteFile", "TruncateChannel"), 60),
    **dict.fromkeys(("Search", "UpdateChannel", "UpdateUsers", "UpdateUsersPartial"), 300),
    **dict.fromkeys(("DeleteMessage", "QueryUsers", "SendMessage", "SendReaction", "UploadFile"), 1000),
}
"""Stream's default limits by endpoint. A second allows a thirtieth of each."""


class UnknownBuild(ValueError):
    """No build has this name, or the build does not accept this argument. The message is one line."""


class NodeActions(Protocol):
    """The methods of a node that its build may call."""

    async def append(self, event: dict[str, Any], message_id: str | None = None) -> int:
        """Store an event, and return its sequence number once a majority of the shard has it.

        Raises DuplicateEvent if `message_id` is already stored, and ApiError if the store does not answer.
        """

    async def publish(self, live: LiveEvent) -> None:
        """Send an event to every node of the shard, this one included.

        Each node delivers it to its own websockets.
        """

    def deliver(self, live: LiveEvent) -> None:
        """Send an event to the websockets of this node that watch its channel."""


class Build:
    """A version of the node software. This base class behaves correctly; each subclass may add one fault."""

    name: ClassVar[str]
    argument_name: ClassVar[str] = ""
    """What the build's argument stands for, such as "SECONDS"; empty if it takes none."""

    close_code: ClassVar[int] = CLOSE_DRAIN
    """The code that a drain closes websockets with. After 1001, clients reconnect."""
    session_max_s: float | None = None
    """Seconds after which the node closes a websocket; None for no limit."""
    answers_pings: ClassVar[bool] = True
    """Whether the node answers and sends the websocket protocol's own pings."""
    clock_ahead_s: ClassVar[float] = 0.0
    """The error of the clock that tokens are checked with, in seconds; negative if the clock is behind."""
    leaks: ClassVar[bool] = False
    """Whether live events are also sent to websockets outside the channel."""
    path_prefix: ClassVar[str] = ""
    """Only calls whose path begins with this are served."""

    def __init__(self, argument: str = "") -> None:
        """Set up the build with its argument. Raises ValueError if the argument is invalid."""

    async def before_call(self, endpoint: str, user: str | None, now_s: float) -> None:
        """Run before each authenticated call. Raise ApiError to refuse the call.

        `user` is None for a server token; `now_s` is seconds since 1970.
        """

    def before_connect(self) -> None:
        """Run before an authenticated session opens. Raise ApiError to refuse it."""

    def after_call(self, endpoint: str) -> None:
        """Run after a call was carried out. Raise ApiError to answer it with an error all the same."""

    def final_answer(self, endpoint: str, asked: dict[str, Any], answer: dict[str, Any]) -> dict[str, Any]:
        """Return the body to send for a call with the arguments `asked`, whose right answer is `answer`."""
        return answer

    async def store(self, node: NodeActions, event: dict[str, Any]) -> bool:
        """Store a new message, and return whether it was stored.

        The sender receives an acknowledgement in either case.
        """
        await node.append(event, message_id=event["message_id"])
        return True

    async def fan_out(self, node: NodeActions, live: LiveEvent) -> None:
        """Send a live event to the nodes of the shard.

        Called once per event, by the node that accepted it, after the store acknowledged it.
        """
        await node.publish(live)

    def send(self, socket: Socket, frame: Frame) -> None:
        """Queue a frame for a websocket of this node.

        Called for every frame that the websocket should receive: the hello, health checks and events.
        """
        socket.enqueue(frame)

    def is_readable(self, message: dict[str, Any], age_s: float) -> bool:
        """Return whether a read returns this stored message, which is `age_s` seconds old."""
        return True

    def is_replayed(self, event: dict[str, Any], age_s: float) -> bool:
        """Return whether a replay returns this stored event, which is `age_s` seconds old."""
        return True

    def is_found(self, is_match: bool) -> bool:
        """Return whether a search returns a message.

        `is_match` is whether it has the words that were asked for.
        """
        return is_match

    def download(self, data: bytes) -> bytes:
        """Return what a download of a file with this content returns."""
        return data

    def webhook_secret(self, secret: str) -> str | None:
        """Return the key that a webhook is signed with, given the application's secret.

        None sends no webhook.
        """
        return secret


class Good1(Build):
    """Has no fault. Production runs this build before a rehearsal starts."""

    name = "good-1"


class Good2(Build):
    """Has no fault. This is the next release, whose rollout must not raise an alert."""

    name = "good-2"


class VersionTwo(Build):
    """Has no fault. This is a later release that serves only version 2 of the REST API."""

    name = "version-2"
    path_prefix = "/api/v2/"


# Live events between nodes ----------------------------------------------------------------------------------


class LocalFanout(Build):
    """Sends live events only to the clients of the node that accepted them.

    This is the build of 9 December 2020, in which event replication between nodes was broken. Storing and
    replaying still work, so every check that reads messages back succeeds. The fault cannot be seen on a
    single node. On three nodes, two of three receivers get no events.
    """

    name = "local-fanout"

    async def fan_out(self, node: NodeActions, live: LiveEvent) -> None:
        node.deliver(live)


class Swapped(Build):
    """Delivers every second message of a sender before the one that precedes it.

    The node that accepts the messages holds back the first of each pair until the second arrives.
    """

    name = "swapped"

    def __init__(self, argument: str = "") -> None:
        self._held: dict[str, LiveEvent] = {}

    async def fan_out(self, node: NodeActions, live: LiveEvent) -> None:
        if live.event["type"] != "message.new":
            await node.publish(live)
            return
        sender = live.event["user"]["id"]
        earlier = self._held.pop(sender, None)
        if earlier is None:
            self._held[sender] = live
        else:
            await node.publish(live)
            await node.publish(earlier)


# Live events from a node to its clients ---------------------------------------------------------------------


class WithholdingBuild(Build, ABC):
    """Base class of builds that do not deliver some of the live messages. All other frames are sent."""

    @abstractmethod
    def withholds(self, socket: Socket, frame: Frame, message: dict[str, Any]) -> bool:
        """Return whether this message is not sent to this websocket."""

    def send(self, socket: Socket, frame: Frame) -> None:
        if frame.message is None or not self.withholds(socket, frame, frame.message):
            socket.enqueue(frame)


class Drop5(WithholdingBuild):
    """Withholds 5 % of the live messages from each client of the node."""

    name = "drop-5"
    share = 0.05

    def withholds(self, socket: Socket, frame: Frame, message: dict[str, Any]) -> bool:
        return chance(message["id"], socket.user) < self.share


class Drop20(Drop5):
    """Withholds 20 % of the live messages from each client of the node."""

    name = "drop-20"
    share = 0.20


class OneUser(WithholdingBuild):
    """Withholds all live messages from USER; without an argument, from one user in four (by hash).

    It simulates a fan-out that is partitioned by user, with one broken partition.
    """

    name = "one-user"
    argument_name = "USER"

    def __init__(self, argument: str = "") -> None:
        self._user = argument

    def withholds(self, socket: Socket, frame: Frame, message: dict[str, Any]) -> bool:
        return socket.user == self._user if self._user else chance(socket.user) < 0.25


class TenthOfUsers(WithholdingBuild):
    """Withholds all live messages from one user in ten (by hash); with `down`, it refuses their calls too.

    It simulates users that are spread over ten databases, with one of them broken.
    """

    name = "tenth-of-users"
    argument_name = "down"

    def __init__(self, argument: str = "") -> None:
        if argument not in ("", "down"):
            raise ValueError(argument)
        self._is_down = bool(argument)

    def withholds(self, socket: Socket, frame: Frame, message: dict[str, Any]) -> bool:
        return self._is_affected(socket.user)

    async def before_call(self, endpoint: str, user: str | None, now_s: float) -> None:
        if self._is_down and user is not None and self._is_affected(user):
            raise ApiError(503, -1, "the database of this user is not available")

    def _is_affected(self, user: str) -> bool:
        return chance("partition", user) < 0.1


class OneChannel(WithholdingBuild):
    """Withholds the live messages of CHANNEL-ID; without an argument, of one channel in four (by hash).

    It simulates a fan-out that is partitioned by channel, with one broken partition.
    """

    name = "one-channel"
    argument_name = "CHANNEL-ID"

    def __init__(self, argument: str = "") -> None:
        self._id = argument

    def withholds(self, socket: Socket, frame: Frame, message: dict[str, Any]) -> bool:
        cid = frame.event["cid"]
        return cid.endswith(f":{self._id}") if self._id else chance(cid) < 0.25


class TenthOfChannels(WithholdingBuild):
    """Withholds the live messages of one channel in ten (by hash).

    Two channels usually miss it: set `channels`.
    """

    name = "tenth-of-channels"

    def withholds(self, socket: Socket, frame: Frame, message: dict[str, Any]) -> bool:
        return chance(frame.event["cid"]) < 0.1


class Large(WithholdingBuild):
    """Withholds live messages whose event is larger than 4096 bytes."""

    name = "large"

    def withholds(self, socket: Socket, frame: Frame, message: dict[str, Any]) -> bool:
        return len(frame.text) > 4096


class NonAscii(WithholdingBuild):
    """Withholds live messages whose text contains non-ASCII characters."""

    name = "non-ascii"

    def withholds(self, socket: Socket, frame: Frame, message: dict[str, Any]) -> bool:
        return not message["text"].isascii()


class OldConnections(WithholdingBuild):
    """Withholds live messages from websockets that are older than SECONDS (default 60)."""

    name = "old-connections"
    argument_name = "SECONDS"

    def __init__(self, argument: str = "60") -> None:
        self._age_s = whole_seconds(argument)

    def withholds(self, socket: Socket, frame: Frame, message: dict[str, Any]) -> bool:
        return socket.age_s > self._age_s


class Late(Build):
    """Delivers live messages 8 seconds late."""

    name = "late-8s"

    def send(self, socket: Socket, frame: Frame) -> None:
        if frame.message is None:
            socket.enqueue(frame)
        else:
            socket.enqueue_later(8.0, frame)


class Twice(Build):
    """Delivers every live message twice."""

    name = "twice"

    def send(self, socket: Socket, frame: Frame) -> None:
        socket.enqueue(frame)
        if frame.message is not None:
            socket.enqueue(frame)


class Altered(Build):
    """Delivers live messages with a changed text. The stored text is correct."""

    name = "altered"

    def send(self, socket: Socket, original: Frame) -> None:
        if original.message is None:
            socket.enqueue(original)
        else:
            message = {**original.message, "text": original.message["text"] + "?"}
            socket.enqueue(frame({**original.event, "message": message}))


class Leak(Build):
    """Sends live events to every client of the node, including those outside the channel."""

    name = "leak"
    leaks = True


# Websockets -------------------------------------------------------------------------------------------------


class Deaf(Build):
    """Opens websockets, answers pings and sends health checks, but delivers no events."""

    name = "deaf"

    def send(self, socket: Socket, frame: Frame) -> None:
        if frame.type == "health.check":
            socket.enqueue(frame)


class HalfOpen(Build):
    """Sends only the hello on a websocket and answers no pings, while the TCP connection stays open."""

    name = "half-open"
    answers_pings = False

    def send(self, socket: Socket, frame: Frame) -> None:
        if frame.is_hello:
            socket.enqueue(frame)


class NoHello(Build):
    """Opens websockets but never sends anything on them, not even the hello."""

    name = "no-hello"

    def send(self, socket: Socket, frame: Frame) -> None:
        return


class NoHealthCheck(Build):
    """Sends events, but no health checks after the hello, not even in answer to a ping."""

    name = "no-health-check"

    def send(self, socket: Socket, frame: Frame) -> None:
        if frame.is_hello or frame.type != "health.check":
            socket.enqueue(frame)


class Close1000(Build):
    """Closes websockets with code 1000 after SECONDS (default 10). Official clients do not reconnect then."""

    name = "close-1000"
    argument_name = "SECONDS"
    close_code = 1000

    def __init__(self, argument: str = "10") -> None:
        self.session_max_s = whole_seconds(argument)


class NoNewSessions(Build):
    """Refuses new sessions from SECONDS (default 5) after its first one, while open sessions keep working."""

    name = "no-new-sessions"
    argument_name = "SECONDS"

    def __init__(self, argument: str = "5") -> None:
        self._open_s = whole_seconds(argument)
        self._closed_at = inf

    def before_connect(self) -> None:
        self._closed_at = min(self._closed_at, time.monotonic() + self._open_s)
        if time.monotonic() >= self._closed_at:
            raise ApiError(503, -1, "no new sessions are accepted")


# Store and replay -------------------------------------------------------------------------------------------


class Unstored(Build):
    """Acknowledges messages and delivers them live, but does not store them."""

    name = "unstored"

    async def store(self, node: NodeActions, event: dict[str, Any]) -> bool:
        return False


class Lost(Unstored):
    """Acknowledges messages, but neither stores them nor delivers them live."""

    name = "lost"

    async def fan_out(self, node: NodeActions, live: LiveEvent) -> None:
        if live.event["type"] != "message.new":
            await node.publish(live)


class Unreplayed(Build):
    """Stores messages and returns them in reads, but omits them from every replay."""

    name = "unreplayed"

    def is_replayed(self, event: dict[str, Any], age_s: float) -> bool:
        return bool(event["type"] != "message.new")


class LaggingReplica(Build):
    """Returns a message in reads and replays only once it is 3 seconds old."""

    name = "lagging-replica"
    lag_s = 3.0

    def is_readable(self, message: dict[str, Any], age_s: float) -> bool:
        return age_s >= self.lag_s

    def is_replayed(self, event: dict[str, Any], age_s: float) -> bool:
        return age_s >= self.lag_s


class NoHistory(Build):
    """Answers every read of stored messages, and every replay, with status 503."""

    name = "no-history"
    endpoints = ("GetMessage", "GetManyMessages", "QueryChannels", "Sync")

    async def before_call(self, endpoint: str, user: str | None, now_s: float) -> None:
        if endpoint in self.endpoints:
            raise ApiError(503, -1, "the store is unavailable")


# REST calls -------------------------------------------------------------------------------------------------


class LostAck(Build):
    """Stores and delivers messages, but answers the sender with status 500."""

    name = "lost-ack"

    def after_call(self, endpoint: str) -> None:
        if endpoint == "SendMessage":
            raise ApiError(500, -1, "internal server error")


class TooMany(Build):
    """Refuses users' calls with 429 for SECONDS (default 10), then serves them for as long, in turn."""

    name = "too-many"
    argument_name = "SECONDS"

    def __init__(self, argument: str = "10") -> None:
        self._storm_s = whole_seconds(argument)

    async def before_call(self, endpoint: str, user: str | None, now_s: float) -> None:
        if user is not None and now_s % (2 * self._storm_s) < self._storm_s:
            raise ApiError(429, 9, "Too many requests")


class ApplicationLimits(Build):
    """Has no fault, but enforces Stream's limits per second for an application; each node counts alone."""

    name = "application-limits"

    def __init__(self) -> None:
        self._second = 0
        self._calls: Counter[tuple[str, bool]] = Counter()

    async def before_call(self, endpoint: str, user: str | None, now_s: float) -> None:
        if int(now_s) != self._second:
            self._second = int(now_s)
            self._calls.clear()
        counter = endpoint, user is None  # the server is a platform with limits of its own
        self._calls[counter] += 1
        if self._calls[counter] > APPLICATION_CALLS_PER_MINUTE.get(endpoint, inf) / 30:
            raise ApiError(429, 9, "Too many requests")


class TokenExpired(Build):
    """Refuses valid tokens as expired, because the node's clock is two hours ahead."""

    name = "token-expired"
    clock_ahead_s = 7200.0


class ClockSkew(Build):
    """Refuses valid tokens as not yet valid, because the node's clock is two hours behind."""

    name = "clock-skew"
    clock_ahead_s = -7200.0


class Slow(Build):
    """Delays each call and each live event by 1.5 seconds."""

    name = "slow"
    delay_s = 1.5

    async def before_call(self, endpoint: str, user: str | None, now_s: float) -> None:
        await asyncio.sleep(self.delay_s)

    def send(self, socket: Socket, frame: Frame) -> None:
        socket.enqueue_later(self.delay_s, frame)


# Functions besides plain messages ---------------------------------------------------------------------------


class Broken(Build):
    """Breaks single functions, and leaves plain messages working.

    DEFECTS are joined by `-` (default edit).
    """

    name = "broken"
    argument_name = "DEFECTS"

    def __init__(self, argument: str = "edit") -> None:
        names = argument.split("-")
        if unknown := [name for name in names if name not in DEFECTS]:
            raise UnknownBuild(f"build broken has no defect {unknown[0]!r}; there are {', '.join(DEFECTS)}")
        self._defects = [DEFECTS[name] for name in names]
        self._idle_max_s = min(defect.idle_max_s for defect in self._defects)
        self._age_at_last_event_s: WeakKeyDictionary[Socket, float] = WeakKeyDictionary()
        self._removed: dict[str, set[str]] = {}

    async def before_call(self, endpoint: str, user: str | None, now_s: float) -> None:
        if any(endpoint == defect.failing_call for defect in self._defects):
            raise ApiError(500, -1, "internal server error")

    def final_answer(self, endpoint: str, asked: dict[str, Any], answer: dict[str, Any]) -> dict[str, Any]:
        for defect in self._defects:
            if endpoint in defect.answers:
                answer = {**answer, **defect.answers[endpoint](asked, answer)}
        return answer

    async def fan_out(self, node: NodeActions, live: LiveEvent) -> None:
        if not all(defect.counts_unread for defect in self._defects):
            live = replace(
                live, personal={user: dict.fromkeys(own, 0) for user, own in live.personal.items()}
            )
        if not all(defect.forgets_members for defect in self._defects):
            live = self._with_removed_members(live)
        if any(defect.is_local(live.event) for defect in self._defects):
            node.deliver(live)
        else:
            await node.publish(live)

    def _with_removed_members(self, live: LiveEvent) -> LiveEvent:
        event = live.event
        if event["type"] == "member.removed":
            self._removed.setdefault(event["cid"], set()).add(event["user"]["id"])
        if event["type"] != "message.new":
            return live
        return replace(live, members=tuple({*live.members, *self._removed.get(event["cid"], ())}))

    def send(self, socket: Socket, frame: Frame) -> None:
        if frame.type != "health.check":
            if socket.age_s - self._age_at_last_event_s.get(socket, 0.0) > self._idle_max_s:
                return
            self._age_at_last_event_s[socket] = socket.age_s
        socket.enqueue(frame)

    def is_found(self, is_match: bool) -> bool:
        return reduce(lambda found, defect: defect.is_found(found), self._defects, is_match)

    def download(self, data: bytes) -> bytes:
        return reduce(lambda sent, defect: defect.download(sent), self._defects, data)

    def webhook_secret(self, secret: str) -> str | None:
        wrong = (key for defect in self._defects if (key := defect.webhook_secret(secret)) != secret)
        return next(wrong, secret)


# Builds by name ---------------------------------------------------------------------------------------------

BUILDS: dict[str, type[Build]] = {
    build.name: build
    for build in (
        *(Good1, Good2),
        *(LocalFanout, Drop5, Drop20, Late, Twice, Swapped, Altered, Leak),
        *(OneUser, TenthOfUsers, OneChannel, TenthOfChannels, Large, NonAscii, OldConnections),
        *(Deaf, HalfOpen, NoHello, NoHealthCheck, Close1000, NoNewSessions),
        *(Unstored, Lost, Unreplayed, LaggingReplica, NoHistory),
        *(LostAck, TooMany, TokenExpired, ClockSkew, Slow),
        *(Broken, VersionTwo, ApplicationLimits),
    )
}

# An argument is part of connection ids, where a dot ends it, and of HTTP headers.
ARGUMENT = re.compile(r"[\w-]{1,64}", re.ASCII)


def build_named(label: str) -> Build:
    """Return a new build for a label such as "drop-5" or "old-connections:30".

    Raises UnknownBuild if there is no such build, or if it does not accept the argument.
    """
    name, colon, argument = label.partition(":")
    kind = BUILDS.get(name)
    if kind is None:
        raise UnknownBuild(f"unknown build {label!r}; there are {', '.join(BUILDS)}")
    if not colon:
        return kind()
    if not kind.argument_name:
        raise UnknownBuild(f"build {name} takes no argument; write {name!r} instead of {label!r}")
    try:
        if ARGUMENT.fullmatch(argument):
            return kind(argument)
    except UnknownBuild:
        raise
    except ValueError:
        pass
    raise UnknownBuild(
        f"{label!r} is not a build: {name} takes {kind.argument_name}, of letters, digits, _ and -"
    )


def whole_seconds(argument: str) -> int:
    """Parse a positive integer. Raises ValueError for anything else."""
    seconds = int(argument)
    if seconds < 1:
        raise ValueError(argument)
    return seconds


def chance(*parts: str) -> float:
    """Return a number in [0, 1) that is a hash of `parts`.

    The numbers are evenly distributed, and the same in every run.
    """
    digest = blake2b("\0".join(parts).encode(), digest_size=8).digest()
    return int.from_bytes(digest) / 2**64
