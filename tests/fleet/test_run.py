"""A whole fleet on simulated chats, in virtual time."""

import errno
import gc
import itertools
from collections import Counter
from dataclasses import replace
from email.utils import formatdate
from functools import partial
from random import Random
from types import SimpleNamespace

import httpx
import pytest
import trio
from trio.testing import memory_stream_pair

from canary.drivers import LookFailed, Unauthorized, WrongProtocol
from canary.drivers.net.dates import ServerDates
from canary.drivers.stream import StreamDriver
from canary.events import (
    Alarm,
    Aspect,
    Attached,
    Blind,
    Canary,
    CanaryName,
    ClockWrong,
    Delayed,
    Detached,
    Event,
    FailedElsewhere,
    Flag,
    Heartbeat,
    IncidentId,
    Received,
    Refused,
    Resumed,
    Sent,
    Stalled,
    Trial,
    Verdict,
)
from canary.fleet import Fleet, parts, run, run_fleet
from canary.judge.watch import Watch
from canary.plan import MONTH_S, Plan, make_plan
from canary.testing.memory import GOOD, Build, MemoryNetwork
from canary.wire import heartbeat_id
from tests.fleet.agents import Agents, simulate_agents
from tests.support.simulated import Simulation, demo_config, one_shard, own_regions, simulate, two_nodes

RENEW_S = 20.0
RENEWING_S = 90
"""A run of this length has more heartbeats than the canaries remember."""

ATTACH_PATIENCE_S, COPIES_MAX, OVERLAP_S = 5.0, 256, 1.0
"""The limits are written as numbers here, so that a changed one fails a test."""


async def quiet(simulation: Simulation) -> None:
    await trio.sleep(5)


@pytest.fixture(scope="module")
def healthy() -> Simulation:
    """Return a run of five seconds without a fault. Tests must not change it."""
    return simulate(quiet)


@pytest.fixture(scope="module")
def renewing() -> tuple[Simulation, list[Counter[str]]]:
    """Return a run in which sessions are renewed, and the number of sessions of each user at every tenth of a
    second.

    The chat revokes all tokens after five seconds, and has no fault.
    """
    sessions = []

    async def timeline(simulation: Simulation) -> None:
        for tenth in range(RENEWING_S * 10):
            await trio.sleep(0.1)
            if tenth == 50:
                simulation.network.revoked_before = simulation.network.wall() // 1
            sessions.append(Counter(socket.user for socket in simulation.network.sockets("us-east")))

    return simulate(timeline, config=one_shard(RENEW_S)), sessions


def test_revoked_tokens_are_replaced_without_a_failure(renewing):
    simulation, _ = renewing
    assert simulation.of(Refused) == simulation.of(Detached) == simulation.of(Alarm) == []


@pytest.mark.slow
def test_users_connections_and_messages_match_the_plan(renewing):
    """The numbers include outsiders, and the sessions that replace others."""
    simulation, sessions = renewing
    (load,) = simulation.plan.loads
    assert len({user for users in sessions for user in users if user}) == load.users
    assert load.users < max(users.total() for users in sessions) <= load.connections_max
    assert len(simulation.of(Sent)) == pytest.approx(load.messages_per_month * RENEWING_S / MONTH_S, rel=0.02)


def test_the_first_heartbeat_is_sent_after_every_canary_is_attached(healthy):
    first = min(event.at for event in healthy.of(Sent))
    assert all(event.at <= first for event in healthy.of(Attached))
    assert len(healthy.of(Attached)) == len(healthy.plan.canaries)


def test_each_sender_has_its_own_moment_of_the_plan(healthy):
    sent = [event.heartbeat for event in healthy.of(Sent)]
    starts = {round(one.due_at - one.seq - healthy.plan.phase_s[one.sender], 6) for one in sent}
    assert len(starts) == 1
    assert {one.id.partition(".")[0] for one in sent} == {"e1"}, "the epoch of the run"


def test_a_canary_reports_each_reason_for_its_detachment_once_and_reconnects():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(2)
        await simulation.network.restart("us-east-1", down_s=4)
        await trio.sleep(8)

    simulation = simulate(timeline)
    left = [event.reason for event in simulation.of(Detached) if event.canary == "us-east-at-us-east-1"]
    assert len(left) == len(set(left)) == 2  # the node closed the session; then it refused connections
    back = [event for event in simulation.of(Attached) if event.canary == "us-east-at-us-east-1"]
    assert len(back) == 2


def test_canaries_connect_once_a_shard_that_was_down_at_the_start_is_up():
    async def timeline(simulation: Simulation) -> None:
        down = [node for node in simulation.network.nodes.values() if node.shard == "singapore"]
        for node in down:
            node.up = False
        await trio.sleep(8)
        for node in down:
            node.up = True
        await trio.sleep(5)

    simulation = simulate(timeline, config=own_regions())
    first: dict[str, float] = {}
    for event in simulation.of(Sent):
        first.setdefault(event.heartbeat.shard, event.at)
    assert first["us-east"] == pytest.approx(ATTACH_PATIENCE_S, abs=1.0)
    attached = [event for event in simulation.of(Attached) if "singapore-" in event.node]
    assert len(attached) == 6
    assert simulation.pages() == []
    assert Verdict.DELIVERED in {
        one.verdict for one in simulation.settled() if one.labels.shard == "singapore"
    }


def test_a_shard_is_prepared_by_its_senders_first(monkeypatch):
    """The first canary makes the calls, and senders are near the shard."""
    prepared, prepare = [], StreamDriver.prepare

    async def recorded(driver, canaries) -> None:
        prepared.append([canary.sends for canary in canaries])
        await prepare(driver, canaries)

    monkeypatch.setattr(StreamDriver, "prepare", recorded)

    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(0.1)

    simulate(timeline, config=own_regions())
    assert len(prepared) == 2
    assert all(set(sends) == {True, False} and sends == sorted(sends, reverse=True) for sends in prepared)


class Rejecting:
    """A driver whose `prepare` fails with an error. The third attempt ends the run."""

    def __init__(self, error: Exception) -> None:
        self.error = error
        self.stop = trio.Event()
        self.prepared: list[list[Canary]] = []
        self.garbage_after = 0

    async def prepare(self, canaries) -> None:
        self.garbage_after = gc.get_threshold()[0]
        self.prepared.append([*canaries])
        if len(self.prepared) == 3:
            self.stop.set()
        raise self.error


async def run_rejected(
    nursery: trio.Nursery, plan: Plan, driver: Rejecting, patient: bool = True, sources: tuple = ()
) -> tuple[list[Event], dict[CanaryName, str]]:
    """Run the fleet of a plan with one shard. Return its events, and the canaries without a session."""
    events, config = [], plan.config
    watch = Watch(
        config,
        plan.canaries,
        plan.routes,
        0.0,
        lambda _: IncidentId("i1"),
        remote_senders=plan.remote_senders,
    )
    network, more = MemoryNetwork(config.shards, 1, nursery), {"patient": patient, "sources": sources}
    drivers = {config.shards[0].name: driver}
    troubles = await run_fleet(
        Fleet(plan, drivers, watch, [events.append], Random(1), "e1", 0.0, network, stop=driver.stop, **more)
    )
    return events, troubles


async def test_a_patient_fleet_tries_again_after_the_chat_has_rejected_its_credentials(
    nursery, autojump_clock
):
    """So does an agent whose canaries the chat has accepted before."""

    async def source(report, task_status) -> None:
        await report(from_elsewhere)
        task_status.started()

    from_elsewhere = Stalled(trio.current_time(), 1.0, "reported by the caller")
    driver = Rejecting(Unauthorized("HTTP 401", "set the right secret"))
    events, troubles = await run_rejected(
        nursery, make_plan(one_shard(1000.0), Random(1)), driver, sources=(source,)
    )
    assert from_elsewhere in events
    assert len(driver.prepared) >= 3
    assert driver.garbage_after == 20_000
    assert set(troubles.values()) == {"HTTP 401; set the right secret"}


@pytest.mark.parametrize("error", [Unauthorized("HTTP 401", "help"), WrongProtocol("this is no chat server")])
async def test_a_wrong_configuration_ends_a_fleet_that_is_not_patient(nursery, autojump_clock, error):
    driver = Rejecting(error)
    with pytest.raises(ExceptionGroup) as caught:
        await run_rejected(nursery, make_plan(one_shard(1000.0), Random(1)), driver, patient=False)
    assert caught.group_contains(type(error))
    assert [len(canaries) for canaries in driver.prepared[1:]] == [1, 1, 1]


async def test_an_agent_without_the_secret_names_the_creator_of_the_channels_at_its_own_address(
    nursery, autojump_clock
):
    """The creator runs in another region, in which the node has another address."""
    config = demo_config()
    shard = replace(config.shards[0], token_command=("token", "{user}"))
    plan = make_plan(replace(config, shards=(shard,)), Random(1), ("singapore",))
    driver = Rejecting(LookFailed("no answer"))
    await run_rejected(nursery, plan, driver)
    creator, *others = driver.prepared[0]
    assert (creator.name, creator.url) == ("us-east-at-us-east-1", plan.canaries[0].url)
    assert others == [*plan.canaries]


@pytest.mark.parametrize(("measured", "speedup"), [(None, 5), (99.0, 5), (2.9, 2)])
def test_a_driver_may_have_measured_that_a_shard_takes_fewer_extra_heartbeats(measured, speedup):
    config = demo_config()
    plan = make_plan(replace(config, heartbeat=replace(config.heartbeat, period_s=5.0)), Random(1))
    driver = SimpleNamespace() if measured is None else SimpleNamespace(speedup_max=measured)
    assert run._speedup(plan, "us-east", driver) == speedup


def test_a_stalled_agent_voids_missing_heartbeats_and_pages_for_no_shard():
    """The clock jumps while heartbeats are under way, as it does for a process that was stopped."""

    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(4)
        simulation.network.nodes["us-east-1"].build = Build("slow", delay_s=(0.5, 0.5))
        await trio.sleep(3.2)
        simulation.jump(4.0)
        await trio.sleep(6)

    simulation = simulate(timeline, config=two_nodes())
    assert simulation.of(Stalled)
    assert simulation.pages() == []
    assert set(simulation.verdicts()) <= {Verdict.DELIVERED, Verdict.VOID, Verdict.LATE, Verdict.DETACHED}


def test_sessions_are_judged_while_facts_arrive_faster_than_they_are_processed():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(3)
        simulation.reading_s = 0.01
        await trio.sleep(8)
        simulation.reading_s = 0.0

    simulation = simulate(timeline)
    waits = [
        later.at - event.at
        for canary in simulation.plan.canaries
        for event, later in itertools.pairwise(
            trial
            for trial in simulation.of(Trial)
            if trial.aspect is Aspect.SESSION and trial.route.sender == canary.name
        )
    ]
    assert simulation.of(Delayed), "it was too slow"
    assert max(waits) < 1.3, "the sessions were judged in time nevertheless"
    assert simulation.pages() == []


def test_a_run_with_a_number_of_heartbeats_waits_for_a_node_that_is_slow_to_connect():
    async def timeline(_simulation: Simulation) -> None:
        await trio.sleep(60)

    class WithSlowNode(MemoryNetwork):
        def hop_s(self, door, *key) -> float:
            return 2.0 if door and door.node.name == "us-east-3" else super().hop_s(door, *key)

    simulation = simulate(timeline, config=one_shard(1000.0), network=WithSlowNode, beats=2)
    attached_at = [event.at for event in simulation.of(Attached)]
    assert max(attached_at) > min(attached_at) + ATTACH_PATIENCE_S
    assert [one.verdict for one in simulation.settled()] == [Verdict.DELIVERED] * 18


def test_a_run_with_a_number_of_heartbeats_ends_by_itself_and_names_the_canaries_without_a_session():
    async def timeline(simulation: Simulation) -> None:
        simulation.network.nodes["us-east-1"].up = False
        await trio.sleep(ATTACH_PATIENCE_S + 1.0)
        await simulation.network.restart("us-east-2", down_s=1000)

    simulation = simulate(timeline, config=one_shard(1000.0), beats=3)
    sent = Counter(event.heartbeat.sender for event in simulation.of(Sent))
    assert sent == {"us-east-at-us-east-2": 1, "us-east-at-us-east-3": 3}
    assert simulation.troubles.keys() == {
        f"us-east-{place}-us-east-{node}" for place in ("at", "outside") for node in (1, 2)
    }
    assert all(simulation.troubles.values())


def test_unsettled_heartbeats_of_an_earlier_run_are_looked_up_and_void():
    simulation = simulate(quiet, config=two_nodes(), resume=3)
    assert len(simulation.of(Resumed)) == 3
    assert all(event.at >= event.heartbeat.due_at + 8 for event in simulation.of(Resumed)), "it is known now"
    left = {event.heartbeat.id for event in simulation.of(Resumed)}
    settled = [one for one in simulation.settled() if one.heartbeat in left]
    assert {one.verdict for one in settled} == {Verdict.VOID}
    assert {one.stored for one in settled} == {False}
    assert simulation.pages() == []


def test_an_agent_that_only_sends_to_others_names_a_failed_heartbeat_to_one_that_only_receives():
    east, asia = agents = send_one_way()
    assert [bool(agent.plan.remote_receivers) for agent in agents] == [True, False]
    assert [bool(agent.plan.remote_senders) for agent in agents] == [False, True]
    assert east.of(FailedElsewhere) == []
    assert {type(event.heartbeat) for event in east.of(Sent)} == {Heartbeat}, "the report is for others"
    assert [event.heartbeat for event in asia.of(FailedElsewhere)] == [FAILED]
    assert set(asia.verdicts()) == {Verdict.DELIVERED}


FAILED = heartbeat_id("e0", CanaryName("us-east-at-us-east-1"), 7)


def send_one_way(for_s: float = 4.0, renew_s: float = 180.0, build: Build = GOOD) -> list[Simulation]:
    """Run an agent that sends and one that only receives, and which ends first."""
    regions = tuple(replace(region, watches=("us-east",)) for region in demo_config().regions)
    config = replace(two_nodes(renew_s), regions=regions)

    async def timeline(agents: Agents) -> None:
        for node in agents.network.nodes.values():
            node.build = build
        agents.start(config, "us-east", failed=(FAILED,))
        stop_receiving = agents.start(config, "singapore")
        await trio.sleep(for_s)
        with trio.fail_after(30.0):
            await stop_receiving()

    return simulate_agents(config, timeline)


def test_a_slow_heartbeat_of_another_agent_may_arrive_over_a_replaced_session():
    _, asia = send_one_way(12.0, 10.0, Build("slow", delay_s=(2.0, 2.0)))
    assert len(asia.of(Attached)) > len(asia.plan.canaries)
    assert set(asia.verdicts()) == {Verdict.DELIVERED}


def test_an_agent_ends_although_another_one_still_sends_heartbeats_that_do_not_arrive():
    _, asia = send_one_way(build=Build("lossy", dropped=0.5))
    assert Verdict.UNDELIVERED in asia.verdicts()


@pytest.mark.parametrize("way", [None, 0, 1])
def test_the_agents_network_is_down_if_a_control_target_answers_in_none_of_the_ways_to_the_shards(
    way: int | None, monkeypatch
):
    """One shard may be reached directly, and another one through a proxy."""

    def ways_to(shards, network) -> list:
        assert [shard.name for shard in shards] == ["us-east", "singapore"]
        return [partial(dial, number) for number in range(2)]

    async def dial(number: int, host: str, port: int) -> trio.abc.HalfCloseableStream:
        assert (host, port) == ("10.0.0.1", 53)
        if number not in working:
            raise ConnectionRefusedError
        return memory_stream_pair()[0]

    async def timeline(simulation: Simulation) -> None:
        for node in simulation.network.nodes.values():
            node.up = False
        await trio.sleep(1)
        working.intersection_update({way})
        await trio.sleep(4)

    working = {0, 1}
    monkeypatch.setattr(parts, "ways_to", ways_to)
    config = own_regions()
    simulation = simulate(
        timeline, config=replace(config, agent=replace(config.agent, control=("tcp://10.0.0.1:53",)))
    )
    assert {event.reason for event in simulation.of(Stalled)} == (
        {"own network is down: no answer from control target tcp://10.0.0.1:53"} if way is None else set()
    )


def test_a_wrong_clock_of_the_machine_is_reported_after_the_configured_time():
    class Network(MemoryNetwork):
        dates = ServerDates()

    async def timeline(simulation: Simulation) -> None:
        network = simulation.network
        for _ in range(6):
            date = {"date": formatdate(network.wall() - 30.0, usegmt=True)}
            for server in ("one", "two"):
                network.dates.note(server, date, trio.current_time())
            await trio.sleep(1)

    config = own_regions()
    config = replace(config, agent=replace(config.agent, void_alarm_s=3.0))
    simulation = simulate(timeline, config=config, network=Network)
    (wrong,) = simulation.of(ClockWrong)
    assert wrong.at - wrong.since_at == pytest.approx(3.0, abs=0.5)


# --- outsiders ----------------------------------------------------------------------------------------------


def outsiders(simulation: Simulation) -> set[str]:
    return {canary.name for canary in simulation.plan.canaries if not canary.member}


def test_a_heartbeat_that_an_outsider_receives_is_reported():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(3)
        simulation.network.nodes["us-east-2"].build = Build("leaky", leaks=True)
        await trio.sleep(3)

    simulation = simulate(timeline, config=two_nodes())
    told = {(event.heartbeat, event.receiver) for event in simulation.of(Received)}
    leaked = {(one.message, one.user) for one in simulation.network.leaked}
    assert {user for _, user in leaked} == {"us-east-outside-us-east-2"}
    assert leaked == {(message, user) for message, user in told if user in outsiders(simulation)}


# --- renewed sessions ---------------------------------------------------------------------------------------


def attachments(simulation: Simulation) -> dict[str, list[Attached]]:
    found: dict[str, list[Attached]] = {canary.name: [] for canary in simulation.plan.canaries}
    for event in simulation.of(Attached):
        found[event.canary].append(event)
    return found


def test_renewing_the_sessions_neither_loses_nor_duplicates_a_heartbeat(renewing):
    simulation, _ = renewing
    assert len(simulation.of(Sent)) > COPIES_MAX
    for first, second, *later in attachments(simulation).values():
        assert second.at - first.at <= 20.5
        assert len(later) >= 2
        assert len({first.connection, second.connection, later[0].connection}) == 3
        assert later[0].at - second.at == pytest.approx(20.0, abs=1.0)
    ages = [second.at - first.at for first, second, *_ in attachments(simulation).values()]
    assert max(ages) - min(ages) > 5, "all sessions have the same age"
    assert simulation.of(Detached) == []
    assert set(simulation.verdicts()) == {Verdict.DELIVERED}
    assert not any(one.flags for one in simulation.settled())
    told = Counter((event.heartbeat, event.receiver) for event in simulation.of(Received))
    assert set(told.values()) == {1}
    twice = Counter((one.message, one.user) for one in simulation.network.deliveries)
    assert max(twice.values()) == 2, "no heartbeat arrived while a test client had two sessions"


def test_a_replaced_session_is_closed_soon_after_the_overlap(renewing):
    simulation, seen = renewing
    for canary in simulation.plan.canaries:
        doubled = sum(users[canary.name] == 2 for users in seen)
        renewals = len(attachments(simulation)[canary.name]) - 1
        assert renewals * OVERLAP_S * 10 <= doubled <= renewals * (OVERLAP_S + 1.0) * 10
        assert max(users[canary.name] for users in seen) == 2


@pytest.mark.slow
def test_duplicates_are_reported_also_while_a_canary_has_two_sessions():
    async def timeline(simulation: Simulation) -> None:
        for node in simulation.network.nodes.values():
            node.build = Build("twice", duplicated=1.0)
        await trio.sleep(45)

    simulation = simulate(timeline, config=one_shard(10.0))
    told = Counter((event.heartbeat, event.receiver) for event in simulation.of(Received))
    assert set(told.values()) == {2}
    assert all(Flag.DUPLICATED in one.flags for one in simulation.settled())


@pytest.mark.slow
def test_a_failed_renewal_is_not_reported_and_is_tried_again():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(1)
        simulation.network.nodes["us-east-1"].build = Build("no newcomers", helloless=True)
        await trio.sleep(25)
        simulation.network.nodes["us-east-1"].build = GOOD
        await trio.sleep(25)

    simulation = simulate(timeline, config=one_shard(10.0))
    there = [found for name, found in attachments(simulation).items() if name.endswith("-us-east-1")]
    assert len(there) == 2
    for first, second, *_ in there:
        assert first.at < 1 or first.at < second.at
        assert second.at > 26
    assert simulation.of(Detached) == []
    assert set(simulation.verdicts()) == {Verdict.DELIVERED}


def test_a_session_that_ends_during_its_renewal_is_reported_as_detached():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(1)
        simulation.network.nodes["us-east-1"].build = Build("no newcomers", helloless=True)
        await trio.sleep(12)
        await simulation.network.restart("us-east-1", 0.5, GOOD)
        await trio.sleep(2)

    simulation = simulate(timeline, config=two_nodes(10.0))
    left = {event.canary for event in simulation.of(Detached) if event.at < 13.1}
    assert left == {name for name in attachments(simulation) if name.endswith("-us-east-1")}


@pytest.mark.slow
def test_a_fault_of_old_sessions_does_not_affect_new_sessions():
    async def timeline(simulation: Simulation) -> None:
        for node in simulation.network.nodes.values():
            node.build = Build("forgetful", deaf_after_s=RENEW_S / 2)
        await trio.sleep(2.25 * RENEW_S)

    simulation = simulate(timeline, config=one_shard(RENEW_S))
    verdicts = simulation.verdicts()
    assert set(verdicts) == {Verdict.DELIVERED, Verdict.UNDELIVERED}
    assert 0.3 < verdicts[Verdict.UNDELIVERED] / sum(verdicts.values()) < 0.7
    assert simulation.disagreements() == []


# --- why a session ended ------------------------------------------------------------------------------------


@pytest.mark.parametrize(("code", "violation"), [(1001, False), (1000, True)])
def test_the_end_of_a_session_reports_whether_the_shard_broke_its_protocol(code: int, violation: bool):
    """`tests/drivers/stream/test_stream.py` has the other ways in which a session ends."""

    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(1)
        await simulation.network.restart("us-east-1", 0.5, code=code)

    first = {
        event.canary: event.violation
        for event in reversed(simulate(timeline, config=two_nodes()).of(Detached))
    }
    assert first == {"us-east-at-us-east-1": violation, "us-east-outside-us-east-1": violation}


# --- faults of the agent itself -----------------------------------------------------------------------------


class Failing(MemoryNetwork):
    """A network on which every new connection fails with `error`, once it is set."""

    error: OSError | None = None

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        if self.error is not None:
            raise self.error
        return await super().dial(host, port)

    def transport(self) -> httpx.AsyncBaseTransport:
        chat = super().transport()

        async def handle(request: httpx.Request) -> httpx.Response:
            if self.error is not None:
                raise httpx.ConnectError("no connection", request=request) from self.error
            return await chat.handle_async_request(request)

        return httpx.MockTransport(handle)


def without_file_descriptors(since_s: float, for_s: float, then_s: float, config=None) -> Simulation:
    async def timeline(simulation: Simulation) -> None:
        if since_s:
            await trio.sleep(since_s)
        simulation.network.error = OSError(errno.EMFILE, "Too many open files")
        await trio.sleep(for_s)
        simulation.network.error = None
        await trio.sleep(then_s)

    return simulate(timeline, config=config, network=Failing)


def test_a_lack_of_file_descriptors_is_reported_as_the_agents_own_fault():
    simulation = without_file_descriptors(3, 8, 4, two_nodes())
    assert {stalled.reason for stalled in simulation.of(Stalled)} == {
        "this machine cannot connect: Too many open files"
    }
    stalls = [stalled.at for stalled in simulation.of(Stalled)]
    assert min(after - before for before, after in itertools.pairwise(stalls)) > 0.99
    assert simulation.of(Refused) == []
    assert simulation.pages() == []
    assert simulation.incidents() == []
    assert set(simulation.verdicts()) == {Verdict.DELIVERED, Verdict.VOID}
    void = {one.reason for one in simulation.settled() if one.verdict is Verdict.VOID}
    assert void == {"this machine cannot connect: Too many open files"}


def test_a_session_that_cannot_open_without_file_descriptors_is_no_fault_of_the_shard():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(3)
        simulation.network.error = OSError(errno.EMFILE, "Too many open files")
        await simulation.network.restart("us-east-1", down_s=0.5)
        await trio.sleep(15)
        simulation.network.error = None
        await trio.sleep(10)

    simulation = simulate(timeline, network=Failing)
    left = {event.reason for event in simulation.of(Detached) if event.at > simulation.of(Stalled)[0].at}
    assert "this machine cannot connect: Too many open files" in left
    assert simulation.pages() == []
    assert simulation.incidents() == []


def test_an_agent_without_file_descriptors_at_the_start_waits_and_reports_it():
    simulation = without_file_descriptors(0, 8, 4, two_nodes())
    assert simulation.of(Stalled)
    assert Verdict.DELIVERED in simulation.verdicts()


@pytest.mark.slow
def test_a_fault_of_the_agent_that_lasts_is_reported_as_blind():
    simulation = without_file_descriptors(3, 65, 12)
    blind, over = simulation.of(Blind)
    assert (blind.over, over.over) == (False, True)
    assert blind.at - blind.since_at == pytest.approx(60.0, abs=2.0)
    assert simulation.pages() == []


def test_two_broken_channels_of_24_are_paged_and_named_within_a_minute():
    broken = ("canary:heartbeats-10", "canary:heartbeats-20")

    class Partitioned(MemoryNetwork):
        def _is_withheld(self, origin, held, event):
            return event["cid"] in broken

    async def timeline(simulation: Simulation) -> None:
        with trio.move_on_after(60):
            while not simulation.incidents():  # noqa: ASYNC110
                await trio.sleep(1)

    config = one_shard()
    config = replace(config, shards=(replace(config.shards[0], channel_count=24),))
    opened = simulate(timeline, config=config, network=Partitioned).incidents()[0]
    assert [rule.conjunctions[0] for rule in opened.incident.scope.rules] == [
        (("channel", ",".join(broken)),)
    ]
