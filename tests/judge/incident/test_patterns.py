"""Which deliveries count for a pattern while sessions are replaced."""

from itertools import product
from random import Random
from types import SimpleNamespace

import pytest

from canary.events import UNKNOWN, Attached, End, Kind, Labels, Live, Route
from canary.judge.incident.history import TrialHistory, TrialRecord
from canary.judge.incident.patterns import Patterns
from canary.judge.incident.summary import Summary
from canary.judge.timeline import Timeline
from canary.plan import make_plan
from tests.support.one_address import one_address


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

    symptom = SimpleNamespace(shards={"chat"}, alarm=Kind.UNDELIVERED, pattern=None, pattern_at=0.0)
    symptom.present = Summary(Kind.UNDELIVERED)
    trials = [trial(*each) for each in product((10.5, 11.5), ends, ends)]
    symptom.preceding = [one for one in trials if is_early and one.labels.sender == c]
    symptom.latest = [one for one in trials if one not in symptom.preceding]
    Patterns(timeline, TrialHistory()).follow(symptom, 1.0)
    assert symptom.pattern.groups == (("c",), ("a", "b"))
