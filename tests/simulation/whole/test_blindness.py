"""Whole agents on a chat that limits all its users, and agents with faults of their own."""

import pytest
import trio

from tests.simulation.whole import disruptions, promises
from tests.simulation.whole.blindness import LIMIT_KINDS, blindness_true, limit_calls, paged_s
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scripts import options

pytestmark = pytest.mark.slow

LIMITS = [
    ("login", 2, True), ("login", 0, False), ("login", 200, True), ("login", 200, False),
    ("attach", 0, True), ("attach", 30, True), ("attach", 2, False),
    ("send", 0, False), ("send", 2, False), ("send", 200, False), ("read", 2, False),
]  # fmt: skip
"""The call, the wait that the chat asks for, and whether it first ends all sessions."""


def failures(run: Run) -> list[str]:
    return [*promises.failures(run), *blindness_true(run)]


@pytest.mark.parametrize(("call", "wait_s", "ends_sessions"), LIMITS)
@pytest.mark.parametrize(
    ("access", "agents"), [("balancer", 1), pytest.param("nodes", 2, marks=pytest.mark.long)]
)
def test_a_limit_for_all_users_pages_for_the_chat(call, wait_s, ends_sessions, access, agents):
    async def script(run: Run) -> None:
        await trio.sleep(50)
        await limit_calls(run, call, wait_s, paged_s(run), ends_sessions)

    with simulated(options(agents=agents, period_s=2.0, chat=ChatShape(access)), script) as run:
        assert failures(run) == []
        assert len({event.incident.id for _, event in run.hosts[0].lives[0].changes}) == 1


@pytest.mark.long
@pytest.mark.parametrize(("call", "wait_s", "ends_sessions"), LIMITS)
def test_on_pods_it_pages_within_their_longer_session_down(call, wait_s, ends_sessions):
    async def script(run: Run) -> None:
        await limit_calls(run, call, wait_s, paged_s(run), ends_sessions)

    with simulated(options(agents=1, chat=ChatShape("pods")), script) as run:
        assert [*promises.stayed_up(run), *promises.alerts_closed(run), *blindness_true(run)] == []


def test_an_agent_that_restarts_during_a_limit_still_blames_the_chat():
    async def script(run: Run) -> None:
        async with trio.open_nursery() as together:
            together.start_soon(limit_calls, run, "login", 2, paged_s(run), True)
            await trio.sleep(5)
            await disruptions.kill(run.site, run.hosts[0], 3.0)

    with simulated(options(agents=1), script) as run:
        assert failures(run) == []


@pytest.mark.parametrize("call", LIMIT_KINDS)
def test_a_limit_of_a_few_seconds_leaves_no_alert(call):
    async def script(run: Run) -> None:
        await limit_calls(run, call, 4, 4, ends_sessions=call == "attach")
        await trio.sleep(30)

    with simulated(options(agents=1, period_s=2.0), script) as run:
        assert failures(run) == []
        assert run.site.internet.alerts == []


def test_an_agent_is_blind_only_until_its_network_is_back():
    async def script(run: Run) -> None:
        await run.source.play_kind("unplugged", 90)

    with simulated(options(agents=1), script) as run:
        assert failures(run) == []
        assert [event.over for event in run.hosts[0].lives[0].blindness] == [False, True]
