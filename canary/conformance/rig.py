"""The test environment of the driver checks.

It has a shard with canaries, and functions that call the driver with a timeout.
It calls the driver only through the interface in `canary.drivers`. Each call ends in a value, in an error
that the interface allows there, or in CheckFailed.
"""

import sys
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from copy import copy
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from traceback import walk_tb

import trio
from msgspec import structs

from canary import wire
from canary.capabilities import Capabilities, Limits
from canary.config import Entry, Secret, Shard
from canary.conformance.interceptor import InterceptingNetwork, url_without_tls
from canary.drivers import (
    Accepted,
    AttachError,
    Driver,
    DriverError,
    Found,
    LookFailed,
    OwnFault,
    QuickLookup,
    Receipt,
    SendRefused,
    SendUnanswered,
    Session,
    SessionEnded,
)
from canary.drivers.driver import as_direct
from canary.drivers.network import Network
from canary.drivers.silence import ON_SILENCE, SessionSilent
from canary.errors import innermost_errors
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId, Oracle, Shape

FLEET = "driver-check"
"""The fleet name in every heartbeat of the checks, and the start of every user name."""
PERIOD_S = 1.0
"""The heartbeat period that the driver is given."""

ATTACH_S = 30.0
"""Timeout of `attach`.

Connection, handshake and greeting take at most 5 s each, so a driver that needs longer hangs.
"""
CALL_S = 15.0
"""Timeout of a send or a lookup. A later answer is useless, because the heartbeat's deadline and the time for
lookups are over.
"""
HEAR_S = 5.0
"""Timeout from the acknowledgement of a heartbeat until it is received: the default deadline of a fleet."""
LEAVE_S = 10.0
"""Timeout of closing a session."""

CLOCK_S = 0.05
"""Tolerance when times are compared. Drivers convert times that the kernel reports, and two clocks of one
machine may differ by this much.
"""
QUIET_S = 1.0
"""How long to wait for a copy that must not arrive, after all expected receivers have the heartbeat."""
LAG_S = 10.0
"""How long a message store may lag before it must have an acknowledged heartbeat: as long as a fleet repeats
lookups.
"""
SINCE_S = 5.0
"""How far before the oldest heartbeat a replay starts, as in a fleet."""
ROUNDS = 5
"""How often a check repeats its step."""

OpenDriver = Callable[[Shard, str, float, Network], AbstractAsyncContextManager[Driver]]
"""A function with the contract of `canary.drivers.plugins.Drivers.open`."""


class CheckFailed(Exception):
    """Raised by a check if the driver does not keep a duty. The text describes the fault."""


class NotTestable(Exception):
    """Raised if a check is impossible on this shard. The check then neither passes nor fails."""


@dataclass(frozen=True, slots=True)
class AcceptedHeartbeat:
    """A heartbeat that the server confirmed."""

    heartbeat: Heartbeat
    began_at: float
    """When `send` was called, in monotonic seconds."""
    ended_at: float
    """When `send` returned, in monotonic seconds."""
    accepted: Accepted

    @property
    def id(self) -> HeartbeatId:
        return self.heartbeat.id


async def _end_at_silence(silence: SessionSilent | None) -> None:
    # The judge needs only this report. The session's own end may take minutes.
    if silence:
        raise silence


@dataclass(slots=True)
class SessionReader:
    """Reads a session as the fleet does, and keeps every receipt."""

    canary: Canary
    session: Session
    heard: list[tuple[Receipt, float]] = field(default_factory=list)
    """Each receipt, and the monotonic time at which the driver returned it."""
    ending: SessionEnded | None = None
    """The error that ended the session, or None while it is open."""
    _news: trio.Event = field(default_factory=trio.Event)
    _is_stopping: bool = False
    _is_stopped: bool = False

    def __post_init__(self) -> None:
        self.session = as_direct(self.session)

    async def listen(self) -> None:
        """Read the session until it ends or `stop` is called.

        Raises CheckFailed if the reading ends for no such reason.
        """
        ON_SILENCE.set(_end_at_silence)
        try:
            await as_direct(self.session).pass_receipts(self._keep)
            if not self._is_stopping:
                raise CheckFailed("`pass_receipts` returned without `stop_receipts`")
        except SessionEnded as error:
            self.ending = error
        self._is_stopped = True
        self._wake()

    async def stop(self) -> None:
        """Make `listen` return, as the fleet does with a replaced session.

        Raises CheckFailed if that takes 5 s.
        """
        self._is_stopping = True
        as_direct(self.session).stop_receipts()
        if not await self.wait(lambda: self._is_stopped):
            raise CheckFailed(f"`pass_receipts` still runs {HEAR_S:g} s after `stop_receipts`")

    def _keep(self, receipt: Receipt) -> None:
        self.heard.append((receipt, trio.current_time()))
        self._wake()

    def _wake(self) -> None:
        self._news.set()  # `wait` tests its condition again
        self._news = trio.Event()

    def copies(self, heartbeat: HeartbeatId) -> list[Receipt]:
        """Return all receipts of this heartbeat."""
        return [receipt for receipt, _ in self.heard if receipt.heartbeat == heartbeat]

    async def wait(self, condition: Callable[[], bool], within_s: float = HEAR_S) -> bool:
        """Wait until `condition()` is true, and return False if it is not within `within_s`.

        The condition is tested after each receipt and at the end of the session.
        """
        with trio.move_on_after(within_s):
            while not condition():
                await self._news.wait()
            return True
        return condition()

    async def hear(self, *sent: AcceptedHeartbeat) -> None:
        """Wait until all of `sent` have arrived.

        Raises CheckFailed if one is missing after HEAR_S or at the end of the session.
        """

        def missing() -> list[AcceptedHeartbeat]:
            return [one for one in sent if not self.copies(one.id)]

        if not await self.wait(lambda: not missing() or self.ending is not None) or missing():
            ended = f"; the session ended: {self.ending}" if self.ending else ""
            one = missing()[0]
            route = f"{one.heartbeat.sender} -> {self.canary.name}"
            raise CheckFailed(
                f"{len(missing())} of {len(sent)} not received, such as {route}, {shape_text(one)}{ended}"
            )


@asynccontextmanager
async def reading(canary: Canary, session: Session) -> AsyncIterator[SessionReader]:
    """Read the open session of `canary` in the background, and yield the reader."""
    async with trio.open_nursery() as nursery:
        reader = SessionReader(canary, session)
        nursery.start_soon(reader.listen)
        yield reader
        nursery.cancel_scope.cancel()


def shape_text(sent: AcceptedHeartbeat) -> str:
    """Return size, kind of text and channel of a heartbeat, such as `small ascii on canary:heartbeats`."""
    shape = sent.heartbeat.shape
    return f"{shape.size} {shape.text} on {shape.channel}"


class RateLimiter:
    """Delays heartbeats to keep the driver's rate limits.

    Above them the chat may drop messages without a fault of the driver.
    """

    def __init__(self, limits: Limits) -> None:
        self._gap_s = 1 / limits.live_per_client_per_s
        self._next_at = -inf
        calls = max(1, int(limits.calls_per_user_per_min))
        self._calls: dict[CanaryName, deque[float]] = defaultdict(lambda: deque([-inf] * calls, calls))

    async def wait(self, sender: CanaryName) -> None:
        """Wait until this sender may send its next message without exceeding a rate limit."""
        calls = self._calls[sender]
        at = max(trio.current_time(), self._next_at, calls[0] + 60)
        self._next_at = at + self._gap_s
        calls.append(at)
        await trio.sleep_until(at)


class Rig:
    """The environment of the checks: the driver under test, a shard, and a canary for each address.

    The canaries use a channel of their own, so they do not disturb other clients.
    """

    def __init__(self, shard: Shard, open_driver: OpenDriver, network: Network) -> None:
        self.shard = replace(
            shard, channel=f"{shard.channel}-driver", channel_count=2
        )  # more would exceed rate limits
        self.network = network
        self.epoch = f"{round(network.wall() * 1000):x}"
        """The start of every heartbeat id of this run."""
        self.sent: set[HeartbeatId] = set()
        """All heartbeats for which `send` was called, also those that failed."""
        entries = shard.entries if len(shard.entries) > 1 else shard.entries * 2
        self.members = tuple(self._canary(f"{number}", entry) for number, entry in enumerate(entries, 1))
        """One member of every channel for each address, and at least two."""
        self.outsiders = tuple(
            structs.replace(canary, name=CanaryName(f"{FLEET}-outside-{number}"), member=False, sends=False)
            for number, canary in enumerate(self.members, 1)
            if shard.driver.has_outsiders
        )
        """As many canaries that are members of no channel, if the chat can have such canaries."""
        self._open_driver = open_driver
        self.pace = RateLimiter(shard.driver.limits)
        self._preparing = trio.Lock()
        self._seq = 0

    @property
    def driver(self) -> Capabilities:
        """The capabilities that the driver under test declares."""
        return self.shard.driver

    def with_channel(self, channel: str) -> Rig:
        """Return a rig with the same users and rate limits, whose heartbeats use another channel."""
        other = copy(self)
        other.shard, other.epoch = replace(self.shard, channel=channel), f"{self.epoch}0"
        return other

    def spare(self, number: int) -> Canary:
        """Return a canary that is not in `members`.

        The same `number`, from 0 on, always gives the same canary.
        """
        return self._canary(f"spare-{number}", self.shard.entries[number % len(self.shard.entries)])

    def spares(self, count: int) -> list[Canary]:
        """Return `count` spare canaries, for cases that run concurrently.

        Every call returns the same ones, so checks share them.
        """
        return [self.spare(number) for number in range(count)]

    def _canary(self, name: str, entry: Entry) -> Canary:
        return Canary(
            CanaryName(f"{FLEET}-{name}"),
            self.shard.region,
            self.shard.name,
            entry.url,
            True,
            node=entry.node,
        )

    @asynccontextmanager
    async def opened(self, *canaries: Canary, secret: Secret | None = None) -> AsyncIterator[Driver]:
        """Open a new driver, create the users and channels of `canaries`, and yield the driver.

        `secret` replaces the shard's secret.
        """
        shard = replace(self.shard, secret=secret or self.shard.secret)
        async with self._open_driver(shard, FLEET, PERIOD_S, self.network) as driver:
            if canaries:
                await self._prepare(driver, canaries)
            yield driver

    @asynccontextmanager
    async def tampered(self, canary: Canary) -> AsyncIterator[tuple[Driver, Canary, InterceptingNetwork]]:
        """Open a new driver on an InterceptingNetwork, and yield it, a copy of `canary`, and the network.

        The canary's user is created first. The copy has the address without TLS, so that the network can
        change its data.
        """
        entries = tuple(replace(entry, url=url_without_tls(entry.url)) for entry in self.shard.entries)
        network = InterceptingNetwork(self.network, [entry.url for entry in self.shard.entries])
        canary = structs.replace(canary, url=url_without_tls(canary.url))
        shard = replace(self.shard, entries=entries)
        async with self._open_driver(shard, FLEET, PERIOD_S, network) as driver:
            await self._prepare(driver, [canary])
            yield driver, canary, network

    async def _prepare(self, driver: Driver, canaries: Sequence[Canary]) -> None:
        # One driver at a time: servers check passwords slowly, and a dozen concurrent logins would be unusual
        # load.
        async with self._preparing:
            await driver.prepare(canaries)

    @asynccontextmanager
    async def session(self, driver: Driver, canary: Canary) -> AsyncIterator[Session]:
        """Open a session of `canary`, and yield it.

        Raises AttachError if the chat does not accept the connection, OwnFault if this machine cannot
        connect, and CheckFailed if opening takes more than 30 s or closing more than 10 s.
        """
        hangs = f"timeout: `attach` did not return within {ATTACH_S:g} s"
        with trio.CancelScope(deadline=trio.current_time() + ATTACH_S) as scope:
            async with driver.attach(canary) as session:
                scope.deadline = inf
                try:
                    yield session
                finally:
                    hangs = f"timeout: the session did not close within {LEAVE_S:g} s"
                    scope.deadline = trio.current_time() + LEAVE_S
        if scope.cancelled_caught:
            raise CheckFailed(hangs)

    @asynccontextmanager
    async def hearing(self, driver: Driver, canary: Canary) -> AsyncIterator[SessionReader]:
        """Open a session of `canary`, read it in the background, and yield the reader."""
        async with self.session(driver, canary) as session, reading(canary, session) as reader:
            yield reader

    @asynccontextmanager
    async def hearing_all(
        self, driver: Driver, canaries: Iterable[Canary]
    ) -> AsyncIterator[list[SessionReader]]:
        """Open a session for each canary, read them in the background, and yield the readers."""
        async with AsyncExitStack() as stack:
            yield [await stack.enter_async_context(self.hearing(driver, canary)) for canary in canaries]

    def beat(self, sender: Canary, shape: Shape | None = None) -> Heartbeat:
        """Create a heartbeat that is due now, without sending it."""
        self._seq += 1
        name = wire.heartbeat_id(self.epoch, sender.name, self._seq)
        now, wall = trio.current_time(), self.network.wall()
        shape = shape or Shape(self.shard.channel)
        return Heartbeat(name, sender.name, self.shard.name, self._seq, now, wall, shape)

    def text(self, heartbeat: Heartbeat) -> str:
        """Return the text of this heartbeat, as people see it in the chat."""
        return str(wire.encode(heartbeat, FLEET, PERIOD_S)["text"])

    def is_forged(self, receipt: Receipt) -> bool:
        """Return whether a receipt has an id of this run but was never sent.

        The ids of a concurrent run do not count.
        """
        return receipt.heartbeat.startswith(f"{self.epoch}.") and receipt.heartbeat not in self.sent

    async def send(
        self, driver: Driver, sender: Canary, heartbeat: Heartbeat | None = None
    ) -> AcceptedHeartbeat:
        """Send `heartbeat`, or a new one, like `try_to_send`, but raise its DriverError."""
        sent = await self.try_to_send(driver, sender, heartbeat or self.beat(sender))
        if isinstance(sent, DriverError):
            raise sent
        return sent

    async def try_to_send(
        self, driver: Driver, sender: Canary, heartbeat: Heartbeat
    ) -> AcceptedHeartbeat | DriverError:
        """Send a heartbeat as soon as the rate limits allow it.

        SendRefused, SendUnanswered and OwnFault are returned, not raised. Raises CheckFailed if sending takes
        more than 15 s.
        """
        await self.pace.wait(sender.name)
        self.sent.add(heartbeat.id)
        began_at = trio.current_time()
        accepted = await result_or_error(
            partial(driver.send, sender, heartbeat), SendRefused, SendUnanswered, OwnFault, within_s=CALL_S
        )
        if isinstance(accepted, DriverError):
            return accepted
        return AcceptedHeartbeat(heartbeat, began_at, trio.current_time(), accepted)


async def result_or_error[T](
    call: Callable[[], Awaitable[T]], *errors: type[DriverError], within_s: float
) -> T | DriverError:
    """Return the result of `call`, or its exception if that is one of `errors`.

    Raises CheckFailed after `within_s`.
    """
    with trio.move_on_after(within_s):
        try:
            return await call()
        except errors as error:
            return error
    raise CheckFailed(f"timeout: neither a result nor an error within {within_s:g} s")


async def try_to_attach(driver: Driver, canary: Canary) -> str | DriverError:
    """Open and close a session of `canary`, and return the name of its node.

    AttachError and OwnFault are returned, not raised. Raises CheckFailed if the call takes more than 30 s.
    """

    async def attach() -> str:
        async with driver.attach(canary) as session:
            return session.node

    return await result_or_error(attach, AttachError, OwnFault, within_s=ATTACH_S)


async def look_up(driver: Driver, oracle: Oracle, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
    """Look up heartbeats in the store or the replay, as `asker`.

    Raises LookFailed if the chat gives no valid answer.
    """
    if oracle is Oracle.STORED:
        return await driver.stored(asker, heartbeats)
    return await driver.replayed(asker, heartbeats, min(one.due_wall for one in heartbeats) - SINCE_S)


async def try_to_look_up(
    driver: Driver, oracle: Oracle, asker: Canary, heartbeats: Sequence[Heartbeat]
) -> Found | DriverError:
    """Return the result of `look_up`, or its LookFailed. Raises CheckFailed if it takes more than CALL_S."""
    return await result_or_error(
        partial(look_up, driver, oracle, asker, heartbeats), LookFailed, within_s=CALL_S
    )


async def try_to_confirm(
    driver: Driver, asker: Canary, heartbeats: Sequence[Heartbeat]
) -> str | DriverError | None:
    """Return the result of `QuickLookup.has_all`, or its LookFailed.

    Return None if the driver has no such method. Raises CheckFailed if the call takes more than 15 s.
    """
    if not isinstance(driver, QuickLookup):
        return None
    return await result_or_error(partial(driver.has_all, asker, heartbeats), LookFailed, within_s=CALL_S)


async def find_all(
    driver: Driver,
    oracle: Oracle,
    asker: Canary,
    sent: Sequence[Heartbeat],
    never: Sequence[Heartbeat],
) -> frozenset[HeartbeatId]:
    """Look up `sent` and `never` once a second until all of `sent` are found, and return all found ids.

    `never` are heartbeats that were never sent; finding one raises no error. After LAG_S, raises LookFailed
    if the lookup still fails, and CheckFailed if heartbeats are still missing.
    """
    ids = {heartbeat.id for heartbeat in sent}
    give_up_at = trio.current_time() + LAG_S
    while (
        isinstance(found := await try_to_look_up(driver, oracle, asker, [*sent, *never]), DriverError)
        or ids - found.ids
    ):
        if trio.current_time() > give_up_at:
            if isinstance(found, DriverError):
                raise found
            missing = ids - found.ids
            raise CheckFailed(
                f"{asker.name} does not find {len(missing)} of {len(ids)}, such as {min(missing)}"
            )
        await trio.sleep(1.0)
    return found.ids


async def send_and_receive(rig: Rig, driver: Driver, canary: Canary, honest: Driver | None = None) -> None:
    """Open a session of `canary` with `driver`, and send a heartbeat.

    Raises CheckFailed if it does not arrive in the session. `honest` is a driver that is known to work, to
    send in place of `driver`.
    """
    async with rig.hearing(driver, canary) as reader:
        await reader.hear(await rig.send(honest or driver, canary))


async def run_cases(cases: Mapping[str, Callable[[], Awaitable[str]]]) -> dict[str, str]:
    """Run the cases concurrently, and return the result of each by its name.

    Raises CheckFailed with the name and the failure of every case that raised an exception.
    """
    seen: dict[str, str] = {}
    failures: dict[str, str] = {}

    async def run(name: str, case: Callable[[], Awaitable[str]]) -> None:
        try:
            seen[name] = await case()
        except Exception as error:  # noqa: BLE001 - any exception of the driver is the result of this case
            failures[name] = failure_text(error)

    async with trio.open_nursery() as nursery:
        for name, case in cases.items():
            nursery.start_soon(run, name, case)
    if failures:
        raise CheckFailed("; ".join(f"{name}: {text}" for name, text in failures.items()))
    return seen


def failure_text(error: BaseException) -> str:
    """Return one line that says why a check failed, given the exception that ended it."""
    error = innermost_errors(error)[0]
    if isinstance(error, CheckFailed):
        return str(error)
    if isinstance(error, DriverError):
        return f"{type(error).__name__}: {error}"
    return f"unexpected exception {type(error).__name__}: {error} ({_places(error)})"


def _places(error: BaseException) -> str:
    # The line that raised, then the last line of each package that called it. So the driver's line is among
    # them, also if a library raised.
    places: dict[str, str] = {}
    for frame, line in reversed(list(walk_tb(error.__traceback__))):
        module = frame.f_globals.get("__name__", "")
        package = module.partition(".")[0]
        is_machinery = package in sys.stdlib_module_names | {"trio"} or module.startswith(
            "canary.conformance"
        )
        if not (places and is_machinery):
            places.setdefault(package, f"{frame.f_code.co_filename}:{line}")
    return ", called from ".join(places.values()) or "no traceback"


def outcome_text(ending: object) -> str:
    """Return how a call of a driver's method ended, such as `the call succeeded` or `LookFailed: no answer`.

    `ending` is the result of the call, or the DriverError that it raised.
    """
    if isinstance(ending, DriverError):
        return f"{type(ending).__name__}: {ending}"
    return "the call succeeded"


def counts_text(texts: Sequence[str]) -> str:
    """Return how often each text occurs: `["ended", "skipped", "ended"]` becomes `2 ended, 1 skipped`."""
    return ", ".join(f"{texts.count(text)} {text}" for text in dict.fromkeys(texts))
