"""The page of the metrics, and the alerting rules as a manifest for Kubernetes."""

import re
from textwrap import indent

from canary.outputs.metrics.definitions import INSTRUMENTS
from canary.outputs.metrics.exposition import prometheus_name
from tools.reference.text import MADE, ROOT, prose, table

METRICS = """\
# Metrics

<!-- {made} from canary/outputs/metrics/definitions.py -->

An agent serves these metrics at `[metrics] listen`, and pushes them to `[metrics] endpoint`.
There are [rules and a dashboard](../howto/dashboards.md) for them.

Every metric also has the label `fleet`, which OTLP repeats as the resource attribute `service.namespace`.
Labels never contain ids or error texts, so the number of series depends only on your configuration.

{instruments}
"""


def metrics() -> str:
    rows = [
        (
            f"`{one.name}`",
            f"`{prometheus_name(one)}`",
            f"{one.form.value} ({one.unit})" if one.unit else one.form.value,
            ", ".join(f"`{label}`" for label in one.labels),
            prose(one.meaning),
        )
        for one in INSTRUMENTS
    ]
    return METRICS.format(
        made=MADE,
        instruments=table(("OpenTelemetry", "Prometheus", "kind (unit)", "labels", "means"), rows),
    )


RULES = ROOT / "monitoring" / "rules" / "canary.yml"

OPERATOR_SEVERITIES = {"page": "critical", "ticket": "warning"}
"""kube-prometheus wakes people only for `critical`."""

MANIFEST = """\
# {made} from monitoring/rules/canary.yml: change that file. It explains the rules and how to set the address of the runbooks.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: canary
spec:
"""  # noqa: E501 - a line of another language


def prometheus_rule() -> str:
    """Return the rules for Prometheus as a `PrometheusRule`, which the Prometheus operator loads."""
    _, groups, rules = RULES.read_text().partition("\ngroups:\n")
    for own, usual in OPERATOR_SEVERITIES.items():
        # The metrics keep their own label `severity`. Only `ALERTS` has that of the rules.
        rules = rules.replace(f"severity: {own}\n", f"severity: {usual}\n")
        rules = re.sub(rf'(ALERTS\{{[^}}]*severity="){own}"', rf'\g<1>{usual}"', rules)
    return MANIFEST.format(made=MADE) + indent(groups.lstrip() + rules, "  ")
