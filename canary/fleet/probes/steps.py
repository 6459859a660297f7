"""The steps of each function, for all drivers. `STEPS` is the table; `canary.functions` has who takes part.

A function raises DriverError if a step of its actor has failed, and NotJudged if it cannot go on for another reason.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from hashlib import blake2b, shake_128
from math import inf

import trio

from canary.drivers import DriverError, SendUnanswered
from canary.drivers import probes as do
from canary.drivers.probes import Notice, Performed, ProbeSession, Signal
from canary.events import Alive
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.probe import Missed, Probe, Seen, step
from canary.fleet.probes.scene import Scene
from canary.fleet.probes.users import User
from canary.functions import Role
from canary.probe_plan import channel_for

TARGET_S = 5.0
"""The time in which the target must arrive. That is the default deadline of a heartbeat."""

PATIENCE_S = 2.0
"""How long a step waits for something that it can do without, so that one broken function does not hold up another."""

POLL_FIRST_S = 0.25
"""The first pause before the history or the search is asked again. It doubles."""

REMOVAL_S = 1.0
"""The time for a removal to reach all nodes, and for a leak to arrive after the message has reached a member."""

OFFLINE_S = 60.0
BRIEF_S = 1.0
"""How long a user is offline or idle in a spot check."""

IDLE_S, LONG_IDLE_S = 90.0, (6 * 60.0, 35 * 60.0)
"""Longer than the usual idle timeouts of a reverse proxy (60 s), a cloud's load balancer or NAT (350 s), and a firewall (30 min)."""

FILE_BYTES = 20_000


def _word(of: str) -> str:
    # Only letters: Synapse on SQLite shortens a word with digits.
    return "".join("bcdfghjklmnpqrtv"[byte % 16] for byte in blake2b(of.encode(), digest_size=12).digest())


def _text(of: str) -> str:
    return f"canary probe {_word(of)}"


def _post(scene: Scene, channel: str = "") -> do.Post:
    head = scene.head(channel)
    return do.Post(*head, _text(head[0]))


def _post_to(scene: Scene, user: User) -> do.Post:
    return replace(_post(scene, scene.lane.team.own_channel(user.canary)), to=user.canary)


def _as_sent(signal: Signal, text: str) -> Seen:
    return Seen(signal.at, signal.intact and signal.text in (None, text))


async def _send_message(probe: Probe, scene: Scene, post: do.Post | do.PostDirect) -> Performed:
    posted = await probe.send(post)
    scene.delete_later(probe.actor, post, posted)
    return posted


async def _all_get(probe: Probe, scene: Scene, notice: Notice, key: str, text: str | None = None) -> None:
    async def see(user: User) -> Seen:
        _check_target(scene, user)
        signal = await probe.expect(user, notice, key)
        return Seen(signal.at, signal.intact) if text is None else _as_sent(signal, text)

    await probe.observe(see)


@asynccontextmanager
async def _session(probe: Probe, user: User, position: object = None) -> AsyncIterator[ProbeSession]:
    # The session ends with the block. Raises DriverError if it cannot be opened by the probe's deadline.
    with trio.CancelScope(deadline=probe.until) as opening:
        async with AsyncExitStack() as stack:
            with step("connect" if position is None else "connect and catch up", user, [probe]):
                opened = await stack.enter_async_context(user.session(position))
            opening.deadline = inf
            probe.introduce(user)
            yield opened
    if opening.cancelled_caught:
        with step("connect", user, [probe]):
            raise SendUnanswered(f"no session within {probe.function.deadline_s:g} s")


@asynccontextmanager
async def _needed_session(probe: Probe, user: User) -> AsyncIterator[ProbeSession]:
    # For a function that needs a session and does not test connecting.
    async with AsyncExitStack() as stack:
        try:
            session = await stack.enter_async_context(_session(probe, user))
        except do.FunctionOff:
            raise
        except DriverError as error:
            raise NotJudged(f"{user.name} has no session: {error}") from None
        yield session


# --- a client starts -----------------------------------------------------------------------------------------------


async def login(probe: Probe, scene: Scene) -> None:
    probe.receive(probe.actor, Seen((await probe.send(do.LogIn(*scene.head()))).at))


async def connect(probe: Probe, scene: Scene) -> None:
    probe.begin()
    async with _session(probe, probe.actor) as session:
        now = trio.current_time()
        probe.accept(Performed(now, session.node, session.build))
        probe.receive(probe.actor, Seen(now))


async def channel_list(probe: Probe, scene: Scene) -> None:
    listed = await probe.send(do.ListChannels(*scene.head()))
    probe.receive(probe.actor, Seen(listed.at, intact=scene.lane.team.common in listed.found))


# --- on the target -------------------------------------------------------------------------------------------------


async def send_target(scene: Scene) -> None:
    """Send the message to which the scene's probes refer, and wait until it has reached their users."""
    prober, since = scene.lane.users[Role.PROBER], trio.current_time()
    post = _post(scene)
    posted = await scene.call(prober, post)
    scene.delete_later(prober, post, posted)
    scene.target_id, scene.target = post.id, posted
    until = trio.current_time() + min(TARGET_S, scene.probes[0].function.deadline_s)
    for user in {user for probe in scene.probes for user in (probe.actor, *probe.receivers)} - {prober}:
        obstacle = f"target at {user.name}"
        if await _arrives(user, Notice.MESSAGE, posted.key, since, until):
            del scene.lane.failures[obstacle]
        elif user.trouble or not scene.lane.has_lasted(obstacle):
            scene.without_target.add(user)


async def _arrives(user: User, notice: Notice, key: str, since: float, until: float) -> Signal | None:
    # Waits for a signal that is not the result of a probe.
    def matches(signal: Signal) -> bool:
        return signal.notice is notice and signal.key == key

    while not (signal := user.inbox.find(since, matches)):
        if user.trouble or trio.current_time() >= until:
            break
        await user.inbox.wait(until, matches)
    return signal


def _check_target(scene: Scene, user: User) -> None:
    if user in scene.without_target:
        why = f": it has no session: {user.trouble}" if user.trouble else ""
        raise NotJudged(f"the message that this probe refers to did not reach {user.name}{why}")


def check_target(probe: Probe, scene: Scene) -> None:
    """Raise NotJudged if the target has not reached the probe's actor, or none of its receivers."""
    _check_target(scene, probe.actor)
    if scene.without_target.issuperset(probe.receivers):
        _check_target(scene, probe.receivers[0])


async def _poll(probe: Probe, scene: Scene, user: User, ask: Callable[[], do.Action]) -> Performed:
    # Asks until the answer has the target. An error is not repeated.
    _check_target(scene, user)
    pause_s = POLL_FIRST_S
    while scene.target_id not in (answer := await probe.call(user, ask())).found:
        probe.tell(Alive(user.name, answer.at))
        left_s = probe.until - trio.current_time() - PATIENCE_S  # the last call needs time too
        if left_s < POLL_FIRST_S:
            with step("find the message", user, [probe]):
                raise Missed(f"the answers lacked the message for {answer.at - probe.sent_at:.0f} s")
        await trio.sleep(min(pause_s, left_s))
        pause_s *= 2
    return answer


async def history(probe: Probe, scene: Scene) -> None:
    async def see(user: User) -> Seen:
        return Seen((await _poll(probe, scene, user, lambda: do.ReadHistory(*scene.head()))).at)

    probe.begin()
    probe.accept(scene.target)
    await probe.observe(see)


async def search(probe: Probe, scene: Scene) -> None:
    async def see(user: User) -> Seen:
        found = await _poll(probe, scene, user, lambda: do.Search(*scene.head(), _word(scene.target_id)))
        if user is not scene.lane.users[Role.PEER]:
            return Seen(found.at)
        # Some servers return everything for a search that they do not support. Each prober tests that on its own node.
        decoy = await probe.call(user, do.Search(*scene.head(), _word(f"decoy {scene.target_id}")))
        return Seen(found.at, intact=not decoy.found)

    probe.begin()
    probe.accept(scene.target)
    await probe.observe(see)


async def edit(probe: Probe, scene: Scene) -> None:
    text = f"{_text(scene.target_id)} edited"  # the search must still find it
    edited = await probe.send(do.Edit(*scene.head(), scene.target.ref, text))
    await _all_get(probe, scene, Notice.EDITED, edited.key, text)


async def delete(probe: Probe, scene: Scene) -> None:
    ref = scene.target.ref
    with trio.move_on_after(PATIENCE_S) as patience:
        await scene.wait_for_others(probe)
    if patience.cancelled_caught:  # another probe still needs the target
        post, since = _post(scene), trio.current_time()
        try:
            posted = await probe.call(probe.actor, post)
        except DriverError as error:
            raise NotJudged(f"the message to delete was not sent: {error}") from None
        scene.delete_later(probe.actor, post, posted)
        ref, until = posted.ref, trio.current_time() + PATIENCE_S
        for user in probe.receivers:
            await _arrives(user, Notice.MESSAGE, posted.key, since, until)
    deleted = await probe.send(do.Delete(*scene.head(), ref))
    scene.forget(lambda action: isinstance(action, do.Delete) and action.target == ref)
    await _all_get(probe, scene, Notice.DELETED, deleted.key)


async def reaction(probe: Probe, scene: Scene) -> None:
    reacted = await probe.send(do.React(*scene.head(), scene.target.ref))
    await _all_get(probe, scene, Notice.REACTED, reacted.key)


async def thread(probe: Probe, scene: Scene) -> None:
    text = _text(probe.id)
    replied = await probe.send(do.Reply(*scene.head(), scene.target.ref, text))
    await _all_get(probe, scene, Notice.MESSAGE, replied.key, text)


async def read_marker(probe: Probe, scene: Scene) -> None:
    marked = await probe.send(do.MarkRead(*scene.head(), scene.target.ref))
    await _all_get(probe, scene, Notice.READ, marked.key)


# --- states of a user ----------------------------------------------------------------------------------------------


async def unread_count(probe: Probe, scene: Scene) -> None:
    async def see(user: User) -> Seen:
        await probe.expect(user, Notice.UNREAD, post.channel, fits=lambda signal: signal.count > 0)
        marked_at = trio.current_time()
        await probe.call(user, do.MarkRead(*scene.head(post.channel), posted.ref))
        cleared = await probe.expect(
            user, Notice.UNREAD, post.channel, fits=lambda signal: not signal.count and signal.at >= marked_at
        )
        return Seen(cleared.at)

    async with _needed_session(probe, probe.receivers[0]):
        post = _post_to(scene, probe.receivers[0])
        posted = await _send_message(probe, scene, post)
        await probe.observe(see)


async def typing(probe: Probe, scene: Scene) -> None:
    scene.undo(probe.actor, do.StopTyping(*scene.head()))
    await _all_get(probe, scene, Notice.TYPING, (await probe.send(do.StartTyping(*scene.head()))).key)


async def presence(probe: Probe, scene: Scene) -> None:
    scene.undo(probe.actor, do.Disappear(*scene.head()))
    await _all_get(probe, scene, Notice.PRESENT, (await probe.send(do.Appear(*scene.head()))).key)


# --- conversations -------------------------------------------------------------------------------------------------


async def _admit_guest(scene: Scene, action: do.CreateChannel | do.AddMember) -> None:
    # The guest joins also if it has not learnt of the channel. `_greet_guest` then waits for that until the deadline.
    prober, guest = scene.probes[0].actor, scene.probes[0].receivers[0]
    scene.added_key = (await scene.call(prober, action)).key
    await _arrives(guest, Notice.ADDED, scene.added_key, scene.began_at, trio.current_time() + PATIENCE_S)
    await scene.call(guest, do.Join(*scene.head(action.channel)))


async def _greet_guest(probe: Probe, scene: Scene, post: do.Post, posted: Performed) -> None:
    async def see(user: User) -> Seen:
        message = await probe.expect(user, Notice.MESSAGE, posted.key, scene.began_at)
        probe.released.set()
        added = await probe.expect(user, Notice.ADDED, scene.added_key, scene.began_at)
        return Seen(max(message.at, added.at), _as_sent(message, post.text).intact)

    await probe.observe(see)


async def new_channel(probe: Probe, scene: Scene) -> None:
    channel = channel_for(scene.lane.team.stem, "new", probe.id)
    probe.receivers[0].sign_of_life(scene.began_at)
    scene.undo(probe.actor, do.DeleteChannel(*scene.head(channel)))
    await _admit_guest(scene, do.CreateChannel(*scene.head(channel), (probe.receivers[0].canary,)))
    post = _post(scene, channel)
    await _greet_guest(probe, scene, post, await probe.send(post))


async def direct_message(probe: Probe, scene: Scene) -> None:
    post = do.PostDirect(*scene.head(), probe.receivers[0].canary, _text(probe.id))
    await _all_get(probe, scene, Notice.MESSAGE, (await _send_message(probe, scene, post)).key, post.text)


async def add_member(scene: Scene) -> None:
    """Add the guest of the scene's probes to the prober's own channel."""
    prober, guest = scene.probes[0].actor, scene.probes[0].receivers[0]
    channel = scene.lane.team.own_channel(prober.canary)
    guest.sign_of_life(scene.began_at)
    scene.undo(prober, do.RemoveMember(*scene.head(channel), guest.canary))
    await _admit_guest(scene, do.AddMember(*scene.head(channel), guest.canary))


async def member_added(probe: Probe, scene: Scene) -> None:
    post = _post(scene, scene.lane.team.own_channel(probe.actor.canary))
    await _greet_guest(probe, scene, post, await _send_message(probe, scene, post))


async def member_removed(probe: Probe, scene: Scene) -> None:
    guest, prober = probe.receivers
    channel = scene.lane.team.own_channel(prober.canary)
    await scene.wait_for_others(probe)
    await probe.call(prober, do.RemoveMember(*scene.head(channel), guest.canary))
    scene.forget(lambda action: isinstance(action, do.RemoveMember))
    await trio.sleep(REMOVAL_S)
    guest.sign_of_life(scene.began_at)
    key = (await _send_message(probe, scene, _post(scene, channel))).key
    until = min(probe.sent_at + TARGET_S, probe.until - REMOVAL_S)
    delivered = await _arrives(prober, Notice.MESSAGE, key, probe.sent_at, until)
    leak = await _arrives(guest, Notice.MESSAGE, key, probe.sent_at, trio.current_time() + REMOVAL_S)
    if leak is not None:
        with suppress(Missed), step("receive nothing", guest, [probe]):
            raise Missed("the removed member got the next message")
        probe.receive(guest, Seen(leak.at))
    with step("receive message", prober, [probe]):
        if delivered is None:
            raise NotJudged("the message after the removal reached no member, so its absence proves nothing")
    if leak is None:
        with step("receive nothing", guest, [probe]):
            guest.sign_of_life(scene.began_at)
        probe.conclude(guest)
    probe.receive(prober, Seen(delivered.at))


# --- content -------------------------------------------------------------------------------------------------------


async def attachment(probe: Probe, scene: Scene) -> None:
    async def see(user: User) -> Seen:
        message = await probe.expect(user, Notice.MESSAGE, posted.key)
        if not message.file:
            return Seen(message.at, intact=False)
        downloaded = await probe.call(user, do.Download(*scene.head(), message.file))
        return Seen(downloaded.at, intact=downloaded.data == data)

    data = shake_128(probe.id.encode()).digest(FILE_BYTES)
    file = (await probe.call(probe.actor, do.Upload(*scene.head(), data))).ref
    scene.undo(probe.actor, do.DeleteFile(*scene.head(), file))
    posted = await _send_message(probe, scene, replace(_post(scene), file=file))
    await probe.observe(see)


# --- away ----------------------------------------------------------------------------------------------------------


async def catch_up(probe: Probe, scene: Scene) -> None:
    async def see(user: User) -> Seen:
        async with _session(probe, user, position):
            return _as_sent(await probe.expect(user, Notice.MESSAGE, posted.key), post.text)

    away = probe.receivers[0]
    async with _needed_session(probe, away) as session:
        position = session.position
    back_at = trio.current_time() + (BRIEF_S if scene.lane.is_brief else OFFLINE_S)
    await trio.sleep(BRIEF_S / 2)  # until all nodes know that it is offline
    post = _post_to(scene, away)
    posted = await probe.call(probe.actor, post)
    scene.delete_later(probe.actor, post, posted)
    await trio.sleep_until(back_at)
    probe.begin()
    probe.accept(posted)
    await probe.observe(see)


async def idle_session(probe: Probe, scene: Scene) -> None:
    async def see(user: User) -> Seen:
        try:
            return _as_sent(await probe.expect(user, Notice.MESSAGE, keys[user], since), posts[user].text)
        finally:
            user.idle_since, user.idle_probes = trio.current_time(), user.idle_probes + 1

    short, long = probe.receivers
    probe.receivers = [short]
    short.sign_of_life(scene.began_at)
    await trio.sleep_until(short.idle_since + (BRIEF_S if scene.lane.is_brief else IDLE_S))
    short.sign_of_life(scene.began_at)
    since, posts, keys = trio.current_time(), {user: _post_to(scene, user) for user in (short, long)}, {}
    if not long.trouble and since >= long.idle_since + LONG_IDLE_S[long.idle_probes % len(LONG_IDLE_S)]:
        probe.receivers = [short, long]
        posted = await probe.call(probe.actor, posts[long])
        scene.delete_later(probe.actor, posts[long], posted)
        keys[long] = posted.key
    keys[short] = (await _send_message(probe, scene, posts[short])).key
    await probe.observe(see)


# --- leaving the chat ----------------------------------------------------------------------------------------------


async def _await_hook(probe: Probe, scene: Scene, notice: Notice, post: do.Post) -> None:
    async def see(user: User) -> Seen:
        signal = await probe.expect(user, notice, post.id, witness=scene.listener or probe.actor)
        return Seen(signal.at, signal.intact)

    await _send_message(probe, scene, post)
    await probe.observe(see)


async def push(probe: Probe, scene: Scene) -> None:
    offline = probe.receivers[0]
    post = replace(_post_to(scene, offline), notifies=True)
    scene.undo(offline, do.DisablePush(*scene.head(post.channel)))
    url = scene.listener.listener.url if scene.listener else ""
    await probe.call(offline, do.EnablePush(*scene.head(post.channel), post.id, url, probe.actor.canary))
    await _await_hook(probe, scene, Notice.PUSH, post)


async def webhook(probe: Probe, scene: Scene) -> None:
    await _await_hook(probe, scene, Notice.WEBHOOK, replace(_post(scene), hooked=True))


STEPS: dict[str, Callable[[Probe, Scene], Awaitable[None]]] = {
    steps.__name__: steps
    for steps in (
        *(login, connect, channel_list, history),
        *(edit, delete, reaction, thread, read_marker, unread_count),
        *(typing, presence),
        *(new_channel, direct_message, member_added, member_removed),
        *(attachment, search),
        *(catch_up, idle_session),
        *(push, webhook),
    )
}
"""The steps of each function, by its name."""
