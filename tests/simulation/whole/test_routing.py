"""Whole agents whose pager has `after`, `min_regions` or `shards`. Their webhook has no such key."""

import re
from dataclasses import replace

import pytest
import trio

from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.whole import disruptions, promises
from tests.simulation.whole.deployment import Sending, ShardEntry, nodes_of
from tests.simulation.whole.messages import messages_true
from tests.simulation.whole.play import Options, Run, Script, draw, simulated
from tests.simulation.whole.scheduled import pager_of, run_once
from tests.simulation.whole.scripts import lose_messages, options

pytestmark = pytest.mark.slow


def with_keys(*keys: str, **changes: object) -> Options:
    return replace(options(period_s=2.0, speedup=1, resolve_hold_s=60.0, pager_keys=keys), **changes)


def page_times(chosen: Options, script: Script) -> list[float]:
    """Return when the pager opened alerts, counted from the start of the script."""
    began_at = 0.0

    async def timed(run: Run) -> None:
        nonlocal began_at
        began_at = trio.current_time()
        await script(run)

    with simulated(chosen, timed) as run:
        assert [*promises.stayed_up(run), *promises.had_no_bug(run), *promises.alerts_closed(run)] == []
    alerts, pages = run.site.internet.alerts, pager_of(run).opened
    assert any(alert.body.get("type") == "incident.opened" for alert in alerts)
    if not chosen.is_scheduled:  # such a run also resolves what a run with another journal may have opened
        keys = {alert.body["dedup_key"] for alert in alerts if alert.destination == "pager"}
        assert keys == {page["dedup_key"] for page in pages}, "no end without a beginning"
    return [alert.at - began_at for alert in alerts if any(alert.body is page for page in pages)]


async def cut_off(run: Run, lasting_s: float) -> None:
    """Cut the path to the chat from the region that is not the shard's own."""
    world = run.site.stage.world
    await world.hold([world.links["r1", "s0"]], lasting_s)


async def stop_chat(run: Run, lasting_s: float) -> None:
    await disruptions.stop_all(run.site, "s0", lasting_s)


async def interrupt(run: Run, how: str) -> None:
    for host in run.hosts:
        getattr(host, how)()
        if how != "reload":
            await disruptions.restart_after(run.site, host, 1.0)


@pytest.mark.parametrize("fault", [lose_messages, cut_off, stop_chat])
def test_a_hiccup_wakes_no_one_although_its_incident_outlasts_a_restart(fault):
    async def script(run: Run) -> None:
        await fault(run, 15.0)
        await trio.sleep(25.0)
        await interrupt(run, "kill")

    assert page_times(with_keys('after = "30s"'), script) == []


@pytest.mark.parametrize(
    ("fault", "how"), [(lose_messages, "kill"), (cut_off, "reload"), (stop_chat, "stop")]
)
def test_a_lasting_failure_pages_once_and_its_time_outlasts_the_agents(fault, how):
    async def script(run: Run) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fault, run, 100.0)
            await trio.sleep(30.0)
            await interrupt(run, how)

    (paged_s,) = page_times(with_keys('after = "60s"'), script)
    assert 60 <= paged_s < 80


@pytest.mark.parametrize("resolve_hold_s", [10.0, 120.0], ids=["three incidents", "one incident"])
def test_a_failure_that_returns_adds_up_without_its_pauses(resolve_hold_s):
    async def script(run: Run) -> None:
        for _ in range(3):
            await lose_messages(run, 20.0)
            await trio.sleep(60.0)

    (paged_s,) = page_times(with_keys('after = "42s"', resolve_hold_s=resolve_hold_s), script)
    assert 160 < paged_s < 190


def test_the_pause_after_a_relapse_does_not_count():
    async def script(run: Run) -> None:
        for _ in range(3):
            await lose_messages(run, 6.0)
            await trio.sleep(25.0)

    assert page_times(with_keys('after = "30s"', agents=1), script) == []


def test_a_sending_region_that_is_cut_off_wakes_no_one():
    chosen = with_keys("min_regions = 2", sending=Sending(all_regions=True))
    assert page_times(chosen, lambda run: cut_off(run, 60.0)) == []


def test_what_one_region_sees_wakes_no_one_also_across_a_reload():
    async def script(run: Run) -> None:
        run.site.nursery.start_soon(cut_off, run, 80.0)
        await trio.sleep(40.0)
        await interrupt(run, "reload")
        await trio.sleep(40.0)

    assert page_times(with_keys("min_regions = 2"), script) == []


@pytest.mark.parametrize("min_regions", [2, 3])
def test_what_all_regions_see_pages_at_once(min_regions):
    (paged_s,) = page_times(with_keys(f"min_regions = {min_regions}"), lambda run: lose_messages(run, 30.0))
    assert paged_s < 20


def test_a_region_that_falls_silent_withholds_the_page_no_longer():
    async def script(run: Run) -> None:
        run.site.nursery.start_soon(cut_off, run, 80.0)
        await trio.sleep(40.0)
        await disruptions.isolate(run.site, run.hosts[0], 40.0)

    (paged_s,) = page_times(with_keys("min_regions = 2"), script)
    assert 40 < paged_s < 65


def test_a_failure_of_another_shard_is_sent_only_once_a_reload_has_listed_it():
    async def script(run: Run) -> None:
        deployment = run.site.deployment
        deployment.shards["s1"] = ShardEntry("s1", 0, nodes_of("s1", 2), set())
        run.site.nursery.start_soon(lose_messages, run, 70.0)
        for shard in ("s1", "s0"):
            deployment.pager_keys = (f'shards = ["{shard}"]',)
            await interrupt(run, "reload")
            await trio.sleep(40.0)

    (paged_s,) = page_times(with_keys(), script)
    assert 40 <= paged_s < 55


def with_staging(*keys: str, **changes: object) -> Options:
    """Return options with the further shard `s1`, which the pager does not get."""
    return with_keys('shards = ["s0"]', *keys, has_second_shard=True, **changes)


def with_broken_staging(script: Script, after_s: float = 20.0, build: Build = LOCAL_FANOUT) -> Script:
    async def whole(run: Run) -> None:
        world = run.site.stage.world
        world.nodes["s1-1"].build = build
        await trio.sleep(after_s)
        await script(run)
        assert not pager_of(run).open_keys, "the alert ends with its own shard"
        assert any(host.open_incidents() for host in run.hosts)
        events = [alert.body for alert in run.site.internet.alerts if alert.destination == "pager"]
        assert not re.search(r"\bs1\b", str([event.get("payload") for event in events]))
        assert any(len(event.incident.shards) == 2 for _, event in run.hosts[0].lives[0].changes)
        world.nodes["s1-1"].build = GOOD

    return whole


@pytest.mark.parametrize(("lasting_s", "pages"), [(12.0, 0), pytest.param(70.0, 1, marks=pytest.mark.long)])
def test_after_counts_only_the_time_of_the_listed_shards(lasting_s, pages):
    async def script(run: Run) -> None:
        await lose_messages(run, lasting_s)
        await trio.sleep(120.0)

    paged_s = page_times(with_staging('after = "40s"', agents=1), with_broken_staging(script, 50.0))
    assert [90 <= at < 105 for at in paged_s] == [True] * pages


@pytest.mark.parametrize(("agents", "how"), [pytest.param(1, "kill", marks=pytest.mark.long), (2, "reload")])
def test_an_alert_ends_and_begins_again_with_its_own_shard(agents, how):
    async def script(run: Run) -> None:
        for _ in range(2):
            await lose_messages(run, 25.0)
            await trio.sleep(10.0)  # otherwise only new sessions have worked, which proves no repair
            await interrupt(run, how)
            await trio.sleep(85.0)

    first_s, second_s = page_times(
        with_staging(agents=agents, resolve_hold_s=20.0), with_broken_staging(script)
    )
    assert 20 < first_s < 40
    assert 140 < second_s < 165


def test_a_shard_that_turns_out_to_have_another_cause_keeps_its_alert():
    async def script(run: Run) -> None:
        run.site.stage.world.nodes["s0-1"].build = LOCAL_FANOUT
        await trio.sleep(30.0)
        assert len(run.hosts[0].open_incidents()) == 2
        assert len(pager_of(run).open_keys) == 1
        run.site.stage.world.nodes["s0-1"].build = GOOD
        await trio.sleep(70.0)

    chosen = with_staging(agents=1, resolve_hold_s=20.0, nodes=3)
    assert len(page_times(chosen, with_broken_staging(script, build=replace(GOOD, deaf_after_s=0.1)))) == 1


@pytest.mark.long
def test_another_shard_that_gets_worse_does_not_page_again():
    async def script(run: Run) -> None:
        run.site.nursery.start_soon(lose_messages, run, 130.0)
        await trio.sleep(70.0)
        await disruptions.stop_all(run.site, "s1", 60.0)
        await trio.sleep(120.0)
        assert sum(alert.body.get("type") == "incident.opened" for alert in run.site.internet.alerts) > 1

    assert len(page_times(with_staging(agents=1), with_broken_staging(script))) == 1


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 7))])
def test_destinations_with_shards_pass_the_checks_of_all_others(seed):
    drawn = draw(seed)
    kinds = ("local fan-out", "all down", *(kind for kind in drawn.kinds if kind not in promises.CHANGES))
    chosen = replace(drawn, kinds=kinds, agents=2, gap_s=20.0, has_second_shard=True, routes_by_shard=True)
    with simulated(chosen) as run:
        assert [*promises.failures(run), *messages_true(run)] == []
    messages = [alert for alert in run.site.internet.alerts if alert.incident]
    assert {message.incident.shards == (message.shard,) for message in messages} == {True}


def test_scheduled_runs_add_up():
    async def script(run: Run) -> None:
        for build in (LOCAL_FANOUT, LOCAL_FANOUT, GOOD):
            run.site.stage.world.nodes["s0-1"].build = build
            await run_once(run, for_s=60.0)
        assert sum("alerts.pager.after" in line for _, line in run.hosts[0].said) == 1

    (paged_s,) = page_times(with_keys('after = "5m"', agents=1, is_scheduled=True), script)
    assert 900 < paged_s < 930
