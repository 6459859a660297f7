"""The manual's page on Kubernetes, typed as it stands. Only addresses and words in capitals are replaced."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest
import yaml

from tests.deploy.manifests import DEPLOY
from tests.docs.task import Task, blocks, files, page_text
from tests.kubernetes.images import CANARY_IMAGE, REGISTRY
from tests.kubernetes.installing import CHAT_PODS, CHAT_SECRET, Chat, start_way_in
from tests.kubernetes.node import ADDRESS, HERE, WAIT_S, Namespace, eventually, new_namespace
from tests.outputs.receiver import Receiver
from tests.support.proving import Cluster, canary, cluster_running, stop, wait_until

pytestmark = pytest.mark.kubernetes

PAGE = page_text("kubernetes")
RELAY = HERE / "relay.py"


@pytest.fixture
def slack(node) -> Iterator[Receiver]:
    """Put the whole test into the node's network."""
    with node.network(), Receiver(host=ADDRESS) as receiver:
        yield receiver


@pytest.fixture
def chat(node) -> Iterator[Namespace]:
    Namespace(node, "chat").kubectl("delete", "namespace", "chat", "--ignore-not-found")
    with new_namespace(node, "chat") as namespace:
        yield namespace


@pytest.fixture
def clone(node, chat, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Yield a clone, on a machine whose `kubectl` and `helm` lead to the namespace `default`."""
    default = Namespace(node, "default")
    monkeypatch.setenv("PATH", str(default.program.parent), prepend=os.pathsep)
    shutil.copytree(DEPLOY, tmp_path / "canary/deploy")
    volume = default.add_volume("canary-journal")
    yield tmp_path / "canary"
    print(default.attempt("logs", "deployment/canary").stdout[:2000])
    default.helm("uninstall", "canary")
    default.kubectl("delete", "pods", "--all", "--now")
    default.kubectl("delete", "secret/canary", "pvc/canary-journal", "--ignore-not-found")
    default.kubectl("delete", "persistentvolume", volume.name)
    shutil.rmtree(volume)


def public_url(chat: Namespace) -> str:
    """Return the address of the ingress, once that leads to the chat."""
    url = f"http://{chat.address_of('ingress')}"

    def is_routed() -> bool:
        with suppress(httpx.TransportError):
            return httpx.get(f"{url}/health", trust_env=False).is_success
        return False

    eventually(is_routed)
    return url


def saved_files(clone: Path, slack: Receiver, url: str, secret: str, api_key: str = "") -> Task:
    stand_ins = {
        "YOUR-REGISTRY": REGISTRY,
        "YOUR-API-KEY": api_key,
        "YOUR-API-SECRET": secret,
        "YOUR-SLACK-WEBHOOK-URL": slack.url,
        "https://chat.example.com": url,
        "https://example.com": slack.url,  # in a comment
    }
    return Task("kubernetes", clone, stand_ins)


def type_commands(task: Task, slack: Receiver) -> None:
    task.type_commands()
    (request,) = slack.requests
    assert "A test alert" in request.json["text"]


def wait_page(slack: Receiver) -> str:
    pages = wait_until(lambda: [request for request in slack.requests if "PAGE" in request.json["text"]])
    return pages[0].body.decode()


def start_pods_for(cluster: Cluster, chat: Namespace, stack: ExitStack) -> None:
    """Give each node of the test cluster, which listens on loopback, a pod that relays its connections."""
    for port, (name, node) in enumerate(cluster.nodes("us-east").items(), 8001):
        url = urlsplit(node["url"])
        relay = [sys.executable, RELAY, ADDRESS, str(port), url.hostname, str(url.port)]
        stack.callback(stop, subprocess.Popen(relay))
        command = ["python", "-c", RELAY.read_text(), "", 8080, ADDRESS, port]
        labels = f"--labels={CHAT_PODS},colour=blue"
        chat.kubectl("run", name, f"--image={CANARY_IMAGE}", labels, "--command", "--", *command)
    start_way_in(chat)
    chat.kubectl("wait", "pods", "--all", "--for=condition=Ready", f"--timeout={WAIT_S}s")


def test_three_commands_and_one_file_lead_to_the_first_test_alert(chat, slack, clone, tmp_path):
    (typed,) = [text for info, text in blocks(PAGE) if info == "console"]
    assert len([line for line in re.findall(r"^\$ .*", typed, re.MULTILINE) if "secret" not in line]) == 3
    assert files(PAGE).keys() == {"secrets", "values.yaml"}
    with cluster_running(tmp_path / "chat", 0, "--regions", "us-east") as cluster, ExitStack() as stack:
        start_pods_for(cluster, chat, stack)
        task = saved_files(clone, slack, public_url(chat), cluster.secret, cluster.ready["api_key"])
        type_commands(task, slack)
        cluster.order("deploy", "--build", "local-fanout", "--node", "us-east-2")
        assert "roll back local-fanout" in wait_page(slack)


@pytest.mark.long
@pytest.mark.parametrize("has_role", [True, False], ids=["api", "dns"])
def test_with_the_file_of_init_for_another_chat(chat, slack, clone, has_role):
    Chat().start(chat)
    url = public_url(chat)
    task = saved_files(clone, slack, url, CHAT_SECRET)
    values = yaml.safe_load(task.read("values.yaml"))
    lines = "".join(re.findall(r"^(?:url|kubernetes_service) = .*\n", values["config"], re.MULTILINE))
    if not has_role:
        lines = next(text for info, text in blocks(PAGE) if info == "toml")
    (alerts,) = re.findall(r"\[alerts\.oncall\]\n(?:.+\n)+", values["config"])

    options = ["--driver=centrifugo", "--secret-env=US_EAST_SECRET"]
    init = canary("init", url, *options, cwd=clone, US_EAST_SECRET=CHAT_SECRET, no_proxy="*")
    assert init.code == 0, init.stderr
    written = re.sub(r"^(url = .*\n)", rf"public_\1{lines}", task.read("regions.toml"), flags=re.MULTILINE)
    values["config"] = re.sub(r"^min_nodes = .*\n", "", written, flags=re.MULTILINE) + alerts
    print(values["config"])
    (clone / "values.yaml").write_text(yaml.dump(values))
    type_commands(task, slack)
    chat.kubectl("set", "env", "deployment/chat", "CENTRIFUGO_ENGINE_TYPE=memory")
    assert "messages" in wait_page(slack)
