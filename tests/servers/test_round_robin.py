"""A chat whose sends and websockets reach different nodes: each failure counts at its own node and build."""

import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.servers.fleet import fleet_on, rules
from tests.servers.round_robin import CANDIDATE, ENVIRON, RoundRobinChat, round_robin_chat
from tests.support.proving import HANG_S, Done, Json, canary, wait_until
from tests.support.terminal import terminal

pytestmark = pytest.mark.servers

CONFIRMED_JOIN = 'expect = { type = "joined", room = "{room}" }\n'


@pytest.fixture(scope="module")
def chat() -> Iterator[RoundRobinChat]:
    with round_robin_chat("127.9.2") as running:
        yield running


def run(place: Path, config: str, *words: str) -> Done:
    (place / "regions.toml").write_text(config)
    return canary(*words, cwd=place, within_s=4 * HANG_S, **ENVIRON)


def nodes_of(incident: Json) -> set[tuple[str, str]]:
    """Return the nodes that an incident names, each with `sender` or `receiver`."""
    conditions = (
        condition
        for rule in incident["scope"]["rules"]
        for conjunction in rule["conjunctions"]
        for condition in conjunction
    )
    return {(name.removesuffix(".node"), value) for name, value in conditions if name.endswith(".node")}


def test_ten_answers_to_init_give_a_file_that_names_nodes_and_builds(chat, tmp_path):
    answers = {
        "Address of the chat": chat.url,
        "Driver": "custom",
        "Path of the websocket": "/ws",
        "its login": 'POST /api/login {"user":"{user}","password":"{secret}"}',
        "User name": "ann bob cay",
        "to join a room": '{"type":"join","room":"{room}"}',
        "to post a message": 'POST /api/rooms/{room}/messages {"text":"{text}"}',
        "Secret": ENVIRON["CHAT_PASSWORD"],
        "collector": "",
        "Where should alerts go": "",
    }
    with terminal("init", "--functions", "text", "--config", tmp_path / "regions.toml") as shown:
        for question, answer in answers.items():
            shown.answer(question, answer, 4 * HANG_S)
        assert shown.wait_ended() == 0, shown.text
    written, example = (
        tomllib.loads(text)["shards"]["chat"]
        for text in ((tmp_path / "regions.toml").read_text(), chat.config)
    )
    del example["send"]["take"]  # only the assistant's replies need it
    for key in ("node_from", "build_from", "min_nodes", "login", "subscribe", "send", "history"):
        assert written[key] == example[key]


def test_the_example_is_healthy(chat, tmp_path):
    done = run(tmp_path, chat.config, "check")
    assert done.code == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("fault", "kind", "end"),
    [
        ("fails", "unacked", "sender"),
        ("hangs", "unacked", "sender"),
        ("cuts", "corrupted", "sender"),
        ("deaf", "undelivered", "receiver"),
    ],
)
def test_a_fault_of_one_node_pages_as_what_it_is_and_names_that_node(chat, tmp_path, fault, kind, end):
    # Without `expect`, each join is confirmed by a message, which meets the fault too.
    assert CONFIRMED_JOIN in chat.config
    with fleet_on(tmp_path / "fleet", chat.config.replace(CONFIRMED_JOIN, ""), ENVIRON) as fleet:
        wait_until(lambda: len({session["node"] for session in fleet.events("attached")}) == 3, 2 * HANG_S)
        wait_until(lambda: len(fleet.events("closed")) >= 15)
        fleet.begin()
        with chat.fault(fault):
            named = fleet.wait("incident", lambda event: nodes_of(event["incident"]), 2 * HANG_S)
            incident = named["incident"]
            print(f"\n{fault}: named after {fleet.after_s(named):.1f} s: {rules(incident)}")
        assert (incident["kind"], nodes_of(incident)) == (kind, {(end, "n3")})
        assert not fleet.events("detached", lambda event: event["attempt"])
        assert "lost" not in fleet.verdicts()


@pytest.mark.parametrize("fault", ["fails", "cuts"])
def test_the_gate_rolls_back_a_faulty_build_and_does_not_blame_the_baseline(chat, tmp_path, fault):
    with chat.fault(fault):
        done = run(tmp_path, chat.config, "gate", "--candidate", CANDIDATE, "--json")
    decision = done.json
    assert (done.code, decision["reason"]) == (1, "candidate-loses"), done.stdout + done.stderr
    assert decision["messages_beside"]["missed"] == 0
