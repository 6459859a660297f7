"""The chat's record of each use by a canary, and of how it truly went. No result of the judge is in it."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

import trio

from canary.config import Config
from canary.drivers import Receipt, SendRefused, SessionEnded
from canary.events import Canary, Heartbeat, HeartbeatId, Kind
from canary.functions import TEXT
from tests.simulation.chat import DEAF_ACCOUNT, Delivery, DirectSession, Message, Truth

NO_SESSION = frozenset({Kind.DETACHED, Kind.UNMEASURED})
BANNED = "banned"
OF_ACCOUNTS = {BANNED, DEAF_ACCOUNT}
ANY_FUNCTION = "any"
"""The function of a probe's call or session. Several functions share these."""
BY_A_FAILED_CALL = frozenset({Kind.REJECTED, Kind.UNACKED, Kind.UNDELIVERED, Kind.LATE, Kind.UNMEASURED})
BY_A_BUILD = {
    **dict.fromkeys(("login", "connect"), frozenset({Kind.REJECTED})),
    **dict.fromkeys(("channel_list", "attachment"), frozenset({Kind.CORRUPTED})),
    "unread_count": frozenset({Kind.CORRUPTED, Kind.UNDELIVERED}),
    "member_removed": frozenset({Kind.MISDELIVERED}),
}
"""How a function fails if a build breaks it. The results of the others do not arrive."""
CALL_KINDS = {
    "attach": Kind.UNCONNECTABLE,
    "send": Kind.UNACKED,
    "read": Kind.UNREADABLE,
    "replay": Kind.UNREADABLE,
}
SLOW_S = 2.0
"""A call that takes longer has failed, also if it is answered or cancelled in the end."""


class Party(NamedTuple):
    """A user at a node, with the build that the node ran when the call or session began."""

    user: Canary
    machine: str
    node: str
    build: str
    session_build: str = ""
    """That of the user's last session. No client can know of a later one from a call that fails."""


class Use(NamedTuple):
    at: float
    """When it began, or when the message was sent that it concerns."""
    what: str
    """`attach`, `send`, `read`, `replay`, `session`, `delivery`, `leak`, `stored`, `replayed` or `probe`.

    For `ANY_FUNCTION` it is `attach`, `event`, or the name of an action."""
    sender: Party
    receiver: Party
    """The same as `sender` if only one user takes part."""
    kinds: frozenset[Kind] = frozenset()
    """The kinds of failure that describe it truly. Empty for a success."""
    cause: str = ""
    """`BANNED`, or why a delivery was withheld."""
    heartbeat: Heartbeat | None = None
    function: str = TEXT
    latency_s: float | None = None
    """For a call, and for a delivery that has arrived."""
    is_search: bool = False
    """True for a read that looks for the heartbeats of a silent agent. It is no test of the history."""

    @property
    def place(self) -> tuple[str, ...]:
        return self.what, self.sender.node, self.receiver.node, self.receiver.machine


@dataclass
class Connection:
    party: Party
    from_at: float
    until_at: float = inf
    flaws: dict[HeartbeatId, set[Kind]] = field(default_factory=dict)
    _highest: dict[str, int] = field(default_factory=dict)

    def noted(self, receipt: Receipt) -> Receipt:
        heartbeat = receipt.heartbeat
        sender, _, seq = heartbeat.rpartition(".")
        self._highest[sender] = max(self._highest.get(sender, 0), int(seq))
        if int(seq) < self._highest[sender]:
            self.flaws.setdefault(heartbeat, set()).add(Kind.REORDERED)
        if not receipt.intact:
            self.flaws.setdefault(heartbeat, set()).add(Kind.CORRUPTED)
        return receipt


@dataclass
class Record:
    calls: list[Use] = field(default_factory=list)
    lookups: dict[tuple[str, HeartbeatId, Party], Use] = field(default_factory=dict)
    senders: dict[HeartbeatId, Party] = field(default_factory=dict)
    absences: dict[HeartbeatId, set[Kind]] = field(default_factory=dict)
    """What the store and the replay lacked from the start. Later the clean-up removes each heartbeat."""
    connections: dict[str, Connection] = field(default_factory=dict)

    def clear(self) -> None:
        for kept in (self.calls, self.lookups, self.senders, self.absences, self.connections):
            kept.clear()

    def add_call(self, use: Use, error: BaseException | None) -> None:
        """Record a call that ends now."""
        use = use._replace(latency_s=trio.current_time() - use.at)
        is_slow = use.latency_s > SLOW_S
        if is_slow or isinstance(error, Exception):
            kind = Kind.REJECTED if isinstance(error, SendRefused) else CALL_KINDS[use.what]
            kinds = {kind, Kind.UNMEASURED, CALL_KINDS[use.what] if is_slow else kind}
            self.calls.append(use._replace(kinds=frozenset(kinds)))
            if use.what == "attach" and not self._is_connected(use.sender.user):
                self.calls.append(use._replace(what="session", kinds=NO_SESSION))
        elif error is None:
            self.calls.append(use)

    def add_probe(self, what: str, party: Party, function: str, has_failed: bool, cause: str = "") -> None:
        own = BY_A_BUILD.get(function, {Kind.UNDELIVERED})
        kinds = frozenset((BY_A_FAILED_CALL if function == ANY_FUNCTION else own) if has_failed else ())
        self.calls.append(Use(trio.current_time(), what, party, party, kinds, cause, function=function))

    def _is_connected(self, user: Canary) -> bool:
        return any(one.party.user == user and one.until_at == inf for one in self.connections.values())

    def add_message(self, message: Message, window_s: float) -> None:
        self.absences[message.heartbeat.id] = _absences(message, window_s)

    def add_lookup(self, what: str, asker: Party, message: Message, window_s: float, store: str) -> None:
        lag_s = message.readable_at - message.committed_at
        # Until the audit window ends, no client can distinguish a store that has lost a message from one that
        # lags.
        kinds = {Kind.STALE} if lag_s or not message.stored else set()
        kinds |= _absences(message, window_s) & {Kind.LOST if what == "stored" else Kind.UNREPLAYED}
        if message.store != store:
            kinds |= {Kind.STALE, Kind.LOST, Kind.UNREPLAYED}
        heartbeat = message.heartbeat
        if sender := self.senders.get(heartbeat.id):
            self.lookups[what, heartbeat.id, asker] = Use(
                heartbeat.due_at, what, sender, asker, frozenset(kinds)
            )

    @contextmanager
    def following(self, session: DirectSession, party: Party) -> Iterator[None]:
        """Record what arrives on a session during the block, and how the session ends."""
        connection = self.connections[session.connection] = Connection(party, trio.current_time())
        pass_receipts = session.pass_receipts

        async def pass_noted(take: Callable[[Receipt], None]) -> None:
            try:
                await pass_receipts(lambda receipt: take(connection.noted(receipt)))
            except SessionEnded:
                self.calls.append(Use(trio.current_time(), "session", party, party, NO_SESSION))
                raise

        session.pass_receipts = pass_noted
        try:
            yield
        finally:
            connection.until_at = trio.current_time()

    def uses(self, truth: Truth, config: Config, until_at: float) -> list[Use]:
        """Return all uses in the order of time."""
        sessions = self._sessions(truth, config.heartbeat.period_s, until_at)
        return sorted(
            [*self.calls, *self.lookups.values(), *sessions, *self._deliveries(truth, config)],
            key=lambda use: use.at,
        )

    def _sessions(self, truth: Truth, period_s: float, until_at: float) -> Iterator[Use]:
        for connection in self.connections.values():
            party, at = connection.party, connection.from_at + 0.001
            while at < min(connection.until_at, until_at):
                if not truth.is_dark(party.user.name, at, at):
                    yield Use(at, "session", party, party)
                at += period_s

    def _deliveries(self, truth: Truth, config: Config) -> Iterator[Use]:
        for (name, connection_id), delivery in truth.deliveries.items():
            heartbeat, connection = truth.messages[name].heartbeat, self.connections[connection_id]
            at, sender = heartbeat.due_at, self.senders[name]
            if not connection.party.user.member:
                yield Use(at, "leak", sender, connection.party, frozenset({Kind.MISDELIVERED}))
                continue
            is_closed_first = connection.until_at < at + config.heartbeat.pause_allowance_s
            if delivery.heard_at or delivery.withheld or not is_closed_first:
                kinds = _delivery_kinds(delivery, at, config) | connection.flaws.get(name, set())
                if not delivery.heard_at:
                    kinds |= self.absences[name]
                use = Use(at, "delivery", sender, connection.party, kinds, delivery.withheld, heartbeat)
                yield use._replace(latency_s=delivery.heard_at[0] - at) if delivery.heard_at else use


def _absences(message: Message, window_s: float) -> set[Kind]:
    is_in_time = message.readable_at <= message.committed_at + window_s
    kept = {Kind.LOST: message.stored, Kind.UNREPLAYED: message.replayable}
    return {kind for kind, is_kept in kept.items() if not (is_kept and is_in_time)}


def _delivery_kinds(delivery: Delivery, due_at: float, config: Config) -> frozenset[Kind]:
    if not delivery.heard_at:
        # If it was not withheld, it was still under way when the session ended.
        return frozenset({Kind.UNDELIVERED} if delivery.withheld else {Kind.UNDELIVERED, Kind.LATE})
    latency_s = delivery.heard_at[0] - due_at
    holds = {
        # Until a message arrives, it is not known that it is only late.
        Kind.UNDELIVERED: latency_s > config.heartbeat.pause_allowance_s,
        Kind.LATE: latency_s > config.detection.tolerated_latency_s,
        Kind.DUPLICATED: len(delivery.heard_at) > 1,
    }
    return frozenset(kind for kind, is_so in holds.items() if is_so)
