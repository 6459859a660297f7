"""Checks of a driver that declares functions, by the rules of `canary.conformance.healthy`.

Whether each function works is tested with the fleet's own steps, in `canary.cli.actions.driver_check`.
"""

from functools import partial

import trio

from canary.capabilities import Capabilities
from canary.conformance.rig import CALL_S, QUIET_S, CheckFailed, NotTestable, Rig, result_or_error
from canary.drivers import DriverError, SenderRefused
from canary.drivers.probes import FunctionOff, HeartbeatRemoval, Post, ProbeDriver, RatedProbes
from canary.fleet.probes.steps import DriverNeeds, needs_of
from canary.functions import FUNCTIONS


def driver_needs(driver: Capabilities) -> dict[str, DriverNeeds]:
    """Return what each function that a driver declares needs of it."""
    return {name: needs_of(FUNCTIONS[name], driver.deletes_probes) for name in driver.functions}


def unmet_needs(driver: Capabilities) -> list[str]:
    """Return a clause for each action and notice that a declared function needs and the driver lacks."""
    problems = []
    for name, needs in driver_needs(driver).items():
        for action in needs.actions - driver.actions:
            problems.append(f"`{name}` needs the action `{action.__name__}`")
        for notice in needs.notices - driver.notices:
            problems.append(f"`{name}` needs a matcher for `Notice.{notice.name}`")
    return sorted(problems)


async def probe_interface(rig: Rig) -> str:
    """Check that a driver which declares functions implements `ProbeDriver`, and names only known functions.

    If it lists its `actions` and `notices`, they must include all that these functions need.
    """
    if unknown := sorted((rig.driver.functions.keys() | rig.driver.gaps.keys()) - FUNCTIONS.keys()):
        raise CheckFailed(f"there is no function `{unknown[0]}`")
    if rig.driver.actions and (problems := unmet_needs(rig.driver)):
        raise CheckFailed(f"{'; '.join(problems)}. Implement and list that, or do not declare the function")
    async with rig.opened() as driver:
        if not isinstance(driver, ProbeDriver):
            missing = [name for name in vars(ProbeDriver) if name[0] != "_" and not hasattr(driver, name)]
            raise CheckFailed(f"the driver lacks {', '.join(missing)}")
        if rig.driver.removes_heartbeats and not isinstance(driver, HeartbeatRemoval):
            raise CheckFailed("the driver declares `removes_heartbeats`, and lacks remove_heartbeats")
    return f"{len(rig.driver.functions)} functions"


async def probes_are_no_heartbeats(rig: Rig) -> str:
    """Check that a session for heartbeats ignores the message of a probe.

    The check posts such a message in a channel of heartbeats. Only the heartbeat that follows it may be
    received.
    """
    known = FUNCTIONS.keys() & rig.driver.functions  # `probe_interface` reports the others
    if not any(Post in needs_of(FUNCTIONS[name], deletes=False).actions for name in known):
        raise NotTestable("no function of this driver posts in a channel")
    rig = rig.with_channel(f"{rig.shard.channel}-mixed")  # `prepare_probes` may change the channel's settings
    sender, receiver = users = rig.members[:2]
    async with rig.opened(*users) as driver, rig.opened() as prober:
        if not isinstance(prober, ProbeDriver):
            raise NotTestable("the driver does not implement `ProbeDriver`")
        await prober.prepare_probes(users, {rig.shard.channel: users})
        post = Post(f"{rig.epoch}.{sender.name}.0.history", rig.shard.channel, "", "a probe")
        async with rig.hearing(driver, receiver) as reader:
            async with prober.attach_probe(sender, [rig.shard.channel]):
                if isinstance(prober, RatedProbes):
                    await prober.wait_turn(sender, post)
                call = partial(prober.perform, sender, post)
                refusal = await result_or_error(call, FunctionOff, SenderRefused, within_s=CALL_S)
            if isinstance(refusal, DriverError):
                raise NotTestable(f"the chat refuses the message: {refusal}")
            async with rig.hearing(driver, sender):
                sent = await rig.send(driver, sender)
                await reader.hear(sent)
            await trio.sleep(QUIET_S)
    if others := [receipt.heartbeat for receipt, _ in reader.heard if receipt.heartbeat != sent.id]:
        raise CheckFailed(f"the session took a probe's message for the heartbeat {others[0]}")
    return "only the heartbeat was received"
