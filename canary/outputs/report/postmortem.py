"""Writes a report as Markdown, as the start of a post-mortem.

It has the known facts, and headings for what people must find out.
Text from outside is escaped, so that it cannot become a heading, a link or HTML.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import pairwise
from operator import itemgetter
from typing import assert_never
from urllib.parse import quote

from canary.config.document import DEFAULT_FLEET
from canary.events import (
    FailingDelivery,
    FailingFunction,
    FailingUsers,
    HeartbeatId,
    Incident,
    NodeCoverage,
    RestartingNodes,
    RoomPeople,
    trace_id,
)
from canary.outputs.briefing import briefing
from canary.outputs.functions import failure_text
from canary.outputs.report.report import Report, course_text
from canary.outputs.report.subjects import is_slowdown, subject_text
from canary.outputs.report.timeline import MAJOR_MARKS
from canary.outputs.text import (
    EXAMPLES_MAX,
    audit_lines,
    incident_rates_text,
    moment_text,
    one_line,
    rate_text,
    rates_text,
    route_text,
    scope_lines,
    scope_text,
    time_text,
)

STORY_MAX = 60
"""Lines of the timeline. The page of `canary report` has more."""


def render_postmortem(report: Report) -> str:
    """Return a post-mortem report about an incident as a Markdown document.

    `report.incident` must not be None.
    """
    incident = report.incident
    assert incident is not None
    return "\n".join(_lines(report, incident)) + "\n"


def _lines(report: Report, incident: Incident) -> Iterator[str]:
    title = f"{subject_text(incident).capitalize()} on {', '.join(incident.shards)}"
    yield f"# {markdown_text(title)}, {moment_text(incident.onset_wall)[:10]}"
    yield from _section("Summary", _summary(report, incident))
    yield from _section("Impact", _impact(report))
    yield from _section("Timeline", _timeline(report, incident))
    if not incident.node_ticket:  # no test need have failed
        yield from _section("Scope", [f"- {markdown_text(line)}" for line in _scope(incident)])
        yield from _section("Earlier explanations", _earlier(incident))
        yield from _section("Evidence", _evidence(report))
        yield from _section("Example traces", _examples(report))
    yield from _section("Root cause", ["_To be filled in._"])
    yield from _section("What went well, what went badly", ["_To be filled in._"])
    yield from _section("Actions", ["| action | owner | due |", "|---|---|---|", "| | | |"])


def _section(title: str, lines: Iterable[str]) -> Iterator[str]:
    yield ""
    yield f"## {title}"
    yield ""
    yield from lines


def _summary(report: Report, incident: Incident) -> Iterator[str]:
    brief = briefing(incident)
    for line in (f"{brief.headline}.", *brief.preface):
        yield from (markdown_text(line), "")
    if brief.rows:
        yield from ("| test | result |", "|---|---|")
        yield from (f"| {markdown_text(row.name)} | {markdown_text(row.text)} |" for row in brief.rows)
        yield ""
    for line in brief.notes:
        yield from (markdown_text(line), "")
    fleet = "" if report.fleet == DEFAULT_FLEET else f" of fleet {_code(report.fleet)}"
    seen_from = f", seen from {', '.join(map(_code, report.agents))}" if report.agents else ""
    yield f"Incident {_code(report.alert_id or incident.id)}{fleet}{seen_from}."


def _impact(report: Report) -> Iterator[str]:
    for fact in report.impact():
        yield f"- {markdown_text(fact.name)}: **{markdown_text(fact.value)}** ({markdown_text(fact.note)})"
    for part in report.incident.parts if report.incident else ():
        yield f"- {markdown_text(part.function)}: {markdown_text(course_text(part))}"


def _timeline(report: Report, incident: Incident) -> Iterator[str]:
    """Yield the lines of a Markdown table of an incident's beginning, new builds and alarms."""
    yield "| time | what | |"
    yield "|---|---|---|"
    # Sessions are not listed here; the page has them.
    major = [entry for entry in report.story if entry.mark in MAJOR_MARKS]
    onset, end = _onset_and_end(incident)
    lines = [
        *list(_builds(report))[:STORY_MAX],
        (incident.onset_wall, "onset", onset),
        *((entry.wall, entry.mark, entry.text) for entry in major[:STORY_MAX]),
    ]
    if incident.ended_wall and incident.ended_wall != incident.resolved_wall:
        lines.append((incident.ended_wall, "end", end))
    # The onset was estimated after the first alarm, but lies before it.
    for wall, mark, text in sorted(lines, key=itemgetter(0)):
        yield f"| {time_text(wall, report.shown.lasted_s)} | {mark} | {markdown_text(text)} |"
    if left_out := len(major[STORY_MAX:]) + report.untold:
        yield f"\n{left_out} more lines are in `canary report --incident {incident.id}`."


def _onset_and_end(incident: Incident) -> tuple[str, str]:
    match subject := incident.subject:
        case NodeCoverage():
            return "too few nodes were reached", "too few nodes were reached for the last time"
        case RoomPeople():
            return "people were found in a room", "canary stopped reporting them"
        case RestartingNodes():
            return "a node restarted for the first time", "a node restarted for the last time"
        case FailingDelivery() | FailingFunction() | FailingUsers():
            result = "slow" if is_slowdown(incident) else "failed"
            return f"the first {result} test was due, as estimated", f"the last {result} test was due"
        case _:
            assert_never(subject)


def _builds(report: Report) -> Iterator[tuple[float, str, str]]:
    """Yield a table row for each change of a node's build, such as `us-1 runs good-2, was good-1`."""
    for lane in report.nodes:
        for before, after in pairwise(lane.segments):
            if before.text != after.text:
                text = f"{lane.name} runs {after.text}, was {before.text}"
                yield after.begin_wall, "build", text


def _scope(incident: Incident) -> list[str]:
    return [*scope_lines(incident.scope, incident.kind, incident.function), incident_rates_text(incident)]


def _earlier(incident: Incident) -> Iterator[str]:
    if not incident.earlier:
        yield "None: the first explanation was kept."
    for number, scope in enumerate(incident.earlier, 1):
        text = f"{scope_text(scope, incident.kind, incident.function)}; {rates_text(scope, incident.kind)}"
        yield f"{number}. {markdown_text(text)}"


def _evidence(report: Report) -> Iterator[str]:
    tried, incident = report.tried, report.incident
    assert incident is not None
    for line in audit_lines(incident):
        yield f"- {markdown_text(line)}"
    for kind, count in tried.kinds.items():
        yield f"- {kind}: {count}"
    for step, count in tried.steps.items():
        yield f"- failed in the step {_code(step)}: {count}"
    for oracle, rate in tried.look_ups.items():
        yield f"- lookups, not {oracle}: {rate_text(rate)}"
    for answer, count in tried.answers.items():
        yield f"- the shard's answer to sends, {markdown_text(answer)}: {count}"
    for trouble in report.troubles:
        yield (
            f"- fault of {'an' if report.agents else 'this'} agent, {markdown_text(trouble.reason)}: "
            f"{trouble.times} times, {trouble.lasted_s:.1f} s"
        )
    if tried.unjudged:
        yield f"- deliveries that could not be judged: {tried.unjudged}"
    if tried.worst_routes:
        yield from ("", f"Routes that failed most, of {tried.routes}:", "", "| route | failed |", "|---|---|")
    for route, rate in tried.worst_routes:
        yield f"| {markdown_text(route_text(route, incident.kind))} | {rate_text(rate)} |"


def _examples(report: Report) -> Iterator[str]:
    if not report.examples and not report.probes:
        yield "The journal has none."
    for probe in report.probes:
        yield _example(probe.probed.id, probe.url, f"failed ({markdown_text(failure_text(probe.probed))})")
    for example in report.examples[: EXAMPLES_MAX + 1]:
        yield _example(example.closed.heartbeat.id, example.url, example.result)
    links = {"All of them in Jaeger": report.search_url, "Compare with a healthy one": report.compare_url}
    yield from (f"- [{text}](<{_address(url)}>)" for text, url in links.items() if url)


def _example(name: HeartbeatId, url: str, result: str) -> str:
    shown = f"[{trace_id(name)}](<{_address(url)}>)" if url else _code(trace_id(name))
    return f"- {shown} {result}: {_code(f'canary trace {name}')}"


def markdown_text(text: str) -> str:
    """Escape text for Markdown: it appears as it is, on one line, and addresses in it do not become links."""
    return re.sub(r"([\\`*_\[\]<|&#~]|^[-+>]|:(?=//)|(?<=www)\.)", r"\\\1", one_line(text))


def _code(text: str) -> str:
    return "`" + one_line(text).replace("`", "'") + "`"


def _address(url: str) -> str:
    """Escape a URL so that it can stand between `<` and `>` in a Markdown link."""
    return quote(url, safe="!#$%&'()*+,/:;=?@[]~", errors="replace")
