"""The probes of all functions on a real Synapse, healthy and with faults that leave text messages working.

By default two workers fail at once. `CANARY_SERVERS=full` causes eight faults, and runs a Synapse as
installed for 30 minutes.
"""

import json
import re
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from canary.drivers.matrix.functions import SUPPORT
from canary.functions import FUNCTIONS
from tests.servers.fleet import FULL, fleet_on, is_page
from tests.servers.synapse import LIMITS, installed_running, log_settings, write_config
from tests.servers.synapse_workers import (
    HOOKS,
    PUSHER,
    RECEIPTS,
    TYPING,
    Specialised,
    agent_settings,
    specialised_running,
)
from tests.support.proving import Done, Json, canary

pytestmark = pytest.mark.servers
only_in_full = pytest.mark.skipif(not FULL, reason="needs CANARY_SERVERS=full")

LISTEN = "127.0.27.20:9465"
QUICK = {name for name in SUPPORT if FUNCTIONS[name].quick}
INCONCLUSIVE, TRIES = 3, 3
"""On a machine that is too busy to judge, the check reports that, or the homeserver does not answer in
time.
"""
CHECK_S = 600.0
STOCK_S = 1800.0


def configuration(url: str, place: Path, period: str, canaries: int, more: str = "") -> str:
    """Return a regions.toml with all functions, for the homeserver whose files are in `place`."""
    return f"""fleet = "drill"
[heartbeat]
period = "{period}"
[probes]
listen = "{LISTEN}"
url = "http://{LISTEN}"
[regions.here]
watches = ["chat"]
[shards.chat]
driver = "matrix"
region = "here"
url = "{url}"
canaries = {canaries}
unnamed_nodes = true
secret_env = "CHAT_SECRET"
sessions = "{place / "sessions"}"
hs_token_file = "{place / "hs_token"}"
as_token_file = "{place / "as_token"}"
functions = {json.dumps(list(SUPPORT))}
{more}
"""


@dataclass(frozen=True)
class Checker:
    """Runs `canary check` in a folder with a regions.toml."""

    place: Path
    secret: str

    def run(self, *words: str) -> Done:
        return canary(*words, cwd=self.place, within_s=CHECK_S, secret=self.secret, CHAT_SECRET=self.secret)

    def check(self, *words: str) -> tuple[int, dict[str, Json]]:
        """Return the exit code, and the result of each function that does not work."""
        for _ in range(TRIES):
            done = self.run("check", "--json", *words)
            assert done.stdout, done.stderr
            others = {one["function"]: one for one in done.json["functions"] if one["state"] != "ok"}
            others.pop("idle_session", None)
            told = {name: (one["state"], one["step"], one["reason"]) for name, one in others.items()}
            print(f"\ncheck: exit {done.code} after {done.took_s:.0f} s; {told}")
            if done.code != INCONCLUSIVE and not any(
                "no answer within" in one["reason"] or one["kind"] == "late" for one in others.values()
            ):
                break
        return done.code, others


@pytest.fixture(scope="module")
def homeserver(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Specialised]:
    workers = (RECEIPTS, PUSHER, TYPING, HOOKS) if FULL else (RECEIPTS, PUSHER)
    with specialised_running(
        tmp_path_factory.mktemp("functions") / "homeserver", workers, LISTEN
    ) as homeserver:
        yield homeserver


@pytest.fixture(scope="module")
def checker(homeserver: Specialised) -> Checker:
    more = f'router_url = "{homeserver.router_url}"'
    (homeserver.place / "regions.toml").write_text(
        configuration(homeserver.url, homeserver.place, "1s", 2, more)
    )
    return Checker(homeserver.place, homeserver.secret)


def test_a_healthy_server_passes_all_functions(checker: Checker):
    assert checker.check() == (0, {})


def test_a_receipts_writer_without_redis_and_a_dead_pusher_are_named(
    homeserver: Specialised, checker: Checker
):
    with homeserver.cut(RECEIPTS), homeserver.killed(PUSHER):
        code, failed = checker.check("--only", "read_marker", "--only", "push", "--only", "edit")
    assert code == 1
    assert {name: one["kind"] for name, one in failed.items()} == {
        "read_marker": "undelivered",
        "push": "undelivered",
    }


@pytest.mark.long
def test_a_push_without_content_is_recognised(tmp_path: Path):
    settings = LIMITS | agent_settings(tmp_path, LISTEN) | {"push": {"include_content": False}}
    with installed_running(tmp_path / "homeserver", "127.0.27.30", **settings) as installed:
        (tmp_path / "regions.toml").write_text(configuration(installed.url, tmp_path, "1s", 2))
        assert Checker(tmp_path, installed.secret).check("--only", "push") == (0, {})


FAULTS = {
    "receipts writer cut": (lambda server: server.cut(RECEIPTS), {"read_marker", "unread_count"}),
    "pusher killed": (lambda server: server.killed(PUSHER), {"push"}),
    "notifier of application services killed": (lambda server: server.killed(HOOKS), {"webhook"}),
    "media store broken": (lambda server: server.without_media_store(), {"attachment"}),
    "typing writer cut": (lambda server: server.cut(TYPING), {"typing"}),
    "typing writer killed": (lambda server: server.killed(TYPING), {"typing"}),
}


@pytest.mark.long
@only_in_full
@pytest.mark.parametrize("fault", FAULTS)
def test_a_check_names_the_broken_function_and_no_other(
    homeserver: Specialised, checker: Checker, fault: str
):
    cause, broken = FAULTS[fault]
    with cause(homeserver):
        code, failed = checker.check()
    assert code == 1
    assert {name: one["state"] for name, one in failed.items()} == dict.fromkeys(broken, "failed")


@pytest.mark.long
@only_in_full
def test_functions_that_are_switched_off_are_a_configuration_error(homeserver: Specialised, checker: Checker):
    with homeserver.configured(presence={"enabled": False}, enable_search=False):
        done = checker.run("check")
    assert done.code == 2, done.stdout
    assert re.findall(r"(\w+) is switched off", done.stderr) == ["presence", "search"]


@pytest.mark.long
@only_in_full
@pytest.mark.timeout(2 * STOCK_S)
def test_all_functions_stay_within_the_limits_of_a_synapse_as_installed(tmp_path: Path):
    access = log_settings() | {"loggers": {"synapse.access": {"level": "INFO"}}}
    write_config(tmp_path / "access.yaml", access)
    settings = agent_settings(tmp_path, LISTEN) | {"log_config": str(tmp_path / "access.yaml")}
    with installed_running(tmp_path / "homeserver", **settings) as installed:
        checker = Checker(tmp_path, installed.secret)
        for name in ("first.toml", "second.toml"):
            done = checker.run(
                "init", installed.url, "--driver", "matrix", "--secret-env", "CHAT_SECRET", "--config", name
            )
            print(f"\ninit: exit {done.code} after {done.took_s:.0f} s\n{done.stderr}")
            assert done.code == 0
        config = configuration(installed.url, tmp_path, "5s", 3, "channels = 8")
        config = config.replace(str(tmp_path / "sessions"), str(tmp_path / "canary-sessions"))
        (tmp_path / "regions.toml").write_text(config)
        for _ in range(2):
            assert checker.check()[0] == 0
        with fleet_on(tmp_path / "fleet", config, {"CHAT_SECRET": installed.secret}) as fleet:
            time.sleep(STOCK_S)
            assert fleet.events("alarm", is_page) == fleet.events("incident") == []
    statuses = Counter(
        re.findall(r' (\d{3})!? "[A-Z]+ /', (tmp_path / "homeserver" / "installed.log").read_text())
    )
    print(f"\n{STOCK_S:g} s on a Synapse as installed: {dict(statuses)}")
    assert statuses["200"] > 0
    assert statuses["429"] == 0
