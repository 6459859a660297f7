import dataclasses
from random import Random

import pytest
from msgspec.structs import replace

from canary.events import CanaryName, Incident, IncidentId, Kind, Rate, Route, Scope
from canary.judge.incident.carry_over import can_continue
from canary.plan import Plan, make_plan
from tests.support.simulated import demo_config


@pytest.mark.parametrize(
    ("route", "continues"),
    [
        (("us-east-at-us-east-1", "singapore-at-us-east-2"), True),
        (("singapore-at-us-east-2", "singapore-at-us-east-2"), True),
        (("us-east-at-us-east-1", "outsider"), True),
        (("singapore-at-us-east-2", "us-east-at-us-east-1"), False),
        (("us-east-at-us-east-9", "us-east-at-us-east-9"), False),
    ],
    ids=[
        "a delivery",
        "a session of a receiver",
        "a leak to an outsider",
        "a test client that no longer sends",
        "a test client that is gone",
    ],
)
def test_an_incident_continues_if_the_plan_still_measures_one_of_its_routes(
    route: tuple[str, str], continues: bool
):
    sender, receiver = (CanaryName(name) for name in route)
    assert can_continue(an_incident(Route(sender, receiver)), plan_with_an_outsider()) is continues


def test_an_unmeasured_incident_continues_if_its_shard_is_still_planned():
    assert can_continue(an_incident(), plan_with_an_outsider())
    assert not can_continue(replace(an_incident(), shards=("gone",)), plan_with_an_outsider())


def an_incident(*routes: Route) -> Incident:
    nothing = Rate(0, 0)
    return Incident(
        IncidentId("i"),
        Kind.DETACHED,
        ("us-east",),
        Scope((), nothing),
        (),
        0.0,
        0.0,
        None,
        nothing,
        nothing,
        routes,
        (),
    )


def plan_with_an_outsider() -> Plan:
    plan = make_plan(demo_config(), Random(1))
    outsider = replace(
        plan.canaries[0], name=CanaryName("outsider"), shard="us-east", sends=False, member=False
    )
    return dataclasses.replace(plan, canaries=(*plan.canaries, outsider))
