"""The receivers of each sender, and the labels of its routes."""

from canary.events import Attached, Canary, CanaryName, Detached, End, Route
from canary.judge.ledger.presence import OLD_S
from canary.judge.ledger.senders import senders_of
from canary.judge.ledger.sessions import Sessions

HERE, THERE = End("r", "n1", "b1", "a"), End("r", "n2", "b1", "a")


def canary(name: str, shard: str = "chat", member: bool = True) -> Canary:
    return Canary(CanaryName(name), "r", shard, "http://n1", sends=False, member=member)


def fleet():
    """Return the sessions and senders of a fleet in which all canaries have had a session since the
    time 0.
    """
    canaries = [canary("a"), canary("b"), *(canary(name, member=False) for name in "xy")]
    canaries += [canary("c", "other"), canary("z", "other", member=False)]
    sessions = Sessions(canaries, 1.0, 10.0)
    for one in canaries:
        sessions.observe(Attached(one.name, 0.0, "n1", "b1", one.name))
    routes = [Route(*names) for names in ("aa", "ba", "cc", "ab", "bb", "ra")]
    return sessions, senders_of(routes, sessions.presences, [canary("r")])


def test_each_sender_has_its_own_routes_and_the_outsiders_of_its_shard():
    _, senders = fleet()
    found = {
        name: (
            one.index,
            one.is_remote,
            ["".join((r.sender, r.receiver)) for r in one.routes + one.to_outsiders],
        )
        for name, one in senders.items()
    }
    assert found == {
        "a": (0, False, ["aa", "ab", "ax", "ay"]),
        "b": (1, False, ["ba", "bb", "bx", "by"]),
        "c": (2, False, ["cc", "cz"]),
        "r": (3, True, ["ra", "rx", "ry"]),
    }
    assert [senders["a"].route_to(name) for name in "bx"] == [Route("a", "b"), Route("a", "x")]
    assert senders["a"].receivers is senders["b"].receivers
    assert senders["a"].receivers.places == {"a": 0, "b": 1}


def test_labels_are_made_once_for_each_accepting_node():
    _, senders = fleet()
    found = [senders["a"].labelled(end, at, 0) for at, end in enumerate((HERE, THERE, HERE, THERE))]
    assert [one.members[1].sender for one in found] == [HERE, THERE] * 2
    assert (found[0] is found[2], found[1] is found[3]) == (True, True)


def test_labels_follow_the_age_of_the_sessions_also_for_an_earlier_heartbeat():
    _, senders = fleet()
    ages = [senders["a"].labelled(HERE, at, 0).members[0].session for at in (1.0, OLD_S, OLD_S - 1)]
    assert ages == ["new", "old", "new"]


def test_labels_leave_out_an_outsider_without_a_session():
    sessions, senders = fleet()
    assert senders["a"].labelled(HERE, 1.0, sessions.changes["chat"]).is_complete
    for name in "bx":
        sessions.observe(Detached(CanaryName(name), 1.0, "gone"))
    labelled = senders["a"].labelled(HERE, 2.0, sessions.changes["chat"])
    assert (labelled.is_complete, labelled.outsiders) == (False, (Route("a", "y"),))
    assert [one.receiver.canary for one in labelled.outsider_labels] == ["y"]


def test_the_order_of_arrivals_is_kept_for_each_channel():
    _, senders = fleet()
    senders["a"].newest_sent_at("one")[1] = 5.0
    assert [senders["a"].newest_sent_at(channel)[1] > 0 for channel in ("one", "two")] == [True, False]


def test_only_the_labels_of_a_renewed_session_are_made_again():
    sessions, senders = fleet()
    old = senders["a"].labelled(HERE, 1.0, sessions.changes["chat"])
    sessions.observe(Attached(CanaryName("b"), 1.0, "n1", "b1", "second"))
    new = senders["a"].labelled(HERE, 2.0, sessions.changes["chat"])
    assert [was is now for was, now in zip(old.members, new.members, strict=True)] == [True, False]
    assert (new.own is old.own, new.outsider_labels is old.outsider_labels) == (True, True)
