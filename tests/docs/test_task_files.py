"""The files on the how-to pages are the shipped ones, and canary accepts them without a warning."""

import pytest
import yaml

from tests.deploy.manifests import DEPLOY
from tests.docs.task import Task, files, page_text, variables
from tests.support.ports import free_port
from tests.support.proving import invoke


@pytest.mark.parametrize(
    ("page", "name", "shipped"),
    [
        ("schedule", "/etc/cron.d/canary", "cron/canary"),
        ("gate", "rollout.sh", "ci/rollout.sh"),
        ("gate", ".github/workflows/rollout.yml", "ci/github-rollout.yml"),
        ("gate", ".gitlab-ci.yml", "ci/gitlab-rollout.yml"),
        ("traces", "regions.toml", "compose/regions.toml"),
    ],
)
def test_a_page_shows_the_whole_shipped_file(page, name, shipped):
    assert files(page_text(page))[name] == (DEPLOY / shipped).read_text()


@pytest.mark.usefixtures("rough_promises")
@pytest.mark.parametrize("page", ["schedule", "several-regions", "kubernetes", "traces"])
def test_the_configuration_of_an_agent_causes_no_warning(page, tmp_path):
    stand_ins = {
        "/etc/canary": tmp_path,
        "/etc/cron.d": tmp_path,
        "# control = ": "control = ",  # the reader names a server
        "example.com": "example.invalid",
        ":9464": f":{free_port()}",
        "YOUR-SLACK-WEBHOOK-URL": "https://slack.invalid/hook",
    }
    task = Task(page, tmp_path, stand_ins)
    if page == "kubernetes":
        (tmp_path / "regions.toml").write_text(yaml.safe_load(task.read("values.yaml"))["config"])
    done = invoke("config", "--json", cwd=tmp_path, **variables(task.read("secrets")))
    assert (done.code, done.stderr) == (0, "")
    assert done.json["warnings"] == []
