"""Compares the values of a message's briefing with the chat's record, and its text with those values.

`messages.py` has judged whether the incident's failures are present, and `figures.py` the counts of its rows.
So the headline must be the row of the incident's kind, and each symptom, place and cause must have occurred.
"""

import re
from collections.abc import Callable, Iterator
from math import inf

from canary.events import Activity, FailingDelivery, Kind, ResultRow, RowState
from canary.judge.share.leading import is_sample
from canary.judge.share.rows import ACTIVITIES
from canary.outputs.briefing import Briefing, briefing
from canary.outputs.briefing.figures import result_rows
from canary.outputs.briefing.rows import Lookups
from canary.outputs.text import percent
from tests.simulation.whole import exemptions
from tests.simulation.whole.advice import false_advice
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.evidence import Evidence, Falsehood
from tests.simulation.whole.record import Use

PRESENT = re.compile(r"\b(?:do not|cannot|is down|are|(?<!not )(?:arrive|fail|work)|keeps?|since)\b")
PAST = re.compile(r"\b(?:did not|could not|was down|were|arrived|failed|worked|kept|from [\d: -]+UTC)\b")

SHARE_TESTS = 20
"""A headline needs no percentage if its row has fewer tests."""

NodesOf = Callable[[Use], set[str]]

IRREVERSIBLE = {Kind.LOST, Kind.MISDELIVERED}
_MISSING = {Kind.UNDELIVERED, Kind.UNREPLAYED}


def false_words(evidence: Evidence, message: Alert) -> Iterator[Falsehood]:
    incident = message.incident
    brief, rows = briefing(incident), result_rows(incident)
    uses = [use for name in incident.functions for use in evidence.between(-inf, message.at, name)]
    leading = next((row for row in rows if row.activity.value == brief.leading), None)
    kinds = {kind for part in incident.by_function for kind in part.kinds} | _kinds_of(leading)
    failed = [use for use in uses if use.kinds & kinds]
    yield from _false_text(message, brief)
    yield from _false_tense(message, brief)
    yield from _false_end_of_outage(evidence, message, brief)
    yield from _false_places(evidence, brief, failed)
    yield from _false_deploys(evidence, message, failed)
    yield from _false_storage(message, brief, rows, uses)
    yield from false_advice(evidence, message, brief, failed)
    if leading is not None:
        yield from _false_headline(leading, incident.kind, failed)
        yield from _false_share(brief, leading, is_over=not incident.is_failing)
    elif isinstance(incident.subject, FailingDelivery) and any(
        incident.kind in _kinds_of(row) for row in rows if row.hurts
    ):
        yield Falsehood("kind", "no row leads", f"a row shows {incident.kind.value}, which is the title")


def _kinds_of(row: ResultRow | None) -> set[Kind]:
    if row is None:
        return set()
    if row.state is RowState.FAILING:
        return {row.kind}
    return {Kind.UNREADABLE if row.activity is Activity.HISTORY else Kind.LATE}


def _false_text(message: Alert, brief: Briefing) -> Iterator[Falsehood]:
    """Yield what the message lacks of the values that are judged here."""
    rows = [f"{row.name}: {row.text}" for row in brief.rows]
    shown = [*rows, brief.where, brief.changed, brief.next_step] if not message.incident.has_stopped else []
    is_cut = "…" in message.data["description"]
    for text in (brief.headline, *(() if is_cut else shown)):
        if text not in message.text:
            yield Falsehood("text", repr(message.text), f"it lacks {text!r}")
    for row in brief.rows:
        count = f"{row.slow if row.state is RowState.SLOW else row.failed} of {row.tests} "
        if row.tests and row.state in (RowState.FAILING, RowState.SLOW) and count not in row.text:
            yield Falsehood("text", repr(row.text), f"it lacks {count!r}")


def _false_share(brief: Briefing, leading: ResultRow, is_over: bool) -> Iterator[Falsehood]:
    """Yield a percentage in the headline that is not that of its row, or that its tests cannot show."""
    is_plain = leading.tests and len(leading.kinds) <= 1 and leading.kind not in IRREVERSIBLE
    is_outage = brief.place.is_chat_down or brief.place.network
    text = brief.before or brief.headline
    is_due = leading.tests >= SHARE_TESTS or "% of" in text
    if is_over and is_sample(leading) and leading.share < 1:
        if "% of" in text:
            yield Falsehood("share", repr(text), "sampled calls do not show the worst time of a failure")
    elif is_plain and is_due and not is_outage and percent(leading.share) not in text:
        yield Falsehood("share", repr(brief.headline), f"its row has {leading.affected} of {leading.tests}")


def _false_headline(leading: ResultRow, kind: Kind, failed: list[Use]) -> Iterator[Falsehood]:
    said = f"the headline is {leading.activity.value}"
    is_slow_send = leading.activity is Activity.SEND and leading.state is RowState.SLOW  # no kind of `Use`
    if not is_slow_send and not any(use.kinds & _kinds_of(leading) for use in failed):
        yield Falsehood("kind", f"{said}: {_kinds_of(leading)}", "that has never happened")
    if leading.activity is not ACTIVITIES[kind]:
        yield Falsehood("kind", said, f"the incident is titled {kind.value}")


def _false_tense(message: Alert, brief: Briefing) -> Iterator[Falsehood]:
    right, wrong = (PAST, PRESENT) if message.incident.has_stopped else (PRESENT, PAST)
    failure = brief.before or brief.headline
    if said := wrong.search(failure):
        yield Falsehood("tense", repr(said[0]), "the incident has the other tense")
    elif not right.search(failure):  # else a new wording would pass unchecked
        yield Falsehood("tense", repr(failure), "this check does not know its words")
    if said := wrong.search(brief.where if message.incident.has_stopped else ""):
        yield Falsehood("tense", repr(said[0]), "the failure has stopped")


def _false_end_of_outage(evidence: Evidence, message: Alert, brief: Briefing) -> Iterator[Falsehood]:
    uses = evidence.between(message.at - exemptions.SESSION_KNOWN_S, message.at)
    is_called_over = brief.place.is_chat_down and message.incident.has_paused
    if is_called_over and not message.incident.unobserved and uses and all(use.kinds for use in uses):
        yield Falsehood("tense", "'was down'", "every use still fails")


def _false_places(evidence: Evidence, brief: Briefing, failed: list[Use]) -> Iterator[Falsehood]:
    def unless_failed(role: str, names: tuple[str, ...], nodes_of: NodesOf) -> Iterator[Falsehood]:
        if healthy := set(map(evidence.node, names)).difference(*map(nodes_of, failed)):
            yield Falsehood("place", f"{role} {names}", f"that has never happened at {min(healthy)}")

    for paths in brief.place.paths:
        yield from unless_failed("sent through", paths.senders, lambda use: {use.sender.node})
        yield from unless_failed("to clients of", paths.receivers, lambda use: {use.receiver.node})
        at_either = (*paths.at_nodes, *paths.around)
        yield from unless_failed("at", at_either, lambda use: {use.sender.node, use.receiver.node})
    ended = [use for use in evidence.between(-inf, inf) if Kind.DETACHED in use.kinds]
    gone = {*brief.place.down, *(node.name for node in brief.place.lost)}
    if up := set(map(evidence.node, gone)) - {use.receiver.node for use in ended}:
        yield Falsehood("place", f"{min(up)} is down or lost", "it has kept all its sessions")


def _false_deploys(evidence: Evidence, message: Alert, failed: list[Use]) -> Iterator[Falsehood]:
    ran = {(use.sender.node, use.sender.build) for use in (*evidence.between(-inf, inf), *failed)}
    for deploy in message.incident.deploys:
        if (evidence.node(deploy.node), deploy.build) not in ran:
            yield Falsehood("cause", f"{deploy.node} has build {deploy.build}", "it has never run that")


def _false_storage(
    message: Alert, brief: Briefing, rows: tuple[ResultRow, ...], uses: list[Use]
) -> Iterator[Falsehood]:
    shown = next((row for row in brief.rows if row.name == Activity.HISTORY.value), None)
    if shown is None or not (lookups := Lookups.of(message.incident)).rate.total:
        return
    reads_fail = lookups.is_split or any(row.activity is Activity.HISTORY and row.hurts for row in rows)
    lacks_some = lookups.rate.missed or (shown.state is RowState.FAILING and not reads_fail)
    missing = [use for use in uses if use.kinds & _MISSING]
    if not lacks_some and missing and all(Kind.LOST in use.kinds for use in missing):
        yield Falsehood("cause", "the missing messages are stored", "none of them is")
    if lacks_some and not any(use.kinds & {Kind.LOST, Kind.STALE} for use in uses):
        yield Falsehood("cause", "messages are not in the store", "all are")
