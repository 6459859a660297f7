import time
from random import Random

import pytest

from canary.backoff import backoff_s, retry_after_s


@pytest.mark.parametrize(("failures", "most_s"), [(1, 1.0), (2, 2.0), (5, 16.0), (6, 30.0), (5000, 30.0)])
def test_the_pause_doubles_up_to_its_limit_and_varies_by_half(failures, most_s):
    pauses = [backoff_s(failures, 1.0, 30.0, Random(seed)) for seed in range(200)]
    assert most_s / 2 <= min(pauses) < 0.6 * most_s
    assert 0.9 * most_s < max(pauses) <= most_s


@pytest.mark.parametrize(
    ("text", "wait_s"),
    [
        ("120", 120.0),
        ("0", 0.0),
        ("Sat, 01 Jan 2022 00:02:00 GMT", 120.0),
        ("Sat Jan  1 00:02:00 2022", 120.0),
        ("Fri, 31 Dec 2021 23:58:00 GMT", 0.0),
        ("-5", 0.0),
        ("soon", 0.0),
        ("", 0.0),
    ],
)
def test_a_server_may_ask_for_a_pause_in_seconds_or_until_a_date(text, wait_s, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 1640995200.0)  # the beginning of 2022
    assert retry_after_s(text) == wait_s
