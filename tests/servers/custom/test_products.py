"""The recipes of Ergo, Tinode and Nakama on the real programs.

`CANARY_ERGO`, `CANARY_TINODE` and `CANARY_NAKAMA` give their paths. `CANARY_SERVERS=full` watches each for 30
minutes, and makes 20 checks.
"""

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
from websockets.sync.client import connect

from tests.servers.custom.products import Ergo, Nakama, Product, Tinode
from tests.servers.fleet import FULL, fleet_on, is_page, rules, tell
from tests.support.proving import HANG_S, canary

pytestmark = [pytest.mark.servers, pytest.mark.long, pytest.mark.timeout(3600)]

WATCHED_S, CHECKS = (1800, 20) if FULL else (150, 2)


def run(chat: Product, *words: str):
    return canary(*words, cwd=chat.place, within_s=300, secret=chat.secret, CHAT_SECRET=chat.secret)


@contextmanager
def running(kind: type[Product], folder: Path) -> Iterator[Product]:
    """Yield the chat, with the configuration of `canary init` in its folder."""
    variable = f"CANARY_{kind.driver.upper()}"
    if variable not in os.environ:
        pytest.skip(f"{variable} does not give the path of the program")
    with kind(folder / "nodes", Path(os.environ[variable])) as chat:
        if isinstance(chat, Tinode):
            chat.create_group()
        done = run(chat, "init", *chat.addresses, *chat.options)
        assert done.code == 0, done
        yield chat


def watching(chat: Product):
    config = (chat.place / "regions.toml").read_text()
    return fleet_on(chat.place / "fleet", config, {"CHAT_SECRET": chat.secret})


@pytest.mark.parametrize("kind", [Ergo, Tinode, Nakama])
def test_restarts_and_broken_connections_cause_no_page_and_each_check_is_healthy(kind, tmp_path):
    with running(kind, tmp_path) as chat, watching(chat) as fleet:

        def break_connections():
            for nat in chat.nats:
                nat.lose_table()

        # Tinode really loses messages if a broken connection outlasts the restart of the group's node.
        events = [*(partial(chat.restart, name) for name in chat.names), break_connections]
        checks, accounts, connections = [], set(), []
        fleet.begin()
        for number, event in enumerate(events, 1):
            event()
            time.sleep(20)
            while len(checks) < CHECKS * number // len(events):
                checks.append(run(chat, "check"))
                if kind is not Ergo:
                    accounts.update(chat.database.query(chat.driver, "SELECT count(*) FROM users"))
            time.sleep(max(WATCHED_S * number / len(events) - fleet.passed_s(), 0))
            connections.append(sum(len(nat.clients) for nat in chat.nats))
        verdicts, codes = fleet.verdicts(), [done.code for done in checks]
        print(f"\n{fleet.passed_s():.0f} s: {dict(verdicts)}; {codes=}, {connections=}, {accounts=}")
        assert not fleet.events("alarm", is_page), fleet.events("incident")
        assert not any(codes), [done for done in checks if done.code]
        assert verdicts["delivered"] > 0.9 * verdicts.total()
        assert len(accounts) <= 1


def test_a_frozen_node_of_tinode_is_named(tmp_path):
    with running(Tinode, tmp_path) as chat, watching(chat) as fleet:
        fleet.begin()
        chat.processes["n2"].send_signal(signal.SIGSTOP)
        page = fleet.wait_page(90)
        named = fleet.wait("incident", lambda event: "n2" in str(rules(event["incident"])), 90)
        chat.processes["n2"].send_signal(signal.SIGCONT)
        tell("n2 frozen", fleet, page, named, fleet.wait_resolved(400))


def test_tinode_finds_a_group_by_its_title_for_members_and_creates_none(tmp_path):
    with running(Tinode, tmp_path) as chat:
        path, group = chat.place / "regions.toml", chat.options[-1].removeprefix("room=")
        assert run(chat, "check").code == 0
        by_title = path.read_text().replace(group, "news of canary")
        as_stranger = by_title.replace('driver = "tinode"', 'driver = "tinode"\nuser = "x{short}"')
        for config, code in ((by_title, 0), (by_title.replace("news of", "new"), 2), (as_stranger, 2)):
            path.write_text(config)
            done = run(chat, "check")
            assert (done.code, "members already" in " ".join(done.stderr.split())) == (code, code == 2), done
        assert chat.database.query("tinode", "SELECT name FROM topics WHERE name LIKE 'grp%'") == [group]


def test_ergo_lists_no_channel_of_canary_and_shows_the_members_of_a_given_one(tmp_path):
    with running(Ergo, tmp_path) as chat, connect(chat.urls["n1"].replace("http", "ws"), proxy=None) as ada:

        def ask(command: str, last: str) -> str:
            ada.send(command)
            lines = ""
            while f" {last} " not in lines:
                lines += ada.recv(HANG_S, decode=True)
            return lines

        ada.send("NICK ada")
        ask("USER ada 0 * :Ada", "001")
        with watching(chat):
            assert " 322 " not in ask("LIST", "323")
        ask("JOIN #ops", "366")
        settings = "--set=room=#ops", "--set=min_nodes=1"
        check = partial(run, chat, "check", *chat.addresses, *chat.options, *settings)
        done = check()
        assert (done.code, "would reach ada;" in " ".join(done.stderr.split())) == (3, True), done
        ask("MODE #ops +i", "MODE #ops")
        done = check()
        assert (done.code, "check `room`" in " ".join(done.stderr.split())) == (2, True), done
