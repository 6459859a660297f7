"""The steps of the functions whose receiver is offline or idle for a long time before it gets a message.

A probe's `actor` sends the message. `Probe.observe` then calls the local function `see` for each receiver.
"""

import trio

from canary.drivers import DriverError
from canary.drivers import probes as do
from canary.drivers.codes import CLOSED
from canary.drivers.probes import Notice, Signal
from canary.fleet.probes.batch import ProbeBatch
from canary.fleet.probes.idle_rotation import IDLE_S
from canary.fleet.probes.probe import Missed, Probe, Seen
from canary.fleet.probes.step_report import step
from canary.fleet.probes.steps.parts import (
    needed_session,
    new_post_to,
    seen_with_text,
    send_message,
    timed_session,
)
from canary.fleet.probes.steps.table import steps_of
from canary.fleet.probes.users import ProbeUser

OFFLINE_S = 60.0
"""How long the user of `catch_up` is offline."""
BRIEF_S = 1.0
"""How long a user is offline or idle in a spot check (`is_brief`), and offline in a probe that `is_short`."""


@steps_of("catch_up", actions=[do.Post], notices=[Notice.MESSAGE])
async def catch_up(probe: Probe, batch: ProbeBatch) -> None:
    """Send a message to a user that is offline. It must arrive when the user resumes at its last position."""

    async def see(user: ProbeUser) -> Seen:
        async with timed_session(probe, user, position):
            message = await probe.expect(user, Notice.MESSAGE, posted.key)
            return seen_with_text(message, post.text)

    away = probe.receivers[0]
    async with needed_session(probe, away) as session:
        position = session.position
    offline_s = BRIEF_S if batch.entry.is_brief or probe.is_short else OFFLINE_S
    back_at = trio.current_time() + offline_s
    await trio.sleep(BRIEF_S / 2)  # until all nodes know that it is offline
    post = new_post_to(batch, away)
    posted = await probe.call(probe.actor, post)
    batch.delete_later(probe.actor, post, posted)
    await trio.sleep_until(back_at)
    # The deadline counts from the user's return, and not from the message.
    probe.begin()
    probe.accept(posted)
    await probe.observe(see)


@steps_of("idle_session", actions=[do.Post], notices=[Notice.MESSAGE])
async def idle_session(probe: Probe, batch: ProbeBatch) -> None:
    """Send a message to a session that has had no traffic for a while.

    There are two receivers. `idle` gets a message in each probe, after `IDLE_S`. `long_idle` gets one only
    once it has been idle for one of several longer times, which its `idle_rotation` chooses in turn.

    A user `has_timed_out` if its quiet sessions keep ending after the same time, as at the idle timeout of a
    proxy. It then fails at once.
    """
    idle, long_idle = probe.receivers
    probe.receivers = [idle]
    await _let_idle(idle, batch)

    since = trio.current_time()
    posts = {user: new_post_to(batch, user) for user in (idle, long_idle)}
    keys: dict[ProbeUser, str] = {}
    long_idle_until = long_idle.idle_since + long_idle.idle_rotation.idle_s
    has_idled_enough = long_idle.has_session and since >= long_idle_until
    if has_idled_enough or long_idle.has_timed_out:
        probe.receivers = [idle, long_idle]
        posted = await probe.call(probe.actor, posts[long_idle])  # a probe has only one main call
        batch.delete_later(probe.actor, posts[long_idle], posted)
        keys[long_idle] = posted.key
    posted = await send_message(probe, batch, posts[idle])
    keys[idle] = posted.key

    async def see(user: ProbeUser) -> Seen:
        message = await _expect_after_idling(probe, user, keys[user], since)
        return seen_with_text(message, posts[user].text)

    await probe.observe(see)


async def _let_idle(user: ProbeUser, batch: ProbeBatch) -> None:
    """Wait until the user has been idle for long enough, or `has_timed_out`."""
    _require_session_or_timeout(user, batch)
    idle_s = BRIEF_S if batch.entry.is_brief else IDLE_S
    with trio.move_on_at(user.idle_since + idle_s):
        if user.idle_timeout is None:
            await trio.sleep_forever()
        else:
            await user.idle_timeout.wait_for_finding()
    _require_session_or_timeout(user, batch)


def _require_session_or_timeout(user: ProbeUser, batch: ProbeBatch) -> None:
    # After a timeout, the lost session is the failure to report. It must not excuse the probe.
    if not user.has_timed_out:
        user.require_session(batch.began_at)


async def _expect_after_idling(probe: Probe, user: ProbeUser, key: str, since: float) -> Signal:
    """Wait for the message with this key, and begin the user's next idle time."""
    try:
        _report_idle_timeout(probe, user)
        message = await probe.expect(user, Notice.MESSAGE, key, since)
    except Missed:
        user.idle_rotation.note_failure()
        user.idle_rotation.advance()
        raise
    finally:
        user.idle_since = trio.current_time()
    user.idle_rotation.advance()
    if user.idle_timeout is not None:
        user.idle_timeout.note_delivery()
    return message


def _report_idle_timeout(probe: Probe, user: ProbeUser) -> None:
    """Raise DriverError if a timeout has ended the session for which the message was meant."""
    if user.idle_timeout is None:
        return
    finding = user.idle_timeout.take_finding()
    if finding:
        user.idle_rotation.note_failure()
        with step("stay connected", user, [probe]):
            raise DriverError(finding, code=CLOSED)
