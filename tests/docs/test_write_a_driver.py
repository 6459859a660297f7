"""The how-to about drivers quotes its example driver, and the example package is found once it is
installed.
"""

import ast
import subprocess
import sys
from pathlib import Path
from textwrap import indent

import pytest
from markdown_it import MarkdownIt

from tests.support.proving import ROOT, canary, invoke
from tools.python_interface import names

PAGE = ROOT / "docs" / "howto" / "write-a-driver.md"
DRIVER = PAGE.with_name("acme_canary.py")


def blocks(language: str) -> list[str]:
    tokens = MarkdownIt().parse(PAGE.read_text())
    return [token.content for token in tokens if token.type == "fence" and token.info == language]


@pytest.mark.parametrize("block", blocks("python"), ids=lambda block: block.split("\n")[0].strip())
def test_every_quotation_is_in_the_source_of_the_driver(block):
    source = DRIVER.read_text()
    assert any(indent(block, " " * depth) in source for depth in range(0, 28, 4))


def test_the_example_uses_only_offered_names():
    tree = ast.parse(DRIVER.read_text())
    modules = {"drivers": "canary.drivers", "wire": "canary.wire"}
    used = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module.startswith("canary."):
            used |= {(node.module, alias.name) for alias in node.names}
        elif isinstance(node, ast.Attribute):
            assert not node.attr.startswith("_")
            if getattr(node.value, "id", None) in modules:
                used.add((modules[node.value.id], node.attr))
    assert used <= set(names("Write a driver"))


@pytest.mark.slow
def test_the_driver_package_of_the_how_to_is_found(tmp_path: Path):
    """`tests/servers/test_centrifugo.py` checks the driver on a real server."""
    package, site = tmp_path / "acme", tmp_path / "site"
    package.mkdir()
    project, regions = blocks("toml")
    (package / "pyproject.toml").write_text(project)
    (package / "acme_canary.py").write_text(DRIVER.read_text())
    (tmp_path / "regions.toml").write_text(regions)
    uv = (sys.executable, "-m", "uv", "pip", "install", "-q", "--python", sys.executable)
    alone = ("--no-deps", "--no-build-isolation", "--offline")
    subprocess.run([*uv, *alone, "--target", site, package], check=True)
    without = invoke("config", cwd=tmp_path, ACME_SECRET="x" * 32)
    assert (without.code, "shards.production.driver" in without.stderr) == (2, True)
    found = canary("config", cwd=tmp_path, ACME_SECRET="x" * 32, PYTHONPATH=str(site))
    assert found.code == 0, found.stderr
    assert "production" in found.stdout
