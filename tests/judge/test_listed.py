"""The ticket for nodes that keep returning."""

from msgspec.structs import replace

from canary.events import Change, IncidentId, NodesListed
from canary.judge.bugs import raise_bug
from canary.judge.incident.across_agents import are_one_incident
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.listed import QUIET_S, ListedNodes


def changes(*returns_at, until=0.0, carried=()):
    joiner = FailureJoiner(carried, (), 0.0, lambda _: IncidentId("i1"), raise_bug)
    judge = ListedNodes(joiner)
    for at in returns_at:
        judge.observe(NodesListed("chat", at, 3, (), ("a",)))
    judge.advance(until)
    return joiner.advance(max(until, *returns_at))


def test_returns_that_are_far_apart_are_no_ticket():
    assert changes(0, 100, 800, 900) == []


def test_a_ticket_joins_no_page_continues_after_a_restart_and_resolves_when_the_returns_stop():
    (opened,) = changes(0, 310, 620)
    ticket = opened.incident
    assert are_one_incident(ticket, ticket)
    assert not are_one_incident(ticket, replace(ticket, restarting=(), is_ticket=False))
    for quiet_s, change in ((QUIET_S - 1, Change.UPDATED), (QUIET_S, Change.RESOLVED)):
        assert [one.change for one in changes(930, until=930 + quiet_s, carried=[ticket])] == [change]
