"""Writes a report as Markdown, as the start of a post-mortem.

It has the known facts, and headings for what people must find out.
Text from outside is escaped, so that it cannot become a heading, a link or HTML.
"""

import re
from collections.abc import Iterable, Iterator
from urllib.parse import quote

from canary.config.document import DEFAULT_FLEET
from canary.events import HeartbeatId, Incident, trace_id
from canary.outputs.briefing import briefing
from canary.outputs.functions import failure_text
from canary.outputs.report.report import Report
from canary.outputs.report.subjects import subject_text
from canary.outputs.text import EXAMPLES_MAX, moment_text, one_line, time_text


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
    yield from _section("Timeline", _timeline(report))
    if (report.examples or report.probes or report.attempts) and not incident.node_ticket:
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
    for line in (*brief.notes, *report.remarks()):
        yield from (markdown_text(line), "")
    fleet = "" if report.fleet == DEFAULT_FLEET else f" of fleet {_code(report.fleet)}"
    seen_from = f", seen from {', '.join(map(_code, report.agents))}" if report.agents else ""
    yield f"Incident {_code(report.alert_id or incident.id)}{fleet}{seen_from}."


def _timeline(report: Report) -> Iterator[str]:
    yield from ("| time | event | details |", "|---|---|---|")
    for entry in report.milestones:
        yield f"| {time_text(entry.wall, report.milestones_s)} | {entry.mark} | {markdown_text(entry.text)} |"


def _examples(report: Report) -> Iterator[str]:
    for one in report.attempts:
        yield _example(one.attempt.id, one.url, f"failed ({markdown_text(one.attempt.error)})")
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
