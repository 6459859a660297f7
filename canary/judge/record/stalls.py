"""Decides whether stalls of the agent may hide the begin or the end of a failure."""

from collections.abc import Iterable

from canary.events import Stalled

MARGIN_S = 15.0
"""Stalls within this time before the first failed test, or after the last, may hide a part of a failure."""

STALLED_S = 5.0
"""They do so if they add up to this time."""


def hide_onset(stalls: Iterable[Stalled], onset_at: float) -> bool:
    """Return True if a failure may have begun before its first failed test. `Stalled.at` is a stall's end."""
    # These stalls have ended in the margin before the first failed test was due, or up to 1 s after.
    before_onset = [stall for stall in stalls if onset_at - MARGIN_S < stall.at <= onset_at + 1.0]
    return sum(stall.lasted_s for stall in before_onset) >= STALLED_S


def hide_end(stalls: Iterable[Stalled], ended_at: float, known_at: float, deadline_s: float) -> bool:
    """Return True if a failure may have gone on after its last failed test.

    `known_at` is when this run of the agent learned of that test: at its start, if an earlier run made it.
    """
    # A stall also excuses the tests that still wait for their deadline, so it hides a deadline's time before
    # its begin.
    until_at = max(ended_at + deadline_s, known_at) + MARGIN_S
    # These stalls have ended after the last failed test, and begun by `until_at`.
    after_end = [stall for stall in stalls if ended_at < stall.at <= until_at + stall.lasted_s]
    return sum(stall.lasted_s for stall in after_end) >= STALLED_S
