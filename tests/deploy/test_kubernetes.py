"""Check the manifests against Kubernetes' schemas and against each other."""

import os
import re
from pathlib import Path
from random import Random
from typing import Any

import kubernetes_validate
import pytest
import yaml

from canary import __version__
from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.journal.handover import STOP_S_MAX
from canary.plan import make_plan
from tests.deploy.manifests import DEPLOY

KUBERNETES = DEPLOY / "kubernetes"
OF_KUBERNETES = [
    path
    for path in sorted(KUBERNETES.rglob("*.yaml"))
    if path.name not in ("kustomization.yaml", "servicemonitor.yaml", "prometheusrule.yaml")
]
"""The excluded files belong to kustomize and to the Prometheus operator.

Kubernetes has no schemas for them.
"""

AGENT, CRONJOB = KUBERNETES / "agent/deployment.yaml", KUBERNETES / "scheduled/cronjob.yaml"
POLICY = KUBERNETES / "agent/networkpolicy.yaml"
CHAT_NODES = KUBERNETES / "base/chat-nodes.example.yaml"


def read(path: Path) -> Any:
    return yaml.safe_load(path.read_text())


def validate(path: Path) -> None:
    kubernetes_validate.validate(read(path), kubernetes_validate.latest_version(), strict=True)


def test_the_rules_for_the_operator_have_the_severities_that_kube_prometheus_routes():
    groups = read(KUBERNETES / "monitored/prometheusrule.yaml")["spec"]["groups"]
    alerts = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    assert {rule["labels"]["severity"] for rule in alerts} == {"critical", "warning"}
    for rule in alerts:
        assert set(re.findall(r'ALERTS{[^}]*severity="(\w+)"', rule["expr"])) <= {rule["labels"]["severity"]}


def pod(path: Path) -> Any:
    spec = read(path)["spec"]
    return (spec["jobTemplate"]["spec"] if "jobTemplate" in spec else spec)["template"]


@pytest.mark.parametrize("path", OF_KUBERNETES, ids=lambda path: path.name)
def test_a_manifest_matches_the_schema(path):
    validate(path)


@pytest.mark.parametrize("path", sorted(KUBERNETES.rglob("kustomization.yaml")), ids=lambda p: p.parent.name)
def test_a_kustomization_names_existing_files(path):
    kustomization = read(path)
    named = [
        *kustomization["resources"],
        *(file for maps in kustomization.get("configMapGenerator", []) for file in maps["files"]),
    ]
    assert [name for name in named if not (path.parent / name).exists()] == []


@pytest.mark.parametrize("path", [AGENT, CRONJOB], ids=lambda path: path.stem)
def test_a_pod_runs_as_a_non_root_user_on_a_read_only_root(path):
    spec = pod(path)["spec"]
    (container,) = spec["containers"]
    assert spec["securityContext"]["runAsNonRoot"] is True
    assert spec["securityContext"]["runAsUser"] > 0
    assert container["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }
    mounted = {volume["name"]: volume["mountPath"] for volume in container["volumeMounts"]}
    assert mounted.keys() == {volume["name"] for volume in spec["volumes"]}
    journal = container["args"][container["args"].index("--journal") + 1]
    assert Path(journal).parent == Path(mounted["journal"])
    config = container["args"][container["args"].index("--config") + 1]
    assert Path(config) == Path(mounted["config"]) / "regions.toml"


def test_the_agent_listens_where_its_probes_ask_and_has_time_to_wait_for_its_predecessor():
    spec = pod(AGENT)["spec"]
    (container,) = spec["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert f"--listen=:{ports[container[probe]['httpGet']['port']]}" in container["args"]
    startup = container["startupProbe"]
    assert startup["periodSeconds"] * startup["failureThreshold"] > STOP_S_MAX
    assert spec["terminationGracePeriodSeconds"] == STOP_S_MAX


def test_scheduled_runs_never_overlap_and_are_never_retried():
    spec = read(CRONJOB)["spec"]
    assert spec["concurrencyPolicy"] == "Forbid"
    assert spec["jobTemplate"]["spec"]["backoffLimit"] == 0
    assert read(AGENT)["spec"]["strategy"]["type"] == "Recreate"


def test_service_and_monitor_select_the_agent_by_its_labels_and_port():
    service, monitor = (
        read(KUBERNETES / "agent/service.yaml"),
        read(KUBERNETES / "monitored/servicemonitor.yaml"),
    )
    labels = pod(AGENT)["metadata"]["labels"]
    assert service["spec"]["selector"].items() <= labels.items()
    assert service["spec"]["publishNotReadyAddresses"] is True
    assert monitor["spec"]["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    ports = service["spec"]["ports"]
    (container,) = pod(AGENT)["spec"]["containers"]
    assert [port["targetPort"] for port in ports] == [port["name"] for port in container["ports"]]
    assert monitor["spec"]["endpoints"][0]["port"] == ports[0]["name"]
    assert monitor["spec"]["endpoints"][0]["honorLabels"] is True


def admitted_ports(namespace: str, name: str, policy: Path = POLICY) -> set[str]:
    """Return the ports to which the policy in the namespace `default` admits a pod with this
    `app.kubernetes.io/name`.
    """

    def selects(source: Any) -> bool:
        labels = source.get("namespaceSelector", {}).get("matchLabels", {})
        expressions = source.get("podSelector", {}).get("matchExpressions", [])
        is_in_namespace = labels.get("kubernetes.io/metadata.name", "default") == namespace
        return is_in_namespace and all(name in expression["values"] for expression in expressions)

    rules = [rule for rule in read(policy)["spec"]["ingress"] if any(map(selects, rule["from"]))]
    return {port["port"] for rule in rules for port in rule["ports"]}


def test_only_prometheus_peers_and_the_chat_may_connect_to_the_agent_each_to_its_port():
    policy = read(POLICY)["spec"]
    assert policy["podSelector"]["matchLabels"] == pod(AGENT)["metadata"]["labels"]
    assert policy["policyTypes"] == ["Ingress"]
    assert admitted_ports("monitoring", "prometheus") == {"metrics"}
    for peer in (AGENT, CRONJOB):
        name = pod(peer)["metadata"]["labels"]["app.kubernetes.io/name"]
        assert admitted_ports("default", name) == {"metrics"}
    assert admitted_ports(read(CHAT_NODES)["metadata"]["namespace"], "chat") == {"hooks"}
    assert admitted_ports("monitoring", "grafana") == admitted_ports("default", "shop") == set()


def test_only_the_chat_may_connect_to_a_scheduled_run():
    policy = KUBERNETES / "scheduled/networkpolicy.yaml"
    assert read(policy)["spec"]["podSelector"]["matchLabels"] == pod(CRONJOB)["metadata"]["labels"]
    (container,) = pod(CRONJOB)["spec"]["containers"]
    assert (
        admitted_ports("chat", "chat", policy) == {port["name"] for port in container["ports"]} == {"hooks"}
    )
    assert (
        admitted_ports("monitoring", "prometheus", policy) == admitted_ports("default", "a", policy) == set()
    )


def test_the_chart_has_the_version_of_canary():
    chart = read(DEPLOY / "helm/canary/Chart.yaml")
    assert chart["version"] == chart["appVersion"] == __version__


def test_the_agent_accepts_the_example_configuration_with_the_example_secret():
    secrets = read(KUBERNETES / "base/secret.example.yaml")["stringData"]
    config = parse(
        (KUBERNETES / "base/regions.toml").read_text(), os.environ | secrets, lambda _: "", Drivers()
    )
    assert config.shard("us-east").secret.reveal() == secrets["US_EAST_SECRET"]
    (container,) = pod(AGENT)["spec"]["containers"]
    listeners = [f":{port['containerPort']}" for port in container["ports"]]
    assert [config.metrics.listen, config.probes.listen] == listeners
    service, (shard,) = read(CHAT_NODES), config.shards
    host = "{name}.{namespace}.svc.cluster.local.".format(**service["metadata"])
    assert shard.urls == (f"http://{host}:{service['spec']['ports'][0]['port']}", "https://chat.example.com")
    assert shard.address_per_node
    assert service["spec"]["clusterIP"] == "None"


def test_every_region_with_a_folder_is_in_the_example_configuration_of_several_regions():
    text = (KUBERNETES / "region/regions.toml").read_text()
    secrets = {"EU_SECRET": "a", "US_SECRET": "b", "SLACK_URL": "https://hooks.example.com"}
    config = parse(text, secrets, lambda _: "", Drivers())
    folders = [
        path.parent.name
        for path in KUBERNETES.glob("*/kustomization.yaml")
        if "../region" in read(path)["resources"]
    ]
    assert sorted(folders) == sorted(region.name for region in config.regions)
    for region in config.regions:
        plan = make_plan(config, Random(1), (region.name,))
        assert {canary.shard for canary in plan.canaries} == {shard.name for shard in config.shards}
