"""The functions of a shard that fail from one cause are one incident."""

from itertools import count

import msgspec
import pytest
from msgspec.structs import replace

from canary.events import (
    Change,
    Deploy,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    MaintenanceChanged,
    MaintenanceWindow,
    Rate,
    Recovering,
    Rule,
    Scope,
)
from canary.functions import FUNCTIONS, TEXT
from canary.judge.bugs import raise_bug
from canary.judge.incident import failure_group, joiner
from canary.judge.incident.carry_over import can_continue
from canary.judge.incident.course.phases import RELAPSE
from canary.judge.incident.first_record import blank_failure
from canary.outputs.briefing import briefing
from canary.outputs.news.differences import News
from tests.judge.incident.stories import news
from tests.judge.probed_fleet import ProbedFleet, fails, plan_with

NAMES = ["edit", "delete", "typing", "search", "member_removed"]
PLAN = plan_with(NAMES, shards=2)
OPENED, UPDATED, RESOLVED = Change.OPENED, Change.UPDATED, Change.RESOLVED


def part(function: str, onset: float = 10.0, node: str = "", build: str = "", **fields: object) -> Incident:
    rule = Rule(((("sender.node", node),),), Rate(3, 3), (node,)) if node else Rule(((),), Rate(9, 9))
    return replace(
        blank_failure(IncidentId(function), Kind.UNDELIVERED, onset + 20),
        function=function,
        is_ticket=not FUNCTIONS[function].pages,
        onset_wall=onset,
        scope=Scope((rule,), Rate(0, 6)),
        deploys=(Deploy("chat", node or "n1", build, "v1", 5.0),) if build else (),
        **{"shards": ("chat",), **fields},
    )


def recovering(one: Incident, since: float) -> Incident:
    return replace(one, last_failure_wall=since, recovering=Recovering(since, since + 120))


def resolved(one: Incident, since: float) -> Incident:
    return replace(one, last_failure_wall=since, resolved_wall=since + 120)


class Joining:
    def __init__(self, carried=(), plan=PLAN, on_bug=raise_bug) -> None:
        numbers = count(1)
        self.joined = joiner.FailureJoiner(
            carried, plan.probes, 0.0, lambda _: IncidentId(f"new-{next(numbers)}"), on_bug
        )
        self.now = 0.0
        self.changes: list[IncidentChanged] = []

    def tell(self, *parts: Incident) -> list[tuple[Change, tuple[str, ...]]]:
        """Pass changes of parts, wait two seconds, and return each event with its functions."""
        for one in parts:
            self.joined.report(one, "x", self.now + 1.5)
        reports = self.joined.advance(self.now) + self.joined.advance(self.now + 2)
        self.now += 2
        self.changes += reports
        return [(report.change, report.incident.functions) for report in reports]

    @property
    def last(self) -> Incident:
        return self.changes[-1].incident


@pytest.mark.parametrize(
    ("first", "second", "is_one"),
    [
        (part("edit"), part("delete", 55), True),
        (part("edit"), part("delete", 55, "n1"), True),
        (part("edit"), part("delete", 200), False),
        (part("edit", node="n1"), part("delete", 400, "n1"), True),
        (part("edit", node="n1"), part("delete", 10, "n2"), False),
        (part("edit", build="b7"), part("delete", 400, build="b7"), True),
        (part("edit", node="n1", build="b7"), part("delete", 20, "n2", "b7"), True),
        (part("edit", node="n1", build="b7"), part("delete", 400, "n2", "b7"), False),
        (part("edit"), part("delete", shards=("chat2",)), False),
        (part("edit"), replace(part("edit", node="n1"), id="second"), False),
        (recovering(part("edit", node="n1"), 100), part("delete", 90, "n1"), True),
        (recovering(part("edit", node="n1"), 100), part("delete", 150, "n1"), False),
    ],
)
def test_functions_are_one_incident_if_they_begin_together_or_share_a_build_or_a_node(first, second, is_one):
    joining = Joining()
    joining.tell(replace(first, recovering=None))
    joining.tell(first)
    expected = (UPDATED, ("edit", "delete")) if is_one else (OPENED, (second.function,))
    assert joining.tell(second) == [expected]


def test_one_build_that_breaks_three_functions_opens_recovers_and_resolves_once():
    plan = plan_with(["edit", "delete", "read_marker", "search"], period_s=1e5)
    fleet = ProbedFleet(plan, fails("edit delete read_marker", "lost", 10, 110), silent=[TEXT]).run(290)
    assert [one.change for one in fleet.changes if one.change is not UPDATED] == [OPENED, RESOLVED]
    opened, last = fleet.changes[0].incident, fleet.changes[-1].incident
    assert briefing(opened).headline.startswith("chat: edits, deletions and read markers do not arrive")
    assert last.functions == ("edit", "delete", "read_marker")
    assert not opened.is_ticket
    recovering_at, first = next(
        (one.at, state) for one in fleet.changes if (state := one.incident.recovering)
    )
    assert recovering_at < 110 + 60
    assert last.resolved_wall == pytest.approx(first.resolves_wall, abs=5)
    assert not any(RELAPSE in change.reason for change in fleet.changes)
    assert last.resolved_wall < 110 + 180
    assert briefing(last).headline.endswith("did not arrive, from 00:00:17 UTC for 1 min 29 s or longer")
    assert [row.failed / row.tests for row in briefing(last).rows if row.name == "edit"] == [1.0]


def test_a_ticket_pages_when_a_function_that_pages_joins_it():
    joining = Joining()
    joining.tell(part("typing"))
    ticket = joining.last
    joining.tell(part("edit"))
    assert (joining.last.id, joining.last.function) == (ticket.id, "edit")
    assert News.PAGES in news(ticket, joining.last)


@pytest.mark.parametrize(("onset", "pages_again"), [(20, False), (400, True)])
def test_a_much_graver_function_pages_again_unless_it_began_together(onset, pages_again):
    joining = Joining()
    joining.tell(part("edit", node="n1"))
    before = joining.last
    joining.tell(part("member_removed", onset, "n1", kind=Kind.MISDELIVERED))
    assert (News.PAGES in news(before, joining.last)) is pages_again


def test_the_briefing_lists_what_still_fails_and_it_recovers_with_its_last_function():
    joining = Joining()
    joining.tell(part("edit"), part("search", kind=Kind.REJECTED))
    assert "edits do not arrive; searches are refused" in briefing(joining.last).headline
    joining.tell(recovering(part("edit"), 100))
    brief = briefing(joining.last)
    assert brief.headline.startswith("chat: searches are refused,")
    assert [row.text for row in brief.rows if row.name == "edit"] == ["ok again"]
    joining.tell(recovering(part("search"), 130))
    assert (joining.last.function, joining.last.recovering) == ("edit", Recovering(130, 250))


def test_a_function_that_only_makes_a_ticket_does_not_keep_a_page_open():
    joining = Joining()
    joining.tell(part("typing"), part("edit"))
    assert joining.tell(resolved(part("edit"), 100)) == [(RESOLVED, ("edit",)), (OPENED, ("typing",))]
    assert (joining.last.id, joining.last.is_ticket) == ("new-1", True)
    joining.tell(resolved(part("typing"), 200))
    assert (joining.changes[-1].change, joining.last.id) == (RESOLVED, "new-1")


def test_after_a_reload_it_continues_without_the_functions_that_were_removed():
    earlier = Joining()
    earlier.tell(part("edit"), part("delete"), part("search"))
    carried = msgspec.json.decode(msgspec.json.encode(earlier.last), type=Incident)
    plan = plan_with(["delete", "search"])
    assert can_continue(carried, plan)
    assert not can_continue(carried, plan_with(["typing"]))
    joining = Joining([carried], plan)
    assert [one.function for one in joining.joined.failures] == ["delete", "search"]
    assert joining.tell() == [(UPDATED, ("delete", "search"))]
    assert joining.tell(resolved(part("delete"), 9), resolved(part("search"), 9))[0][0] is RESOLVED
    assert {change.incident.id for change in joining.changes} == {carried.id}


def test_maintenance_holds_it_back_and_its_end_reports_it_once():
    joining, window = Joining(), MaintenanceWindow("w", 0.0, 2.0, (), "upgrade")
    joining.joined.observe(MaintenanceChanged(window, False, 0.0))
    joining.tell(part("edit"), part("delete"))
    assert joining.last.alerted_wall is None
    joining.joined.observe(MaintenanceChanged(window, True, 2.0))
    assert joining.tell() == [(UPDATED, ("edit", "delete"))]
    assert joining.last.alerted_wall == 2.0


def test_after_a_bug_each_function_pages_and_every_alert_ends(monkeypatch):
    bugs = []
    joining = Joining(on_bug=lambda name, error: bugs.append(name))
    joining.tell(part("edit"), part("delete"))
    joining.tell(resolved(part("edit"), 50))
    with monkeypatch.context() as patched:
        patched.setattr(failure_group, "have_one_cause", lambda *_: 1 / 0)
        assert joining.tell(part("search")) == [(OPENED, ("search",))]
    joining.tell(resolved(part("delete"), 90), resolved(part("search"), 90))
    ended = [change.incident.id for change in joining.changes if change.change is RESOLVED]
    assert (ended, bugs) == (["edit", "search"], ["joining of incidents"])
    assert joining.tell(part("edit", 900), part("delete", 900)) == [(OPENED, ("edit", "delete"))]


def test_a_failure_that_stops_while_its_incident_waits_has_no_event_unless_it_returns():
    joining = Joining()
    assert joining.tell(part("edit"), recovering(part("edit"), 11)) == []
    assert joining.tell(part("edit")) == [(OPENED, ("edit",))]
