"""Checks of a driver while the network fails, the server does not answer, or the chat sends invalid data.

They are written like the checks in `canary.conformance.healthy`.
"""

import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import trio

from canary.config import Secret
from canary.conformance.interceptor import (
    Address,
    InterceptingNetwork,
    Spoil,
    cut_connection,
    unchanged,
    withhold,
)
from canary.conformance.malformed import ERROR_PAGE, MALFORMATIONS, Malformation
from canary.conformance.rig import (
    ATTACH_S,
    HEAR_S,
    QUIET_S,
    AcceptedHeartbeat,
    CheckFailed,
    NotTestable,
    Rig,
    counts_text,
    find_all,
    outcome_text,
    result_or_error,
    run_cases,
    send_and_receive,
    try_to_attach,
    try_to_confirm,
    try_to_look_up,
)
from canary.drivers import (
    AttachError,
    DriverError,
    Found,
    LookFailed,
    OwnFault,
    SendRefused,
    SendUnanswered,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)
from canary.events import Canary, Heartbeat, Oracle

SILENT_S = 30.0
"""Timeout until a session on which nothing arrives must have ended.

The slowest client in common use takes 35 s.
"""
CANCELLED_AFTER_S = (0.0, 0.002, 0.01, 0.03, 0.06, 0.1, 0.15, 0.25)
"""When calls are cancelled. With each piece of data from the driver delayed by 30 ms, these times reach from
the first connection to the end of `attach`.
"""
SETTLED_S = 3.0
"""Timeout until the tasks and connections of a cancelled call must be gone, at both ends."""


async def sent_once(rig: Rig) -> str:
    """Check that the driver never sends the same message twice.

    One message is dropped on its way to the chat server, and must not arrive later. For another message, the
    connection is cut before the server answers, and `send` must raise SendUnanswered.
    """
    canary = rig.spare(0)
    async with (
        rig.opened(canary) as direct,
        rig.tampered(canary) as (driver, sender, network),
        rig.hearing(direct, canary) as reader,
    ):
        await reader.hear(await rig.send(driver, sender))
        lost, unanswered = rig.beat(sender), rig.beat(sender)
        network.lost.add(lost.id)
        if not isinstance(await rig.try_to_send(driver, sender, lost), DriverError):
            raise CheckFailed("a heartbeat that was lost on its way was accepted, so it was sent again")
        _spoil_answer(rig, network, unanswered, cut_connection)
        ending = await rig.try_to_send(driver, sender, unanswered)
        if not isinstance(ending, SendUnanswered):
            raise CheckFailed(
                "the chat received the heartbeat and the connection broke before the answer; "
                f"expected SendUnanswered, but {outcome_text(ending)}"
            )
        await trio.sleep(QUIET_S)
        if reader.copies(lost.id) or len(reader.copies(unanswered.id)) > 1:
            raise CheckFailed("a heartbeat was sent again")
    return str(ending)


async def unanswered(rig: Rig) -> str:
    """Check that the driver's `send` raises SendUnanswered if the server receives a message and is silent.

    The error must come within 15 s.
    """
    async with rig.tampered(rig.spare(0)) as (driver, sender, network):
        await rig.send(driver, sender)
        heartbeat = rig.beat(sender)
        _spoil_answer(rig, network, heartbeat, withhold)
        began_at = trio.current_time()
        ending = await rig.try_to_send(driver, sender, heartbeat)
    _expect(ending, SendUnanswered)
    return f"after {trio.current_time() - began_at:.1f} s: {ending}"


def _spoil_answer(rig: Rig, network: InterceptingNetwork, heartbeat: Heartbeat, spoil: Spoil) -> None:
    """Apply `spoil` to the data from which the driver will conclude that the chat accepted this heartbeat."""
    if rig.driver.has_acknowledgement:
        network.spoil_after[heartbeat.id] = spoil
    else:  # the delivery may arrive on another connection than the one that sent
        name = re.compile(re.escape(heartbeat.id.encode()) + rb"(?!\d)")
        network.spoil = lambda data: spoil(data) if name.search(data) else data


async def silent_session(rig: Rig) -> str:
    """Check that an open session ends, or reports its silence, within 30 s if the server stops sending data.

    The server keeps the connection open, but does not even answer pings.
    """
    async with (
        rig.tampered(rig.spare(0)) as (driver, canary, network),
        rig.hearing(driver, canary) as reader,
    ):
        network.spoil = withhold
        began_at = trio.current_time()
        if not await reader.wait(lambda: reader.ending is not None, SILENT_S):
            raise CheckFailed(f"the session is still open after {SILENT_S:g} s without data")
    return f"after {trio.current_time() - began_at:.1f} s: {reader.ending}"


async def cancelled(rig: Rig) -> str:
    """Check that the driver's `attach` and `send` leave no task and no socket behind when they are cancelled.

    Each of them is cancelled at eight different moments, up to 0.25 s after the call. The driver must still
    work afterwards.
    """
    tasks = _task_count()
    async with rig.tampered(rig.spare(0)) as (driver, canary, network):
        await send_and_receive(rig, driver, canary)
        idle = network.streams
        network.delay_s = CANCELLED_AFTER_S[3]
        for after_s in CANCELLED_AFTER_S:
            with trio.move_on_after(after_s):
                async with driver.attach(canary):
                    await trio.sleep_forever()
            await rig.pace.wait(canary.name)
            with trio.move_on_after(after_s):
                await driver.send(canary, rig.beat(canary))
        network.delay_s = 0
        if not await _becomes_true(lambda: network.streams <= idle):
            raise CheckFailed(f"{network.streams - idle} connections are still open")
        await send_and_receive(rig, driver, canary)
    if not await _becomes_true(lambda: network.streams == network.transports == 0):
        raise CheckFailed("connections are still open after the driver was closed")
    if not await _becomes_true(lambda: _task_count() <= tasks):
        raise CheckFailed(f"{_task_count() - tasks} tasks still run after the driver was closed")
    return f"{len(CANCELLED_AFTER_S)} of each, after {CANCELLED_AFTER_S[0]:g} to {CANCELLED_AFTER_S[-1]:g} s"


def _task_count() -> int:
    return trio.lowlevel.current_statistics().tasks_living


async def _becomes_true(condition: Callable[[], bool]) -> bool:
    """Return whether `condition()` becomes true within SETTLED_S.

    A server needs a moment to notice a closed connection.
    """
    give_up_at = trio.current_time() + SETTLED_S
    while not condition() and trio.current_time() < give_up_at:  # noqa: ASYNC110 - there is no event to wait for
        await trio.sleep(0.05)
    return condition()


# --- wrong addresses and secrets ----------------------------------------------------------------------------


async def nobody_there(rig: Rig) -> str:
    """Check that the driver's `attach` raises Unreachable, and `send` SendRefused, if no server listens.

    SendRefused means that the chat server certainly did not accept the message.
    """
    async with rig.tampered(rig.spare(0)) as (driver, canary, network):
        async with _server(_read_all) as network.leads_to:
            pass  # the server is closed again, so nothing listens at its address
        _expect(await try_to_attach(driver, canary), Unreachable)
        ending = await rig.try_to_send(driver, canary, rig.beat(canary))
        _expect(ending, SendRefused)
    return str(ending)


async def mute_server(rig: Rig) -> str:
    """Check that the driver's methods raise errors in time if the server accepts connections but is silent.

    `attach` must raise AttachError within 30 s. Within 15 s, `send` must raise SendUnanswered or SendRefused,
    and a lookup must raise LookFailed.
    """
    async with (
        rig.tampered(rig.spare(0)) as (driver, canary, network),
        _server(_read_all) as network.leads_to,
    ):

        async def send() -> str:
            ending = await rig.try_to_send(driver, canary, rig.beat(canary))
            return _expect(ending, SendUnanswered, SendRefused)

        async def attach() -> str:
            return _expect(await try_to_attach(driver, canary), AttachError)

        async def ask(oracle: Oracle) -> str:
            return _expect(await try_to_look_up(driver, oracle, canary, [rig.beat(canary)]), LookFailed)

        lookups = {oracle.value: partial(ask, oracle) for oracle in rig.driver.oracles}
        seen = await run_cases({"send": send, "attach": attach, **lookups})
    return ", ".join(f"{call}: {error}" for call, error in seen.items())


async def other_protocol(rig: Rig) -> str:
    """Check that the driver's `attach` raises WrongProtocol if the server is a web server but no chat server.

    WrongProtocol means that an operator must correct the address, because a retry cannot succeed.
    """
    async with rig.tampered(rig.spare(0)) as (driver, canary, network):
        async with _server(partial(_answer, PAGE_ANSWER)) as network.leads_to:
            ending = await try_to_attach(driver, canary)
            _expect(ending, WrongProtocol)
        async with _server(partial(_answer, MAIL_ANSWER)) as network.leads_to:
            # A single line may also be the broken answer of a chat, so any AttachError is right.
            _expect(await try_to_attach(driver, canary), AttachError)
    return str(ending)


async def wrong_secret(rig: Rig) -> str:
    """Check that the driver raises Unauthorized, with a text that says what to do, if the secret is wrong.

    Either `prepare` or `attach` must raise this error.
    """
    if rig.shard.token_command:
        raise NotTestable("the agent has no secret: `token_command` issues the tokens")
    if not rig.driver.needs_secret:
        raise NotTestable("`Capabilities.needs_secret` is False")
    canary = rig.spare(0)
    async with rig.opened(secret=Secret("x" * 40)) as driver:
        prepare = partial(driver.prepare, [canary])
        refused = await result_or_error(prepare, AttachError, OwnFault, within_s=ATTACH_S)
        ending = refused or await try_to_attach(driver, canary)
    if not isinstance(ending, Unauthorized) or not ending.remedy:
        raise CheckFailed(f"expected Unauthorized with a remedy, but {outcome_text(ending)}")
    return ending.remedy


def _expect(ending: object, *errors: type[DriverError]) -> str:
    if not isinstance(ending, errors):
        expected = " or ".join(error.__name__ for error in errors)
        raise CheckFailed(f"expected {expected}, but {outcome_text(ending)}")
    return type(ending).__name__


PAGE_ANSWER = (
    b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s"
    % (
        len(ERROR_PAGE),
        ERROR_PAGE,
    )
)
"""The answer of a web server."""
MAIL_ANSWER = b"220 mail.example.com ESMTP\r\n"
"""The greeting of a mail server."""


@asynccontextmanager
async def _server(handler: Callable[[trio.SocketStream], Awaitable[None]]) -> AsyncIterator[Address]:
    """Run a local TCP server that passes each connection to `handler`, and yield its address."""
    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(partial(trio.serve_tcp, handler, 0, host="127.0.0.1"))
        yield listeners[0].socket.getsockname()
        nursery.cancel_scope.cancel()


async def _read_all(stream: trio.SocketStream) -> None:
    """Read from a client until it closes the connection, and never answer."""
    with suppress(trio.BrokenResourceError):
        async for _ in stream:
            pass


async def _answer(answer: bytes, stream: trio.SocketStream) -> None:
    """Wait for the first data from a client, whatever it is, and send the bytes `answer`."""
    with suppress(trio.BrokenResourceError):
        await stream.receive_some()
        await stream.send_all(answer)
        await stream.send_eof()
        await _read_all(stream)


# --- changed and invalid data -------------------------------------------------------------------------------


async def altered(rig: Rig) -> str:
    """Check that the driver sets `intact=False` for a message whose text was changed on its way."""
    if not rig.driver.compares_text:
        raise NotTestable("`Capabilities.compares_text` is False")
    async with (
        rig.opened(rig.spare(0)) as direct,
        rig.tampered(rig.spare(0)) as (driver, canary, network),
        rig.hearing(driver, canary) as reader,
    ):
        heartbeat = rig.beat(canary)
        text = rig.text(heartbeat).encode()
        network.spoil = lambda data: data.replace(text, text.swapcase())
        sent = await rig.send(direct, rig.spare(0), heartbeat)
        await reader.hear(sent)
        if not network.spoilt.is_set():
            raise NotTestable("the text is not sent in clear, so it cannot be changed")
        if reader.copies(sent.id)[0].intact:
            raise CheckFailed(
                f'"{text.decode()}" arrived as "{text.swapcase().decode()}", but `intact` is True'
            )
    return "received, and not intact"


async def strange_words_at_attach(rig: Rig) -> str:
    """Check that the driver's `attach` raises AttachError if the server sends invalid data.

    `attach` must succeed again once the data is valid. The check tries nine kinds of invalid data, such as
    truncated data and an HTML page.
    """
    # No case sends while another attaches. Its heartbeat would be invalid data that the attach does not need
    # and may skip.
    attaching, all_attached = set(MALFORMATIONS), trio.Event()

    async def case(malformation: Malformation, canary: Canary) -> str:
        async with AsyncExitStack() as stack:
            try:
                driver, canary, network = await stack.enter_async_context(rig.tampered(canary))
                network.spoil = malformation.spoil
                ending = await try_to_attach(driver, canary)
            finally:
                attaching.remove(malformation)
                if not attaching:
                    all_attached.set()
            if isinstance(ending, str) and network.spoilt.is_set() and not malformation.leaves_sense:
                raise CheckFailed("`attach` succeeded, although all data from the chat was invalid")
            network.spoil = unchanged
            await all_attached.wait()
            await send_and_receive(rig, driver, canary)
        return "attached" if isinstance(ending, str) else type(ending).__name__

    return await _run_malformations(rig, case)


async def strange_words_on_a_session(rig: Rig) -> str:
    """Check that a session ignores invalid data from the chat server, or raises SessionEnded.

    The session must never return a message that was not sent. After invalid data, it must receive the next
    valid message or end within 30 s.
    """

    async def case(malformation: Malformation, sender: Canary) -> str:
        async with rig.tampered(sender) as (driver, canary, network):
            async with rig.hearing(driver, canary) as reader:
                network.spoil = malformation.spoil
                await rig.send(direct, sender)
                with trio.move_on_after(HEAR_S):
                    await network.spoilt.wait()
                await rig.send(direct, sender)
                network.spoil = unchanged
                after = await rig.send(direct, sender)
                if not await reader.wait(lambda: bool(reader.copies(after.id) or reader.ending), SILENT_S):
                    raise CheckFailed("after invalid data, the session receives nothing and does not end")
                if forged := [
                    receipt for receipt, _ in reader.heard if receipt.intact and rig.is_forged(receipt)
                ]:
                    raise CheckFailed(f"received {forged[0].heartbeat}, which was never sent")
            await send_and_receive(rig, driver, canary, direct)
        return "ended" if reader.ending else "skipped"

    async with rig.opened(*rig.spares(len(MALFORMATIONS))) as direct:
        return await _run_malformations(rig, case)


async def strange_answers_to_a_send(rig: Rig) -> str:
    """Check that the driver's `send` raises SendUnanswered if the chat server's answer is invalid.

    An invalid answer neither accepts nor refuses the message. The driver must be able to send the next
    message.
    """

    async def case(malformation: Malformation, canary: Canary) -> str:
        async with rig.tampered(canary) as (driver, canary, network):
            await rig.send(driver, canary)
            heartbeat = rig.beat(canary)
            _spoil_answer(rig, network, heartbeat, malformation.spoil)
            ending = await rig.try_to_send(driver, canary, heartbeat)
            may_be_valid = malformation.leaves_sense or not network.spoilt.is_set()
            if not (may_be_valid and isinstance(ending, AcceptedHeartbeat)):
                _expect(ending, SendUnanswered)
            await rig.send(driver, canary)
        return "accepted" if isinstance(ending, AcceptedHeartbeat) else type(ending).__name__

    return await _run_malformations(rig, case)


async def strange_answers_to_a_look(rig: Rig) -> str:
    """Check that the driver's `stored` and `replayed` raise LookFailed if the server's answer is invalid.

    Both methods look up sent messages in the chat. After an invalid answer, they must not report a message as
    missing, because canary would then report that the chat service lost it. `has_all` must not confirm a
    message that was never sent.
    """
    if not rig.driver.oracles:
        raise NotTestable("`Capabilities.oracles` is empty")

    async def case(malformation: Malformation, canary: Canary) -> str:
        endings = []
        async with rig.tampered(canary) as (driver, canary, network):
            await send_and_receive(rig, driver, canary)
            heartbeat = (await rig.send(driver, canary)).heartbeat
            for oracle in rig.driver.oracles:
                await find_all(driver, oracle, canary, [heartbeat], [])
                network.spoil = malformation.spoil
                ending = await try_to_look_up(driver, oracle, canary, [heartbeat])
                network.spoil = unchanged
                is_missing = isinstance(ending, Found) and heartbeat.id not in ending.ids | ending.unknown
                if is_missing and not malformation.leaves_sense:
                    raise CheckFailed(f"`{oracle.value}` reports an existing heartbeat as missing")
                endings.append(type(ending).__name__)
            network.spoil = malformation.spoil
            if isinstance(await try_to_confirm(driver, canary, [heartbeat, rig.beat(canary)]), str):
                raise CheckFailed("`has_all` confirms a heartbeat that was never sent")
        return " and ".join(dict.fromkeys(endings))

    return await _run_malformations(rig, case)


async def _run_malformations(rig: Rig, case: Callable[[Malformation, Canary], Awaitable[str]]) -> str:
    # `case` is called once for each kind of invalid data. The result counts what it returned, such as
    # `2 ended, 1 skipped`. The cases run at the same time, so each needs a canary of its own.
    cases = {
        malformation.name: partial(case, malformation, canary)
        for malformation, canary in zip(MALFORMATIONS, rig.spares(len(MALFORMATIONS)), strict=True)
    }
    return counts_text(list((await run_cases(cases)).values()))
