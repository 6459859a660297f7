"""`canary init`, `canary check` and `canary config` with a chat that the configuration describes."""

import os
import re
import socket
import tomllib
from pathlib import Path
from random import Random

import pytest
import trio

from canary.agent import Agent, run_agent
from canary.api.spot_check import SpotCheck
from canary.cli.actions.description_trial import detailed_errors
from canary.cli.chat import Chat, configuration_text, parse_chat
from canary.cli.preflight import try_shard
from canary.config import Secret, parse
from canary.drivers.custom.framings import PRESETS
from canary.drivers.custom.guide import describe, recognise
from canary.drivers.net.pinning import PIN
from canary.drivers.plugins import Drivers
from canary.outputs.console.summary import diagnosis_text
from canary.plan import make_plan, spot_check
from canary.usage import usage_of
from tests.cli.servers import in_thread
from tests.drivers.conftest import OddNetwork, websocket_that_says
from tests.drivers.custom.chats import HEAD, PHOENIX, SECRET, PhoenixServer, described
from tests.support.proving import invoke, wait_until
from tests.support.terminal import terminal


class Network(OddNetwork):
    def __init__(self, nursery, servers=None):
        super().__init__(nursery)
        self._servers = servers or {}

    async def dial(self, host, port):
        self.websocket = self._servers[host].serve if self._servers else self.websocket
        return await super().dial(host, port)


async def checked(nursery, server, description=PHOENIX, at=None):
    """Return the diagnosis of a spot check. `server` serves all three nodes, except the hosts in `at`."""
    plan, events = make_plan(spot_check(described(description)), Random(1)), []
    network = Network(nursery, {f"127.0.0.{n}": server for n in (1, 2, 3)} | (at or {}))
    agent = Agent(plan, Random(1), 1.6e9, print, outputs=[events.append], beats=2, network=network)
    troubles = await run_agent(agent)
    return diagnosis_text(SpotCheck(plan, "canary check").summary(events, troubles, None))


@pytest.mark.parametrize(
    ("trait", "value", "advice", "remedy"),
    [
        ("previews", True, "`receive.match`", 'receive.match = { event = "new_msg" }'),
        ("echoes", False, "`echo = false`", "send.echo = false"),
    ],
)
async def test_a_check_suggests_the_key_that_mends_it(nursery, autojump_clock, trait, value, advice, remedy):
    server = PhoenixServer()
    setattr(server, trait, value)
    failing = await checked(nursery, server)
    assert re.match(f"FAILING.*{advice}", failing, re.DOTALL)
    if trait == "previews":  # damaged messages are not called available
        assert re.search(r"receive +\d+ of \d+ doubled", failing), failing
        assert "availability" not in failing
    mended = await checked(nursery, server, PHOENIX + remedy)
    assert mended.startswith("HEALTHY")
    assert advice not in mended
    assert "Not everything can be judged on chat: it has no `history`" in mended


async def test_a_check_with_one_account_does_not_claim_delivery_between_users(nursery, autojump_clock):
    assert (await checked(nursery, PhoenixServer())).startswith(
        "HEALTHY  Delivery between users is not shown"
    )
    named = PHOENIX.replace('"{secret}"', '"{secret}", user = "{user}"')
    assert (await checked(nursery, PhoenixServer(), named)).startswith("HEALTHY  Every delivery")


async def test_a_check_names_the_node_that_is_cut_off(nursery, autojump_clock):
    bus, alone = PhoenixServer(), PhoenixServer()
    text = await checked(nursery, bus, at={"127.0.0.3": alone})
    assert "to and from n3" in text
    assert "Next: take n3 out" in text
    text = await checked(nursery, bus, at={"127.0.0.2": PhoenixServer(), "127.0.0.3": alone})
    assert text.startswith("FAILING")
    assert "Next: take" not in text


@pytest.mark.parametrize(
    ("mistake", "finding"),
    [
        (
            'receive.match = { event = "other" }',
            "100% of messages do not arrive.*`send`, `subscribe` and `receive`",
        ),
        ("send.expect = { id = 1 }", "sends fail.*step `send` got another answer"),
    ],
)
async def test_a_mistake_in_a_description_names_the_step(nursery, autojump_clock, mistake, finding):
    text = await checked(nursery, PhoenixServer(), PHOENIX + mistake)
    assert re.match(f"FAILING.*{finding}", text, re.DOTALL), text
    assert "--frames" in text
    assert "how the nodes pass" not in text


async def test_a_node_that_alone_delivers_nothing_is_no_mistake_in_the_description(nursery, autojump_clock):
    class Deaf(PhoenixServer):
        def publish(self, sender, topic, event, payload):
            return bus.publish(sender, topic, event, payload)

    bus = PhoenixServer()
    text = await checked(nursery, bus, at={"127.0.0.3": Deaf()})
    assert ("Next: take n3 out" in text, "description" in text) == (True, False), text


async def test_a_history_that_cannot_be_read_is_named_as_a_step(nursery, autojump_clock):
    text = await checked(nursery, PhoenixServer(), f'{PHOENIX}history = {{ get = "/log", list = "rows" }}')
    assert "compare `history`" in " ".join(text.split()), text


async def test_a_node_that_refuses_the_login_is_not_blamed_on_the_bus(nursery, autojump_clock):
    locked = PhoenixServer()
    locked.token = "another"
    text = await checked(nursery, PhoenixServer(), at={"127.0.0.3": locked})
    assert re.match("FAILING.*step `connect` was refused", text, re.DOTALL), text
    assert "how the nodes pass" not in text


async def test_a_changed_text_is_shown_as_sent_and_as_received(nursery, autojump_clock):
    class Shouting(PhoenixServer):
        def publish(self, sender, topic, event, payload):
            body = payload["body"].replace("heartbeat", "HEARTBEAT")
            return super().publish(sender, topic, event, {"body": body})

    text = await checked(nursery, Shouting())
    assert re.match('FAILING.*altered.*sent "heartbeat.*received "HEARTBEAT', text, re.DOTALL), text


def test_listed_accounts_have_the_secret_of_the_shard_and_bound_the_count_of_accounts():
    config = described(
        f'{PHOENIX}accounts = [{{ user = "ann" }}, {{ user = "bob", secret_env = "B" }}]', B="b"
    )
    secrets = config.shards[0].driver.description.accounts
    assert {user: secret.reveal() for user, secret in secrets.items()} == {"ann": SECRET, "bob": "b"}
    assert [usage.users for usage in usage_of([make_plan(config, Random(1))])] == [2]


def test_a_shard_names_its_region_only_if_there_are_several():
    text = HEAD[HEAD.index("[shards") :].replace('region = "here"\n', "") + PHOENIX
    assert parse(text, {"SECRET": SECRET}, str, Drivers()).region("here").watches == ("chat",)
    one_region = f'[regions.eu]\nwatches = ["chat"]\n{text}'
    assert parse(one_region, {"SECRET": SECRET}, str, Drivers()).shards[0].region == "eu"


async def test_a_check_without_any_session_prints_the_failed_step(nursery, autojump_clock):
    server = PhoenixServer()
    server.answers_joins = False
    with detailed_errors():
        text = await checked(nursery, server)
    assert re.search(r'step `subscribe` got no answer.*sent \{"topic":"room:.*received', text)
    assert "canary check --frames" in text


@pytest.mark.parametrize(
    ("greeting", "preset"),
    [
        ('0{"sid":"s","pingInterval":25000,"pingTimeout":20000}', "socket.io"),
        ('{"type":"welcome"}', "actioncable"),
        ('{"type":"disconnect","reason":"unauthorized"}', "actioncable"),
        ('{"type":"connection_ack"}', "graphql-ws"),
        ("ERROR\nmessage:Bad CONNECT\n\n\0", "stomp"),
        ('[null,"ping-1","phoenix","phx_reply",{"response":{},"status":"ok"}]', "phoenix"),
        ('{"hello":"world"}', None),
        (None, None),
    ],
)
async def test_a_framing_is_recognised_by_its_greeting(nursery, autojump_clock, greeting, preset):
    network = Network(nursery)
    network.websocket = websocket_that_says(hello=greeting)
    assert (await recognise("http://127.0.0.1:1", network)).get("preset") == preset


def shard_of(chat, text):
    return parse_chat(chat, text, Path()).shards[0]


@pytest.mark.parametrize("preset", PRESETS)
def test_the_template_of_a_preset_is_valid_also_with_every_commented_key(preset):
    chat = Chat(("https://chat.test",), "custom", {"preset": preset}, secret_file="typed", secret=Secret("s"))
    text = configuration_text(chat).partition("# [alerts")[0]
    assert shard_of(chat, text).driver.description.framing.name == preset
    everything = re.sub(r"^# (\[[a-z.]+\]|[a-z_]+ = .*)$", r"\1", text, flags=re.MULTILINE)
    assert shard_of(chat, everything).driver.oracles


def test_the_answers_become_the_description():
    answers = {
        "its login": "/session",
        "has the user": "e-mail address",
        "post a message": 'say "${IT}"',
    }

    def ask(question, usual, choices):
        return next((answer for words, answer in answers.items() if words in question), usual)

    draft = describe({"preset": "socket.io"}, ask)
    chat = Chat(("a=https://a.test",), "custom", secret_file="typed", secret=Secret("s"), draft=draft)
    shard = tomllib.loads(configuration_text(chat))["shards"]["chat"]
    assert draft.needs_secret
    assert shard["login"] == {
        "post": "/session",
        "json": {"e-mail address": "{user}", "password": "{secret}"},
        "take": {"token": "token"},
    }
    assert shard["connect"] == {"path": "/socket.io/", "auth": {"token": "{token}"}, "quiet": True}
    assert shard["send"] == {"frame": ['say "$${IT}"', {"room": "{room}", "text": "{text}"}]}


@pytest.fixture
def served():
    """Yield a Phoenix server that runs in a thread, and its URL."""
    server = PhoenixServer()
    with socket.create_server(("127.0.0.1", 0)) as bound:
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(bound))
        url = f"http://127.0.0.1:{bound.getsockname()[1]}"
        with in_thread(trio.serve_listeners, server.serve, [listener]):
            yield server, url


def at_one_address(url):
    return re.sub("nodes = .*", f'url = "{url}"', HEAD) + PHOENIX


@pytest.mark.slow
def test_the_trial_of_a_file_prints_the_line_that_it_lacks(served, tmp_path):
    server, url = served
    server.echoes = False
    (tmp_path / "regions.toml").write_text(at_one_address(url))
    done = invoke("check", "--trial", cwd=tmp_path, secret=SECRET, SECRET=SECRET)
    assert done.code == 1, done.stderr
    assert "send.echo = false" in done.stdout


class Unavailable:
    async def serve(self, stream):
        await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 503 Unavailable\r\nContent-Length: 0\r\n\r\n")
        await stream.aclose()


@pytest.mark.parametrize(
    ("pods", "works"), [([Unavailable, PhoenixServer], True), ([Unavailable] * 2, False), ([], False)]
)
async def test_one_pod_that_works_is_enough_to_accept_a_shard(nursery, autojump_clock, pods, works):
    servers = {f"127.0.0.{number}": pod() for number, pod in enumerate(pods, 1)}

    class Pods(Network):
        async def resolve(self, _host):
            return list(servers)

        async def dial(self, _host, port):
            return await super().dial(PIN.get().address, port)

    text = at_one_address("http://pods.test:1") + "address_per_node = true"
    plan = make_plan(parse(text, {"SECRET": SECRET}, lambda _: "", Drivers()), Random(1))
    assert (not await try_shard(plan, "chat", Pods(nursery, servers), 10.0)) is works


async def test_a_chat_that_fails_at_the_start_is_no_error_of_the_description(nursery, autojump_clock):
    text = await checked(nursery, Unavailable())
    assert re.match("INCONCLUSIVE.*503", text, re.DOTALL), text


@pytest.mark.usefixtures("rough_promises")
def test_without_a_terminal_init_writes_the_template_of_the_recognised_preset(served, tmp_path):
    server, url = served
    server.token = None
    done = invoke("init", url, cwd=tmp_path)
    assert done.code == 0, done.stderr
    assert "template that was not tried" in done.stdout
    assert 'preset = "phoenix"' in (tmp_path / "regions.toml").read_text()
    said = invoke("config", "--details", cwd=tmp_path).stdout
    assert "Not everything can be judged on chat" in said
    assert not re.search("in the (store|replay)", said)


@pytest.mark.slow
@pytest.mark.parametrize("topic", ["other:{room}", pytest.param("room:{room}", marks=pytest.mark.long)])
def test_on_a_terminal_init_asks_for_the_names_and_again_after_a_failed_step(served, tmp_path, topic):
    server, url = served
    server.token = None
    usual = ["websocket", "its login", "Topic", "post a message", "the text"]
    answers = [
        ("[custom]", ""),
        *((question, "no:{room}" if question == "Topic" else "") for question in usual),
        ("Existing room", ""),
        ("Write it anyway", "n"),
        ("Try again?", ""),
        ("to change?", "description"),
        *((question, topic if question == "Topic" else "") for question in usual),
        ("newest" if topic == "room:{room}" else "Existing room", ""),
    ]
    with terminal("init", url, "--functions", "text", "--config", tmp_path / "c.toml") as shown:
        read = 0
        for question, answer in answers:
            wait_until(lambda question=question, read=read: question in shown.text[read:])
            read = shown.text.index(question, read) + len(question)
            os.write(shown.master, f"{answer}\n".encode())
        # Write it anyway, with defaults. On a busy machine also a right one may be inconclusive.
        os.write(shown.master, b"y\n\n\n\n")
        assert shown.wait_ended() == 0, shown.text
    assert "step `subscribe` was refused" in shown.text
    assert ("The chat confirms a join" in shown.text) == (topic == "room:{room}")
    assert ("\ncompression = true" in (tmp_path / "c.toml").read_text()) == (topic == "room:{room}")
    assert f'topic = "{topic}"' in (tmp_path / "c.toml").read_text()
    assert {path.name for path in tmp_path.iterdir()} == {"c.toml", "regions.schema.json"}


def test_init_takes_the_origin_of_the_page():
    chat = Chat(("https://chat.test",), "custom", {"preset": "socket.io", "origin": "https://app.test"})
    connect = shard_of(chat, configuration_text(chat)).driver.description.connect
    assert (connect.page_origin, connect.quiet) == ("https://app.test", True)


def test_frames_shows_the_exchange_without_the_secret(served, tmp_path):
    (tmp_path / "regions.toml").write_text(at_one_address(served[1]).replace("room:", "no:"))
    done = invoke("check", "--frames", cwd=tmp_path, secret=SECRET, SECRET=SECRET)
    assert done.code == 2
    assert re.search(r"> GET \S+token=\*\*\*\n.* > .*phx_join.*\n.* < .*unauthorized", done.stderr)


@pytest.mark.parametrize(
    ("words", "code", "complaint"),
    [
        (["check"], 2, "write one with `canary init URL --driver custom`"),
        (["init", "--offline", "--set", "preset=socketio"], 2, "--set preset: must be one of"),
        (["init"], 3, "127.0.0.1:1"),
    ],
)
def test_a_mistake_gets_one_error(tmp_path, words, code, complaint):
    done = invoke(*words, "http://127.0.0.1:1", "--driver", "custom", cwd=tmp_path)
    (error,) = set(done.complaints) - {"no configuration was written"}
    assert (done.code, complaint in error) == (code, True), error
    assert list(tmp_path.iterdir()) == []
