"""Puts scopes, rates and times into words that all outputs share, and makes text from outside harmless.

These are the statistics of an incident; `briefing/` has the words that people read first. All functions are
pure: they return text and write it nowhere.
"""

import json
import time
from collections.abc import Sequence
from typing import Any, assert_never

import msgspec

from canary.events import (
    ASPECTS,
    KIND_TEXTS,
    Aspect,
    Conjunction,
    FailingDelivery,
    FailingFunction,
    FailingUsers,
    HeartbeatId,
    Incident,
    Kind,
    MaintenanceWindow,
    NodeCoverage,
    Rate,
    RestartingNodes,
    RoomPeople,
    Route,
    RowState,
    Rule,
    Scope,
    trace_url,
)
from canary.functions import TEXT
from canary.lists import list_text, number_text
from canary.outputs.scope_words import NOUNS, exact_words


def kind_text(kind: Kind) -> str:
    """Return a short description of this kind of failure, such as `messages arrive out of order`."""
    return KIND_TEXTS[kind]


def incident_label(incident: Incident) -> str:
    """Return the kind of an incident in capitals, with a function that is probed.

    Examples: `LOST`, or `UNDELIVERED typing (ticket)`.
    """
    function = "" if incident.function == TEXT else f" {one_line(incident.function)}"
    if further := len(incident.functions) - 1:
        function += f" and {further} more"
    return f"{subject_word(incident).upper()}{function}{' (ticket)' if incident.is_ticket else ''}"


def subject_word(incident: Incident) -> str:
    match subject := incident.subject:
        case FailingDelivery() if incident.kind is Kind.LATE:
            rows = (row for results in incident.measured for row in results.worst)
            is_late = any(row.kind is Kind.LATE and row.state is RowState.FAILING for row in rows)
            return "late" if is_late else "slow"
        case FailingDelivery() | FailingFunction() | NodeCoverage() | RoomPeople():
            return incident.kind_name
        case FailingUsers():
            return "accounts"
        case RestartingNodes():
            return "restarting"
        case _:
            assert_never(subject)


def counted(kind: Kind) -> str:
    """Return the word that follows a share, as in `5% missing`.

    It is `missing` for UNDELIVERED, else the kind's own name.
    """
    return "missing" if kind is Kind.UNDELIVERED else kind.value


def kinds_text(kinds: Sequence[Kind]) -> str:
    """Return kinds of failure as a list in text, such as `duplicated, late and lost`."""
    return list_text([kind.value for kind in kinds])


def extra_clauses(incident: Incident) -> list[str]:
    """Return further facts about an incident, such as `also late` or `the reason given: "timeout"`.

    They are the less severe kinds of failure, the error message of the chat server, and the maintenance
    during which the incident occurred. The list may be empty.
    """
    clauses = []
    if incident.also:
        clauses.append(f"also {kinds_text(incident.also)}")
    if incident.reason:
        clauses.append(f"the reason given: {quoted(incident.reason)}")
    if incident.alerted_wall is None:
        clauses.append(f"no alert, because it began during maintenance: {quoted(incident.maintenance)}")
    return clauses


QUOTED_MAX = 100
"""The most letters of a quotation.

A shard may answer with a whole error page, and the line has more to say.
"""


def quoted(text: str, length: int = QUOTED_MAX) -> str:
    """Return the text in quotation marks, on one line, cut to at most `length` characters."""
    plain = one_line(text)
    return f'"{plain}"' if len(plain) <= length else f'"{plain[: length - 1]}…"'


def one_line(text: str) -> str:
    """Return the text as one line of printable characters, with single spaces between the words."""
    return " ".join(same_line(text).split())


def same_line(text: str) -> str:
    """Replace line feeds and control characters by spaces. The length of the text stays the same."""
    return printable(text).replace("\n", " ")


def printable(text: str) -> str:
    """Replace every character that is not printable by a space, except line feeds.

    These are control characters, other line ends and marks that reverse the direction of text, upon which a
    terminal, a web page or a parser could act, and lone surrogates, which no file can hold.
    """
    if text.isprintable():
        return text
    return "".join(letter if letter.isprintable() or letter == "\n" else " " for letter in text)


def json_text(value: Any) -> str:
    r"""Return a value as JSON with only printable characters, on which no terminal or line reader acts.

    The other characters are written as escapes such as `\u009b`. A lone surrogate, which JSON cannot hold,
    becomes `?`.
    """
    try:
        text = msgspec.json.encode(value).decode()
    except UnicodeEncodeError:
        text = json.dumps(msgspec.to_builtins(value), ensure_ascii=False).encode("utf-8", "replace").decode()
    if text.isprintable():
        return text
    return "".join(letter if letter.isprintable() else json.dumps(letter)[1:-1] for letter in text)


# --- where --------------------------------------------------------------------------------------------------


def conjunction_text(conjunction: Conjunction, kind: Kind, function: str = TEXT) -> str:
    """Describe in words which messages a failure affects, or which sessions if `kind` concerns connections.

    Example: the conditions `sender.build=b7` and `same_node=no` become `messages accepted on build b7 and
    received on another node`. For another `function` than text, the noun is such as `probes of typing`.
    """
    noun = NOUNS.get(ASPECTS[kind], "messages") if function == TEXT else f"probes of {function}"
    return one_line(exact_words(conjunction, kind, noun))


def rule_text(rule: Rule, kind: Kind, function: str = TEXT) -> str:
    """Describe in words which messages fail, by the likeliest explanation of `rule`.

    If it has several, the text is like `messages accepted on node a (or 2 equally good explanations)`.
    """
    best = conjunction_text(rule.conjunctions[0], kind, function) if rule.conjunctions else "no single place"
    others = len(rule.conjunctions) - 1
    return best if others < 1 else f"{best} (or {number_text(others, 'equally good explanation')})"


def scope_text(scope: Scope, kind: Kind, function: str = TEXT) -> str:
    """Describe on one line which messages fail, such as `messages accepted on node a`.

    The texts of separate faults are joined by `; also`. An unknown scope is `no place found yet`.
    """
    return "; also ".join(rule_text(rule, kind, function) for rule in scope.rules) or "no place found yet"


def route_text(route: Route, kind: Kind) -> str:
    """Return `sender -> receiver`, or one name if this kind concerns one canary, like a refused send."""
    alone = ASPECTS[kind] in (Aspect.SEND, *NOUNS) and route.sender == route.receiver
    return route.sender if alone else f"{route.sender} -> {route.receiver}"


def rate_text(rate: Rate) -> str:
    """Return a failure rate as text, such as `83% (50/60)`."""
    return f"{percent(rate.share)} ({rate.missed}/{rate.total})"


def rates_text(scope: Scope, kind: Kind) -> str:
    """Return the failure rates inside and outside of `scope`.

    An example is `missing inside 100% (16/16), outside 0% (0/56)`.
    """
    return f"{scope_rate_text(scope, kind)}, outside {rate_text(scope.outside)}"


def scope_rate_text(scope: Scope, kind: Kind) -> str:
    """Return the failure rate inside `scope`, such as `missing inside 100% (16/16)`.

    Separate faults have one rate each, separated by commas.
    """
    inside = ", ".join(rate_text(rule.inside) for rule in scope.rules) or "-"
    return f"{counted(kind)} inside {inside}"


def incident_rates_text(incident: Incident) -> str:
    """Return the failure rates inside and outside of an incident's scope.

    Example: `missing inside 100% (16/16), outside 0% (0/56), as of 11:28:03 UTC`. The time is given because
    the rates are up to a minute old, and newer numbers may be shown beside them. It is left out if the
    incident is over.
    """
    rates = rates_text(incident.scope, incident.kind)
    is_final = incident.resolved_wall is not None or not incident.counted_wall
    return rates if is_final else f"{rates}, as of {clock_text(incident.counted_wall)}"


def percent(share: float) -> str:
    """Return a share between 0 and 1 in per cent without decimals, such as `83%`.

    Only exactly 0 and 1 become `0%` and `100%`. Shares close to them become `<1%` and `>99%`.
    """
    if 0 < share < 0.01:
        return "<1%"
    if 0.99 < share < 1:
        return ">99%"
    return f"{share:.0%}"


def clock_text(wall: float) -> str:
    """Return the time of day in UTC, such as `11:28:03 UTC`. `wall` is Unix time."""
    return time.strftime("%H:%M:%S UTC", time.gmtime(wall))


DAY_S = 86400.0


def time_text(wall: float, lasted_s: float) -> str:
    """Return a Unix time as `11:28:03 UTC`, or with the date: `2020-12-09 11:28:03 UTC`.

    The date is included if `lasted_s` is a day or more. `lasted_s` is the length in seconds of the period,
    such as an incident, to which the time belongs.
    """
    return moment_text(wall) if round(lasted_s) >= DAY_S else clock_text(wall)


def maintenance_text(window: MaintenanceWindow) -> str:
    """Describe planned work in a line such as `Maintenance of eu until 16:30:00 UTC, no alerts: upgrade`."""
    until = time_text(window.end_wall, window.end_wall - window.begin_wall)
    return one_line(f"Maintenance of {shards_text(window)} until {until}, no alerts: {window.why}")


def duration_text(seconds: float) -> str:
    """Return a duration in its two largest units, such as `48 s`, `5 min 20 s`, `2 h 5 min` or `3 d 4 h`."""
    whole = max(0, round(seconds))
    for unit, name, part, part_name in (
        (86400, "d", 3600, "h"),
        (3600, "h", 60, "min"),
        (60, "min", 1, "s"),
    ):
        if whole >= unit:
            rest = whole % unit // part
            return f"{whole // unit} {name}" + (f" {rest} {part_name}" if rest else "")
    return f"{whole} s"


def latency_error_text(median_s: float, error_s: float | None) -> str:
    """Return what follows latencies between two machines, such as ` ±40 ms`, because their clocks may differ.

    The result is empty if the error is below a tenth of `median_s`, the median latency. If the largest error
    `error_s` is None, the clocks cannot be compared, and the latencies count from the fastest delivery.
    """
    if error_s is None:
        return " above the fastest"
    return f" ±{1000 * error_s:.0f} ms" if error_s > max(median_s / 10, 0.0005) else ""


def moment_text(wall: float) -> str:
    """Return date and time in UTC, such as `2020-12-09 11:28:03 UTC`. `wall` is Unix time."""
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(wall))


def statistics_lines(incident: Incident) -> list[str]:
    """Return the evidence behind an incident's briefing: all explanations, failure rates and lookups."""
    if incident.node_ticket:  # no test need have failed
        return extra_clauses(incident)
    lines = [
        *scope_lines(incident.scope, incident.kind, incident.function),
        incident_rates_text(incident),
        *audit_lines(incident),
        *extra_clauses(incident),
    ]
    for part in incident.by_function[1:]:
        place = scope_text(part.scope, part.kind, part.function)
        lines.append(f"also {place}: {scope_rate_text(part.scope, part.kind)}")
    if incident.deliveries.total and incident.function == TEXT and not incident.users:
        lines.append(f"on average, {percent(incident.deliveries.share)} of the deliveries were not in time")
    for scope in incident.earlier:
        lines.append(f"before: {scope_text(scope, incident.kind, incident.function)}")
    return lines


def seen_from_text(incident: Incident, agent: str) -> str:
    """Describe in one line what one agent has recorded about an incident.

    Example: `seen from eu: UNDELIVERED, since 2020-12-09 11:28:03 UTC, resolved after 52 s [ID]`.
    """
    return f"seen from {one_line(agent)}: {incident_label(incident)}, {_when_text(incident)} [{incident.id}]"


def trace_text(heartbeat: HeartbeatId, view: str, command: str = "canary trace") -> str:
    """Return a line with the URL of a trace and the id of its heartbeat.

    `view` is the URL of the page that shows a trace, with `{trace_id}` in place of the id. If it is empty,
    the line has the command that shows the trace instead: `command` and the id of the heartbeat.
    """
    url = trace_url(view, heartbeat)
    return f"trace {url}  {heartbeat}" if url else f"its trace: {command} {heartbeat}"


EXPLANATIONS_MAX = 3
"""Explanations of a failure that are written out if many fit equally well. JSON has all."""

NOT_CONFIGURED = "the configuration no longer tests it"
"""Why an incident has ended, for people."""

EXAMPLES_MAX = 3
"""Example traces of an incident. One shows what happened, two more show that it is always the same."""


def audit_lines(incident: Incident) -> list[str]:
    """Return one line about the lookups of the heartbeats that did not arrive live, if there were any.

    Example: `of those missing live, not stored 0% (0/16), not replayed 100% (16/16)`.
    """
    stored, replayed = incident.stored, incident.replayed
    rates = [
        f"not {name} {rate_text(rate)}"
        for name, rate in (("stored", stored), ("replayed", replayed))
        if rate.total
    ]
    return [f"of those missing live, {', '.join(rates)}"] if rates else []


def scope_lines(scope: Scope, kind: Kind, function: str = TEXT) -> list[str]:
    """Return lines that describe where a failure occurs, such as `messages accepted on node a`.

    Different conditions can fit the same messages, for example if only one node runs a certain build. Then
    the likeliest comes first, and each of the others begins with `or`. If there are many, the last line only
    counts them.
    """
    return [line for rule in scope.rules for line in _rule_lines(rule, kind, function)] or [
        "no place found yet"
    ]


def _rule_lines(rule: Rule, kind: Kind, function: str) -> list[str]:
    # On a chat with two nodes, twenty conditions can fit the same messages.
    texts = [conjunction_text(conjunction, kind, function) for conjunction in rule.conjunctions]
    shown = texts if len(texts) <= EXPLANATIONS_MAX + 1 else texts[:EXPLANATIONS_MAX]
    more = len(texts) - len(shown)
    return [
        *shown[:1],
        *(f"or {text}" for text in shown[1:]),
        *([f"or {more} other explanations that fit equally well"] if more else []),
    ]


def _when_text(incident: Incident) -> str:
    began = moment_text(incident.onset_wall)
    if incident.is_failing:
        return f"open, since {began}"
    state = "recovering" if incident.recovering else "resolved"
    if incident.unobserved:
        state = "no longer observed"
    return f"since {began}, {state} after {incident.duration_s:.0f} s"


def window_text(window: MaintenanceWindow, is_current: bool) -> str:
    """Return two lines about a maintenance window: its times and shards, then its reason and id.

    The first line begins with `in effect` if `is_current` is True, and else with `planned`.
    """
    when = f"{moment_text(window.begin_wall)} to {moment_text(window.end_wall)}"
    state = "in effect" if is_current else "planned"
    return f"{state}  {when}  {shards_text(window)}\n  {one_line(window.why)} [{window.id}]"


def shards_text(window: MaintenanceWindow) -> str:
    return ", ".join(window.shards) or "all shards"
