"""A part of a command that a signal ends."""

import signal

import pytest
import trio

from canary.cli.signals import run_until_signal
from tests.support.proving import HANG_S


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
async def test_a_signal_ends_a_part_of_a_command_after_it_has_released_what_it_uses(number: signal.Signals):
    released = []

    async def part() -> None:
        try:
            signal.raise_signal(number)
            await trio.sleep_forever()
        finally:
            released.append(True)

    with trio.fail_after(HANG_S), pytest.raises(KeyboardInterrupt):
        await run_until_signal(part)
    assert released == [True]


async def test_without_a_signal_the_result_is_returned_and_signals_work_as_before():
    before = signal.getsignal(signal.SIGTERM)

    async def part() -> str:
        return "done"

    assert await run_until_signal(part) == "done"
    assert signal.getsignal(signal.SIGTERM) is before
