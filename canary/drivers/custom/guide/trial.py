"""Tries on the chat what an operator cannot see in a browser, and adds it to the description.

The trial must not harm a chat that was never tested with other clients than its own:

* It sends only the operator's frames, in their order, and nothing in a session whose join was refused.
* It first asks for an answer to each frame, because a handler may call its callback without checking that
  there is one.
* It sends about ten heartbeats, a second apart. Their lengths rise, and stop at the first that is too long.

Both users connect to the first node, so that a fault between the nodes does not become a part of the
description.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any, NamedTuple
from uuid import uuid4

import trio
from msgspec import structs

from canary.capabilities import Draft, DraftKey
from canary.config import Shard
from canary.drivers import (
    AttachError,
    DriverError,
    Receipt,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.custom.attaching import StepUnanswered
from canary.drivers.custom.awaited import Awaited
from canary.drivers.custom.description import DescribedStep, Description
from canary.drivers.custom.driver import CustomDriver
from canary.drivers.custom.guide.recognition import SOCKJS_SUFFIX
from canary.drivers.custom.session import CustomSession
from canary.drivers.network import Network
from canary.drivers.tags import TEXT_MAX_MIN
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId, Shape

FLEET = "init"
"""Agents ignore the heartbeats of this fleet."""

PAUSE_S = 1.0
"""The time before each heartbeat, and for the chat to notice the end of a session."""
ARRIVAL_S = 3.0
"""How long a heartbeat may take after its send has ended."""

LENGTHS = (TEXT_MAX_MIN, 200, 255, 500, 1000, 2000, 4000, None)
"""The lengths of text to try, in bytes. None is the longest heartbeat."""

TOO_SHORT = (
    f"a heartbeat needs {TEXT_MAX_MIN} characters, so the chat must allow the test clients that length"
)

Read = Callable[[Draft], tuple[Shard, Sequence[Canary]]]
"""Returns the shard that a draft describes, and its canaries."""


async def complete(draft: Draft, read: Read, network: Network, say: Callable[[str], None]) -> Draft:
    """Return the draft with the keys that the chat needs. `say` gets each finding.

    Raises DriverError, which names the step, if no message passes between two users, and what `read` raises.
    """
    trial = _Trial(draft, read, network, say)
    await trial.run()
    return trial.draft


class _Pair(NamedTuple):
    """The sessions of two users."""

    driver: CustomDriver
    sender: CustomSession
    receiver: CustomSession


class _Outcome(NamedTuple):
    """What became of one heartbeat."""

    error: DriverError | None
    """Why the send failed, or None if it was acknowledged."""
    receipts: list[Receipt | None]
    """For each session that was watched. None: it did not arrive."""


@dataclass(slots=True)
class _Trial:
    draft: Draft
    read: Read
    network: Network
    say: Callable[[str], None]
    run_id: str = field(default_factory=lambda: uuid4().hex[:11])
    numbers: "count[int]" = field(default_factory=count)
    _shard: Shard = field(init=False)
    """What `draft` describes."""

    def __post_init__(self) -> None:
        self._use(self.draft)

    async def run(self) -> None:
        hello = self._description.connect.hello
        if hello and not hello[-1].is_awaited and self._description.framing.acknowledges:
            self._set("connect.hello.confirm", "reply", "The chat answers it.")
        async with AsyncExitStack() as stack:
            pair = await self._first_pair(stack)
            await self._try_message(pair)
            await self._try_second_session(pair)
        await trio.sleep(PAUSE_S)
        # Each command registers its users again, so these sessions show that the next one will work.
        async with AsyncExitStack() as stack:
            pair = await stack.enter_async_context(self._pair(self.draft))
            if self._description.register:
                self.say("The login works after a repeated registration.")
            await self._try_alphabets(stack, pair, await self._try_lengths(pair))
        await trio.sleep(PAUSE_S)

    @property
    def _description(self) -> Description:
        description: Description = self._shard.driver.description
        return description

    @property
    def _lengths(self) -> Sequence[int | None]:
        limit = self._description.text_max
        return LENGTHS if limit is None else [*(one for one in LENGTHS if one and one < limit), limit]

    def _use(self, draft: Draft) -> None:
        self.draft = draft
        self._shard, _ = self.read(draft)

    def _set(self, name: str, value: Any, means: str) -> None:
        self._use(_with_key(self.draft, DraftKey(name, value, means)))

    def _found(self, name: str, value: Any, finding: str) -> None:
        self._set(name, value, finding)
        self.say(finding)

    # --- sessions -------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def _pair(self, draft: Draft) -> AsyncIterator[_Pair]:
        shard, canaries = self.read(draft)
        first = structs.replace(canaries[0], sends=True, member=True)
        second_name = canaries[1].name if len(canaries) > 1 else CanaryName(f"{first.name}2")
        second = structs.replace(first, name=second_name)
        driver = CustomDriver(shard, FLEET, PAUSE_S, self.network)
        try:
            await driver.prepare([first, second])
            await trio.sleep(PAUSE_S)
            async with driver.attach(first) as sender, driver.attach(second) as receiver:
                yield _Pair(driver, sender, receiver)
        finally:
            with trio.CancelScope(shield=True):
                await driver.aclose()

    async def _first_pair(self, stack: AsyncExitStack) -> _Pair:
        """Open sessions, also if the description names the path of SockJS."""
        try:
            return await self._pair_without_unanswered_steps(stack)
        except WrongProtocol as error:
            path, mark, query = self._description.connect.path.partition("?")
            # A subclass may mean a wrong password, which must not be tried again.
            has_no_sockjs = path.endswith(SOCKJS_SUFFIX) or self._description.framing.is_event_stream
            if type(error) is not WrongProtocol or has_no_sockjs:
                raise
            finding = "The chat uses SockJS, and this is its plain websocket."
            self._set("connect.path", f"{path.rstrip('/')}{SOCKJS_SUFFIX}{mark}{query}", finding)
            try:
                pair = await self._pair_without_unanswered_steps(stack)
            except (WrongProtocol, Unreachable):
                raise error from None
            self.say(f"The chat uses SockJS. Its plain websocket is {self._description.connect.path}.")
            return pair

    async def _pair_without_unanswered_steps(self, stack: AsyncExitStack) -> _Pair:
        while True:
            description, draft = self._description, self.draft
            if description.confirm == "probe":  # its marks may need what is not known yet
                draft = _with_key(draft, DraftKey("subscribe.confirm", "open", ""))
            try:
                return await stack.enter_async_context(self._pair(draft))
            except StepUnanswered as silence:
                if silence.seems_refused:
                    raise
                other_keys = [key for key in self.draft.keys if key.name != "connect.hello.confirm"]
                if silence.step == "connect.hello" and len(other_keys) < len(self.draft.keys):
                    self._use(replace(self.draft, keys=other_keys))
                elif (
                    silence.step == "subscribe"
                    and description.confirm == "reply"
                    and _is_assumed(description.subscribe[-1])
                ):
                    self._set("subscribe.confirm", "probe", "The chat does not answer it.")
                else:
                    raise
            await trio.sleep(PAUSE_S)

    def _report_join(self) -> None:
        if self._description.confirm == "reply":
            self.say("The chat confirms a join.")
        elif self._description.confirm == "probe":
            self.say("No answer to a join is described, so canary tests each one with a short message.")

    async def _try_second_session(self, pair: _Pair) -> None:
        # With a shared account, the pair has shown it already.
        if self._description.connect.overlap is False or not self._description.has_several_users:
            return
        works = False
        with suppress(AttachError):
            async with pair.driver.attach(pair.receiver.canary) as newer:
                outcome = await self._send(pair, [pair.receiver, newer], self._lengths[0])
                works = all(outcome.receipts)
        if works:
            self.say("A user may have two sessions.")
        else:
            self._found("connect.overlap", False, "A user may have only one session.")

    # --- messages -------------------------------------------------------------------------------------------

    async def _try_message(self, pair: _Pair) -> None:
        description, send = self._description, self._description.send
        error, (received, echoed) = await self._send(pair, [pair.receiver, pair.sender], self._lengths[0])
        if isinstance(error, SendRefused):
            raise AttachError(str(error))
        if received is None:
            raise AttachError(
                _complaint_text(pair.receiver) or _undelivered_text(error, has_echo=echoed is not None)
            )
        if not received.body:
            raise AttachError(f"the chat has cut or changed the end of a short message; {TOO_SHORT}")
        self._report_join()
        if description.ack == "reply" and error is not None and _is_assumed(send):
            self._found("send.ack", "echo", "The chat does not acknowledge a message.")
        elif description.ack != "echo" and error is not None:
            raise AttachError(str(error))
        elif description.ack != "echo":
            self.say("The chat acknowledges a message.")
        if echoed is None and description.echo and not send.method:
            self._found("send.echo", False, "The sender does not receive its own message.")
        elif echoed is not None and description.echo:
            self.say("The sender receives its own message.")
        self._note_changes(received)

    async def _try_lengths(self, pair: _Pair) -> list[int | None]:
        """Return the lengths that arrive in ASCII, which has the most characters for its bytes."""
        arrived = [self._lengths[0]]
        for length in self._lengths[1:]:
            if not await self._arrives_whole(pair, length, "ascii"):
                break
            arrived.append(length)
        return arrived

    async def _arrives_whole(self, pair: _Pair, length: int | None, alphabet: str) -> bool:
        error, (received,) = await self._send(pair, [pair.receiver], length, alphabet)
        if error is not None:
            self.say(f"A longer text fails: {error}")  # the cause may be another, such as a rate limit
        if error is not None or received is None or not received.body:  # a cut tag has no fields
            return False
        self._note_changes(received)
        return True

    async def _try_alphabets(self, stack: AsyncExitStack, pair: _Pair, arrived: list[int | None]) -> None:
        """Find `text_max` among these lengths, with letters that a chat may escape or change."""
        while len(arrived) > 1:
            if not (pair.sender.is_open and pair.receiver.is_open):  # after a text that was too long
                await stack.aclose()
                await trio.sleep(PAUSE_S)
                pair = await stack.enter_async_context(self._pair(self.draft))
            if await self._arrives_whole(pair, arrived[-1], "unicode"):
                break
            arrived.pop()
        if len(arrived) < len(self._lengths):
            longest, refused = arrived[-1], self._lengths[len(arrived)] or "about 4700"
            self._found(
                "text_max", longest, f"A text of {longest} bytes arrives, and one of {refused} does not."
            )
        else:
            self.say("The longest heartbeat arrives.")
        if self._description.verbatim:
            self.say("Texts arrive unchanged. What the chat puts around them does not count.")

    def _note_changes(self, receipt: Receipt) -> None:
        if not receipt.intact and self._description.verbatim:
            self._found(
                "verbatim", False, "The chat changes texts, so only the tag at their end is compared."
            )

    async def _send(
        self, pair: _Pair, sessions: Sequence[CustomSession], length: int | None, alphabet: str = "unicode"
    ) -> _Outcome:
        """Send one heartbeat of this length, and wait for it in `sessions`. `alphabet` is `Shape.text`."""
        await trio.sleep(PAUSE_S)
        canary, number = pair.sender.canary, next(self.numbers)
        name = HeartbeatId(f"{self.run_id}.{canary.name}.{number}")
        shape = Shape(self._shard.channels[0], "large", alphabet)
        heartbeat = Heartbeat(
            name, canary.name, canary.shard, number, trio.current_time(), self.network.wall(), shape
        )
        error = None
        try:
            await pair.driver.send_within(canary, heartbeat, length)
        except (SendRefused, SendUnanswered, SessionEnded) as failure:
            error = failure
        deadline_at = trio.current_time() + ARRIVAL_S
        return _Outcome(error, [await _arrival(session, name, deadline_at) for session in sessions])


async def _arrival(session: CustomSession, name: HeartbeatId, deadline_at: float) -> Receipt | None:
    with trio.move_on_at(deadline_at), suppress(SessionEnded):
        async for receipt in session.receipts():
            if receipt.heartbeat == name:
                return receipt
    return None


def _is_assumed(step: DescribedStep) -> bool:
    """Return whether only the preset expects an answer.

    If the operator has described one, its absence is a mistake to report.
    """
    return step.expect is None and not step.take


def _complaint_text(receiver: CustomSession) -> str:
    """Return the error that the chat has sent after a frame whose answer is not awaited, or an empty text.

    The receiver has only joined. An error that only the sender got may answer its message, and the error of
    `send` quotes it.
    """
    if not receiver.complaint():
        return ""
    connection = receiver.connections[0]
    joining = Awaited(connection, DescribedStep("subscribe"), connection.framing.values)
    return receiver.failure_text(joining, "or an earlier one failed")


def _undelivered_text(error: DriverError | None, has_echo: bool) -> str:
    if has_echo:
        return (
            "a message reached its sender and no other user; check the step `subscribe`, "
            "and `{room}` in `send`"
        )
    advice = (
        "no user got the message of the step `send`; compare it and `subscribe` with what a browser sends"
    )
    return f"{advice}: {error}" if error else f"{advice}. Also, {TOO_SHORT}"


def _with_key(draft: Draft, key: DraftKey) -> Draft:
    """Return the draft with this key in place of one of the same name, or at the end."""
    keys = {known.name: known for known in draft.keys} | {key.name: key}
    return replace(draft, keys=list(keys.values()))
