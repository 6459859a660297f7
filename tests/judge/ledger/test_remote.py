"""What the shard has accepted from senders in other agents is expected; what was never sent or never accepted
is not.
"""

from dataclasses import dataclass, field
from itertools import pairwise

import pytest

from canary.config import Heartbeats
from canary.events import (
    Acked,
    Attached,
    Canary,
    CanaryName,
    Discovered,
    EarlierSend,
    HeartbeatId,
    Received,
    Resumed,
    SearchDue,
    SendAnswer,
    SenderReport,
    SentElsewhere,
    Skipped,
    Stamp,
)
from canary.judge.ledger.remote import CLOCKS_MAX, HELD_MAX, RemoteAcceptance, RemoteSenders
from canary.judge.ledger.remote_clock import CLOCK_DOUBT_S, RemoteClock
from canary.judge.ledger.remote_nodes import NODE_WITHIN_S
from canary.judge.ledger.remote_searches import SEARCH_AFTER_S, SEARCH_IDLE_S

TIMES = Heartbeats(period_s=1, deadline_s=5, pause_allowance_s=3, audit_window_s=10)
SENDER, HERE = CanaryName("far-1"), CanaryName("near-1")
CHANNELS = {"far": ("c:h", "c:h-2")}
BEGIN = 2.5
LATENCY_S = 0.1
WALL_S = 1.6e9


def canary(name: CanaryName, node: str = "far-1") -> Canary:
    return Canary(name, name[:-2], "far", f"http://{name}", sends=name == SENDER, node=node)


def earlier(*answers: SendAnswer) -> tuple[EarlierSend, ...]:
    return tuple(
        EarlierSend(float(number), answer, 0.0, 0.05, "far-1", "good-1")
        for number, answer in enumerate(answers, start=1)
    )


@dataclass
class Rig:
    """The records of one remote sender whose heartbeat n is due at second n.

    The first session of a receiver begins at BEGIN.
    """

    node: str = "far-1"
    found: list = field(default_factory=list)

    def __post_init__(self) -> None:
        self.remote = RemoteSenders([canary(SENDER, self.node)], [canary(HERE)], CHANNELS, TIMES)
        self.observe(Attached(HERE, BEGIN, "far-1", "good-1", "c1"))

    def observe(self, fact) -> list:
        found = self.remote.observe(fact)
        self.found += found
        return found

    def discover(
        self, seq: int, *answers: SendAnswer, at: float | None = None, epoch: str = "a1", report: bool = True
    ) -> list:
        due_at = float(seq)
        name = HeartbeatId(f"{epoch}.{SENDER}.{seq}")
        told = SenderReport("m", 0.0, 0.0, 0.0, "far-1", "good-1", earlier(*answers)) if report else None
        at = due_at + LATENCY_S if at is None else at
        return self.observe(
            Discovered(name, "far", seq, at, due_at, WALL_S + due_at, 1.0, told, 0.0, 0.0 if report else None)
        )

    def find(self, seq: int, due_at: float, at: float, error_s: float | None) -> None:
        """Report that a search found a heartbeat in the store."""
        name, told = HeartbeatId(f"a1.{SENDER}.{seq}"), SenderReport()
        found = Discovered(
            name, "far", seq, at, due_at, WALL_S + due_at, 1.0, told, 0.0, error_s, arrived=False
        )
        self.observe(found)

    def until(self, at: float) -> list:
        found = []
        while (wake_at := self.remote.next_deadline()) is not None and wake_at <= at:
            found += self.remote.advance(wake_at)
        self.found += found
        return found

    def expected(self) -> list[int]:
        return [one.heartbeat.seq for one in self.found if isinstance(one, SentElsewhere)]


def searches(found: list) -> list[float]:
    return [one.at for one in found if isinstance(one, SearchDue)]


def test_a_heartbeat_that_arrives_is_expected_at_once_and_only_once_with_the_node_that_accepted_it():
    rig = Rig()
    sent, acked = rig.discover(3)
    assert rig.discover(3) == []
    assert (sent.heartbeat.sender, sent.heartbeat.shard, sent.heartbeat.due_at) == (SENDER, "far", 3.0)
    assert (sent.sent_at, sent.error_s) == (3.0, 0.0)
    assert (acked.node, acked.build) == ("far-1", "good-1")


def test_heartbeats_that_arrive_need_no_search():
    rig = Rig()
    for seq in range(3, 20):
        assert rig.until(seq) == []
        rig.discover(seq, SendAnswer.ACCEPTED)


def test_the_store_is_searched_while_a_heartbeat_is_overdue():
    rig = Rig()
    rig.discover(3)
    assert (
        searches(rig.until(8))
        == [4 + SEARCH_AFTER_S, 5 + SEARCH_AFTER_S, 6 + SEARCH_AFTER_S, 7 + SEARCH_AFTER_S][:3]
    )


def test_the_store_is_searched_for_heartbeats_of_a_sender_from_which_none_arrived():
    assert searches(Rig().until(6))[0] == BEGIN + TIMES.period_s + SEARCH_AFTER_S


def test_a_heartbeat_that_the_store_has_is_expected_before_its_silence_counts():
    rig = Rig()
    search = next(one for one in rig.until(6) if isinstance(one, SearchDue))
    rig.discover(4, at=search.at + 0.1)
    assert rig.expected() == [4]
    assert search.at + 0.1 < 4 + TIMES.pause_allowance_s


def test_heartbeats_of_a_sender_whose_agent_is_down_are_searched_for_less_often_after_one_report():
    rig = Rig()
    rig.discover(3)
    found = rig.until(100)
    (skipped,) = [one for one in found if isinstance(one, Skipped)]
    assert (skipped.sender, skipped.seq, skipped.due_at) == (SENDER, 4, 4.0)
    late = [at for at in searches(found) if at > skipped.at]
    assert {after - before for before, after in pairwise(late)} == {SEARCH_IDLE_S}
    assert rig.expected() == [3]
    assert rig.remote.idle_shards(100) == ["far"]
    rig.discover(101)
    assert rig.remote.idle_shards(101.2) == []


@pytest.mark.parametrize("answer", [SendAnswer.REFUSED, SendAnswer.SKIPPED])
def test_a_heartbeat_that_was_refused_or_skipped_is_not_expected(answer: SendAnswer):
    rig = Rig()
    rig.discover(3)
    rig.discover(5, answer, SendAnswer.ACCEPTED)
    assert rig.until(5.9) == []
    assert rig.expected() == [3, 5]


def test_an_accepted_heartbeat_of_which_nothing_arrived_is_expected_from_the_next_one_on():
    rig = Rig()
    rig.discover(3)
    found = rig.discover(5, SendAnswer.ACCEPTED, SendAnswer.ACCEPTED)
    (missing,) = [one for one in found if isinstance(one, SentElsewhere) and one.heartbeat.seq == 4]
    assert missing.heartbeat.due_at == pytest.approx(4.0)
    assert missing.heartbeat.due_wall == pytest.approx(WALL_S + 4.0, abs=0.001)
    assert [
        one.node for one in found if isinstance(one, Acked) and one.heartbeat == missing.heartbeat.id
    ] == ["far-1"]


@pytest.mark.parametrize("answer", [SendAnswer.WAITING, SendAnswer.UNANSWERED])
def test_a_heartbeat_without_an_answer_is_searched_for(answer: SendAnswer):
    rig = Rig()
    rig.discover(3)
    rig.discover(5, answer, SendAnswer.ACCEPTED)
    assert searches(rig.until(5.9)) == [4 + SEARCH_AFTER_S]
    assert rig.expected() == [3, 5]


def test_a_heartbeat_between_two_of_an_agent_that_reports_nothing_is_searched_for():
    rig = Rig()
    rig.discover(3, report=False)
    rig.discover(5, report=False)
    assert searches(rig.until(5.9)) == [pytest.approx(4 + SEARCH_AFTER_S + LATENCY_S)]


def test_the_build_of_an_agent_that_reports_nothing_is_that_of_the_session_with_its_node():
    _, acked = Rig().discover(3, report=False)
    assert (acked.node, acked.build) == ("far-1", "good-1")


def test_the_acceptance_of_a_heartbeat_is_dated_by_the_next_one():
    rig = Rig()
    rig.discover(3)
    assert RemoteAcceptance(HeartbeatId(f"a1.{SENDER}.3"), pytest.approx(3.05)) in rig.discover(
        4, SendAnswer.ACCEPTED
    )


def test_behind_a_load_balancer_the_next_heartbeat_names_the_node():
    rig = Rig(node="")
    assert [type(one) for one in rig.discover(3)] == [SentElsewhere]
    assert [one.heartbeat for one in rig.discover(4, SendAnswer.ACCEPTED) if isinstance(one, Acked)] == [
        f"a1.{SENDER}.3"
    ]
    (guessed,) = [one for one in rig.until(4 + NODE_WITHIN_S) if isinstance(one, Acked)]
    assert guessed.heartbeat == f"a1.{SENDER}.4"


def test_an_arrival_before_the_heartbeat_is_known_is_kept_for_the_ledger():
    """It was altered on its way, so its report is not read."""
    rig, name = Rig(), HeartbeatId(f"a1.{SENDER}.3")
    arrival = Received(name, HERE, 3.1, Stamp.KERNEL, intact=False)
    assert rig.observe(arrival) == []
    assert rig.discover(3, at=4.6)[-1] == arrival


def test_of_too_many_arrivals_of_unknown_heartbeats_the_oldest_is_forgotten():
    rig = Rig()
    for seq in range(3, 4 + HELD_MAX):
        rig.observe(Received(HeartbeatId(f"a1.{SENDER}.{seq}"), HERE, 3.1, Stamp.KERNEL, intact=False))
    assert [isinstance(rig.discover(seq)[-1], Received) for seq in (3, 4)] == [False, True]


def test_a_heartbeat_that_an_earlier_run_has_expected_is_not_expected_again():
    (sent, _), rig = Rig().discover(3), Rig()
    rig.observe(Resumed(sent.heartbeat, BEGIN))
    assert rig.discover(3) == []


def test_a_heartbeat_from_before_the_first_session_is_not_expected():
    rig = Rig()
    rig.remote = RemoteSenders([canary(SENDER)], [canary(HERE)], CHANNELS, TIMES)
    rig.observe(Attached(HERE, 10.0, "far-1", "good-1", "c1"))
    rig.discover(11, SendAnswer.ACCEPTED, SendAnswer.ACCEPTED)
    assert rig.expected() == [11, 10]


def test_a_heartbeat_that_a_first_search_has_found_is_expected_once_it_arrives():
    rig = Rig()
    rig.find(5, 5.0, 5.05, None)
    assert rig.expected() == []
    rig.discover(5)
    assert rig.expected() == [5]


@pytest.mark.parametrize("error_s", [0.0, 0.01, None])
def test_old_heartbeats_in_the_store_are_not_expected_by_an_agent_that_has_just_started(
    error_s: float | None,
):
    """The other agent ended 20 s before. Only the clocks show how old its last heartbeats are."""
    rig = Rig()
    for at in (BEGIN + 2.5, BEGIN + 3.5):  # two searches with the same result
        for seq in (10, 8, 9):
            rig.find(seq, BEGIN - 30 + seq, at, error_s)
    assert rig.expected() == []
    rig.find(
        11, BEGIN + 5, BEGIN + 6.5, error_s
    )  # now the other agent runs, but its heartbeats do not arrive
    assert rig.expected() == [11]


def test_an_agent_that_restarts_begins_a_new_sequence():
    rig = Rig()
    rig.discover(3)
    assert [one.heartbeat.id for one in rig.discover(9, epoch="b2") if isinstance(one, SentElsewhere)] == [
        f"b2.{SENDER}.9"
    ]
    assert rig.expected() == [3, 9]


def test_after_the_end_of_the_run_nothing_more_is_expected():
    rig = Rig()
    rig.remote.close()
    assert rig.discover(3) == []
    assert rig.remote.next_deadline() is None


def test_a_heartbeat_of_a_canary_that_is_not_planned_is_ignored():
    found = Discovered(HeartbeatId("a1.other.3"), "far", 3, 3.1, 3.0, WALL_S + 3.0, 1.0)
    assert Rig().observe(found) == []


# --- clocks -------------------------------------------------------------------------------------------------


def seen(
    latency_s: float, due_at: float = 100.0, error_s: float | None = None, step_s: float = 0.0
) -> Discovered:
    """Return a heartbeat that seems to take `latency_s` by the clocks of both agents."""
    return Discovered(
        HeartbeatId("a1.x.1"), "far", 1, due_at + latency_s, due_at, due_at, 1.0, None, step_s, error_s
    )


def test_agents_on_one_machine_have_no_error_however_often_its_clock_is_set():
    assert RemoteClock().convert(seen(0.1, error_s=0.0)) == (100.0, 100.0, 0.0)
    # The second agent started after the clock was set by an hour.
    assert RemoteClock().convert(seen(3600.1, error_s=0.0, step_s=3600.0)) == (3700.0, 3700.0, 0.0)


def test_a_heartbeat_counts_from_the_latest_time_at_which_it_can_have_been_due():
    assert RemoteClock().convert(seen(0.1, error_s=0.02)) == (100.0, 100.02, 0.02)


def test_a_heartbeat_cannot_arrive_before_it_was_sent():
    assert RemoteClock().convert(seen(0.01, error_s=0.02)) == (100.0, 100.01, 0.02)


@pytest.mark.parametrize("wrong_s", [3.0, -3.0])
@pytest.mark.parametrize("error_s", [None, 0.02])
def test_a_clock_that_is_wrong_by_seconds_makes_no_heartbeat_late(wrong_s: float, error_s: float | None):
    clock = RemoteClock()
    for latency_s in (0.3, 0.1, 0.2):
        due_at, latest_at, known_s = clock.convert(seen(latency_s + wrong_s, error_s=error_s))
        assert 0 <= 100 + latency_s + wrong_s - latest_at <= 0.2
        assert (due_at, known_s) == (latest_at, None)
    # A delivery that becomes slower is still detected.
    _, latest_at, _ = clock.convert(seen(8 + wrong_s, error_s=error_s))
    assert 108 + wrong_s - latest_at > 7.8


def test_a_slow_delivery_is_no_doubt_about_the_clock_once_a_fast_one_was_seen():
    clock = RemoteClock()
    clock.convert(seen(0.1, error_s=0.02))
    assert clock.convert(seen(CLOCK_DOUBT_S + 8, error_s=0.02)) == (100.0, 100.02, 0.02)


def test_the_clocks_of_all_running_agents_are_remembered_however_many_there_are():
    """A heartbeat that is late by 8 s would otherwise look like one from a clock that is 8 s behind."""
    names = [CanaryName(f"far-{number}") for number in range(2 * CLOCKS_MAX)]
    senders = [Canary(name, "far", "far", f"http://{name}", sends=True, node=name) for name in names]
    remote = RemoteSenders(senders, [canary(HERE)], CHANNELS, TIMES)
    remote.observe(Attached(HERE, BEGIN, "far-1", "good-1", "c1"))

    def discover(name: CanaryName, seq: int, latency_s: float) -> SentElsewhere:
        found = Discovered(
            HeartbeatId(f"of-{name}.{name}.{seq}"), "far", seq, seq + latency_s, seq, WALL_S + seq, 1.0
        )
        sent, *_ = remote.observe(found)
        return sent

    for name in names:
        discover(name, 3, LATENCY_S)
    late = [discover(name, 4, 8.0) for name in names]
    assert [one.heartbeat.due_at for one in late] == pytest.approx([4 + LATENCY_S] * len(names), abs=0.01)
