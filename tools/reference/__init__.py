"""Writes the files that are generated from others: `make reference`.

FILES lists each file with the function that returns its text. To add one, write the function and list it;
`tests/test_reference.py` then checks that the committed file is up to date. The functions read only the code,
neither the clock nor the environment, so that the text is the same on every machine.

The manifests in `chart.MANIFESTS` need Helm, so `tests/kubernetes/test_chart.py` checks those.
"""

from collections.abc import Callable

from tools import message_tables
from tools.reference import chart, commands, config_schema, drivers, keys, metrics, python, schemas, traces

FILES: dict[str, Callable[[], str]] = {
    "canary/loading/regions.schema.json": config_schema.schema,
    "deploy/helm/canary/files/dashboard.json": chart.dashboard,
    "deploy/helm/canary/files/rules.yaml": chart.rules,
    "docs/contributing/score.schema.json": schemas.score,
    "docs/contributing/messages.md": message_tables.page,
    "docs/reference/cli.md": commands.cli,
    "docs/reference/configuration.md": keys.configuration,
    "docs/reference/drivers.md": drivers.drivers,
    "docs/reference/events.schema.json": schemas.events,
    "docs/reference/metrics.md": metrics.metrics,
    "docs/reference/python.md": python.python,
    "docs/reference/traces.md": traces.traces,
    "docs/reference/webhook.schema.json": schemas.webhook,
}
