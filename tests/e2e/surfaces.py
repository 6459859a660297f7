"""Shows the recorded events of a play of the catalogue on each surface of canary, and computes the
availability from the cluster's log.
"""

import io
import json
import re
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import cache, cached_property
from itertools import product
from math import inf
from operator import itemgetter
from pathlib import Path
from random import Random

import msgspec
from rich.console import Console

from canary.cli.actions.run import _RunResult
from canary.cli.actions.status import health_of
from canary.config import Config
from canary.events import (
    AGENT_LATE,
    EVENT_NAMES,
    Attached,
    Closed,
    Detached,
    Event,
    IncidentChanged,
    Kind,
    Sent,
    Settled,
    Skipped,
    Stalled,
    Trial,
    Verdict,
)
from canary.journal import follow
from canary.judge.availability import counts_of_run, total
from canary.judge.availability.interruptions import LOSSES_MAX, LOSSES_WITHIN_S, RECONNECT_S
from canary.judge.spotcheck import Health, judge_spot_check
from canary.judge.spotcheck.latency import LatencyLimit
from canary.outputs.console.screen import ScreenState, render
from canary.outputs.metrics.definitions import TIER
from canary.outputs.metrics.metrics import AgentMetrics, MeasuredValues
from canary.outputs.page.history import History
from canary.outputs.page.process import Question
from canary.outputs.page.views import Views
from canary.outputs.report.page import render_page
from canary.outputs.report.reading import span_report
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.status.agent_status import AgentFacts, AgentStatus, agent_status
from canary.outputs.status.client import AgentAnswer
from canary.plan import Plan, make_plan
from canary.rehearsal.catalogue import InjectedFault
from tests.support.proving import Json
from tests.support.simulated import demo_config

TYPES = {name: kind for kind, name in EVENT_NAMES.items()}


@dataclass
class Play:
    """One fault, with the directory in which `canary rehearse` has kept its events and its journal."""

    fault: InjectedFault
    directory: Path

    def __post_init__(self) -> None:
        lines = (self.directory / "events.jsonl").read_text().splitlines()
        self.events: list[Event] = [
            msgspec.json.decode(line, type=TYPES[json.loads(line)["event"]]) for line in lines
        ]
        self.offset_s: float = json.loads(lines[0])["wall"] - self.events[0].at
        self.journal = self.directory / "journal.sqlite"

    @cached_property
    def plan(self) -> Plan:
        """The demo configuration has the names of the test cluster."""
        config, names = demo_config(), self.fault.cluster.regions
        shards, regions = (
            [one for one in part if one.name in names] for part in (config.shards, config.regions)
        )
        plan = make_plan(replace(config, shards=tuple(shards), regions=tuple(regions)), Random(1))
        assert {one.name for one in plan.canaries} == {
            one.canary for one in self.events if isinstance(one, Attached)
        }
        return plan

    @cached_property
    def until_paged(self) -> list[Event]:
        """The events up to the moment at which each shard of the fault has an incident."""
        paged = set()
        for number, event in enumerate(self.events):
            paged.update(event.incident.shards if isinstance(event, IncidentChanged) else ())
            if paged >= self.fault.shards:
                return self.events[: number + 1]
        return self.events

    def healthy_on(self) -> list[str]:
        """Return the surfaces that show a shard of the fault as healthy while the fault is active."""
        state = ScreenState("test", self.offset_s)
        run = _RunResult(self.plan)
        metrics = AgentMetrics(self.plan.canaries, self.plan.routes, self.offset_s, 0.0, "1")
        for event in self.until_paged:
            for observe in (state.observe, run.handlers, metrics.observe):
                observe(event)
        about = AgentFacts("test", "host", "1", state.wall, self.plan.canaries, self.plan.routes)
        status = agent_status(about, state, state.wall, "")
        found = {
            "screen": self._is_ok_on_screen(state),
            "page": self._is_ok_on_page(status),
            "status": health_of([AgentAnswer("http://agent", status)]) is Health.HEALTHY,
            "check": not self.fault.users and self._is_healthy_in_check(),  # a check has no spare users
            "report": self._is_well_in_report(state.wall),
            "metrics": self._is_ok_in_metrics(metrics, state.now),
            "exit code": run.health is Health.HEALTHY,
        }
        return [surface for surface, is_healthy in found.items() if is_healthy]

    def _is_healthy_in_check(self) -> bool:
        # A check from the onset to the page, which waits for the results of its heartbeats. Only a limit
        # makes it judge latencies.
        last = self.until_paged[-1]
        onset_at = last.incident.onset_wall - self.offset_s if isinstance(last, IncidentChanged) else -inf
        onset_at -= 1e-5  # wall times are rounded, which must not cut off the failure that dates the onset
        events = [one for one in self.until_paged if one.at >= onset_at] + [
            one
            for one in self.events
            if isinstance(one, Closed) and onset_at <= one.heartbeat.due_at <= last.at < one.at
        ]
        limit = LatencyLimit(95, self.plan.config.detection.tolerated_latency_s)
        return (
            judge_spot_check(events, {}, [limit] if self.fault.kind == "late" else []).health
            is Health.HEALTHY
        )

    def _is_ok_on_screen(self, state: ScreenState) -> bool:
        console = Console(file=io.StringIO(), width=120, color_system=None)
        console.print(render(state, 120, 60))
        return bool(
            re.search(rf"^( OK |({'|'.join(self.fault.shards)}) OK)", console.file.getvalue(), re.MULTILINE)
        )

    def _is_ok_on_page(self, status: AgentStatus) -> bool:
        page = Views(self.journal, History(self.journal)).answer(Question(1, "/", "", status)).body.decode()
        cells = (f'"tile s-ok" href="cell?shard={shard}&amp;function=text"' for shard in self.fault.shards)
        return "badge s-ok" in page or any(cell in page for cell in cells)

    def _is_well_in_report(self, wall: float) -> bool:
        with follow(self.journal) as journal:
            report = span_report(journal, TimeSpan(self.events[0].at + self.offset_s, wall))
        return report.headline.startswith("No incident") and ">WELL<" in render_page(report)

    def _is_ok_in_metrics(self, metrics: AgentMetrics, now: float) -> bool:
        families = metrics.families(now, MeasuredValues({}, {}, {}, 0, 0.0, 0))
        (tiers,) = [dict(family.points) for family in families if family.instrument is TIER]
        return any(tiers[shard,] == 0 for shard in self.fault.shards)

    def availabilities(self) -> tuple[float, float]:
        """Return the availability of the whole play as the running agent has counted it, and as a report
        does.
        """
        with follow(self.journal) as journal:
            begin_wall, end_wall = (self.events[place].at + self.offset_s for place in (0, -1))
            report = span_report(journal, TimeSpan(begin_wall - 1.0, end_wall))
        return total(counts_of_run(self.events)).share, report.deliveries.share

    def true_availability(self, logs: Iterable[Path]) -> float:
        """Return the availability of the whole play by the log of its cluster, which is one of `logs`.

        The log lacks what never reached a node and what a node answered. So the events give the schedule, the
        unanswered sends, and the deliveries that a busy machine kept the agent from watching.
        """
        config, canaries = self.plan.config, {one.name: one for one in self.plan.canaries}
        sent = {one.heartbeat.id: one.heartbeat for one in self.events if isinstance(one, Sent)}
        log = next(log for log in map(ClusterLog.of, logs) if not log.accepted.isdisjoint(sent))
        unanswered = {
            one.heartbeat for one in self.events if isinstance(one, Trial) and one.failed is Kind.UNACKED
        }
        stalls = [one for one in self.events if isinstance(one, Stalled)]
        due = [(one.sender, one.due_wall, one.id) for one in sent.values()] + [
            (one.sender, one.due_at + self.offset_s, None)
            for one in self.events
            if isinstance(one, Skipped)
            and one.reason != AGENT_LATE
            and not self._is_held_back(one)
            and not any(stall.at - stall.lasted_s <= one.due_at <= stall.at + RECONNECT_S for stall in stalls)
        ]
        verdicts = {
            (one.heartbeat, one.route): one.verdict for one in self.events if isinstance(one, Settled)
        }
        results, run_wall = [], self.events[0].at + self.offset_s
        for (sender, wall, name), route in product(due, self.plan.routes):
            if route.sender != sender or verdicts.get((name, route)) is Verdict.VOID:
                continue
            receiver = canaries[route.receiver]
            has_arrived = (
                log.handed.get((name, receiver.name), inf) < wall + config.heartbeat.deadline_s
                and name not in unanswered
                and not log.is_cut(f"{receiver.region}->{receiver.shard}", wall, config.heartbeat.deadline_s)
            )
            if has_arrived or not log.is_replaced(receiver.name if name else sender, wall, config, run_wall):
                results.append(has_arrived)
        return sum(results) / len(results)

    def _is_held_back(self, skipped: Skipped) -> bool:
        """Return True if the agent itself kept the sender from connecting, as it does after a 429."""
        sessions = [one for one in self.events if isinstance(one, Attached | Detached)]
        before = [one for one in sessions if one.canary == skipped.sender and one.at <= skipped.due_at]
        return bool(before) and isinstance(before[-1], Detached) and before[-1].bug


def _only_tried(lines: list[Json]) -> set[str]:
    """Return the connections that were closed at once beside an older one. They test connect for an alert."""
    tried, opened_at = set(), defaultdict[str, dict[str, float]](dict)
    for line in lines:
        if line["what"] == "connect":
            opened_at[line["user"]][line["connection"]] = line["t"]
        elif line["what"] == "close":
            others = opened_at[line["user"]]
            at = others.pop(line["connection"], -inf)
            if line["t"] < at + 1.0 and min(others.values(), default=inf) < at:
                tried.add(line["connection"])
    return tried


class ClusterLog:
    """What the nodes of one cluster have logged. It uses nothing of canary's judge."""

    @classmethod
    @cache
    def of(cls, directory: Path) -> ClusterLog:
        texts = [path.read_text() for path in directory.glob("*.jsonl")]
        return cls(
            sorted([json.loads(line) for text in texts for line in text.splitlines()], key=itemgetter("t"))
        )

    def __init__(self, lines: list[Json]) -> None:
        self.accepted = {line["message"] for line in lines if line["what"] == "accept"}
        self.handed = {
            (line["message"], line["user"]): line["t"] for line in reversed(lines) if line["what"] == "hand"
        }
        self._faults = [line for line in lines if line["what"] in ("fault", "heal")]
        self._restarts: dict[str, list[tuple[float, float]]] = defaultdict(list)
        """By user: from the drain of its node until it watches a channel again."""
        self._losses: dict[str, list[float]] = defaultdict(list)
        """By user: when its newest connection was closed, or a replaced one that had never got a message."""
        nodes, drained, newest = {}, {}, {}
        served = {line["connection"] for line in lines if line["what"] == "hand"}
        # A connection that was refused its channels is a failed attempt, and not a session that was lost.
        sessions = {line["connection"] for line in lines if line["what"] == "watch"} - _only_tried(lines)
        for line in lines:
            # The connections of that build are dead long before the restart, so their gap is not short.
            if line["what"] == "drain" and line["build"] != "half-open":
                drained |= {
                    user: drained.get(user, line["t"]) for user, node in nodes.items() if node == line["node"]
                }
            elif line["what"] == "connect" and line["connection"] in sessions:
                newest[line["user"]] = line["connection"]
            elif line["what"] == "close" and line["connection"] in sessions:
                if newest.get(line["user"]) == line["connection"] or line["connection"] not in served:
                    self._losses[line["user"]].append(line["t"])
            elif line["what"] == "watch":
                nodes[user := line["user"]] = line["node"]
                if user in drained:
                    self._restarts[user].append((drained.pop(user), line["t"]))

    def is_cut(self, link: str, wall: float, deadline_s: float) -> bool:
        """Return True if the relay dropped what a node wrote to this link, or held it until its deadline."""
        changes = [line for line in self._faults if line["target"] == link]
        before = [line for line in changes if line["t"] < wall]
        if not before or before[-1]["what"] != "fault":
            return False
        is_healed_in_time = any(wall <= line["t"] < wall + deadline_s for line in changes)
        return not (before[-1]["fault"] == "stall" and is_healed_in_time)

    def is_replaced(self, user: str, wall: float, config: Config, run_wall: float) -> bool:
        """Return True during a short restart, unless the user has often lost its session since the run began
        at `run_wall`.
        """
        return any(
            begin - config.heartbeat.pause_allowance_s < wall < end < begin + config.detection.session_down_s
            and sum(max(run_wall, begin - LOSSES_WITHIN_S) < t < begin for t in self._losses[user])
            < LOSSES_MAX
            for begin, end in self._restarts[user]
        )
