"""The failures of a heartbeat follow from its record, with their kind, route and reason."""

import pytest
from msgspec.structs import replace

from canary.events import Closed, Flag, Kind, Oracle, Verdict
from canary.judge.failures import GRAVITY, failures
from tests.outputs.records import FAR, NEAR, OUTSIDER, SENDER, closed, failed, heartbeat, looked, settled
from tests.support.golden import assert_golden


def kinds(of: Closed) -> list[Kind]:
    return [failure.kind for failure in failures(of)]


def asked(*answers: bool, oracle: Oracle = Oracle.STORED, **said: bool) -> Closed:
    """A heartbeat that was delivered everywhere and looked up.

    `said`: the final answers of store and replay.
    """
    looks = [replace(looked(heartbeat(), oracle, found), asker=FAR) for found in answers]
    ends = [replace(settled(heartbeat(), receiver), **said) for receiver in (NEAR, FAR)]
    return closed(heartbeat(), *ends, looks=tuple(looks))


def routes(*verdicts: Verdict) -> Closed:
    return closed(heartbeat(), *(settled(heartbeat(), FAR, verdict, None) for verdict in verdicts))


def test_a_delivered_heartbeat_has_no_failure():
    assert kinds(closed(heartbeat())) == []


@pytest.mark.parametrize(
    "verdict", [Verdict.LATE, Verdict.UNDELIVERED, Verdict.UNREPLAYED, Verdict.LOST, Verdict.REJECTED]
)
def test_each_failed_verdict_is_a_failure_of_the_same_kind(verdict):
    (failure,) = failures(routes(verdict))
    assert failure.kind.value == verdict.value
    assert (failure.route.receiver, failure.reason) == (FAR, "nothing live within 5 s")


@pytest.mark.parametrize("verdict", [Verdict.DETACHED, Verdict.VOID, Verdict.UNACKED])
def test_a_verdict_that_leaves_the_outcome_unknown_is_no_failure(verdict):
    assert kinds(routes(verdict)) == []


def test_each_flag_is_a_failure_of_a_delivered_heartbeat():
    odd = settled(heartbeat(), flags=frozenset(Flag))
    assert kinds(closed(heartbeat(), odd)) == [Kind.CORRUPTED, Kind.REORDERED, Kind.DUPLICATED]


def test_a_leak_is_a_failure_on_the_route_to_the_outsider():
    (failure,) = failures(replace(closed(heartbeat()), leaks=(OUTSIDER,)))
    assert failure.kind is Kind.MISDELIVERED
    assert (failure.route.sender, failure.route.receiver) == (SENDER, OUTSIDER)


def test_a_send_without_confirmation_is_a_failure_even_if_the_heartbeat_arrived():
    (failure,) = failures(replace(closed(heartbeat()), answer="HTTP 500"))
    assert (failure.kind, failure.reason) == (Kind.UNACKED, "HTTP 500")
    assert failure.route.sender == failure.route.receiver == SENDER


def test_a_refusal_counts_once_and_a_fault_of_the_agent_does_not_count_against_the_send():
    assert kinds(replace(routes(Verdict.REJECTED), answer="HTTP 403")) == [Kind.REJECTED]
    assert kinds(replace(routes(Verdict.VOID), answer="no answer")) == []


def test_the_worst_failure_comes_first():
    of = replace(failed(heartbeat()), leaks=(OUTSIDER,))
    assert kinds(of) == [Kind.UNDELIVERED, Kind.MISDELIVERED]
    assert set(GRAVITY) == set(Kind)


# --- look-ups -----------------------------------------------------------------------------------------------


def test_a_look_up_that_finds_the_heartbeat_is_no_failure():
    assert kinds(asked(True, stored=True)) == []


@pytest.mark.parametrize(
    ("oracle", "said", "kind"),
    [
        (Oracle.STORED, {"stored": False}, Kind.LOST),
        (Oracle.REPLAYED, {"stored": True, "replayed": False}, Kind.UNREPLAYED),
    ],
)
def test_a_heartbeat_that_is_never_found_is_missing_and_counts_once(oracle, said, kind):
    (failure,) = failures(asked(False, False, oracle=oracle, **said))
    assert failure.kind is kind
    assert failure.route.receiver == FAR
    assert_golden("judge", f"failure: not {oracle.value}", failure.reason)


@pytest.mark.parametrize("oracle", Oracle)
def test_a_heartbeat_that_is_found_later_is_stale(oracle):
    assert kinds(asked(False, True, oracle=oracle, stored=True, replayed=True)) == [Kind.STALE]
    assert kinds(asked(False, False, True, oracle=oracle, stored=True, replayed=True)) == [Kind.STALE]


def test_a_heartbeat_that_is_not_found_and_not_asked_for_again_is_stale():
    assert kinds(asked(False)) == [Kind.STALE]


def test_a_heartbeat_that_is_not_in_the_store_is_not_expected_in_the_replay():
    of = asked(False, stored=False, replayed=False)
    replay = looked(heartbeat(), Oracle.REPLAYED, found=False)
    assert kinds(replace(of, looks=(*of.looks, replay))) == [Kind.LOST]


def test_a_refused_heartbeat_is_not_expected_in_the_store():
    refused = replace(routes(Verdict.REJECTED), answer="HTTP 403", looks=asked(False).looks)
    assert kinds(refused) == [Kind.REJECTED]
