"""Ratios are kept for a limited time, and each step is drawn as a bar."""

from math import inf

import pytest

from canary.outputs.trend import RatioWindow, level_bars, share_bars


def test_each_step_has_a_ratio_of_its_own():
    window = RatioWindow(length_s=600.0, step_s=10.0)
    for at, latency_s in ((3.0, 0.1), (9.0, 0.3), (31.0, 0.5)):
        window.put(at, latency_s, 1)
    assert window.ratios(39.0, 5) == [None, pytest.approx(0.2), None, None, 0.5]


def test_a_step_from_which_more_was_removed_than_it_has_is_unknown():
    window = RatioWindow(length_s=600.0, step_s=10.0)
    window.put(5.0, 0, -1)
    assert window.ratios(9.0, 1) == [None]


def test_old_steps_are_forgotten():
    window = RatioWindow(length_s=600.0, step_s=10.0)
    for at in range(0, 100_000, 5):
        window.put(float(at), 1, 1)
    assert len(window) == 61
    window.put(1e9, 1, 2)
    assert (len(window), window.ratio(1e9)) == (1, 0.5)


def test_an_earlier_step_counts_unless_it_is_too_old():
    window = RatioWindow(length_s=10.0, step_s=1.0)
    for at, part in ((-20.0, 1), (-23.0, 2), (-30.0, 3), (-31.0, 99)):
        window.put(at, part, 1)
    assert window.ratios(-19.0, 13) == [None, 3, *[None] * 6, 2, None, None, 1, None]
    assert window.ratio(-20.0) == 2


def test_an_empty_window_has_no_ratio_even_before_the_first_event():
    window = RatioWindow(length_s=10.0, step_s=1.0)
    assert (window.ratio(-inf), window.ratios(-inf, 2)) == (None, [None, None])


def test_only_a_complete_share_has_a_bar_of_full_height():
    assert share_bars([0.0, 0.5, 0.999, 1.0, None]) == "▁▄▇█ "


def test_a_level_is_shown_in_relation_to_the_median():
    assert level_bars([0.1, 0.1, 0.1, 0.05, 0.2, 9.0, None]) == "▄▄▄▂██ "
    assert level_bars([0.2, 0.1, 0.1]) == "█▄▄"
    assert level_bars([None, None]) == "  "
    assert level_bars([0.0]) == "▁"


def test_a_ratio_covers_the_length_of_the_window():
    window = RatioWindow(length_s=10.0, step_s=0.5)
    window.put(1.0, 0, 1)
    window.put(8.0, 1, 1)
    window.put(8.5, 1, 1)
    assert window.ratio(11.0) == 2 / 3
    assert window.ratio(11.1) == 1.0
    assert window.ratio(12.0) == 1.0
    assert window.ratio(40.0) is None
