"""Check the shipped dashboard: its metrics exist, Prometheus accepts its expressions, and it has the types
that Grafana requires.

Grafana itself is in no package registry, but its types are (npm `@grafana/schema`). `package-lock.json` in
this folder pins them.
"""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from canary.outputs.metrics.definitions import INSTRUMENTS
from canary.outputs.metrics.exposition import prometheus_name
from canary.outputs.page.runbooks import runbook
from tests.monitoring.promql import (
    DASHBOARD,
    check_accepts,
    check_names,
    panels,
    queries,
    with_nested,
)

HERE = Path(__file__).parent
RUNBOOK_BASE = "http://${agent:raw}/runbook?kind="
TSC = [
    "--noEmit",
    "--strict",
    "--skipLibCheck",
    "--module",
    "nodenext",
    "--moduleResolution",
    "nodenext",
    "--target",
    "es2022",
]
NOT_ON_THE_DASHBOARD = {
    "canary.heartbeats.sent": "canary.heartbeats.answered counts the same heartbeats by result",
    "canary.deliveries.upgraded": "a detail for reports: verdicts that a later fact changed",
    "canary.trials": "the panel of evidence is computed from them",
    "canary.incidents": "a count since the start; open incidents are shown",
    "canary.nodes.listed": "for rules of the operator, who knows how many nodes there should be",
    "canary.maintenance": "planned by the operator; the alerting rules read it",
    "canary.recovering": "for rules of the operator; the panels of availability show the recovery",
    "canary.function.recovering": "for rules of the operator; the panel of probes shows the recovery",
    "canary.runbook.info": "for the links of the alerting rules",
    "canary.stalls": "their duration is shown",
    "canary.collection.pause": (
        "a detail for profiling; a pause that delays the agent is a stall, which is shown"
    ),
}


@pytest.mark.parametrize("panel", panels(), ids=lambda panel: panel["title"])
def test_a_panel_has_a_description_and_uses_only_metrics_that_exist(panel):
    assert panel["description"]
    assert queries(panel)
    for query in queries(panel):
        assert "$" not in query, "a variable without a value"
        check_names(query)


def test_every_metric_of_an_agent_is_on_the_dashboard():
    asked = " ".join(query for panel in panels() for query in queries(panel))
    missing = {
        one.name for one in INSTRUMENTS if not re.search(rf"\b{prometheus_name(one)}(_bucket)?\b", asked)
    }
    assert missing == set(NOT_ON_THE_DASHBOARD)


def test_panels_do_not_overlap_and_have_unique_ids():
    shown = [*with_nested(json.loads(DASHBOARD.read_text())["panels"])]
    assert len({panel["id"] for panel in shown}) == len(shown)
    places = [panel["gridPos"] for panel in shown]
    taken = [
        (x, y)
        for place in places
        for x in range(place["x"], place["x"] + place["w"])
        for y in range(place["y"], place["y"] + place["h"])
    ]
    assert len(taken) == len(set(taken))
    assert max(x for x, _ in taken) < 24


def test_links_lead_to_existing_pages():
    urls = re.findall(r'"url": "(.*?)"', DASHBOARD.read_text())
    names = [url.removeprefix(RUNBOOK_BASE) for url in urls if url.startswith(RUNBOOK_BASE)]
    assert names
    for name in names:
        assert "${" in name or runbook(name), name
    assert all(
        url.startswith((RUNBOOK_BASE, "${jaeger}/search?service=canary-${region:raw}")) for url in urls
    )


@pytest.mark.e2e
def test_prometheus_accepts_every_expression(tmp_path):
    """The expressions are written as rules, because promtool checks expressions without a server only in a
    rule file.
    """
    asked = [query for panel in panels() for query in queries(panel)]
    rules = [{"record": f"asked:{number}", "expr": query} for number, query in enumerate(asked)]
    path = tmp_path / "asked.yml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "asked", "rules": rules}]}))
    check_accepts("promtool", "check", "rules", path)


# --- Grafana's types ----------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def schema() -> None:
    """Install the pinned packages into this folder."""
    missing = [program for program in ("node", "npm") if shutil.which(program) is None]
    if missing:
        pytest.skip(f"THE DASHBOARD'S SHAPE IS NOT TESTED: {' and '.join(missing)} not on PATH")
    wanted, installed = HERE / "package-lock.json", HERE / "node_modules" / ".package-lock.json"
    if not installed.exists() or installed.stat().st_mtime < wanted.stat().st_mtime:
        done = subprocess.run(["npm", "ci", "--ignore-scripts"], cwd=HERE, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr


def type_errors(text: str, place: Path) -> str:
    """Return the errors of the TypeScript compiler for this dashboard as a value of Grafana's types."""
    dashboard = json.loads(text)
    lines = [
        'import type { Custom, Options, Whole } from "./shape.ts";',
        f"export const dashboard: Whole = {json.dumps(dashboard, indent=1)};",
    ]
    for panel in with_nested(dashboard["panels"]):
        if panel.get("type", "row") != "row":
            lines += typed_settings(panel)
    (place / "dashboard.ts").write_text("\n".join(lines))
    shutil.copy(HERE / "shape.ts", place)
    (place / "package.json").write_text('{"type": "module"}')
    (place / "node_modules").symlink_to(HERE / "node_modules")
    command = ["node", HERE / "node_modules" / "typescript" / "bin" / "tsc", *TSC]
    command += ["--allowImportingTsExtensions", "dashboard.ts"]
    done = subprocess.run(command, cwd=place, capture_output=True, text=True, timeout=120)
    return done.stdout + done.stderr


def typed_settings(panel: dict[str, Any]) -> list[str]:
    """Return TypeScript lines that check a panel's options, which the type of a dashboard leaves open."""
    kind, number = panel["type"], panel["id"]
    custom = panel["fieldConfig"]["defaults"].get("custom", {})
    return [
        f'export const options{number}: Options["{kind}"] = {json.dumps(panel["options"], indent=1)};',
        f'export const custom{number}: Custom["{kind}"] = {json.dumps(custom, indent=1)};',
    ]


@pytest.mark.e2e
def test_the_dashboard_has_the_types_that_grafana_requires(schema, tmp_path):
    assert type_errors(DASHBOARD.read_text(), tmp_path) == ""
