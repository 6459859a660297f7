"""The log of `canary run` without `--verbose`."""

import pytest
from msgspec.structs import replace

from canary.events import Aspect, Attached, Change, Detached, Excuse, Oracle, Rate, Skipped, Tried
from canary.outputs.briefing import briefing
from canary.outputs.log.brief import BriefLog
from tests.outputs.records import alarm, incident, incident_changed, sent, silent

NODES = ("n1", "n2", "n3")


def logged(*events):
    """Return the entries after the first one, in which two canaries attach to each node."""
    first = [Attached(f"{node}{seat}", 0.0, node, "b1", "c") for node in NODES for seat in "ab"]
    ticks = [sent(due_at=float(second)) for second in range(2, 200)]
    log = BriefLog(0.0)
    ordered = sorted([*first, *ticks, *events], key=lambda event: event.at)
    entries = [entry for event in ordered if log.needs(event) for entry in log.observe(event)] + log.flush()
    assert entries == sorted(entries, key=lambda entry: entry.wall)
    return entries[1:]


def failed_read(canary, at):
    return Tried(canary, Aspect.READ, at, at, "reset", Oracle.STORED, node=canary[:-1])


def restart(node, at, back_on, down_s=2.0):
    for seat, back_at in (("a", at + down_s), ("b", at + down_s + 1.5)):
        canary = f"{node}{seat}"
        yield failed_read(canary, at - 0.5)
        yield Detached(canary, at, "going away")
        yield Detached(canary, at + 1, "refused")
        yield Skipped(canary, 1, at + 1, at + 1, "no session", Excuse.NO_SESSION)
        yield Attached(canary, back_at, back_on, "b2", "c")


@pytest.mark.parametrize("back_on", [NODES, ("p1", "p2", "p3"), ("n2", "n1", "n1")])
def test_a_good_deploy_has_one_line_for_each_node(back_on):
    deploy = [event for n, node in enumerate(NODES) for event in restart(node, 10.0 + 4 * n, back_on[n])]
    entries = logged(*deploy, Attached("n1a", 60.0, "n3", "b2", "renewed"))
    for node, entry in zip(NODES, entries, strict=True):
        assert all(part in entry.text for part in ("2 test clients", node, "b2", "3.5 s", "going away"))


def test_a_node_that_stays_away_is_reported_with_its_failed_calls_and_its_return():
    entries = logged(*restart("n1", 10.0, "n1", down_s=30.0))
    assert [entry.mark for entry in entries] == ["session", "odd", "send", "session", "session"]
    assert entries[0].wall == pytest.approx(20.0, abs=1)


def test_a_restart_hides_neither_the_failures_of_other_nodes_nor_a_violation():
    others = failed_read("n2a", 11.0), Detached("n1a", 11.5, "no hello", violation=True)
    texts = [entry.text for entry in logged(*restart("n1", 10.0, "n1"), *others)]
    assert [("no hello" in text, "n2" in text) for text in texts] == [
        (True, False),
        (False, True),
        (False, False),
    ]


def test_the_restarts_of_a_crash_loop_are_counted():
    assert len(logged(*(event for at in range(10, 70, 8) for event in restart("n1", at, "n1")))) == 3


def test_an_incident_is_one_page_and_its_update_repeats_no_advice():
    wider = replace(incident_changed(Change.UPDATED, at=150.0), incident=replace(incident(), shards=("eu",)))
    page, update = logged(alarm(), incident_changed(), wider)
    assert (page.mark, update.mark) == ("page", "incident")
    assert page.lines == (briefing(incident()).headline, *briefing(incident()).lines, "Incident i1")
    assert briefing(incident()).text in page.text
    assert briefing(wider.incident).headline in update.text
    assert briefing(incident()).next_step not in update.text


def test_an_incident_during_maintenance_pages_only_afterwards():
    entries = logged(silent(incident_changed()), incident_changed(Change.UPDATED, at=150.0))
    assert [entry.mark for entry in entries] == ["incident", "page"]


def test_an_update_begins_with_what_has_changed():
    opened = replace(
        incident_changed(), incident=replace(incident(), current=Rate(12, 54), worst=Rate(12, 54))
    )
    worse = replace(
        incident_changed(Change.UPDATED, at=150.0),
        incident=replace(incident(), current=Rate(36, 54), worst=Rate(36, 54)),
    )
    assert logged(opened, worse)[1].text == "us-east: receive: 36 of 54 missing. [i1]"


def test_the_id_of_a_peers_alert_is_logged_once_although_the_incident_has_no_news():
    log = BriefLog(0.0)
    (page,) = log.observe(incident_changed())
    assert page.text.endswith("[i1]")
    log.alert_id = lambda _: "of-peer"
    (entry,) = log.observe(incident_changed(Change.UPDATED))
    assert entry.text == "the alert about incident i1 has the id of-peer"
    assert log.observe(incident_changed(Change.UPDATED)) == []
    (end,) = log.observe(incident_changed(Change.RESOLVED))
    assert end.text.endswith("[of-peer]")
