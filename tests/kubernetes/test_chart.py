"""What Helm renders from the chart, and which values it refuses. These tests need no node."""

import json
import re
import subprocess
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from canary import __version__
from tests.docs.task import files, page_text
from tests.support.proving import HANG_S, ROOT, Json
from tools.reference import chart
from tools.reference.chart import CHART, KUBERNETES, helm

pytestmark = pytest.mark.kubernetes

MANUAL = yaml.safe_load(files(page_text("kubernetes"))["values.yaml"])
REGIONS = (KUBERNETES / "region/regions.toml").read_text()
REGIONS = REGIONS.replace("[regions.eu]", '[regions.eu]\ninstances = ["b"]')
THREE_AGENTS = {
    "config": REGIONS,
    "regions": [
        {"name": "eu"},
        {"name": "eu", "instance": "b"},
        {"name": "us", "nodeSelector": {"in": "us"}},
    ],
}
ON = {"enabled": True}


def template(values: Json, release: str = "canary", source: Path = CHART) -> subprocess.CompletedProcess[str]:
    command = [helm(), "template", release, source, "--namespace=ops", "--values=-"]
    return subprocess.run(command, input=yaml.dump(values), capture_output=True, text=True, timeout=HANG_S)


def render(values: Json, release: str = "canary") -> dict[str, Json]:
    """Return the objects by `NAMESPACE/KIND/NAME`. `values` replace those of the manual."""
    done = template(MANUAL | values, release)
    assert done.returncode == 0, done.stderr
    objects = list(filter(None, yaml.safe_load_all(done.stdout)))
    by_name = {"{namespace}/{0}/{name}".format(one["kind"], **one["metadata"]): one for one in objects}
    assert len(by_name) == len(objects)
    return by_name


def container_of(pod: Json) -> Json:
    (container,) = pod["spec"]["containers"]
    return container


@pytest.mark.parametrize("path", chart.MANIFESTS)
def test_a_manifest_for_kustomize_is_the_rendered_one(path):
    assert (KUBERNETES / path).read_text() == chart.manifest(path), f"renew {path} with: make reference"


def test_the_folders_for_kustomize_have_no_manifest_of_their_own():
    names = {str(path.relative_to(KUBERNETES)) for path in KUBERNETES.rglob("*.yaml")}
    others = {Path(name).name for name in names - chart.MANIFESTS.keys()}
    assert others == {"kustomization.yaml", "secret.example.yaml"}


EVERYTHING = {
    "files": {"ca.pem": "text"},
    "grafanaDashboard": ON | {"namespace": "grafana", "annotations": {"folder": "chat"}},
    "journal": {"storageClass": "fast"},
    "imagePullSecrets": [{"name": "registry"}],
    "podAnnotations": {"a": "b"},
    "podLabels": {"team": "chat"},
    "env": [{"name": "TZ", "value": "UTC"}],
    "extraVolumes": [{"name": "tls", "secret": {"secretName": "tls"}}],
    "extraVolumeMounts": [{"name": "tls", "mountPath": "/tls"}],
    "nodeSelector": {"pool": "ops"},
    "tolerations": [{"operator": "Exists"}],
    "affinity": {"nodeAffinity": {}},
    "priorityClassName": "high",
    "podSecurityContext": {"runAsUser": None},
    "networkPolicy": {"metricsFrom": [], "hooksFrom": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]},
}


@pytest.mark.parametrize("values", [THREE_AGENTS | EVERYTHING, {"scheduled": ON}], ids=["all", "scheduled"])
def test_the_objects_match_the_schemas_of_kubernetes(values):
    for one in render(values).values():
        kubernetes_validate.validate(one, kubernetes_validate.latest_version(), strict=True)


def test_the_role_and_the_list_of_pods_are_in_the_namespace_of_the_chat():
    objects = render({})
    assert {name for name in objects if not name.startswith("ops/")} == {
        "chat/Role/canary-in-ops",
        "chat/RoleBinding/canary-in-ops",
        "chat/Service/chat-nodes",
    }
    subject = {"kind": "ServiceAccount", "name": "canary", "namespace": "ops"}
    assert objects["chat/RoleBinding/canary-in-ops"]["subjects"] == [subject]


@pytest.mark.parametrize(
    ("services", "rbac", "namespaces"),
    [
        (["a/x", "a/y", "b/x", "x"], {}, {"a", "b", "ops"}),
        (["${SERVICE}"], {"namespaces": ["a"]}, {"a"}),
        (["a/x", "${SERVICE}"], {"create": False}, set()),
        ([], {}, set()),
    ],
)
def test_there_is_a_role_wherever_the_configuration_lists_pods(services, rbac, namespaces):
    shards = [f'[shards.s{number}]\nkubernetes_service = "{name}"\n' for number, name in enumerate(services)]
    objects = render({"config": "".join(['[shards.other]\nurl = "http://chat"\n', *shards]), "rbac": rbac})
    assert {name.partition("/")[0] for name in objects if "/Role/" in name} == namespaces


@pytest.mark.parametrize("scheduled", [{}, ON])
def test_the_network_policy_has_no_rule_that_admits_all(scheduled):
    nobody = {"config": REGIONS, "nodeServices": {}, "networkPolicy": {"metricsFrom": []}}
    rules = render(nobody | {"scheduled": scheduled})["ops/NetworkPolicy/canary"]["spec"]["ingress"]
    assert all(rule["from"] for rule in rules)


def test_each_service_and_policy_selects_only_the_pod_of_its_agent():
    objects = render(THREE_AGENTS | {"nodeServices": {}}) | render({"nodeServices": {}}, release="staging")
    pods = {
        one["metadata"]["name"]: one["spec"]["template"]
        for one in objects.values()
        if "template" in one.get("spec", ())
    }
    pods |= {one["metadata"]["name"]: one for one in objects.values() if one["kind"] == "Pod"}
    for name in ("canary-eu", "canary-eu-b", "canary-us", "staging-canary"):
        for selector in (
            objects[f"ops/Deployment/{name}"]["spec"]["selector"]["matchLabels"],
            objects[f"ops/NetworkPolicy/{name}"]["spec"]["podSelector"]["matchLabels"],
            objects[f"ops/Service/{name}"]["spec"]["selector"],
        ):
            assert [
                key for key, pod in pods.items() if selector.items() <= pod["metadata"]["labels"].items()
            ] == [name]
    for name in ("canary-eu-b", "canary-eu-b-test"):
        assert container_of(pods[name])["args"][-1] == "--region=eu"
        assert {"name": "CANARY_INSTANCE", "value": "b"} in container_of(pods[name])["env"]
    assert pods["canary-us"]["spec"]["nodeSelector"] == {"in": "us"}
    assert "nodeSelector" not in pods["canary-eu"]["spec"]


def test_the_operator_and_grafana_get_the_shipped_rules_and_dashboard():
    operator = ON | {"labels": {"release": "stack"}, "endpoint": {"interval": "5s"}}
    objects = render(THREE_AGENTS | {"prometheusOperator": operator, "grafanaDashboard": ON})
    monitor, rule = objects["ops/ServiceMonitor/canary"], objects["ops/PrometheusRule/canary"]
    assert monitor["metadata"]["labels"]["release"] == rule["metadata"]["labels"]["release"] == "stack"
    assert rule["spec"] == yaml.safe_load(chart.rules())
    (endpoint,) = monitor["spec"]["endpoints"]
    assert endpoint == {"port": "metrics", "honorLabels": True, "interval": "5s", "scheme": "http"}
    for name in ("eu", "eu-b", "us"):
        labels = objects[f"ops/Service/canary-{name}"]["metadata"]["labels"]
        assert monitor["spec"]["selector"]["matchLabels"].items() <= labels.items()
        assert labels[monitor["spec"]["jobLabel"]] == "canary"
    dashboard = objects["ops/ConfigMap/canary-dashboard"]
    assert dashboard["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert json.loads(dashboard["data"]["canary.json"]) == json.loads(chart.dashboard())


@pytest.mark.parametrize("change", [{"config": f"{MANUAL['config']}# more"}, {"files": {"ca.pem": "new"}}])
def test_a_changed_file_replaces_the_pod(change):
    before, after = (render(values)["ops/Deployment/canary"]["spec"]["template"] for values in ({}, change))
    assert before != after


def test_webhooks_reach_the_port_of_the_configuration_and_the_spot_check_leaves_them_out():
    objects = render({"config": f'{MANUAL["config"]}[probes]\nlisten = ":7000"'})
    agent = container_of(objects["ops/Deployment/canary"]["spec"]["template"])
    assert {"name": "hooks", "containerPort": 7000} in agent["ports"]
    assert container_of(objects["ops/Pod/canary-test"])["args"] == ["check", "--only=text"]


@pytest.mark.parametrize(
    ("values", "name"),
    [
        ({"confg": ""}, "confg"),
        ({"config": ""}, "config: is empty"),
        ({"config": "a = 1\nb"}, "config: toml: line 2"),
        ({"config": {"fleet": "a"}}, "config"),
        ({"config": '[shards.a]\nkubernetes_service = "${A}"'}, "rbac.namespaces"),
        ({"files": {"regions.toml": ""}}, "regions.toml"),
        ({"image": {"repository": "registry:5000/canary:1"}}, "image.repository"),
        ({"nodeServices": {"a": {"selector": {}, "port": 1}}}, "nodeServices.a.selector"),
        ({"nodeServices": {"a": {"selector": {"b": "c"}, "port": "http"}}}, "nodeServices.a.port"),
        ({"scheduled": {"enable": True}}, "enable"),
        ({"scheduled": {"schedule": "15m"}}, "scheduled.schedule"),
        ({"scheduled": ON, "prometheusOperator": ON}, "prometheusOperator.enabled"),
        ({"journal": {"size": "2GB"}}, "journal.size"),
        ({"networkPolicy": {"hooksFrom": [{}]}}, "networkPolicy.hooksFrom"),
        ({"regions": [{"name": "eu"}]}, r"\[regions.eu\]"),
        ({"config": REGIONS, "regions": [{"name": "us", "instance": "b"}]}, "regions.us.instances"),
        ({"config": REGIONS, "regions": 2 * [{"name": "us"}]}, "canary-us"),
        (THREE_AGENTS | {"journal": {"existingClaim": "a"}}, "journal.existingClaim"),
    ],
)
def test_a_wrong_value_is_refused_by_its_name(values, name):
    done = template(MANUAL | values)
    assert done.returncode != 0
    assert re.search(name, done.stderr), done.stderr


def test_the_values_in_the_table_of_the_manual_are_accepted():
    shown = re.findall(r"\| `(\w+: [{\[].*?)`", page_text("kubernetes"))
    assert len(shown) == 4
    for text in shown:
        assert render({"config": REGIONS} | yaml.safe_load(text)).keys() != render({"config": REGIONS}).keys()


def test_the_packaged_chart_has_the_published_image(tmp_path):
    subprocess.run(["make", "-s", "chart", "IMAGE=ghcr.io/a/b", f"DIST={tmp_path}"], cwd=ROOT, check=True)
    done = template({"config": MANUAL["config"]}, source=tmp_path / f"canary-{__version__}.tgz")
    assert set(re.findall(r"image: (.*)", done.stdout)) == {f"ghcr.io/a/b:{__version__}"}
