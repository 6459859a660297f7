"""The page of the metrics."""

from canary.outputs.metrics.definitions import INSTRUMENTS
from canary.outputs.metrics.exposition import prometheus_name
from tools.reference.text import MADE, prose, table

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
