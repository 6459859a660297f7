"""The Stream Chat driver on the proving ground's cluster: three nodes, real sockets, the kernel's clock."""

import time
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path

import httpx
import jwt
import pytest
import trio
from msgspec import structs

from canary.config import Secret, parse
from canary.drivers import SenderRefused, SendRefused, probes
from canary.drivers.plugins import Drivers
from canary.drivers.probes import Notice
from canary.drivers.stream import cleanup, open_driver
from canary.drivers.websocket import ASK_CHECKS, ASKS_MAX, CHECK_EVERY_S
from canary.events import Canary, CanaryName, Heartbeat, Stamp
from canary.plan import shape_of
from canary.wire import heartbeat_id
from tests.drivers.silence import first_silence
from tests.support.proving import HANG_S, cluster_running

NET = 100
FLEET = "drill"
PERIOD_S = 0.3
ROUNDS = 4


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    place = tmp_path_factory.mktemp("driver") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east", "--nodes", 3) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def shard(cluster):
    config = parse(cluster.config().read_text(), {}, lambda path: Path(path).read_text(), Drivers())
    return config.shard("us-east")


@pytest.fixture
def canaries(shard):
    return [
        Canary(CanaryName(f"us-east-{entry.name}"), "us-east", shard.name, entry.url, sends=True)
        for entry in shard.entries
    ]


def beat(canary: Canary, seq: int, channels: tuple[str, ...]) -> Heartbeat:
    name = heartbeat_id(f"{time.time_ns():x}", canary.name, seq)
    shape = shape_of(canary.name, 3 * seq, channels)
    return Heartbeat(name, canary.name, canary.shard, seq, trio.current_time(), time.time(), shape)


async def test_heartbeats_between_all_pairs_of_nodes_are_delivered_stored_and_replayed(shard, canaries):
    heard: dict[str, list] = {canary.name: [] for canary in canaries}
    sent: dict[Heartbeat, tuple[float, float]] = {}
    all_heard = trio.Event()

    async def listen(driver, canary, task_status):
        async with driver.attach(canary) as session:
            assert (session.node, session.build) == (canary.name.removeprefix("us-east-"), "good-1")
            task_status.started()
            async for receipt in session.receipts():
                heard[canary.name].append(receipt)
                if sum(map(len, heard.values())) == ROUNDS * len(canaries) ** 2:
                    all_heard.set()

    async with open_driver(shard, FLEET, PERIOD_S) as driver, trio.open_nursery() as nursery:
        began_wall = time.time()
        await driver.prepare(canaries)
        for canary in canaries:
            await nursery.start(listen, driver, canary)
        for seq in range(ROUNDS):
            for canary in canaries:
                heartbeat = beat(canary, seq, shard.channels)
                accepted = await driver.send(canary, heartbeat)
                assert (accepted.node, accepted.build) == (canary.name.removeprefix("us-east-"), "good-1")
                sent[heartbeat] = (heartbeat.due_at, trio.current_time())
            await trio.sleep(PERIOD_S)
        with trio.fail_after(HANG_S):
            await all_heard.wait()
        for asker in canaries:
            asked = [*sent, *(beat(canaries[0], seq, shard.channels) for seq in range(9))]
            stored = await driver.stored(asker, asked)
            replayed = await driver.replayed(asker, asked, began_wall - 60)
            assert stored.ids == replayed.ids == {heartbeat.id for heartbeat in sent}
            assert stored.node == replayed.node == asker.name.removeprefix("us-east-")
        nursery.cancel_scope.cancel()

    times = {heartbeat.id: at for heartbeat, at in sent.items()}
    features = [(heartbeat.shape.channel, heartbeat.shape.size, heartbeat.shape.text) for heartbeat in sent]
    assert [len(set(feature)) for feature in zip(*features, strict=True)] == [2, 2, 2]
    for receipts in heard.values():
        assert Counter(receipt.heartbeat for receipt in receipts) == Counter(times.keys())
        assert all(receipt.intact for receipt in receipts)
        assert all(
            times[receipt.heartbeat][0] < receipt.at < times[receipt.heartbeat][1] + 5 for receipt in receipts
        )
        # The first ones may arrive before the kernel takes timestamps, and sometimes two share a read.
        assert sum(receipt.stamp is Stamp.KERNEL for receipt in receipts) > len(receipts) / 2


# --- one node on another build ------------------------------------------------------------------------------


@pytest.fixture
def deployed(cluster):
    """Return a function that runs a build on node 3 for the length of the test."""

    def deploy(build: str) -> None:
        cluster.order("deploy", "--build", build, "--node", "us-east-3", "--pause", "0s")

    yield deploy
    deploy("good-1")


async def test_a_node_without_version_1_of_the_api_works(shard, canaries, deployed):
    """Node 3 serves version 2 only, the others both.

    A heartbeat sent in either is stored, replayed and received on all nodes.
    """
    deployed("version-2")
    async with open_driver(shard, FLEET, PERIOD_S) as driver:
        began_wall = time.time()
        await driver.prepare(canaries[::-1])
        async with driver.attach(canaries[2]) as newer, driver.attach(canaries[0]) as older:
            sent = [beat(canary, seq, shard.channels) for seq, canary in enumerate(canaries)]
            for canary, heartbeat in zip(canaries, sent, strict=True):
                await driver.send(canary, heartbeat)
            for session in (newer, older):
                heard = [await anext(session.receipts()) for _ in sent]
                # Messages of several senders may arrive in another order.
                assert {receipt.heartbeat for receipt in heard} == {heartbeat.id for heartbeat in sent}
                assert all(receipt.intact for receipt in heard)
        for asker in (canaries[0], canaries[2]):
            assert len((await driver.stored(asker, sent)).ids) == len(sent)
            assert len((await driver.replayed(asker, sent, began_wall - 60)).ids) == len(sent)


async def test_a_rate_limit_is_reported_before_and_after_it_is_used_up(shard, canaries):
    busy = structs.replace(canaries[1], name=CanaryName("busy"))
    async with open_driver(shard, FLEET, PERIOD_S) as driver:
        await driver.prepare([busy])
        if time.time() % 60 > 40:  # limits are renewed with the minute
            await trio.sleep(60 - time.time() % 60)
        told = [(await driver.send(busy, beat(busy, seq, shard.channels))).remark for seq in range(60)]
        with pytest.raises(SendRefused, match=r"rate limit of 60 calls is used up until \d\d:\d\d:00 UTC"):
            await driver.send(busy, beat(busy, 60, shard.channels))
    assert ["6 of 60 calls" in remark for remark in filter(None, told)] == [True]


@pytest.mark.slow
async def test_only_the_outsider_on_a_leaking_node_receives_heartbeats(shard, canaries, deployed):
    deployed("leak")
    outsiders = [
        structs.replace(canary, name=CanaryName(f"outside-{number}"), sends=False, member=False)
        for number, canary in enumerate(canaries, 1)
    ]
    heard = []
    all_heard = trio.Event()

    async def listen(driver, canary, task_status):
        async with driver.attach(canary) as session:
            task_status.started()
            async for receipt in session.receipts():
                heard.append((canary.name, receipt.heartbeat, receipt.intact))
                if len(heard) == len(sent):
                    all_heard.set()

    async with open_driver(shard, FLEET, PERIOD_S) as driver, trio.open_nursery() as nursery:
        await driver.prepare([*canaries, *outsiders])
        for outsider in outsiders:
            await nursery.start(listen, driver, outsider)
        sent = [beat(canaries[0], seq, shard.channels) for seq in range(5)]
        for heartbeat in sent:
            await driver.send(canaries[0], heartbeat)
        with trio.move_on_after(5):
            await all_heard.wait()
        await trio.sleep(0.5)  # in this time, a copy at another outsider, or a second copy, would arrive
        nursery.cancel_scope.cancel()
    assert sorted(heard) == sorted(("outside-3", heartbeat.id, True) for heartbeat in sent)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "reason", "within_s"),
    [
        ("no-health-check", "health checks stopped", 13.0),
        ("half-open", "no pong", 8.0),
        ("close-1000:1", "the chat closed with 1000", 3.0),
    ],
)
async def test_a_session_reports_the_way_in_which_the_node_breaks_the_protocol(
    shard, canaries, deployed, build, reason, within_s
):
    deployed(build)

    async def keep_sending(driver):
        for seq in range(100):
            await driver.send(canaries[0], beat(canaries[0], seq, shard.channels))
            await trio.sleep(1)

    async with open_driver(shard, FLEET, PERIOD_S) as driver, trio.open_nursery() as nursery:
        await driver.prepare(canaries)
        async with driver.attach(canaries[2]) as session:
            nursery.start_soon(keep_sending, driver)
            with trio.fail_after(within_s):
                ending = await first_silence(session)
        nursery.cancel_scope.cancel()
    assert reason in str(ending)
    assert ending.violation


@pytest.mark.slow
async def test_a_session_on_a_good_node_passes_every_check(shard, canaries):
    async with open_driver(shard, FLEET, PERIOD_S) as driver:
        await driver.prepare(canaries)
        async with driver.attach(canaries[2]) as session:
            with trio.move_on_after(CHECK_EVERY_S * ASK_CHECKS * (ASKS_MAX + 2)):
                async for _ in session.receipts():
                    pass
            assert session.alive_at > trio.current_time() - CHECK_EVERY_S - 1


async def test_without_the_secret_users_prepare_and_look_up_with_the_tokens_of_a_program(
    shard, canaries, tmp_path
):
    """New names, so that neither users nor channels exist yet."""
    sender, receiver, outsider = users = renamed(canaries, "issued")
    issued = replace(without_secret(shard, users, tmp_path), channel="canary:issued")
    outsider = structs.replace(outsider, member=False)
    async with open_driver(issued, FLEET, PERIOD_S) as driver:
        for _ in range(2):  # as after a restart
            await driver.prepare([sender, receiver, outsider])
        heartbeat = beat(sender, 1, issued.channels)
        async with driver.attach(receiver) as session:
            await driver.send(sender, heartbeat)
            assert (await anext(session.receipts())).heartbeat == heartbeat.id
        assert (await driver.stored(receiver, [heartbeat])).ids == {heartbeat.id}
        assert (await driver.replayed(receiver, [heartbeat], time.time() - 60)).ids == {heartbeat.id}


# --- probes, many channels and the clean-up -----------------------------------------------------------------


def renamed(canaries, prefix: str) -> list[Canary]:
    return [structs.replace(canary, name=CanaryName(f"{prefix}-{canary.name}")) for canary in canaries]


def without_secret(shard, users, folder: Path):
    for user in users:
        (folder / user.name).write_text(
            jwt.encode({"user_id": user.name}, jwt.Key.from_secret(shard.secret.reveal()))
        )
    return replace(shard, secret=Secret(""), token_command=("cat", f"{folder}/{{user}}"))


class Prober:
    """Performs actions with new ids, and waits for their signals."""

    def __init__(self, driver, channel: str) -> None:
        self.driver, self.channel, self._numbers = driver, channel, count(time.time_ns())

    async def do(self, user, kind, *fields, channel=""):
        return await self.driver.perform(
            user, kind(f"p.{next(self._numbers)}", channel or self.channel, "", *fields)
        )

    @asynccontextmanager
    async def listening(self, user, position=None):
        put, signals = trio.open_memory_channel(1000)

        async def wait(notice, key):
            with trio.fail_after(HANG_S):
                while ((one := await signals.receive()).notice, one.key) != (notice, key):
                    pass
            return one

        async with (
            self.driver.attach_probe(user, [self.channel], position) as session,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(session.pass_signals, put.send_nowait)
            yield session, wait
            nursery.cancel_scope.cancel()


async def use_every_function(prober: Prober, owner, peer, visitor) -> None:
    do, channel = prober.do, prober.channel
    async with prober.listening(peer) as (session, wait):
        post = await do(owner, probes.Post, "about kingfishers")
        assert (await wait(Notice.MESSAGE, post.key)).text == "about kingfishers"
        assert (await wait(Notice.UNREAD, channel)).count == 1
        await wait(Notice.READ, (await do(owner, probes.MarkRead, post.ref)).key)
        await do(peer, probes.MarkRead, post.ref)
        assert (await wait(Notice.UNREAD, channel)).count == 0
        assert (await do(peer, probes.ListChannels)).found == {channel}
        assert (await do(peer, probes.ReadHistory)).found == {post.key}
        assert [(await do(peer, probes.Search, word)).found for word in ("kingfishers", "herons")] == [
            {post.key},
            set(),
        ]
        await wait(Notice.REACTED, (await do(owner, probes.React, post.ref)).key)
        await wait(Notice.MESSAGE, (await do(owner, probes.Reply, post.ref, "reply")).key)
        assert (await wait(Notice.EDITED, (await do(owner, probes.Edit, post.ref, "new")).key)).text == "new"
        await wait(Notice.DELETED, (await do(owner, probes.Delete, post.ref)).key)
        await wait(Notice.TYPING, (await do(owner, probes.StartTyping)).key)
        await do(owner, probes.StopTyping)
        await wait(Notice.PRESENT, (await do(visitor, probes.Appear)).key)
        await do(visitor, probes.Disappear)
        await wait(Notice.MESSAGE, (await do(owner, probes.PostDirect, peer, "direct")).key)
        upload = await do(owner, probes.Upload, bytes(range(256)))
        attached = await wait(Notice.MESSAGE, (await do(owner, probes.Post, "file", upload.ref)).key)
        assert (await do(peer, probes.Download, attached.file)).data == bytes(range(256))
        await do(owner, probes.DeleteFile, upload.ref)
        new = f"{channel}-new"
        await wait(Notice.ADDED, (await do(owner, probes.CreateChannel, (peer,), channel=new)).key)
        await do(peer, probes.Join, channel=new)
        await wait(Notice.MESSAGE, (await do(owner, probes.Post, "first", channel=new)).key)
        await do(owner, probes.RemoveMember, peer, channel=new)
        await wait(Notice.ADDED, (await do(owner, probes.AddMember, peer, channel=new)).key)
        await do(owner, probes.DeleteChannel, channel=new)
    missed = await do(owner, probes.Post, "missed")
    async with prober.listening(peer, session.position) as (_, wait):
        await wait(Notice.MESSAGE, missed.key)


@pytest.mark.parametrize("has_secret", [True, False], ids=["secret, version 1", "token_command, version 2"])
async def test_every_action_causes_its_signal(shard, canaries, has_secret, tmp_path, request):
    users = renamed(canaries[::-1], f"acting-{int(has_secret)}")
    if not has_secret:
        request.getfixturevalue("deployed")("version-2")
        shard = without_secret(shard, users, tmp_path)
    async with open_driver(shard, FLEET, PERIOD_S) as driver:
        prober = Prober(driver, f"messaging:{users[0].name}")
        await driver.prepare_probes(users, {prober.channel: users})
        await use_every_function(prober, *users)


async def test_an_unread_announcement_does_not_keep_a_channel_unread(shard, canaries):
    owner, peer, _ = renamed(canaries, "announced")
    async with open_driver(shard, FLEET, PERIOD_S) as driver:
        do = (prober := Prober(driver, "messaging:announced")).do
        await driver.prepare_probes(
            [owner, peer], dict.fromkeys((prober.channel, "messaging:news"), (owner, peer))
        )
        await do(owner, probes.Post, "to all", channel="messaging:news")
        async with prober.listening(peer) as (_, wait):
            post = await do(owner, probes.Post, "text")
            assert (await wait(Notice.UNREAD, prober.channel)).count == 2
            await do(peer, probes.MarkRead, post.ref)
            assert (await wait(Notice.UNREAD, prober.channel)).count == 0
            await do(peer, probes.MarkRead, post.ref)  # it lowers nothing, as on a broken chat
            assert (await wait(Notice.UNREAD, prober.channel)).count == 1


async def test_a_probe_deletes_no_message_or_channel_in_which_a_person_has_written(shard, canaries):
    owner, person, _ = renamed(canaries, "visited")
    async with open_driver(shard, FLEET, PERIOD_S) as driver, open_driver(shard, FLEET, PERIOD_S) as app:
        prober, visitor = Prober(driver, "messaging:visited"), Prober(app, "messaging:visited")
        await app.prepare_probes([owner, person], {prober.channel: [owner, person]})
        await driver.prepare_probes([owner], {})
        async with prober.listening(owner) as (_, wait):
            answered, alone = [await prober.do(owner, probes.Post, "text") for _ in range(2)]
            await prober.do(owner, probes.Reply, alone.ref, "own")
            await wait(Notice.MESSAGE, (await visitor.do(person, probes.Reply, answered.ref, "hello")).key)
        await prober.do(owner, probes.Delete, alone.ref)
        for deletion in ((probes.Delete, answered.ref), (probes.DeleteChannel,)):
            with pytest.raises(SenderRefused, match="another user"):
                await prober.do(owner, *deletion)
        assert answered.key in (await prober.do(owner, probes.ReadHistory)).found


async def test_a_user_keeps_the_role_and_teams_that_the_operator_gave(shard, canaries):
    user, *_ = renamed(canaries, "promoted")
    server = {"Authorization": jwt.encode({"server": True}, jwt.Key.from_secret(shard.secret.reveal()))}
    key = {"api_key": shard.options["api_key"]}
    async with httpx.AsyncClient(base_url=user.url, headers=server, params=key, trust_env=False) as client:
        given = {"id": user.name, "role": "monitor", "teams": ["ops"]}
        await client.post("/users", json={"users": {user.name: given}})
        async with open_driver(
            replace(shard, options={**shard.options, "team": "birds"}), FLEET, PERIOD_S
        ) as driver:
            await driver.prepare_probes([user], {})
        payload = f'{{"filter_conditions": {{"id": "{user.name}"}}}}'
        (stored,) = (await client.get("/users", params={"payload": payload})).json()["users"]
    assert (stored["role"], stored["teams"]) == ("monitor", ["ops", "birds"])


async def test_a_sweep_deletes_the_old_leftovers_of_its_users_and_nothing_else(shard, canaries):
    owner, peer, stranger = renamed([structs.replace(one, url=canaries[0].url) for one in canaries], "swept")
    async with open_driver(shard, FLEET, PERIOD_S) as driver:
        do = (prober := Prober(driver, "messaging:swept")).do
        await driver.prepare_probes(
            [owner, peer, stranger], {prober.channel: [owner, peer, stranger], "messaging:kept": [owner]}
        )
        file = (await do(owner, probes.Upload, b"data")).ref
        await do(owner, probes.Post, "file", file)
        direct = await do(peer, probes.PostDirect, owner, "direct")
        await do(owner, probes.CreateChannel, (peer,), channel="messaging:left")
        await do(stranger, probes.CreateChannel, (owner,), channel="messaging:theirs")
        theirs = await do(stranger, probes.Post, "theirs")
        before_wall = time.time()
        young = await do(owner, probes.Post, "young")
    async with open_driver(shard, FLEET, PERIOD_S) as driver:
        do = Prober(driver, prober.channel).do
        await driver.sweep([owner, peer], [prober.channel], before_wall)
        assert (await do(owner, probes.ReadHistory)).found == {theirs.key, young.key}
        for name, stays in (("left", False), ("theirs", True), ("kept", True)):
            assert bool((await do(owner, probes.ListChannels, channel=f"messaging:{name}")).found) is stays
        for gone in ((probes.Download, file), (probes.Delete, direct.ref)):
            with pytest.raises(SendRefused, match="404"):
                await do(peer, *gone)


async def test_a_canary_without_the_secret_can_attach_to_many_channels_again_and_again(
    shard, canaries, tmp_path
):
    """One call for each channel would use up the user's 60 calls a minute."""
    users = renamed(canaries[:2], "many")
    many = replace(without_secret(shard, users, tmp_path), channel="canary:many", channel_count=32)
    async with open_driver(many, FLEET, PERIOD_S) as driver:
        for _ in range(3):
            await driver.prepare(users)
            async with driver.attach(users[0]) as session:
                sent = [beat(users[0], 1, (channel,)) for channel in (many.channels[0], many.channels[-1])]
                for heartbeat in sent:
                    await driver.send(users[0], heartbeat)
                    assert (await anext(session.receipts())).heartbeat == heartbeat.id
        never = [beat(users[0], 2, (channel,)) for channel in many.channels[1:6]]
        found = await driver.stored(users[0], sent + never)
        assert (found.ids, found.unknown) == ({one.id for one in sent}, {one.id for one in never[3:]})


async def test_old_heartbeats_are_removed_and_the_messages_of_others_stay(shard, canaries, monkeypatch):
    # The cluster runs in real time: the pauses would take 5 s, and a full page 300 sends.
    monkeypatch.setattr(cleanup, "CALL_EVERY_S", 0)
    monkeypatch.setattr(cleanup, "MESSAGES_MAX", 2)
    (sender,) = renamed(canaries[:1], "removing")
    own = replace(shard, channel="canary:removed")
    spot = replace(shard, channel="canary:removed-check")

    async def send(driver, channel: str, number: int = 1) -> list[Heartbeat]:
        sent = [beat(sender, seq, (channel,)) for seq in range(number)]
        for heartbeat in sent:
            await driver.send(sender, heartbeat)
        await trio.sleep(3 * cleanup.GAP_S)
        return sent

    async with (
        open_driver(own, FLEET, PERIOD_S) as driver,
        open_driver(spot, FLEET, PERIOD_S) as check,
        open_driver(own, "another", PERIOD_S) as other,
    ):
        await driver.prepare([sender])
        await check.prepare([sender])
        shared, alone = own.channels
        old = [*await send(driver, alone, 5), *await send(driver, shared)]
        checked = await send(check, spot.channel)
        kept = await send(other, shared)
        old += await send(driver, shared, 3)
        before_wall = time.time()
        kept += await send(driver, alone)
        await driver.remove_heartbeats(sender, before_wall, [*spot.channels, "canary:never-created"])
        assert (await driver.stored(sender, old + kept)).ids == {one.id for one in kept}
        assert not (await check.stored(sender, checked)).ids
