"""Each common task works from an empty folder by its page: silent on a healthy chat, loud on a broken one.

The tests start the commands that cron, systemd, Compose and CI would start. They change only
addresses, paths and secrets. With `-s`, they print what Slack got.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.deploy.manifests import DEPLOY
from tests.docs.reader import missing
from tests.docs.task import Task, blocks, page_text, variables
from tests.outputs.receiver import Receiver
from tests.support.jaeger import new_jaeger
from tests.support.ports import free_port
from tests.support.proving import (
    CANARY,
    HANG_S,
    ROOT,
    Cluster,
    canary_running,
    cluster_running,
    invoke,
    wait_until,
)

pytestmark = [pytest.mark.e2e, pytest.mark.long]

NET = 214
HEALTHY_S = 30
SILENT_PEER_PAGES_S = 180
FAILURE_LINES = (
    "PAGE us-east: 22% of messages do not arrive, since 11:28:04 UTC",
    "✗ receive  12 of 54 missing",
)
DEPLOY_LINES = (
    "Where: messages sent through us-east-2 to clients of other nodes. The other tests work.",
    "Changed: us-east-2 got build local-fanout ...",
    "Next: roll back local-fanout.",
)
LINKS_LINE = "live page · trace 1 · trace 2 · trace 3 · all failed traces · runbook"


def shown_lines(message: dict[str, Any]) -> Iterator[str]:
    for block in message["blocks"]:
        if "text" in block:
            yield block["text"]["text"]
        yield from (field["text"].replace("\n", " ") for field in block.get("fields", ()))


class Slack(Receiver):
    def texts(self, beginning: str = "") -> list[str]:
        """Return the messages as Slack's blocks have them, with a line for each field."""
        texts = ["\n".join(shown_lines(request.json)) for request in self.requests]
        return [text for text in texts if text.startswith(beginning)]

    def check_only_test_alert(self) -> None:
        (text,) = self.texts()
        assert "A test alert of the fleet production" in text

    def wait_page(self, *lines: str) -> str:
        """Return the only page, which must show the failure and then these lines."""
        (page,) = wait_until(lambda: self.texts("PAGE"))
        assert not missing(FAILURE_LINES + lines, re.sub(r"<[^|]*\|([^>]*)>", r"\1", page)), page
        return page


@pytest.fixture
def slack() -> Iterator[Slack]:
    with Slack() as slack:
        yield slack
    print(*slack.texts(), sep="\n\n")


@pytest.fixture
def chat(tmp_path: Path) -> Iterator[Cluster]:
    with cluster_running(tmp_path / "chat", NET, "--regions", "us-east") as cluster:
        yield cluster


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty folder on a machine that has `canary` on its PATH."""
    monkeypatch.setenv("PATH", str(CANARY.parent), prepend=os.pathsep)
    (tmp_path / "empty").mkdir()
    return tmp_path / "empty"


@pytest.fixture
def stand_ins(chat: Cluster, slack: Slack, folder: Path) -> dict[str, object]:
    nodes = enumerate(chat.nodes("us-east").values(), 1)
    port = free_port()
    return {
        **{f"https://chat-{number}.example.com": node["url"] for number, node in nodes},
        "YOUR-API-KEY": chat.ready["api_key"],
        "YOUR-API-SECRET": chat.secret,
        "YOUR-SLACK-WEBHOOK-URL": slack.url,
        "https://example.com": slack.url,
        '":9464"': f'"127.0.0.1:{port}"',
        "localhost:9464": f"127.0.0.1:{port}",
        "/opt/canary/bin": CANARY.parent,
        "/etc/canary": folder,
        "/etc/cron.d": folder / "cron.d",
        "/var/lib": folder / "state",
    }


def deploy(chat: Cluster, build: str) -> None:
    chat.order("deploy", "--build", build, "--node", "us-east-2")


def shell(script: str, folder: Path, **environ: str) -> subprocess.CompletedProcess[str]:
    command = ["/bin/sh", "-c", script]
    return subprocess.run(command, cwd=folder, env=os.environ | environ, capture_output=True, text=True)


def set_variables(monkeypatch: pytest.MonkeyPatch, environ: dict[str, str]) -> None:
    for name, value in environ.items():
        monkeypatch.setenv(name, value)


def watch_healthy_chat(task: Task, slack: Slack, agents: list[str], for_s: float = HEALTHY_S) -> None:
    wait_until(lambda: invoke("status", *map(task.local, agents), cwd=task.folder).code == 0)
    time.sleep(for_s)
    task.type_commands()
    slack.check_only_test_alert()


def test_cron(chat, slack, folder, stand_ins):
    task = Task("schedule", folder, stand_ins | {"runuser -u canary -- ": ""})
    task.type_commands()
    crontab = task.read("cron.d/canary")
    job = crontab.splitlines()[-1].split(maxsplit=6)[-1]
    healthy = shell(job, folder, **variables(crontab))
    assert (healthy.returncode, healthy.stdout, healthy.stderr) == (0, "", "")
    slack.check_only_test_alert()

    deploy(chat, "local-fanout")
    broken = shell(job, folder, **variables(crontab))
    assert broken.returncode == 1
    assert "do not arrive" in broken.stdout
    slack.wait_page("Where: messages sent through us-east-2 to clients of other nodes...")


def test_two_regions(chat, slack, folder, stand_ins):
    addresses = {region: f"127.0.0.1:{free_port()}" for region in ("us", "eu")}
    stand_ins |= {f"{region}.example.com:9464": address for region, address in addresses.items()}
    with ExitStack() as stack:
        agents = {}
        for region, address in addresses.items():
            home = folder / region
            machine = {"/etc/canary": home, "${STATE_DIRECTORY}": home, '":9464"': f'"{address}"'}
            task = Task("several-regions", home, stand_ins | machine | {"%i": region})
            unit = variables(task.local((DEPLOY / "systemd/canary@.service").read_text()))
            secrets, command = variables(task.read(unit["EnvironmentFile"])), shlex.split(unit["ExecStart"])
            agent = canary_running(program=command, out=home / "log", cwd=home, environ=secrets)
            agents[region] = stack.enter_context(agent)
        urls = [f"http://{address}" for address in addresses.values()]
        watch_healthy_chat(task, slack, urls, SILENT_PEER_PAGES_S + HEALTHY_S)

        deploy(chat, "local-fanout")
        slack.wait_page(*DEPLOY_LINES)
        deploy(chat, "good-1")
        wait_until(lambda: slack.texts("RESOLVED"), 3 * HANG_S)
        assert len(slack.texts("PAGE")) == 1

        assert agents["us"].end(signal.SIGTERM) == 0
        wait_until(lambda: slack.texts("PAGE the agent in us has not answered"), SILENT_PEER_PAGES_S + HANG_S)
        deploy(chat, "local-fanout")
        wait_until(lambda: len(slack.texts("PAGE us-east")) == 2)


def test_gate_in_ci(chat, folder, stand_ins):
    task = Task("gate", folder, stand_ins)
    (folder / "deploy-node").write_text(
        f'#!/bin/sh\n{sys.executable} -m cluster deploy --state {chat.state} --node "$1" --build "$2"\n'
    )
    (folder / "deploy-node").chmod(0o755)
    task.type_commands()

    *_, rollout, upload = yaml.safe_load(task.read(".github/workflows/rollout.yml"))["jobs"]["rollout"][
        "steps"
    ]
    assert rollout["run"] == yaml.safe_load(task.read(".gitlab-ci.yml"))["rollout"]["script"][-1]
    assert len(list(folder.glob(upload["with"]["path"]))) == 3
    environ = {"NEW": "lost", "OLD": "good-2", "US_EAST_SECRET": chat.secret}
    assert environ.keys() == rollout["env"].keys()
    assert shell(rollout["run"], folder, **environ).returncode == 1
    assert shell("canary check", folder, **environ).returncode == 0


def test_from_an_alert_to_jaeger(chat, slack, folder, stand_ins, monkeypatch):
    jaeger = new_jaeger(folder)
    stand_ins |= {"http://jaeger:4318": jaeger.otlp_url, "http://localhost:16686": jaeger.query_url}
    stand_ins["{trace_id}"] = "{trace_id}#jaeger"  # this Jaeger has another port
    shutil.copytree(DEPLOY / "compose", folder, dirs_exist_ok=True)
    task = Task("traces", folder, stand_ins | {"docker compose exec canary ": ""})
    service = yaml.safe_load(task.local(task.read("compose.yaml")))["services"]["canary"]
    set_variables(monkeypatch, variables(task.read(service["env_file"])) | service["environment"])
    with jaeger.running(), canary_running(*service["command"], out=folder / "log", cwd=folder):
        jaeger.wait_traces("canary-here")
        watch_healthy_chat(task, slack, ["http://localhost:9464"])
        deploy(chat, "local-fanout")
        page = slack.wait_page(*DEPLOY_LINES, LINKS_LINE)
        (trace_id,) = re.findall(rf"<{jaeger.query_url}/trace/(\w+)#jaeger\|trace 1>", page)
        spans = wait_until(lambda: jaeger.trace(trace_id))["spans"]
    tags = [{tag["key"]: tag["value"] for tag in span["tags"]} for span in spans]
    failed = {"canary.failed": True, "canary.route.sender.node": "us-east-2"}
    assert any(failed.items() <= span_tags.items() for span_tags in tags)


@pytest.mark.parametrize("way", ["From a clone", "Install", "From a wheel"])
def test_init_check_and_run_work_after_each_way_to_install(way, chat, tmp_path):
    """The first two ways install the last commit."""
    download, prefix = tmp_path / "download", tmp_path / "opt"
    download.mkdir()
    if way == "From a wheel":
        wheel = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", download]
        subprocess.run(wheel, cwd=ROOT, check=True)
        shutil.copy(DEPLOY / "requirements.lock", download)
    text = (page_text("../start") + page_text("operate")).replace("/opt/canary", str(prefix))
    _, install = blocks(text.partition(f"## {way}")[2])[0]
    done = shell(f"set -e\n{install}".replace("URL_OF_THIS_REPOSITORY", ROOT.as_uri()), download)
    assert done.returncode == 0, done.stderr
    assert (prefix / "bin/canary").exists()
    shutil.rmtree(download)

    _, first_steps = blocks(text.partition("## Try it")[2])[0]
    urls = " ".join(node["url"] for node in chat.nodes("us-east").values())
    login = f"--driver stream --api-key {chat.ready['api_key']} --secret-file {chat.ready['secret_file']}"
    done = shell(f"set -e\n{first_steps}".replace("canary init", f"canary init {urls} {login}"), tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "no incident" in done.stderr
