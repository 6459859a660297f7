"""Fixtures that run the real Jaeger and the real Chromium."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.browser import Browser, browser
from tests.support.jaeger import Jaeger, new_jaeger
from tests.support.jaeger_pages import running_with_pages
from tests.support.proving import ROOT


@pytest.fixture(scope="session")
def jaeger(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Jaeger]:
    """Yield a Jaeger that runs for the whole test session."""
    with new_jaeger(tmp_path_factory.mktemp("jaeger")).running() as jaeger:
        yield jaeger


@pytest.fixture(scope="module")
def jaeger_with_pages(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Jaeger]:
    with running_with_pages(tmp_path_factory.mktemp("jaeger")) as jaeger:
        yield jaeger


@pytest.fixture
def later_jaeger(tmp_path: Path) -> Jaeger:
    """Return a Jaeger that does not run yet."""
    return new_jaeger(tmp_path)


@pytest.fixture(scope="module")
def chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    """Yield a browser that is shared by the tests of a file."""
    installed = subprocess.run(
        [sys.executable, ROOT / "tools" / "chromium.py"], capture_output=True, text=True
    )
    assert installed.returncode == 0, installed.stdout + installed.stderr
    with browser(tmp_path_factory.mktemp("chromium") / "profile") as chromium:
        yield chromium
