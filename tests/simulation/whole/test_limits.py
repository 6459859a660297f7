"""Whole agents at a connection limit: trials or the key keep them below it, and hide no outage."""

from dataclasses import replace
from math import inf

import pytest
import trio

from canary.fleet.placement.admission import PAUSE_AT_LIMIT_S
from tests.simulation.chat import Node
from tests.simulation.whole.connection_limits import ANSWERS, draw_crowded, draw_limited, limited_failures
from tests.simulation.whole.one_address import limit_lines
from tests.simulation.whole.operations import add_node, cut_off, restart_in_turn
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scheduled import pages_of
from tests.simulation.whole.scripts import balanced, covered

pytestmark = pytest.mark.slow


def reach_limit(run: Run, limit: str, connections: int) -> None:
    setattr(run.site.stage.world.limiters["s0"], limit, connections)
    for _ in range(7):
        add_node(run)


def refuse(run: Run, call: str) -> None:
    for node in run.site.stage.world.in_service("s0"):
        node.refused_calls.add(call)


def repair(run: Run) -> None:
    for node in run.site.stage.world.in_service("s0"):
        node.refused_calls.clear()


def texts(run: Run) -> list[str]:
    return [alert.text for alert in run.site.internet.alerts if alert.incident]


def node_of_added_client(run: Run):
    nodes = run.site.stage.world.in_service("s0")
    return next(node for node in nodes if any(session.canary.is_reserve for session in node.sessions))


@pytest.mark.parametrize("limit", ["address_max", "account_max"])
def test_an_agent_closes_the_clients_that_have_filled_a_limit(limit):
    async def script(run: Run) -> None:
        reach_limit(run, limit, 10)
        await trio.sleep(180)
        assert len(run.site.stage.world.limiters["s0"].sessions) < 10

    with simulated(balanced(period_s=2.0), script) as run:
        assert run.site.internet.alerts == []
        (line,) = limit_lines(run)
        assert "`canaries`" in line


async def until_added(node: Node) -> None:
    """Return while the first added client on a new node is on trial."""
    with trio.fail_after(120):
        while not any(session.canary.is_reserve for session in node.sessions):  # noqa: ASYNC110 - no event
            await trio.sleep(0.1)
    await trio.sleep(0.1)


@pytest.mark.parametrize("answer", ANSWERS)
def test_a_limit_that_is_met_at_the_start_causes_no_alert_however_often_it_is_tried(answer):
    async def script(run: Run) -> None:
        field, others = ANSWERS[answer]
        vars(run.site.stage.world.limiters["s0"]).update(others, **{field: 10})
        run.site.nursery.start_soon(run.hosts[0].run)
        await trio.sleep(700)
        assert 5 <= covered(run) < 8

    with simulated(balanced(nodes=8, evaluate_s=8.0, is_scheduled=True), script) as run:
        assert run.site.internet.alerts == []
        assert len(limit_lines(run)) == 1


def test_clients_are_added_again_when_the_limit_is_gone():
    async def script(run: Run) -> None:
        limiter = run.site.stage.world.limiters["s0"]
        limiter.address_max = 9
        for _ in range(3):
            add_node(run)
        with trio.fail_after(120):
            while not limit_lines(run):  # noqa: ASYNC110 - the time is virtual
                await trio.sleep(1)
        assert covered(run) == 4
        limiter.address_max = inf
        await trio.sleep(PAUSE_AT_LIMIT_S + 30)
        assert covered(run) == 6

    with simulated(balanced(period_s=5.0), script) as run:
        assert run.site.internet.alerts == []


@pytest.mark.parametrize(("after_s", "kept"), [(0, 4), (4, 5)], ids=["on trial", "passed"])
def test_refusals_close_only_a_client_on_trial_which_returns_when_they_end(after_s, kept):
    async def script(run: Run) -> None:
        await until_added(add_node(run))
        await until_added(add_node(run))
        await trio.sleep(after_s)
        limiter = run.site.stage.world.limiters["s0"]
        limiter.address_max, limiter.calls_need_connection = 0, False
        await trio.sleep(10)
        assert covered(run) == kept
        limiter.address_max = inf
        await trio.sleep(15)
        assert covered(run) == 5

    with simulated(balanced(period_s=2.0), script) as run:
        assert run.site.internet.alerts == limit_lines(run) == []


@pytest.mark.parametrize("has_met_limit", [False, True])
def test_a_page_names_the_key_only_after_a_trial_has_met_a_limit(has_met_limit):
    async def script(run: Run) -> None:
        limiter = run.site.stage.world.limiters["s0"]
        limiter.calls_need_connection = False
        limiter.address_max = 8 if has_met_limit else inf
        await until_added(add_node(run))
        await trio.sleep(10 if has_met_limit else 0)
        limiter.address_max = 0
        await trio.sleep(90)
        limiter.address_max = inf

    with simulated(balanced(period_s=2.0), script) as run:
        assert "new connections fail" in texts(run)[0]
        assert ("set `canaries`" in texts(run)[0]) is has_met_limit


def test_trials_end_although_a_renewal_is_always_near():
    async def script(run: Run) -> None:
        for _ in range(3):
            add_node(run)
        await trio.sleep(60)
        assert covered(run) == 6

    chosen = balanced(period_s=1.0, renew_s=10.0)
    chat = replace(chosen.chat, keys=("min_nodes = 3", 'deadline = "9s"'))
    with simulated(replace(chosen, chat=chat), script) as run:
        assert run.site.internet.alerts == []


def test_a_fast_rolling_restart_just_after_clients_were_added_is_no_limit():
    async def script(run: Run) -> None:
        await restart_in_turn(run, 1.0, 1.0, is_orderly=True)
        await trio.sleep(120)
        assert covered(run) == 8

    with simulated(balanced(nodes=8, period_s=10.0, evaluate_s=8.0), script) as run:
        assert limit_lines(run) == []


def test_refused_connections_close_no_older_client_and_hide_no_further_fault():
    async def script(run: Run) -> None:
        await trio.sleep(70)
        node = node_of_added_client(run)
        refuse(run, "attach")
        await trio.sleep(20)
        assert covered(run) == 6
        await cut_off(run, node.name, 15)
        assert node.name in texts(run)[0]
        repair(run)

    with simulated(balanced(nodes=6, period_s=2.0, poll_s=2.0), script) as run:
        assert limit_lines(run) == []


def test_an_added_client_stays_if_only_its_sends_fail():
    async def script(run: Run) -> None:
        reach_limit(run, "address_max", inf)
        while covered(run) < 6:  # noqa: ASYNC110 - the time is virtual
            await trio.sleep(1)
        faulty = node_of_added_client(run)
        faulty.refused_calls.add("send")
        await trio.sleep(6)
        refuse(run, "attach")
        await trio.sleep(20)
        assert limit_lines(run) == []
        assert any(session.canary.is_reserve for session in faulty.sessions)
        repair(run)

    with simulated(balanced(period_s=2.0), script):
        pass


@pytest.mark.parametrize("limit", ["address_max", pytest.param("account_max", marks=pytest.mark.long)])
def test_a_limit_that_is_reached_during_an_incident_costs_no_witness_and_ends_with_it(limit):
    async def script(run: Run) -> None:
        async with trio.open_nursery() as together:
            together.start_soon(cut_off, run, node_of_added_client(run).name, 150)
            await trio.sleep(30)
            reach_limit(run, limit, 11)

    with simulated(balanced(nodes=4, period_s=2.0, evaluate_s=4.0), script) as run:
        messages = [alert for alert in run.site.internet.alerts if alert.incident]
        assert len(pages_of(run)) == len(limit_lines(run)) == 1
        assert all(message.incident.is_failing for message in messages if message.at < run.healed_at)
        assert messages[-1].closes
        assert messages[-1].at < run.healed_at + 180


@pytest.mark.parametrize("is_everywhere", [False, True], ids=["new node", "outage"])
def test_refusals_that_begin_as_a_client_is_added_page_if_the_chat_causes_them(is_everywhere):
    async def script(run: Run) -> None:
        new = add_node(run)
        while not any(session.canary.is_reserve for session in new.sessions):  # noqa: ASYNC110 - no event
            await trio.sleep(1)
        new.refused_calls.add("send")
        if is_everywhere:
            refuse(run, "send")
        await trio.sleep(20)
        assert len(pages_of(run)) == 1
        repair(run)
        await trio.sleep(45)
        assert covered(run) == 4

    with simulated(balanced(period_s=1.0, poll_s=2.0), script) as run:
        assert limit_lines(run) == []
        assert run.site.internet.alerts[-1].closes
        assert run.site.internet.alerts[-1].at < run.healed_at + 60


@pytest.mark.parametrize("seed", [5000001, 5000002, 4000001, 4000002])
def test_agents_with_the_key_share_a_tight_limit_without_an_alert(seed):
    limited = draw_crowded(seed) if seed > 5000000 else draw_limited(seed)
    with simulated(limited.options, limited.play) as run:
        assert limited_failures(run) == []


def test_failed_sends_at_a_shared_limit_page_without_delay():
    async def script(run: Run) -> None:
        run.site.stage.world.limiters["s0"].address_max = 12
        for host in run.hosts:
            run.site.nursery.start_soon(host.run)
            await trio.sleep(20)
        await trio.sleep(90)
        assert run.site.internet.alerts == []
        refuse(run, "send")
        await trio.sleep(12)
        assert len(pages_of(run)) == 1
        repair(run)

    chosen = balanced(agents=2, nodes=8, period_s=2.0, poll_s=2.0, is_scheduled=True)
    chat = replace(chosen.chat, keys=("min_nodes = 3", "canaries = 3"))
    with simulated(replace(chosen, chat=chat), script) as run:
        assert "100% of sends fail" in texts(run)[0]
