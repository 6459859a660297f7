"""Tests which incidents of several agents count as one, and what the merged record contains."""

import pytest
from msgspec.structs import replace

from canary.events import (
    Deploy,
    Episode,
    FailingUsers,
    HeartbeatId,
    Incident,
    IncidentId,
    Kind,
    NodeCoverage,
    Outage,
    Rate,
    Recovering,
    Route,
    Rule,
    Scope,
)
from canary.judge.incident.across_agents import AgentIncident, are_one_incident, merge_incidents
from canary.judge.incident.cause.faults import fault_of
from canary.judge.incident.cause.rule import have_one_cause
from canary.judge.incident.combine_records import FIELDS, combined
from canary.judge.place.scope import add_region
from canary.outputs.briefing import briefing

ON_BAD_BUILD = (("sender.build", "bad"), ("same_node", "no"))


TEN = Rate(10, 10)


def place(*words: tuple[str, str], inside: Rate = TEN) -> Scope:
    return Scope((Rule((words,), inside),), Rate(0, 20))


BAD_BUILD = place(*ON_BAD_BUILD)
FROM_EU = add_region(place(("shard", "us")), {"us": "eu"})
FROM_US = add_region(place(("shard", "eu")), {"eu": "us"})


def incident(
    name: str = "i1",
    kind: Kind = Kind.UNDELIVERED,
    shards: tuple[str, ...] = ("us",),
    scope: Scope = BAD_BUILD,
    onset_wall: float = 100.0,
    resolved_wall: float | None = 160.0,
    **changes: object,
) -> Incident:
    nothing = Rate(0, 0)
    found = Incident(
        IncidentId(name),
        kind,
        shards,
        scope,
        (),
        onset_wall,
        onset_wall + 6,
        resolved_wall,
        nothing,
        nothing,
        (),
        (),
    )
    return replace(found, **changes)


def merged(**agents: list[Incident]) -> list[tuple[str, list[str]]]:
    """Merge the incidents of the agents, and return the id of each result with the agents that reported
    it.
    """
    records = [AgentIncident(agent, one) for agent, incidents in agents.items() for one in incidents]
    return [(one.incident.id, [record.agent for record in one.seen_by]) for one in merge_incidents(records)]


def test_incidents_of_one_cause_are_one_with_the_id_of_the_agent_that_opened_it_first():
    assert merged(eu=[incident("i2", onset_wall=101.0)], us=[incident("i1")]) == [("i1", ["us", "eu"])]


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(incident(onset_wall=161.0, resolved_wall=200.0), id="at another time"),
        pytest.param(incident(shards=("eu",), scope=place(("sender.node", "eu-1"))), id="on another shard"),
        pytest.param(incident(kind=Kind.DUPLICATED, scope=place()), id="of another kind"),
        pytest.param(incident(scope=place(("sender.build", "worse"))), id="on another build"),
    ],
)
def test_incidents_that_differ_stay_apart(other):
    assert len(merged(eu=[other], us=[incident()])) == 2


@pytest.mark.parametrize(
    ("one", "other"),
    [
        pytest.param(incident(kind=Kind.LOST), incident(), id="only one agent has the lookups"),
        pytest.param(
            incident(kind=Kind.REJECTED, scope=place(("sender.node", "us-1"))),
            incident(scope=place(("sender.node", "us-1"))),
            id="an outage that only the sending agent sees as such",
        ),
        pytest.param(
            incident(shards=("us",)),
            incident(shards=("eu",)),
            id="one build on two shards, each watched by one agent",
        ),
        pytest.param(
            incident(shards=("eu",), scope=place(("sender.region", "eu"))),
            incident(shards=("us",), scope=place(("sender.region", "us")), onset_wall=101.0),
            id="a link that is cut in both directions",
        ),
        pytest.param(
            incident(scope=place(("receiver.node", "us-1"), ("receiver", "eu-at-us-1"))),
            incident(scope=place(("receiver.node", "us-1"), ("receiver", "us-at-us-1"))),
            id="a node, described by the own canary on it",
        ),
        pytest.param(
            incident(kind=Kind.DETACHED, scope=FROM_EU),
            incident(kind=Kind.DETACHED, scope=place(("shard", "us"))),
            id="a shard that is down, seen from its own region and from another",
        ),
        pytest.param(
            incident(kind=Kind.DETACHED, scope=FROM_EU),
            incident(kind=Kind.DETACHED, shards=("eu",), scope=FROM_US),
            id="a link that is cut in both directions, without sessions",
        ),
        pytest.param(incident(scope=Scope((), Rate(1, 9))), incident(), id="no scope yet"),
    ],
)
def test_two_views_of_one_fault_are_one_incident(one, other):
    assert are_one_incident(one, other)
    assert are_one_incident(other, one)


def test_two_faults_at_once_are_two_incidents_however_many_agents_see_them():
    late = {"kind": Kind.LATE, "scope": place(("sender.build", "slow"))}
    found = merged(
        eu=[incident("a1"), incident("a2", onset_wall=102.0, **late)],
        us=[incident("b2", onset_wall=101.0, **late), incident("b1", onset_wall=103.0)],
    )
    assert found == [("a1", ["eu", "us"]), ("b2", ["us", "eu"])]


def test_incidents_that_one_agent_separated_are_not_merged():
    assert len(merged(eu=[incident("a1"), incident("a2")], us=[incident("b1")])) == 2


def test_a_failure_that_returns_belongs_to_the_incident_that_another_agent_saw_without_a_pause():
    returned = incident("a2", onset_wall=200.0, resolved_wall=None)
    found = merged(eu=[incident("a1"), returned], us=[incident("b1", resolved_wall=None, onset_wall=99.0)])
    assert found == [("b1", ["us", "eu", "eu"])]


def test_the_merged_record_adds_up_what_the_agents_counted_and_ends_with_the_last_of_them():
    one = incident(
        "i1",
        stored=Rate(0, 16),
        routes=(Route("a", "b"),),
        examples=(HeartbeatId("e.a.1"), HeartbeatId("e.a.2")),
        counted_wall=158.0,
    )
    other = incident(
        "i2",
        onset_wall=99.0,
        resolved_wall=170.0,
        scope=place(*ON_BAD_BUILD, inside=Rate(3, 4)),
        stored=Rate(0, 9),
        also=(Kind.DETACHED,),
        routes=(Route("a", "c"),),
        examples=(HeartbeatId("e.a.1"), HeartbeatId("e.a.3")),
        reason="closed",
        counted_wall=159.0,
    )
    (found,) = merge_incidents([AgentIncident("eu", one), AgentIncident("us", other)])
    whole = found.incident
    assert whole.scope == Scope((Rule((ON_BAD_BUILD,), Rate(13, 14)),), Rate(0, 40))
    assert (whole.onset_wall, whole.opened_wall, whole.resolved_wall) == (99.0, 105.0, 170.0)
    assert whole.stored == Rate(0, 16)  # both agents look up the same heartbeats
    assert set(whole.routes) == {Route("a", "b"), Route("a", "c")}
    assert whole.examples == ("e.a.1", "e.a.3", "e.a.2")
    assert (whole.also, whole.reason, whole.counted_wall) == ((Kind.DETACHED,), "closed", 158.0)


def test_rates_of_different_kinds_are_not_added_up():
    sessions = incident("i2", kind=Kind.DETACHED, scope=place(("receiver.node", "us-1"), inside=Rate(5, 5)))
    lost = incident("i1", scope=place(("sender.node", "us-1")))
    (found,) = merge_incidents([AgentIncident("eu", sessions), AgentIncident("us", lost)])
    assert (found.incident.kind, found.incident.also) == (Kind.UNDELIVERED, (Kind.DETACHED,))
    assert found.incident.scope == lost.scope


def test_an_incident_is_open_as_long_as_one_agent_sees_it():
    (found,) = merge_incidents(
        [AgentIncident("eu", incident()), AgentIncident("us", incident(resolved_wall=None))]
    )
    assert found.incident.resolved_wall is None


def test_a_merged_incident_counts_as_alerted_if_one_agent_sent_an_alert():
    silent = incident("i1", maintenance="new disks")
    loud = incident("i2", onset_wall=101.0)
    (found,) = merge_incidents([AgentIncident("eu", silent), AgentIncident("us", loud)])
    assert found.incident.alerted_wall == loud.opened_wall
    (found,) = merge_incidents([AgentIncident("eu", silent), AgentIncident("us", silent)])
    assert found.incident.alerted_wall is None


def test_of_two_records_of_one_agent_the_latest_counts():
    """A backup of a journal has an earlier state of the same incident."""
    early, late = incident(resolved_wall=None), incident()
    for records in ([early, late], [late, early]):
        (found,) = merge_incidents(AgentIncident("eu", one) for one in records)
        assert found.incident == late
        assert len(found.seen_by) == 1


def test_two_causes_with_the_same_id_get_different_ones():
    found = merged(eu=[incident("i1")], us=[incident("i1", kind=Kind.DUPLICATED, scope=place())])
    assert len({name for name, _ in found}) == 2


def test_a_thousand_incidents_are_merged_within_the_time_that_a_user_waits():
    """Each incident is compared only with those that are open at the same time."""
    records = [
        AgentIncident(
            agent, incident(f"i{number}", onset_wall=1000.0 * number, resolved_wall=1000.0 * number + 500)
        )
        for agent in ("eu", "us", "asia")
        for number in range(1000)
    ]
    found = merge_incidents(records)
    assert [len(one.seen_by) for one in found] == [3] * 1000


def test_functions_of_one_build_are_one_incident_whichever_each_agent_found_first():
    edit, delete = incident(function="edit"), incident("i2", function="delete", onset_wall=130.0)
    typing = incident("i3", function="typing", is_ticket=True, onset_wall=90.0)
    here = replace(edit, parts=(edit, delete))
    assert merged(us=[here], eu=[typing], asia=[incident("text")]) == [
        ("i3", ["eu", "us"]),
        ("text", ["asia"]),
    ]
    both = combined([here, typing])
    assert (both.functions, both.is_ticket, both.onset_wall) == (("edit", "delete", "typing"), False, 90.0)


def test_the_fleet_recovers_with_its_last_agent_and_has_the_shares_of_all():
    failing = incident(resolved_wall=None, current=Rate(1, 10), worst=Rate(4, 10), last_failure_wall=150.0)
    recovering = replace(failing, current=Rate(0, 0), worst=Rate(8, 10), recovering=Recovering(150.0, 270.0))
    both = combined([failing, recovering])
    assert (both.is_failing, both.worst) == (True, Rate(12, 20))
    later = replace(recovering, last_failure_wall=160.0, recovering=Recovering(160.0, 280.0, ("bad",)))
    both = combined([recovering, later])
    assert (both.recovering, both.duration_s) == (later.recovering, 60.0)


@pytest.mark.parametrize(("nodes", "receivers", "incidents"), [(2, "x", 1), (1, "x", 2), (2, "xy", 2)])
def test_failing_users_join_the_failure_of_one_canary_whose_build_has_spread(nodes, receivers, incidents):
    deploys = (Deploy("us", "us-1", "bad", "good", 99.0), Deploy("us", "us-2", "bad", "good", 130.0))
    routes = tuple(Route(sender, receiver) for sender in "ab" for receiver in receivers)
    of_canary = incident(routes=routes, deploys=deploys[:nodes])
    of_users = incident("i2", onset_wall=140.0, users=FailingUsers(("ann",), 24))
    assert len(merged(eu=[of_canary], us=[of_users])) == incidents


def test_each_agent_has_the_same_weight_in_the_share_that_fails_now():
    grave, mild = (incident(resolved_wall=None, current=rate) for rate in (Rate(54, 54), Rate(40, 200)))
    assert combined([grave, mild]).current.share == pytest.approx(0.6)


def test_an_agent_that_knows_of_no_failed_sends_does_not_lower_their_share():
    sending = incident(resolved_wall=None, also=(Kind.REJECTED,), current=Rate(12, 36))
    receiving = incident("i2", resolved_wall=None, current=Rate(1, 24))
    assert combined([sending, receiving]).current == Rate(12, 36)


def test_a_rollback_has_not_helped_if_any_agent_has_seen_that():
    waiting = incident(resolved_wall=None, withdrawn_builds=("b2",))
    assert combined([waiting, incident("i2", resolved_wall=None, cleared_builds=("b2",))]).cleared_builds == (
        "b2",
    )


@pytest.mark.parametrize(("onset_wall", "escalations"), [(105.0, 0), (400.0, 1)])
def test_a_graver_failure_that_only_another_agent_sees_later_is_an_escalation(onset_wall, escalations):
    mild = incident(kind=Kind.DUPLICATED, resolved_wall=None)
    grave = incident("i2", Kind.UNCONNECTABLE, onset_wall=onset_wall, resolved_wall=None)
    assert combined([mild, grave]).escalations == escalations


# --- one cause or two, with the reason of each row

N1, N2 = ({"scope": place(("sender.node", node))} for node in ("n1", "n2"))
B7, B8 = ({"scope": place(("sender.build", build))} for build in ("b7", "b8"))
EVERYWHERE, LATER, ELSEWHERE = {"scope": place()}, {"onset_wall": 900.0}, {"shards": ("eu",)}
TWICE, DOWN = {"kind": Kind.DUPLICATED}, {"kind": Kind.DETACHED}
EDIT, SEARCH = {"function": "edit"}, {"function": "search"}
ROLLOUT = {"deploys": tuple(Deploy("us", node, "b7", "b6", 90.0) for node in ("n1", "n2"))}
ANN, BEN = (EVERYWHERE | {"users": FailingUsers((name,), 9)} for name in ("ann", "ben"))

ONE = {
    "a build can fail in several ways, on any shard": (B7, B7 | TWICE | ELSEWHERE | LATER),
    "so can a node": (N1, N1 | TWICE | LATER),
    "a rollout without names of builds breaks one node after the other": (N1, N2),
    "the sessions change their age meanwhile, which then fits the later node by chance": (
        N1,
        {"scope": place(("sender.node", "n2"), ("session", "old"))},
    ),
    "an outage explains any other failure": (EVERYWHERE | DOWN, N1),
    "one agent may have found the place already": (EVERYWHERE, N1 | LATER),
    "functions that begin together share something": (EDIT | EVERYWHERE, SEARCH | N1),
    "each function may meet another node of a rollout first": (EDIT | N1 | ROLLOUT, SEARCH | N2 | ROLLOUT),
    "each agent may have tried other accounts": (ANN, BEN),
}
TWO = {
    "two builds need two rollbacks": (B7, B8),
    "a rollout does not pause for so long": (N1, N2 | LATER),
    "two nodes fail in different ways": (N1, N2 | TWICE),
    "two nodes have different errors": (N1 | {"reason": "disk full"}, N2 | {"reason": "no route"}),
    "two shards may give their nodes the same names": (N1, N1 | ELSEWHERE | TWICE),
    "different functions fail on different nodes": (EDIT | N1, SEARCH | N2),
    "a function begins much later": (EDIT | EVERYWHERE, SEARCH | EVERYWHERE | LATER),
    "a function pages only for what the heartbeats do not explain": (N1, EDIT | N1),
    "other accounts work on that node": (ANN, N1),
}


@pytest.mark.parametrize("reason", [*ONE, *TWO])
def test_two_failures_have_one_cause_or_two(reason):
    one, other = (fault_of(incident(**fields)) for fields in (ONE | TWO)[reason])
    assert have_one_cause(one, other) is have_one_cause(other, one) is (reason in ONE)


@pytest.mark.parametrize(("further", "rules"), [(("size", "small"), 1), (("same_node", "no"), 2)])
def test_a_kind_of_message_is_not_named_if_another_agent_sees_all_kinds_fail_there(further, rules):
    wide, narrow = place(("sender.node", "us-1")), place(("sender.node", "us-1"), further)
    scope = combined([incident("i1", scope=wide), incident("i2", scope=narrow)]).scope
    assert scope.rules == (*wide.rules, *narrow.rules)[:rules]


def test_each_field_of_an_incident_has_a_rule_for_merging():
    of_the_phase = {"has_paused", "unobserved", "recovering", "resolved_wall", "course_reason"}
    times = {"onset_wall", "opened_wall", "last_failure_wall"}
    of_the_alert = {"id", "parts", "maintenance", "paged_wall", "escalations", "trace_region", "compared"}
    of_the_alert.add("traced_as")
    of_the_alert |= {"measured", "by_shard"}
    assert FIELDS.keys() == set(Incident.__struct_fields__) - of_the_phase - times - of_the_alert


ONE_NODE = NodeCoverage("s", ("a",), 3)
PAUSED = incident(resolved_wall=None, has_paused=True)
REFUSED = incident(kind=Kind.REJECTED, resolved_wall=None, function="edit")


@pytest.mark.parametrize(
    ("record", "field", "values", "expected"),
    [
        (PAUSED, "unreached_nodes", [("n1",), ()], ("n1",)),
        (incident(), "left_nodes", [("n2",), ("n1",)], ("n1", "n2")),
        (incident(resolved_wall=None), "restarting", [("n2",), ("n1",)], ("n1", "n2")),
        (incident(resolved_wall=None), "coverage", [NodeCoverage("s", ("b", "c"), 3), ONE_NODE], ONE_NODE),
        (REFUSED, "is_rate_limited", [True, False], False),
    ],
)
def test_the_message_does_not_depend_on_which_agent_opened_first(record, field, values, expected):
    one, other = (replace(record, **{field: value}) for value in values)
    first = combined([one, replace(other, opened_wall=107.0)])
    second = combined([other, replace(one, opened_wall=107.0)])
    assert getattr(first, field) == getattr(second, field) == expected
    assert briefing(first) == briefing(second)


def test_a_node_is_not_called_untested_while_the_failure_shows_at_another_agent():
    records = [replace(PAUSED, unreached_nodes=("n1",)), incident("i2", resolved_wall=None)]
    assert combined(records).unreached_nodes == ()


def test_an_agent_that_has_not_seen_the_refused_sends_does_not_lower_their_share():
    sending = incident(kind=Kind.REJECTED, deliveries=Rate(60, 100), worst=Rate(20, 20))
    receiving = incident(kind=Kind.UNCONNECTABLE, deliveries=Rate(0, 40), worst=Rate(0, 40))
    both = combined([sending, receiving])
    assert (both.deliveries.share, both.worst.share) == (0.6, 1.0)


@pytest.mark.parametrize(("route", "incidents"), [(Route("ben", "ann"), 1), (Route("ann", "ben"), 2)])
def test_an_account_that_can_send_explains_only_what_it_should_receive(route, incidents):
    deaf = incident("i2", users=FailingUsers(("ann",), 24, can_send=True))
    assert len(merged(eu=[incident(routes=(route,))], us=[deaf])) == incidents


@pytest.mark.parametrize("mean", [Rate(40, 100), Rate(0, 0)])
def test_a_record_of_only_the_last_part_does_not_give_the_mean_share(mean):
    whole = incident(onset_wall=50.0, last_failure_wall=150.0, deliveries=mean)
    last_part = incident("i2", onset_wall=110.0, last_failure_wall=150.0, deliveries=Rate(40, 40))
    assert combined([whole, last_part]).deliveries == mean


def test_failures_at_different_times_are_listed_in_order_and_have_no_common_share():
    def seen(kind: Kind, begin_wall: float, last_wall: float, share: Rate) -> Incident:
        times = {"onset_wall": begin_wall, "last_failure_wall": last_wall}
        episode = Episode(kind, begin_wall, last_wall, is_present=True)
        return incident(kind.value, kind, **times, deliveries=share, worst=share, episodes=(episode,))

    both = combined([seen(Kind.DETACHED, 20.0, 60.0, TEN), seen(Kind.UNDELIVERED, 80.0, 90.0, Rate(1, 4))])
    assert [episode.kind for episode in both.episodes] == [Kind.DETACHED, Kind.UNDELIVERED]
    assert both.deliveries == both.worst == Rate(0, 0)


def test_a_chat_behind_one_address_is_not_down_once_an_agent_has_sessions_again():
    episode = Episode(Kind.DETACHED, 100.0, 130.0, is_present=False, down_shards=("us",))
    returned = incident("i2", Kind.DETACHED, resolved_wall=None, episodes=(episode,))
    down = incident(kind=Kind.DETACHED, resolved_wall=None, outages=(Outage("us", (), 0, is_total=True),))
    assert combined([down, down]).down_shards
    assert not combined([down, returned]).down_shards


def test_the_share_of_one_shard_is_not_stated_for_two():
    shares = {"current": Rate(9, 9), "deliveries": Rate(90, 90), "worst": Rate(90, 90)}
    of_one = incident(kind=Kind.REJECTED, resolved_wall=None, **shares)
    of_two = replace(of_one, id="i2", shards=("us", "eu"), **dict.fromkeys(shares, Rate(9, 18)))
    unmeasured = replace(of_two, kind=Kind.UNCONNECTABLE, **dict.fromkeys(shares, Rate(0, 0)))
    for other, share in (of_two, Rate(9, 18)), (unmeasured, Rate(0, 0)):
        both = combined([of_one, other])
        assert (both.current, both.deliveries, both.worst) == (share, share, share)
