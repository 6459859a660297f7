"""Check the manifests with kustomize, which users apply them with, and the workflows with actionlint."""

import re
import shlex
import shutil
import subprocess

import kubernetes_validate
import pytest
import yaml

from tests.deploy.kustomize import KUBERNETES, WORKFLOWS, build, tool
from tests.support.proving import ROOT

pytestmark = [
    pytest.mark.long,
    pytest.mark.e2e,
    pytest.mark.skipif(
        shutil.which("go") is None,
        reason="KUSTOMIZE AND ACTIONLINT ARE NOT RUN: building them needs Go, which is not on PATH",
    ),
]


SHARED = {"ConfigMap", "PersistentVolumeClaim", "ServiceAccount"}
AGENT = SHARED | {"Deployment", "NetworkPolicy", "Service"}


@pytest.mark.parametrize(
    ("name", "kinds"),
    [
        ("agent", AGENT),
        ("eu", AGENT),
        ("us", AGENT),
        ("monitored", AGENT | {"PrometheusRule", "ServiceMonitor"}),
        ("scheduled", SHARED | {"CronJob", "NetworkPolicy", "Service"}),
    ],
)
def test_kustomize_builds_every_object(name, kinds):
    built = build(KUBERNETES / name)
    assert sorted(one["kind"] for one in built) == sorted(kinds)
    (config,) = [one for one in built if one["kind"] == "ConfigMap"]
    others = yaml.dump_all(one for one in built if one is not config)
    assert f"name: {config['metadata']['name']}\n" in others  # the pods mount it under its generated name


def test_agents_of_several_regions_share_a_namespace_and_the_job_of_the_alerting_rules(tmp_path):
    """The third region and the second agent of the first one are copies of a folder, made as the README
    describes.
    """
    shutil.copytree(KUBERNETES, tmp_path / "deploy/kubernetes")
    how_to = (KUBERNETES / "README.md").read_text()
    copying = re.findall(r"^    ((?:cp|sed) .*deploy/kubernetes/asia.*)$", how_to, re.MULTILINE)
    assert len(copying) == 2
    for command in copying:
        subprocess.run(shlex.split(command), cwd=tmp_path, check=True)
    second = shutil.copytree(KUBERNETES / "eu", tmp_path / "deploy/kubernetes/eu-b") / "kustomization.yaml"
    for key, old, new in (("nameSuffix", "-eu", "-eu-b"), ("canary-instance", '""', "b")):
        assert f"`{key}` to `{new}`" in how_to
        second.write_text(second.read_text().replace(f"{key}: {old}", f"{key}: {new}"))
    names = ["eu", "us", "asia", "eu-b"]
    every = [one for name in names for one in build(tmp_path / "deploy/kubernetes" / name)]
    assert len({(one["kind"], one["metadata"]["name"]) for one in every}) == len(every)
    for one in every:
        kubernetes_validate.validate(one, kubernetes_validate.latest_version(), strict=True)

    agents = {one["metadata"]["name"]: one["spec"] for one in every if one["kind"] == "Deployment"}
    assert agents.keys() == {f"canary-{name}" for name in names}
    for name, spec in agents.items():
        (container,) = spec["template"]["spec"]["containers"]
        assert container["args"][-1] == "--region=$(CANARY_REGION)"
        labels = {one["name"]: one["valueFrom"]["fieldRef"]["fieldPath"] for one in container["env"][1:]}
        assert labels == {
            "CANARY_REGION": "metadata.labels['canary-region']",
            "CANARY_INSTANCE": "metadata.labels['canary-instance']",
        }
        region, _, instance = name.removeprefix("canary-").partition("-")
        pod = spec["template"]["metadata"]["labels"]
        assert (pod["canary-region"], pod["canary-instance"]) == (region, instance)
    pods = {name: spec["template"]["metadata"]["labels"] for name, spec in agents.items()}
    selectors = {
        "Deployment": lambda spec: spec["selector"]["matchLabels"],
        "NetworkPolicy": lambda spec: spec["podSelector"]["matchLabels"],
        "Service": lambda spec: spec["selector"],
    }
    for one in every:
        if selector := selectors.get(one["kind"]):
            wanted = selector(one["spec"]).items()
            assert [name for name, labels in pods.items() if wanted <= labels.items()] == [
                one["metadata"]["name"]
            ]
    # Prometheus has no label of canary's regions, and peers have other ones.
    sources = [one["spec"]["ingress"] for one in every if one["kind"] == "NetworkPolicy"]
    policy = yaml.safe_load((KUBERNETES / "agent/networkpolicy.yaml").read_text())
    assert sources == [policy["spec"]["ingress"]] * 4

    monitor = yaml.safe_load((KUBERNETES / "monitored/servicemonitor.yaml").read_text())["spec"]
    services = [one["metadata"]["labels"] for one in every if one["kind"] == "Service"]
    assert all(monitor["selector"]["matchLabels"].items() <= labels.items() for labels in services)
    assert [labels[monitor["jobLabel"]] for labels in services] == ["canary"] * 4
    (region,) = monitor["targetLabels"]
    assert [labels[region] for labels in services] == ["eu", "us", "asia", "eu"]


def test_actionlint_accepts_the_workflows():
    done = tool("actionlint", *WORKFLOWS, *ROOT.glob(".github/workflows/*.yml"))
    assert (done.returncode, done.stdout) == (0, "")
