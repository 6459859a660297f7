"""Checks of a driver while the chat and the network are healthy.

Each check tests one duty of the driver. It returns a short text about what was observed. It raises
CheckFailed if the driver does not keep the duty, and NotTestable if this shard or this protocol cannot show
whether it does. Any other exception comes from the driver and is a failure, too.

A docstring begins with `Check that`, followed by the duty. `canary driver-check` prints it after a failure.
"""

from collections.abc import Sequence
from functools import partial
from itertools import product
from math import ceil

import trio

from canary.capabilities import Repeat
from canary.conformance.malformed import MALFORMATIONS
from canary.conformance.rig import (
    CALL_S,
    CLOCK_S,
    QUIET_S,
    ROUNDS,
    SINCE_S,
    AcceptedHeartbeat,
    CheckFailed,
    NotTestable,
    Rig,
    find_all,
    look_up,
    outcome_text,
    reading,
    result_or_error,
    send_and_receive,
    try_to_confirm,
)
from canary.drivers import Driver, DriverError, HeartbeatSearch, QuickLookup, SendRefused
from canary.events import Canary, Heartbeat, Oracle, Shape

SEND_DELAY_S = 0.3
"""How long data from the driver is delayed, to show whether the driver waits for the chat's answer to it."""
FULL_RATE_S = 5.0
"""How long heartbeats are sent at the full rate that the driver states."""
UNREAD_HEARTBEATS = 25
"""More than the 16 messages that the websocket client buffers before it stops reading from the socket."""


async def prepare(rig: Rig) -> str:
    """Check that `Driver.prepare` creates missing users and channels, and changes nothing when repeated.

    The check calls this method twice. The second call must not fail, and a message must then arrive.
    """
    canaries = (*rig.members, *rig.outsiders, *rig.spares(len(MALFORMATIONS)))
    async with rig.opened(*canaries) as driver:
        await driver.prepare(canaries)
        await send_and_receive(rig, driver, rig.members[0])
    return f"{len(canaries)} test clients, prepared twice"


async def attach(rig: Rig) -> str:
    """Check that each session reports its server, build and unique connection id, and when data last arrived.

    The check opens one session at each configured address. The time of the last data, `alive_at`, must be
    between the moment when the check asked the driver for the session and the present.
    """
    connections = set()
    async with rig.opened(*rig.members) as driver:
        for canary in rig.members:
            began_at = trio.current_time()
            async with rig.hearing(driver, canary) as reader:
                session = reader.session
                for name in ("node", "build", "connection"):
                    if not isinstance(getattr(session, name), str) or not getattr(session, name):
                        raise CheckFailed(f"`{name}` is {getattr(session, name)!r}")
                if not began_at - CLOCK_S <= session.alive_at <= trio.current_time() + CLOCK_S:
                    raise CheckFailed("`alive_at` is not between the start of `attach` and now")
                connections.add(session.connection)
    if len(connections) < len(rig.members):
        raise CheckFailed(
            f"connection ids are not unique: {len(rig.members)} sessions have {len(connections)}"
        )
    return f"{session.node}, build {session.build}, connection {session.connection}"


async def attached_means_watching(rig: Rig) -> str:
    """Check that the driver's `attach` opens a session only after the server has confirmed each subscription.

    The check delays the driver's requests and sends a message as soon as the session is open. This message
    must arrive.
    """
    sender, receiver = rig.members[0], rig.spare(0)
    async with rig.opened(sender, receiver) as direct, rig.tampered(receiver) as (driver, canary, network):
        network.delay_s = SEND_DELAY_S
        for channel in rig.shard.channels:
            async with rig.hearing(driver, canary) as reader:
                await reader.hear(await rig.send(direct, sender, rig.beat(sender, Shape(channel))))
    return f"received on every channel, with the driver's requests delayed by {SEND_DELAY_S:g} s"


async def delivery(rig: Rig) -> str:
    """Check that every member of a channel receives every message exactly once and intact, also its own.

    The check sends small and large messages, with and without non-ASCII letters, on every channel.
    """
    shapes = [
        Shape(*shape) for shape in product(rig.shard.channels, ("small", "large"), ("ascii", "unicode"))
    ]
    async with rig.opened(*rig.members) as driver, rig.hearing_all(driver, rig.members) as readers:
        sent = [
            await rig.send(driver, sender, rig.beat(sender, shape))
            for shape in shapes
            for sender in rig.members
        ]
        for reader in readers:
            await reader.hear(*sent)
        await trio.sleep(QUIET_S)
        for reader, one in product(readers, sent):
            copies = reader.copies(one.id)
            if len(copies) > 1:
                raise CheckFailed(f"{reader.canary.name} received {one.id} {len(copies)} times")
            if not copies[0].intact:
                raise CheckFailed(
                    f"{one.id} is not `intact`, but it was not changed ({one.heartbeat.shape.text})"
                )
    return f"{len(sent)} heartbeats of {len(shapes)} shapes on {len(readers) ** 2} routes"


async def dates(rig: Rig) -> str:
    """Check that the driver reports correct times for sent and received messages.

    `Accepted.at` is the time at which the server confirmed a message, and `Receipt.at` the time at which the
    message arrived. Both must lie between the call of `send` and the moment at which the driver returns them.
    An error of up to 50 ms is allowed.
    """
    # The driver may use times from the kernel, whose clock can differ by this much from the clock of this
    # process.
    sender, receiver = rig.members[0], rig.members[-1]
    latencies = []
    async with rig.opened(sender, receiver) as driver, rig.hearing(driver, receiver) as reader:
        sent = [await rig.send(driver, sender) for _ in range(ROUNDS)]
        await reader.hear(*sent)
        received = {receipt.heartbeat: (receipt.at, returned_at) for receipt, returned_at in reader.heard}
        for one in sent:
            received_at, returned_at = received[one.id]
            for what, at, until in (
                ("Accepted.at", one.accepted.at, one.ended_at),
                ("Receipt.at", received_at, returned_at),
            ):
                if not one.began_at - CLOCK_S <= at <= until + CLOCK_S:
                    raise CheckFailed(f"`{what}` is {at - one.began_at:+.3f} s from the start of the send")
            latencies.append(received_at - one.began_at)
    return (
        f"received {1000 * min(latencies):.0f} to {1000 * max(latencies):.0f} ms after the start of the send"
    )


async def outsiders(rig: Rig) -> str:
    """Check that a user who is not a member of the channels can open a session, but receives no message."""
    if not rig.outsiders:
        raise NotTestable("`Capabilities.has_outsiders` is False")
    sender = rig.members[0]
    async with (
        rig.opened(*rig.members, *rig.outsiders) as driver,
        rig.hearing_all(driver, rig.outsiders) as readers,
        rig.hearing(driver, rig.members[-1]) as member,
    ):
        await member.hear(*[await rig.send(driver, sender) for _ in range(ROUNDS)])
        await trio.sleep(QUIET_S)
        for reader in readers:
            if reader.heard:
                raise CheckFailed(f"{reader.canary.name} received {len(reader.heard)} heartbeats")
            if reader.ending:
                raise CheckFailed(str(reader.ending))
    return f"{ROUNDS} heartbeats, {len(readers)} outsiders"


async def identity(rig: Rig) -> str:
    """Check that the driver reports the correct server name for each session, sent message and lookup.

    The configuration contains the address and the name of each server. The driver must report the name of the
    server to which the canary connects.
    """
    named = [canary for canary in rig.members if canary.node]
    if not named:
        raise NotTestable("no node has a name; give each address as NAME=URL")
    async with rig.opened(*rig.members) as driver:
        for canary in named:
            async with rig.hearing(driver, canary) as reader:
                sent = await rig.send(driver, canary)
                nodes = {"Session.node": reader.session.node, "Accepted.node": sent.accepted.node}
                for oracle in rig.driver.oracles:
                    found = await look_up(driver, oracle, canary, [sent.heartbeat])
                    nodes[f"Found.node, {oracle.value}"] = found.node
            for what, node in nodes.items():
                if node != canary.node:
                    raise CheckFailed(f"`{what}` is {node}, but the configuration names {canary.node}")
    return ", ".join(canary.node for canary in named)


# --- lookups ------------------------------------------------------------------------------------------------


async def stored(rig: Rig) -> str:
    """Check that the driver's lookup `stored` finds every message that was sent, and no other message.

    The lookup searches the chat's message store, in which a message may take up to 10 s to appear. The check
    tests the lookup at each configured address of the chat service. If the driver has `recent`, that must
    return them too, intact.
    """
    return await _check_lookup(rig, Oracle.STORED)


async def replayed(rig: Rig) -> str:
    """Check that the driver's lookup `replayed` finds every message that was sent, and no other message.

    The lookup searches the replay: the missed messages that the chat sends to a client when it connects
    again. A message may take up to 10 s to appear there. The check tests the lookup at each configured
    address of the chat service. If the driver has `has_all`, that must not confirm a message that was never
    sent.
    """
    return await _check_lookup(rig, Oracle.REPLAYED)


async def _check_lookup(rig: Rig, oracle: Oracle) -> str:
    _require(rig, oracle)
    async with rig.opened(*rig.members) as driver, rig.hearing_all(driver, rig.members):
        sent = [
            (await rig.send(driver, sender, rig.beat(sender, Shape(channel)))).heartbeat
            for channel in rig.shard.channels
            for sender in rig.members
        ]
        never = [rig.beat(sender, Shape(channel)) for channel in rig.shard.channels for sender in rig.members]
        for asker in rig.members:
            found = await find_all(driver, oracle, asker, sent, never)
            if wrong := found - {heartbeat.id for heartbeat in sent}:
                raise CheckFailed(f"found {len(wrong)} heartbeats that were never sent, such as {min(wrong)}")
        more = ""
        if oracle is Oracle.STORED and isinstance(driver, HeartbeatSearch):
            more = await _check_recent(driver, rig.members[-1], sent)
        elif oracle is Oracle.REPLAYED and isinstance(driver, QuickLookup):
            more = await _check_has_all(driver, rig.members, sent, never)
    return (
        f"{len(rig.members)} test clients found all {len(sent)} heartbeats, "
        f"and none of {len(never)} never sent{more}"
    )


async def _check_recent(driver: HeartbeatSearch, asker: Canary, sent: Sequence[Heartbeat]) -> str:
    since_wall = min(heartbeat.due_wall for heartbeat in sent) - SINCE_S
    found = await result_or_error(partial(driver.recent, asker, since_wall), within_s=CALL_S)
    assert not isinstance(found, DriverError), "no error is expected, so each is raised"
    if missing := {heartbeat.id for heartbeat in sent} - {one.id for one in found if one.intact and one.body}:
        raise CheckFailed(
            f"`recent` does not return {len(missing)} of {len(sent)} intact and with their body, "
            f"such as {min(missing)}"
        )
    return "; `recent` returned all"


async def _check_has_all(
    driver: Driver, askers: Sequence[Canary], sent: Sequence[Heartbeat], never: Sequence[Heartbeat]
) -> str:
    confirmed = 0
    for asker, absent in zip(askers, never[:: len(never) // len(askers)], strict=True):
        if isinstance(await try_to_confirm(driver, asker, [*sent, absent]), str):
            raise CheckFailed(f"`has_all` confirms {absent.id}, which was never sent")
        node = await try_to_confirm(driver, asker, sent)
        if isinstance(node, DriverError):
            raise node
        if node is not None and asker.node and node != asker.node:
            raise CheckFailed(f"`has_all` returns {node}, but the configuration names {asker.node}")
        confirmed += node is not None
    return f"; `has_all` confirmed them for {confirmed}"


async def away(rig: Rig) -> str:
    """Check that the driver's `replayed` finds the messages that a client missed while it was disconnected.

    After the client has connected again, it must also receive the next message through its connection.
    """
    _require(rig, Oracle.REPLAYED)
    sender, receiver = rig.members[0], rig.members[-1]
    async with rig.opened(sender, receiver) as driver:
        await send_and_receive(rig, driver, receiver)
        missed = [(await rig.send(driver, sender)).heartbeat for _ in range(ROUNDS)]
        async with rig.hearing(driver, receiver) as reader:
            await find_all(driver, Oracle.REPLAYED, receiver, missed, [])
            await reader.hear(await rig.send(driver, sender))
    return f"{ROUNDS} replayed, and the next one received live"


def _require(rig: Rig, oracle: Oracle) -> None:
    if oracle not in rig.driver.oracles:
        raise NotTestable(f"`{oracle.value}` is not in `Capabilities.oracles`")


# --- sessions and sends -------------------------------------------------------------------------------------


async def repeat(rig: Rig) -> str:
    """Check that the driver declares correctly what the chat service does with a message that is sent twice.

    The driver declares in `Capabilities.repeat` whether the service refuses the second copy, accepts but
    ignores it, or delivers it too. The check calls `send` twice with one message, and counts the copies that
    arrive.
    """
    sender, receiver = rig.members[0], rig.members[-1]
    async with rig.opened(sender, receiver) as driver, rig.hearing(driver, receiver) as reader:
        sent = await rig.send(driver, sender)
        await reader.hear(sent)
        again = await rig.try_to_send(driver, sender, sent.heartbeat)
        await trio.sleep(QUIET_S)
        copies = len(reader.copies(sent.id))
    outcomes = {
        (SendRefused, 1): Repeat.REFUSED,
        (AcceptedHeartbeat, 1): Repeat.ABSORBED,
        (AcceptedHeartbeat, 2): Repeat.REPEATED,
    }
    observed = outcomes.get((type(again), copies))
    if observed is not rig.driver.repeat:
        raise CheckFailed(
            f"`Capabilities.repeat` is {rig.driver.repeat.value}, but {outcome_text(again)}; "
            f"{copies} received"
        )
    return observed.value


async def reconnect(rig: Rig) -> str:
    """Check that a client that disconnects and connects again receives every message sent from then on."""
    sender, receiver = rig.members[0], rig.members[-1]
    async with rig.opened(sender, receiver) as driver:
        for _ in range(ROUNDS):
            async with rig.hearing(driver, receiver) as reader:
                await reader.hear(await rig.send(driver, sender))
    return f"{ROUNDS} times"


async def two_sessions(rig: Rig) -> str:
    """Check that a client with two open sessions receives every message on both.

    When one session is closed, the other must still receive messages. Their connection ids must differ.
    `stop_receipts` must end the reading of a session.
    """
    sender, receiver = rig.members[0], rig.members[-1]
    async with rig.opened(sender, receiver) as driver, rig.hearing(driver, receiver) as old:
        await old.hear(await rig.send(driver, sender))
        async with rig.hearing(driver, receiver) as new:
            if old.session.connection == new.session.connection:
                raise CheckFailed(f"both sessions have the connection id {new.session.connection}")
            both = await rig.send(driver, sender)
            await old.hear(both)
            await new.hear(both)
            await new.stop()
        await old.hear(await rig.send(driver, sender))
    return "both sessions received"


async def unread_session(rig: Rig) -> str:
    """Check that a session keeps messages until they are read, and can be closed while some are unread.

    The check sends 25 messages to two sessions, closes one without reading it, and then reads the other.
    """
    senders, receiver = rig.spares(ROUNDS), rig.members[-1]
    async with rig.opened(*senders, receiver) as driver, rig.session(driver, receiver) as session:
        async with rig.session(driver, receiver):
            sent = [await rig.send(driver, senders[number % ROUNDS]) for number in range(UNREAD_HEARTBEATS)]
        async with reading(receiver, session) as reader:
            await reader.hear(*sent)
    return f"{UNREAD_HEARTBEATS} heartbeats"


async def limits(rig: Rig) -> str:
    """Check that no message is refused or lost at the rate the driver allows in `Capabilities.limits`."""
    allowed = rig.driver.limits
    by_users = len(rig.members) * allowed.calls_per_user_per_min / 2  # half is left for the other checks
    count = ceil(min(FULL_RATE_S * allowed.live_per_client_per_s, by_users))
    sent: list[AcceptedHeartbeat] = []

    async def send(sender: Canary) -> None:
        sent.append(await rig.send(driver, sender))

    async with rig.opened(*rig.members) as driver, rig.hearing_all(driver, rig.members) as readers:
        began_at = trio.current_time()
        async with trio.open_nursery() as nursery:
            for number in range(count):
                await trio.sleep_until(began_at + number / allowed.live_per_client_per_s)
                nursery.start_soon(send, rig.members[number % len(rig.members)])
        took_s = trio.current_time() - began_at
        for reader in readers:
            await reader.hear(*sent)
    return f"{count} heartbeats in {took_s:.1f} s to {len(readers)} members"
