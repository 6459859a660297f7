"""Pauses between attempts, and what the operator reads about a destination that fails."""

from random import Random

import pytest

from canary.backoff import retry_after_s
from canary.outputs.alerts.attempt import AttemptResult
from canary.outputs.alerts.retries import Retries


def test_pauses_grow_to_a_minute_and_are_never_longer_than_the_limit():
    retries = Retries("hook", Random(1), lambda _: None)
    pauses = []
    for _ in range(5000):  # some days
        retries.note(AttemptResult("retry", "HTTP 503"))
        pauses.append(retries.pause_s(AttemptResult("retry", "HTTP 503")))
    assert pauses[0] <= 1.0
    assert 30.0 <= pauses[-1] <= 60.0
    assert 45.0 < max(pauses) <= 60.0
    assert retries.pause_s(AttemptResult("retry", "HTTP 429", 300.0)) == 300.0
    assert retries.pause_s(AttemptResult("retry", "HTTP 429", 1e9)) == 600.0
    assert retries.pause_s(AttemptResult("retry", "HTTP 429", retry_after_s("9" * 400))) == 600.0


def test_each_reason_of_an_outage_is_reported_once():
    lines = []
    retries = Retries("hook", Random(1), lines.append)
    for why in ("HTTP 503", "HTTP 401", "HTTP 503", "HTTP 401"):
        retries.note(AttemptResult("retry", why))
    retries.note(AttemptResult())
    retries.note(AttemptResult())
    assert lines == [
        "alerts: hook did not accept a notification (HTTP 503); retrying until it is accepted",
        "alerts: hook did not accept a notification (HTTP 401); retrying until it is accepted",
        "alerts: hook accepts notifications again",
    ]
    retries.note(AttemptResult("retry", "HTTP 503"))
    assert lines[3:] == lines[:1]


def test_the_words_of_a_server_are_no_new_reason():
    lines = []
    retries = Retries("mail", Random(1), lines.append)
    for queue_id in ("A1", "B2"):
        retries.note(AttemptResult("retry", f"SMTP 451 ({queue_id})", cause="SMTP 451"))
    assert len(lines) == 1


@pytest.mark.parametrize(
    ("status", "consequence"),
    [
        ("refused", "the message about an end is discarded; check the configuration"),
        ("gone", "nothing is sent there until the URL changes or the agent is restarted"),
    ],
)
def test_the_operator_reads_what_follows_from_a_refusal(status, consequence):
    lines = []
    Retries("hook", Random(1), lines.append).note(AttemptResult(status, "HTTP 410"))
    assert lines == [f"alerts: hook did not accept a notification (HTTP 410); {consequence}"]
