"""Tries on the chat what an operator cannot see in a browser, and adds it to the description.

The trial must not harm a chat that was never tested with other clients than its own:

* It makes only the operator's requests, and a GET to the address of `send`, which may be the history.
* It sends only the operator's frames, in their order, and nothing in a session whose join was refused.
* It first asks for an answer to each frame, because a handler may call its callback without checking that
  there is one.
* It sends about a dozen heartbeats, a second apart. Their lengths rise, and stop at the first that is too
  long.

Both users connect to the first node, so that a fault between the nodes does not become a part of the
description.
"""

from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass

import trio

from canary.capabilities import Draft
from canary.drivers import AttachError, DriverError, Receipt, SendRefused, Unreachable, WrongProtocol
from canary.drivers.custom.accounts import SubscriptionRefused
from canary.drivers.custom.attaching import StepUnanswered
from canary.drivers.custom.awaited import Awaited
from canary.drivers.custom.description import DescribedStep, Description
from canary.drivers.custom.guide.confirmations import find_confirmations
from canary.drivers.custom.guide.history import find_history
from canary.drivers.custom.guide.origins import find_origins
from canary.drivers.custom.guide.questions import ROOMS
from canary.drivers.custom.guide.recognition import SOCKJS_SUFFIX
from canary.drivers.custom.guide.testbed import PAUSE_S, Pair, Read, Testbed, without_keys
from canary.drivers.custom.guide.tokens import find_token
from canary.drivers.custom.session import CustomSession
from canary.drivers.custom.transcript import transcribing
from canary.drivers.drafts import UnfinishedDraft
from canary.drivers.network import Network
from canary.drivers.tags import TEXT_MAX_MIN

LENGTHS = (TEXT_MAX_MIN, 200, 255, 500, 1000, 2000, 4000, None)
"""The lengths of text to try, in bytes. None is the longest heartbeat."""

TOO_SHORT = (
    f"a heartbeat needs {TEXT_MAX_MIN} characters, so the chat must allow the test clients that length"
)


async def complete(draft: Draft, read: Read, network: Network, say: Callable[[str], None]) -> Draft:
    """Return the draft with the keys that the chat needs. `say` gets each finding.

    Raises DriverError, which names the step, if no message passes between two users, and what `read` raises.
    It is an UnfinishedDraft if the trial has replaced a guess before.
    """
    with transcribing() as responses:
        testbed = Testbed(draft, read, network, say, responses)
        try:
            await _Trial(testbed).run()
        except DriverError as error:
            if any(key.is_guess and key not in testbed.draft.keys for key in draft.keys):
                raise UnfinishedDraft(str(error), testbed.draft, error.exit_code) from error
            raise
    return testbed.draft


class _NoMessage(AttachError):
    """Raised when sessions open, and the first heartbeat is refused or does not arrive."""


@dataclass(slots=True)
class _Trial:
    testbed: Testbed

    async def run(self) -> None:
        testbed, hello = self.testbed, self._description.connect.hello
        await find_token(testbed)
        if hello and not hello[-1].is_awaited and self._description.framing.acknowledges:
            testbed.set("connect.hello.confirm", "reply", "The chat answers it.")
        try:
            await self._try_first_message()
        except SubscriptionRefused, _NoMessage:
            if not self._ask_for_room():
                raise
            await self._try_first_message()
        await trio.sleep(PAUSE_S)
        # Each command registers its users again, so these sessions show that the next one will work.
        if self._description.register:
            testbed.latest_accounts = None
        async with AsyncExitStack() as stack:
            pair = await stack.enter_async_context(testbed.pair(testbed.draft))
            if self._description.register:
                testbed.say("The login works after a repeated registration.")
            await self._try_alphabets(stack, pair, await self._try_lengths(pair))
        await trio.sleep(PAUSE_S)
        await find_history(testbed)
        await find_origins(testbed)
        await trio.sleep(PAUSE_S)

    async def _try_first_message(self) -> None:
        await find_confirmations(self.testbed)
        async with AsyncExitStack() as stack:
            pair = await self._first_pair(stack)
            await self._try_message(pair)
            await self._try_second_session(pair)

    def _ask_for_room(self) -> bool:
        """Return True if the operator has named a room to try in place of canary's own."""
        if not any(key.name == "rooms" and key.is_guess for key in self.testbed.draft.keys):
            return False
        room = self.testbed.ask("No message has passed in a new room. Existing room without real users")
        if room:
            self.testbed.set("rooms", [int(room) if room.isdecimal() else room], ROOMS)
        return bool(room)

    @property
    def _description(self) -> Description:
        return self.testbed.description

    @property
    def _lengths(self) -> Sequence[int | None]:
        limit = self._description.text_max
        return LENGTHS if limit is None else [*(one for one in LENGTHS if one and one < limit), limit]

    # --- sessions -------------------------------------------------------------------------------------------

    async def _first_pair(self, stack: AsyncExitStack) -> Pair:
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
            self.testbed.set("connect.path", f"{path.rstrip('/')}{SOCKJS_SUFFIX}{mark}{query}", finding)
            try:
                pair = await self._pair_without_unanswered_steps(stack)
            except WrongProtocol, Unreachable:
                raise error from None
            self.testbed.say(
                f"The chat uses SockJS. Its plain websocket is {self._description.connect.path}."
            )
            return pair

    async def _pair_without_unanswered_steps(self, stack: AsyncExitStack) -> Pair:
        while True:
            description, draft = self._description, self.testbed.draft
            try:
                return await stack.enter_async_context(self.testbed.pair(self.testbed.unconfirmed(draft)))
            except StepUnanswered as silence:
                if silence.seems_refused:
                    raise
                unanswered = without_keys(draft, "connect.hello.confirm")
                if silence.step == "connect.hello" and len(unanswered.keys) < len(draft.keys):
                    self.testbed.use(unanswered)
                elif (
                    silence.step == "subscribe"
                    and description.confirm == "reply"
                    and _is_assumed(description.subscribe[-1])
                ):
                    self.testbed.set("subscribe.confirm", "probe", "The chat does not answer it.")
                else:
                    raise
            await trio.sleep(PAUSE_S)

    def _report_join(self) -> None:
        if self._description.confirm == "reply":
            self.testbed.say("The chat confirms a join.")
        elif self._description.confirm == "probe":
            self.testbed.say(
                "No answer to a join is described, so canary tests each one with a short message."
            )

    async def _try_second_session(self, pair: Pair) -> None:
        # With a shared account, the pair has shown it already.
        if self._description.connect.overlap is False or not self._description.has_several_users:
            return
        works = False
        with suppress(AttachError):
            async with pair.driver.attach(pair.receiver.canary) as newer:
                outcome = await self.testbed.send(pair, [pair.receiver, newer], self._lengths[0])
                works = all(outcome.receipts)
        if works:
            self.testbed.say("A user may have two sessions.")
        else:
            self.testbed.found("connect.overlap", False, "A user may have only one session.")

    # --- messages -------------------------------------------------------------------------------------------

    async def _try_message(self, pair: Pair) -> None:
        description, send = self._description, self._description.send
        error, (received, echoed) = await self.testbed.send(
            pair, [pair.receiver, pair.sender], self._lengths[0]
        )
        if isinstance(error, SendRefused):
            raise _NoMessage(str(error))
        if received is None:
            raise _NoMessage(
                _complaint_text(pair.receiver) or _undelivered_text(error, has_echo=echoed is not None)
            )
        if not received.body:
            raise AttachError(f"the chat has cut or changed the end of a short message; {TOO_SHORT}")
        self._report_join()
        if description.ack == "reply" and error is not None and _is_assumed(send):
            self.testbed.found("send.ack", "echo", "The chat does not acknowledge a message.")
        elif description.ack != "echo" and error is not None:
            raise AttachError(str(error))
        elif description.ack != "echo":
            self.testbed.say("The chat acknowledges a message.")
        if echoed is None and description.echo and not send.method:
            self.testbed.found("send.echo", False, "The sender does not receive its own message.")
        elif echoed is not None and description.echo:
            self.testbed.say("The sender receives its own message.")
        self._note_changes(received)

    async def _try_lengths(self, pair: Pair) -> list[int | None]:
        """Return the lengths that arrive in ASCII, which has the most characters for its bytes."""
        arrived = [self._lengths[0]]
        for length in self._lengths[1:]:
            if not await self._arrives_whole(pair, length, "ascii"):
                break
            arrived.append(length)
        return arrived

    async def _arrives_whole(self, pair: Pair, length: int | None, alphabet: str) -> bool:
        error, (received,) = await self.testbed.send(pair, [pair.receiver], length, alphabet)
        if error is not None:
            self.testbed.say(
                f"A longer text fails: {error}"
            )  # the cause may be another, such as a rate limit
        if error is not None or received is None or not received.body:  # a cut tag has no fields
            return False
        self._note_changes(received)
        return True

    async def _try_alphabets(self, stack: AsyncExitStack, pair: Pair, arrived: list[int | None]) -> None:
        """Find `text_max` among these lengths, with letters that a chat may escape or change."""
        while len(arrived) > 1:
            if not (pair.sender.is_open and pair.receiver.is_open):  # after a text that was too long
                await stack.aclose()
                await trio.sleep(PAUSE_S)
                pair = await stack.enter_async_context(self.testbed.pair(self.testbed.draft))
            if await self._arrives_whole(pair, arrived[-1], "unicode"):
                break
            arrived.pop()
        if len(arrived) < len(self._lengths):
            longest, refused = arrived[-1], self._lengths[len(arrived)] or "about 4700"
            self.testbed.found(
                "text_max", longest, f"A text of {longest} bytes arrives, and one of {refused} does not."
            )
        else:
            self.testbed.say("The longest heartbeat arrives.")
        if self._description.verbatim:
            self.testbed.say("Texts arrive unchanged. What the chat puts around them does not count.")

    def _note_changes(self, receipt: Receipt) -> None:
        if not receipt.intact and self._description.verbatim:
            self.testbed.found(
                "verbatim", False, "The chat changes texts, so only the tag at their end is compared."
            )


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
