"""A fleet whose canaries take turns among 24 accounts, on a chat in memory."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest
import trio
from msgspec import structs

from canary.config import Config
from canary.drivers import Unauthorized, Unreachable
from canary.events import Attached, Change, Incident, Sent, SentAs, Verdict, Visited
from canary.fleet.bugs import BugReporter
from canary.fleet.client import Client
from canary.fleet.users.spares import SpareUsers
from canary.plan import make_plan
from canary.testing.memory import LOCAL_FANOUT, Build
from tests.fleet.agents import Agents, simulate_agents
from tests.support.simulated import Simulation, demo_config, one_shard, simulate

OWN = "us-east-at-us-east-2"
FAILING = {OWN, "us-east-user-us-east-5", "us-east-user-us-east-17"}


def with_users(config: Config) -> Config:
    return replace(config, shards=(replace(config.shards[0], users=24),))


def opened(simulation: Simulation) -> list[Incident]:
    return [change.incident for change in simulation.incidents() if change.change is Change.OPENED]


async def until_incident(simulation: Simulation, within_s: float) -> None:
    with trio.move_on_after(within_s):
        while not simulation.incidents():  # noqa: ASYNC110 - in virtual time
            await trio.sleep(0.5)


def test_a_spare_user_sends_one_heartbeat_of_a_canary_over_one_further_connection():
    sockets = []

    async def timeline(simulation: Simulation) -> None:
        for _ in range(130):
            await trio.sleep(0.1)
            sockets.append(len(simulation.network.sockets("us-east")))

    simulation = simulate(timeline, config=with_users(one_shard(renew_s=1e6)))
    (visit,), (lent,) = simulation.of(Visited), simulation.of(SentAs)
    assert (visit.user, visit.can_send, visit.can_receive) == (lent.user, True, True)
    assert max(sockets) <= 7
    assert sockets[-1] == 6
    assert max(Counter(sent.heartbeat.sender for sent in simulation.of(Sent)).values()) <= 13
    assert simulation.verdicts().keys() == {Verdict.DELIVERED}
    store = simulation.network.chat(simulation.network.nodes["us-east-1"]).store
    messages = {
        name: message for channel in store.values() for name, (message, _) in channel.messages.items()
    }
    assert messages[lent.heartbeat]["user"]["id"] == "us-east-user-us-east-1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "abilities"),
    [
        ("down_users", (False, False)),
        pytest.param("deaf_users", (True, False), marks=pytest.mark.long),
        pytest.param("refused_users", (False, True), marks=pytest.mark.long),
    ],
)
def test_failing_users_are_one_incident_that_names_them_and_ends_when_they_work(fault, abilities):
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(5)
        getattr(simulation.network, fault).update(FAILING)
        await until_incident(simulation, 90)
        getattr(simulation.network, fault).clear()
        await trio.sleep(35)

    simulation = simulate(timeline, config=with_users(one_shard()))
    (incident,) = opened(simulation)
    assert (set(incident.users.names), incident.users.total) == (FAILING, 24)
    assert (incident.users.can_send, incident.users.can_receive) == abilities
    assert incident.examples[0].split(".")[1] in FAILING
    assert simulation.pages() == []
    assert simulation.incidents()[-1].change is Change.RESOLVED
    users = [session.user for session in simulation.of(Attached) if session.canary == OWN]
    assert users[-1] == ""
    assert any(users)


@pytest.mark.slow
@pytest.mark.parametrize(
    "build",
    [LOCAL_FANOUT, Build("old", deaf_after_s=4), Build("errors", failed=1.0)],
    ids=lambda one: one.name,
)
def test_a_fault_of_a_node_pages_as_without_users(build):
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(5)
        simulation.network.nodes["us-east-2"].build = build
        await trio.sleep(12)

    plain, with_turns = (simulate(timeline, config=one) for one in (one_shard(), with_users(one_shard())))
    (expected,), (incident,) = opened(plain), opened(with_turns)
    assert (incident.kind, incident.users) == (expected.kind, None)
    assert incident.scope.rules[0].conjunctions[0] == expected.scope.rules[0].conjunctions[0]
    assert incident.opened_wall <= expected.opened_wall + 1


@pytest.mark.slow
def test_a_node_is_cleared_once_its_account_has_worked_through_another():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(5)
        simulation.network.nodes["us-east-2"].build = Build("old", deaf_after_s=4)
        await trio.sleep(15)

    incident = simulate(timeline, config=with_users(one_shard())).incidents()[-1].incident
    assert incident.cleared_nodes == ("us-east-2",)


@pytest.mark.slow
@pytest.mark.long
def test_the_agent_of_another_region_names_its_deaf_users_and_no_node():
    config = with_users(demo_config())
    config = replace(config, regions=tuple(replace(one, watches=("us-east",)) for one in config.regions))
    failing = {"singapore-at-us-east-1", "us-east-user-us-east-2"}

    async def timeline(agents: Agents) -> None:
        for region in config.regions:
            agents.start(config, region.name)
        await trio.sleep(8)
        agents.network.deaf_users.update(failing)
        for agent in agents.started:
            await until_incident(agent, 100)

    home, remote = simulate_agents(config, timeline)
    assert [incident.users.names for incident in opened(home)] == [("us-east-user-us-east-2",)]
    assert [set(incident.users.names) for incident in opened(remote)] == [failing]
    assert home.pages() == remote.pages() == []


class Registry:
    """The part of a driver that creates accounts. It raises `errors[name]` for some."""

    def __init__(self, errors: dict[str, Exception]) -> None:
        self.errors, self.attempts = errors, 0

    async def add_users(self, users, creator) -> None:
        self.attempts += 1
        for user in users:
            if user.name in self.errors:
                raise self.errors[user.name]

    async def close_user(self, user) -> None:
        pass


def spare_users(registry: Registry, said: list[str]):
    plan = make_plan(with_users(one_shard()), Random(1))
    client = Client(plan.canaries[0], registry, None, None, Random(1), 180.0)
    users = [structs.replace(client.canary, name=name) for name in plan.spare_users["us-east"]]
    return SpareUsers(plan, [client], BugReporter(said.append), said.append), users


async def test_an_account_that_the_chat_refuses_to_create_is_reported_once_and_not_tested(autojump_clock):
    registry, said = Registry({"us-east-user-us-east-1": Unauthorized("no such account", "create it")}), []
    spares, (missing, other, *_) = spare_users(registry, said)
    await spares.add_all()
    assert not await spares.prepare(missing)
    assert await spares.prepare(other)
    assert not await spares.prepare(missing)
    assert registry.attempts == 3
    assert said == ["canary: not all `users` of shard us-east are tested: no such account; create it"]


async def test_an_account_that_is_down_at_the_start_fails_its_visit_and_holds_up_no_other(autojump_clock):
    spares, (down, other, *_) = spare_users(Registry({"us-east-user-us-east-1": Unreachable("HTTP 503")}), [])
    await spares.add_all()
    assert await spares.prepare(other)
    with pytest.raises(Unreachable):
        await spares.prepare(down)
