"""The rows and shares that are computed from the record."""

from random import Random

import pytest
from msgspec.structs import replace

from canary.config import Heartbeats
from canary.drivers.codes import RATE_LIMIT, http_code
from canary.events import (
    Activity,
    Aspect,
    Attached,
    Canary,
    Detached,
    End,
    Excuse,
    Kind,
    Labels,
    Live,
    LostNode,
    Oracle,
    Outcome,
    Rate,
    Route,
    RowState,
    Settled,
    Skipped,
    Trial,
    Tried,
    Verdict,
)
from canary.judge.incident.first_record import blank_failure
from canary.judge.record.history import TrialHistory
from canary.judge.share.heartbeats import Measuring
from canary.judge.share.leading import has_share
from canary.judge.share.measure import ShareSources, first_share, measure
from canary.judge.share.rounds import ROUNDS_KEPT
from canary.judge.timeline import Timeline

NODES = ("n1", "n2", "n3")
LATE_S = 8.0


class Rig:
    """A failure that begins at the time 0. Each node has a canary of the same name."""

    def __init__(self, kind=Kind.UNDELIVERED, nodes=NODES, is_balanced=False, absent=(), sends=True):
        canaries = [Canary(one, "here", "chat", "", sends, node="" if is_balanced else one) for one in nodes]
        self.history, self.timeline = TrialHistory(), Timeline(canaries, 5.0, 0.0)
        for node in nodes:
            if node not in absent:
                self.timeline.observe(Attached(node, -1.0, node, "b1", node))
        measuring = Measuring(shards_with_history={"chat"})
        self.sources = ShareSources(self.history, self.timeline, Heartbeats(1, 5, 3), 0.5, measuring)
        self.share = first_share(None)
        self.failure = replace(blank_failure("one", kind, 0.0), shards=("chat",), onset_wall=0.0)
        self.nodes, self.senders, self.now, self.changed_at, self._events = nodes, nodes, 0, 0, []

    def play(self, seconds, fate):
        """`fate` gets sender and receiver, and returns the verdict, or None for an arrival in time."""
        for _ in range(seconds):
            for number, sender in enumerate(self.senders):
                self._send(sender, self.now + number / len(self.senders), fate)
            self.now += 1
            for event in (one for one in self._events if one.at <= self.now):
                self.history.correct(event) if isinstance(event, Settled) else self.history.add(event)
            self._events = [one for one in self._events if one.at > self.now]
            if self.now > 4:
                self.measure(self.now)
        return self.failure

    def _send(self, sender, at, fate):
        for receiver in self.nodes:
            verdict, route, name = fate(sender, receiver), Route(sender, receiver), f"{sender}.{at}"
            labels = Labels("chat", *(End("here", one, "b1", one) for one in (sender, receiver)))
            outcome = Outcome(name, route, Live.ARRIVED, at, at + 0.01, 0.01, labels)
            if verdict in (Verdict.UNDELIVERED, Verdict.LATE):
                outcome = replace(outcome, live=Live.MISSED, at=at + 3, latency_s=None)
            elif verdict:
                outcome = replace(outcome, live=Live.EXCUSED, latency_s=None, excuse=verdict)
            self._events.append(outcome)
            if verdict is Verdict.LATE:
                times = at + LATE_S, at + LATE_S, LATE_S
                self._events.append(
                    Settled(name, route, verdict, "", *times, None, None, None, frozenset(), labels)
                )
            if verdict is Verdict.REJECTED and sender == receiver:
                self._events.append(Trial(Aspect.SEND, Kind.REJECTED, route, at, at, labels, name))
            if verdict not in (None, Verdict.VOID):
                self.failure = replace(self.failure, last_failure_wall=at)

    def call(self, canary, at, error="", aspect=Aspect.READ, took_s=0.1, **more):
        self.history.add_call("chat", Tried(canary, aspect, at - took_s, at, error, **more))

    def measure(self, now):
        self.share = measure(self.sources, self.failure, (), self.share, self.changed_at, now)
        figures = ("measured", "current", "worst", "deliveries", "late_s")
        self.failure = replace(self.failure, **{name: getattr(self.share, name) for name in figures})
        return self

    def row(self, activity=Activity.RECEIVE, when="recent"):
        return next(row for row in getattr(self.failure.measured[0], when) if row.activity is activity)


def local_fan_out(sender, receiver):
    return Verdict.UNDELIVERED if sender == "n1" != receiver else None


@pytest.mark.parametrize("count", [3, 10])
def test_a_steady_failure_has_one_share_at_each_moment(count):
    rig = Rig(nodes=[f"n{number + 1}" for number in range(count)])
    rig.play(4, local_fan_out)
    for _ in range(25):
        failure = rig.play(1, local_fan_out)
        rates = failure.current, failure.worst, failure.deliveries, rig.row(), rig.row(when="worst")
        assert [one.share for one in rates] == pytest.approx([(count - 1) / count**2] * 5)


def test_a_random_loss_has_the_share_of_its_row_and_is_never_worse_on_average_than_at_worst():
    rig, random = Rig(), Random(1)
    for _ in range(12):
        failure = rig.play(6, lambda *_: Verdict.UNDELIVERED if random.random() < 0.2 else None)
        assert failure.current == Rate(rig.row().failed, rig.row().tests)
        assert failure.worst.share >= failure.deliveries.share
    assert failure.deliveries.share == pytest.approx(0.2, abs=0.04)


def test_now_is_the_last_stretch_the_worst_is_the_highest_and_the_mean_is_over_all():
    rig = Rig()
    for seconds, fate, share in [
        (20, local_fan_out, 2 / 9),
        (10, lambda *_: Verdict.UNDELIVERED, 1),
        (10, local_fan_out, 2 / 9),
    ]:
        rig.changed_at = rig.now
        assert rig.play(seconds, fate).current.share == rig.row().share == share
    failure = rig.play(10, lambda *_: None)
    assert failure.worst.share == rig.row(when="worst").share == 1
    assert failure.deliveries == Rate(30 * 2 + 10 * 9, 40 * 9)


def test_a_random_loss_has_the_share_of_all_its_tests_at_worst_and_on_average():
    rig, random = Rig(), Random(2)
    rig.play(60, lambda *_: Verdict.UNDELIVERED if random.random() < 0.2 else None)
    rig.failure = replace(rig.failure, has_paused=True)
    failure, row = rig.play(6, lambda *_: None), rig.row(when="worst")
    assert failure.worst == failure.deliveries == Rate(row.failed, row.tests)
    assert (row.is_steady, row.tests > 55 * 9) == (True, True)


@pytest.mark.slow
def test_an_early_peak_outlasts_the_rounds_that_are_kept():
    rig = Rig()
    rig.play(10, lambda *_: Verdict.UNDELIVERED)
    failure, row = rig.play(ROUNDS_KEPT + 30, local_fan_out), rig.row(when="worst")
    assert (failure.worst, row.share, row.is_steady) == (Rate(90, 90), 1, False)


def test_a_later_run_adds_its_tests_to_the_stretch_of_the_earlier_ones():
    first, second = Rig(), Rig()
    carried = first.play(20, local_fan_out)
    second.share, second.failure = first_share(carried), carried
    second.now = 300
    second.play(20, local_fan_out)
    before, row = first.row(when="worst"), second.row(when="worst")
    assert (row.share, row.tests > 1.9 * before.tests) == (2 / 9, True)


def test_a_message_that_comes_after_its_deadline_is_late_and_no_longer_missing():
    rig = Rig()
    rig.play(7, lambda _, receiver: Verdict.LATE if receiver == "n2" else None)
    assert rig.row().kind is Kind.UNDELIVERED
    rig.play(8, lambda _, receiver: Verdict.LATE if receiver == "n2" else None)
    for row in (rig.row(), rig.row(when="worst")):
        assert (row.kinds, row.latency_s) == (((Kind.LATE, row.tests / 3),), LATE_S)


def test_an_agent_that_measures_nothing_any_more_has_no_share_that_fails_now():
    rig = Rig()
    rig.play(20, local_fan_out)
    blind = rig.play(15, lambda *_: Verdict.VOID)
    assert (blind.current, blind.deliveries.share) == (Rate(0, 0), 2 / 9)


def test_an_incident_that_still_fails_does_not_say_that_nothing_fails():
    rig = Rig()
    rig.play(20, local_fan_out)
    rig.changed_at = rig.now
    assert rig.play(30, lambda *_: None).current.missed == rig.row().failed > 0


def test_the_share_of_refused_sends_leaves_out_other_agents_whose_refused_sends_are_not_seen():
    rig = Rig(Kind.REJECTED)
    rig.senders = (*NODES, "remote")
    assert rig.play(20, lambda sender, _: Verdict.REJECTED if sender == "n1" else None).current.share == 1 / 3


@pytest.mark.parametrize(("kind", "share"), [(Kind.DETACHED, 5 / 9), (Kind.DUPLICATED, 0)])
def test_a_canary_without_a_session_fails_the_deliveries_from_and_to_it_once_that_has_an_alarm(kind, share):
    rig = Rig(kind)
    rig.senders = NODES[:2]
    rig.history.skipped += [Skipped("n3", at, at + 0.7, at + 0.7, "", Excuse.NO_SESSION) for at in range(20)]
    assert (
        rig.play(20, lambda _, receiver: Verdict.DETACHED if receiver == "n3" else None).current.share
        == share
    )
    assert not rig.row().failed


@pytest.mark.parametrize(("also", "is_known"), [((), True), ((Kind.DETACHED,), False)])
def test_an_agent_that_only_receives_has_no_share_of_a_time_in_which_it_had_no_sessions(also, is_known):
    rig = Rig(sends=False)
    rig.failure, rig.senders, rig.now = replace(rig.failure, also=also), ("far",), 30
    failure = rig.play(15, lambda sender, receiver: Verdict.UNDELIVERED if receiver == "n1" else None)
    assert failure.current.share == pytest.approx(1 / 3)
    assert (bool(failure.deliveries.total), bool(failure.worst.total)) == (is_known, is_known)


def test_an_outage_counts_by_its_time_although_the_heartbeats_of_other_agents_are_unknown_then():
    rig = Rig(Kind.DETACHED)
    rig.senders = (*NODES, "far-1", "far-2", "far-3")
    rig.play(30, lambda _, receiver: Verdict.DETACHED if receiver == "n1" else None)
    rig.senders = NODES
    failure = rig.play(30, lambda *_: Verdict.DETACHED)
    assert failure.deliveries.share == pytest.approx((1 / 3 + 1) / 2, abs=0.02)


def test_a_frozen_session_misses_the_messages_whose_deadline_passes_meanwhile():
    rig = Rig()
    rig.timeline.observe(Detached("n2", 4.0, "no pong", is_silent=True))
    rig.timeline.observe(Attached("n2", 8.0, "n2", "b1", "n2"))
    rig.play(8, lambda _, receiver: Verdict.DETACHED if receiver == "n2" else None)
    assert rig.row().failed == 9


# --- connect and history


@pytest.mark.parametrize(
    ("failing", "working", "named"), [("n2", ["n1"], "n2"), ("n2", [], None), ("<NOSRV>", ["n1", "n2"], None)]
)
def test_failed_reads_name_a_known_node_if_reads_work_at_another(failing, working, named):
    rig = Rig(Kind.UNREADABLE, is_balanced=True)
    for second in range(1, 6):
        rig.call("n1", second, "HTTP 503", node=failing, code=http_code(503))
        for node in working:
            rig.call("n1", second, node=node)
    node = rig.measure(6).row(Activity.HISTORY).node
    assert (node and node.name) == named


@pytest.mark.parametrize(("failing", "counts"), [(["n1"] * 9, (28, 68)), (["n2", "n3", "n1"] * 3, (8, 8))])
def test_failed_reads_in_a_row_are_a_growth_only_if_further_nodes_fail(failing, counts):
    rig = Rig(Kind.UNREADABLE, is_balanced=True)
    for second, node in enumerate([*NODES * 20, *failing], 1):
        rig.call("n1", second, "HTTP 500" if node == "n1" or second > 60 else "", node=node)
    row = rig.measure(70).row(Activity.HISTORY)
    assert (row.failed, row.tests) == counts


def test_the_failure_that_begins_a_sample_does_not_raise_its_share():
    rig = Rig(Kind.UNREADABLE, is_balanced=True)
    for second, node in enumerate([*NODES * 8, "n1"], 1):
        rig.call("n1", second, "HTTP 500" if node == "n1" else "", node=node)
    row = rig.measure(26).row(Activity.HISTORY)
    assert (row.failed, row.tests) == (8, 24)


@pytest.mark.parametrize(("answering", "lost"), [("n4", []), ("n2", ["n2"]), ("unknown", ["n2"])])
def test_a_lost_node_is_not_blamed_for_the_refusals_of_another(answering, lost):
    rig = Rig(Kind.UNCONNECTABLE, is_balanced=True)
    rig.timeline.observe(Detached("n2", 1.0, "closed"))
    rig.call("n1", 5, "HTTP 503", Aspect.CONNECT, node=answering, code=http_code(503))
    assert [one.name for one in rig.measure(6).failure.measured[0].lost_nodes] == lost


def test_a_lost_node_is_not_blamed_once_a_new_one_has_appeared():
    rig = Rig(Kind.UNCONNECTABLE, is_balanced=True)
    rig.timeline.observe(Detached("n2", 1.0, "closed"))
    rig.call("n1", 3, node="n4")
    rig.call("n1", 9, "no answer", Aspect.CONNECT)
    assert rig.measure(10).failure.measured[0].lost_nodes == ()


def test_a_node_that_is_lost_later_counts_once_chance_would_have_reached_it_again():
    rig = Rig(Kind.UNCONNECTABLE, is_balanced=True)
    rig.timeline.observe(Detached("n2", 60.0, "closed"))
    lost = []
    for second in range(61, 80):
        rig.call("n1", second, "no answer" * (second % 2), Aspect.CONNECT)
        lost.append([node.name for node in rig.measure(second).failure.measured[0].lost_nodes])
    assert (lost[3], lost[-1]) == ([], ["n2"])


def test_quick_successes_do_not_count_before_the_timeouts_that_began_with_them():
    rig = Rig(Kind.UNCONNECTABLE, is_balanced=True)
    attempts = [(at + 5, "no answer", 5.0) if at % 2 else (at + 0.1, "", 0.1) for at in range(30)]
    for at, error, took_s in sorted(attempts):
        if at <= 20:
            rig.call("n1", at, error, Aspect.CONNECT, took_s)
    assert rig.measure(20).row(Activity.CONNECT).share == 1 / 2


def test_a_second_node_that_fails_raises_the_share_of_reads_at_once():
    rig = Rig(Kind.UNREADABLE, is_balanced=True)
    for second, node in enumerate([*NODES * 20, *("n4", "n1", "n3") * 4], 1):
        rig.call("n1", second, "HTTP 500" * (node in ("n1", "n4")), node=node)
    row = rig.measure(73).row(Activity.HISTORY)
    assert (row.failed, row.tests) == (8, 11)


def test_the_repair_of_one_of_two_nodes_lowers_the_share_of_reads():
    rig = Rig(Kind.UNREADABLE, is_balanced=True)
    for second, node in enumerate(NODES * 16, 1):
        rig.call("n1", second, "HTTP 500" * (node == "n3" or (node == "n1" and second < 36)), node=node)
    assert rig.measure(49).row(Activity.HISTORY).share == 1 / 3


def test_a_client_counts_once_in_a_round_and_as_failed_if_one_of_its_calls_has():
    rig = Rig(Kind.UNREADABLE)
    for node in NODES:
        for oracle in Oracle:
            rig.call(node, 1, "HTTP 500", oracle=oracle)
    for at, failed in [(2, 3), (15, 2)]:
        for oracle in Oracle:
            rig.call("n1", at, oracle=oracle)
        row = rig.measure(at).row(Activity.HISTORY)
        assert (row.failed, row.tests) == (failed, 3)
    assert rig.row(Activity.HISTORY, "worst").failed == 3


def test_a_rate_limit_counts_if_the_chat_has_answered_with_it_and_not_while_canary_waits():
    rig = Rig(is_balanced=True)
    rig.call("n1", 1, aspect=Aspect.CONNECT)
    rig.call("n2", 2, "HTTP 429", Aspect.CONNECT, code=RATE_LIMIT, excused=True)
    rig.call("n3", 3, "HTTP 429", Aspect.CONNECT, code=RATE_LIMIT, is_unsent=True)
    row = rig.measure(4).row(Activity.CONNECT)
    assert (row.state, row.failed, row.tests, row.code) == (RowState.FAILING, 1, 2, RATE_LIMIT)


def test_a_rate_limit_is_the_cause_of_a_failure_that_begins_while_canary_waits():
    rig = Rig(Kind.UNCONNECTABLE, is_balanced=True)
    rig.call("n1", -11, "HTTP 429", Aspect.CONNECT, code=RATE_LIMIT)
    rig.call("n2", 0, "HTTP 429", Aspect.CONNECT, code=RATE_LIMIT, is_unsent=True)
    row = rig.measure(20).row(Activity.CONNECT)
    assert (row.state, row.failed, row.code) == (RowState.FAILING, 1, RATE_LIMIT)


@pytest.mark.parametrize(("took_s", "state"), [(1.0, RowState.OK), (10.8, RowState.SLOW)])
def test_a_read_that_takes_longer_than_the_deadline_is_slow_whichever_alarm_is_open(took_s, state):
    rig = Rig(Kind.UNACKED)
    rig.call("n1", 11, took_s=took_s)
    assert rig.measure(12).row(Activity.HISTORY).state is state


def test_a_read_that_a_restart_has_failed_does_not_hide_a_later_success_of_its_canary():
    rig = Rig()
    rig.timeline.observe(Detached("n2", 5.0, "closed"))
    rig.call("n2", 5.5, "connection refused", oracle=Oracle.REPLAYED)
    rig.timeline.observe(Attached("n2", 6.0, "n2", "b1", "again"))
    for node in NODES:
        rig.call(node, 20, oracle=Oracle.STORED)
    row = rig.measure(21).row(Activity.HISTORY)
    assert (row.tests, row.failed, row.is_partial) == (3, 0, False)


def test_beside_a_node_that_is_down_another_one_counts_only_if_it_drops_its_sessions_again():
    rig = Rig(Kind.DETACHED)

    def restart(at):
        rig.timeline.observe(Detached("n2", at, "closed"))
        rig.timeline.observe(Attached("n2", at + 1, "n2", "b1", "again"))

    def lost(now):
        return [node for node, _ in rig.measure(now).row(Activity.CONNECT).node_pairs]

    rig.timeline.observe(Detached("n3", 1.0, "closed"))
    restart(1.0)
    assert (lost(3.0), lost(10.0)) == (["n2", "n3"], ["n3"])
    restart(11.0)
    assert lost(13.0) == ["n2", "n3"]


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_node_is_lost_from_the_break_of_its_session_until_another_one_opens_there(is_silent):
    rig = Rig(is_balanced=True)
    rig.timeline.observe(Detached("n2", 6.0, "no pong", is_silent=is_silent))
    rig.timeline.observe(Attached("n2", 40.0, "n1", "b1", "second"))
    assert rig.measure(41).failure.measured[0].lost_nodes == (LostNode("n2", 6.0, is_silent),)
    rig.timeline.observe(Attached("n2", 50.0, "n2", "b1", "third"))
    assert rig.measure(51).failure.measured[0].lost_nodes == ()


@pytest.mark.parametrize(("tried", "is_known"), [(1, False), (2, False), (3, True)])
def test_calls_give_a_share_only_once_each_node_has_had_one(tried, is_known):
    rig = Rig(Kind.UNCONNECTABLE)
    for node in NODES[:tried]:
        rig.call(node, 1, "connection closed" if node == "n1" else "", Aspect.CONNECT)
    row = rig.measure(2).row(Activity.CONNECT)
    assert (row.failed, row.tests, has_share(row)) == (1, tried, is_known)


def test_a_node_is_untested_until_its_first_session():
    rig = Rig(absent=["n2"])
    assert rig.measure(1).failure.measured[0].untested_nodes == ("n2",)
    rig.timeline.observe(Attached("n2", 2.0, "n2", "b1", "first"))
    assert rig.measure(3).failure.measured[0].untested_nodes == ()
