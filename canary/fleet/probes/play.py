"""Runs the probes of one round: the steps that they share, then the steps of each side by side, then the clean-up."""

from collections.abc import Iterable, Sequence
from contextlib import nullcontext

import trio

from canary.drivers import DriverError, Unauthorized
from canary.drivers.probes import FunctionOff
from canary.events import Excuse, ProbeStep
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.probe import Probe
from canary.fleet.probes.scene import Lane, Scene
from canary.fleet.probes.steps import STEPS, add_member, check_target, send_target
from canary.functions import SharedStep, Trait
from canary.probe_plan import ADDRESSED

LAST_CLEAN_UP_S = 2.0
"""The time for the clean-up at the end of a run. The next run sweeps the rest."""


def scenes_of(lane: Lane, probes: Iterable[Probe]) -> list[Scene]:
    """Group the probes of a round by the steps that they share."""
    scenes: dict[SharedStep | str, list[Probe]] = {}
    for probe in probes:
        scenes.setdefault(probe.function.shared_step or probe.function.name, []).append(probe)
    return [Scene(lane, sharing) for sharing in scenes.values()]


async def play(scene: Scene) -> None:
    """Run the probes of a scene, and clean up. If this is cancelled, the caller must give them up."""
    first = scene.probes[0]
    is_addressed = first.function.users.receivers[0] in ADDRESSED
    async with first.receivers[0].lock if is_addressed else nullcontext():
        try:
            scene.began_at = trio.current_time()
            if await _share(scene):
                async with trio.open_nursery() as nursery:
                    for probe in scene.probes:
                        nursery.start_soon(_run, probe, scene)
            await scene.clean_up()
        finally:
            with trio.move_on_after(LAST_CLEAN_UP_S) as last:
                last.shield = True
                await scene.clean_up()


def give_up(probes: Iterable[Probe], reason: str, cause: Excuse | None = None) -> None:
    for probe in probes:
        probe.give_up(reason, cause)


def obstruct(lane: Lane, what: str, probes: Sequence[Probe], error: DriverError | NotJudged) -> None:
    """Report that these probes cannot begin, because the step `what` has failed before their round."""
    now, remedy = trio.current_time(), error.remedy if isinstance(error, FunctionOff | Unauthorized) else ""
    for probe in probes:
        probe.tell(ProbeStep(what, probe.actor.name, now, now, str(error), remedy))
    _fail_shared(lane, what, probes, error)


def _fail_shared(lane: Lane, what: str, probes: Sequence[Probe], error: DriverError | NotJudged) -> None:
    # The step belongs to no function. If it keeps failing, the first function reports that, so that there is one incident.
    if isinstance(error, NotJudged):
        give_up(probes, str(error), error.cause)
        return
    if Trait.TESTS_SHARED_STEP in probes[0].function.traits or lane.has_lasted(what):
        probes[0].fail(error, f"cannot {what}: ")
        probes = probes[1:]
    give_up(probes, f"cannot {what}: {error}")


async def _share(scene: Scene) -> bool:
    # Returns False if the shared steps have failed.
    name, shared = scene.probes[0].function.name, scene.probes[0].function.shared_step
    if shared is None:
        return True
    what, steps = (
        ("add a member", add_member)
        if shared is SharedStep.MEMBERSHIP
        else ("send the message to refer to", send_target)
    )
    try:
        _check_session(scene.probes[0])
        async with scene.lane.chat.calling(f"the probe of {name}"):
            await steps(scene)
    except (DriverError, NotJudged) as error:
        _fail_shared(scene.lane, what, scene.probes, error)
        return False
    del scene.lane.failures[what]
    return True


async def _run(probe: Probe, scene: Scene) -> None:
    try:
        _check_session(probe)
        check_target(probe, scene)
        if scene.listener is not None:
            scene.listener.sign_of_life(scene.began_at)
        async with scene.lane.chat.calling(f"the probe of {probe.function.name}"):
            await STEPS[probe.function.name](probe, scene)
    except NotJudged as excuse:
        probe.give_up(str(excuse), excuse.cause)
    except DriverError as error:
        probe.fail(error)
    probe.released.set()


def _check_session(probe: Probe) -> None:
    # A node that restarts takes the session with it, and would refuse the calls too. After a period, that explains nothing.
    actor = probe.actor
    if (
        actor.keeps_session
        and actor.trouble
        and trio.current_time() < actor.lost_at + probe.function.period_s
    ):
        raise NotJudged(f"{actor.name} has no session: {actor.trouble}")
