"""Renders the live page and the pages behind it.

These show a cell of its grid, heartbeats, one heartbeat, an incident, a runbook.
All links are relative to the folder of the live page, so that a reverse proxy may serve it below any path.
The templates escape every text, and the Content-Security-Policy allows only the page's own script.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from math import inf
from pathlib import Path
from time import monotonic
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlencode

import msgspec

from canary.config.document import DEFAULT_REGION
from canary.events import Incident, IncidentId, Kind, Verdict
from canary.functions import TEXT
from canary.journal import JournalError, JournalTimeout, follow
from canary.journal.maintenance import in_effect
from canary.outputs.availability import availability_text
from canary.outputs.briefing import briefing
from canary.outputs.functions import OK, failure_text, incident_state
from canary.outputs.page.cards import page_top
from canary.outputs.page.cell import last_results, open_cell
from canary.outputs.page.commands import end_command, general_commands
from canary.outputs.page.grid import Grid, agent_look, fleet_grid, hour_bars
from canary.outputs.page.history import READ_EVERY_S, History, PastPeriod
from canary.outputs.page.nodes import fleet_matrix
from canary.outputs.page.past import PastIncidents
from canary.outputs.page.process import Question
from canary.outputs.page.regions import fleet_regions
from canary.outputs.page.runbooks import first_steps, runbook
from canary.outputs.page.search import HeartbeatFilter, find_heartbeats
from canary.outputs.page.site import SPANS
from canary.outputs.report.charts import (
    Axis,
    Bar,
    DrawnLane,
    DrawnSegment,
    availability_chart,
    build_looks,
    draw_attempt,
    draw_heartbeat,
    draw_lane,
    draw_round,
    latency_charts,
    time_axis,
    verdict_chart,
)
from canary.outputs.report.page import render_page
from canary.outputs.report.reading import NothingToReport, find_incident, incident_report
from canary.outputs.report.steps import ChartStep, silences
from canary.outputs.report.subjects import is_slowdown, subject_text
from canary.outputs.report.templates import template
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.slo.recent import RecentLevels
from canary.outputs.status.agent_status import AgentStatus
from canary.outputs.status.fleet_status import (
    FleetAgent,
    FleetStatus,
    fleet_status,
    web_address,
)
from canary.outputs.text import DAY_S, clock_text, moment_text
from canary.outputs.traces.collected import collected_attempt_url, collected_round_url, collected_url

HTML = "text/html; charset=utf-8"
POLICY = (
    "default-src 'none'; script-src 'self'; connect-src 'self'; img-src data:; style-src 'self'; "
    "style-src-attr 'unsafe-inline'; base-uri 'none'; form-action 'none'; frame-ancestors 'self'"
)
"""Only the page's own script and style are loaded. The attribute `style` positions the bars of charts."""
REPORT_POLICY = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; frame-ancestors 'self'"
"""A report has its style inside and no script."""
TIMELINE_S = 10.0
"""Pause between two updates of the timeline."""
SEARCH_S = 10.0
"""A report or a search for a heartbeat that takes longer is given up."""
MATRICES_SHOWN = 4
"""The most shards whose nodes the live page shows below the grid."""
WINDOWS_SHOWN = 10
"""The most maintenance windows on the live page, the earliest first."""
INCIDENT_RUNBOOKS = frozenset({"index", "functions", *(kind.value for kind in Kind)})
HERE = Path(__file__).parent


class RenderedPage(NamedTuple):
    """A rendered web page, with the HTTP status and the headers for its response."""

    body: bytes
    content_type: str = HTML
    status: int = 200
    policy: str = POLICY


class StepLink(NamedTuple):
    """A bar of a chart, with a link to the list of its heartbeats."""

    bar: Bar
    href: str
    title: str
    step: ChartStep


class Views:
    """Renders the pages of an agent: its state, heartbeats, incidents and runbooks.

    `history` has the numbers for the charts. `peers` returns the latest answers of the other agents.
    """

    def __init__(
        self,
        journal: Path,
        history: History,
        peers: Callable[[], Sequence[FleetAgent]] = tuple,
        *,
        search_s: float = SEARCH_S,
        clock: Callable[[], float] = monotonic,
    ) -> None:
        self._search_s, self._clock = search_s, clock
        self._journal, self._history, self._peers = journal, history, peers
        self._levels, self._past = RecentLevels(journal), PastIncidents()
        self._timelines: dict[str, tuple[float, str]] = {}
        """For each period of the timeline, when it was rendered, and its HTML."""
        self._pages: Mapping[str, Callable[[AgentStatus, Mapping[str, str]], RenderedPage]] = {
            "/": self._live_page,
            "/parts": self._live_parts,
            "/steps": self._steps,
            "/cell": self._cell,
            "/heartbeats": self._heartbeats,
            "/heartbeat": self._heartbeat,
            "/incident": self._incident,
            "/runbook": self._runbook,
            "/service-levels": self._service_levels,
            "/badge.svg": self._badge,
            "/page.css": lambda _, __: RenderedPage(_style(), "text/css; charset=utf-8"),
            "/page.js": lambda _, __: _script("page.js"),
            "/stream.js": lambda _, __: _script("stream.js"),
        }

    def answer(self, question: Question) -> RenderedPage:
        """Return the web page for a request, or a page with an error message.

        `question.path` must be the path of an existing page, such as `/incident`.
        """
        arguments = dict(parse_qsl(question.query, errors="replace"))
        try:
            return self._pages[question.path](question.status, arguments)
        except NothingToReport as error:
            return _message(question.status, "Not found", str(error), 404)
        except ValueError as error:
            return _message(question.status, "Not a valid address", str(error), 400)
        except JournalTimeout:
            text = (
                f"It took more than {self._search_s:.0f} s. In a terminal, "
                "`canary report` and `canary trace` have no time limit."
            )
            return _message(question.status, "This takes too long", text, 503)
        except JournalError as error:
            return _message(question.status, "The journal cannot be read now", str(error), 503)

    # --- the live page ---

    def _live_page(self, status: AgentStatus, arguments: Mapping[str, str]) -> RenderedPage:
        span, fleet = _span(arguments), fleet_status(status, self._peers())
        return _page(
            "live.html.jinja", status, fleet=fleet, parts=self._parts(status, fleet, span), span=span
        )

    def _live_parts(self, status: AgentStatus, arguments: Mapping[str, str]) -> RenderedPage:
        parts = self._parts(status, fleet_status(status, self._peers()), _span(arguments))
        return RenderedPage(msgspec.json.encode(parts), "application/json")

    def _parts(self, status: AgentStatus, fleet: FleetStatus, span: str) -> dict[str, str]:
        top, grid = page_top(status, fleet, self._journal), fleet_grid(fleet)
        hours = {
            shard: hour_bars(parts, self._history.incidents_on(shard))
            for shard, parts in self._history.last_hour().items()
        }
        months = self._levels.months(status)
        notable = _notable_shards(grid, status)
        # An incident has the matrix that matters now.
        shards = [] if any(card.matrix for card in top.cards) else notable
        matrices = [fleet_matrix(fleet, shard) for shard in shards[:MATRICES_SHOWN]]
        regions = [fleet_regions(fleet, shard) for shard in notable[:MATRICES_SHOWN]]
        timed = [one for one in status.shards if one.state == OK and (one.same_region or one.cross_region)]
        latencies = {one.name: one.same_region or one.cross_region for one in timed}
        self._past.update(self._history.incidents)
        board, below = _macros("board"), _macros("parts")
        return {
            "agent": str(board.agent(status, fleet)),
            "state": str(board.state(fleet, top)),
            "latencies": str(board.latencies([] if top.cards or grid.is_large else timed)),
            "incidents": str(board.cards(status, top, self._past.recent(status.wall), first_steps)),
            "shards": str(board.grid(grid, fleet, latencies, hours, months, agent_look)),
            "maintenance": self._maintenance(status),
            "nodes": str(
                board.matrices([one for one in matrices if one.rows], fleet, len(shards) > MATRICES_SHOWN)
            ),
            "regions": str(board.region_matrices([matrix for matrix in regions if matrix])),
            "past": str(below.past(self._past.shown, self._past.hidden)),
            "timeline": self._timeline(span),
            "facts": str(below.facts(status, grid.is_large)),
        }

    def _maintenance(self, status: AgentStatus) -> str:
        windows = self._history.windows[:WINDOWS_SHOWN]
        current = in_effect(windows, status.wall)
        shown = [
            (one, one.id in current, end_command(one, one.id in current, self._journal)) for one in windows
        ]
        return str(_macros("parts").maintenance(shown, status.agent))

    def _timeline(self, span: str) -> str:
        # It is ten times as large as all other parts, so it is rendered less often.
        rendered_at, html = self._timelines.get(span, (-inf, ""))
        if self._clock() >= rendered_at + (TIMELINE_S if self._history.is_complete else READ_EVERY_S):
            html = self._render_timeline(span)
            self._timelines[span] = self._clock(), html
        return html

    def _render_timeline(self, span: str) -> str:
        past = self._history.period(span)
        gaps = silences(past.shown, past.steps, past.step_s)
        # A new incident is known before its heartbeats are stored. The charts must not end with a green bar.
        end_wall = max([past.shown.end_wall, *(one.opened_wall for one in past.incidents)])
        axis = time_axis(TimeSpan(past.shown.begin_wall, end_wall), gaps)
        lanes = [
            ("incidents", _incident_lanes(past.incidents, axis)),
            ("builds of each shard", [draw_lane(lane, axis.scale, past.builds) for lane in past.builds]),
            ("this agent", [draw_lane(lane, axis.scale, past.builds) for lane in past.agent]),
        ]
        html = _macros("parts").timeline(
            past=past,
            span=span,
            spans=SPANS,
            axis=axis,
            lanes=[(title, drawn) for title, drawn in lanes if drawn],
            builds=build_looks(past.builds),
            availability=availability_chart(past.steps, past.step_s, axis.scale),
            verdicts=verdict_chart([*map(_without_delivered, past.steps)], past.step_s, axis.scale),
            latencies=list(latency_charts(past.steps, past.step_s, gaps, axis.scale)),
            links=_step_links(past, axis),
            is_slow=any(one.resolved_wall is None and is_slowdown(one) for one in past.incidents),
        )
        return str(html)

    def _steps(self, status: AgentStatus, arguments: Mapping[str, str]) -> RenderedPage:
        span = _span(arguments)
        past = self._history.period(span)
        links = _step_links(past, time_axis(past.shown, []))
        return _page("steps.html.jinja", status, span=span, past=past, links=links[::-1])

    # --- what is behind it ---

    def _cell(self, status: AgentStatus, arguments: Mapping[str, str]) -> RenderedPage:
        shard, function = arguments.get("shard", ""), arguments.get("function", TEXT)
        cell = open_cell(fleet_status(status, self._peers()), shard, function)
        with follow(self._journal) as follower:
            results = last_results(follower, shard, function)
        return _page("cell.html.jinja", status, cell=cell, failure_text=failure_text, **results._asdict())

    def _heartbeats(self, status: AgentStatus, arguments: Mapping[str, str]) -> RenderedPage:
        wanted = HeartbeatFilter(
            arguments.get("shard", ""),
            arguments.get("from", ""),
            arguments.get("region", ""),
            arguments.get("to", ""),
            _wall(arguments, "begin"),
            _wall(arguments, "end"),
        )
        with follow(self._journal) as follower:
            found = find_heartbeats(follower, wanted)
        return _page("heartbeats.html.jinja", status, wanted=wanted, found=found, where=_where_text(wanted))

    def _heartbeat(self, status: AgentStatus, arguments: Mapping[str, str]) -> RenderedPage:
        name = arguments.get("id", "")
        with follow(self._journal) as follower:
            follower.limit_time(self._search_s)
            if found := follower.attempt(name):
                drawn = draw_attempt(found.attempt, web_address(collected_attempt_url(follower, name)))
                return _page("round.html.jinja", status, drawn=drawn, what="attempt")
            if probes := [row.probed for row in follower.round(name)]:
                url = web_address(collected_round_url(follower, name))
                return _page("round.html.jinja", status, drawn=draw_round(probes, url, name))
            closed = follower.find(name)
            url = web_address(collected_url(follower, closed)) if closed else ""
        if closed is None:
            raise NothingToReport(
                f"no heartbeat {name}; it has no result yet, or the journal has deleted it because of its age"
            )
        return _page("heartbeat.html.jinja", status, closed=closed, drawn=draw_heartbeat(closed, url))

    def _incident(self, _: AgentStatus, arguments: Mapping[str, str]) -> RenderedPage:
        with follow(self._journal) as follower:
            follower.limit_time(self._search_s)
            incident = find_incident(follower, IncidentId(arguments.get("id", "")))
            return RenderedPage(
                render_page(incident_report(follower, incident), is_served=True).encode(),
                policy=REPORT_POLICY,
            )

    def _service_levels(self, status: AgentStatus, _: Mapping[str, str]) -> RenderedPage:
        return RenderedPage(self._levels.page(status).encode(), policy=REPORT_POLICY)

    def _badge(self, status: AgentStatus, arguments: Mapping[str, str]) -> RenderedPage:
        badge = self._levels.badge(status, arguments.get("shard", ""), arguments.get("function", ""))
        return RenderedPage(badge.encode(), "image/svg+xml")

    def _runbook(self, status: AgentStatus, arguments: Mapping[str, str]) -> RenderedPage:
        kind = arguments.get("kind", "")
        text = runbook(kind)
        if not text:
            raise NothingToReport(f"there is no runbook {kind}")
        commands = general_commands(self._journal) if kind in INCIDENT_RUNBOOKS else []
        return _page("runbook.html.jinja", status, kind=kind, text=text, commands=commands)


def _notable_shards(grid: Grid, status: AgentStatus) -> list[str]:
    """Return the shards whose text messages need attention, and then the others, the largest first."""
    sizes = Counter(cell.shard for cell in status.cells)
    healthy = [row.shard for row in grid.rows if TEXT in row.cells and row.cells[TEXT].look.state == OK]
    troubled = [row.shard for row in grid.rows if row.shard not in healthy]
    return troubled + sorted(healthy, key=lambda shard: -sizes[shard])


def _macros(name: str) -> Any:
    """Return an object that has the macros of a template as its methods."""
    return template(f"page/{name}.html.jinja").module


def _page(name: str, status: AgentStatus, code: int = 200, **values: object) -> RenderedPage:
    text = template(f"page/{name}").render(status=status, **values)
    return RenderedPage(text.encode("utf-8", "replace"), status=code)


def _message(status: AgentStatus, title: str, text: str, code: int) -> RenderedPage:
    return _page("message.html.jinja", status, code, title=title, text=text)


def _script(name: str) -> RenderedPage:
    return RenderedPage((HERE / name).read_bytes(), "text/javascript; charset=utf-8")


@cache
def _style() -> bytes:
    return b"".join(
        (HERE.parent / name).read_bytes() for name in ("report/style.css", "slo/style.css", "page/page.css")
    )


def _span(arguments: Mapping[str, str]) -> str:
    span = arguments.get("span", "")
    return span if span in SPANS else next(iter(SPANS))


def _wall(arguments: Mapping[str, str], name: str) -> float | None:
    """Return the query parameter `name` of a URL as Unix time, or None if it is missing.

    Raises ValueError if it is not a whole number of seconds.
    """
    text = arguments.get(name, "")
    if not text:
        return None
    if not text.isascii() or not text.isdecimal() or len(text) > 12:
        raise ValueError(f"{name} must be a Unix time in whole seconds, such as 1607513283")
    return float(text)


def _where_text(wanted: HeartbeatFilter) -> str:
    """Return the conditions of a search as text, such as `on us-east, accepted by us-east-1`."""
    region = f" in {wanted.receiver_region}" if wanted.receiver_region not in ("", DEFAULT_REGION) else ""
    clauses = [
        f"on {wanted.shard}" if wanted.shard else "",
        f"accepted by {wanted.sender_node}" if wanted.sender_node else "",
        f"received on {wanted.receiver_node}{region}" if wanted.receiver_node else region.strip(),
    ]
    return ", ".join(clause for clause in clauses if clause)


def _incident_lanes(incidents: tuple[Incident, ...], axis: Axis) -> list[DrawnLane]:
    # Incidents share a lane unless they were open at the same time.
    lanes: list[list[Incident]] = []
    for incident in sorted(incidents, key=lambda one: one.onset_wall):
        free = (lane for lane in lanes if (lane[-1].resolved_wall or inf) <= incident.onset_wall)
        lane = next(free, None)
        if lane is None:
            lanes.append([incident])
        else:
            lane.append(incident)
    return [_incident_lane(lane, axis) for lane in lanes or [[]]]


def _incident_lane(incidents: Sequence[Incident], axis: Axis) -> DrawnLane:
    end_wall = axis.scale.span.end_wall
    segments = []
    for incident in incidents:
        text = f"{subject_text(incident)} on {', '.join(incident.shards)}"
        segments.append(
            DrawnSegment(
                Bar.between(axis.scale, incident.onset_wall, incident.ended_wall or end_wall),
                text,
                incident_state([incident]),
                briefing(incident, DAY_S).headline,
                f"incident?{urlencode({'id': incident.id})}",
            )
        )
    return DrawnLane("" if segments else "none", segments)


def _without_delivered(step: ChartStep) -> ChartStep:
    # The chart of the availability shows them. Here they would be all that is left of a time in which one
    # shard sent nothing.
    verdicts = {name: count for name, count in step.verdicts.items() if name != Verdict.DELIVERED.value}
    return msgspec.structs.replace(step, verdicts=verdicts)


def _step_links(past: PastPeriod, axis: Axis) -> list[StepLink]:
    links = []
    for step in past.steps:
        end_wall = step.begin_wall + past.step_s
        links.append(
            StepLink(
                Bar.between(axis.scale, step.begin_wall, end_wall),
                f"heartbeats?begin={step.begin_wall:.0f}&end={end_wall:.0f}",
                (
                    f"{moment_text(step.begin_wall)} to {clock_text(end_wall)}: "
                    f"{availability_text(step.deliveries)}"
                ),
                step,
            )
        )
    return links
