"""Compares the verdicts of the fleet in a rehearsal with what clients of the official JavaScript SDK
received.

While the fleet plays the incident of 9 December 2020, `witness.mjs` keeps an SDK client on every node, in the
same channels. Afterwards the results of both sides are compared for every heartbeat and every node:

    HEARD      it arrived live, before the deadline
    SILENT     it did not arrive, although there was a session the whole time
    None       there was no session for a part of the time, so a missing heartbeat proves nothing. Also if it
               arrived so close to the deadline that the two sides may date it differently

Two results that differ are a disagreement, and there must be none. The fleet has a canary of each region on
every node. Each of them is compared with the SDK client on the same node.
"""

import json
import subprocess
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from enum import Enum
from pathlib import Path

import pytest

from cluster.addresses import Layout
from cluster.protocol import API_KEY
from tests.support.proving import READY_WITHIN_S, Json, canary_running, wait_until

pytestmark = [pytest.mark.sdk, pytest.mark.long]

HERE = Path(__file__).resolve().parent
LAYOUT = Layout(("us-east", "singapore"), 3, net=64)
CHANNELS = ("canary:heartbeats", "canary:heartbeats-2")
ENDED_WITHIN_S = 180.0
DEADLINE_S, EDGE_S = 5.0, 0.5


class Testimony(Enum):
    __test__ = False
    HEARD = "heard"
    SILENT = "silent"


FLEET_SAYS = {
    "delivered": Testimony.HEARD,
    "late": Testimony.SILENT,
    "undelivered": Testimony.SILENT,
    "unreplayed": Testimony.SILENT,
    "lost": Testimony.SILENT,
    "rejected": Testimony.SILENT,
}
"""With the other verdicts (detached, unacked, void), the result is unknown to the fleet."""


@dataclass(frozen=True, slots=True)
class Owed:
    """A heartbeat and a canary that should have received it, with the verdict of the fleet.

    Times are Unix time.
    """

    heartbeat: str
    receiver: str
    node: str
    due: float
    verdict: str


@dataclass(frozen=True, slots=True)
class Witness:
    """What the clients of the SDK received, by node."""

    heard: Mapping[tuple[str, str], float]
    """(node, heartbeat) -> when it first arrived."""
    sessions: Mapping[str, tuple[tuple[float, float], ...]]
    """Node -> the periods in which its client watched the channels."""

    def testimony(self, owed: Owed) -> Testimony | None:
        deadline = owed.due + DEADLINE_S
        came = self.heard.get((owed.node, owed.heartbeat))
        if came is not None and abs(came - deadline) < EDGE_S:
            return None
        if came is not None and came < deadline:
            return Testimony.HEARD
        steady = any(since < owed.due and deadline < until for since, until in self.sessions[owed.node])
        return Testimony.SILENT if steady else None


def read_witness(lines: Iterable[Json], ended: float) -> Witness:
    heard: dict[tuple[str, str], float] = {}
    sessions: dict[str, list[tuple[float, float]]] = {node.name: [] for node in LAYOUT.nodes()}
    since: dict[str, float] = {}
    for line in lines:
        node, at = line["node"], line["at"] / 1000
        match line["what"]:
            case "heard":
                heard.setdefault((node, line["message"]), at)
            case "watching":
                since.setdefault(node, at)
            case "down" if node in since:
                sessions[node].append((since.pop(node), at))
    for node, at in since.items():
        sessions[node].append((at, ended))
    return Witness(heard, {node: tuple(spans) for node, spans in sessions.items()})


def read_fleet(events: Iterable[Json]) -> list[Owed]:
    """Return every heartbeat and receiver with the last verdict on it."""
    node_of: dict[str, str] = {}
    owed: dict[tuple[str, str], Owed] = {}
    for event in events:
        if event["event"] == "attached":
            node_of[event["canary"]] = event["node"]
        elif event["event"] == "closed":
            heartbeat = event["heartbeat"]
            for one in event["settled"]:
                receiver = one["route"]["receiver"]
                owed[heartbeat["id"], receiver] = Owed(
                    heartbeat["id"], receiver, node_of[receiver], heartbeat["due_wall"], one["verdict"]
                )
    return list(owed.values())


@dataclass(frozen=True, slots=True)
class Comparison:
    heartbeats: int
    agreed: Counter[Testimony]
    disagreed: tuple[str, ...]
    not_comparable: int

    @property
    def compared(self) -> int:
        return self.agreed.total() + len(self.disagreed)

    def __str__(self) -> str:
        return (
            f"{self.heartbeats} heartbeats, {self.compared + self.not_comparable} deliveries: "
            f"{self.compared} compared, {self.agreed.total()} agreed ({self.agreed[Testimony.HEARD]} heard, "
            f"{self.agreed[Testimony.SILENT]} not), {len(self.disagreed)} disagreed, "
            f"{self.not_comparable} not comparable"
        )


def compare(fleet: Iterable[Owed], witness: Witness) -> Comparison:
    agreed: Counter[Testimony] = Counter()
    disagreed, heartbeats, not_comparable = [], set(), 0
    for owed in fleet:
        heartbeats.add(owed.heartbeat)
        said, seen = FLEET_SAYS.get(owed.verdict), witness.testimony(owed)
        if said is None or seen is None:
            not_comparable += 1
        elif said is seen:
            agreed[said] += 1
        else:
            disagreed.append(f"{owed}: the witness {seen.value}")
    return Comparison(len(heartbeats), agreed, tuple(disagreed), not_comparable)


# --- the rehearsal ------------------------------------------------------------------------------------------


@contextmanager
def witness_running(secret: str, place: Path) -> Iterator[Path]:
    """Run an SDK client on every node during the block, and yield the file with their output."""
    order = {
        "shards": [{node.name: node.url for node in LAYOUT.shard(region)} for region in LAYOUT.regions],
        "api_key": API_KEY,
        "secret": secret,
        "channels": CHANNELS,
    }
    said, complained = place / "witness.jsonl", place / "witness.stderr"
    with said.open("w") as stdout, complained.open("w") as stderr:
        process = subprocess.Popen(
            ["node", HERE / "witness.mjs"], stdin=subprocess.PIPE, stdout=stdout, stderr=stderr, text=True
        )
        try:
            assert process.stdin is not None
            process.stdin.write(json.dumps(order) + "\n")
            process.stdin.flush()
            yield said
            assert process.poll() is None, complained.read_text()
        finally:
            process.communicate(timeout=10)


@pytest.fixture(scope="module")
def testimonies(javascript_sdk: None, tmp_path_factory: pytest.TempPathFactory) -> tuple[list[Owed], Witness]:
    """Return the results of the fleet and of the SDK, for every heartbeat that was due while the SDK's
    clients ran.
    """
    place = tmp_path_factory.mktemp("witnessed")
    score, kept = place / "score.json", place / "kept"
    words = ["--net", LAYOUT.net, "--json", score, "--keep", kept]
    with canary_running("rehearse", "2020-12-09", *words, out=place / "rehearsal") as rehearsal:
        events = score.with_suffix(".events.jsonl")
        wait_until(lambda: events.exists() and '"attached"' in events.read_text(), READY_WITHIN_S)
        with witness_running((kept / "cluster" / "secret").read_text().strip(), place) as said:
            rehearsal.ended(ENDED_WITHIN_S)
            ended = time.time()
    witness = read_witness(map(json.loads, said.read_text().splitlines()), ended)
    began = max(spans[0][0] for spans in witness.sessions.values())
    fleet = read_fleet(map(json.loads, events.read_text().splitlines()))
    return [owed for owed in fleet if owed.due > began], witness


def test_the_fleet_and_the_witness_agree_on_every_heartbeat(testimonies):
    fleet, witness = testimonies
    comparison = compare(fleet, witness)
    print(comparison)
    assert not comparison.disagreed, f"{comparison}\n" + "\n".join(comparison.disagreed[:20])
    assert comparison.agreed[Testimony.HEARD] > 500, comparison
    assert comparison.agreed[Testimony.SILENT] > 100, comparison
    # Every node restarts twice in a minute, and each time both sides have no result for some seconds.
    assert comparison.not_comparable < comparison.compared / 3, comparison


@pytest.mark.parametrize(("verdict", "lie"), [("delivered", "undelivered"), ("undelivered", "delivered")])
def test_one_false_verdict_is_one_disagreement(testimonies, verdict, lie):
    """The comparison detects a verdict that contradicts what the SDK received."""
    fleet, witness = testimonies
    known = next(owed for owed in fleet if owed.verdict == verdict and witness.testimony(owed) is not None)
    (disagreement,) = compare([replace(known, verdict=lie)], witness).disagreed
    assert known.heartbeat in disagreement
