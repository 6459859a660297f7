"""The parts that the steps of several functions use: test messages, waits for signals, and short sessions.

A *step* is one call or wait of a probe. A *signal* is an event of the chat that a user receives, such as that
of an edit. A *batch* is the probes that share a step. That step usually sends the *target*: the message that
they edit, search for or react to.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from hashlib import blake2b
from math import inf

import trio

from canary.drivers import DriverError, SendUnanswered
from canary.drivers import probes as do
from canary.drivers.codes import TIMEOUT
from canary.drivers.probes import Notice, Performed, ProbeSession, Signal
from canary.fleet.probes.batch import ProbeBatch
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.probe import Probe, Seen
from canary.fleet.probes.step_report import step
from canary.fleet.probes.users import ProbeUser

TARGET_S = 5.0
"""The time in which the target must arrive. That is the default deadline of a heartbeat."""

PATIENCE_S = 2.0
"""How long a step waits for something that it can do without, so that one broken function does not hold up
another."""


# --- messages -----------------------------------------------------------------------------------------------


def unique_word(seed: str) -> str:
    """Return a word that no other seed gives.

    It has only letters, because Synapse on SQLite shortens a word with digits.
    """
    digest = blake2b(seed.encode(), digest_size=12).digest()
    return "".join("bcdfghjklmnpqrtv"[byte % 16] for byte in digest)


def probe_text(seed: str) -> str:
    return f"canary probe {unique_word(seed)}"


def new_post(batch: ProbeBatch, channel: str = "") -> do.Post:
    action_id, channel, traceparent = batch.action_fields(channel)
    return do.Post(action_id, channel, traceparent, probe_text(action_id))


def new_post_to(batch: ProbeBatch, user: ProbeUser) -> do.Post:
    return replace(new_post(batch, batch.entry.team.own_channel(user.canary)), to=user.canary)


def seen_with_text(signal: Signal, text: str) -> Seen:
    return Seen(signal.at, signal.intact and signal.text in (None, text))


async def send_message(probe: Probe, batch: ProbeBatch, post: do.Post | do.PostDirect) -> Performed:
    posted = await probe.send(post)
    batch.delete_later(probe.actor, post, posted)
    return posted


# --- waits for signals --------------------------------------------------------------------------------------


async def await_at_receivers(
    probe: Probe, batch: ProbeBatch, notice: Notice, key: str, text: str | None = None
) -> None:
    async def see(user: ProbeUser) -> Seen:
        require_target_at(batch, user)
        signal = await probe.expect(user, notice, key)
        return Seen(signal.at, signal.intact) if text is None else seen_with_text(signal, text)

    await probe.observe(see)


async def await_signal(
    user: ProbeUser, notice: Notice, key: str, since: float, until: float
) -> Signal | None:
    """Wait for a signal that is not the result of a probe.

    Return None if it has not come by `until`, or the user has no session.
    """

    def matches(signal: Signal) -> bool:
        return signal.notice is notice and signal.key == key

    while True:
        signal = user.inbox.find(since, matches)
        if signal is not None:
            return signal
        if not user.has_session or trio.current_time() >= until:
            return None
        await user.inbox.wait(until, matches)


def require_target_at(batch: ProbeBatch, user: ProbeUser) -> None:
    if user in batch.without_target:
        why = "" if user.has_session else f": it has no session: {user.offline_reason}"
        raise NotJudged(f"the message that this probe refers to did not reach {user.name}{why}", user.excuse)


# --- sessions -----------------------------------------------------------------------------------------------


@asynccontextmanager
async def timed_session(
    probe: Probe, user: ProbeUser, position: object = None
) -> AsyncIterator[ProbeSession]:
    """Keep a session open during the block. Raises DriverError if it is not open by the probe's deadline.

    With the `position` of an earlier session, the new one catches up from there.
    """
    with trio.CancelScope(deadline=probe.step_deadline_at) as opening:
        async with AsyncExitStack() as stack:
            with step("connect" if position is None else "connect and catch up", user, [probe]):
                opened = await stack.enter_async_context(user.session(position))
            opening.deadline = inf  # the deadline limits only the opening, and not the caller's block
            probe.report_session(user)
            yield opened
    if opening.cancelled_caught:
        with step("connect", user, [probe]):  # the cancelled step above has reported nothing
            raise SendUnanswered(f"no session within {probe.function.deadline_s:g} s", code=TIMEOUT)


@asynccontextmanager
async def needed_session(probe: Probe, user: ProbeUser) -> AsyncIterator[ProbeSession]:
    """Keep a session open for a function that does not test connecting. A failure raises NotJudged."""
    async with AsyncExitStack() as stack:
        try:
            session = await stack.enter_async_context(timed_session(probe, user))
        except do.FunctionOff:
            raise
        except DriverError as error:
            raise NotJudged(f"{user.name} has no session: {error}") from None
        yield session
