"""Each error in a description is reported once, with its line and a remedy."""

import re
from pathlib import Path

import pytest

from canary.config import ConfigError, parse
from canary.drivers.plugins import Drivers
from tests.drivers.custom.chats import HEAD, described

JSON = 'connect.path = "/ws"\nsend.frame = "{text}"\n'
IO = 'preset = "socket.io"\nsend.frame = ["message", "{text}"]\n'
CABLE = 'preset = "actioncable"\nsend.frame = { text = "{text}" }\n'
JOINED = CABLE + 'subscribe.frame = { channel = "Chat" }\n'
PATH = 'connect.path = "/ws"\n'

# The valid lines, the line with the mistake, its key, and a part of the remedy.
MISTAKES = [
    ('send.frame = ["m", "{text}"]\n', 'preset = "socketio"', "preset", "socket.io"),
    (JSON, 'connect.subprotocol = "mqtt"', "connect.subprotocol", "needs a driver"),
    (JSON, 'values.room = "r"', "values.room", "choose another name"),
    (JSON, 'values.Big = "r"', "values.Big", "a-z, 0-9"),
    (JSON, "values.day = 2020-12-09", "values.day", "in quotes"),
    (JSON, 'user = "{room}"', "user", "here there are {canary}"),
    (JSON, "text_max = 100", "text_max", "needs 140 characters"),
    (IO, 'events.edits.frame = ["e"]', "events.edits", "edit"),
    (IO, 'events.typing.frame = ["t"]', "events.typing.arrives", "the other clients get"),
    (IO, 'events.typing = { frame = ["t"], arrives = ["t", "{room}"] }', "events.typing.arrives", "`{user}`"),
    (
        IO,
        'events.typing = { frame = ["t", "{target}"], arrives = "{user}" }',
        "events.typing.frame",
        "`{target}`",
    ),
    (
        IO,
        'events.delete = { delete = "/m/{target}", arrives = "{target}" }',
        "events.delete",
        "take = { target",
    ),
    (IO, 'functions = ["edit"]', "functions", "no table `events.edit`"),
    (JSON, "rooms = []", "rooms", "is empty"),
    (JSON, 'login = ["a"]', "login", "a list of tables"),
    (JSON, 'login.jwt = "{user}"', "login.jwt", '{ sub = "{user}" }'),
    (JSON, 'login = { get = "/a", post = "/b" }', "login.post", "only one of"),
    (JSON, "login = { expect = 1 }", "login.get", "`get` or `post`"),
    (JSON, 'login.post = "login"', "login.post", '"/api/login"'),
    (JSON, 'login.post = "https://{user}.test/"', "login.post", "placeholder in its host"),
    (JSON, 'login = { get = "/a", json = {} }', "login.json", "a `get` has none"),
    (JSON, 'login = { post = "/a", form = { a = [] } }', "login.form.a", "a text or a number"),
    (JSON, 'login = { post = "/a", headers = { "a b" = "c" } }', "login.headers.a b", "HTTP header"),
    (JSON, 'login = { post = "/a", take = { user = "id" } }', "login.take.user", "another name"),
    (JSON, 'login = { post = "/a", expcet = 1 }', "login.expcet", "expect"),
    (
        JSON,
        'register.post = "/{room}"',
        "register.post",
        "here there are {secret}, {traceparent}, {user}, {uuid}",
    ),
    (JSON, 'login.post = "/{User}"', "login.post", "write `{user}`"),
    (JSON, 'login.post = "/{user.id}"', "login.post", "is no placeholder"),
    (
        JSON,
        'login = { post = "/a", form = { "{nick}" = "1" } }',
        "login.form",
        "unknown placeholder `{nick}`",
    ),
    (JSON, 'login = { post = "/a", take.id = "users.{user}" }', "login.take.id", "fixed path"),
    (JSON, 'login = { post = "/a", take.id = "text:id=" }', "login.take.id", "one `*`"),
    (JSON, 'connect.origin = "https://{host}"', "connect.origin", "unknown placeholder"),
    (JSON, 'rooms = ["{user}"]', "rooms", "cannot have the placeholder"),
    (JSON, 'history = { get = "/h", list = "{room}" }', "history.list", "unknown placeholder"),
    (JSON, 'history.get = "/{to_user}"', "history", "names a recipient"),
    (JSON, 'receive.id = "id"', "receive.id", "take = { target"),
    (JSON + "connect.overlap = false\n", 'user = "bot"', "user", "each test client needs an account"),
    (PATH + 'send.frame = "{to_user} {text}"\n', 'user = "bot"', "user", "messages to a person"),
    (PATH, 'send.frame = "{to_id} {text}"', "send.frame", "{to_user}"),
    (
        PATH,
        'send = [{ post = "/a" }, { post = "/b", once = true }, { frame = "{text}" }]',
        "send.once",
        "before",
    ),
    (JSON + 'register = { post = "/a", take.id = "id" }\n', 'login.post = "/{id}"', "login.post", "`{id}`"),
    (
        JSON + 'login = { post = "/a", take.node = "n" }\n',
        'subscribe.frame = "{node}"',
        "subscribe.frame",
        "`{node}`",
    ),
    (IO, 'connect.path = "ws"', "connect.path", "begin with `/`"),
    (IO, 'connect.auth = "a"', "connect.auth", "must be a table"),
    (JSON, "connect.auth = {}", "connect.auth", "use `query`, `headers` or `hello`"),
    (JSON, 'connect.take.id = "id"', "connect.take", "take it in a `hello`"),
    (JSON, 'connect.hello = { frame = "hi", take.id = "id" }', "connect.hello.take", "add `expect`"),
    (JOINED, "connect.hello.frame = { a = 1 }", "connect.hello", "remove it"),
    (JSON, 'subscribe = { frame = "j", confirm = "reply" }', "subscribe.confirm", 'write "probe"'),
    (JSON, 'subscribe = { frame = "j", take.id = "id" }', "subscribe.take", "add `expect`"),
    (IO, 'subscribe = { frame = ["j"], take.id = "header:Id" }', "subscribe.take", "dotted path"),
    (IO, 'subscribe.frame = "join"', "subscribe.frame", '["join", "{room}"]'),
    (CABLE, 'subscribe = { post = "/join" }', "subscribe.frame", "ChatChannel"),
    (PATH, 'send = { frame = "{txet}{text}" }', "send.frame", "text"),
    (PATH, 'send = { frame = "query {id} {text}" }', "send.frame", "`{ id }` with spaces"),
    (PATH, 'send = { frame = "hello" }', "send", "put `{text}`"),
    (PATH, "send = { frame = {} }", "send", "put `{text}`"),
    (JSON, 'send.ack = "reply"', "send.ack", 'write "echo"'),
    (JSON, 'send.ack = "status"', "send.ack", "one of reply, echo"),
    (JSON, "send.stores = true", "send.stores", "`history`"),
    (JSON, 'receive.match = "{room}"', "receive.match", "here there are none"),
    (IO, 'ping = { frame = "2" }', "ping", "remove this table"),
    (JSON, "ping.websocket = false", "ping.websocket", "needs `frame`"),
    (JSON, 'ping.answer = { to = "ping" }', "ping.answer", "needs both keys"),
    (JSON, 'history = { get = "/h", take.id = "id" }', "history.take", "remove it"),
    (JSON, 'history = { get = "/h", limit = 5000 }', "history.limit", "from 1 to 1000"),
]


def problems(description):
    with pytest.raises(ConfigError) as raised:
        described(description)
    return raised.value.problems


@pytest.mark.parametrize(("valid", "mistake", "key", "remedy"), MISTAKES, ids=[row[1] for row in MISTAKES])
def test_a_mistake_gets_one_error_with_its_line_and_a_remedy(valid, mistake, key, remedy):
    (problem,) = problems(valid + mistake)
    assert (problem.path, problem.line) == (f"shards.chat.{key}", (HEAD + valid).count("\n") + 1)
    assert remedy in problem.text


@pytest.mark.parametrize(
    ("description", "key", "remedy"),
    [
        (PATH, "send", 'frame = { type = "message"'),
        ('send.frame = "{text}"', "connect.path", "missing"),
        (CABLE, "subscribe", 'frame = { channel = "ChatChannel"'),
        (JOINED.replace("actioncable", "pusher").replace("text =", "event ="), "values.key", 'key = "..."'),
    ],
)
def test_a_missing_key_gets_one_error_at_the_line_of_the_shard(description, key, remedy):
    (problem,) = problems(description)
    assert (problem.path, problem.line) == (f"shards.chat.{key}", 3)
    assert remedy in problem.text


def test_an_error_in_a_list_of_steps_has_the_line_of_its_own_step():
    steps = (
        '[[shards.chat.login]]\nget = "a"\n[[shards.chat.login]]\nget = "/b"\n[[shards.chat.login]]\n'
        'get = "c"\n'
    )
    first = (HEAD + JSON).count("\n") + 2
    assert [problem.line for problem in problems(JSON + steps)] == [first, first + 4]


def test_the_capabilities_follow_from_the_description():
    bare = described(JSON).shards[0].driver
    full = described(IO + 'subscribe.frame = ["j", "{room}"]\nhistory.get = "/{secret}"').shards[0].driver
    assert (bare.oracles, bare.has_outsiders, bare.needs_secret) == ((), False, False)
    assert (len(full.oracles), full.has_outsiders, full.needs_secret) == (1, True, True)


@pytest.mark.parametrize(
    "path", sorted(Path(__file__).parents[3].glob("examples/*.toml")), ids=lambda path: path.stem
)
def test_an_example_is_a_complete_file(path):
    text = path.read_text()
    environ = dict.fromkeys(re.findall(r"[A-Z]+_[A-Z_]+", text), "value")
    assert parse(text, environ, str, Drivers()).shards[0].driver.name == "custom"


@pytest.mark.parametrize(
    ("lines", "key"),
    [
        ('preset = "sse"', "send.frame"),
        ('connect.query.a = "{base64:{user}"', "connect.query.a"),
        ('accounts = [{ user = "a", secret = "s" }]', "accounts.secret"),
        ('accounts = [{ user = "a", secret_env = "SECRET" }]\nuser = "b"', "user"),
        ('register.frame = "new"', "register.expect"),
        ('history.frame = "old"', "history.frame"),
    ],
)
def test_a_key_that_cannot_work_gets_one_error(lines, key):
    with pytest.raises(ConfigError) as raised:
        described(f'connect.path = "/"\nsend.frame = "{{text}}"\n{lines}')
    assert [problem.path for problem in raised.value.problems] == [f"shards.chat.{key}"]
