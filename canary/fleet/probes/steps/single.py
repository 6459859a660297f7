"""The steps of the functions whose probe stands alone: it shares no step, and has no long wait."""

from dataclasses import replace
from hashlib import shake_128

import trio

from canary.drivers import probes as do
from canary.drivers.probes import Notice, Performed, Signal
from canary.fleet.probes.batch import ProbeBatch
from canary.fleet.probes.probe import Probe, Seen
from canary.fleet.probes.steps.parts import (
    await_at_receivers,
    needed_session,
    new_post,
    new_post_to,
    probe_text,
    send_message,
    timed_session,
)
from canary.fleet.probes.steps.table import steps_of
from canary.fleet.probes.users import ProbeUser

FILE_BYTES = 20_000
"""The size of the file that `attachment` uploads."""


# --- a client starts ----------------------------------------------------------------------------------------


@steps_of("login", actions=[do.LogIn], notices=[])
async def login(probe: Probe, batch: ProbeBatch) -> None:
    logged_in = await probe.send(do.LogIn(*batch.action_fields()))
    probe.receive(probe.actor, Seen(logged_in.at))


@steps_of("connect", actions=[], notices=[])
async def connect(probe: Probe, batch: ProbeBatch) -> None:
    probe.begin()
    async with timed_session(probe, probe.actor) as session:
        now = trio.current_time()
        probe.accept(Performed(now, session.node, session.build))
        probe.receive(probe.actor, Seen(now))


@steps_of("channel_list", actions=[do.ListChannels], notices=[])
async def channel_list(probe: Probe, batch: ProbeBatch) -> None:
    listed = await probe.send(do.ListChannels(*batch.action_fields()))
    probe.receive(probe.actor, Seen(listed.at, intact=batch.entry.team.common in listed.found))


# --- states of a user ---------------------------------------------------------------------------------------


@steps_of("unread_count", actions=[do.Post, do.MarkRead], notices=[Notice.UNREAD])
async def unread_count(probe: Probe, batch: ProbeBatch) -> None:
    async def see(user: ProbeUser) -> Seen:
        await probe.expect(user, Notice.UNREAD, post.channel, fits=lambda signal: signal.count > 0)
        marked_at = trio.current_time()
        await probe.call(user, do.MarkRead(*batch.action_fields(post.channel), posted.ref))

        def is_cleared(signal: Signal) -> bool:
            return signal.count == 0 and signal.at >= marked_at

        cleared = await probe.expect(user, Notice.UNREAD, post.channel, fits=is_cleared)
        return Seen(cleared.at)

    async with needed_session(probe, probe.receivers[0]):
        post = new_post_to(batch, probe.receivers[0])
        posted = await send_message(probe, batch, post)
        await probe.observe(see)


@steps_of("typing", actions=[do.StartTyping, do.StopTyping], notices=[Notice.TYPING])
async def typing(probe: Probe, batch: ProbeBatch) -> None:
    batch.undo_later(probe.actor, do.StopTyping(*batch.action_fields()))
    started = await probe.send(do.StartTyping(*batch.action_fields()))
    await await_at_receivers(probe, batch, Notice.TYPING, started.key)


@steps_of("presence", actions=[do.Appear, do.Disappear], notices=[Notice.PRESENT])
async def presence(probe: Probe, batch: ProbeBatch) -> None:
    batch.undo_later(probe.actor, do.Disappear(*batch.action_fields()))
    appeared = await probe.send(do.Appear(*batch.action_fields()))
    await await_at_receivers(probe, batch, Notice.PRESENT, appeared.key)


# --- messages -----------------------------------------------------------------------------------------------


@steps_of("direct_message", actions=[do.PostDirect], notices=[Notice.MESSAGE])
async def direct_message(probe: Probe, batch: ProbeBatch) -> None:
    post = do.PostDirect(*batch.action_fields(), probe.receivers[0].canary, probe_text(probe.id))
    posted = await send_message(probe, batch, post)
    await await_at_receivers(probe, batch, Notice.MESSAGE, posted.key, post.text)


@steps_of("attachment", actions=[do.Upload, do.Post, do.Download, do.DeleteFile], notices=[Notice.MESSAGE])
async def attachment(probe: Probe, batch: ProbeBatch) -> None:
    async def see(user: ProbeUser) -> Seen:
        message = await probe.expect(user, Notice.MESSAGE, posted.key)
        if not message.file:
            return Seen(message.at, intact=False)
        downloaded = await probe.call(user, do.Download(*batch.action_fields(), message.file))
        return Seen(downloaded.at, intact=downloaded.data == data)

    data = shake_128(probe.id.encode()).digest(FILE_BYTES)
    uploaded = await probe.call(probe.actor, do.Upload(*batch.action_fields(), data))
    batch.undo_later(probe.actor, do.DeleteFile(*batch.action_fields(), uploaded.ref))
    posted = await send_message(probe, batch, replace(new_post(batch), file=uploaded.ref))
    await probe.observe(see)


# --- leaving the chat ---------------------------------------------------------------------------------------


async def _await_hook(probe: Probe, batch: ProbeBatch, notice: Notice, post: do.Post) -> None:
    """Send `post`, and wait for its push notification or webhook.

    `batch.listener` is set if the chat sends that to the agent's HTTP server. Otherwise the signal depends on
    the session of the actor.
    """

    def is_about_post(signal: Signal) -> bool:
        return signal.ref in ("", posted.ref)

    async def see(user: ProbeUser) -> Seen:
        source = batch.listener or probe.actor
        signal = await probe.expect(user, notice, post.id, fits=is_about_post, source=source)
        return Seen(signal.at, signal.intact)

    posted = await send_message(probe, batch, post)
    await probe.observe(see)


@steps_of("push", actions=[do.EnablePush, do.Post, do.DisablePush], notices=[Notice.PUSH])
async def push(probe: Probe, batch: ProbeBatch) -> None:
    offline = probe.receivers[0]
    post = replace(new_post_to(batch, offline), notifies=True)
    batch.undo_later(offline, do.DisablePush(*batch.action_fields(post.channel)))
    url = batch.listener.listener.url if batch.listener else ""
    await probe.call(
        offline, do.EnablePush(*batch.action_fields(post.channel), post.id, url, probe.actor.canary)
    )
    await _await_hook(probe, batch, Notice.PUSH, post)


@steps_of("webhook", actions=[do.Post], notices=[Notice.WEBHOOK])
async def webhook(probe: Probe, batch: ProbeBatch) -> None:
    await _await_hook(probe, batch, Notice.WEBHOOK, replace(new_post(batch), hooked=True))
