"""The PromQL expressions of the shipped rules and dashboard, and the real Prometheus programs that check
them.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from canary.outputs.metrics.definitions import INSTRUMENTS, MetricType
from canary.outputs.metrics.exposition import prometheus_name
from tests.support.proving import ROOT

MONITORING = ROOT / "monitoring"
RULES = MONITORING / "rules" / "canary.yml"
DASHBOARD = MONITORING / "grafana" / "canary.json"
OF_EVERY_SCRAPE = {"fleet", "instance", "job"}
"""The labels that every sample has in addition to those of its instrument."""

NAMES = {prometheus_name(instrument): instrument for instrument in INSTRUMENTS}
RANGES = {"$__rate_interval": "1m", "$__interval": "15s", "$__range": "1h"}
VARIABLES = {"$fleet": ".*", "$shard": ".*", "$region": ".*"}


class Rule(NamedTuple):
    name: str
    is_alert: bool
    expression: str
    labels: dict[str, str]
    annotations: dict[str, str]


@cache
def rules() -> list[Rule]:
    return [
        Rule(
            name=rule.get("alert") or rule["record"],
            is_alert="alert" in rule,
            expression=rule["expr"],
            labels=rule.get("labels", {}),
            annotations=rule.get("annotations", {}),
        )
        for group in yaml.safe_load(RULES.read_text())["groups"]
        for rule in group["rules"]
    ]


def alerts() -> list[Rule]:
    return [rule for rule in rules() if rule.is_alert]


def panels() -> list[dict[str, Any]]:
    """Return all panels of the dashboard except rows."""
    return [
        panel for panel in with_nested(json.loads(DASHBOARD.read_text())["panels"]) if panel["type"] != "row"
    ]


def with_nested(some: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    for panel in some:
        yield panel
        yield from with_nested(panel.get("panels", []))


def queries(panel: dict[str, Any]) -> list[str]:
    """Return the panel's expressions as Grafana sends them when every variable is set to All."""
    return [filled(target["expr"]) for target in panel.get("targets", [])]


def filled(expression: str) -> str:
    for name, value in (RANGES | VARIABLES).items():
        expression = re.sub(re.escape(name) + r"\b", value, expression)
    return expression


# --- names --------------------------------------------------------------------------------------------------


def check_names(expression: str) -> None:
    """Check that every metric and label in the expression comes from an agent or from a recording rule."""
    recorded = {rule.name for rule in rules() if not rule.is_alert}
    bare = re.sub(r'"[^"]*"', '""', expression)
    known: set[str] = set()
    for name, matchers in re.findall(
        r"(?<![\w:])((?:\w+:)?(?:canary|gen_ai|process|up|ALERTS)(?:_\w+)?(?::\w+)?)\b(\{[^}]*\})?", bare
    ):
        labels = labels_of(name, recorded)
        known |= labels
        assert set(re.findall(r"(\w+)\s*(?:=~|!~|!=|=)", matchers)) <= labels, f"{name}{matchers}"
    assert known, expression
    for grouped in re.findall(r"\b(?:by|on|ignoring|without|group_left)\s*\(([^)]*)\)", bare):
        assert set(re.findall(r"\w+", grouped)) <= known, f"({grouped}) in {expression}"


def labels_of(name: str, recorded: set[str]) -> set[str]:
    """Return the labels of a metric or of a recording rule. Fails if neither has this name."""
    if name == "up":
        return {"instance", "job"}
    if name == "ALERTS":
        return {"alertname", "alertstate", "severity", "fleet", "shard"}
    if ":" in name:
        assert name in recorded, f"no rule records {name}"
        level = name.split(":")[0].replace("regions", "sender_region_receiver_region")
        return {
            label
            for label in ("fleet", "instance", "shard", "sender_region", "receiver_region")
            if label in level
        }
    plain = re.sub(r"_(bucket|sum|count)$", "", name)
    if name not in NAMES and plain in NAMES and NAMES[plain].form is MetricType.HISTOGRAM:
        return {*NAMES[plain].labels, *OF_EVERY_SCRAPE, "le"}
    assert name in NAMES, f"no metric is called {name}"
    return {
        *NAMES[name].labels,
        *OF_EVERY_SCRAPE,
        *({"le"} if NAMES[name].form is MetricType.HISTOGRAM else ()),
    }


# --- the programs -------------------------------------------------------------------------------------------


@cache
def program(name: str) -> Path:
    """Return the path of a program of Prometheus or Alertmanager, after installing it if it is missing.

    Skips the test if that fails.
    """
    done = subprocess.run(
        [sys.executable, ROOT / "tools" / "prometheus.py", "path", name], capture_output=True, text=True
    )
    if done.returncode != 0:
        pytest.skip(f"THE RULES ARE NOT TESTED: {done.stderr.strip()}")
    return Path(done.stdout.strip())


def run(name: str, *words: object) -> tuple[int, str]:
    """Run one of the programs and return its exit code and its output."""
    command = [program(name), *words]
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=120)
    return done.returncode, done.stdout + done.stderr


def check_accepts(name: str, *words: object) -> None:
    code, output = run(name, *words)
    assert code == 0, output
