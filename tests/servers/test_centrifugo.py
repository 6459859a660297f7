"""A fleet on a real Centrifugo cluster of two nodes that share a Redis.

One fleet watches while the tests cause one fault after the other. `CANARY_SERVERS=full` first watches a
healthy server for ten minutes, then causes every fault three times and prints the figures.
"""

import runpy
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
import trio

from canary.config import Entry, Secret, Shard
from canary.conformance import CHECKS, Rig, Standing, name_of, run_check
from canary.drivers import SessionEnded, Unauthorized
from canary.drivers.centrifugo import CAPABILITIES, open_driver
from canary.drivers.centrifugo.logins import TOKEN_LIFE_S
from canary.drivers.network import Sockets
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId, Shape
from tests.servers.centrifugo import API_KEY, AUDIENCE, ISSUER, Centrifugo, publish_proxy
from tests.servers.fleet import FULL, QUICK_CHECKS, ROUNDS, Fleet, fleet_on, tell, watching
from tests.servers.functions import listing, not_working, switched_off, watch_healthy
from tests.support.proving import HANG_S, ROOT, Json

pytestmark = pytest.mark.servers

HEALTHY_S = 600.0 if FULL else 10.0
SAID_WITHIN_S = 8.0
DETACHED_WITHIN_S = 20.0
"""A node may take ten seconds to restart before its canaries are reported as detached."""
HEALED_WITHIN_S = 200.0
"""An incident that returns is kept open twice as long as before, and six incidents follow each other here."""
N2 = ["receiver.node", "n2"]
PUBLICATIONS = 400
"""More than the 300 that Centrifugo recovers at once by default, and fewer than its history keeps here."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Centrifugo]:
    with Centrifugo(tmp_path_factory.mktemp("centrifugo") / "cluster") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory, cluster: Centrifugo) -> Iterator[Fleet]:
    config = watching("centrifugo", cluster.urls, audience=AUDIENCE, issuer=ISSUER)
    place = tmp_path_factory.mktemp("centrifugo") / "fleet"
    with fleet_on(place, config, {"CHAT_SECRET": cluster.secret}) as fleet:
        yield fleet


# --- the driver alone ---------------------------------------------------------------------------------------


@pytest.fixture
def shard(cluster: Centrifugo) -> Shard:
    options = {"audience": AUDIENCE, "issuer": ISSUER}
    entries = tuple(Entry(name, url, {}, name) for name, url in cluster.urls.items())
    return Shard("chat", "here", CAPABILITIES, options, Secret(cluster.secret), "canary:alone", entries)


@pytest.fixture
def canary(shard: Shard) -> Canary:
    entry = shard.entries[0]
    return Canary(CanaryName("alone"), "here", shard.name, entry.url, sends=True, node=entry.node)


@pytest.mark.parametrize("path", ["canary/drivers/centrifugo/__init__.py", "docs/howto/acme_canary.py"])
async def test_the_driver_and_the_example_of_the_how_to_pass_the_driver_check(shard: Shard, path: str):
    driver = runpy.run_path(str(ROOT / path))
    rig = Rig(replace(shard, driver=driver["CAPABILITIES"]), driver["open_driver"], Sockets())
    checks = [check for check in CHECKS if FULL or name_of(check) in (*QUICK_CHECKS, "replayed")]
    results = [await run_check(check, rig) for check in checks]
    assert [result for result in results if result.standing is Standing.FAILED] == []


async def test_a_heartbeat_is_stored_and_replayed_although_more_are_missing_than_the_server_recovers(
    shard: Shard, canary: Canary
):
    beats = [
        Heartbeat(
            HeartbeatId(f"e1.alone.{seq}"), canary.name, shard.name, seq, trio.current_time(), time.time(),
            Shape(shard.channel, "large"),
        )
        for seq in range(PUBLICATIONS)
    ]  # fmt: skip
    async with open_driver(shard, "alone", 1.0) as driver:
        await driver.prepare([canary])
        async with driver.attach(canary):
            for heartbeat in beats:
                await driver.send(canary, heartbeat)
        asked = [beats[0], beats[-1]]
        for found in (await driver.stored(canary, asked), await driver.replayed(canary, asked, 0.0)):
            assert (found.ids, found.unknown) == ({heartbeat.id for heartbeat in asked}, set())


async def test_one_request_shows_that_a_heartbeat_is_stored_and_replayed(shard: Shard, canary: Canary):
    heartbeat = Heartbeat(
        HeartbeatId("e1.alone.1"), canary.name, shard.name, 1, trio.current_time(), time.time(),
        Shape(shard.channel),
    )  # fmt: skip
    async with open_driver(shard, "alone", 1.0) as driver, driver.attach(canary) as session:
        assert await driver.has_all(canary, [heartbeat]) is None
        await driver.send(canary, heartbeat)
        assert (await anext(session.receipts())).heartbeat == heartbeat.id
        assert await driver.has_all(canary, [heartbeat]) == session.node


@pytest.mark.parametrize("option", ["audience", "issuer"])
async def test_a_token_without_the_claim_that_the_server_demands_is_reported(
    shard: Shard, canary: Canary, option: str
):
    options = {name: value for name, value in shard.options.items() if name != option}
    async with open_driver(replace(shard, options=options), "alone", 1.0) as driver:
        with pytest.raises(Unauthorized, match=f"`{option}`"):
            await driver.prepare([canary])


async def test_the_server_accepts_the_tokens_of_a_program(shard: Shard, canary: Canary, tmp_path: Path):
    secret = tmp_path / "secret"
    secret.write_text(shard.secret.reveal())
    claims = f"'sub': sys.argv[2], 'aud': '{AUDIENCE}', 'iss': '{ISSUER}'"
    code = f"import jwt, sys; print(jwt.encode({{{claims}}}, jwt.Key.from_secret(open(sys.argv[1]).read())))"
    command = (sys.executable, "-c", code, str(secret), "{user}")
    async with open_driver(replace(shard, secret=Secret(""), token_command=command), "alone", 1.0) as driver:
        await driver.prepare([canary])
        secret.write_text("another secret of at least 32 characters")
        await driver.prepare([canary])  # the first token is kept
    async with open_driver(replace(shard, secret=Secret(""), token_command=command), "alone", 1.0) as driver:
        with pytest.raises(Unauthorized, match="`token_command` of shard `chat`"):
            await driver.prepare([canary])


class ClockBehind(Sockets):
    """The network of a machine whose clock is so far behind that its tokens expire in 2 s."""

    def wall(self) -> float:
        return super().wall() - TOKEN_LIFE_S + 2.0


@pytest.mark.long
async def test_a_session_ends_25_s_after_its_token_expired(shard: Shard, canary: Canary):
    began_at = trio.current_time()
    async with (
        open_driver(shard, "alone", 1.0, ClockBehind(shard=shard)) as driver,
        driver.attach(canary) as session,
    ):
        with trio.fail_after(HANG_S), pytest.raises(SessionEnded, match="expired"):
            await anext(session.receipts())
    assert trio.current_time() - began_at > 25


# --- functions ----------------------------------------------------------------------------------------------


def probing(cluster: Centrifugo, namespace: str = "probes", key: str = API_KEY) -> tuple[str, dict[str, str]]:
    """Return the configuration that lists all functions, and its environment."""
    keys = {"channel": f"{namespace}:functions", "proxied_channel": "app:canary", "server_key_env": "API_KEY"}
    functions = listing(CAPABILITIES.functions)
    config = watching("centrifugo", cluster.urls, functions, audience=AUDIENCE, issuer=ISSUER, **keys)
    return config, {"CHAT_SECRET": cluster.secret, "API_KEY": key}


def test_all_functions_of_a_healthy_server_work(cluster: Centrifugo, tmp_path: Path):
    with publish_proxy():
        assert not_working(tmp_path, *probing(cluster)) == {}


@pytest.mark.long
@pytest.mark.skipif(not FULL, reason="only with CANARY_SERVERS=full")
def test_a_failing_publish_proxy_is_named(cluster: Centrifugo, tmp_path: Path):
    with publish_proxy(500):
        found = not_working(tmp_path, *probing(cluster))
    assert {name: one["state"] for name, one in found.items()} == {"webhook": "failed"}
    assert "publish proxy of app:canary" in found["webhook"]["reason"]


@pytest.mark.long
@pytest.mark.skipif(not FULL, reason="only with CANARY_SERVERS=full")
def test_each_setting_that_the_server_lacks_is_named(cluster: Centrifugo, tmp_path: Path):
    with publish_proxy():
        found = switched_off(tmp_path, *probing(cluster, namespace="canary", key="another-key"))
    named = {
        "presence": "`join_leave`",
        "direct_message": "`allow_user_limited_channels`",
        "member_added": "`http_api.key`",
        "member_removed": "`http_api.key`",
    }
    assert found.keys() == named.keys()
    assert all(words in found[name] for name, words in named.items())


@pytest.mark.long
@pytest.mark.skipif(not FULL, reason="it takes half an hour")
def test_the_functions_of_a_healthy_server_cause_no_incident(cluster: Centrifugo, tmp_path: Path):
    with publish_proxy():
        watch_healthy(tmp_path, *probing(cluster), CAPABILITIES.functions)


# --- a fleet ------------------------------------------------------------------------------------------------


def test_a_healthy_server_causes_no_page(fleet: Fleet):
    fleet.begin()
    time.sleep(HEALTHY_S)
    print(f"\n{HEALTHY_S:g} healthy seconds: {dict(fleet.verdicts())}")
    assert fleet.events("alarm") == []
    assert set(fleet.verdicts()) == {"delivered"}


@pytest.mark.parametrize("turn", ROUNDS)
def test_a_node_without_redis_is_reported_as_neither_delivering_nor_accepting(
    cluster: Centrifugo, fleet: Fleet, turn: int
):
    """The node's websockets stay open and its health check succeeds, so only its clients can notice the
    fault.
    """
    fleet.begin()
    cluster.cut("n2")
    page = fleet.wait_page(30)
    both = {"undelivered", "unacked"}
    opened = fleet.wait(
        "incident", lambda event: {event["incident"]["kind"], *event["incident"]["also"]} == both
    )
    assert httpx.get(f"{cluster.urls['n2']}/health", trust_env=False).is_success
    fleet.wait("settled", lambda settled: settled["verdict"] == "undelivered" and settled["stored"])
    cluster.heal("n2")
    resolved = fleet.wait_resolved(HEALED_WITHIN_S)
    tell("path of n2 to Redis cut", fleet, page, opened, resolved)
    assert fleet.after_s(opened) <= SAID_WITHIN_S
    assert [["sender.node", "n2"]] in scope(opened["incident"])
    assert {event["incident"]["id"] for event in fleet.events("incident")} == {resolved["id"]}
    assert "code 100: internal server error" in {event["reason"] for event in fleet.events("unanswered")}
    assert resolved["stored"]["missed"] == 0 < resolved["stored"]["total"]
    assert "lost" not in fleet.verdicts()


@pytest.mark.parametrize("turn", ROUNDS)
def test_canaries_on_a_killed_node_are_detached(cluster: Centrifugo, fleet: Fleet, turn: int):
    fleet.begin()
    cluster.kill("n2")
    page = fleet.wait_page(DETACHED_WITHIN_S)
    opened = fleet.wait("incident")
    cluster.start("n2")
    resolved = fleet.wait_resolved(HEALED_WITHIN_S)
    tell("n2 killed", fleet, page, opened, resolved)
    assert (opened["incident"]["kind"], scope(opened["incident"])) == ("detached", [[N2]])
    assert fleet.verdicts()["detached"] > 0
    assert "lost" not in fleet.verdicts()


def scope(incident: Json) -> list[Json]:
    """Return the conjunctions that explain the incident equally well."""
    [rule] = incident["scope"]["rules"]
    conjunctions: list[Json] = rule["conjunctions"]
    return conjunctions
