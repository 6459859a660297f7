"""Opens sessions and sends heartbeats by a draft, for the parts of the trial."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any, NamedTuple
from uuid import uuid4

import httpx
import trio
from msgspec import structs

from canary.capabilities import Draft, DraftKey
from canary.config import Shard
from canary.drivers import Accepted, DriverError, Receipt, SendRefused, SendUnanswered, SessionEnded
from canary.drivers.custom.accounts import Accounts
from canary.drivers.custom.description import Description
from canary.drivers.custom.driver import CustomDriver
from canary.drivers.custom.guide.questions import NONE
from canary.drivers.custom.session import CustomSession
from canary.drivers.custom.transcript import Transcript
from canary.drivers.network import Network
from canary.drivers.tags import TEXT_MAX_MIN
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId, Shape

FLEET = "init"
"""Agents ignore the heartbeats of this fleet."""

PAUSE_S = 1.0
"""The time before each heartbeat, and for the chat to notice the end of a session."""
ARRIVAL_S = 3.0
"""How long a heartbeat may take after its send has ended."""
SETTLE_S = 0.4
"""The wait for frames that no step expects."""

DEPTH_MAX = 4
"""Deeper fields of an answer are not searched."""

Read = Callable[[Draft], tuple[Shard, Sequence[Canary]]]
"""Returns the shard that a draft describes, and its canaries."""


class Pair(NamedTuple):
    """The sessions of two users."""

    driver: CustomDriver
    sender: CustomSession
    receiver: CustomSession


class AcknowledgedSend(NamedTuple):
    """A heartbeat that the chat has acknowledged."""

    heartbeat: Heartbeat
    accepted: Accepted
    response: httpx.Response | None
    """None if the step `send` is a frame."""


class SendOutcome(NamedTuple):
    """What became of one heartbeat."""

    error: DriverError | None
    """Why the send failed, or None if it was acknowledged."""
    receipts: list[Receipt | None]
    """For each session that was watched. None: it did not arrive."""


@dataclass(slots=True)
class Testbed:
    """A draft that grows, and the chat on which it is tried. Use it inside `transcribing`."""

    draft: Draft
    read: Read
    network: Network
    say: Callable[[str], None]
    responses: list[httpx.Response]
    """Those that `transcribing` yields."""
    sent: list[AcknowledgedSend] = field(default_factory=list)
    shard: Shard = field(init=False)
    """What `draft` describes."""
    canary: Canary = field(init=False)
    latest_accounts: Accounts | None = None
    """Those whose logins the next driver continues, because a chat may allow only a few in a minute."""
    _run_id: str = field(default_factory=lambda: uuid4().hex[:11])
    _numbers: count[int] = field(default_factory=count)

    def __post_init__(self) -> None:
        self.use(self.draft)

    @property
    def description(self) -> Description:
        description: Description = self.shard.driver.description
        return description

    def use(self, draft: Draft) -> None:
        self.draft = draft
        self.shard, canaries = self.read(draft)
        self.canary = structs.replace(canaries[0], sends=True, member=True)

    def set(self, name: str, value: Any, means: str) -> None:
        self.use(with_keys(self.draft, DraftKey(name, value, means)))

    def found(self, name: str, value: Any, finding: str) -> None:
        self.set(name, value, finding)
        self.say(finding)

    def ask(self, question: str) -> str:
        """Return the operator's answer. It is empty if there is none, or the operator cannot be asked."""
        answer = self.draft.ask(f"{question}, or {NONE}", NONE, ()) if self.draft.ask else NONE
        return "" if answer == NONE else answer

    def unconfirmed(self, draft: Draft) -> Draft:
        """Return a draft whose sessions open without marks, which may need what is not known yet."""
        is_probed = self.read(draft)[0].driver.description.confirm == "probe"
        return with_keys(draft, DraftKey("subscribe.confirm", "open", "")) if is_probed else draft

    def share_logins(self, accounts: Accounts) -> None:
        if self.latest_accounts is not None:
            accounts.continue_logins_of(self.latest_accounts)
        self.latest_accounts = accounts

    @asynccontextmanager
    async def driver(self, draft: Draft) -> AsyncIterator[tuple[CustomDriver, Canary, Canary]]:
        """Yield a prepared driver and two users at the first address. Raises DriverError."""
        shard, canaries = self.read(draft)
        first = structs.replace(canaries[0], sends=True, member=True)
        second_name = canaries[1].name if len(canaries) > 1 else CanaryName(f"{first.name}2")
        second = structs.replace(first, name=second_name)
        driver = CustomDriver(shard, FLEET, PAUSE_S, self.network)
        self.share_logins(driver.accounts)
        try:
            await driver.prepare([first, second])
            await trio.sleep(PAUSE_S)
            yield driver, first, second
        finally:
            with trio.CancelScope(shield=True):
                await driver.aclose()

    @asynccontextmanager
    async def pair(self, draft: Draft) -> AsyncIterator[Pair]:
        async with (
            self.driver(draft) as (driver, first, second),
            driver.attach(first) as sender,
            driver.attach(second) as receiver,
        ):
            yield Pair(driver, sender, receiver)

    async def send(
        self,
        pair: Pair,
        sessions: Sequence[CustomSession],
        length: int | None = TEXT_MAX_MIN,
        alphabet: str = "unicode",
    ) -> SendOutcome:
        """Send one heartbeat of this length, and wait for it in `sessions`. `alphabet` is `Shape.text`."""
        await trio.sleep(PAUSE_S)
        canary, number = pair.sender.canary, next(self._numbers)
        name = HeartbeatId(f"{self._run_id}.{canary.name}.{number}")
        shape = Shape(self.shard.channels[0], "large", alphabet)
        heartbeat = Heartbeat(
            name, canary.name, canary.shard, number, trio.current_time(), self.network.wall(), shape
        )
        error = None
        try:
            accepted = await pair.driver.send_within(canary, heartbeat, length)
        except (SendRefused, SendUnanswered, SessionEnded) as failure:
            error = failure
        else:
            response = self.responses[-1] if self.description.send.method else None
            self.sent.append(AcknowledgedSend(heartbeat, accepted, response))
        deadline_at = trio.current_time() + ARRIVAL_S
        return SendOutcome(error, [await _arrival(session, name, deadline_at) for session in sessions])


async def _arrival(session: CustomSession, name: HeartbeatId, deadline_at: float) -> Receipt | None:
    with trio.move_on_at(deadline_at), suppress(SessionEnded):
        async for receipt in session.receipts():
            if receipt.heartbeat == name:
                return receipt
    return None


def transcript_of(session: CustomSession, connection: int = 0) -> Transcript:
    transcript = session.connections[connection].transcript
    assert transcript is not None
    return transcript


def with_keys(draft: Draft, *keys: DraftKey) -> Draft:
    """Return the draft with each key in place of one of the same name, or at the end."""
    by_name = {key.name: key for key in (*draft.keys, *keys)}
    return replace(draft, keys=list(by_name.values()))


def without_keys(draft: Draft, *names: str) -> Draft:
    return replace(draft, keys=[key for key in draft.keys if key.name not in names])


def parts_of(document: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, Any]]:
    """Yield each value in a document with its dotted path, the outer ones first."""
    yield ".".join(path) or ".", document
    if len(path) < DEPTH_MAX and isinstance(document, dict | list):
        for key, part in document.items() if isinstance(document, dict) else enumerate(document):
            if str(key).replace("-", "").replace("_", "").isalnum():
                yield from parts_of(part, (*path, str(key)))
