"""The function `reply` on the assistant of `examples/round-robin/`, behind real nginx."""

import json
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from statistics import median

import httpx
import pytest
from websockets.sync.client import connect

from canary.events import trace_id
from canary.journal import follow
from tests.e2e.jaeger_spans import spans_of
from tests.servers.fleet import fleet_on, rules
from tests.servers.round_robin import CANDIDATE, ENVIRON, RoundRobinChat, round_robin_chat
from tests.support.jaeger import new_jaeger
from tests.support.proving import HANG_S, Done, canary, wait_until

pytestmark = pytest.mark.servers

LISTED = 'functions = ["reply"]'
PERIOD_S = 20
QUICK = f'[probes.reply]\nperiod = "{PERIOD_S}s"\ndeadline = "6s"\n'


@pytest.fixture(scope="module")
def chat() -> Iterator[RoundRobinChat]:
    with round_robin_chat("127.9.3") as running:
        yield running


def config_of(chat: RoundRobinChat, more: str = QUICK) -> str:
    return chat.config.replace(f"# {LISTED}", LISTED) + more


def run(place: Path, config: str, *words: str) -> Done:
    (place / "regions.toml").write_text(config)
    return canary(*words, cwd=place, within_s=10 * HANG_S, **ENVIRON)


def questions(chat: RoundRobinChat) -> int:
    with closing(sqlite3.connect(chat.folder / "chat.sqlite", timeout=HANG_S)) as store:
        return store.execute("SELECT count(*) FROM messages WHERE text LIKE '@assistant%'").fetchone()[0]


def test_a_check_asks_once_through_each_node_and_has_the_three_times(chat, tmp_path):
    before = questions(chat)
    done = run(tmp_path, config_of(chat), "check", "--json")
    assert done.code == 0, done
    (function,) = done.json["functions"]
    assert function["reply_ms"].keys() == {"first chunk", "longest pause", "total"}
    assert questions(chat) - before == function["worked"] == 3


@pytest.mark.parametrize(
    ("fault", "kind", "words"),
    [
        ("stops", "undelivered", "did not end"),
        pytest.param("dawdles", "late", "the first chunk took", marks=pytest.mark.long),
        pytest.param("skips", "corrupted", "number 3 followed 1", marks=pytest.mark.long),
        pytest.param("errs", "corrupted", "lacks the expected text", marks=pytest.mark.long),
    ],
)
def test_a_check_names_the_part_that_fails_and_stores_no_text(chat, tmp_path, fault, kind, words):
    with chat.fault(fault, "n1"), chat.fault(fault, "n2"), chat.fault(fault, "n3"):
        done = run(tmp_path, config_of(chat), "check", "--json")
    (function,) = done.json["functions"]
    assert (done.code, function["kind"], words in function["reason"]) == (1, kind, True), done
    assert "capital" not in done.stdout + done.stderr
    assert "went wrong" not in done.stdout + done.stderr


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("fault", ["stops", "skips"])
def test_an_agent_names_the_node_whose_assistant_fails(chat, tmp_path, fault):
    with fleet_on(tmp_path / "fleet", config_of(chat), ENVIRON) as fleet, chat.fault(fault, "n2"):
        fleet.begin()
        page = fleet.wait("incident", within_s=9 * PERIOD_S)  # a third of the questions meet the fault
        named = fleet.wait("incident", lambda event: any(rules(event["incident"])), 9 * PERIOD_S)
        print(f"\n{fault}: page after {fleet.after_s(page):.0f} s, node after {fleet.after_s(named):.0f} s")
    assert named["incident"]["function"] == "reply"
    assert rules(named["incident"]) == [[["sender.node", "n2"]]]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_gate_rolls_back_a_build_whose_replies_lack_a_chunk(chat, tmp_path):
    with chat.fault("skips"):
        done = run(tmp_path, config_of(chat), "gate", "--candidate", CANDIDATE)
    assert (done.code, "`reply`" in done.stdout) == (1, True), done


@pytest.mark.long
def test_scheduled_runs_share_the_questions_of_a_day(chat, tmp_path):
    before = questions(chat)
    config = config_of(chat, '[probes.reply]\nperiod = "6s"\ndeadline = "6s"\nper_day = 7\n')
    for _ in range(3):
        run(tmp_path, config, "run", "--for", "15s", "--journal", "journal", "--listen", "none")
    assert 4 <= questions(chat) - before <= 7  # the end of a run may cancel a question that is counted


def test_jaeger_shows_the_parts_of_a_reply(chat, tmp_path):
    with new_jaeger(tmp_path).running() as jaeger:
        assert run(tmp_path, config_of(chat), "check", "--journal", "journal").code == 0
        with follow(tmp_path / "journal") as journal:
            probe = journal.probes_after(0, 1)[0].probed.id
        assert canary("trace", probe, "--journal", tmp_path / "journal", "--send", jaeger.otlp_url).code == 0
        wait_until(lambda: jaeger.trace(trace_id(probe)))
        spans = {span.name: span for span in spans_of(jaeger.trace(trace_id(probe)))}
    assert spans.keys() >= {"step ask", "step first chunk", "step longest pause", "step whole reply"}
    assert spans["probe reply"].tags["gen_ai.response.time_to_first_chunk"] >= 0.3


def plain_times_ms(chat: RoundRobinChat) -> list[float]:
    """Ask as a client without canary's code does, and return the three times."""
    with httpx.Client(base_url=chat.url) as http:
        login = {"user": "ada", "password": ENVIRON["CHAT_PASSWORD"]}
        token = http.post("/api/login", json=login).json()["token"]
        with connect(f"{chat.url.replace('http', 'ws')}/ws?token={token}") as socket:
            socket.send(json.dumps({"type": "join", "room": "plain"}))
            next(frame for frame in socket if "joined" in frame)
            headers, asked_at, times = {"Authorization": f"Bearer {token}"}, time.monotonic(), []
            http.post("/api/rooms/plain/messages", json={"text": "@assistant Hi"}, headers=headers)
            for frame in socket:
                if (kind := json.loads(frame)["type"]) != "message":
                    times.append(1000 * (time.monotonic() - asked_at))
                if kind == "done":
                    break
    return [times[0], max(later - earlier for earlier, later in pairwise(times)), times[-1]]


@pytest.mark.long
def test_the_times_are_within_10_ms_of_a_plain_clients(chat, tmp_path):
    own, plain = [], []
    for _ in range(3):
        (function,) = run(tmp_path, config_of(chat), "check", "--json").json["functions"]
        own.append(list(function["reply_ms"].values()))
        plain.append(list(map(median, zip(*(plain_times_ms(chat) for _ in range(3)), strict=True))))
    # Other work on the machine only adds time, so the best round of each is compared.
    own_ms, plain_ms = ([min(part) for part in zip(*rounds, strict=True)] for rounds in (own, plain))
    print(f"\ncanary {own_ms}, plain client {plain_ms}")
    assert own_ms == pytest.approx(plain_ms, abs=10)
