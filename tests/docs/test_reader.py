"""The commands of the documentation have the results on the page, and the test that checks it detects
differences.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.reader import Astray, follow, missing, steps
from tests.support.jaeger import want_binary
from tests.support.proving import ROOT

FOLLOWED = ("examples/test-cluster/README.md", "docs/start.md", "docs/contributing/cluster.md")
"""Pages whose ```console blocks are run, one after the other. To test a how-to, add it here."""

UNTRIED = {
    "python3 -m venv": "test_tasks.py installs from the git URL",
    "pip install git+": "test_tasks.py installs from the git URL",
    "canary init": "examples/test-cluster/README.md runs it",
    "canary check": "docs/start.md runs it",
    "canary run": "docs/start.md runs it",
    "make demo-jaeger": "docs/contributing/cluster.md runs its steps",
    "make demo": "docs/contributing/cluster.md runs it",
    "make test": "the first step of .ci/run",
}
"""The commands of the README that are not run here -> the reason."""


def written(place: Path, *lines: str) -> Path:
    page = place / "page.md"
    page.write_text("\n".join(lines) + "\n")
    return page


def test_commands_must_succeed_with_the_output_on_the_page(tmp_path):
    page = written(
        tmp_path, "```console", "$ echo one; echo 'took 2.5 s'", "one", "took 3 s", "$ false  # exit 1", "```"
    )
    follow(page, tmp_path)


@pytest.mark.parametrize(
    ("lines", "why"),
    [
        (["$ false"], "exits with 1, not 0"),
        (["$ true # exit 1"], "exits with 0, not 1"),
        (["$ echo one", "two"], "does not say: two"),
        (["$ echo one; echo two", "two", "one"], "does not say: one"),
        (["$ echo node-1", "node-2"], "does not say: node-2"),
    ],
)
def test_a_difference_from_the_page_is_reported_with_its_place(tmp_path, lines, why):
    with pytest.raises(Astray, match=why) as astray:
        follow(written(tmp_path, "# Page", "", "```console", *lines, "```"), tmp_path)
    assert "page.md:3: " in str(astray.value)


def test_only_console_blocks_are_run(tmp_path):
    page = written(tmp_path, "```sh", "$ false", "```", "", "    $ false", "", "```text", "$ false", "```")
    assert not list(steps(page))


def test_a_command_in_another_terminal_runs_until_ctrl_c(tmp_path):
    block = "```console terminal=other"
    waits = [
        "$ echo 1 begun; while [ ! -e go ]; do sleep 0.1; done; echo gone; exec sleep 60",
        "2 begun",
        "```",
    ]
    page = written(tmp_path, block, *waits, "```console", "$ touch go", "```", block, "gone", "^C", "```")
    follow(page, tmp_path)


def test_directory_and_variables_belong_to_one_terminal(tmp_path):
    (tmp_path / "below").mkdir()
    page = written(
        tmp_path,
        "```console",
        "$ cd below",
        "$ export X=1",
        '$ test "$X" = 1 && basename $PWD',
        "below",
        "```",
        "```console terminal=other",
        "$ test -d below && echo ${X:-unset}; sleep 60",
        "unset",
        "```",
    )
    follow(page, tmp_path)


def test_numbers_times_ids_and_bars_may_differ_and_words_may_not():
    said = "since 2027-01-02 03:04:05Z  took  12 ms\x1b[0m\r\nid 0a1b2c3d4e5f.us-east-1.7 ████▎ 9%\r\n"
    assert not missing(("since 2026-11-22 19:44:18Z took 7.5 ms", "id ffffffff0.us-east-1.12 ▏ 100%"), said)
    assert not missing(("since ... ms", "...", "id ..."), said)
    assert missing(("since 2026-11-22 19:44:18Z took 7.5 s",), said)
    assert missing(("id ffffffff0.us-east-2.12 ▏ 100%",), said)


def test_every_command_of_the_readme_that_is_not_run_has_a_reason():
    blocks = re.findall(r"^```sh\n(.*?)^```", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL)
    for command in "".join(blocks).splitlines():
        assert command.startswith(tuple(UNTRIED)), f"README.md: `{command}` is not tested"


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Return a new folder with the files of this repository and the Python environment that `make`
    creates.
    """
    place = tmp_path / "canary"
    listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.run(listed, cwd=ROOT, capture_output=True, check=True).stdout.split(b"\0"):
        source = ROOT / os.fsdecode(name)
        if name and source.is_file():
            (place / os.fsdecode(name)).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, place / os.fsdecode(name))
    (place / ".venv").symlink_to(sys.prefix)
    (place / ".jaeger").symlink_to(ROOT / ".jaeger")
    for name in ("pyproject.toml", "requirements.lock", "tools/locks/uv.lock"):
        os.utime(place / name, (0, 0))  # older than what was installed from them
    return place


@pytest.mark.e2e
@pytest.mark.parametrize("page", FOLLOWED)
def test_all_commands_of_a_page_have_the_documented_results(page, checkout, monkeypatch):
    if any(step.command == "make jaeger" for step in steps(checkout / page)):
        want_binary()
    monkeypatch.setenv("JAEGER_RELEASE_URL", (checkout / "no-release").as_uri())
    monkeypatch.setenv("PYTHONPATH", str(checkout))
    follow(checkout / page, checkout)
