"""A channel gets each message once from the whole fleet, and at least once whatever happens to an agent."""

from itertools import pairwise

import pytest
import trio

from canary.events import Kind, MaintenanceWindow, Outage
from canary.events.acknowledgements import Acknowledgement
from canary.outputs.alerts.fleet.absence import ABSENT_S, absence_subject
from canary.outputs.alerts.fleet.answers import GRACE_S, QUICK_S
from canary.outputs.alerts.fleet.messages import TURN_S
from canary.outputs.news.situation import PAUSE_MAX_S, PAUSE_S, SETTLE_S
from tests.outputs.alerts.fleet.rig import fleet, on_node, paged


@pytest.mark.parametrize("seed", range(4))
async def test_agents_that_see_one_fault_together_send_each_message_once(autojump_clock, seed):
    async with fleet("a", "b", "c", seed=seed) as world:
        agents = await paged(world)
        for agent in agents:
            agent.sees_recovery()
        await trio.sleep(10)
        for agent in agents:
            agent.sees_the_end()
        await trio.sleep(10)
    assert world.words() == ["PAGE", "RECOVERING", "RESOLVED"]
    assert world.posts[0][1] < 1 + 2.0
    assert all(text.endswith("seen from a, b, c") for text in world.texts())
    assert len({text.splitlines()[-1] for text in world.texts()}) == 1, "all have the id of the first"


@pytest.mark.parametrize("ahead_s", [0.0, 3600.0, -86400.0])
async def test_the_end_waits_for_the_last_agent_whatever_its_clock_shows(autojump_clock, ahead_s):
    async with fleet("a", "b") as world:
        a, b = world.start("a"), world.start("b", ahead_s=ahead_s)
        for step in (a.sees, b.sees, a.sees_recovery, a.sees_the_end):
            await trio.sleep(10)
            step()
        await trio.sleep(40)
        assert world.words() == ["PAGE"]
        b.sees_the_end()
        await trio.sleep(10)
    assert world.words() == ["PAGE", "RESOLVED"]


async def test_the_recovery_of_the_last_agent_includes_the_record_of_one_that_has_ended(autojump_clock):
    async with fleet("a", "b") as world:
        a, b = await paged(world)
        for step in (a.sees_recovery, a.sees_the_end, b.sees_recovery):
            step()
            await trio.sleep(10)
    assert world.words() == ["PAGE", "RECOVERING"]
    assert world.texts()[1].endswith("seen from a, b")


async def test_another_agent_ends_the_incident_of_a_killed_one_which_sends_nothing_when_it_is_back(
    autojump_clock,
):
    async with fleet("a", "b") as world:
        a, b = world.start("a"), world.start("b")
        a.sees()
        await trio.sleep(8)
        a.kill()
        b.sees()
        await trio.sleep(5)
        b.sees_the_end()
        await trio.sleep(GRACE_S)
        assert world.words() == ["PAGE", "RESOLVED"]
        again = world.start("a", before=a)
        await trio.sleep(10)
        again.sees_the_end()
        await trio.sleep(10)
    assert world.words() == ["PAGE", "RESOLVED"]
    assert world.texts()[1].endswith("i-a, fleet demo, seen from b")


async def test_a_peer_that_restarts_still_holds_the_end_back(autojump_clock):
    async with fleet("a", "b") as world:
        a, b = await paged(world)
        b.kill()
        a.sees_the_end()
        await trio.sleep(15)
        b = world.start("b", before=b)
        await trio.sleep(40)
        assert world.words() == ["PAGE"]
        b.sees_the_end()
        await trio.sleep(10)
    assert world.words() == ["PAGE", "RESOLVED"]


@pytest.mark.parametrize("failure", ["retry", "hangs"])
@pytest.mark.parametrize("cut_off", "ab")
async def test_a_peer_that_cannot_reach_the_channel_takes_no_message_away(autojump_clock, failure, cut_off):
    async with fleet("a", "b") as world:
        agents = [world.start(name) for name in world.names]
        world.agents[cut_off].failure = failure
        for agent in agents:
            agent.sees()
        await trio.sleep(TURN_S + 1)
        assert world.words() == ["PAGE"]
        for agent in agents:
            agent.sees_the_end()
        await trio.sleep(15)
        world.agents[cut_off].failure = ""
        await trio.sleep(60)
    assert world.words() == ["PAGE", "RESOLVED"]


async def test_a_peer_with_another_channel_or_of_the_last_release_takes_no_message_away(autojump_clock):
    async with fleet("a", "b", "c") as world:
        world.start("a", url="https://other.example").sees()
        old = world.start("b", url="https://unused.example")
        old.is_last_release = True
        old.sees()
        await trio.sleep(6)
        c = world.start("c")
        c.sees()
        await trio.sleep(6)
        c.sees_the_end()
        await trio.sleep(6)
    assert (world.words(), world.words("https://other.example")) == (["PAGE", "RESOLVED"], ["PAGE"])


async def test_agents_that_cannot_reach_each_other_both_page_in_time_and_each_ends_its_page(autojump_clock):
    async with fleet("a", "b") as world:
        agents = [world.start(name) for name in world.names]
        await trio.sleep(1)
        world.is_partitioned = True
        for agent in agents:
            agent.sees()
        await trio.sleep(QUICK_S + 0.5)
        assert world.words() == ["PAGE", "PAGE"]
        world.is_partitioned = False
        await trio.sleep(10)
        for agent in agents:
            agent.sees_the_end()
        await trio.sleep(10)
    assert world.words() == ["PAGE", "PAGE", "RESOLVED", "RESOLVED"]


async def test_an_agent_that_still_sees_the_failure_pages_again_if_a_peer_has_ended_it(autojump_clock):
    async with fleet("a", "b") as world:
        a, b = await paged(world)
        world.is_partitioned = True
        a.sees_the_end()
        await trio.sleep(GRACE_S + 10)
        world.is_partitioned = False
        b.sees()
        await trio.sleep(15)
    assert world.words() == ["PAGE", "RESOLVED", "PAGE"]


async def test_two_faults_and_a_later_one_each_have_their_own_messages(autojump_clock):
    async with fleet("a", "b") as world:
        agents = await paged(world)
        for change in (
            lambda agent: agent.sees(name="other", kind=Kind.DUPLICATED, scope=on_node("n9")),
            lambda agent: agent.sees_the_end(),
            lambda agent: agent.sees(name="later"),
        ):
            for agent in agents:
                change(agent)
            await trio.sleep(10)
    assert world.words() == ["PAGE", "PAGE", "RESOLVED", "PAGE"]


# --- the course of an incident ------------------------------------------------------------------------------


async def test_a_slow_growth_is_one_update_and_small_changes_are_none(autojump_clock):
    async with fleet("a", "b") as world:
        agents = await paged(world)
        for failed in (2, 1, 2, 7, 7, 7, 7):
            for agent in agents:
                agent.sees(failed)
            await trio.sleep(15)
    assert world.words() == ["PAGE", "UPDATE"]
    assert "70%" in world.texts()[1].splitlines()[0]


async def test_a_place_that_changes_all_the_time_sends_ever_fewer_updates(autojump_clock):
    async with fleet("a") as world:
        (agent,) = await paged(world)
        for number in range(40):
            await agent.keeps_seeing(30, scope=on_node(f"n{number}"))
    pauses = [later[1] - earlier[1] for earlier, later in pairwise(world.posts)]
    assert (pauses[0], pauses[-1]) == pytest.approx((PAUSE_S, PAUSE_MAX_S), abs=10)


@pytest.mark.parametrize(
    ("change", "within_s", "words"),
    [
        ({"failed": 8, "outages": (Outage("us-east", (), 0, True),)}, 2 * SETTLE_S, ["PAGE", "UPDATE"]),
        ({"failed": 8, "scope": on_node("n9")}, PAUSE_S + 5, ["PAGE", "UPDATE"]),
        ({"failed": 8, "kind": Kind.LATE}, PAUSE_MAX_S, ["PAGE"]),
        ({"failed": 1}, PAUSE_MAX_S, ["PAGE"]),
    ],
)
async def test_only_a_failure_that_is_worse_or_elsewhere_gets_an_update(
    autojump_clock, change, within_s, words
):
    async with fleet("a") as world:
        agent = world.start("a")
        agent.sees(8)
        await trio.sleep(5)
        await agent.keeps_seeing(within_s, **change)
    assert world.words() == words


async def test_the_pauses_of_a_rare_failure_do_not_delay_a_correction(autojump_clock):
    async with fleet("a") as world:
        agent = world.start("a")
        agent.sees(8)
        await trio.sleep(5)
        for has_paused in [False, True] * 4:
            agent.sees(8, scope=on_node("n9"), has_paused=has_paused)
            await trio.sleep(10)
    assert world.words() == ["PAGE", "UPDATE"]


async def test_a_page_waits_neither_for_a_milder_message_nor_for_the_pause_after_its_failure(autojump_clock):
    async with fleet("a") as world:
        agent = world.start("a")
        agent.failure = "retry"
        agent.sees(name="mild", function="typing", is_ticket=True)
        await trio.sleep(200)
        agent.failure = ""
        agent.sees()
        await trio.sleep(1.5)
    assert world.words() == ["PAGE", "TICKET"]


async def test_a_delayed_page_is_sent_only_while_the_failure_lasts(autojump_clock):
    async with fleet("a") as world:
        agent = world.start("a")
        agent.failure = "retry"
        agent.sees()
        await trio.sleep(40)
        agent.sees_recovery()
        agent.failure = ""
        await trio.sleep(70)
        assert world.words() == []
        agent.sees()
        await trio.sleep(1)
    assert world.words() == ["PAGE"]


@pytest.mark.parametrize(("delay_s", "is_dated"), [(10, False), (80, True)])
async def test_a_delayed_page_states_the_time_of_old_results(autojump_clock, delay_s, is_dated):
    async with fleet("a") as world:
        agent = world.start("a")
        agent.failure = "retry"
        agent.sees()
        await trio.sleep(delay_s)
        agent.failure = ""
        await trio.sleep(70)
    assert world.words() == ["PAGE"]
    assert ("These results are from" in world.texts()[0]) is is_dated


async def test_a_relapse_while_the_recovery_is_sent_is_not_lost(autojump_clock):
    async with fleet("a") as world:
        (agent,) = await paged(world)
        agent.sees_recovery()
        await trio.sleep(0.001)
        agent.sees()
        await trio.sleep(2 * SETTLE_S)
    assert world.words() == ["PAGE", "RECOVERING", "UPDATE"]


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_failure_that_comes_and_goes_makes_four_messages(autojump_clock, restarts):
    async with fleet("a", "b") as world:
        await paged(world)
        for _ in range(5):
            for agent in world.agents.values():
                agent.sees_recovery()
            await trio.sleep(30)
            for agent in list(world.agents.values()) if restarts else ():
                agent.kill()
                world.start(agent.name, before=agent)
            for agent in world.agents.values():
                await agent.keeps_seeing(35)
        for agent in world.agents.values():
            agent.sees_the_end()
        await trio.sleep(10)
    assert world.words() == ["PAGE", "RECOVERING", "UPDATE", "RESOLVED"]
    assert "Next:" not in world.texts()[1]


async def test_a_recovery_has_no_reminders_and_a_relapse_has(autojump_clock):
    async with fleet("a") as world:
        (agent,) = await paged(world, repeat_s=60.0)
        for _ in range(2):
            agent.sees_recovery()
            await trio.sleep(70)
            await agent.keeps_seeing(10)
    assert world.words() == ["PAGE", "RECOVERING", "UPDATE", "STILL OPEN"]


@pytest.mark.parametrize(
    ("change", "page_after_s"),
    [({"kind": Kind.LOST}, 1), ({"outages": (Outage("us-east", (), 0, True),)}, 3), ({"failed": 9}, 20)],
)
@pytest.mark.parametrize("has_recovered", [False, True])
async def test_a_change_that_the_judge_finds_worth_a_page_is_no_update_first(
    autojump_clock, change, page_after_s, has_recovered
):
    async with fleet("a") as world:
        (agent,) = await paged(world)
        await agent.keeps_seeing(100)
        if has_recovered:
            agent.sees_recovery()
            await trio.sleep(10)
            page_after_s = 1
        await agent.keeps_seeing(page_after_s, **change)
        await agent.keeps_seeing(100, escalations=1, **change)
    assert [word for word in world.words() if word != "RECOVERING"] == ["PAGE", "PAGE"]


async def test_an_update_that_has_waited_for_its_pause_is_not_sent_after_the_repair(autojump_clock):
    async with fleet("a") as world:
        (agent,) = await paged(world)
        await agent.keeps_seeing(25, failed=8)
        await trio.sleep(60)  # to show that connections work again takes so long
        agent.sees_recovery()
        await trio.sleep(5)
    assert world.words() == ["PAGE", "RECOVERING"]


async def test_a_ticket_that_begins_to_page_and_an_escalation_page_at_once(autojump_clock):
    async with fleet("a", "b") as world:
        agents = [world.start(name) for name in world.names]
        for fields in ({"is_ticket": True}, {"is_ticket": False}, {"escalations": 1}):
            for agent in agents:
                agent.sees(function="typing", **fields)
            await trio.sleep(6)
    assert world.words() == ["TICKET", "PAGE", "PAGE"]


@pytest.mark.parametrize(("fails_again", "further"), [(False, []), (True, ["PAGE"])])
@pytest.mark.parametrize(
    ("own", "graver"), [({}, {"escalations": 1}), ({"is_ticket": True}, {"is_ticket": False})]
)
async def test_a_graver_record_that_a_partition_has_delayed_pages_only_if_a_test_fails_again(
    autojump_clock, own, graver, fails_again, further
):
    async with fleet("a", "b") as world:
        a, b = world.start("a"), world.start("b")
        for agent in (a, b):
            agent.sees(**own)
        await trio.sleep(10)
        world.is_partitioned, b.failure = True, "retry"
        b.sees(**graver)
        await trio.sleep(60)
        world.is_partitioned = False
        await trio.sleep(30)
        if fails_again:
            await a.keeps_seeing(10, **own)
    assert world.words()[1:] == further


async def test_a_ticket_that_outlasts_a_page_does_not_keep_it_open(autojump_clock):
    async with fleet("a", "b") as world:
        agents = [world.start(name) for name in world.names]
        for agent in agents:
            agent.sees(function="edit")
        for agent in agents:
            await trio.sleep(10)
            agent.sees_the_end()
            agent.sees(name="rest", function="typing", is_ticket=True)
        await trio.sleep(10)
    assert world.words() == ["PAGE", "TICKET", "RESOLVED"]


async def test_an_update_is_sent_after_the_clock_was_set_back(autojump_clock):
    async with fleet("a") as world:
        (agent,) = await paged(world, ahead_s=86400.0)
        agent.kill()
        await world.start("a", before=agent).keeps_seeing(55, failed=8)
    assert world.words() == ["PAGE", "UPDATE"]


@pytest.mark.parametrize("ends", ["by time", "by growth"])
async def test_an_acknowledgement_on_one_agent_stops_the_reminders_of_all_and_outlasts_that_agent(
    autojump_clock, ends
):
    async with fleet("a", "b") as world:
        a, b = await paged(world, repeat_s=60.0)
        await trio.sleep(60)
        assert world.words() == ["PAGE", "STILL OPEN"]
        until_wall = a.wall() + 140 if ends == "by time" else None
        a.acknowledgements = (Acknowledgement("x", ("i-a",), a.sees(), a.wall(), until_wall),)
        await trio.sleep(10)
        a.kill()
        await trio.sleep(120)
        assert len(world.posts) == 2
        await b.keeps_seeing(30, failed=2 if ends == "by time" else 8)
    assert world.words()[2:] == ["STILL OPEN" if ends == "by time" else "UPDATE"]


@pytest.mark.parametrize("outlasts", [True, False])
async def test_maintenance_that_a_peer_has_just_started_holds_the_page_back(autojump_clock, outlasts):
    async with fleet("a", "b") as world:
        a, b = world.start("a", ahead_s=-7200.0), world.start("b")
        await trio.sleep(1)
        a.windows = (MaintenanceWindow("w", a.wall(), a.wall() + 30, ("us-east",), "new disks"),)
        b.sees()
        await trio.sleep(20)
        assert world.words() == []
        if not outlasts:
            b.sees_the_end()
        await trio.sleep(20)
    assert world.words() == (["PAGE"] if outlasts else [])


# --- an agent that does not answer --------------------------------------------------------------------------


async def test_a_dead_agent_is_one_alert_which_ends_when_it_is_back_and_opens_when_it_dies_again(
    autojump_clock,
):
    async with fleet("a", "b", "singapore") as world:
        for name in world.names:
            world.start(name)
        for before in ([], ["PAGE", "RESOLVED"]):
            await trio.sleep(10)
            world.agents["singapore"].kill()
            await trio.sleep(ABSENT_S)
            assert world.words() == before
            await trio.sleep(25)
            world.start("singapore")
            await trio.sleep(15)
    assert world.words() == ["PAGE", "RESOLVED"] * 2
    assert world.texts()[0].startswith("*PAGE* the agent in singapore has not answered since ")


async def test_the_end_of_an_earlier_absence_that_a_peer_still_lists_does_not_end_a_new_one(autojump_clock):
    async with fleet("a", "b", "singapore") as world:
        for name in world.names:
            world.start(name)
        await trio.sleep(10)
        world.agents["singapore"].kill()
        await trio.sleep(ABSENT_S + 25)
        world.start("singapore")
        await trio.sleep(25)
        assert world.words() == ["PAGE", "RESOLVED"]
        first_sender = world.agents["a"].memory.messages["chat"][absence_subject("singapore")].thread.agent
        world.agents["singapore"].kill()
        await trio.sleep(ABSENT_S - 5)
        # The last status of a killed agent counts for GRACE_S.
        world.agents["b" if first_sender == "a" else "a"].kill()
        await trio.sleep(GRACE_S + 30)
    assert world.words() == ["PAGE", "RESOLVED", "PAGE"]


async def test_maintenance_on_an_agent_holds_back_the_alert_about_its_silence_until_its_end(autojump_clock):
    async with fleet("a", "b") as world:
        world.start("a")
        b = world.start("b")
        b.windows = (MaintenanceWindow("w", b.wall(), b.wall() + 250, (), "new kernel"),)
        await trio.sleep(10)
        b.kill()
        await trio.sleep(235)
        assert world.words() == []
        await trio.sleep(15)
    assert world.words() == ["PAGE"]


async def test_the_status_has_the_reason_of_the_last_message(autojump_clock):
    async with fleet("a") as world:
        (agent,) = await paged(world)
        agent.sees(escalations=1)
        await trio.sleep(5)
        assert [one.last.reason for one in agent.status().messages] == ["users suffer far more"]
