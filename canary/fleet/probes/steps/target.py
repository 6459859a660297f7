"""The steps of the functions that refer to an earlier message, such as editing and searching.

That message, the *target*, is sent once for a *batch*: the probes of one round that refer to it. The batch's
*entry* is one address of the shard. It has a user for each `Role`, and the *prober* among them sends the
target. A *signal* is an event that a user gets from the chat, and a `Notice` is its type.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio

from canary.drivers import DriverError
from canary.drivers import probes as do
from canary.drivers.probes import Notice, Performed
from canary.events import Alive
from canary.fleet.probes.batch import ProbeBatch
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.probe import Missed, Probe, Seen
from canary.fleet.probes.step_report import step
from canary.fleet.probes.steps.parts import (
    PATIENCE_S,
    TARGET_S,
    await_at_receivers,
    await_signal,
    new_post,
    probe_text,
    require_target_at,
    unique_word,
)
from canary.fleet.probes.steps.table import shared_steps_of, steps_of
from canary.fleet.probes.users import ProbeUser
from canary.functions import Role, SharedStep

POLL_FIRST_S = 0.25
"""The first pause before the history or the search is asked again. It doubles."""

LAST_CALL_S = PATIENCE_S
"""The last poll begins this long before the deadline, because it needs time too."""

POLL_SHARE, LATE_READ_SHARE = 0.4, 0.75
"""Polling must not exhaust a user's rate limit. Once the user has used `POLL_SHARE` of it, it asks only once
more before the deadline. Once it has used `LATE_READ_SHARE`, it does not ask after the deadline."""

LATE_READS_S = (20.0, 55.0, 105.0)
"""The times after the deadline at which a user asks again, to tell a late result from a missing one."""


@shared_steps_of(
    SharedStep.TARGET, "send the message to refer to", actions=[do.Post], notices=[Notice.MESSAGE]
)
async def send_target(batch: ProbeBatch) -> None:
    """Send the message to which the batch's probes refer, and wait until it has reached their users."""
    prober = batch.entry.users[Role.PROBER]
    since = trio.current_time()
    post = new_post(batch)
    posted = await batch.call(prober, post)
    batch.delete_later(prober, post, posted)
    batch.target_id = post.id
    batch.target = posted
    until = trio.current_time() + min(TARGET_S, batch.probes[0].function.deadline_s)
    # A dict and not a set, so that the order is the same in each run.
    users = dict.fromkeys(user for probe in batch.probes for user in (probe.actor, *probe.receivers))
    users.pop(prober, None)
    for user in users:
        step_name = f"target at {user.name}"
        if await await_signal(user, Notice.MESSAGE, posted.key, since, until):
            del batch.entry.failures[step_name]  # it counts failures in a row
            continue
        if user.has_session:
            batch.probes[0].suspect(user)  # its account may be at fault
        # The probes are not judged at a user without the target. But if a user with a session keeps missing
        # it, they go on, and fail.
        keeps_missing = user.has_session and batch.entry.count_failure(step_name)
        if not keeps_missing:
            batch.without_target.add(user)


def check_target(probe: Probe, batch: ProbeBatch) -> None:
    """Raise NotJudged if the target is missing at the probe's actor, or at all of its receivers."""
    require_target_at(batch, probe.actor)
    if batch.without_target.issuperset(probe.receivers):
        require_target_at(batch, probe.receivers[0])


# --- functions whose result arrives as a signal -------------------------------------------------------------


@steps_of("reaction", actions=[do.React], notices=[Notice.REACTED])
async def reaction(probe: Probe, batch: ProbeBatch) -> None:
    reacted = await probe.send(do.React(*batch.action_fields(), batch.target.ref))
    await await_at_receivers(probe, batch, Notice.REACTED, reacted.key)


@steps_of("thread", actions=[do.Reply], notices=[Notice.MESSAGE])
async def thread(probe: Probe, batch: ProbeBatch) -> None:
    text = probe_text(probe.id)
    replied = await probe.send(do.Reply(*batch.action_fields(), batch.target.ref, text))
    await await_at_receivers(probe, batch, Notice.MESSAGE, replied.key, text)


@steps_of("read_marker", actions=[do.MarkRead], notices=[Notice.READ])
async def read_marker(probe: Probe, batch: ProbeBatch) -> None:
    marked = await probe.send(do.MarkRead(*batch.action_fields(), batch.target.ref))
    await await_at_receivers(probe, batch, Notice.READ, marked.key)


@steps_of("edit", actions=[do.Edit], notices=[Notice.EDITED])
async def edit(probe: Probe, batch: ProbeBatch) -> None:
    text = f"{probe_text(batch.target_id)} edited"  # the search must still find it
    edited = await probe.send(do.Edit(*batch.action_fields(), batch.target.ref, text))
    await await_at_receivers(probe, batch, Notice.EDITED, edited.key, text)


@steps_of("delete", actions=[do.Delete], notices=[Notice.DELETED])
async def delete(probe: Probe, batch: ProbeBatch) -> None:
    ref = batch.target.ref
    with trio.move_on_after(PATIENCE_S) as patience:
        await batch.wait_for_others(probe)
    if patience.cancelled_caught:
        # Another probe still needs the target, so this one deletes a message of its own.
        post = new_post(batch)
        since = trio.current_time()
        try:
            posted = await probe.call(probe.actor, post)
        except DriverError as error:
            raise NotJudged(f"the message to delete was not sent: {error}") from None
        batch.delete_later(probe.actor, post, posted)
        ref = posted.ref
        until = trio.current_time() + PATIENCE_S
        for user in probe.receivers:
            await await_signal(user, Notice.MESSAGE, posted.key, since, until)
    deleted = await probe.send(do.Delete(*batch.action_fields(), ref))
    # The clean-up need not delete this message again.
    batch.drop_from_clean_up(lambda action: isinstance(action, do.Delete) and action.target == ref)
    await await_at_receivers(probe, batch, Notice.DELETED, deleted.key)


# --- functions whose result the receivers ask for -----------------------------------------------------------


async def _poll(probe: Probe, batch: ProbeBatch, user: ProbeUser, ask: Callable[[], do.Action]) -> Performed:
    """Repeat the call from `ask` until its answer has the target. A call that fails is not repeated."""
    require_target_at(batch, user)
    pause_s = POLL_FIRST_S
    while True:
        action = ask()
        answer = await probe.call(user, action)
        if batch.target_id in answer.found:
            return answer
        probe.report(Alive(user.name, answer.at))  # a missing result counts only if the connection works
        left_s = probe.step_deadline_at - trio.current_time() - LAST_CALL_S
        if left_s < POLL_FIRST_S:
            if not batch.entry.is_brief:  # a spot check or a gate has no time for late reads
                batch.late_reads.append(partial(_read_late, probe, batch, user, ask))
            with step("find the message", user, [probe]):
                raise Missed(f"the answers lacked the message for {answer.at - probe.sent_at:.0f} s")
        may_keep_polling = batch.entry.used_share(user, type(action)) < POLL_SHARE
        await trio.sleep(min(pause_s, left_s) if may_keep_polling else left_s)
        pause_s *= 2


async def _read_late(probe: Probe, batch: ProbeBatch, user: ProbeUser, ask: Callable[[], do.Action]) -> None:
    """Go on asking after the deadline, so that a late result is reported as late and not as missing."""
    chat = batch.entry.chat
    with suppress(DriverError, NotJudged):  # the probe has failed already
        for after_s in LATE_READS_S:
            await trio.sleep_until(probe.sent_at + probe.function.deadline_s + after_s)
            action = ask()
            if chat.is_limiting or batch.entry.used_share(user, type(action)) >= LATE_READ_SHARE:
                continue
            await chat.wait_turn(user.canary, action)
            answer = await chat.perform(user.canary, action)
            if batch.target_id in answer.found:
                probe.receive(user, Seen(answer.at))
                return


@steps_of("history", actions=[do.ReadHistory], notices=[])
async def history(probe: Probe, batch: ProbeBatch) -> None:
    async def see(user: ProbeUser) -> Seen:
        page = await _poll(probe, batch, user, lambda: do.ReadHistory(*batch.action_fields()))
        return Seen(page.at)

    # The target has been sent already, and serves as this probe's own call.
    probe.begin()
    probe.accept(batch.target)
    await probe.observe(see)


@steps_of("search", actions=[do.Search], notices=[])
async def search(probe: Probe, batch: ProbeBatch) -> None:
    async def see(user: ProbeUser) -> Seen:
        def ask() -> do.Search:
            return do.Search(*batch.action_fields(), unique_word(batch.target_id))

        hits = await _poll(probe, batch, user, ask)
        # Only the receiver at the prober's own entry goes on to a second search, for a word in no message.
        if user is not batch.entry.users[Role.PEER]:
            return Seen(hits.at)
        if user in probe.slow_users:  # a second slow call would end at the deadline
            return Seen(hits.at)
        # Some servers return everything for a search that they do not support. Each prober tests that on its
        # own node.
        decoy = await probe.call(
            user, do.Search(*batch.action_fields(), unique_word(f"decoy {batch.target_id}"))
        )
        return Seen(hits.at, intact=not decoy.found)

    probe.begin()
    probe.accept(batch.target)
    await probe.observe(see)
