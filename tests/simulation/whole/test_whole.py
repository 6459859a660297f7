"""Whole agents in virtual time: the stories that failing seeds have shown, and that the checks detect what is
wrong.
"""

from functools import partial

import pytest
import trio

from canary.fleet.extra.traffic import ExtraBudget, Questions
from tests.simulation.whole import disruptions, promises
from tests.simulation.whole.injection import inject_everywhere
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scripts import failures_of, lose_messages, options


async def during_a_loss(*kinds: tuple[float, str, float], run: Run) -> None:
    """Play disruptions, each with its delay, kind and length, while messages are lost for a minute."""

    async def play(after_s: float, kind: str, lasting_s: float) -> None:
        await trio.sleep(after_s)
        await run.source.play_kind(kind, lasting_s)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(lose_messages, run, 60.0)
        for kind in kinds:
            nursery.start_soon(play, *kind)


@pytest.mark.slow
def test_sessions_of_probe_users_end_while_the_agent_reloads():
    async def script(run: Run) -> None:
        for _ in range(8):
            await run.source.play_kind("reload", 0.0)
            await trio.sleep(20.0)

    assert failures_of(options({"edit"}, agents=1), script) == []


def test_a_shard_is_renamed_while_messages_are_lost():
    assert failures_of(options(), lambda run: during_a_loss((32.0, "shard renamed", 0.0), run=run)) == []


@pytest.mark.slow
def test_a_shard_is_renamed_while_a_function_fails():
    async def script(run: Run) -> None:
        nodes = run.site.stage.world.nodes_of("s0")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(disruptions.break_functions, run.site, nodes, frozenset({"connect"}), 130.0)
            await trio.sleep(120.0)
            assert run.hosts[0].open_incidents()
            await run.source.play_kind("shard renamed", 0.0)

    with simulated(options({"connect"}, agents=1), script) as run:
        assert [*promises.alerts_closed(run), *promises.journals_open(run)] == []


@pytest.mark.slow
def test_sends_fail_on_one_node_and_then_new_sessions_on_the_others():
    async def script(run: Run) -> None:
        nodes = run.site.stage.world.nodes_of("s0")
        await disruptions.spread_outage(run.site, "send", nodes, 60.0)

    with simulated(options(agents=1, nodes=4), script) as run:
        assert [*promises.stayed_up(run), *promises.had_no_bug(run), *promises.alerts_closed(run)] == []


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["kill", "stop", "rename"])
def test_an_alert_that_was_sent_from_a_full_disk_is_ended_by_the_next_run(ending):
    async def script(run: Run) -> None:
        for host in run.hosts:
            host.machine.is_disk_full = True
        await lose_messages(run, 45.0)
        assert len(run.site.internet.open_alerts()) == 2
        if ending == "rename":
            await run.source.play_kind("region renamed", 0.0)
        for host in run.hosts if ending != "rename" else ():
            await getattr(disruptions, ending)(run.site, host, 3.0)
        await trio.sleep(20.0)
        for host in run.hosts:
            host.machine.is_disk_full = False

    with simulated(options(), script) as run:
        assert [*promises.stayed_up(run), *promises.alerts_closed(run), *promises.journals_open(run)] == []


@pytest.mark.slow
def test_an_alert_that_ends_after_a_reload_on_a_full_disk_is_not_opened_again():
    async def script(run: Run) -> None:
        (host,) = run.hosts
        host.machine.is_disk_full = True
        await lose_messages(run, 45.0)
        host.reload()
        await trio.sleep(200.0)
        assert run.site.internet.alerts[-1].closes
        host.machine.is_disk_full = False

    assert failures_of(options(agents=1), script) == []


def test_a_minute_with_a_reload_and_a_kill_counts_once_in_the_sums():
    async def script(run: Run) -> None:
        run.hosts[0].reload()
        await trio.sleep(30.0)
        await disruptions.kill(run.site, run.hosts[0], 3.0)

    with simulated(options(agents=1), script) as run:
        assert list(promises.sums_true(run)) == []


@pytest.mark.slow
@pytest.mark.parametrize("ahead_s", [90.0, 366 * 86400.0])
def test_a_sender_whose_clock_is_ahead_does_not_blame_the_replay(ahead_s):
    async def script(run: Run) -> None:
        run.hosts[0].machine.clock_error_s = ahead_s
        run.hosts[0].reload()
        await trio.sleep(150.0)
        run.hosts[0].machine.clock_error_s = 0.0

    assert failures_of(options(period_s=2.0), script) == []


@pytest.mark.slow
def test_heartbeats_of_a_run_that_ended_before_this_agent_began_are_not_missing():
    async def script(run: Run) -> None:
        sender, receiver = run.hosts
        sender.machine.clock_error_s = 3600.0
        sender.reload()
        await trio.sleep(15.0)
        sender.reload()
        receiver.reload()
        await trio.sleep(30.0)
        await disruptions.stop(run.site, sender, 10.0)
        sender.machine.clock_error_s = 0.0

    assert failures_of(options(period_s=2.0), script) == []


@pytest.mark.slow
def test_functions_are_not_blamed_while_the_own_network_is_down():
    async def script(run: Run) -> None:
        await run.source.play_kind("unplugged", 200.0)

    assert failures_of(options({"thread", "member_added", "attachment"}, agents=1, nodes=3), script) == []


@pytest.mark.slow
def test_a_bug_in_any_long_lived_task_ends_only_that_part():
    injections = inject_everywhere(1, {"edit", "idle_session"})
    assert injections.failures == []
    assert len(injections.places) > 20


@pytest.mark.slow
def test_extra_heartbeats_without_a_limit_are_detected(monkeypatch):
    monkeypatch.setattr(Questions, "are_open", lambda *_: True)
    monkeypatch.setattr(ExtraBudget, "spend", lambda *_: True)
    monkeypatch.setattr("tests.simulation.whole.play.RECOVERY_MAX_S", 1.0)
    with simulated(options(agents=1, speedup=2, period_s=2.0), partial(lose_messages, lasting_s=30.0)) as run:
        assert list(promises.spared(run))


@pytest.mark.slow
def test_a_seed_gives_the_same_alerts_each_time():
    def alerts() -> list[object]:
        with simulated(options(), partial(lose_messages, lasting_s=30.0)) as run:
            folder = str(run.hosts[0].machine.folder.parent)  # an alert names the journal
            return [repr(alert).replace(folder, "") for alert in run.site.internet.alerts]

    assert alerts() == alerts() != []


@pytest.mark.slow
def test_the_checks_detect_what_is_wrong():
    async def script(run: Run) -> None:
        await lose_messages(run, 100.0)
        await trio.sleep(150.0)

    with simulated(options({"history"}, agents=1), script) as run:
        assert promises.failures(run) == []
        alerts, store = run.site.internet.alerts, run.site.service.stores.shards["s0"]
        assert store.removed_heartbeats > 0, "the clean-up has had nothing to do"
        alerts.pop()
        assert list(promises.alerts_closed(run))
        alerts.clear()
        assert list(promises.faults_reported(run))
        assert list(promises.incidents_alerted(run))
        run.disruptions.clear()
        assert list(promises.paged_with_cause(run))
        deliveries = run.site.stage.world.truth.deliveries
        del deliveries[
            next(key for key in list(deliveries)[len(deliveries) // 2 :] if deliveries[key].heard_at)
        ]
        assert list(promises.sums_true(run))
        for channel in store._channels.values():
            channel.messages.clear()
        assert list(promises.harmed_nothing(run))
