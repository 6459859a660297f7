"""Whether chance or one test account can explain a place."""

from itertools import product

import pytest

from canary.events import (
    Doubt,
    End,
    ErrorClass,
    ErrorCode,
    Kind,
    Labels,
    Live,
    Method,
    Rate,
    Route,
    Rule,
    Scope,
)
from canary.judge.place.certainty import odds_against_chance, with_basis
from canary.judge.place.incident_place import incident_place
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline
from canary.outputs.console.incidents import incident_text
from tests.judge.incident.stories import Story
from tests.support.places import only_shard_us

ONE_EACH = {"ann": "a", "ben": "b", "cem": "c"}
FROM_B, TO_B = ("sender.node", "b"), ("receiver.node", "b")


def labels_of(sender, receiver, node_of=ONE_EACH):
    return Labels("eu", *(End("eu", node_of[name], "b1", name) for name in (sender, receiver)))


def deliveries(rounds, is_lost, node_of=ONE_EACH):
    """`is_lost` gets the round, and the nodes of sender and receiver."""
    trials = []
    for at, sender, receiver in product(range(rounds), node_of, node_of):
        live = Live.MISSED if is_lost(at, node_of[sender], node_of[receiver]) else Live.ARRIVED
        trials.append(
            TrialRecord(None, Route(sender, receiver), at, labels_of(sender, receiver, node_of), live)
        )
    return trials


def rule_at(place, trials, kind=Kind.UNDELIVERED, known=()):
    scope = Scope((Rule((place,), Rate(0, 0)),), Rate(0, 0))
    (rule,) = with_basis(scope, Method.RATES, kind, trials, Timeline((), 5.0, 0.0), known).rules
    return rule


def test_the_odds_are_those_of_fishers_test_for_any_of_three_nodes():
    assert odds_against_chance(Rate(5, 5), Rate(0, 10)) == 3003 / 3
    assert odds_against_chance(Rate(4, 4000), Rate(0, 8000)) == 27
    assert odds_against_chance(Rate(5, 20), Rate(10, 40)) == 1


@pytest.mark.parametrize(("losses", "doubt"), [(4, Doubt.CHANCE), (6, Doubt.CHANCE), (8, None)])
def test_a_few_losses_at_one_node_may_be_chance_however_many_receivers_miss_each(losses, doubt):
    trials = deliveries(5 * losses, lambda at, sender, _: sender == "b" and at % 5 == 0)
    basis = rule_at((FROM_B,), trials).basis
    assert (basis.inside, basis.elsewhere) == (Rate(losses, 5 * losses), Rate(0, 10 * losses))
    assert basis.doubt is doubt


@pytest.mark.parametrize(
    ("place", "is_lost", "doubt"),
    [
        ((TO_B,), lambda at, sender, receiver: receiver == "b", Doubt.ONE_ACCOUNT),
        ((FROM_B,), lambda at, sender, receiver: sender == "b", Doubt.ONE_ACCOUNT),
        ((FROM_B,), lambda at, *nodes: "b" in nodes, Doubt.ONE_ACCOUNT),
        ((TO_B,), lambda at, sender, receiver: receiver == "b" and at % 2, None),
        ((FROM_B, ("same_node", "no")), lambda at, sender, receiver: sender == "b" != receiver, None),
    ],
    ids=["deaf", "muted", "both", "partial loss", "only between nodes"],
)
def test_an_account_explains_a_place_if_its_only_client_always_fails(place, is_lost, doubt):
    assert rule_at(place, deliveries(40, is_lost)).doubt is doubt


def test_a_second_account_that_fails_at_the_node_makes_it_certain():
    trials = deliveries(10, lambda at, _, receiver: receiver == "b", ONE_EACH | {"dan": "b"})
    assert rule_at((TO_B,), trials).doubt is None


@pytest.mark.parametrize(
    ("code", "doubt"),
    [
        (ErrorCode(ErrorClass.HTTP_STATUS, 403), Doubt.ONE_ACCOUNT),
        (ErrorCode(ErrorClass.HTTP_STATUS, 503), None),
        (ErrorCode(ErrorClass.CONNECTION_REFUSED), None),
    ],
)
def test_an_account_explains_no_error_that_any_account_would_get(code, doubt):
    def send(at, name):
        failed = {Kind.REJECTED: "no"} if name == "ben" else {}
        return TrialRecord(None, Route(name, name), at, labels_of(name, name), None, failed, code=code)

    assert (
        rule_at((FROM_B,), [send(*each) for each in product(range(9), ONE_EACH)], Kind.REJECTED).doubt
        is doubt
    )


def test_a_certain_place_stays_so_while_few_tests_show_it():
    def between_nodes(rounds):
        return deliveries(rounds, lambda at, sender, receiver: sender == "b" != receiver)

    certain = rule_at((FROM_B,), between_nodes(9))
    assert rule_at((FROM_B,), between_nodes(2)).doubt is Doubt.CHANCE
    assert rule_at((FROM_B,), between_nodes(2), known=[certain]).basis == certain.basis


def test_an_incident_names_its_node_at_once_and_reports_when_that_is_certain():
    story = Story(only_shard_us())
    node = story.places[1].node
    story.play(5)
    story.loss = lambda labels: float(labels.sender.node == node != labels.receiver.node)
    story.play(5)
    first = incident_place(story.page("us", 5.0).incident)
    story.play(4)
    later = incident_place(story.incident)
    assert (first.nodes, first.doubt) == ((node,), Doubt.CHANCE)
    assert (later.nodes, later.is_certain) == ((node,), True)
    why = f"Why sender.node={node} & same_node=no: its failure rate stands out. 5 of 5 tests failed there"
    assert why in incident_text(story.incident, "", details=True)
