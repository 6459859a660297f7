"""Runs the probes of one round: the step that they share, then the steps of each side by side, then clean-up.

A *round* has one probe of each function with the same period, from one address of a shard (an *entry*). The
probes that share a step are a *batch*. The usual shared step sends the *target*: the message that they edit,
search for or react to. The *actor* of a probe uses the function, and its *receivers* must see the result.

A probe that is *given up* is not judged: it counts neither as a success nor as a failure.
"""

from collections.abc import Iterable, Sequence
from contextlib import nullcontext

import trio

from canary.drivers import DriverError, Unauthorized
from canary.drivers.probes import FunctionOff
from canary.events import Excuse, ProbeStep
from canary.fleet.probes.batch import ProbeBatch, TeamEntry
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.probe import Probe
from canary.fleet.probes.steps import SHARED_STEPS, STEPS
from canary.fleet.probes.steps.target import check_target
from canary.functions import SharedStep, Trait
from canary.probe_plan import ADDRESSED
from canary.supervision import isolated

LAST_CLEAN_UP_S = 2.0
"""The time for the clean-up at the end of a run. The next run sweeps the rest."""

INTERRUPTED = "a bug in canary interrupted the probe"


def batches_of(entry: TeamEntry, probes: Iterable[Probe]) -> list[ProbeBatch]:
    """Group the probes of a round by their shared step. A probe without one is a batch by itself."""
    batches: dict[SharedStep | str, list[Probe]] = {}
    for probe in probes:
        key = probe.function.shared_step or probe.function.name
        batches.setdefault(key, []).append(probe)
    return [ProbeBatch(entry, sharing) for sharing in batches.values()]


async def run_batch(batch: ProbeBatch) -> None:
    """Run the probes of a batch, and clean up. If this is cancelled, the caller must give them up.

    After a bug, the probes that have not ended are not judged.
    """
    with isolated(batch.entry.part) as running:
        await _run_and_clean_up(batch)
    if running.failed:
        give_up(batch.probes, INTERRUPTED)


async def _run_and_clean_up(batch: ProbeBatch) -> None:
    first = batch.probes[0]
    # A user with a channel of its own can serve only one probe at a time.
    is_exclusive = first.function.users.receivers[0] in ADDRESSED
    receiver_lock = first.receivers[0].lock if is_exclusive else nullcontext()
    async with receiver_lock:
        try:
            batch.began_at = trio.current_time()
            if await _run_shared_step(batch):
                async with trio.open_nursery() as nursery:
                    for probe in batch.probes:
                        nursery.start_soon(_run_probe, probe, batch)
                async with trio.open_nursery() as nursery:
                    for read in batch.late_reads:  # these keep looking for the target after a deadline
                        nursery.start_soon(read)
            await batch.clean_up()
        finally:
            # After a cancellation or a bug, the clean-up gets a short time. Otherwise nothing is left to do.
            with trio.move_on_after(LAST_CLEAN_UP_S, shield=True):
                await batch.clean_up()


def give_up(probes: Iterable[Probe], reason: str, cause: Excuse | None = None) -> None:
    """End these probes as not judged, unless they have ended."""
    for probe in probes:
        if not probe.has_ended:
            probe.give_up(reason, cause)
            probe.has_ended = True


def report_obstacle(
    entry: TeamEntry, step_name: str, probes: Sequence[Probe], error: DriverError | NotJudged
) -> None:
    """Report that these probes cannot begin, because the step `step_name` has failed before their round."""
    now = trio.current_time()
    remedy = error.remedy if isinstance(error, FunctionOff | Unauthorized) else ""
    for probe in probes:
        probe.report(ProbeStep(step_name, probe.actor.name, now, now, str(error), remedy))
    _report_shared_failure(entry, step_name, probes, error)


def _report_shared_failure(
    entry: TeamEntry, step_name: str, probes: Sequence[Probe], error: DriverError | NotJudged
) -> None:
    """End the probes after a failure of a step that they all need.

    They are not judged, so that one fault does not open an incident for each function. Only the first probe
    fails, in two cases: its function tests just this step, or the step has failed for several rounds.
    """
    if isinstance(error, NotJudged):
        give_up(probes, str(error), error.cause)
        return
    tests_this_step = Trait.TESTS_SHARED_STEP in probes[0].function.traits
    if tests_this_step or entry.count_failure(step_name):  # True once it has failed too often in a row
        probes[0].fail(error, f"cannot {step_name}: ")
        probes[0].has_ended = True
    give_up(probes, f"cannot {step_name}: {error}")


async def _run_shared_step(batch: ProbeBatch) -> bool:
    """Return False if the batch's shared step has failed. Its probes have then ended."""
    first = batch.probes[0]
    if first.function.shared_step is None:
        return True
    steps = SHARED_STEPS[first.function.shared_step]
    try:
        _check_session(first)
        async with batch.entry.chat.calling(f"the probe of {first.function.name}"):
            await steps.run(batch)
    except (DriverError, NotJudged) as error:
        _report_shared_failure(batch.entry, steps.name, batch.probes, error)
        return False
    del batch.entry.failures[steps.name]  # a `Counter`, so the key may be missing
    return True


async def _run_probe(probe: Probe, batch: ProbeBatch) -> None:
    with isolated(batch.entry.part) as running:  # the other probes of the batch go on
        await _run_steps(probe, batch)
    if running.failed:
        probe.give_up(INTERRUPTED)
    probe.has_ended = True
    probe.released.set()  # other probes may wait until it no longer needs the target


async def _run_steps(probe: Probe, batch: ProbeBatch) -> None:
    try:
        _check_session(probe)
        check_target(probe, batch)
        if batch.listener is not None:  # the chat reports the result by calling the agent
            batch.listener.require_working(batch.began_at)
        async with batch.entry.chat.calling(f"the probe of {probe.function.name}"):
            await STEPS[probe.function.name].run(probe, batch)
    except NotJudged as excuse:
        probe.give_up(str(excuse), excuse.cause)
    except DriverError as error:
        probe.fail(error)


def _check_session(probe: Probe) -> None:
    """Raise NotJudged if the actor has lost its session less than a period ago.

    A node that restarts ends the session, and would refuse the calls too. A longer loss is no restart.
    """
    actor = probe.actor
    is_recent = trio.current_time() < actor.lost_at + probe.function.period_s
    if actor.keeps_session and not actor.has_session and is_recent:
        raise NotJudged(f"{actor.name} has no session: {actor.offline_reason}", actor.excuse)
