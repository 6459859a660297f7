"""Compares the sentences about patterns with the chat's record. It uses no code that finds or words them."""

from collections.abc import Callable, Iterator
from itertools import permutations
from math import inf

from canary.events import UNKNOWN, Form, Kind, Pattern
from canary.outputs.briefing import briefing
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.evidence import Evidence, Falsehood
from tests.simulation.whole.record import Use

RECENT_S = 100.0
"""A sentence in the present tense must have been true in this time. Failing renewals have long pauses."""

Check = Callable[[Evidence, list[Use], Pattern], str]
"""Takes the uses in question, and returns the truth if the pattern is false."""


def _groups(evidence: Evidence, uses: list[Use], said: Pattern) -> str:
    missing = {(use.sender.node, use.receiver.node) for use in uses if Kind.UNDELIVERED in use.kinds}
    if said.confining_nodes:
        passing = set(map(evidence.node, said.confining_nodes)) - {sender for sender, _ in missing}
        return f"no message from {sorted(passing)} is missing" if passing else ""
    cut = {pair for pair in missing if pair[0] != pair[1] and pair[::-1] in missing}
    if len({sender for sender, _ in cut}) < len(said.groups):
        return f"only these nodes miss each other's messages: {sorted(cut)}"
    groups = [list(map(evidence.node, group)) for group in said.groups] if all(said.groups) else []
    for one, other in permutations(groups, 2):
        if not any((sender, receiver) in missing for sender in one for receiver in other):
            return f"no message from {one} is missing at {other}"
    return ""


def _ages(evidence: Evidence, uses: list[Use], said: Pattern) -> str:
    site, heartbeats = evidence.run.site, {use.heartbeat.id for use in uses if use.heartbeat}
    opened_at = {name: (list[float](), list[float]()) for name in heartbeats}
    for (name, connection), delivery in site.stage.world.truth.deliveries.items():
        if name in heartbeats:
            deaf, served = opened_at[name]
            (served if delivery.heard_at else deaf).append(
                site.service.record.connections[connection].from_at
            )
    for deaf, served in opened_at.values():
        older, newer = (deaf, served) if said.form is Form.OLD_DEAF else (served, deaf)
        if older and newer and max(older) < max(newer) and min(older) < min(newer):
            return ""
    return "the age of the connections has never decided who got a message"


def _refused(evidence: Evidence, uses: list[Use], said: Pattern) -> str:
    refused_at = [use.at for use in uses if use.what == "attach" and use.kinds]
    if len(refused_at) < 2:
        return f"{len(refused_at)} have failed"
    has_session = any(use.what == "session" and not use.kinds and use.at > refused_at[0] for use in uses)
    return "" if has_session else "none was open"


def _history(uses: list[Use]) -> str:
    return "" if any(use.what == "stored" and use.kinds for use in uses) else "each read has found them"


def _dropped(evidence: Evidence, uses: list[Use]) -> str:
    ends = [use for use in evidence.between(-inf, uses[-1].at + 1) if use.what == "session" and use.kinds]
    return "" if len({round(use.at) for use in ends}) >= 4 else f"only {len(ends)} sessions have ended"


CHECKS: dict[Form, Check] = {
    Form.SPLIT: _groups,
    Form.SCATTERED: _groups,
    Form.OLD_DEAF: _ages,
    Form.NEW_DEAF: _ages,
    Form.NEW_REFUSED: _refused,
}


def false_patterns(evidence: Evidence, message: Alert) -> Iterator[Falsehood]:
    incident = message.incident
    uses = evidence.between(-inf if incident.has_stopped else message.at - RECENT_S, message.at)
    if pattern := briefing(incident).place.pattern:
        if truth := CHECKS[pattern.form](evidence, uses, pattern):
            yield Falsehood("pattern", repr(pattern), truth)
        if pattern.groups and pattern.is_history_incomplete and (truth := _history(uses)):
            yield Falsehood("pattern", "reads miss messages", truth)
    if incident.restarting == (UNKNOWN,) and (truth := _dropped(evidence, uses)):
        yield Falsehood("pattern", "clients keep losing their connections", truth)
