"""Which canaries test connecting after a failure."""

from dataclasses import dataclass
from math import inf

import pytest

from canary.events import Aspect, Canary, CanaryName, Tried
from canary.fleet.placement.schedule import BURST_S, SAMPLE_EVERY_S, ConnectSchedule


@dataclass(eq=False)
class ConnectedClient:
    canary: Canary
    attached: bool = True
    is_serving: bool = True


@pytest.mark.parametrize(
    ("failing", "followed"), [(["member", "outsider"], ["member"]), (["outsider"], ["outsider"])]
)
async def test_behind_one_address_an_outsider_leaves_the_follow_ups_to_a_failing_member(
    failing, followed, autojump_clock
):
    clients = {
        name: ConnectedClient(
            Canary(CanaryName(name), "here", "chat", "http://door", sends=False, member=name == "member")
        )
        for name in ("member", "outsider")
    }
    failed = []
    schedule = ConnectSchedule(list(clients.values()), inf, lambda: bool(failed))
    failed += failing
    for name in failing:
        schedule.note_result(clients[name], Tried(CanaryName(name), Aspect.CONNECT, 0.0, 5.0, "no answer"))
    assert [client.canary.name for client in schedule.extra(BURST_S + SAMPLE_EVERY_S)] == followed
