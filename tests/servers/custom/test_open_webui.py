"""The recipe of Open WebUI on three real replicas."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.servers.custom.open_webui import ACCOUNT, OpenWebUi
from tests.servers.fleet import FULL, fleet_on, is_page, rules, tell
from tests.support.proving import canary

pytestmark = [
    pytest.mark.servers,
    pytest.mark.long,
    pytest.mark.skipif(not FULL, reason="Open WebUI is installed only with CANARY_SERVERS=full"),
]

PERIOD_S, KEEP_S = 5, 300


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OpenWebUi]:
    with OpenWebUi(tmp_path_factory.mktemp("open-webui") / "nodes") as chat:
        yield chat


def test_init_writes_a_healthy_configuration(chat: OpenWebUi, tmp_path: Path):
    path = tmp_path / "regions.toml"
    answers = ["--set", f"user={ACCOUNT}", "--set", f"room={chat.room}", "--secret-env", "CHAT_SECRET"]
    answers += ["--set", "allow_people=true"]
    for words in (["init", chat.urls["n1"], "--driver", "open-webui", *answers], ["check"]):
        done = canary(*words, "--config", path, within_s=300, secret=chat.secret, CHAT_SECRET=chat.secret)
        assert done.code == 0, done
    assert '"edit", "delete"' in path.read_text()


@pytest.mark.timeout(5400)
def test_for_an_hour_the_heartbeats_are_bounded_and_a_persons_messages_stay(chat: OpenWebUi, tmp_path: Path):
    config, messages = f'{chat.config()}keep_heartbeats = "{KEEP_S}s"\n', f"channels/{chat.room}/messages"
    written, counts = set(), []
    with fleet_on(tmp_path / "fleet", config, {"CHAT_SECRET": chat.secret}) as fleet:
        fleet.begin()
        while fleet.passed_s() < 3600:
            stored = chat.call(f"{messages}?limit=5000")
            assert written <= {message["id"] for message in stored}
            counts.append(len(stored) - len(written))
            heartbeat = next(message for message in stored if message["id"] not in written)
            for text in ("hello", heartbeat["content"]):
                written.add(chat.call(f"{messages}/post", content=text, reply_to_id=heartbeat["id"])["id"])
            time.sleep(120)
        print(f"\nheartbeats: {counts}; messages of the person: {len(written)}; {dict(fleet.verdicts())}")
        assert max(counts) <= len(chat.names) * 2 * KEEP_S / PERIOD_S
        assert not fleet.events("alarm", is_page)


def test_a_replica_without_redis_causes_one_page_that_names_it(chat: OpenWebUi, tmp_path: Path):
    with fleet_on(tmp_path / "fleet", chat.config(), {"CHAT_SECRET": chat.secret}) as fleet:
        fleet.begin()
        chat.cut("n2")
        try:
            page = fleet.wait_page(90)
            named = fleet.wait("incident", lambda event: "n2" in str(rules(event["incident"])), 90)
        finally:
            chat.heal("n2")
        tell("n2 cut from Redis", fleet, page, named, fleet.wait_resolved(300))
        assert len({event["incident"]["id"] for event in fleet.events("incident")}) == 1
