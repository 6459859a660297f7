"""Labels name both ends of a route, the heartbeat, and the age of the session."""

from collections import Counter

import pytest

from canary.events import (
    AuditDue,
    Live,
    Shape,
)
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.presence import OLD_S
from canary.judge.ledger.reports import HeartbeatReports
from tests.judge import troubled
from tests.judge.ledger_rig import FAR, NODES, SENDER, Rig


def test_labels_contain_both_canaries_and_the_shape_of_the_heartbeat():
    rig = Rig()
    shape = Shape("canary:b", "large", "unicode")
    labels = rig.outcomes(rig.send(shape=shape))[0].labels
    assert (labels.sender.canary, labels.receiver.canary, labels.shape) == (SENDER, FAR, shape)


def test_a_session_is_old_if_it_was_open_for_a_minute_when_the_heartbeat_was_sent():
    rig = Rig()
    rig.until(OLD_S - 0.01)
    young = rig.send()
    rig.until(OLD_S)
    rig.receive(young, FAR)
    assert rig.settled(young)[0].labels.session == "new"
    assert rig.outcomes(rig.send())[0].labels.session == "old"


def test_a_heartbeat_that_arrives_on_a_replaced_session_has_the_label_new():
    rig = Rig()
    rig.until(OLD_S)
    beat, other = rig.send(), rig.send()
    rig.receive(other, FAR)
    rig.attach(FAR, NODES[FAR])
    rig.receive(beat, FAR)
    assert [rig.outcomes(one)[-1].labels.session for one in (other, beat)] == ["old", "new"]
    assert rig.lives(beat)[-1] is Live.ARRIVED


@pytest.mark.parametrize("seed", [*range(9), 18])  # further seeds below 25 take no other branch of the ledger
def test_a_plain_entry_gives_the_same_findings_as_a_state_for_each_route(seed, monkeypatch):
    """The short way of ordinary heartbeats must never decide anything else than the rules for all others."""
    plain = troubled.findings(seed)
    assert differences(plain, troubled.findings(seed, together=False)) == []
    report_expected = HeartbeatReports.expected

    def report_and_unfold(reports: HeartbeatReports, entry: LedgerEntry, at: float) -> None:
        report_expected(reports, entry, at)
        entry.unfold()

    monkeypatch.setattr(HeartbeatReports, "expected", report_and_unfold)
    assert differences(plain, troubled.findings(seed)) == []


def differences(one: list[Counter], other: list[Counter]) -> list[Counter]:
    """Return the first findings that only one of two runs has. pytest needs minutes to compare whole runs
    that differ.
    """
    return [
        (mine - theirs) + (theirs - mine) for mine, theirs in zip(one, other, strict=True) if mine != theirs
    ][:1]


def test_an_ordinary_heartbeat_stays_plain_although_it_is_looked_up(monkeypatch):
    monkeypatch.setattr(LedgerEntry, "unfold", pytest.fail)
    rig = Rig()
    for second in range(10):
        beat = rig.send(answered=False)
        rig.receive(beat, FAR)
        rig.ack(beat, node="node-9")
        rig.receive(beat, SENDER)
        rig.until(second + 1)
    rig.until(12)
    assert sum(isinstance(finding, AuditDue) for finding in rig.findings) == 2
    assert rig.ledger.unsettled == 0
