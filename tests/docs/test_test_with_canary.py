"""The tests on the page about testing with canary pass, and its table of faults names builds that exist."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from canary.testing import memory
from tests.support.proving import ROOT

PAGE = ROOT / "docs" / "howto" / "test-with-canary.md"


@pytest.mark.slow
def test_the_tests_on_the_page_pass(tmp_path: Path):
    fences = [token for token in MarkdownIt().parse(PAGE.read_text()) if token.type == "fence"]
    names = ("regions.toml", "test_detection.py", "test_driver.py")
    for name, fence in zip(names, fences, strict=True):
        (tmp_path / name).write_text(fence.content)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "."]
    environ = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    ran = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout
    assert "4 passed" in ran.stdout


def test_every_build_in_the_table_can_be_made():
    builds = re.findall(r"\| `(Build\(.*\)|[A-Z_]+)` \|", PAGE.read_text())
    assert len(builds) == 6
    for build in builds:
        assert isinstance(eval(build, vars(memory)), memory.Build)
