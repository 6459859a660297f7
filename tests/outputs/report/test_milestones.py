"""The timeline of an incident: deploys, its begin, the alerts, what people did, and its end."""

from msgspec.structs import replace

from canary.events import Blind, Change, Deploy, Event, Incident, Unobserved
from canary.events.acknowledgements import Acknowledgement
from canary.journal import follow
from canary.journal.acknowledgements import NOTE, PAST_MAX, PAST_NOTE, notes_to_retire, store_acknowledgement
from canary.outputs.report.milestones import OF_ONE_MARK_MAX
from canary.outputs.report.page import render_page
from canary.outputs.report.postmortem import render_postmortem
from canary.outputs.report.reading import incident_report
from canary.outputs.report.report import Report
from tests.outputs.records import FAR, NEAR, WALL_OFFSET_S, incident, incident_changed, maintenance
from tests.outputs.report.html_pages import words_of
from tests.outputs.report.outages import attached, journal_of, outage, outage_journal

ENDED = replace(incident(resolved=True), last_failure_wall=WALL_OFFSET_S + 149.0)
GIVEN = Acknowledgement("a1", ("i1",), incident(), WALL_OFFSET_S + 110.0, note="rolling back", by="kim")


def report_of(place, *events: Event, about: Incident = ENDED) -> Report:
    with journal_of(place, sorted([*outage(), *events], key=lambda event: event.at)) as journal:
        return incident_report(journal, about)


def marks(report: Report) -> list[tuple[int, str]]:
    return [(round(entry.wall - WALL_OFFSET_S), entry.mark) for entry in report.milestones]


def texts(report: Report, mark: str) -> list[str]:
    return [entry.text for entry in report.milestones if entry.mark == mark]


def test_an_incident_has_one_begin_one_page_and_one_end_however_often_it_was_updated(tmp_path):
    updates = [incident_changed(Change.UPDATED, float(at)) for at in range(105, 140)]
    worse = [replace(one, incident=replace(one.incident, escalations=1)) for one in updates[25:]]
    rollback, later = attached(FAR, 150.0, "us-east-2", "good-1"), attached(NEAR, 170.0, "us-east-1", "next")
    assert marks(report_of(tmp_path, *updates[:25], *worse, rollback, later)) == [
        (98, "deploy"),
        (100, "begin"),
        (104, "page"),
        (130, "worse"),
        (149, "end"),
        (150, "deploy"),
        (160, "resolved"),
    ]


def test_a_rollout_is_one_line_and_begins_with_the_deploy_that_the_incident_has(tmp_path):
    deploys = tuple(
        Deploy("us-east", node, "local-fanout", "good-1", WALL_OFFSET_S + at)
        for node, at in (("us-east-9", 5.0), ("us-east-2", 98.0))
    )
    report = report_of(tmp_path, about=replace(ENDED, deploys=deploys))
    assert texts(report, "deploy") == [
        "us-east-9 got build local-fanout, in place of good-1; then us-east-2, until 22:14:58 UTC"
    ]


def test_many_deploys_displace_neither_the_last_one_nor_the_end(tmp_path):
    report = report_of(tmp_path, *(attached(NEAR, 105.0 + one, "us-east-1", f"b{one}") for one in range(40)))
    deploys = texts(report, "deploy")
    assert (len(deploys), deploys[5]) == (OF_ONE_MARK_MAX + 1, "31 more of this kind are left out")
    assert " b39," in deploys[-1]
    assert marks(report)[-2:] == [(149, "end"), (160, "resolved")]


def test_maintenance_of_its_shards_and_a_blind_agent_have_one_line_each(tmp_path):
    other = maintenance(shards=("eu",))
    other = replace(other, window=replace(other.window, id="w2"))
    blind = Blind(130.0, 118.0, "no network", False), Blind(140.0, 118.0, "no network", True)
    report = report_of(tmp_path, maintenance(), other, maintenance(over=True, at=120.0), *blind)
    assert texts(report, "planned") == ["maintenance of us-east held alerts until 22:15:20 UTC: new disks"]
    assert texts(report, "blind") == ["canary could not judge the chat until 22:15:40 UTC: no network"]


def test_an_end_without_proof_is_not_called_resolved(tmp_path):
    report = report_of(tmp_path, about=replace(ENDED, unobserved=Unobserved.MOVED))
    assert marks(report)[-1] == (160, "closed")


def test_the_report_shows_who_acknowledged_and_why_also_after_the_agent_has_retired_that(tmp_path):
    elsewhere = replace(GIVEN, id="a2", state=replace(incident(), shards=("eu",)), by="sam")
    line = "kim acknowledged the incident: rolling back"
    with follow(outage_journal(tmp_path)) as journal:
        for one in (GIVEN, elsewhere):
            store_acknowledgement(journal, one)
        fresh = incident_report(journal, ENDED)
        deleted = {NOTE + one.id: None for one in (GIVEN, elsewhere)}
        journal.write_notes(deleted | notes_to_retire(journal, [GIVEN, elsewhere]))
        assert texts(fresh, "ack") == texts(incident_report(journal, ENDED), "ack") == [line]
    assert line in words_of(render_page(fresh))
    assert f"| 22:15:10 UTC | ack | {line} |" in render_postmortem(fresh)


def test_only_the_latest_acknowledgements_are_kept(tmp_path):
    many = [replace(GIVEN, id=f"b{one}", at_wall=GIVEN.at_wall + 1 + one) for one in range(PAST_MAX)]
    with follow(outage_journal(tmp_path)) as journal:
        for retired in ([GIVEN], many):
            journal.write_notes(notes_to_retire(journal, retired))
        assert journal.note_texts(PAST_NOTE).keys() == {one.id for one in many}
