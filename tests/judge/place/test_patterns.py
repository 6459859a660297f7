"""Which deliveries count for a pattern while sessions are replaced."""

from itertools import product
from random import Random
from types import SimpleNamespace

import pytest

from canary.events import UNKNOWN, Attached, End, Form, Kind, Labels, Live, Pattern, Rate, Route, Scope
from canary.judge.place.patterns import FittedPattern, PresentTrials, find_pattern
from canary.judge.record.history import TrialHistory
from canary.judge.record.trial_record import TrialRecord, cells_of
from canary.judge.timeline import Timeline
from canary.plan import make_plan
from tests.support.one_address import one_address


def pattern_of(symptom, timeline, latest, preceding=()):
    present = PresentTrials(Scope((), Rate(0, 0)), latest, preceding)
    return find_pattern(symptom, present, TrialHistory(), timeline, 1.0, FittedPattern()).pattern


@pytest.mark.parametrize("renews", [False, True], ids=["the others stay", "another renews on its node"])
@pytest.mark.parametrize("is_early", [False, True], ids=["after the onset", "its sends precede the onset"])
def test_a_cut_off_node_shows_in_the_first_two_rounds_of_a_canary_on_it(renews, is_early):
    canaries = make_plan(one_address(""), Random(1), outsiders=False).canaries
    a, b, c = ends = [End("eu", node, UNKNOWN, one.name) for node, one in zip("abc", canaries, strict=True)]
    timeline = Timeline(canaries, 10.0, 0.0)
    for end, at in [(a, 0.0), (b, 0.0), (c, 10.0)] + [(a, 13.0)] * renews:
        timeline.observe(Attached(end.canary, at, end.node, UNKNOWN, str(at)))

    def trial(at: float, sender: End, receiver: End) -> TrialRecord:
        is_over_replaced_session = receiver == c and at < 11
        live = Live.ARRIVED if (sender == c) == (receiver == c) or is_over_replaced_session else Live.MISSED
        route, labels = Route(sender.canary, receiver.canary), Labels("chat", sender, receiver)
        return TrialRecord(f"{sender.canary}.{at}", route, at, labels, live)

    symptom = SimpleNamespace(shards={"chat"}, alarm=Kind.UNDELIVERED)
    trials = [trial(*each) for each in product((10.5, 11.5), ends, ends)]
    preceding = [one for one in trials if is_early and one.labels.sender == c]
    latest = [one for one in trials if one not in preceding]
    assert pattern_of(symptom, timeline, latest, preceding).groups == (("c",), ("a", "b"))


@pytest.mark.parametrize(("opened_at", "pattern"), [(0.0, Pattern(Form.NEW_DEAF)), (40.0, None)])
def test_new_sessions_are_deaf_only_if_none_since_the_onset_works(opened_at, pattern):
    canaries = make_plan(one_address(""), Random(1), outsiders=False).canaries
    old, working, deaf = ends = [End("eu", "a", UNKNOWN, one.name) for one in canaries]
    timeline = Timeline(canaries, 10.0, 0.0)
    for end, at in [(old, 0.0), (working, opened_at), (deaf, 29.0), (deaf, 50.0)]:
        timeline.observe(Attached(end.canary, at, end.node, UNKNOWN, str(at)))

    def trial(at: float, sender: End, receiver: End) -> TrialRecord:
        route, labels = Route(sender.canary, receiver.canary), Labels("chat", sender, receiver)
        live = Live.MISSED if receiver == deaf else Live.ARRIVED
        return TrialRecord(f"{sender.canary}.{at}", route, at, labels, live)

    symptom = SimpleNamespace(shards={"chat"}, alarm=Kind.UNDELIVERED, onset_at=30.0)
    latest = [trial(*each) for each in product(range(55, 60), ends, ends)]
    symptom.counts = SimpleNamespace(rates_by_labels=lambda: cells_of(Kind.UNDELIVERED, latest))
    assert pattern_of(symptom, timeline, latest) == pattern


@pytest.mark.parametrize(("deaf_count", "pattern"), [(1, None), (2, Pattern(Form.OLD_DEAF))])
def test_one_old_session_that_is_deaf_may_have_a_failing_account(deaf_count, pattern):
    canaries = make_plan(one_address(""), Random(1), outsiders=False).canaries
    ends = [End("eu", "a", UNKNOWN, one.name) for one in canaries]
    deaf = ends[:deaf_count]
    timeline = Timeline(canaries, 10.0, 0.0)
    for end in ends:
        timeline.observe(Attached(end.canary, 0.0 if end in deaf else 40.0, end.node, UNKNOWN, end.canary))

    def trial(at: float, sender: End, receiver: End) -> TrialRecord:
        route, labels = Route(sender.canary, receiver.canary), Labels("chat", sender, receiver)
        live = Live.MISSED if receiver in deaf else Live.ARRIVED
        return TrialRecord(f"{sender.canary}.{at}", route, at, labels, live)

    symptom = SimpleNamespace(shards={"chat"}, alarm=Kind.UNDELIVERED, onset_at=30.0)
    latest = [trial(*each) for each in product(range(55, 60), ends, ends)]
    symptom.counts = SimpleNamespace(rates_by_labels=lambda: cells_of(Kind.UNDELIVERED, latest))
    assert pattern_of(symptom, timeline, latest) == pattern
