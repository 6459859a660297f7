"""The files that the Helm chart takes from monitoring/, and the manifests for kustomize that come from it.

Only the manifests need Helm.
"""

import re
import subprocess
import sys
from functools import cache
from pathlib import Path

from tools.reference.text import MADE, ROOT

CHART = ROOT / "deploy/helm/canary"
KUBERNETES = ROOT / "deploy/kubernetes"
RULES = ROOT / "monitoring/rules/canary.yml"

OPERATOR_SEVERITIES = {"page": "critical", "ticket": "warning"}
"""kube-prometheus wakes people only for `critical`."""

EXAMPLE = (
    f"--set-file=config={KUBERNETES}/base/regions.toml",
    '--set-json=nodeServices={"chat-nodes": {"namespace": "chat", "port": 8080, "selector": '
    '{"app.kubernetes.io/component": "chat-server"}}}',
    "--set=rbac.namespaces={chat}",
)
MONITORED, SCHEDULED = "--set=prometheusOperator.enabled=true", "--set=scheduled.enabled=true"

MANIFESTS = {
    "agent/deployment.yaml": ("deployment.yaml",),
    "agent/networkpolicy.yaml": ("networkpolicy.yaml",),
    "agent/service.yaml": ("service.yaml",),
    "base/chat-nodes.example.yaml": ("nodeservice.yaml",),
    "base/serviceaccount.yaml": ("serviceaccount.yaml",),
    "base/volume.yaml": ("volume.yaml",),
    "monitored/prometheusrule.yaml": ("prometheusrule.yaml", MONITORED),
    "monitored/servicemonitor.yaml": ("servicemonitor.yaml", MONITORED),
    "role/role.yaml": ("role.yaml",),
    "role/rolebinding.yaml": ("rolebinding.yaml",),
    "scheduled/cronjob.yaml": ("cronjob.yaml", SCHEDULED),
    "scheduled/networkpolicy.yaml": ("networkpolicy.yaml", SCHEDULED),
    "scheduled/service.yaml": ("service.yaml", SCHEDULED),
}
"""A file in KUBERNETES -> its template, and the options with which that is rendered."""

ONLY_FOR_HELM = re.compile(
    r"^(---|# Source: .*"
    r'|  namespace: (default|"chat")'  # kubectl chooses that of the agent and of the Role
    r"| +(app\.kubernetes\.io/(instance|managed-by)|helm\.sh/[\w-]+|checksum/config): .*)\n",
    re.MULTILINE,
)
EMPTY_KEY = re.compile(r"^( +)(labels|annotations):\n(?!\1 )", re.MULTILINE)


def rules() -> str:
    """Return the rules for Prometheus as the `spec` of a PrometheusRule."""
    _, groups, text = RULES.read_text().partition("\ngroups:\n")
    for own, usual in OPERATOR_SEVERITIES.items():
        # The metrics keep their own label `severity`. Only `ALERTS` has that of the rules.
        text = text.replace(f"severity: {own}\n", f"severity: {usual}\n")
        text = re.sub(rf'(ALERTS\{{[^}}]*severity="){own}"', rf'\g<1>{usual}"', text)
    return f"# {MADE} from {RULES.relative_to(ROOT)}, which explains the rules.{groups}{text}"


def dashboard() -> str:
    return (ROOT / "monitoring/grafana/canary.json").read_text()


@cache
def helm() -> Path:
    """Return the program, which is installed if necessary. Exits if that fails."""
    found = subprocess.run([sys.executable, ROOT / "tools/helm.py"], stdout=subprocess.PIPE, text=True)
    if found.returncode != 0:
        sys.exit("deploy/kubernetes is not renewed, because that needs Helm")
    return Path(found.stdout.strip())


def manifest(path: str) -> str:
    """Return the text of a file of MANIFESTS."""
    template, *options = MANIFESTS[path]
    command = [helm(), "template", "canary", CHART, "--namespace=default", *EXAMPLE, *options]
    rendered = subprocess.check_output([*command, f"--show-only=templates/{template}"], text=True)
    plain = EMPTY_KEY.sub("", ONLY_FOR_HELM.sub("", rendered)).replace("canary-in-default", "canary")
    lines = [f"# {MADE} from {CHART.relative_to(ROOT)}/templates/{template}", *plain.strip().splitlines()]
    return "".join(f"{line.rstrip()}\n" for line in lines)
