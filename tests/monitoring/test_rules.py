"""Check the shipped rules with Prometheus and Alertmanager, and against the metrics of an agent."""

import re
import shutil

import pytest

from canary.events import Kind
from tests.monitoring.promql import (
    MONITORING,
    RULES,
    alerts,
    check_accepts,
    check_names,
    rules,
    run,
)
from tests.support.proving import ROOT

BROKEN = {
    "delivery": {
        "a threshold that is too low": ("> 14.4 * 0.001", "> 0 * 0.001"),
        "a threshold that is too high": ("> 14.4 * 0.001", "> 144 * 0.001"),
        "no minimum of failed deliveries": (" * 3600 >= 10", " * 3600 >= 1"),
        "unwatched deliveries that count as arrived": ('"arrived|failed', '"arrived|unwatched|failed'),
        "a budget alert that pages after the incident": (
            "canary_incidents_open[10m]",
            "canary_incidents_open[1m]",
        ),
        "one alert for each agent that detects a fault": (
            "max by (fleet, shard, kind)",
            "max by (fleet, shard, kind, instance)",
        ),
        "a page during maintenance": ("[75s])) > 0", "[75s])) > 1"),
        "a page that ends with a failed scrape": ("keep_firing_for: 2m", "keep_firing_for: 0s"),
    },
    "watch": {
        "a silent agent that is reported after an hour": ("        for: 2m", "        for: 1h"),
        "an agent that sends nothing and is never reported": ("[2m])) == 0", "[2m])) < 0"),
        "lost coverage that is reported after an hour": ("> 120", "> 3600"),
        "a blind agent that causes no page": ("(canary_blind) == 1", "(canary_blind) == 2"),
        "a first lost row that is not counted": ("offset 15m) > 0", "offset 15m) > 100"),
    },
}


@pytest.mark.parametrize("rule", rules(), ids=lambda rule: rule.name)
def test_a_rule_uses_only_metrics_that_exist(rule):
    check_names(rule.expression)


@pytest.mark.parametrize("alert", alerts(), ids=lambda alert: alert.name)
def test_an_alert_has_a_severity_a_description_and_a_runbook(alert):
    assert alert.labels["severity"] in {"page", "ticket"}
    assert alert.annotations["summary"]
    assert alert.annotations["description"]
    (name,) = re.findall(r'reReplaceAll "{kind}" "?([^" ]+)', alert.annotations["runbook_url"])
    pages = [kind.value for kind in Kind] if name == "$labels.kind" else [name]
    for page in pages:
        assert (ROOT / "docs" / "runbooks" / f"{page}.md").exists(), page


@pytest.mark.e2e
def test_prometheus_accepts_the_example_and_the_rules():
    check_accepts("promtool", "check", "config", MONITORING / "prometheus.yml")
    check_accepts("promtool", "check", "rules", "--lint=all", "--lint-fatal", RULES)


@pytest.mark.e2e
def test_alertmanager_accepts_the_example_routes():
    check_accepts("amtool", "check-config", MONITORING / "alertmanager.yml")


@pytest.mark.e2e
def test_the_tests_of_the_rules_pass():
    check_accepts("promtool", "test", "rules", *sorted((MONITORING / "tests").glob("*.yml")))


def test_every_alert_has_a_test_and_a_line_in_the_how_to():
    tested = "".join(path.read_text() for path in (MONITORING / "tests").glob("*.yml"))
    assert [alert.name for alert in alerts() if alert.name not in tested] == []
    how_to = (ROOT / "docs" / "howto" / "dashboards.md").read_text()
    assert {alert.name for alert in alerts()} == set(re.findall(r"`(Canary[A-Z]\w+)`", how_to))


@pytest.mark.e2e
@pytest.mark.parametrize(("tests", "fault"), [(tests, fault) for tests in BROKEN for fault in BROKEN[tests]])
def test_the_tests_of_the_rules_find_a_wrong_rule(tests, fault, tmp_path):
    shutil.copytree(MONITORING, tmp_path / "monitoring")
    path = tmp_path / "monitoring" / "rules" / RULES.name
    right, wrong = BROKEN[tests][fault]
    assert right in path.read_text()
    path.write_text(path.read_text().replace(right, wrong))
    check_accepts("promtool", "check", "rules", path)
    code, output = run("promtool", "test", "rules", tmp_path / "monitoring" / "tests" / f"{tests}.yml")
    assert code == 1, output
    assert "FAILED" in output
