"""The XMPP driver, and a fleet that uses it, on a real ejabberd cluster of two nodes and a real prosody.

`CANARY_SERVERS=full` watches each server for ten healthy minutes, causes every fault three times and prints
the figures.
"""

import os
import signal
import socket
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from canary.config import Secret, Shard
from canary.drivers import AttachError, SendRefused, SessionEnded, Unauthorized, probes
from canary.drivers.network import Sockets
from canary.drivers.xmpp import CAPABILITIES, open_driver
from canary.events import Canary, CanaryName, Heartbeat, Shape
from canary.wire import heartbeat_id
from tests.servers import ejabberd, prosody
from tests.servers.ejabberd import TICK_S, Ejabberd, ejabberd_running
from tests.servers.fleet import DRIVER_CHECK, FULL, ROUNDS, Fleet, fleet_on, is_page, rules, watching
from tests.servers.functions import listing, not_working
from tests.servers.prosody import Prosody, prosody_running
from tests.servers.sending_regions import assert_both_regions_send
from tests.support.proving import Json, canary

pytestmark = pytest.mark.servers

HEALTHY_S = 600.0 if FULL else 10.0
"""How long the test of a healthy server lasts."""
BEFORE_S = 6.0
"""How long a fleet watches a healthy server before a fault."""
PAGE_WITHIN_S = 8.0
PARTITION_S = 16.0
DOWN_S = 7.0
"""How long a node is down: longer than a period and the deadline, because ejabberd delivers the missed
messages at the next login.

A busy machine needs some ten seconds more to start it. Together that is less than
`session_down`, so it causes no page.
"""
PASSWORD = "the password of the canaries"

BEATS = """
fleet = "drill"
[heartbeat]
period = "1s"
deadline = "5s"
[detection]
resolve_hold = "5s"
session_down = "30s"
[regions.here]
watches = SHARDS
"""
ONE_TO_ONE = f"""
[shards.ejabberd]
region = "here"
driver = "xmpp"
domain = "{ejabberd.DOMAIN}"
secret_env = "XMPP_PASSWORD"
[shards.ejabberd.nodes]
n1 = "{ejabberd.URLS["n1"]}"
n2 = "{ejabberd.URLS["n2"]}"
"""
IN_ROOMS = (
    ONE_TO_ONE.replace("shards.ejabberd", "shards.ejabberd-rooms")
    .replace("secret_env", f'rooms = "{ejabberd.ROOMS}"\nsecret_env')
    .replace("n1 =", "n1-rooms =")
    .replace("n2 =", "n2-rooms =")
)
PROSODY = f"""
[shards.prosody]
region = "here"
driver = "xmpp"
domain = "{prosody.DOMAIN}"
secret_env = "XMPP_PASSWORD"
url = "{prosody.URL}"
min_nodes = 1
"""
PROSODY_ROOMS = PROSODY.replace("shards.prosody", "shards.prosody-rooms").replace(
    "secret_env", f'rooms = "{prosody.ROOMS}"\nsecret_env'
)


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ejabberd]:
    with ejabberd_running(tmp_path_factory.mktemp("ejabberd") / "cluster") as cluster:
        yield cluster


@pytest.fixture
def cluster(started: Ejabberd) -> Ejabberd:
    """Return the cluster. If the previous test split it, join its nodes first."""
    if started.parted:
        started.heal()
    return started


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prosody]:
    with prosody_running(tmp_path_factory.mktemp("prosody") / "server") as server:
        yield server


# --- the driver alone ---------------------------------------------------------------------------------------


class Breakable(Sockets):
    """A network whose connections the test can break."""

    def __init__(self) -> None:
        super().__init__()
        self._last = socket.socket()

    def __enter__(self) -> Breakable:
        return self

    def __exit__(self, *_: object) -> None:
        self._last.close()

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        stream = await super().dial(host, port)
        assert isinstance(stream, trio.SocketStream)
        self._last.close()
        # The driver takes the socket out of the stream, so the test keeps a copy of its descriptor.
        self._last = socket.socket(fileno=os.dup(stream.socket.fileno()))
        return stream

    def break_last(self, unfinished: bytes = b"") -> None:
        """Break the newest connection, after these last bytes of the client."""
        self._last.sendall(unfinished)
        self._last.shutdown(socket.SHUT_RDWR)


SERVERS = [
    (ejabberd.DOMAIN, ejabberd.ROOMS, ejabberd.URLS["n1"]),
    (prosody.DOMAIN, prosody.ROOMS, prosody.URL),
]


def shard_of(domain: str, rooms: str, password: str = PASSWORD) -> Shard:
    options = {"domain": domain, "rooms": rooms}
    return Shard("alone", "here", CAPABILITIES, options, Secret(password), "canary:alone", ())


def beat(canary: Canary, seq: int) -> Heartbeat:
    name = heartbeat_id(f"{time.time_ns():x}", canary.name, seq)
    return Heartbeat(name, canary.name, "alone", seq, trio.current_time(), time.time(), Shape("canary:alone"))


@pytest.mark.parametrize(
    ("domain", "nodes"),
    [
        (ejabberd.DOMAIN, [f"{name}={url}" for name, url in ejabberd.URLS.items()]),
        (prosody.DOMAIN, [prosody.URL]),
    ],
)
def test_the_driver_passes_the_driver_check(
    cluster: Ejabberd, single: Prosody, domain: str, nodes: list[str]
):
    words = [
        *DRIVER_CHECK,
        *nodes,
        "--driver",
        "xmpp",
        "--secret-env",
        "XMPP_PASSWORD",
        "--set",
        f"domain={domain}",
    ]
    done = canary(*words, within_s=300, secret=PASSWORD, XMPP_PASSWORD=PASSWORD)
    assert done.code == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("domain", "rooms", "url"), SERVERS)
async def test_a_broken_connection_is_resumed_without_losing_heartbeats(
    cluster: Ejabberd, single: Prosody, domain: str, rooms: str, url: str
):
    """It uses a room, because a room keeps no messages for users who are absent."""
    speaker, hearer = (Canary(CanaryName(name), "here", "alone", url, True) for name in ("speaker", "hearer"))
    with Breakable() as network:
        async with open_driver(shard_of(domain, rooms), "drill", 1.0, network) as driver:
            await driver.prepare([speaker, hearer])
            async with driver.attach(speaker):
                async with driver.attach(hearer) as session:
                    network.break_last()
                    with pytest.raises(SessionEnded):
                        await anext(session.receipts())
                said = [beat(speaker, seq) for seq in range(3)]
                for heartbeat in said:
                    await driver.send(speaker, heartbeat)
                async with driver.attach(hearer) as session:
                    said.append(beat(speaker, 3))
                    await driver.send(speaker, said[-1])
                    with trio.fail_after(5):
                        heard = [(await anext(session.receipts())).heartbeat for _ in said]
    assert heard == [heartbeat.id for heartbeat in said]


async def test_prosody_does_not_answer_if_the_connection_broke_in_the_middle_of_a_stanza(single: Prosody):
    """The next login begins a new session."""
    hearer = Canary(CanaryName("cut-off"), "here", "alone", prosody.TCP_URL, True)
    with Breakable() as network:
        async with open_driver(shard_of(prosody.DOMAIN, ""), "drill", 1.0, network) as driver:
            await driver.prepare([hearer])
            for unfinished in (b"", b"<message><body>half of"):
                async with driver.attach(hearer) as session:
                    network.break_last(unfinished)
                    with pytest.raises(SessionEnded):
                        await anext(session.receipts())
            with pytest.raises(AttachError, match="did not complete the login within 5 s"):
                async with driver.attach(hearer):
                    pass
            async with driver.attach(hearer):
                pass


@pytest.mark.parametrize(("domain", "rooms", "url"), SERVERS)
async def test_a_wrong_password_and_a_missing_account_are_reported_differently(
    cluster: Ejabberd, single: Prosody, domain: str, rooms: str, url: str
):
    canary = Canary(CanaryName("known"), "here", "alone", url, True)
    async with open_driver(shard_of(domain, ""), "drill", 1.0) as driver:
        await driver.prepare([canary])
    async with open_driver(shard_of(domain, "", "another"), "drill", 1.0) as driver:
        with pytest.raises(Unauthorized, match="with another password; check `secret_env`"):
            await driver.prepare([canary])


# --- functions ----------------------------------------------------------------------------------------------


def test_without_mod_offline_only_the_catch_up_fails(cluster: Ejabberd, tmp_path: Path):
    """No call fails, and text messages arrive. The other functions work between the nodes."""
    functions = listing(
        ["history", "new_channel", "direct_message", "member_added", "member_removed", "catch_up"]
    )
    config = watching("xmpp", ejabberd.URLS, functions, domain=ejabberd.DOMAIN, rooms=ejabberd.ROOMS)
    config += '[probes.catch_up]\ndeadline = "5s"\n'
    with cluster.without("mod_offline"):
        found = not_working(tmp_path, config, {"CHAT_SECRET": PASSWORD})
    assert {name: (one["state"], one["kind"]) for name, one in found.items()} == {
        "catch_up": ("failed", "undelivered")
    }


async def test_an_account_that_is_not_found_is_not_taken_for_a_missing_mod_offline(cluster: Ejabberd):
    """ejabberd also finds no account while its database fails."""
    sender, away = (
        Canary(CanaryName(name), "here", "alone", ejabberd.URLS["n1"], True) for name in ("writer", "away")
    )
    post = probes.Post("p1", "canary:away", "", "text", to=away)
    async with open_driver(shard_of(ejabberd.DOMAIN, ""), "drill", 1.0) as driver:
        await driver.prepare_probes([sender], {})
        with pytest.raises(SendRefused, match="service-unavailable") as refused:
            await driver.perform(sender, post)
        assert not isinstance(refused.value, probes.FunctionOff)
        with cluster.without("mod_offline"), pytest.raises(probes.FunctionOff):
            await driver.perform(sender, post)


async def test_a_lost_contact_fails_one_list_of_channels(cluster: Ejabberd):
    user = Canary(CanaryName("lister"), "here", "alone", ejabberd.URLS["n1"], True)
    listing = probes.ListChannels("p1", "canary:listed", "")
    async with open_driver(shard_of(ejabberd.DOMAIN, ""), "drill", 1.0) as driver:
        await driver.prepare_probes([user], {})
        assert (await driver.perform(user, listing)).found
        cluster.database.query("ejabberd", "DELETE FROM rosterusers WHERE username = 'lister'")
        cluster.call("n1", "ejabberd_admin clear_cache []")
        assert [bool((await driver.perform(user, listing)).found) for _ in range(2)] == [False, True]


# --- a fleet ------------------------------------------------------------------------------------------------


@contextmanager
def calm_fleet_on(place: Path, *shards: str) -> Iterator[Fleet]:
    """Start a fleet that has watched these shards for a while without an alarm."""
    tables = [
        line.strip("[]").split(".") for shard in shards for line in shard.splitlines() if line[:1] == "["
    ]
    watched = [table[1] for table in tables if len(table) == 2]
    config = BEATS.replace("SHARDS", str(watched)) + "".join(shards)
    with fleet_on(place / "fleet", config, {"XMPP_PASSWORD": PASSWORD}) as fleet:
        time.sleep(BEFORE_S)
        check_healthy(fleet)
        yield fleet


def check_healthy(fleet: Fleet) -> None:
    assert fleet.events("alarm") == []
    assert set(fleet.verdicts()) == {"delivered"}


def wait_incident(fleet: Fleet, fault: str) -> Json:
    """Return the incident that a fault causes, and print its figures. It must be reported in time."""
    after_s = fleet.after_s(fleet.wait_page(30))
    incident: Json = fleet.wait("incident")["incident"]
    print(f"\n{fault}: PAGE after {after_s:.1f} s, {incident['kind']}, {rules(incident)}")
    assert after_s <= PAGE_WITHIN_S
    return incident


def test_a_healthy_server_causes_no_page(cluster: Ejabberd, single: Prosody, tmp_path: Path):
    with calm_fleet_on(tmp_path, ONE_TO_ONE, IN_ROOMS, PROSODY, PROSODY_ROOMS) as fleet:
        time.sleep(HEALTHY_S)
        check_healthy(fleet)
        assert {event["build"] for event in fleet.events("attached")} == {"23.01-1", "0.12.3"}
        print(f"\n{HEALTHY_S + BEFORE_S:g} healthy seconds: {dict(fleet.verdicts())}, no alarm")


@pytest.mark.parametrize("turn", ROUNDS)
def test_the_canaries_of_a_killed_node_are_detached(cluster: Ejabberd, tmp_path: Path, turn: int):
    with calm_fleet_on(tmp_path, ONE_TO_ONE) as fleet:
        fleet.begin()
        cluster.kill("n2")
        fleet.wait("detached", lambda event: event["canary"] == "here-at-n2", 3)
        time.sleep(DOWN_S)
        cluster.start("n2")
        fleet.wait("attached", lambda event: event["canary"] == "here-at-n2", 10)
        fleet.running.end(signal.SIGTERM)
        print(f"\nnode killed for {DOWN_S:g} s: {dict(fleet.verdicts())}")
        assert fleet.verdicts()["detached"] > 0
        assert not {"lost", "undelivered"} & set(fleet.verdicts())
        assert fleet.events("alarm", is_page) == []


@pytest.mark.parametrize("turn", ROUNDS)
def test_a_restart_of_prosody_causes_no_loss_and_no_alarm(single: Prosody, tmp_path: Path, turn: int):
    with calm_fleet_on(tmp_path, PROSODY) as fleet:
        fleet.begin()
        single.restart()
        fleet.wait("attached", within_s=10)
        fleet.running.end(signal.SIGTERM)
        assert fleet.events("detached")
        assert not {"lost", "undelivered"} & set(fleet.verdicts())
        assert fleet.events("alarm") == []


@pytest.mark.parametrize("turn", ROUNDS)
@pytest.mark.long
def test_a_short_disconnection_between_the_nodes_splits_the_cluster_for_good(
    cluster: Ejabberd, tmp_path: Path, turn: int
):
    with calm_fleet_on(tmp_path, ONE_TO_ONE) as fleet:
        fleet.begin()
        cluster.disconnect_nodes()
        incident = wait_incident(fleet, "disconnect_node")
        assert (incident["kind"], rules(incident)) == ("undelivered", [[["same_node", "no"]]])
        cluster.heal()
        fleet.wait_resolved(60)


@pytest.mark.parametrize("turn", ROUNDS)
@pytest.mark.long
def test_heartbeats_accepted_before_a_partition_is_noticed_are_lost(
    cluster: Ejabberd, tmp_path: Path, turn: int
):
    with calm_fleet_on(tmp_path, ONE_TO_ONE) as fleet:
        fleet.begin()
        began_wall = time.time()
        cluster.silence()
        incident = wait_incident(fleet, f"partition of {PARTITION_S:g} s")
        assert rules(incident) == [[["same_node", "no"]]]
        time.sleep(max(0.0, PARTITION_S - fleet.passed_s()))
        cluster.restore()
        # The nodes stay apart and store all later heartbeats, so the lost ones do not name the incident.
        incident = fleet.wait("incident", has_counted_all_lost)["incident"]
        fleet.running.end(signal.SIGTERM)
        assert incident["stored"]["missed"] == verdicts_across(fleet, began_wall, -1, PARTITION_S)["lost"]
        before = verdicts_across(fleet, began_wall, 0, 0.75 * TICK_S - 1)
        after = verdicts_across(fleet, began_wall, 1.25 * TICK_S + 1, PARTITION_S)
    print(f"accepted before the nodes noticed: {dict(before)}, after: {dict(after)}")
    # One heartbeat in five is always looked up. The sender may be asked, whose own archive has the heartbeat.
    assert set(before) <= {"lost", "undelivered"}
    assert before["lost"] > 3 * before["undelivered"]
    assert set(after) == {"undelivered"}


def has_counted_all_lost(event: Json) -> bool:
    return event["incident"]["stored"]["missed"] > 0 and event["incident"]["unfound"] == 0


def verdicts_across(fleet: Fleet, began_wall: float, since_s: float, until_s: float) -> Counter[str]:
    """Of what was due in this time, from one node to the other."""
    closed = {event["heartbeat"]["id"]: event for event in fleet.events("closed")}
    return Counter(
        settled["verdict"]
        for event in closed.values()
        if since_s <= event["heartbeat"]["due_wall"] - began_wall < until_s
        for settled in event["settled"]
        if settled["route"]["sender"] != settled["route"]["receiver"]
    )


@pytest.mark.parametrize("keys", [{}, pytest.param({"rooms": prosody.ROOMS}, marks=pytest.mark.long)])
def test_two_regions_send(single: Prosody, keys: dict[str, str], tmp_path: Path):
    nodes = {"a": prosody.URL, "b": prosody.URL}
    config = watching("xmpp", nodes, domain=prosody.DOMAIN, send_from="all", channel="canary:two", **keys)
    assert_both_regions_send(config, PASSWORD, tmp_path)
