"""The options of `canary gate` that depend on the configuration, and how long it waits for an example."""

from dataclasses import replace

import pytest

from canary.cli.actions.gate import _EvidenceWait, _gate_config
from canary.cli.options import parse_share
from canary.config import ConfigError
from tests.outputs.console.decisions import BAD, GOOD
from tests.outputs.records import closed, failed, heartbeat
from tests.support.simulated import demo_config


@pytest.mark.parametrize("tolerated", [0.001, 0.0011, 0.0123456789, 1e-6])
def test_the_smallest_loss_that_the_error_recommends_is_accepted(tolerated):
    config = demo_config(tolerated_loss=tolerated)
    with pytest.raises(ConfigError) as refused:
        _gate_config(config, (), 4.9 * tolerated)
    least = str(refused.value).rpartition("give at least ")[2]
    for given in (least, f"{100 * float(least):g}%"):
        assert _gate_config(config, (), parse_share(None, None, given))


def test_a_decision_waits_some_seconds_for_the_result_of_a_lost_message():
    lost = replace(BAD, examples=(heartbeat(1).id, heartbeat(2).id))
    evidence = _EvidenceWait(3.0)
    assert _EvidenceWait(3.0).is_complete(GOOD, 10.0)  # it has no example
    evidence.observe(closed(heartbeat(1)))
    evidence.observe(failed(heartbeat(3)))
    assert [evidence.is_complete(lost, now) for now in (10.0, 12.9, 13.0)] == [False, False, True]
    evidence = _EvidenceWait(3.0)
    evidence.observe(failed(heartbeat(2)))
    assert evidence.is_complete(lost, 10.0)
