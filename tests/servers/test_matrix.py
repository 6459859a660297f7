"""A fleet on a real Synapse homeserver of four processes, as large installations run it.

One fleet watches while the tests cause one fault after the other. `CANARY_SERVERS=full` does everything three
times, with ten healthy minutes in between.
"""

import re
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import httpx
import pytest
import trio
import yaml

from canary.config import Secret, Shard, parse
from canary.drivers import Driver, Session, Unreachable
from canary.drivers.matrix import open_driver
from canary.drivers.matrix.homeserver import NEWS_MAX
from canary.drivers.plugins import Drivers
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId, Shape
from tests.servers.fleet import DRIVER_CHECK, FULL, ROUNDS, Fleet, fleet_on, is_page, rules, tell, watching
from tests.servers.sending_regions import assert_both_regions_send
from tests.servers.synapse import LIMITS, Homeserver, homeserver_running
from tests.support.proving import HANG_S, ROOT, Json, canary

pytestmark = pytest.mark.servers

HEALTHY_S = 200.0 if FULL else 60.0
INCONCLUSIVE, TRIES = 3, 3
"""On a machine that is too busy to judge, the check reports that and recommends another one."""
COMMAND_S = 120.0
"""Time limit of a command of the how-to. On an idle machine each needs a tenth of it."""
PAGE_WITHIN_S, SCOPE_WITHIN_S = (8.0, 10.0) if FULL else (HANG_S, HANG_S)
"""The second counts from the PAGE.

They are bars only in a full run, because the gate may have a busy machine.
"""
HEALED_WITHIN_S = 90.0


@pytest.fixture(scope="module")
def homeserver(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Homeserver]:
    with homeserver_running(tmp_path_factory.mktemp("matrix") / "homeserver") as homeserver:
        yield homeserver


@pytest.fixture(scope="module")
def config(homeserver: Homeserver) -> str:
    nodes = {name: homeserver.urls[name] for name in ("gw1", "gw2")}
    return watching("matrix", nodes, admin_url=homeserver.admin_url)


@pytest.fixture(scope="module", params=ROUNDS)
def turn(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture(scope="module")
def fleet(
    tmp_path_factory: pytest.TempPathFactory, homeserver: Homeserver, config: str, turn: int
) -> Iterator[Fleet]:
    """Each round has a new fleet, because a failure that returns keeps the incident open for twice as
    long.
    """
    place = tmp_path_factory.mktemp("matrix") / "fleet"
    with fleet_on(place, config, {"CHAT_SECRET": homeserver.secret}) as fleet:
        yield fleet


def test_the_configuration_of_the_how_to_passes_a_check(homeserver: Homeserver, tmp_path: Path):
    page = (ROOT / "docs" / "howto" / "matrix.md").read_text()
    (settings,), (_, config, _) = (
        re.findall(rf"```{kind}\n(.*?)```", page, re.DOTALL) for kind in ("yaml", "toml")
    )
    assert yaml.safe_load(settings) == LIMITS
    here = {"10.0.0.10:8008": homeserver.admin_url, "10.0.0.11:8083": homeserver.urls["gw1"]}
    for there, url in (here | {"10.0.0.12:8083": homeserver.urls["gw2"]}).items():
        config = config.replace(f"http://{there}", url)
    (tmp_path / "regions.toml").write_text(config)
    commands = re.findall(r"^    canary (.*?) +#", page, re.MULTILINE)
    assert commands == ["config", "check", "run --for 2m"]
    for command in commands:
        words = command.replace("2m", "12s").split()
        for _ in range(TRIES):
            done = canary(
                *words,
                within_s=COMMAND_S,
                cwd=tmp_path,
                secret=homeserver.secret,
                SYNAPSE_SECRET=homeserver.secret,
            )
            if done.code != INCONCLUSIVE:
                break
        assert done.code == 0, done.stdout + done.stderr
        print(f"\n$ canary {command}\n{done.stdout}")


def test_the_driver_passes_the_driver_check(homeserver: Homeserver):
    nodes = [f"{name}={url}" for name, url in homeserver.urls.items()]
    options = ["--driver", "matrix", "--set", f"admin_url={homeserver.admin_url}", "--secret-env", "KEY"]
    done = canary(
        *DRIVER_CHECK, *nodes, *options, within_s=300, secret=homeserver.secret, KEY=homeserver.secret
    )
    assert done.code == 0, done.stdout + done.stderr


def test_a_healthy_server_causes_no_page(fleet: Fleet):
    fleet.begin()
    time.sleep(HEALTHY_S)
    print(f"\n{HEALTHY_S:g} healthy seconds: {dict(fleet.verdicts())}")
    assert fleet.events("alarm", is_page) == []
    assert fleet.verdicts()["delivered"] >= 3.5 * HEALTHY_S  # of 4 a second
    assert {event["settled"][0]["labels"]["sender"]["build"] for event in fleet.events("closed")} == {
        "Synapse/1.167.1"
    }


async def prepare(driver: Driver, canaries: list[Canary]) -> None:
    """Try again as an agent does: a busy Synapse needs longer for a new room than a call may take."""
    with trio.fail_after(HANG_S):
        while True:
            try:
                return await driver.prepare(canaries)
            except Unreachable:
                await trio.sleep(1)


def unheard(fleet: Fleet, receiver: str) -> set[str]:
    """Return the heartbeats that were given up as missing and did not arrive later either."""
    heard = {event["heartbeat"] for event in fleet.events("received") if event["receiver"] == receiver}
    return {event["heartbeat"]["id"] for event in fleet.events("closed")} - heard


def is_about_gw2(changed: Json) -> bool:
    return rules(changed["incident"]) == [[["receiver.node", "gw2"]]]


async def test_a_gateway_without_redis_delivers_nothing_new_until_it_is_reconnected(
    homeserver: Homeserver, fleet: Fleet, config: str, turn: int
):
    shard = parse(config, {"CHAT_SECRET": homeserver.secret}, Path.read_text, Drivers()).shard("chat")
    async with witness_on(shard, f"witness-{turn}") as witness:
        await trio.to_thread.run_sync(fleet.begin)
        with homeserver.cut("gw2"):
            page = await trio.to_thread.run_sync(fleet.wait_page, 30)
            # Senders on gw2 wait for an answer, so at first the route between the gateways may be an equally
            # good explanation.
            named = await trio.to_thread.run_sync(fleet.wait, "incident", is_about_gw2, SCOPE_WITHIN_S)
            await witness.say_more_than_fits_into_an_answer()
            assert witness.heard == []
        resolved = await trio.to_thread.run_sync(fleet.wait_resolved, HEALED_WITHIN_S)
        tell("path of gw2 to Redis cut", fleet, page, named, resolved)
        assert unheard(fleet, "here-at-gw2") == set()
        assert witness.heard == [heartbeat.id for heartbeat in witness.said]
        replayed = await witness.driver.replayed(witness.receiver, witness.said, 0.0)
    assert replayed.ids == set(witness.heard)
    assert fleet.after_s(page) <= PAGE_WITHIN_S
    assert named["incident"]["kind"] == "undelivered"
    assert resolved["stored"]["missed"] == 0 < resolved["stored"]["total"]
    assert "lost" not in fleet.verdicts()


def test_a_homeserver_without_redis_acknowledges_nothing_and_loses_nothing(
    homeserver: Homeserver, fleet: Fleet
):
    fleet.begin()
    with homeserver.without_redis():
        page = fleet.wait_page(30)
        opened = fleet.wait("incident")
    resolved = fleet.wait_resolved(HEALED_WITHIN_S)
    tell("Redis stopped", fleet, page, opened, resolved)
    assert (opened["incident"]["kind"], rules(opened["incident"])) == ("unacked", [[]])
    assert "lost" not in {resolved["kind"], *resolved["also"], *fleet.verdicts()}


def test_canaries_on_a_killed_gateway_are_detached(homeserver: Homeserver, fleet: Fleet):
    fleet.begin()
    with homeserver.killed("gw2"):
        page = fleet.wait_page(30)
        opened = fleet.wait("incident")
    resolved = fleet.wait_resolved(HEALED_WITHIN_S)
    tell("gw2 killed", fleet, page, opened, resolved)
    assert opened["incident"]["kind"] == "detached"
    assert is_about_gw2(opened)
    assert fleet.verdicts()["detached"] > 0
    assert "lost" not in fleet.verdicts()


async def test_a_changed_secret_replaces_the_password_of_a_user(homeserver: Homeserver, config: str):
    shard = parse(config, {"CHAT_SECRET": homeserver.secret}, Path.read_text, Drivers()).shard("chat")
    secrets = [homeserver.secret]
    renewed = replace(shard, secret=Secret(homeserver.secret, lambda: secrets[-1]))
    (entry, _) = shard.entries
    user = Canary(CanaryName("renewed"), "here", shard.name, entry.url, True, node=entry.name)
    async with open_driver(renewed, "renewed", 1.0) as driver:
        await prepare(driver, [user])
        secrets.append("another secret")
        token = driver._accounts[user.name].token
        async with httpx.AsyncClient(trust_env=False, headers={"Authorization": f"Bearer {token}"}) as client:
            (await client.post(f"{homeserver.admin_url}/_matrix/client/v3/logout")).raise_for_status()
        async with driver.attach(user):
            pass
    async with open_driver(renewed, "renewed", 1.0) as driver:  # as after a restart
        await prepare(driver, [user])


async def test_synapse_refuses_floats_and_repeats_its_answer_to_an_identical_sync(
    homeserver: Homeserver, config: str
):
    """The driver writes no floats, and never makes two identical requests."""
    shard = parse(config, {"CHAT_SECRET": homeserver.secret}, Path.read_text, Drivers()).shard("chat")
    (entry, _) = shard.entries
    user = Canary(CanaryName("plain"), "here", shard.name, entry.url, True, node=entry.name)
    async with open_driver(shard, "plain", 1.0) as driver:
        await prepare(driver, [user])
        token = driver._accounts[user.name].token
    async with httpx.AsyncClient(
        base_url=f"{entry.url}/_matrix/client/v3",
        headers={"Authorization": f"Bearer {token}"},
        trust_env=False,
        timeout=HANG_S,
    ) as client:
        room = (await client.post("/createRoom", json={})).json()["room_id"]

        async def say(number: float) -> httpx.Response:
            content = {"msgtype": "m.notice", "body": "text", "number": number}
            return await client.put(f"/rooms/{room}/send/m.room.message/{number}", json=content)

        async def sync(**since: str) -> tuple[list[int], str]:
            # Only a message ends the wait, however long it takes to reach this gateway.
            only = '{"presence": {"types": []}, "account_data": {"types": []}}'
            query = {"filter": only, "timeout": "60000", **since}
            answer = (await client.get("/sync", params=query)).json()
            joined = answer.get("rooms", {}).get("join", {})
            events = joined[room]["timeline"]["events"] if room in joined else []
            numbers = [event["content"]["number"] for event in events if event["type"] == "m.room.message"]
            return numbers, answer["next_batch"]

        refused = await say(1.5)
        assert (refused.status_code, refused.json()["errcode"]) == (400, "M_BAD_JSON")
        assert (await say(0)).is_success
        heard, since = await sync()
        while not heard:  # the events of the new room reach the gateway one after the other
            heard, since = await sync(since=since)
        for number in (1, 2):
            assert (await say(number)).is_success
            assert (await sync(since=since))[0] == [1]


# --- another client in the same rooms -----------------------------------------------------------------------


@dataclass
class Witness:
    """One canary on each gateway. No fleet judges its heartbeats."""

    driver: Driver
    sender: Canary
    receiver: Canary
    channel: str
    said: list[Heartbeat] = field(default_factory=list)
    heard: list[HeartbeatId] = field(default_factory=list)

    async def say_more_than_fits_into_an_answer(self) -> None:
        for seq in range(NEWS_MAX + 10):
            name = HeartbeatId(f"e1.{self.sender.name}.{seq}")
            now, shape = trio.current_time(), Shape(self.channel)
            heartbeat = Heartbeat(name, self.sender.name, self.sender.shard, seq, now, time.time(), shape)
            await self.driver.send(self.sender, heartbeat)
            self.said.append(heartbeat)

    async def listen(self, session: Session) -> None:
        async for receipt in session.receipts():
            self.heard.append(receipt.heartbeat)


@asynccontextmanager
async def witness_on(shard: Shard, name: str) -> AsyncIterator[Witness]:
    here, there = (
        Canary(CanaryName(f"{name}-at-{entry.name}"), "here", shard.name, entry.url, True, node=entry.name)
        for entry in shard.entries
    )
    async with open_driver(shard, name, 1.0) as driver:
        await prepare(driver, [here, there])
        async with driver.attach(there) as session, trio.open_nursery() as nursery:
            witness = Witness(driver, here, there, shard.channel)
            nursery.start_soon(witness.listen, session)
            yield witness
            nursery.cancel_scope.cancel()


@pytest.mark.long
def test_two_regions_send(homeserver: Homeserver, tmp_path: Path):
    nodes = {"a": homeserver.urls["gw1"], "b": homeserver.urls["gw2"]}
    keys = {"send_from": "all", "period": "3s", "channel": "canary:two"}
    config = watching("matrix", nodes, admin_url=homeserver.admin_url, **keys)
    assert_both_regions_send(config, homeserver.secret, tmp_path)
