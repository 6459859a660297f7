"""The settings of one shard do not change how another shard of the same file is judged."""

from random import Random

import pytest

from canary.config import Config, parse
from canary.drivers.plugins import Drivers
from canary.events import Attached, Detached, IncidentId, Trial
from canary.judge.availability.interruptions import FAILED, REPLACED, Interruptions
from canary.judge.availability.plan import DeliveryPlan
from canary.judge.batches import flat
from canary.judge.watch import watch_of
from canary.plan import gate_fleet, make_plan, spot_check

FILE = """
[shards.prod]
api_key = "key"
secret_env = "SECRET"
nodes = {{ n1 = "http://n1", n2 = "http://n2" }}
{prod}
[shards.pods]
api_key = "key"
secret_env = "SECRET"
url = "http://pods"
address_per_node = true
{pods}
"""


def config_of(prod: str = "", pods: str = "") -> Config:
    return parse(FILE.format(prod=prod, pods=pods), {"SECRET": "s" * 32}, str, Drivers())


@pytest.mark.parametrize(
    ("prod", "pods", "expected_s"),
    [
        ("", "", (10, 40)),
        ('session_down = "25s"', "", (25, 40)),
        ("", 'session_down = "5s"', (10, 5)),
        ("", '[detection]\nsession_down = "15s"', (15, 15)),
        ('session_down = "25s"', '[detection]\nsession_down = "15s"', (25, 15)),
    ],
)
def test_session_down_belongs_to_a_shard_also_in_a_gate(prod: str, pods: str, expected_s: tuple[int, int]):
    config = config_of(prod, pods)
    assert (config.session_down_s("prod"), config.session_down_s("pods")) == expected_s
    gate = gate_fleet(config)
    assert (gate.session_down_s("prod-gate-1"), gate.session_down_s("pods-gate-2")) == expected_s


def test_a_missing_session_fails_after_the_time_of_its_own_shard():
    plan = make_plan(config_of(), Random(1), outsiders=False)
    watch = watch_of(plan, 0.0, lambda wall: IncidentId(f"{wall:.0f}"))
    watch.observe_all([Attached(one.name, 0.0, one.node or one.name, "v1", "c") for one in plan.canaries])
    lost = {one.shard: one.name for one in plan.canaries}
    watch.observe_all([Detached(name, 0.5, "closed") for name in lost.values()])
    first_at: dict[str, int] = {}
    for now in range(1, 50):
        for finding in flat(watch.advance_all(now)):
            if isinstance(finding, Trial) and finding.failed and now > 1:  # the loss itself fails a trial
                first_at.setdefault(finding.labels.shard, now)
    assert first_at == {"prod": 11, "pods": 41}


def test_a_gap_of_30_s_lowers_only_the_availability_of_the_shard_with_listed_nodes():
    plan = make_plan(config_of(), Random(1), outsiders=False)
    interruptions = Interruptions(DeliveryPlan.of(plan.config, plan.canaries))
    counted = {}
    for canary in plan.canaries:
        interruptions.detach(Detached(canary.name, 10.0, "closed"))
        interruptions.attach(Attached(canary.name, 40.0, "n", "v1", "c"))
        counted[canary.shard] = interruptions.way_in_gap(canary.name, 11.0, 1.0, otherwise=-1)
    assert counted == {"prod": FAILED, "pods": REPLACED}


def test_many_channels_shorten_the_period_of_a_check_only_on_their_own_shard():
    checked = spot_check(config_of('period = "30s"', 'period = "30s"\nchannels = 8'))
    assert checked.heartbeat.of("prod").period_s == 30
    assert checked.heartbeat.of("pods").period_s < 30
