"""The table of the steps of each function, with what they need of a driver.

The other modules of this package fill it with `steps_of` and `shared_steps_of`. A driver's lists of actions
and notices are compared with `needs_of`.
"""

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass

from canary.drivers import probes as do
from canary.drivers.probes import Action, Notice
from canary.fleet.probes.batch import ProbeBatch
from canary.fleet.probes.probe import Probe
from canary.functions import Function, SharedStep

RunSteps = Callable[[Probe, ProbeBatch], Awaitable[None]]
RunSharedSteps = Callable[[ProbeBatch], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class DriverNeeds:
    """The actions that a driver must perform for some steps, and the notices that it must report."""

    actions: frozenset[type[Action]]
    notices: frozenset[Notice]


@dataclass(frozen=True, slots=True)
class FunctionSteps:
    run: RunSteps
    needs: DriverNeeds


@dataclass(frozen=True, slots=True)
class SharedSteps:
    name: str
    """For people, as in `cannot NAME`."""
    run: RunSharedSteps
    needs: DriverNeeds


STEPS: dict[str, FunctionSteps] = {}
"""The steps of each function, by its name."""

SHARED_STEPS: dict[SharedStep, SharedSteps] = {}


def steps_of(
    function: str, *, actions: Collection[type[Action]], notices: Collection[Notice]
) -> Callable[[RunSteps], RunSteps]:
    """Return a decorator that adds steps to `STEPS`.

    List only their own `actions` and `notices`. `needs_of` adds those of the shared step and of deleting.
    """

    def register(run: RunSteps) -> RunSteps:
        STEPS[function] = FunctionSteps(run, DriverNeeds(frozenset(actions), frozenset(notices)))
        return run

    return register


def shared_steps_of(
    shared: SharedStep, name: str, *, actions: Collection[type[Action]], notices: Collection[Notice]
) -> Callable[[RunSharedSteps], RunSharedSteps]:
    """Return a decorator that adds steps to `SHARED_STEPS`."""

    def register(run: RunSharedSteps) -> RunSharedSteps:
        SHARED_STEPS[shared] = SharedSteps(name, run, DriverNeeds(frozenset(actions), frozenset(notices)))
        return run

    return register


def needs_of(function: Function, deletes: bool) -> DriverNeeds:
    """Return all that a function's probes need of a driver. `deletes` is `Capabilities.deletes_probes`."""
    own = STEPS[function.name].needs
    actions, notices = own.actions, own.notices
    if function.shared_step is not None:
        shared = SHARED_STEPS[function.shared_step].needs
        actions |= shared.actions
        notices |= shared.notices
    if deletes and (function.cost.deletions or function.shared_step is SharedStep.TARGET):
        actions |= {do.Delete}
    return DriverNeeds(actions, notices)
