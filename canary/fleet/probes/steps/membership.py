"""The steps of the functions that add a user to a channel, or remove it. That user is the *guest*.

The *prober* adds and removes it. A *batch* is the probes of one round that share a step.
"""

from contextlib import suppress

import trio

from canary.drivers import probes as do
from canary.drivers.probes import Notice, Performed
from canary.fleet.probes.batch import ProbeBatch
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.probe import Missed, Probe, Seen
from canary.fleet.probes.step_report import step
from canary.fleet.probes.steps.parts import (
    PATIENCE_S,
    TARGET_S,
    await_signal,
    new_post,
    seen_with_text,
    send_message,
)
from canary.fleet.probes.steps.table import shared_steps_of, steps_of
from canary.fleet.probes.users import ProbeUser
from canary.functions import SharedStep
from canary.probe_plan import channel_for

REMOVAL_S = 1.0
"""The time for a removal to reach all nodes."""

LEAK_S = 1.0
"""The time for a message to *leak* to the removed guest, after it has reached a member."""


async def _admit_guest(batch: ProbeBatch, action: do.CreateChannel | do.AddMember) -> None:
    """Add the guest to a channel with `action`, and let it join.

    It joins even if the signal ADDED has not come yet. `_await_at_guest` waits for that until the deadline.
    """
    prober, guest = batch.probes[0].actor, batch.probes[0].receivers[0]
    added = await batch.call(prober, action)
    batch.added_key = added.key
    await await_signal(guest, Notice.ADDED, batch.added_key, batch.began_at, trio.current_time() + PATIENCE_S)
    await batch.call(guest, do.Join(*batch.action_fields(action.channel)))


async def _await_at_guest(probe: Probe, batch: ProbeBatch, post: do.Post, posted: Performed) -> None:
    async def see(user: ProbeUser) -> Seen:
        message = await probe.expect(user, Notice.MESSAGE, posted.key, batch.began_at)
        probe.released.set()  # `member_removed` may remove the guest now
        added = await probe.expect(user, Notice.ADDED, batch.added_key, batch.began_at)
        return Seen(max(message.at, added.at), seen_with_text(message, post.text).intact)

    await probe.observe(see)


@steps_of(
    "new_channel",
    actions=[do.CreateChannel, do.Join, do.Post, do.DeleteChannel],
    notices=[Notice.ADDED, Notice.MESSAGE],
)
async def new_channel(probe: Probe, batch: ProbeBatch) -> None:
    channel = channel_for(batch.entry.team.stem, "new", probe.id)
    probe.receivers[0].require_session(batch.began_at)
    batch.undo_later(probe.actor, do.DeleteChannel(*batch.action_fields(channel)))
    await _admit_guest(batch, do.CreateChannel(*batch.action_fields(channel), (probe.receivers[0].canary,)))
    post = new_post(batch, channel)
    posted = await probe.send(post)
    await _await_at_guest(probe, batch, post, posted)


@shared_steps_of(
    SharedStep.MEMBERSHIP,
    "add a member",
    actions=[do.AddMember, do.Join, do.RemoveMember],
    notices=[Notice.ADDED],
)
async def add_member(batch: ProbeBatch) -> None:
    """Add the guest of the batch's probes to the prober's own channel."""
    prober, guest = batch.probes[0].actor, batch.probes[0].receivers[0]
    channel = batch.entry.team.own_channel(prober.canary)
    guest.require_session(batch.began_at)
    batch.undo_later(prober, do.RemoveMember(*batch.action_fields(channel), guest.canary))
    await _admit_guest(batch, do.AddMember(*batch.action_fields(channel), guest.canary))


@steps_of("member_added", actions=[do.Post], notices=[Notice.MESSAGE])
async def member_added(probe: Probe, batch: ProbeBatch) -> None:
    post = new_post(batch, batch.entry.team.own_channel(probe.actor.canary))
    posted = await send_message(probe, batch, post)
    await _await_at_guest(probe, batch, post, posted)


@steps_of("member_removed", actions=[do.Post], notices=[Notice.MESSAGE])
async def member_removed(probe: Probe, batch: ProbeBatch) -> None:
    """Remove the guest, and send a message. The prober's session must get it, and the guest's must not."""
    guest, prober = probe.receivers
    channel = batch.entry.team.own_channel(prober.canary)
    await batch.wait_for_others(probe)
    await probe.call(prober, do.RemoveMember(*batch.action_fields(channel), guest.canary))
    batch.drop_from_clean_up(lambda action: isinstance(action, do.RemoveMember))
    await trio.sleep(REMOVAL_S)
    guest.require_session(batch.began_at)
    posted = await send_message(probe, batch, new_post(batch, channel))
    until = min(probe.sent_at + TARGET_S, probe.step_deadline_at - LEAK_S)
    delivered = await await_signal(prober, Notice.MESSAGE, posted.key, probe.sent_at, until)
    leak = await await_signal(guest, Notice.MESSAGE, posted.key, probe.sent_at, trio.current_time() + LEAK_S)
    if leak is not None:
        # `step` reports the failed step. To the judge, a receipt at a user that is no member is the leak.
        with suppress(Missed), step("receive nothing", guest, [probe]):
            raise Missed("the removed member got the next message")
        probe.receive(guest, Seen(leak.at))
    with step("receive message", prober, [probe]):
        if delivered is None:
            raise NotJudged("the message after the removal reached no member, so its absence proves nothing")
    if leak is None:
        with step("receive nothing", guest, [probe]):
            guest.require_session(batch.began_at)
        probe.stop_awaiting(guest)  # the guest has passed, and has no receipt to report
    probe.receive(prober, Seen(delivered.at))
