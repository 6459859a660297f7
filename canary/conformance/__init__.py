"""Tests whether a driver keeps its duties, on a real server.

There is one check for each duty of a `canary.drivers.Driver`.
The checks use only the driver interface and the driver's `Capabilities`, and contain no chat protocol. The
shard must be healthy, because a check cannot distinguish a fault of the server from one of the driver.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from enum import Enum

import trio

from canary.conformance import faults, healthy, probes
from canary.conformance.rig import NotTestable, Rig, failure_text
from canary.drivers import OwnFault
from canary.errors import innermost_errors

Check = Callable[[Rig], Awaitable[str]]
"""An async function that tests one duty and returns what it observed.

`canary.conformance.healthy` states the rules.
"""

CHECKS: tuple[Check, ...] = (
    healthy.prepare,
    healthy.attach,
    healthy.attached_means_watching,
    healthy.delivery,
    healthy.dates,
    healthy.outsiders,
    healthy.identity,
    healthy.stored,
    healthy.replayed,
    healthy.away,
    healthy.repeat,
    healthy.reconnect,
    healthy.two_sessions,
    healthy.unread_session,
    healthy.limits,
    faults.sent_once,
    faults.unanswered,
    faults.silent_session,
    faults.cancelled,
    faults.nobody_there,
    faults.mute_server,
    faults.other_protocol,
    faults.wrong_secret,
    faults.altered,
    faults.strange_words_at_attach,
    faults.strange_words_on_a_session,
    faults.strange_answers_to_a_send,
    faults.strange_answers_to_a_look,
)
"""The checks of every driver, in the order in which they run."""

PROBE_CHECKS: tuple[Check, ...] = (probes.probe_interface, probes.probes_are_no_heartbeats)
"""The further checks of a driver that declares functions."""

CHECK_S = 240.0
"""Timeout of one check. No check takes this long unless the driver hangs, whatever the server does."""
SECRET_CHARS_MIN = 8
"""Length from which a secret is searched for in results. A shorter one may be part of a text by chance."""


class Standing(Enum):
    """The outcome of one check."""

    PASSED = "passed"
    FAILED = "failed"
    UNSHOWN = "unshown"
    """This shard or this protocol cannot show whether the driver keeps the duty."""


@dataclass(frozen=True, slots=True)
class ConformanceResult:
    """The result of one check."""

    check: str
    """The name of the check, as `name_of` returns it."""
    standing: Standing
    seen: str
    """What the check observed, in one line."""
    took_s: float


def name_of(check: Check) -> str:
    """Return the name that users see for a check function: `sent-once` for the function `sent_once`."""
    return check.__name__.replace("_", "-")


def duty_of(check: Check) -> str:
    """Return what a check requires of a driver, made from the check's docstring.

    `Check that a session ...` becomes `A session ...`.
    """
    assert check.__doc__ is not None
    duty = " ".join(check.__doc__.split()).removeprefix("Check that ")
    return duty[0].upper() + duty[1:]


async def verify_reachable(rig: Rig) -> None:
    """Connect to the shard and create the users and channels, to show that the checks can run at all.

    Raises AttachError if the server refuses or does not answer, and OwnFault if this machine cannot connect.
    Neither proves that the driver is faulty.
    """
    async with rig.opened(*rig.members):
        pass


async def run_check(check: Check, rig: Rig) -> ConformanceResult:
    """Run one check. It fails if it takes more than CHECK_S, or if its result contains the shard's secret.

    Raises OwnFault if this machine could not run the check.
    """
    began_at = trio.current_time()
    standing, seen = Standing.FAILED, f"timeout: the check did not end within {CHECK_S:g} s"
    with trio.move_on_after(CHECK_S):
        try:
            standing, seen = Standing.PASSED, await check(rig)
        except Exception as error:  # noqa: BLE001 - any exception of the driver is the result of this check
            cause = innermost_errors(error)[0]
            if isinstance(cause, OwnFault):
                raise cause from None
            standing = Standing.UNSHOWN if isinstance(cause, NotTestable) else Standing.FAILED
            seen = str(cause) if isinstance(cause, NotTestable) else failure_text(cause)
    return without_secret(
        ConformanceResult(name_of(check), standing, seen, round(trio.current_time() - began_at, 3)), rig
    )


def without_secret(result: ConformanceResult, rig: Rig) -> ConformanceResult:
    """Return the result, or a failure in its place if it contains the shard's secret."""
    secret = rig.shard.secret.reveal()
    if len(secret) >= SECRET_CHARS_MIN and secret in result.seen:
        return replace(result, standing=Standing.FAILED, seen="the text of an error contains the secret")
    return result


__all__ = [
    "CHECKS",
    "PROBE_CHECKS",
    "Check",
    "ConformanceResult",
    "Rig",
    "Standing",
    "duty_of",
    "name_of",
    "run_check",
    "verify_reachable",
    "without_secret",
]
