"""The chart and the shipped manifests on a real node. Those with the example configuration find no chat."""

import json
import re
import time
import tomllib
from collections.abc import Iterator

import httpx
import pytest
import trustme
import yaml

from tests.deploy.kustomize import KUBERNETES
from tests.deploy.rollout_figures import calm_end, pages_of
from tests.kubernetes.images import CANARY_IMAGE, REGISTRY
from tests.kubernetes.installing import AGENT_PODS, apply_kustomized, create_secret, install_chart, try_chart
from tests.kubernetes.node import WAIT_S, Namespace, eventually, new_namespace
from tests.kubernetes.outcomes import RESULTS
from tests.kubernetes.stage import MODES, PLAIN_CHAT, new_stage, stage_without_agent
from tests.kubernetes.stage import SECRETS as STAGE_SECRETS
from tests.outputs.metrics.web_configs import TLS, write_certificate
from tests.support.proving import ROOT

pytestmark = [pytest.mark.kubernetes, pytest.mark.long]

EXAMPLE = (KUBERNETES / "base/regions.toml").read_text()
REGIONS = (KUBERNETES / "region/regions.toml").read_text()
SECRETS = dict.fromkeys(("US_EAST_SECRET", "EU_SECRET", "US_SECRET"), "made up")
SECRETS["SLACK_URL"] = "https://127.0.0.1:1"


@pytest.fixture
def namespace(node) -> Iterator[Namespace]:
    with new_namespace(node, f"test-{time.time_ns():x}") as created:
        create_secret(created, SECRETS)
        yield created


def endpoints(namespace: Namespace, service: str) -> list[dict]:
    slices = namespace.get("endpointslices", f"kubernetes.io/service-name={service}")
    return [endpoint for part in slices for endpoint in part["endpoints"] or []]


def test_the_agent_runs_without_rights_and_an_upgrade_of_the_configuration_ends_the_old_pod_first(node):
    with new_stage(node, RESULTS / "update", "api") as stage:
        namespace = stage.namespace
        process = namespace.kubectl(
            "exec", "deployment/canary", "--", "cat", "/proc/1/status", "/proc/1/mounts"
        )
        for line in ("Uid:\t10001\t", f"CapBnd:\t{0:016}", " / overlay ro,"):
            assert line in process
        (old,) = namespace.get("pods", AGENT_PODS)
        values = stage.values("api")
        install_chart(namespace, values | {"config": f'fleet = "changed"\n{values["config"]}'}, "--wait")
        (new,) = namespace.get("pods", AGENT_PODS)
        assert new["metadata"]["name"] != old["metadata"]["name"]
        assert new["status"]["containerStatuses"][0]["restartCount"] == 0
        assert "waiting for the journal" not in namespace.kubectl("logs", "deployment/canary")
        eventually(lambda: stage.status().returncode == 0)
        assert stage.messages() == []
        metrics = "import httpx; print(httpx.get('http://localhost:9464/metrics').text)"
        assert 'fleet="changed"' in namespace.kubectl(
            "exec", "deployment/canary", "--", "python", "-c", metrics
        )


def test_an_upgrade_with_a_wrong_configuration_names_the_line_and_keeps_the_agent(node):
    with new_stage(node, RESULTS / "wrong-upgrade", "api") as stage:
        namespace, values = stage.namespace, stage.values("api")
        (old,) = namespace.get("pods", AGENT_PODS)
        done = try_chart(namespace, values | {"config": f'flet = "typo"\n{values["config"]}'})
        assert done.returncode != 0
        assert "regions.toml: line 1: flet: unknown key" in done.stdout
        assert [pod["metadata"]["uid"] for pod in namespace.get("pods", AGENT_PODS)] == [
            old["metadata"]["uid"]
        ]
        assert "typo" not in namespace.kubectl("get", "configmap/canary", "--output=yaml")


def test_an_install_without_the_secret_names_the_variable(namespace):
    done = try_chart(namespace, {"config": EXAMPLE, "existingSecret": "another"})
    assert done.returncode != 0
    assert "US_EAST_SECRET" in done.stdout


def test_helm_test_fails_if_the_pods_do_not_reach_each_other(node):
    with new_stage(node, RESULTS / "helm-test", "api") as stage:
        stage.change("set", "env", "deployment/chat", "CENTRIFUGO_ENGINE_TYPE=memory")
        stage.wait_rolled_out()
        done = stage.namespace.helm("test", "canary", "--logs")
        assert done.returncode != 0
        assert "FAILING" in done.stdout


def test_the_folders_for_kustomize_run_an_agent_with_the_role(node):
    with stage_without_agent(node, RESULTS / "kustomize", PLAIN_CHAT) as stage:
        namespace = stage.namespace
        for path in [*(KUBERNETES / "role").iterdir(), KUBERNETES / "base/chat-nodes.example.yaml"]:
            text = re.sub("namespace: .*", f"namespace: {namespace.name}", path.read_text())
            namespace.apply(yaml.safe_load(text))
        create_secret(namespace, STAGE_SECRETS)
        apply_kustomized(namespace, "agent", {"regions.toml": stage.values("api")["config"]})
        eventually(lambda: stage.status().returncode == 0)


@pytest.mark.parametrize("mode", MODES)
def test_a_chat_without_a_ready_pod_pages_and_is_not_taken_for_canarys_network(node, mode):
    with new_stage(node, RESULTS / f"{mode}-no-pod", mode) as stage:
        stage.change("scale", "deployment/chat", "--replicas=0")
        stage.wait_messages(pages_of, WAIT_S)
        stage.change("scale", "deployment/chat", "--replicas=4")
        stage.wait_messages(calm_end, WAIT_S)
        print(stage.story())
        (page,) = pages_of(stage.messages())
        assert {"api": "selects no pod", "dns": "no pod is ready"}[mode] in page.data["summary"]
        assert page.data["briefing"]["advice"]["action"] not in ("try-elsewhere", "check-network")
        assert calm_end(stage.messages())


@pytest.mark.parametrize("mode", MODES)
def test_a_check_passes_while_a_healthy_rollout_replaces_all_pods(node, mode):
    with new_stage(node, RESULTS / f"{mode}-check", mode) as stage:
        stage.change("rollout", "restart", "deployment/chat")
        stage.namespace.wait_rolled_out("chat")  # DNS still lists old pods
        check = stage.namespace.helm("test", "canary", "--logs")
        assert check.returncode == 0, check.stdout


def test_the_kubelet_shows_an_error_in_the_configuration(namespace):
    namespace.add_volume("canary-journal")
    apply_kustomized(namespace, "agent", {"regions.toml": f"{EXAMPLE}\n[metrics]\n"})
    eventually(lambda: "/etc/canary/regions.toml" in json.dumps([p["status"] for p in namespace.get("pods")]))


def test_the_kubelet_probes_with_tls_and_checks_no_certificate(namespace, tmp_path):
    write_certificate(tmp_path, trustme.CA())
    files = {path.name: path.read_text() for path in tmp_path.iterdir()} | {"web.yml": TLS}
    config = EXAMPLE.replace("[metrics]", '[metrics]\nweb_config_file = "web.yml"')
    install_chart(namespace, {"config": config, "files": files, "scheme": "HTTPS"})
    namespace.add_volume("canary-journal")
    eventually(lambda: '"started": true' in json.dumps(namespace.get("pods")))


@pytest.mark.parametrize("tool", ["helm", "kustomize"])
def test_the_agents_of_two_regions_reach_each_other_at_the_addresses_of_the_example(namespace, tool):
    if tool == "helm":
        install_chart(namespace, {"config": REGIONS, "regions": [{"name": "eu"}, {"name": "us"}]})
    for region in ("eu", "us"):
        namespace.add_volume(f"canary-journal-{region}")
        if tool == "kustomize":
            apply_kustomized(namespace, region)
    peers = tomllib.loads(REGIONS)["agent"]["peers"]
    ask = "import sys, httpx; print(httpx.get(sys.argv[1] + '/api/status').json()['regions'])"
    for region, peer in zip(("eu", "us"), peers, strict=True):
        words = ["exec", "deployment/canary-eu", "--", "python", "-c", ask, peer]
        assert eventually(lambda words=words: namespace.attempt(*words).stdout) == f"['{region}']\n"
        (endpoint,) = endpoints(namespace, f"canary-{region}")
        assert endpoint["conditions"]["ready"]


def test_a_cron_job_skips_a_run_while_one_is_active_and_does_not_repeat_a_failed_one(namespace):
    namespace.add_volume("canary-journal")
    install_chart(namespace, {"config": EXAMPLE, "scheduled": {"enabled": True, "schedule": "* * * * *"}})
    eventually(lambda: endpoints(namespace, "canary"))  # for the chat's webhooks
    eventually(lambda: "JobAlreadyActive" in {event["reason"] for event in namespace.get("events")})
    namespace.kubectl("patch", "cronjob/canary", "--patch", json.dumps({"spec": {"suspend": True}}))
    eventually(lambda: "BackoffLimitExceeded" in json.dumps(namespace.get("jobs")))
    (pod,) = namespace.get("pods")
    assert pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"] == 1


def test_the_job_of_the_gate_promotes_a_healthy_replica_set(node):
    """Argo Rollouts would create the Job from the template."""
    with stage_without_agent(node, RESULTS / "gate-job", PLAIN_CHAT) as stage:
        namespace = stage.namespace
        (old,) = {pod.revision for pod in stage.pods()}
        stage.change("set", "env", "deployment/chat", "A_SETTING=harmless")
        stage.change("rollout", "pause", "deployment/chat")
        (new,) = eventually(lambda: {pod.revision for pod in stage.pods() if pod.ready_at} - {old})
        config = stage.values("api")["config"].replace('"chat-nodes"', '"chat"')
        secrets = {"regions.toml": config, **STAGE_SECRETS}
        namespace.kubectl(
            "create",
            "secret",
            "generic",
            "canary-gate",
            *(f"--from-literal={k}={v}" for k, v in secrets.items()),
        )
        text = (ROOT / "docs/howto/gate_job.yaml").read_text().replace("{{args.candidate}}", new)
        template, *others = yaml.safe_load_all(text.replace("registry.example.com", REGISTRY))
        job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "gate"}}
        namespace.apply(*others, job | template["spec"]["metrics"][0]["provider"]["job"])
        conditions = eventually(lambda: namespace.get("jobs")[0]["status"].get("conditions"))
        assert conditions[0]["reason"] == "CompletionsReached", namespace.kubectl("logs", "job/gate")


def test_the_server_of_the_gate_answers_at_its_service(node):
    text = (ROOT / "docs/howto/gate_server.yaml").read_text()
    deployment, *others = yaml.safe_load_all(text.replace("namespace: chat", "namespace: observability"))
    deployment["spec"]["template"]["spec"]["containers"][0]["image"] = CANARY_IMAGE
    with new_namespace(node, "observability") as namespace:
        secrets = [f"--from-file={KUBERNETES}/base/regions.toml", "--from-literal=US_EAST_SECRET=made up"]
        namespace.kubectl("create", "secret", "generic", "canary-gate", *secrets)
        namespace.kubectl(
            "create", "configmap", "canary-gate", f"--from-file={ROOT}/docs/howto/gate_server.py"
        )
        namespace.apply(deployment, *others)
        (service,) = namespace.get("services")

        def answer() -> httpx.Response | None:
            url = f"http://{service['spec']['clusterIP']}:8080/"
            try:
                with node.network():
                    return httpx.get(url, trust_env=False)
            except httpx.TransportError:
                return None

        assert "the path is the candidate" in eventually(answer).text
