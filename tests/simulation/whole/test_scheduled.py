"""Scheduled runs in virtual time: what each destination gets when a failure spans several of them."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest
import trio

from canary.drivers import LookForbidden, Unauthorized, WrongProtocol
from canary.drivers.probes import FunctionOff
from canary.events import RowState
from canary.outputs.alerts.standing import NO_EARLIER_RUN
from canary.outputs.briefing import briefing
from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.chat import Node
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.play import Options, Run
from tests.simulation.whole.scheduled import EVERY_S, on_schedule, pager_of, run_once
from tests.simulation.whole.scripts import options

pytestmark = pytest.mark.slow

NOT_FOUND = WrongProtocol("HTTP 404")
with_and_without_journal = pytest.mark.parametrize("keeps_journal", [True, False])


def one_agent(*functions: str) -> Options:
    return options(set(functions), agents=1, period_s=2.0, renew_s=180.0, resolve_hold_s=120.0)


def deploy(run: Run, build: Build) -> None:
    for node in run.site.stage.world.nodes_of("s0"):
        node.build = build


@contextmanager
def refusing(chat: object, call: str, error: Exception) -> Iterator[None]:
    async def refuse(*_: object) -> None:
        await trio.sleep(0.01)
        raise error

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(chat, call, refuse)
        yield


def chat_of(run: Run) -> object:
    return run.site.stage.world.chats["s0"]


def messages(run: Run) -> list[Alert]:
    return [alert for alert in run.site.internet.alerts if alert.destination == "hook"]


def types(run: Run) -> list[str]:
    return [message.body["type"] for message in messages(run)]


def opened_and_open(run: Run) -> tuple[int, int]:
    pager = pager_of(run)
    return len(pager.opened), len(pager.open_keys)


@pytest.mark.parametrize(
    ("call", "error", "kind"),
    [
        ("prepare", NOT_FOUND, "detached"),
        ("prepare", Unauthorized("HTTP 401", "check the secret"), "detached"),
        ("stored", LookForbidden("HTTP 403", "permit reads"), "unreadable"),
    ],
)
def test_a_refusal_of_what_has_worked_is_one_incident_with_its_whole_duration(call, error, kind):
    async def script(run: Run) -> None:
        await run_once(run, for_s=20.0)
        with refusing(chat_of(run), call, error):
            await run_once(run)
            await run_once(run)
        await run_once(run)

    with on_schedule(one_agent(), script) as run:
        incident = messages(run)[-1].incident
        assert (run.hosts[0].crashes, opened_and_open(run), incident.kind.value) == ([], (1, 0), kind)
        assert EVERY_S + 60 < incident.duration_s < EVERY_S + 130
        assert "or longer" in messages(run)[-1].data["summary"]


@pytest.mark.parametrize("for_s", [4.0, 9.0, 60.0])
def test_the_duration_reaches_to_the_last_failure_of_the_last_run_that_saw_it(for_s):
    async def script(run: Run) -> None:
        deploy(run, LOCAL_FANOUT)
        await run_once(run, for_s=20.0)
        await run_once(run, for_s=for_s)
        deploy(run, GOOD)
        await run_once(run, for_s=60.0)

    with on_schedule(replace(one_agent(), period_s=1.0), script) as run:
        failed_at = messages(run)[-1].incident.last_failure_wall - run.site.stage.world.wall_at(0.0)
        assert failed_at == pytest.approx(EVERY_S + for_s, abs=1.5)


def test_an_outage_is_one_episode_in_all_its_runs():
    async def script(run: Run) -> None:
        with refusing(chat_of(run), "admit", Unauthorized("HTTP 401", "")):
            for _ in range(3):
                await run_once(run, for_s=25.0)
        await run_once(run, for_s=60.0)

    with on_schedule(replace(one_agent(), period_s=1.0), script) as run:
        assert [episode.down_shards for episode in messages(run)[-1].incident.episodes] == [("s0",)]


def test_a_function_that_is_switched_off_between_two_runs_fails():
    async def script(run: Run) -> None:
        await run_once(run, for_s=60.0)
        with refusing(run.site.service.functions["s0"], "perform", FunctionOff("HTTP 403", "switch it on")):
            await run_once(run)

    with on_schedule(one_agent("typing"), script) as run:
        assert messages(run)[0].functions == {"typing"}


@with_and_without_journal
def test_a_chat_that_has_never_worked_ends_each_run_and_alerts_once(keeps_journal):
    async def script(run: Run) -> None:
        with refusing(chat_of(run), "prepare", NOT_FOUND):
            for _ in range(3):
                await run_once(run, keeps_journal)
                assert opened_and_open(run) == (1, 1)
        await run_once(run, keeps_journal, 20.0)

    with on_schedule(one_agent(), script) as run:
        assert ["HTTP 404" in crash for crash in run.hosts[0].crashes] == [True] * 3
        assert opened_and_open(run) == (1, 0)
        assert messages(run)[0].data["summary"].startswith("nothing is watched")
        assert types(run) == (["blind.opened", "blind.resolved"] if keeps_journal else ["blind.opened"] * 3)


def test_a_new_address_that_refuses_is_an_error_although_the_old_one_has_worked():
    async def script(run: Run) -> None:
        await run_once(run, for_s=10.0)
        run.site.deployment.shards["s0"].nodes = {"s0-3": "s0-3", "s0-4": "s0-4"}
        with refusing(chat_of(run), "prepare", NOT_FOUND):
            await run_once(run)

    with on_schedule(one_agent(), script) as run:
        assert (len(run.hosts[0].crashes), types(run)) == (1, ["blind.opened"])


@with_and_without_journal
@pytest.mark.parametrize("deaf_after_s", [30.0, 95.0])
def test_young_sessions_do_not_end_a_failure_of_old_ones(keeps_journal, deaf_after_s):
    async def script(run: Run) -> None:
        deploy(run, Build("tires", deaf_after_s=deaf_after_s))
        for _ in range(3):
            await run_once(run, keeps_journal)
        assert opened_and_open(run) == (1, 1)
        assert all(message.incident.is_failing for message in messages(run))
        deploy(run, GOOD)
        await run_once(run, keeps_journal)

    with on_schedule(one_agent(), script) as run:
        assert opened_and_open(run) == (1, 0)
        assert messages(run)[0].data["description"].endswith(NO_EARLIER_RUN)


def test_a_run_that_is_too_short_for_the_failed_test_ends_nothing():
    async def script(run: Run) -> None:
        deploy(run, Build("tires", deaf_after_s=70.0))
        await run_once(run)
        await run_once(run, for_s=60.0)

    with on_schedule(one_agent(), script) as run:
        assert opened_and_open(run) == (1, 1)
        assert any("too short to end incident" in line for _, line in run.hosts[0].said)


def test_the_clean_messages_of_short_runs_add_up():
    async def script(run: Run) -> None:
        deploy(run, LOCAL_FANOUT)
        await run_once(run, for_s=20.0)
        deploy(run, GOOD)
        await run_once(run, for_s=12.0)
        assert opened_and_open(run) == (1, 1)
        for _ in range(5):
            await run_once(run, for_s=12.0)

    with on_schedule(one_agent(), script) as run:
        assert opened_and_open(run) == (1, 0)


def test_only_a_whole_run_resolves_the_alert_of_a_lost_journal():
    async def stop_early(run: Run) -> None:
        await trio.sleep(15.0)
        run.hosts[0].stop()

    async def script(run: Run) -> None:
        await run_once(run, for_s=20.0)
        deploy(run, LOCAL_FANOUT)
        await run_once(run, for_s=20.0)
        deploy(run, GOOD)
        run.site.nursery.start_soon(stop_early, run)
        await run_once(run, keeps_journal=False)
        assert opened_and_open(run) == (1, 1)
        await run_once(run, for_s=20.0)

    with on_schedule(one_agent(), script) as run:
        assert opened_and_open(run) == (1, 0)


@pytest.mark.parametrize("journal", ["old", pytest.param("lost", marks=pytest.mark.long)])
def test_a_healthy_run_ends_also_a_further_page_that_its_journal_lacks(journal):
    async def script(run: Run) -> None:
        (host,) = run.hosts
        await run_once(run, for_s=20.0)
        old = host.copy_journal()
        deploy(run, LOCAL_FANOUT)
        await run_once(run, for_s=20.0)
        with refusing(chat_of(run), "admit", Unauthorized("HTTP 401", "")):
            await run_once(run, for_s=60.0)
        assert opened_and_open(run) == (2, 1)
        deploy(run, GOOD)
        host.restore_journal(old)
        await run_once(run, keeps_journal=journal == "old", for_s=20.0)

    with on_schedule(one_agent(), script) as run:
        assert opened_and_open(run) == (2, 0)


def test_a_new_failure_pages_although_a_restored_journal_has_it_as_open():
    async def script(run: Run) -> None:
        (host,) = run.hosts
        deploy(run, LOCAL_FANOUT)
        await run_once(run, for_s=20.0)
        old = host.copy_journal()
        deploy(run, GOOD)
        await run_once(run, for_s=40.0)
        assert opened_and_open(run) == (1, 0)
        deploy(run, LOCAL_FANOUT)
        host.restore_journal(old)
        for _ in range(2):
            await run_once(run, for_s=20.0)
            assert opened_and_open(run) == (2, 1)
        deploy(run, GOOD)
        await run_once(run, for_s=40.0)

    with on_schedule(one_agent(), script) as run:
        assert opened_and_open(run) == (2, 0)


@with_and_without_journal
def test_a_wrong_clock_alerts_once(keeps_journal):
    async def script(run: Run) -> None:
        for error_s in (90.0, 90.0, 0.0):
            run.hosts[0].machine.clock_error_s = error_s
            await run_once(run, keeps_journal)

    with on_schedule(one_agent(), script) as run:
        assert opened_and_open(run) == (1, 0)


def test_a_run_that_the_balancer_keeps_from_the_failed_node_ends_nothing():
    async def script(run: Run) -> None:
        world = run.site.stage.world
        faulty, *_ = nodes = world.in_service("s0")

        async def run_on(*reached: Node) -> None:
            world.node_of = lambda canary: reached[sum(canary.name.encode()) % len(reached)]
            await run_once(run, for_s=60.0)

        faulty.build = LOCAL_FANOUT
        await run_on(*nodes)
        await run_on(*nodes[1:])
        assert opened_and_open(run) == (1, 1)
        faulty.build = GOOD
        await run_on(*nodes)

    with on_schedule(replace(one_agent(), nodes=3, chat=ChatShape("balancer")), script) as run:
        assert opened_and_open(run) == (1, 0)


def test_an_update_that_was_left_waiting_is_not_sent_after_the_repair():
    async def spread(run: Run) -> None:
        await trio.sleep(20.0)
        deploy(run, LOCAL_FANOUT)

    async def script(run: Run) -> None:
        run.site.stage.world.nodes["s0-1"].build = LOCAL_FANOUT
        run.site.nursery.start_soon(spread, run)
        await run_once(run, for_s=40.0)
        deploy(run, GOOD)
        await run_once(run, for_s=60.0)

    with on_schedule(one_agent(), script) as run:
        assert [message.incident.is_failing for message in messages(run)] == [True, False, False]


def test_the_worst_time_of_an_outage_has_no_success_of_the_run_after_it():
    async def script(run: Run) -> None:
        await run_once(run, for_s=20.0)
        with refusing(chat_of(run), "prepare", NOT_FOUND):
            await run_once(run, for_s=40.0)
        await run_once(run, for_s=40.0)

    with on_schedule(one_agent(), script) as run:
        connect, *others = briefing(messages(run)[-1].incident).rows
    assert connect.state is RowState.FAILING
    assert {row.state for row in others} == {RowState.UNTESTED}


def test_a_healthy_run_of_another_installation_with_the_same_names_resolves_nothing():
    async def script(run: Run) -> None:
        with refusing(chat_of(run), "prepare", NOT_FOUND):
            await run_once(run, keeps_journal=False)
        run.site.deployment.shards["s0"].nodes = {"s0-3": "s0-3", "s0-4": "s0-4"}
        await run_once(run, keeps_journal=False, for_s=20.0)
        assert "resolve" in {alert.body.get("event_action") for alert in run.site.internet.alerts}

    with on_schedule(one_agent(), script) as run:
        assert opened_and_open(run) == (1, 1)
