"""Real clients behind a load balancer, in virtual time and without heartbeats."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import cycle
from random import Random

import pytest
import trio

from canary.drivers import AttachError
from canary.drivers.codes import http_code
from canary.events import UNKNOWN, Attached, Detached, NodesReached, ProbeFact, Tried
from canary.extra_budget import ExtraBudget
from canary.fleet.client import Client, keep_sessions
from canary.fleet.coverage import CoverageCheck
from canary.fleet.placement.placements import Placements
from canary.fleet.placement.rules import SessionFacts
from canary.fleet.placement.schedule import BURST_EVERY_S, BURST_S, SAMPLE_EVERY_S
from canary.judge.turns import STAY_S, TURN_S, search_s
from canary.plan import CONNECT_MIN_S, make_plan
from tests.fleet.planned import PlannedSession
from tests.support.one_address import one_address


class Stage:
    """The driver of three canaries, and their `Needs`. `choose` returns the node of each new session."""

    def __init__(self, choose: Callable[[], str], lines: str = "", renew_s: float = 180.0) -> None:
        self.choose = choose
        self.config = one_address(lines)
        self.plan = make_plan(self.config, Random(1), outsiders=False)
        self.budget = ExtraBudget(self.plan, "chat")
        self.clients = [
            Client(canary, self, self.tell, None, Random(canary.name), renew_s)
            for canary in self.plan.canaries
        ]
        self.told, self.kept, self.tested_at = [], set(), -1.0
        self.failing, self.is_connect_in_doubt = set(), False
        self.has_lost_witness, self.has_failure = True, False
        self.attempts = self.open = self.most_open = 0

    async def start(self, nursery: trio.Nursery) -> Stage:
        placements = Placements(
            self.plan,
            self.clients,
            self,
            {},
            {},
            {"chat": self.budget},
            lambda _: self.is_connect_in_doubt,
            is_check=False,
            keeps_sessions=False,
        )
        nursery.start_soon(keep_sessions, self.clients, nursery)
        await trio.sleep(0.1)
        await placements.start(nursery, Random(1))
        self.coverage = CoverageCheck(self.plan, placements, None, {}, self.tell)
        self.coverage.start(nursery)
        return self

    @asynccontextmanager
    async def attach(self, canary) -> AsyncIterator[PlannedSession]:
        self.attempts += 1
        await trio.sleep(0.02)
        session = PlannedSession(node=self.choose())
        self.open += 1
        self.most_open = max(self.most_open, self.open)
        try:
            yield session
        finally:
            self.open -= 1

    async def tell(self, fact) -> None:
        self.told.append(fact)

    def facts(self, canary: str, opened_at: float) -> SessionFacts:
        return SessionFacts(is_evidence=canary in self.kept, is_searched=opened_at <= self.tested_at)

    def failing_nodes(self, shard):
        return self.failing

    def is_searching(self, shard: str) -> bool:
        return self.has_lost_witness

    def is_in_doubt(self, shard: str) -> bool:
        return self.has_failure

    def of(self, kind: type) -> list:
        return [fact for fact in self.told if type(fact) is kind]

    @property
    def nodes(self) -> str:
        return "".join(sorted(client.node for client in self.clients))


def at_random(nodes: str, first: str = "") -> Callable[[], str]:
    random, fixed = Random(1), iter(first)
    return lambda: next(fixed, None) or random.choice(nodes)


async def test_canaries_spread_before_the_first_heartbeat_and_renewals_uncover_no_node(
    autojump_clock, nursery
):
    stage = await Stage(at_random("abc", first="aaaa"), "min_nodes = 3").start(nursery)
    assert stage.open == 3
    stage.told.clear()
    for _ in range(720):
        assert stage.nodes == "abc"
        await trio.sleep(1)
    assert len(stage.of(Attached)) >= 3 * 3
    assert stage.most_open <= 3 + 2
    assert not stage.of(Detached)


async def test_a_session_that_tests_for_a_drain_stays_on_a_vacant_node(autojump_clock, nursery):
    stage = await Stage(at_random("ab"), "min_nodes = 3").start(nursery)
    occupancy = stage.clients[0].placer.occupancy
    occupancy.met.note_alive(["c"], trio.current_time())
    await trio.sleep(100)  # by now the search for c has pauses
    stage.choose = at_random("ab", first="c")
    occupancy.drains.is_in_doubt = True
    await trio.sleep(3)
    assert stage.nodes == "abc"


async def test_a_node_that_only_a_session_beside_has_reached_is_sought(autojump_clock, nursery):
    stage = await Stage(at_random("ab"), "min_nodes = 2").start(nursery)
    await trio.sleep(30)
    stage.choose = at_random("ab", first="c")
    assert any(client.connect_beside() for client in stage.clients)
    await trio.sleep(0.1)
    assert stage.clients[0].placer.occupancy.vacant() == {"c"}


async def test_a_node_that_only_a_probe_has_reached_is_sought_at_once(autojump_clock, nursery):
    stage = await Stage(at_random("ab"), 'node_from = "header:X-Node"\nconnect_every = "1h"', 1e6).start(
        nursery
    )
    await trio.sleep(30)
    stage.choose, now = at_random("abc"), trio.current_time()
    await trio.sleep(30)
    assert "c" not in stage.nodes
    stage.coverage.note_probe("chat", ProbeFact("connect", Attached("prober", now, "c", UNKNOWN, ""), now))
    await trio.sleep(15)
    assert stage.nodes == "abc"


async def test_renewals_that_are_due_together_follow_each_other(autojump_clock, nursery):
    stage = Stage(lambda: UNKNOWN, "min_nodes = 3")
    stage.clients = [Client(one, stage, stage.tell, None, Random(1), 180.0) for one in stage.plan.canaries]
    await stage.start(nursery)
    await trio.sleep(400)
    assert stage.most_open == 3 + 1


async def test_without_the_key_canaries_spread_once_a_second_node_has_shown(autojump_clock, nursery):
    stage = await Stage(at_random("abc", first="aab")).start(nursery)
    await trio.sleep(30)
    assert stage.nodes == "abc"


@pytest.mark.parametrize("node", ["a", UNKNOWN])
async def test_without_the_key_or_a_second_node_only_the_regular_renewals_replace_a_session(
    autojump_clock, nursery, node
):
    stage = await Stage(lambda: node).start(nursery)
    await trio.sleep(360)
    assert len(stage.of(Attached)) == 3 * 3
    assert 360 / (CONNECT_MIN_S + 1) < len(stage.of(Tried)) <= 360 / CONNECT_MIN_S + 2 * 3


async def test_three_canaries_visit_ten_nodes(autojump_clock, nursery):
    stage = await Stage(at_random("abcdefghij"), "min_nodes = 10").start(nursery)
    await trio.sleep(300)
    assert len({fact.node for fact in stage.of(Attached)}) == 10
    assert [len(fact.nodes) for fact in stage.of(NodesReached)] == [10]


async def test_without_names_the_turns_are_as_many_as_the_stated_time_needs(autojump_clock, nursery):
    stage = await Stage(lambda: UNKNOWN, "min_nodes = 10").start(nursery)
    stage.kept = {stage.clients[0].canary.name}
    await trio.sleep(search_s(stage.config, stage.config.shards[0], 10))
    assert 0.9 ** (len(stage.of(Attached)) - 3) < 1e-4
    opened_at = [fact.at for fact in stage.of(Attached) if fact.canary == stage.clients[1].canary.name]
    assert min(map(float.__sub__, opened_at[1:], opened_at, strict=False)) >= STAY_S
    assert [fact.nodes for fact in stage.of(NodesReached)] == [()]


async def test_too_few_nodes_are_reported_at_once_and_the_search_goes_on_slowly(autojump_clock, nursery):
    stage = await Stage(lambda: "a", "min_nodes = 3").start(nursery)
    await trio.sleep(5)
    assert [fact.nodes for fact in stage.of(NodesReached)] == [("a",)]
    stage.attempts = 0
    await trio.sleep(180)
    assert stage.attempts <= 180 / CONNECT_MIN_S + 180 / TURN_S + 3
    stage.choose = cycle("abc").__next__
    await trio.sleep(30)
    assert (stage.nodes, stage.of(NodesReached)[-1].nodes) == ("abc", ("a", "b", "c"))


async def without_node_c(nursery: trio.Nursery, renew_s: float = 180.0, lines: str = "") -> Stage:
    stage = await Stage(cycle("abc").__next__, f"min_nodes = 3\n{lines}", renew_s).start(nursery)
    await trio.sleep(3)
    stage.choose = cycle("ab").__next__
    next(client for client in stage.clients if client.node == "c").move()
    return stage


def refuse() -> str:
    raise AttachError("HTTP 503")


async def test_a_restarted_node_is_found_within_seconds_despite_bad_luck(autojump_clock, nursery):
    stage = await without_node_c(nursery)
    await trio.sleep(5)
    stage.choose = at_random("c", first="ab" * 5)
    await trio.sleep(4)
    assert stage.nodes == "abc"
    assert stage.most_open <= 3 + 2


async def test_a_refusal_during_a_restart_hardly_delays_the_search(autojump_clock, nursery):
    stage = await without_node_c(nursery)
    await trio.sleep(5)
    stage.choose = refuse
    await trio.sleep(0.5)
    assert stage.of(Tried)[-1].error
    stage.choose = lambda: "c"
    await trio.sleep(2)
    assert stage.nodes == "abc"


@pytest.mark.parametrize(("shrink", "is_found"), [(ExtraBudget.back_off, True), (ExtraBudget.empty, False)])
async def test_only_a_rate_limit_pauses_the_search_for_a_restarted_node(
    autojump_clock, nursery, shrink, is_found
):
    # A regular renewal or test could find it too.
    stage = await without_node_c(nursery, renew_s=3600.0, lines='connect_every = "1h"')
    await trio.sleep(5)
    shrink(stage.budget, trio.current_time())
    await trio.sleep(0.1)
    stage.choose = lambda: "c"
    await trio.sleep(4)
    assert ("c" in stage.nodes) is is_found


async def test_lasting_strain_slows_the_search_for_a_restarted_node(autojump_clock, nursery):
    stage = await without_node_c(nursery)
    stage.attempts = 0
    for _ in range(60):
        stage.budget.back_off(trio.current_time())
        await trio.sleep(1)
    assert 0 < stage.attempts <= 45


@pytest.mark.parametrize(
    ("choose", "most"),
    [(refuse, 15 + 3 * 60 / BURST_EVERY_S), (lambda: "a", 130)],
    ids=["refused", "in vain"],
)
async def test_the_search_for_a_restarting_node_slows_down(autojump_clock, nursery, choose, most):
    stage = await without_node_c(nursery)
    stage.choose, stage.attempts = choose, 0
    await trio.sleep(60)
    assert stage.attempts <= most


async def test_a_canary_is_back_within_seconds_on_a_node_that_was_down_for_a_minute(autojump_clock, nursery):
    stage = await without_node_c(nursery)
    await trio.sleep(60)
    assert "c" not in stage.nodes
    stage.choose = cycle("abc").__next__
    await trio.sleep(5)
    assert stage.nodes == "abc"


@pytest.mark.parametrize("is_in_doubt", [False, True])
async def test_refusals_bring_quick_tests_for_a_minute(autojump_clock, nursery, is_in_doubt):
    stage = await Stage(cycle("abc").__next__, "min_nodes = 3").start(nursery)
    stage.has_lost_witness = False  # the sessions of a search would replace the tests
    stage.choose, stage.attempts, stage.is_connect_in_doubt = refuse, 0, is_in_doubt
    await trio.sleep(CONNECT_MIN_S + 2 + BURST_S)
    assert 0.8 < stage.attempts / (3 * BURST_S / BURST_EVERY_S) < 1.1
    stage.attempts = 0
    if not is_in_doubt:
        stage.choose = cycle("abc").__next__
    await trio.sleep(100)
    every_s = SAMPLE_EVERY_S / 3 if is_in_doubt else CONNECT_MIN_S
    assert 100 / (every_s + 1) <= stage.attempts <= 100 / every_s + 6


async def test_a_rate_limit_speeds_up_no_test_and_an_empty_budget_stops_none(autojump_clock, nursery):
    def limit() -> str:
        stage.budget.empty(trio.current_time())
        raise AttachError("HTTP 429", code=http_code(429))

    stage = await Stage(cycle("abc").__next__, "min_nodes = 3").start(nursery)
    stage.choose, stage.attempts = limit, 0
    await trio.sleep(60)
    assert 60 / (CONNECT_MIN_S + 1) <= stage.attempts <= 60 / CONNECT_MIN_S + 3


@pytest.mark.parametrize("serves_newest_session", [False, True])
async def test_a_kept_session_stays_and_connecting_is_tested_if_that_spares_it(
    autojump_clock, nursery, serves_newest_session
):
    stage = Stage(lambda: UNKNOWN, "min_nodes = 10")
    stage.kept = {canary.name for canary in stage.plan.canaries}
    stage.serves_newest_session = serves_newest_session
    await stage.start(nursery)
    await trio.sleep(180)
    assert len(stage.of(Attached)) == stage.open == 3
    assert bool(stage.of(Tried)) is not serves_newest_session


async def test_the_search_for_a_failure_replaces_tested_sessions_by_any_other(autojump_clock, nursery):
    stage = await Stage(at_random("a", first="abc"), "").start(nursery)
    stage.tested_at = trio.current_time()
    await trio.sleep(20)
    assert stage.nodes == "aaa"


async def test_a_search_leaves_no_node_for_one_with_another_failure(autojump_clock, nursery):
    stage = await Stage(at_random("a", first="abc"), "").start(nursery)
    stage.tested_at, stage.failing = trio.current_time(), {"a"}
    await trio.sleep(20)
    assert stage.nodes == "abc"


async def test_the_test_whether_new_sessions_fail_too_leaves_no_node_vacant(autojump_clock, nursery):
    stage = await Stage(at_random("abc", first="abc"), "").start(nursery)
    stage.tested_at, stage.has_lost_witness = trio.current_time(), False
    for _ in range(60):
        await trio.sleep(0.5)
        assert stage.nodes == "abc"
    assert all(client.opened_at > stage.tested_at for client in stage.clients)


async def test_during_a_failure_renewals_move_no_canary_to_the_node_of_another(autojump_clock, nursery):
    stage = await Stage(at_random("ab", first="abb"), "min_nodes = 2").start(nursery)
    stage.has_failure = True
    await trio.sleep(1800)
    sessions = [(one.canary, one.node) for one in stage.of(Attached)]
    assert len(set(sessions)) == 3 < len(sessions)


@pytest.mark.parametrize(("lines", "testers"), [("", 3), ('[heartbeat]\nrenew = "45s"', 1)])
async def test_members_take_turns_to_test_unless_renewals_are_frequent(
    autojump_clock, nursery, lines, testers
):
    stage = await Stage(lambda: UNKNOWN, lines, renew_s=1000).start(nursery)
    await trio.sleep(5)
    stage.told.clear()
    await trio.sleep(30)
    assert len({attempt.canary for attempt in stage.of(Tried)}) == testers
