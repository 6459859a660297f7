"""Lookups of missing heartbeats: which canary sends them, and what an answer means. In virtual time."""

import itertools
from collections import Counter
from collections.abc import Callable
from random import Random

import pytest
import trio
from msgspec import UNSET

from canary.drivers import Found, LookFailed, LookForbidden, LookImpossible
from canary.events import (
    AuditDue,
    Canary,
    CanaryName,
    Heartbeat,
    HeartbeatId,
    Looked,
    Oracle,
    SearchDue,
    Tried,
)
from canary.fleet.auditor import keep_auditing
from canary.fleet.bugs import BugReporter
from canary.fleet.client import Client
from canary.plan import make_plan
from canary.testing.memory import Build
from tests.fleet.planned import PlannedDriver, PlannedSession
from tests.support.simulated import Simulation, demo_config, simulate

CONFIRM_S, REPLAY_MARGIN_S = 1.0, 5.0
"""The limits are written as numbers here, so that a changed one fails a test."""


def test_the_first_receiver_of_a_request_sends_the_lookup_and_is_named_in_the_answer():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(2)
        simulation.network.nodes["us-east-1"].build = Build("lossy", dropped=1.0)
        await trio.sleep(4)

    simulation = simulate(timeline)
    named: dict[HeartbeatId, set[str]] = {}
    for due in simulation.of(AuditDue):
        named.setdefault(due.heartbeat.id, set()).add(due.receivers[0])
    looks = simulation.of(Looked)
    assert looks
    assert all(look.asker in named[look.heartbeat] for look in looks)
    nodes = {canary.name: canary.name.partition("-at-")[2] for canary in simulation.plan.canaries}
    assert all(look.node == nodes[look.asker] for look in looks)


def test_only_one_of_the_repeated_lookups_of_a_heartbeat_names_its_span_to_the_server():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(2)
        simulation.network.nodes["us-east-1"].build = Build("lossy", unstored=1.0)
        await trio.sleep(20)

    empty = [look for look in simulate(timeline).of(Looked) if not look.found]
    asked = Counter((look.heartbeat, look.oracle, look.asker) for look in empty)
    named = Counter((look.heartbeat, look.oracle, look.asker) for look in empty if look.span_id)
    assert max(asked.values()) > max(named.values()) == 1


CANARY = Canary(CanaryName("a"), "here", "chat", "http://127.0.0.1", sends=True)
BOTH = (Oracle.STORED, Oracle.REPLAYED)
ONE, TWO, THREE = (f"us-east-at-us-east-{node}" for node in (1, 2, 3))


def request_for(seq: int, oracles: tuple[Oracle, ...] = (Oracle.STORED,), due_wall: float = 0.0) -> AuditDue:
    heartbeat = Heartbeat(HeartbeatId(f"h{seq}"), CANARY.name, CANARY.shard, seq, 0.0, due_wall)
    return AuditDue(heartbeat, (CANARY.name,), oracles, 0)


class RecordingLookups:
    """Store and replay that record which canary asked for which heartbeats.

    The canary `stuck` gets no answer.
    """

    def __init__(self, stuck: str = "") -> None:
        self.stuck = stuck
        self.asked: list[tuple[str, list[str]]] = []

    async def look(self, asker: Canary, heartbeats: list[Heartbeat]) -> None:
        self.asked.append((asker.name, [heartbeat.id for heartbeat in heartbeats]))
        if asker.name == self.stuck:
            await trio.sleep(5)
        raise LookFailed("no answer")

    stored = replayed = look


async def auditing(receivers: list[list[str]], away: tuple[str, ...] = (), stuck: str = ""):
    """Send lookup requests to the auditor of us-east, and return which canary asked for what.

    Each item of `receivers` is one request. Canaries in `away` have no session.
    """
    canaries = [
        canary for canary in make_plan(demo_config(), Random(1)).canaries if canary.shard == "us-east"
    ]
    canaries.sort(key=lambda canary: canary.member)  # outsiders first: none of them may be chosen
    lookups, driver = RecordingLookups(stuck), PlannedDriver(PlannedSession())
    clients = [driver.client(canary=canary) for canary in canaries]
    async with trio.open_nursery() as sessions:
        for client in clients:
            if client.canary.name not in away:
                sessions.start_soon(client.keep_session)
                await client.wait_attached()
        requests, due = trio.open_memory_channel(1000)
        sessions.start_soon(keep_auditing, lookups, clients, due, driver.tell)
        for number, names in enumerate(receivers):
            heartbeat = Heartbeat(HeartbeatId(f"h{number}"), canaries[-1].name, "us-east", number, 0, 0)
            requests.send_nowait(AuditDue(heartbeat, tuple(names), (Oracle.STORED,), 0))
        await trio.sleep(1)
        sessions.cancel_scope.cancel()
    return lookups.asked


@pytest.mark.parametrize("stuck", ["", TWO], ids=["all answer", "one lookup gets no answer"])
async def test_the_next_receiver_sends_the_lookup_of_one_without_a_session_and_waits_for_no_other_canary(
    stuck, autojump_clock
):
    asked = await auditing([[ONE, TWO], [ONE, THREE], [TWO]], away=(ONE,), stuck=stuck)
    assert sorted(asked) == [(TWO, ["h0", "h2"]), (THREE, ["h1"])]


async def test_another_member_sends_the_lookup_if_no_receiver_has_a_session(autojump_clock):
    ((asker, ids),) = await auditing([[ONE]], away=(ONE,))
    assert asker != ONE
    assert "outside" not in asker
    assert ids == ["h0"]


async def test_the_first_receiver_sends_the_lookup_if_no_canary_has_a_session(autojump_clock):
    everyone = (ONE, TWO, THREE, *(f"singapore-at-us-east-{node}" for node in (1, 2, 3)))
    assert await auditing([[TWO, THREE]], away=everyone) == [(TWO, ["h0"])]


async def test_more_lookups_than_one_canary_can_send_are_dropped(autojump_clock):
    """The judge requests them again."""
    first, second = sorted(await auditing([*[[ONE]] * 800, [TWO]]))
    assert (first[0], second) == (ONE, (TWO, ["h800"]))
    assert 500 <= len(first[1]) <= 501


async def looked_up(
    driver: object, *places: tuple[Oracle, ...], due_wall: tuple[float, ...] = (0.0, 0.0, 0.0)
) -> tuple[list[Looked], list[str]]:
    """Request one lookup for each item of `places`: the heartbeats `h0`, `h1`, ...

    Return the results of the lookups, and the messages about bugs."""
    facts, bugs = [], []

    async def tell(fact: Looked | Tried) -> None:
        if isinstance(fact, Looked):
            facts.append(fact)

    requests, due = trio.open_memory_channel(len(places))
    for seq, oracles in enumerate(places):
        requests.send_nowait(request_for(seq, oracles, due_wall[seq]))
    requests.close()
    client = Client(CANARY, driver, tell, None, Random(1), 100.0)
    with trio.fail_after(10):  # it returns when the queue is closed, after the last answer
        await keep_auditing(driver, [client], due, tell, BugReporter(bugs.append))
    return facts, bugs


async def reads_of(answers: Callable[[float], Exception | None], lasts_s: int) -> list[Tried]:
    """Request a lookup in the store each second.

    `answers` returns the error of a read at this second, if it fails.
    """
    calls, began_at = [], trio.current_time()

    class Store:
        async def stored(self, asker: Canary, heartbeats: list[Heartbeat]) -> Found:
            if error := answers(int(trio.current_time() - began_at)):
                raise error
            return Found(frozenset(), "n1")

    async def tell(fact: Looked | Tried) -> None:
        if isinstance(fact, Tried):
            calls.append(fact)

    requests, due = trio.open_memory_channel(1)
    client = Client(CANARY, Store(), tell, None, Random(1), 100.0)
    async with trio.open_nursery() as nursery, requests:
        nursery.start_soon(
            keep_auditing, Store(), [client], due, tell, BugReporter(lambda _: None), None, 5.0
        )
        for second in range(lasts_s):
            await trio.sleep_until(began_at + 1.001 * second)
            await requests.send(request_for(0))
    return calls


async def test_the_pause_after_failed_reads_doubles_up_to_two_samples_and_ends_with_an_answer(autojump_clock):
    calls = await reads_of(lambda second: LookFailed("HTTP 503") if second < 30 else None, 38)
    assert [int(call.at - calls[0].at) for call in calls] == [0, 1, 3, 7, 15, 25, 35, 36, 37]
    assert [call.error for call in calls] == ["HTTP 503"] * 6 + [""] * 3


async def test_a_forbidden_read_has_a_remedy_only_until_one_was_answered(autojump_clock):
    calls = await reads_of(lambda second: None if second == 1 else LookForbidden("HTTP 403", "permit it"), 3)
    assert [call.error for call in calls] == ["HTTP 403", "", "HTTP 403"]
    assert [call.remedy for call in calls] == ["permit it", "", ""]


@pytest.mark.parametrize(
    ("error", "is_excused"),
    [(LookFailed("HTTP 503"), False), (LookImpossible("no file"), True), (KeyError(), True)],
)
async def test_a_failed_read_is_excused_if_the_chat_is_not_the_cause(error, is_excused, autojump_clock):
    assert [call.excused for call in await reads_of(lambda _: error, 1)] == [is_excused]


async def test_a_replay_is_requested_from_before_the_oldest_heartbeat(autojump_clock):
    """Otherwise a chat whose clock differs a little would not return the heartbeat, which would then count as
    absent.
    """
    asked_since = []

    class Replay(RecordingLookups):
        async def replayed(self, asker: Canary, heartbeats: list[Heartbeat], since_wall: float) -> Found:
            asked_since.append(since_wall)
            return Found(frozenset(), "n1")

    await looked_up(Replay(), *[(Oracle.REPLAYED,)] * 3, due_wall=(1000.0, 900.0, 950.0))
    assert asked_since == [900.0 - REPLAY_MARGIN_S]


async def test_a_heartbeat_with_an_unknown_lookup_result_creates_no_fact(autojump_clock):
    class PartialLookups(RecordingLookups):
        async def look(self, asker: Canary, heartbeats: list[Heartbeat]) -> Found:
            await trio.sleep(0.5)
            return Found(frozenset({HeartbeatId("h0")}), "n1", unknown=frozenset({HeartbeatId("h2")}))

        stored = replayed = look

    began_at = trio.current_time()
    facts, _ = await looked_up(PartialLookups(), *[(Oracle.STORED,)] * 3)
    assert facts == [
        Looked(
            HeartbeatId(name), Oracle.STORED, found, began_at, began_at + 0.5, "n1", CANARY.name, span_id=span
        )
        for name, found, span in (("h0", True, facts[0].span_id), ("h1", False, UNSET))
    ]


@pytest.mark.parametrize(
    ("node", "answers_after_s", "is_confirmed"), [("n1", 0.5, True), (None, 0.5, False), ("n1", 5.0, False)]
)
async def test_store_and_replay_are_asked_separately_if_one_request_does_not_confirm_all_heartbeats(
    node, answers_after_s, is_confirmed, autojump_clock
):
    """If they are asked, both have the first heartbeat and not the second one."""
    asked = []

    class Quick(RecordingLookups):
        async def has_all(self, asker: Canary, heartbeats: list[Heartbeat]) -> str | None:
            asked.append([heartbeat.id for heartbeat in heartbeats])
            await trio.sleep(answers_after_s)
            return node

        async def look(self, *_: object) -> Found:
            return Found(frozenset({HeartbeatId("h0")}), "n2")

        stored = replayed = look

    began_at = trio.current_time()
    facts, _ = await looked_up(Quick(), BOTH, BOTH)
    assert asked == [["h0", "h1"]]
    at = began_at + min(answers_after_s, CONFIRM_S)
    assert {(fact.at, fact.began_at, fact.asker) for fact in facts} == {
        (at, began_at if is_confirmed else at, CANARY.name)
    }
    assert len(facts) == 4
    assert {(fact.heartbeat, fact.oracle, fact.found, fact.node) for fact in facts} == {
        (name, oracle, is_confirmed or name == "h0", "n1" if is_confirmed else "n2")
        for name, oracle in itertools.product(("h0", "h1"), Oracle)
    }


@pytest.mark.parametrize(
    ("places", "expected"),
    [
        ([(Oracle.STORED,), (Oracle.REPLAYED,)], {"stored": ["h0"], "replayed": ["h1"]}),
        ([BOTH, (Oracle.STORED,)], {"stored": ["h0", "h1"], "replayed": ["h0"]}),
        ([BOTH, BOTH], {place: ["h0", "h1"] for place in ("has_all", "stored", "replayed")}),
    ],
)
@pytest.mark.parametrize(("error", "reports"), [(LookFailed, 0), (KeyError, 1)])
async def test_each_place_is_asked_only_for_the_heartbeats_that_are_requested_there(
    places, expected, error, reports, autojump_clock
):
    """One request for both places is made only if all heartbeats are looked up in both.

    Here it fails, and so does the store.
    """
    asked = {}

    class Lookups:
        async def has_all(self, asker: Canary, heartbeats: list[Heartbeat]) -> str:
            asked["has_all"] = [heartbeat.id for heartbeat in heartbeats]
            raise error("no answer")

        async def stored(self, asker: Canary, heartbeats: list[Heartbeat]) -> Found:
            asked["stored"] = [heartbeat.id for heartbeat in heartbeats]
            raise error("no answer")

        async def replayed(self, asker: Canary, heartbeats: list[Heartbeat], since_wall: float) -> Found:
            asked["replayed"] = [heartbeat.id for heartbeat in heartbeats]
            return Found(frozenset(), "n1")

    facts, bugs = await looked_up(Lookups(), *places)
    assert asked == expected
    assert [(fact.heartbeat, fact.oracle) for fact in facts] == [
        (name, Oracle.REPLAYED) for name in expected["replayed"]
    ]
    assert len(bugs) == reports * len(asked.keys() - {"replayed"})
    assert all(line.startswith("a lookup in shard chat failed because of a bug") for line in bugs)


async def test_later_requests_are_sent_when_the_answer_to_the_earlier_ones_is_there(nursery, autojump_clock):
    asked = []

    class Slow(RecordingLookups):
        async def stored(self, asker: Canary, heartbeats: list[Heartbeat]) -> Found:
            asked.append([heartbeat.id for heartbeat in heartbeats])
            await trio.sleep(1.0)
            return Found(frozenset(), "n1")

    async def ignore(_: object) -> None: ...

    requests, due = trio.open_memory_channel(2)
    client = Client(CANARY, Slow(), ignore, None, Random(1), 100.0)
    nursery.start_soon(keep_auditing, Slow(), [client], due, ignore)
    for number, pause_s in enumerate((0.0, 0.5, 0.1, 3.0, 0.1)):
        requests.send_nowait(request_for(number))
        if pause_s:
            await trio.sleep(pause_s)
    assert asked == [["h0", "h1"], ["h2", "h3"], ["h4"]]


async def test_only_members_with_a_session_search_the_store(autojump_clock, nursery):
    """The answer to a canary outside the channels would contain nothing, and look like a silence."""
    asked, reported = [], []

    class Search:
        async def find(self, request: SearchDue, askers: list[Canary]) -> list[str]:
            asked.append((request, [asker.name for asker in askers]))
            return ["h1", "h2"]

    class Attached(Client):
        attached = True

    async def tell(fact: object) -> None:
        reported.append(fact)

    def client(name: str, kind: type[Client], member: bool = True) -> Client:
        canary = Canary(CanaryName(name), "here", "chat", "http://127.0.0.1", sends=False, member=member)
        return kind(canary, None, tell, None, Random(1), 100.0)

    clients = [client("outside", Attached, member=False), client("away", Client), client("one", Attached)]
    for search in (None, Search()):  # without a search, such requests are ignored
        requests, due = trio.open_memory_channel(2)
        both = [SearchDue("chat", since_at, 5.0) for since_at in (1.0, 2.0)]
        for request in both:
            requests.send_nowait(request)
        requests.close()
        await keep_auditing(RecordingLookups(), clients, due, tell, search=search)
    assert sorted(asked, key=str) == [(request, ["one"]) for request in both]
    assert sorted(reported) == ["h1", "h1", "h2", "h2"]
