"""Keeps the signals that `canary run` gets before its event loop runs.

By default each would end the process without a message.
Loading the program and the configuration takes a second or more, and a supervisor or a deploy script may send
a signal at any time.
"""

import os
import select
import signal
import sys
from contextlib import suppress

HANDLED = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
"""The signals to which a running agent responds."""

UNUSED = (signal.SIGUSR1, signal.SIGUSR2)
"""Signals that other services use to open their logs again, so scripts send them."""

_held: list[signal.Signals] = []


def hold_signals() -> None:
    """From now on keep the signals in HANDLED for `take_held`, and report and ignore those in UNUSED.

    A second SIGINT or SIGTERM ends the process at once, with a message.
    """
    # Handlers and not a signal mask, which child processes would inherit.
    for number in HANDLED:
        signal.signal(number, _hold)
    for number in UNUSED:
        signal.signal(number, _ignore)


def take_held() -> list[signal.Signals]:
    """Return the signals that have arrived since `hold_signals` or the last call."""
    taken = _held.copy()
    del _held[: len(taken)]  # a handler may have added another one meanwhile
    return taken


def is_stop_held() -> bool:
    return signal.SIGINT in _held or signal.SIGTERM in _held


def _hold(number: int, _: object) -> None:
    if is_stop_held() and number != signal.SIGHUP:
        _say(f"stopped by {signal.Signals(number).name}")
        sys.exit(128 + number)
    _held.append(signal.Signals(number))


def _ignore(number: int, _: object) -> None:
    _say(f"{signal.Signals(number).name} is ignored; SIGHUP reads the configuration again")


def _say(text: str) -> None:
    # A handler may interrupt a write to `sys.stderr`, whose buffer must not be entered twice.
    with suppress(OSError):
        if select.select([], [2], [], 0)[1]:  # a reader that has stopped must not hold up the agent
            os.write(2, f"canary: {text}\n".encode())
