"""What the agent reports about its own health on /healthz and /readyz."""

import json

import pytest
from msgspec.structs import replace

from canary.events import Alarm, Aspect, Blind, Excuse, Sent, Skipped, Tier
from canary.judge.batches import Successes
from canary.outputs.metrics.endpoint import AgentHealth, health_page
from tests.outputs.records import SENDER, heartbeat, trial

BLIND = Blind(130.0, 60.0, "no network", over=False)


def pulse(*events, period_s=1.0):
    found = AgentHealth(started_at=100.0, period_s=period_s)
    for event in events:
        found.observe(event)
    return found


def test_a_starting_agent_is_healthy_and_not_ready():
    assert pulse().healthy(105.0) == (True, "starting")
    assert pulse().ready(105.0) == (False, "no heartbeat is due yet: test clients are connecting")
    assert pulse().events == (Sent, Skipped, Blind)


def test_an_agent_that_sends_is_healthy_and_ready():
    sends = pulse(Sent(heartbeat(), 110.0))
    assert sends.healthy(111.0) == sends.ready(111.0) == (True, "heartbeats are on schedule")


def test_an_agent_stays_healthy_and_ready_while_its_shard_is_down():
    """It skips heartbeats without a session, and pages; its results are reliable."""
    skips = pulse(Skipped(SENDER, 1, 110.0, 110.0, "no session", Excuse.NO_SESSION))
    skips.observe(Alarm("us-east", Tier.PAGE, Tier.SUSPECT, 110.0, 1e7, 1.0, 100.0, ()))
    assert skips.healthy(111.0)[0]
    assert skips.ready(111.0)[0]


def test_an_agent_that_stopped_sending_is_neither_healthy_nor_ready():
    still = pulse(Sent(heartbeat(), 105.0), Sent(heartbeat(), 110.0))
    assert still.healthy(140.0)[0]
    assert still.healthy(141.0) == (False, "no heartbeat was sent or skipped for 31 s")
    assert not still.ready(141.0)[0]
    assert not pulse().healthy(131.0)[0]


def test_a_longer_period_allows_a_longer_silence():
    slow = pulse(Sent(heartbeat(), 110.0), period_s=60.0)
    assert slow.healthy(700.0)[0]
    assert not slow.healthy(711.0)[0]


def test_an_agent_that_only_receives_is_healthy_while_it_reports_events():
    receiving = AgentHealth(started_at=100.0, period_s=1.0, is_sending=False)
    event = replace(trial(None, aspect=Aspect.SESSION), at=120.0)
    assert {type(event), Successes, Blind} == set(receiving.events)
    receiving.observe(event)
    assert receiving.healthy(140.0)[0]
    assert receiving.ready(140.0)[0]
    assert not receiving.healthy(160.0)[0]


@pytest.mark.parametrize("is_sending", [True, False])
def test_a_blind_agent_is_healthy_and_not_ready(is_sending: bool):
    blind = AgentHealth(started_at=100.0, period_s=1.0, is_sending=is_sending)
    blind.observe(Sent(heartbeat(), 130.0))
    blind.observe(BLIND)
    assert blind.healthy(131.0)[0]
    assert blind.ready(131.0) == (False, "blind: no network")
    blind.observe(Blind(140.0, 60.0, "no network", over=True))
    assert blind.ready(141.0)[0]


def test_a_health_page_gives_the_reason():
    for is_healthy, status in ((False, 503), (True, 200)):
        answer = health_page(lambda ok=is_healthy: (ok, "still"))("*/*")
        assert (answer.status, json.loads(answer.body)) == (status, {"ok": is_healthy, "why": "still"})
