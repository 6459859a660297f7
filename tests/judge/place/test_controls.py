"""A property is named for its own fault, and not for another one that coincides with it."""

from itertools import product
from random import Random

import pytest

from canary.events import End, HeartbeatId, Kind, Labels, Live, Rate, Route, Rule, Scope
from canary.judge.place.controls import ShownPlaces
from canary.judge.place.explain import explain
from canary.judge.place.scope import PROPERTIES
from canary.judge.record.trial_record import TrialRecord, cells_of
from canary.plan import shape_of

ENDS = [End("eu", node, "b1", f"eu-at-{node}") for node in ("n1", "n2", "n3")]


def named_properties(is_lost, first_seq):
    """Play 30 s, in which three senders take turns. `is_lost` gets the time and the shape."""
    trials = []
    for second, (number, sender) in product(range(30), enumerate(ENDS)):
        at, seq = second + number / 3, first_seq + second
        shape, name = shape_of(sender.canary, seq, ("a", "b")), HeartbeatId(f"1.{sender.canary}.{seq}")
        live = Live.MISSED if is_lost(at, shape) else Live.ARRIVED
        for receiver in ENDS:
            route = Route(sender.canary, receiver.canary)
            trials.append(TrialRecord(name, route, at, Labels("eu", sender, receiver, shape), live))
    cells, places = cells_of(Kind.UNDELIVERED, trials), ShownPlaces(Kind.UNDELIVERED, 0.001)
    scope = places.shown_part(
        places.with_shown_properties(explain(cells, 0.001), cells, trials), cells, trials
    )
    return {(name, value) for place in scope.places for name, value in place if name in PROPERTIES}


@pytest.mark.parametrize(("every_s", "stall_s"), [(30, 1.5), (5, 1), (5, 1.5), (7, 1), (7, 1.5), (10, 1.5)])
def test_a_periodic_stall_names_no_size_or_channel(every_s, stall_s):
    for first_seq in range(7):
        assert not named_properties(lambda at, _: at % every_s < stall_s, first_seq)


@pytest.mark.parametrize("loss", [1.0, 0.5])
@pytest.mark.parametrize(("name", "value"), [("channel", "a"), ("channel", "b"), ("size", "large")])
def test_a_faulty_size_or_channel_is_named(name, value, loss):
    random = Random(1)

    def is_lost(at, shape):
        return getattr(shape, name) == value and random.random() < loss

    assert named_properties(is_lost, 0) == {(name, value)}


@pytest.mark.parametrize(("old_receiver", "is_shown"), [(ENDS[0], False), (ENDS[2], True)])
def test_an_old_session_on_the_senders_node_does_not_show_that_new_ones_elsewhere_fail(
    old_receiver, is_shown
):
    sender, place = ENDS[0], (("session", "new"),)
    trials = [
        TrialRecord(
            HeartbeatId(f"1.{sender.canary}.{seq}"),
            Route(sender.canary, receiver.canary),
            seq,
            Labels("eu", sender, receiver, session=session),
            live,
        )
        for seq in range(30)
        for receiver, session, live in ((old_receiver, "old", Live.ARRIVED), (ENDS[1], "new", Live.MISSED))
    ]
    scope = Scope((Rule((place,), Rate(30, 30)),), Rate(0, 30))
    shown = ShownPlaces(Kind.UNDELIVERED, 0.001).shown_part(scope, cells_of(Kind.UNDELIVERED, trials), trials)
    assert (place in shown.places) is is_shown
