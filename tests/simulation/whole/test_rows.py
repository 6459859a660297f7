"""The rows and the id of an alert, in plays of whole agents."""

import pytest
import trio

from canary.events import Change, Kind, RowState
from canary.journal import follow
from canary.journal.alert_ids import AlertIds
from canary.outputs.briefing import Briefing, briefing
from canary.outputs.briefing.advice import Advice, Remedy
from canary.outputs.briefing.rows import BriefingRow
from canary.testing.memory import Build
from tests.simulation.whole.disruptions import restart_after
from tests.simulation.whole.messages import messages_true
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scripts import lose_messages, options, run_everywhere

pytestmark = pytest.mark.slow

RARE_RENEWALS = options(agents=1, period_s=2.0, renew_s=3000.0)


def rows_of_page(run: Run) -> dict[str, BriefingRow]:
    page = next(one.incident for one in run.site.internet.alerts if one.incident)
    return {row.name: row for row in briefing(page).rows}


@pytest.mark.parametrize(
    ("refused", "state"), [((), RowState.OK), (("attach", "read", "replay"), RowState.FAILING)]
)
def test_a_suspicion_tests_connect_and_history_without_moving_a_canary(refused, state):
    async def script(run: Run) -> None:
        await trio.sleep(30.0)
        nodes = run.site.stage.world.nodes_of("s0")
        for calls, lasting_s in ((["send"], 4.0), (refused, 120.0)):
            for node in nodes:
                node.refused_calls.update(calls)
            await trio.sleep(lasting_s)
        for node in nodes:
            node.refused_calls.clear()

    with simulated(RARE_RENEWALS, script) as run:
        assert rows_of_page(run)["connect"].tests
        [life] = run.hosts[0].lives
        last = [event.incident for _, event in life.changes if not event.incident.has_stopped][-1]
        states = {row.name: row.state for row in briefing(last).rows}
        assert (states["connect"], states["history"], last.also) == (
            state,
            state,
            (Kind.UNCONNECTABLE,) if refused else (),
        )
        later = [one for one in run.site.service.record.connections.values() if one.from_at > 30.0]
        rounds = 1 + (later[-1].from_at - later[0].from_at) / 25.0
        assert refused or len(later) <= 3 * rounds <= 30  # refusals bring further tests
        assert all(one.until_at == one.from_at for one in later)


@pytest.mark.parametrize("unreadable", [1, 3])
def test_after_a_failed_read_the_history_is_read_at_each_node_although_no_send_works(unreadable):
    async def script(run: Run) -> None:
        await trio.sleep(30.0)
        nodes = run.site.stage.world.nodes_of("s0")
        for node in nodes:
            node.refused_calls.add("send")
        await trio.sleep(4.0)
        for node in nodes[:unreadable]:
            node.refused_calls.update(["read", "replay"])
        await trio.sleep(120.0)
        for node in nodes:
            node.refused_calls.clear()

    with simulated(options(agents=1, nodes=3, period_s=2.0), script) as run:
        [life] = run.hosts[0].lives
        last = [event.incident for _, event in life.changes if not event.incident.has_stopped][-1]
        history = last.measured[0].recent[-1]
        assert (history.failed, history.tests) == (unreadable, 3)


def test_a_slow_fan_out_is_found_after_the_send():
    async def script(run: Run) -> None:
        await trio.sleep(30.0)
        await run_everywhere(run, Build("slow", delay_s=(2.0, 2.0)), 40.0)

    with simulated(RARE_RENEWALS, script) as run:
        receive = rows_of_page(run)["receive"]
        assert (receive.state, receive.latency_s) == (RowState.SLOW, pytest.approx(2.0, abs=0.05))
        assert receive.text.endswith("mostly after the send")


def test_a_region_that_gets_nothing_is_named_while_the_region_of_a_peer_gets_all():
    async def script(run: Run) -> None:
        await trio.sleep(15.0)
        deaf = run.site.stage.world.deaf_accounts
        deaf.update(canary.name for canary in run.hosts[1].lives[0].plan.canaries)
        await trio.sleep(40.0)
        deaf.clear()

    with simulated(options(period_s=2.0), script) as run:
        page = briefing(next(one.incident for one in run.site.internet.alerts if one.incident))
        assert (page.leading, page.place.paths, page.place.network.works_from) == ("receive", (), ("r0",))
        assert page.advice == Advice(Remedy.CHECK_REGION, ("r1",))


def briefings(run: Run) -> list[Briefing]:
    assert list(messages_true(run)) == []
    return [briefing(one.incident) for one in run.site.internet.alerts if one.incident]


def test_a_relapse_names_its_node_and_the_end_names_the_tested_ones():
    async def script(run: Run) -> None:
        for _ in range(2):
            await lose_messages(run, 20.0)
            await trio.sleep(30.0)

    with simulated(options(agents=1, nodes=3, period_s=1.0, resolve_hold_s=40.0), script) as run:
        page, _, relapse, end = briefings(run)
        assert page.place.nodes == relapse.place.nodes == ("s0-1",)
        assert end.ending.startswith("It works again, also at s0-1. Tested since: s0-1, s0-2 and s0-3.")


def test_a_failure_that_began_while_the_agent_stood_still_has_a_least_duration():
    async def script(run: Run) -> None:
        await trio.sleep(30.0)
        run.site.stage.world.clock.jump(20.0)
        await lose_messages(run, 30.0)

    with simulated(RARE_RENEWALS, script) as run:
        end = [one.incident for one in run.site.internet.alerts if one.incident][-1]
        assert "for at least" in briefing(end).headline


def test_the_journal_of_a_peer_has_the_incident_under_the_id_of_the_alert():
    async def script(run: Run) -> None:
        run.hosts[1].stop()
        async with trio.open_nursery() as together:
            together.start_soon(restart_after, run.site, run.hosts[1], 30.0)
            await lose_messages(run, 120.0)

    with simulated(options(), script) as run:
        [name] = {one.data["subject"] for one in run.site.internet.alerts if one.incident}
        [own] = [one.incident.id for _, one in run.hosts[1].lives[-1].changes if one.change is Change.OPENED]
        assert own != name
        with follow(run.hosts[1].journal) as journal:
            ids = AlertIds(journal)
            assert (ids.find(name).id, ids.shown(ids.find(own))) == (own, name)


def test_the_page_about_a_failure_that_has_become_total_counts_no_tests_from_before():
    async def script(run: Run) -> None:
        nodes = run.site.stage.world.nodes_of("s0")
        for node in nodes:
            await trio.sleep(50.0)
            node.refused_calls.add("send")
        await trio.sleep(60.0)
        for node in nodes:
            node.refused_calls.clear()

    with simulated(options(agents=1, nodes=2, period_s=1.0), script) as run:
        incidents = (one.incident for one in run.site.internet.alerts if one.incident)
        page = briefing(next(one for one in incidents if one.escalations))
        assert "100% of sends fail" in page.headline
        assert page.advice.action is Remedy.CHECK_SHARED
