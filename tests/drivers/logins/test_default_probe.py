"""Logging in is tested without any key where that is harmless. Elsewhere canary names the reason."""

import json
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from random import Random

import httpx
import pytest
import trio

from canary.config import Config, ConfigError, parse
from canary.drivers.custom import open_driver
from canary.drivers.plugins import Drivers
from canary.events import Alarm, Blind, Change, Event, IncidentChanged, IncidentId, Probed
from canary.fleet import Fleet, run_fleet
from canary.judge.watch import watch_of
from canary.outputs.functions import LatestProbes, untested_logins
from canary.plan import gate_fleet, make_plan, spot_check
from tests.drivers.custom.chats import SECRET, described
from tests.drivers.logins.chat import FORM, FRAME, LOGIN, SESSION, Chat

LOGOUT = 'logout = { post = "/logout", json = { token = "{token}" } }\n'
NODES = 'nodes = { a = "http://a", b = "http://b", c = "http://c" }\n'
CUSTOM = f'driver = "custom"\n{SESSION}{FRAME}'
MATRIX = 'driver = "matrix"\nsessions = "sessions"\n'


def config_of(keys: str, address: str = NODES) -> Config:
    return parse(f'[shards.chat]\nsecret_env = "S"\n{address}{keys}', {"S": "s" * 32}, str, Drivers())


@pytest.mark.parametrize(
    ("keys", "period_s"),
    [
        (CUSTOM + LOGIN, 50),
        (CUSTOM + LOGIN + "functions = []", 50),
        (CUSTOM + LOGIN + 'functions = ["connect"]', 50),
        (CUSTOM + LOGIN + LOGOUT + 'user = "bot"', 50),
        (MATRIX, 2400),
        ('driver = "mattermost"\nroom = "r"\nuser = "u"', 600),
        ('driver = "rocketchat"\nroom = "r"\nuser = "u"', 600),
        ('driver = "open-webui"\nroom = "r"\nuser = "u"', 600),
        ('driver = "nakama"', 50),
    ],
)
def test_a_harmless_login_is_probed_at_its_safe_period(keys: str, period_s: float):
    (shard,) = config_of(keys).shards
    assert (shard.functions[0].name, shard.functions[0].period_s, shard.login_gap) == ("login", period_s, "")


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ('api_key = "k"', "your application"),
        ('driver = "centrifugo"', "your application"),
        ('driver = "matrix"', "`sessions`"),
        (MATRIX + 'login = "tokens"', "no passwords"),
        ('driver = "mattermost"\nroom = "r"', "a token"),
        ('driver = "rocketchat"\nroom = "r"', "a token"),
        (CUSTOM + LOGIN + 'user = "bot"', "`logout`"),
        (CUSTOM + FORM, "`logout`"),
        (CUSTOM + LOGIN + "test_login = false", "`test_login = false`"),
    ],
)
def test_any_other_login_is_named_as_not_tested(keys: str, reason: str):
    shards = config_of(keys).shards
    (sentence,) = untested_logins(shards)
    assert (shards[0].functions, reason in sentence) == ((), True)


@pytest.mark.parametrize(
    "keys", ['driver = "xmpp"\ndomain = "d"', 'driver = "tinode"\nroom = "r"\napi_key = "k"']
)
def test_a_chat_on_which_each_connection_logs_in_needs_no_probe(keys: str):
    (shard,) = config_of(keys).shards
    assert (shard.functions, shard.login_gap) == ((), "")


def test_more_nodes_make_no_more_limited_logins():
    (shard,) = config_of(MATRIX, 'url = "http://a"\ncanaries = 12\n').shards
    assert shard.functions[0].period_s / 12 == 2400 / 3


def test_the_probe_cannot_be_both_listed_and_switched_off():
    with pytest.raises(ConfigError, match="test_login"):
        config_of(CUSTOM + LOGIN + 'test_login = false\nfunctions = ["login"]')


def test_a_check_and_a_gate_spend_no_login_on_it_unless_asked():
    config = config_of(MATRIX)
    for shard in (*spot_check(config).shards, *gate_fleet(config).shards):
        assert shard.functions == ()
    (asked,) = spot_check(config, only=("login",)).shards
    assert [function.name for function in asked.listed_functions] == ["login"]


class LoginService(Chat):
    """`token_of` gets the user and the number of the login. The `unknown` users have no account."""

    def __init__(self, token_of: Callable[[str, int], str] = lambda user, _: f"t-{user}") -> None:
        super().__init__()
        self.token_of, self.status, self.unknown = token_of, 200, "no such user"

    def rest(self, request: httpx.Request) -> httpx.Response:
        body = json.loads(request.content)
        if request.url.path == "/logout":
            del self.expiries[body["token"]]
            return httpx.Response(200)
        self.login_times.append(trio.current_time())
        if self.unknown in body["user"] or body["password"] != self.password:
            self.wrong_passwords[body["user"]] += 1
            return self.wrong_password_form()
        token = self.token_of(body["user"], len(self.login_times))
        self.expiries[token] = inf
        return httpx.Response(self.status, json={"token": token}, headers={"Set-Cookie": f"session={token}"})


async def watch(
    odd, chat: Chat, login: str, timeline: Callable[[], Awaitable[None]]
) -> tuple[list[Event], list[str], list[str]]:
    """Return the events of an agent, the states of its functions at the end, and its notes about logins."""
    odd.websocket, odd.rest = chat.serve, chat.rest
    config, events = described(f'period = "10s"\n{login}{SESSION}{FRAME}'), list[Event]()
    plan, offset_s = make_plan(config, Random(1), outsiders=False), odd.wall() - trio.current_time()
    judge, (shard,) = watch_of(plan, offset_s, lambda wall: IncidentId(f"{wall:.0f}")), config.shards
    async with open_driver(shard, config.fleet, 10.0, odd) as driver, trio.open_nursery() as nursery:
        fleet = Fleet(plan, {shard.name: driver}, judge, [events.append], Random(1), "e1", offset_s, odd)
        nursery.start_soon(run_fleet, fleet)
        await timeline()
        latest, now = LatestProbes(plan.probes), trio.current_time()
        for probed in (event for event in events if isinstance(event, Probed)):
            latest.observe(probed)
        nursery.cancel_scope.cancel()
    return events, [status.state for status in latest.statuses(now, ())], latest.untested(now, ())


def alarms(events: list[Event]) -> list[Event]:
    return [event for event in events if isinstance(event, Alarm | Blind | IncidentChanged)]


@pytest.mark.parametrize("status", [500, 401])
@pytest.mark.slow
async def test_a_broken_login_service_pages_and_is_seen_to_recover(odd, status, autojump_clock):
    chat, broken_at = LoginService(), trio.current_time() + 20

    async def timeline() -> None:
        await trio.sleep_until(broken_at)
        chat.status = status
        await trio.sleep(120)
        chat.status = 200
        await trio.sleep(480)

    events, states, _ = await watch(odd, chat, LOGIN, timeline)
    changes = [event for event in events if isinstance(event, IncidentChanged)]
    assert (changes[0].incident.function, changes[0].at < broken_at + 120) == ("login", True)
    assert (changes[-1].change, states) == (Change.RESOLVED, ["ok"])


@pytest.mark.parametrize(
    ("login", "token"), [(LOGIN, "eyJh.{}.s"), (LOGIN + LOGOUT, "t{}"), (FORM + LOGOUT, "t{}")]
)
@pytest.mark.slow
async def test_the_probe_holds_no_connection_and_leaves_no_sessions(odd, login, token, autojump_clock):
    chat = LoginService(lambda _, number: token.format(number))

    async def timeline() -> None:
        await trio.sleep(170)
        assert sum(client.protocol.state.name == "OPEN" for client in chat.clients) == 3
        await trio.sleep(130)
        assert len(chat.login_times) > 20
        assert LOGOUT not in login or len(chat.expiries) <= 3 + 3 * 3

    events, states, notes = await watch(odd, chat, login, timeline)
    assert (alarms(events), states, notes) == ([], ["ok"], [])


@pytest.mark.slow
async def test_a_login_that_leaves_a_session_is_not_repeated(odd, autojump_clock):
    chat = LoginService(lambda _, number: f"t{number}")
    events, states, (note,) = await watch(odd, chat, LOGIN, partial(trio.sleep, 1700))
    assert (alarms(events), states, "`logout`" in note) == ([], [], True)
    assert len(chat.expiries) == 3 + 2


@pytest.mark.slow
async def test_missing_accounts_of_the_probe_raise_no_alarm_and_hold_back_no_canary(odd, autojump_clock):
    chat = LoginService()
    chat.unknown = "-probe-"

    async def timeline() -> None:
        await trio.sleep(20)
        chat.change_password(SECRET)  # each canary must log in again
        await trio.sleep(1700)

    events, states, (note,) = await watch(odd, chat, LOGIN, timeline)
    assert (states, "create it" in note, alarms(events)) == ([], True, [])


@pytest.mark.slow
async def test_a_form_that_hides_a_refusal_does_not_get_the_wrong_password_for_ever(odd, autojump_clock):
    chat = LoginService()
    chat.wrong_password_form = lambda: httpx.Response(302, headers={"Set-Cookie": "session=guest"})

    async def timeline() -> None:
        await trio.sleep(20)
        assert chat.password == SECRET
        chat.password = "changed"
        await trio.sleep(700)

    events, _, _ = await watch(odd, chat, FORM + 'functions = ["login"]\n', timeline)
    assert 0 < max(chat.wrong_passwords.values()) <= 4
    assert alarms(events)
