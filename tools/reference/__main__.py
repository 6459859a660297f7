"""Writes all generated files."""

from tools.reference import FILES, chart
from tools.reference.text import ROOT

for path, text in FILES.items():
    (ROOT / path).write_text(text())
for path in chart.MANIFESTS:
    (chart.KUBERNETES / path).write_text(chart.manifest(path))
