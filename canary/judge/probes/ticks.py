"""The *ticks*: the only moments at which extra probes begin.

They are the same for all functions, so that their extra probes share steps. They are irregular, so that an
event that is late by a constant time does not keep arriving just after a later probe.
"""

from math import floor

TICK_S = 5.0
"""The mean time between two ticks."""

GOLDEN = (5**0.5 - 1) / 2
"""Multiples of the golden ratio give irregular fractions without random numbers."""


def tick_from(at: float) -> float:
    """Return the first tick at or after this time."""
    number = floor(at / TICK_S)
    if _tick(number) >= at:
        return _tick(number)
    return _tick(number + 1)


def _tick(number: int) -> float:
    """Return the time of a tick. It is in the first half of the interval of `TICK_S` with this number.

    The ticks 0 to 3 are at 0, 6.5, 11.2 and 16.4 s. Without the square, the gaps would have only two lengths.
    """
    fraction = ((number % 1000) ** 2 * GOLDEN) % 1
    return (number + fraction / 2) * TICK_S
