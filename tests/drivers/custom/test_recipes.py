"""The recipes on their stand-ins. `tests/servers/custom/` has those on real servers."""

import os
import re
from dataclasses import replace
from functools import partial
from random import Random

import pytest
import trio
from msgspec import structs
from trio.testing import MockClock

from canary.config import ConfigError, parse
from canary.drivers import AttachError, LoginHeld, SendRefused, SendUnanswered, Unauthorized, WrongProtocol
from canary.drivers.custom import open_driver
from canary.drivers.custom.logouts import UNUSED_S
from canary.drivers.logins.policy import EVIDENCE_S
from canary.drivers.plugins import Drivers
from canary.drivers.probes import Edit, LogIn, Post, ReadHistory
from canary.drivers.tags import WORD
from canary.events import Alarm, IncidentChanged, Kind, Probed, Settled, Verdict
from canary.judge.batches import flat
from canary.judge.place.incident_place import incident_place
from canary.outputs.briefing import briefing
from canary.plan import connect_every_s, make_plan
from canary.recipes import RECIPES
from tests.drivers.custom.chats import KEY, ONE, SECRET
from tests.drivers.custom.listening import listen
from tests.drivers.custom.playing import LISTED, ONE_ADDRESS, play, shard_of
from tests.drivers.custom.products import ROOM, ROOM_NAME, STAND_INS, Ergo, Mattermost, RocketChat, Tinode
from tests.simulation.play import run_seeded
from tests.support.proving import canary, invoke

ANSWERS = {"user": "probe", "room": ROOM, "api_key": KEY}
CLUSTERED = pytest.mark.parametrize("name", ["mattermost", "rocketchat"])


def lines_of(name: str, only_required: bool = False) -> str:
    options = [one for one in Drivers()[name].options if one.default is None or not only_required]
    answers = (f'{option.name} = "{ANSWERS[option.name]}"\n' for option in options)
    return f'driver = "{name}"\n{"".join(answers)}'


def recipe(name: str, more: str = "", address: str = LISTED):
    return shard_of(lines_of(name) + address + more)


def assert_silent(events, said, verdicts=frozenset({Verdict.DELIVERED})):
    settled = [event for event in flat(events) if isinstance(event, Settled)]
    assert {Verdict.DELIVERED} <= {one.verdict for one in settled} <= verdicts
    assert not [one for one in settled if one.flags]
    assert not [event for event in events if isinstance(event, Alarm | IncidentChanged)]
    assert not said


def test_each_recipe_has_a_test():
    assert RECIPES.keys() == STAND_INS.keys()


@pytest.mark.parametrize("duration_s", [20, pytest.param(600, marks=[pytest.mark.slow, pytest.mark.long])])
@pytest.mark.parametrize("name", STAND_INS)
async def test_a_healthy_chat_causes_no_alarm(autojump_clock, name, duration_s):
    config = recipe(name, address=ONE_ADDRESS)
    events, said = await play(STAND_INS[name](), config, partial(trio.sleep, duration_s))
    assert_silent(events, said, {Verdict.DELIVERED, Verdict.VOID} if name == "ergo" else {Verdict.DELIVERED})


@pytest.mark.slow
@pytest.mark.parametrize("name", STAND_INS)
async def test_the_events_that_the_chats_own_client_survives_cause_no_page(autojump_clock, name):
    chat, counts = STAND_INS[name](), []

    async def disturb():
        await trio.sleep(20.8)  # between two heartbeats: one that meets a broken connection is lost
        for event in (partial(chat.restart, "n2"), chat.break_connections, chat.expire_logins, chat.notify):
            event()
            await trio.sleep(61)
            counts.append(len(chat.clients))

    config = recipe(name)
    events, said = await play(chat, config, disturb)
    assert_silent(events, said, {Verdict.DELIVERED, Verdict.VOID})
    verdicts = [event.verdict for event in flat(events) if isinstance(event, Settled)]
    assert verdicts.count(Verdict.VOID) < 0.05 * len(verdicts)
    assert max(counts) <= 9
    connect_tests = (21 + 4 * 61) / connect_every_s(config, config.shards[0])
    probed = sum(isinstance(event, Probed) for event in flat(events))
    # Each connection to Tinode is a login.
    assert chat.logins - probed <= (50 + connect_tests if name == "tinode" else 12)


@CLUSTERED
@pytest.mark.parametrize("account", ["bot", "ada"])
async def test_a_token_and_the_name_of_the_room_are_enough(autojump_clock, name, account):
    chat = STAND_INS[name]()
    chat.tokens[SECRET] = account
    config = shard_of(f'driver = "{name}"\nroom = "Heartbeats"\n{LISTED}')
    assert_silent(*await play(chat, config, partial(trio.sleep, 20)))
    assert (chat.logins, chat.tokens) == (0, {SECRET: account})
    if isinstance(chat, Mattermost):
        assert chat.loud_posts == (0 if account == "bot" else len(chat.messages))


@pytest.mark.parametrize(
    ("name", "path", "typed", "room"),
    [
        ("mattermost", "/team/channels/ops", "", "ops"),
        ("mattermost", "/api/v4/", "r00m ", "r00m"),
        ("mattermost", "", "https://other.example/team/channels/login?view=1", "login"),
        ("rocketchat", "/group/b%C3%BCro/members-list", "", "büro"),
        ("rocketchat", "/home", "#ops", "ops"),
        ("open-webui", "/channels/5f-0c", "", "5f-0c"),
        ("tinode", "/#/grpAb-_c", "", "grpAb-_c"),
        ("ergo", "", "#ops", "ops"),
    ],
)
@pytest.mark.parametrize("address", ["https://home", "https://example.com/api/v1/chat"])
def test_addresses_and_rooms_are_read_as_people_copy_them(name, address, path, typed, room):
    lines = lines_of(name).replace(f'room = "{ROOM}"', "") + f'url = "{address}{path}"\n'
    (shard,) = shard_of(lines + (f'room = "{typed}"' if typed else "")).shards
    assert (list(shard.urls), shard.driver.description.rooms) == ([address], (room,))


def test_the_url_of_a_public_channel_selects_its_calls():
    (shard,) = shard_of('driver = "rocketchat"\nurl = "https://example.com/channel/ops"').shards
    assert shard.driver.description.values["kind"] == "channels"


def driver_on(chat, network, config):
    network.websocket, network.rest = chat.serve, chat.rest
    return open_driver(config.shards[0], "drill", 1.0, network)


@pytest.mark.parametrize("name", ["mattermost", "rocketchat", "open-webui", "tinode"])
async def test_the_people_in_a_room_are_read_without_a_message(odd, autojump_clock, name):
    chat, config = STAND_INS[name](), recipe(name)
    for chat.people in ((), ("ada", "bob")):
        async with driver_on(chat, odd, config) as driver:
            await driver.prepare([ONE])
            assert await driver.people(ONE) == {ROOM: list(chat.people)}
    assert not chat.messages


@pytest.mark.parametrize(
    ("name", "right", "wrong", "words"),
    [
        ("mattermost", ROOM, "heartbeat", "did you mean `heartbeats`"),
        ("mattermost", ROOM, "town-square", "2 rooms named"),
        ("mattermost", 'user = "probe"', "", "for a password, also give `user`"),
        ("rocketchat", ROOM, "other", "no room with the name or ID `other`"),
        ("open-webui", ROOM, "heartbeat", "did you mean `heartbeats`"),
        ("tinode", ROOM, "grpOther", "check that `room`"),
        ("tinode", ROOM, ROOM_NAME, "only if the accounts are members"),
        ("tinode", KEY, "other", "`api_key`"),
    ],
)
async def test_an_error_names_what_the_operator_wrote(odd, autojump_clock, name, right, wrong, words):
    chat, config = STAND_INS[name](), shard_of(lines_of(name).replace(right, wrong) + LISTED)
    for _ in range(2):  # the second time, the account exists
        async with driver_on(chat, odd, config) as driver:
            with pytest.raises(Unauthorized, match=words) as error:
                await driver.prepare([ONE])
        assert not [word for word in ("table", "409") if word in str(error.value)]


async def test_a_member_finds_a_group_of_tinode_by_its_title(odd, autojump_clock):
    chat = Tinode()
    for room in (ROOM, "Heartbeats"):
        async with driver_on(chat, odd, shard_of(lines_of("tinode").replace(ROOM, room) + LISTED)) as driver:
            await driver.prepare([ONE])
            await driver.perform(ONE, Post(room, "canary:team", "", "one"))
            assert (await driver.perform(ONE, ReadHistory("read", "canary:team", ""))).found == {room}
    async with driver_on(chat, odd, shard_of(lines_of("tinode").replace(ROOM, "news") + LISTED)) as driver:
        with pytest.raises(Unauthorized, match="no room named `news`"):
            await driver.prepare([ONE])


async def test_a_login_is_ended_when_no_session_uses_it(odd, autojump_clock):
    chat = Mattermost()
    async with driver_on(chat, odd, recipe("mattermost")) as driver:

        async def probe_logins():
            for _ in range(5):
                await trio.sleep(UNUSED_S + 1)
                await driver.perform(ONE, LogIn("login", "canary:team", ""))

        async with driver.attach(ONE) as session:
            (first,) = chat.tokens
            await probe_logins()
            assert (session.is_open, first in chat.tokens, len(chat.tokens)) == (True, True, 3)
        await probe_logins()
        assert (first in chat.tokens, len(chat.tokens)) == (False, 2)
    assert not chat.tokens


async def test_an_error_shows_the_path_of_the_address(odd, autojump_clock):
    async with driver_on(Ergo(), odd, recipe("ergo")) as driver:
        with pytest.raises(WrongProtocol, match=f"appended to {ONE.url}/some/page"):
            await driver.prepare([structs.replace(ONE, url=f"{ONE.url}/some/page")])


async def test_a_refused_registration_is_not_taken_for_a_wrong_password(odd, autojump_clock):
    chat = Tinode()
    chat.needs_email = True
    async with driver_on(chat, odd, recipe("tinode")) as driver:
        with pytest.raises(Unauthorized, match=r"^step `register` was refused: 422 .* email address"):
            await driver.prepare([ONE])


async def test_concurrent_reads_share_one_login_and_a_part_of_a_history_is_an_error(odd, autojump_clock):
    chat, fields = Tinode(), ("canary:team", "")
    async with driver_on(chat, odd, recipe("tinode")) as driver:

        async def read():
            assert (await driver.perform(ONE, ReadHistory("read", *fields))).found == {"post"}

        await driver.prepare([ONE])
        await driver.perform(ONE, Post("post", *fields, "one"))
        chat.logins = 0
        async with trio.open_nursery() as readers:
            for _ in range(3):
                readers.start_soon(read)
        assert chat.logins == 1
        chat.overtaken_s = 60
        with pytest.raises(SendRefused, match="fewer messages"):
            await read()


@pytest.mark.parametrize(
    ("code", "kind", "words"), [(409, SendRefused, "409 Conflict"), (502, SendUnanswered, "502 Bad Gateway")]
)
async def test_an_error_in_answer_to_a_message_is_no_timeout(odd, autojump_clock, code, kind, words):
    class Failing(Tinode):
        def perform(self, client, kind, request):
            return code if kind == "pub" else super().perform(client, kind, request)

    async with driver_on(Failing(), odd, recipe("tinode")) as driver:
        await driver.prepare([ONE])
        with pytest.raises(kind, match=words), trio.fail_after(1):
            await driver.perform(ONE, Post("post", "canary:team", "", "one"))


async def test_a_login_that_canary_holds_back_is_no_failure_of_the_history(odd, autojump_clock):
    read = ReadHistory("read", "canary:team", "")
    async with driver_on(Tinode(), odd, recipe("tinode")) as driver:
        for _ in range(2):  # the account does not exist
            await trio.sleep(EVIDENCE_S)
            with pytest.raises(SendRefused):
                await driver.perform(ONE, read)
        await trio.sleep(EVIDENCE_S + 1)
        with pytest.raises(LoginHeld):
            await driver.perform(ONE, read)


@pytest.mark.slow
@pytest.mark.parametrize(("ends", "pages"), [(4, False), (20, True)])
async def test_only_subscriptions_that_keep_ending_cause_a_page(autojump_clock, ends, pages):
    chat = Tinode()

    async def move_group():
        for _ in range(ends):
            await trio.sleep(3)
            chat.notify()
        await trio.sleep(15)

    events, _ = await play(chat, recipe("tinode"), move_group)
    assert any(isinstance(event, IncidentChanged) for event in events) == pages


async def test_an_idle_session_is_closed_when_its_subscription_ends(odd, autojump_clock):
    chat = Tinode()
    async with driver_on(chat, odd, recipe("tinode")) as driver:
        await driver.prepare([ONE])
        await driver.recent(ONE, 0.0)
        (idle,) = chat.clients
        chat.notify()
        await trio.sleep(0.01)
        assert idle.protocol.close_rcvd


async def test_a_heartbeat_that_is_stored_twice_is_a_duplicate(autojump_clock):
    class Repeating(RocketChat):
        def write(self, user, text):
            super().write(user, text)
            return super().write(user, text)

    events, _ = await play(Repeating(), recipe("rocketchat"), partial(trio.sleep, 20))
    assert {event.incident.kind for event in events if isinstance(event, IncidentChanged)} == {
        Kind.DUPLICATED
    }


def incidents_of_fault(chat, config, fault: str, seed: int):
    """Return each state of the incidents while the node n2 has a fault."""
    events = []

    async def break_node():
        await trio.sleep(20)
        setattr(chat, fault, "n2")
        await trio.sleep(50)

    async def watch():
        events.extend((await play(chat, config, break_node, seed=seed))[0])

    run_seeded(seed, MockClock(autojump_threshold=0), watch)
    return [event.incident for event in events if isinstance(event, IncidentChanged)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_no_healthy_node_is_named_if_all_receivers_are_on_the_one_that_is_cut_off(seed):
    class Crowded(RocketChat):
        def greet(self, client):
            client.socket_id = "n2"

    incidents = incidents_of_fault(Crowded(), recipe("rocketchat", address=ONE_ADDRESS), "cut_off", seed)
    assert len({incident.id for incident in incidents}) == 1
    assert {node for one in incidents for node in incident_place(one).nodes} <= {"n2"}


@CLUSTERED
@pytest.mark.parametrize("fault", ["cut_off", "local_fanout"])
@pytest.mark.parametrize("address", [LISTED, ONE_ADDRESS], ids=["listed", "one-address"])
def test_a_faulty_node_causes_one_page_that_names_it(name, address, fault):
    incidents = incidents_of_fault(STAND_INS[name](), recipe(name, address=address), fault, seed=3)
    assert len({incident.id for incident in incidents}) == 1
    assert {incident_place(one).nodes for one in incidents if one.is_failing} == {("n2",)}
    if address == LISTED:  # behind one address, the place may be a split, which has no other tests
        assert "The other tests work" in briefing([one for one in incidents if one.is_failing][-1]).text


@CLUSTERED
async def test_old_heartbeats_go_and_those_with_a_reply_and_a_persons_messages_stay(autojump_clock, name):
    chat = STAND_INS[name]()
    config = shard_of(f'{lines_of(name).replace(ROOM, ROOM_NAME)}{LISTED}keep_heartbeats = "5m"')
    await play(chat, config, partial(trio.sleep, 20))
    answered, *others = chat.messages.values()
    answered.replies = 1
    kept = {answered.id, chat.store("ada", "hello").id, chat.store("ada", answered.text).id}
    await trio.sleep(300)
    assert_silent(*await play(chat, config, partial(trio.sleep, 80), seed=2))
    assert kept <= chat.messages.keys()
    assert {one.id for _, one in chat.deleted} == {one.id for one in others if WORD in one.text}


async def test_old_heartbeats_go_from_nakama(autojump_clock):
    chat, config = STAND_INS["nakama"](), recipe("nakama", 'keep_heartbeats = "200s"\nperiod = "4s"')
    assert_silent(*await play(chat, config, partial(trio.sleep, 280)))
    assert len({message["sender_id"] for message in chat.removed}) == 3


@pytest.mark.slow
@pytest.mark.long
async def test_two_agents_with_one_account_do_not_delete_the_same_heartbeats(autojump_clock):
    keys = 'keep_heartbeats = "200s"\nregion = "here"\nsend_from = "all"\n'
    regions = '[regions]\nhere.watches = ["chat"]\nfar.watches = ["chat"]\n'
    chat, config = Mattermost(), recipe("mattermost", keys + regions)

    async def run_agent(region, seed):
        _, said = await play(chat, config, partial(trio.sleep, 300), (region,), seed)
        assert not said

    async with trio.open_nursery() as agents:
        agents.start_soon(run_agent, "here", 1)
        agents.start_soon(run_agent, "far", 2)
    assert all(any(f".{name}-at-" in one.text for _, one in chat.deleted) for name in ("here", "far"))


async def test_the_silent_connection_of_an_expired_login_is_replaced(autojump_clock):
    chat = Mattermost()

    async def expire():
        await trio.sleep(21)
        chat.tokens.clear()
        await trio.sleep(30)
        assert len([client for client in chat.clients if client.query["token"] in chat.tokens]) == 3

    events, said = await play(chat, recipe("mattermost", address=ONE_ADDRESS), expire)
    assert_silent(events, said, {Verdict.DELIVERED, Verdict.VOID})


async def test_a_spot_check_times_each_slow_login_of_one_account_alone(autojump_clock):
    chat, config = Mattermost(), recipe("mattermost", 'functions = ["login"]', ONE_ADDRESS)
    chat.login_s = 2.0
    events, _ = await play(chat, config, partial(trio.sleep, 30), probe_rounds=1)
    results = [one for event in events if isinstance(event, Probed) for one in event.observations]
    assert [result.latency_s for result in results] == pytest.approx([2.0] * 3)


@pytest.mark.parametrize(("name", "logins", "within_s"), [("open-webui", 15, 240), ("rocketchat", 50, 7200)])
def test_the_probes_of_logins_leave_room_in_the_limit_of_the_account(name, logins, within_s):
    (shard,) = recipe(name, 'functions = ["login"]').shards
    (login,) = shard.functions
    assert len(shard.entries) * within_s / login.period_s < 0.75 * logins


async def test_a_reaction_to_a_heartbeat_is_no_duplicate(autojump_clock):
    chat = RocketChat()

    async def react():
        await trio.sleep(12)
        chat.publish(chat.newest(0, 1)[0], reactions={":eyes:": {}})
        await trio.sleep(5)

    assert_silent(*await play(chat, recipe("rocketchat"), react))


@pytest.mark.slow
@pytest.mark.long
async def test_the_period_that_the_error_names_keeps_the_limit_of_an_account_without_the_role(autojump_clock):
    chat = RocketChat()
    chat.has_bots = False
    config = recipe("rocketchat", 'period = "72s"\nkeep_heartbeats = "15m"', 'url = "http://n1"\n')
    assert_silent(*await play(chat, config, partial(trio.sleep, 1500)))
    assert chat.deleted


async def test_the_history_has_the_message_of_a_probe_also_after_its_edit(odd, autojump_clock):
    chat, fields = Mattermost(), ("canary:team", "")
    async with driver_on(chat, odd, recipe("mattermost")) as driver:
        posted = await driver.perform(ONE, Post("post", *fields, "one"))
        await driver.perform(ONE, Edit("edit", *fields, posted.ref, "two"))
        assert (await driver.perform(ONE, ReadHistory("read", *fields))).found == {"post"}


@pytest.mark.parametrize("name", ["mattermost", "rocketchat", "open-webui"])
async def test_a_changed_password_is_presented_four_times_in_a_day(odd, autojump_clock, name):
    chat = STAND_INS[name]()
    async with driver_on(chat, odd, recipe(name)) as driver:
        await driver.prepare([ONE])
        chat.password, chat.logins = "another", 0
        chat.expire_logins()
        for _ in range(24):
            await trio.sleep(3600)
            with pytest.raises((AttachError, LoginHeld)) as raised:
                async with driver.attach(ONE):
                    pass
    assert (chat.logins, "has stopped" in str(raised.value)) == (4, True)


def test_only_a_password_is_taken_to_lock_an_account():
    with_token = shard_of(lines_of("mattermost", only_required=True) + LISTED)
    configs = recipe("mattermost"), with_token, recipe("nakama")
    assert [config.shards[0].driver.may_lock_accounts for config in configs] == [True, False, False]


async def command(run, folder, *words):
    return await trio.to_thread.run_sync(partial(run, *words, cwd=folder, secret=SECRET, S=SECRET))


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["check", pytest.param("init", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    ("name", "room", "words"),
    [("rocketchat", ROOM, 'period = "72s"'), ("mattermost", "other", "may read the room `other`")],
)
async def test_what_is_not_set_up_is_named_before_any_message(nursery, tmp_path, verb, name, room, words):
    chat = STAND_INS[name]()
    chat.has_bots = False
    options = ["--driver", name, "--secret-env", "S", "--set", "user=probe", "--set", f"room={room}"]
    done = await command(canary, tmp_path, verb, await listen(chat, nursery), *options)
    assert (done.code, chat.messages) == (2, {}), done
    driver, said = Drivers()[name], " ".join(done.stderr.split())
    assert all(text in said for text in (words, driver.setup, driver.caution)), said


@pytest.mark.slow
async def test_repeated_checks_and_gates_lock_no_account(nursery, tmp_path):
    chat = Mattermost()
    chat.password = "another"
    keys = f'secret_env = "S"\nurl = "{await listen(chat, nursery)}"\nmin_nodes = 1\n{lines_of("mattermost")}'
    (tmp_path / "regions.toml").write_text(f"[shards.chat]\n{keys}")
    for words in [["check"], ["gate", "--candidate", "2"]] * 3:
        done = await command(canary, tmp_path, *words)
        assert done.code == 2, done
    assert chat.logins == 4
    chat.password = SECRET
    named = re.search(r"delete the file (\S+) in ~/.local/state/canary", done.stderr)
    assert named, done
    await trio.Path(os.environ["XDG_STATE_HOME"], "canary", named[1]).unlink()
    assert (await command(canary, tmp_path, "check")).code == 0


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(900)
async def test_a_wrong_password_gets_three_attempts_in_twenty_starts_until_a_check_passes(nursery, tmp_path):
    chat = Mattermost()
    chat.password = "another"
    keys = f'secret_env = "S"\nurl = "{await listen(chat, nursery)}"\nmin_nodes = 1\n{lines_of("mattermost")}'
    (tmp_path / "regions.toml").write_text(f"[shards.chat]\n{keys}")
    for _ in range(20):
        done = await command(canary, tmp_path, "run", "--listen", "none")
        assert done.code == 2, done
    assert (chat.logins, "CANARY_JOURNAL" in done.stderr) == (3, True), done
    chat.password = SECRET
    for words in (["check"], ["run", "--for", "15s"]):
        done = await command(canary, tmp_path, *words)
        assert done.code == 0, done


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("name", STAND_INS)
async def test_init_writes_a_healthy_configuration(nursery, tmp_path, name):
    chat = STAND_INS[name]()
    driver, url = Drivers()[name], await listen(chat, nursery)
    options = [f"--set={option.name}={ANSWERS[option.name]}" for option in driver.options]
    options += ["--secret-env=S"] * driver.needs_secret
    options += ["--set=min_nodes=1"] * (name in ("mattermost", "rocketchat"))  # these name their node
    for words in (["init", url, "--driver", name, *options], ["check"]):
        done = await command(canary, tmp_path, *words)
        assert done.code == 0, done
    if name == "mattermost":
        assert not chat.tokens
    has_one_account = name in ("mattermost", "rocketchat", "open-webui")  # probes cost no further one
    functions = '["history", "edit", "delete"]' if has_one_account else "[]"
    assert f"functions = {functions}" in (tmp_path / "regions.toml").read_text()


@pytest.mark.parametrize("name", RECIPES)
def test_the_printed_description_equals_the_recipe(name):
    text = invoke("config", "--recipe", name).stdout
    for option in Drivers()[name].options:
        text = text.replace('"..."', f'"{ANSWERS[option.name]}"', 1)
    printed = parse(text, {"CHAT_SECRET": SECRET}, str, Drivers())
    named = shard_of(lines_of(name, only_required=True) + ONE_ADDRESS)
    assert printed.shards[0].driver.description == named.shards[0].driver.description
    assert printed.heartbeat.of("chat").period_s == named.heartbeat.of("chat").period_s


def test_any_key_can_be_changed_or_removed():
    usual = recipe("mattermost").shards[0].driver.description
    changes = 'send.put = "/posts"\nsend.json.type = false\nhistory = false\nkeep_heartbeats = false'
    (shard,) = recipe("mattermost", changes).shards
    body = {"channel_id": "{room}", "message": "{text}"}
    assert shard.driver.description.send == replace(usual.send, method="PUT", url="/posts", body=body)
    assert (shard.driver.description.history, shard.keep_heartbeats_s) == (None, None)


def test_listed_accounts_replace_those_that_a_recipe_creates():
    (shard,) = recipe("tinode", 'accounts = [{ user = "a", secret_env = "S" }]').shards
    assert (list(shard.driver.description.accounts), shard.driver.description.register) == (["a"], ())


@pytest.mark.parametrize(
    ("lines", "keys"),
    [
        ("", {"room"}),
        ('user = "a"\nroom = "b"\nrooms = ["c"]', {"room"}),
        ('user = "a"\nroom = "b"\nlimits.second = 1\nsend.tak = false', {"limits.second", "send.tak"}),
    ],
)
def test_a_missing_or_wrong_key_is_named(lines, keys):
    with pytest.raises(ConfigError) as error:
        shard_of(f'driver = "mattermost"\n{LISTED}{lines}')
    assert {problem.path.removeprefix("shards.chat.") for problem in error.value.problems} == keys


def test_a_plan_keeps_the_limit_of_the_product_unless_the_operator_raises_it():
    with pytest.raises(ConfigError, match="10 calls a second"):
        make_plan(recipe("mattermost", 'period = "500ms"'), Random(0))
    assert make_plan(recipe("mattermost", 'period = "500ms"\nlimits.messages_per_second = 6'), Random(0))


@pytest.mark.parametrize(("given", "periods"), [("", [5, 1]), ('[heartbeat]\nperiod = "2s"', [2, 2])])
def test_a_faster_shard_does_not_shorten_the_period_of_a_recipe(given, periods):
    other = f'[shards.other]\ndriver = "centrifugo"\nsecret_env = "S"\n{ONE_ADDRESS}'
    config = recipe("mattermost", other + given)
    assert [config.heartbeat.of(shard.name).period_s for shard in config.shards] == periods
