"""Selects the quick tests by default, and divides the tests among the workers of xdist.

Property tests draw the same examples each time and have no time limit of their own, so that a change alone
decides whether they pass. `make properties` tries ten times as many. To draw others:
`pytest --hypothesis-profile=default`.
"""

import gc
import os
from collections.abc import Generator
from typing import Any
from uuid import uuid4

import pytest
from hypothesis import HealthCheck, settings
from xdist.scheduler import LoadScopeScheduling

from tests.support.shares import rank_of, share_of
from tools import heavy_tests

for profile, examples in (("repeatable", 10), ("thorough", 100)):
    settings.register_profile(
        profile,
        max_examples=examples,
        derandomize=True,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
settings.load_profile("repeatable")

os.environ.setdefault(
    "GRPC_VERBOSITY", "NONE"
)  # as canary does, but the collectors of tests load gRPC earlier

MINUTES_MARKS = ("bench", "catalogue", "e2e", "kubernetes", "sdk", "servers", "slow")
"""Marks of tests that can take many minutes."""

MINUTES_HANG_S = 2400
"""Only a test that hangs takes longer, even if the machine is busy."""


@pytest.fixture(autouse=True)
def state_folder(monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep the refused logins that checks count apart from those of other tests, and of the user."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path_factory.getbasetemp() / f"state-{uuid4().hex}"))


def pytest_configure(config: pytest.Config) -> None:
    """Select the tests of `make test`, unless the command line has paths or `-m`."""
    if config.args_source is not pytest.Config.ArgsSource.ARGS and not config.option.markexpr:
        config.option.markexpr = f"not (heavy or {' or '.join(MINUTES_MARKS)})"
    config.addinivalue_line("markers", "heavy: listed in tests/heavy.txt (make test-heavy)")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Collect no garbage meanwhile, because nearly all new objects stay."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # before pytest groups the tests by their fixtures
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    heavy = set(heavy_tests.LIST.read_text().splitlines())
    for item in items:
        if item.nodeid.partition("::")[0] in heavy or item.nodeid.partition("[")[0] in heavy:
            item.add_marker(pytest.mark.heavy)
        if any(mark.name in MINUTES_MARKS for mark in item.iter_markers()):
            item.add_marker(pytest.mark.timeout(MINUTES_HANG_S))
    if not hasattr(config, "workerinput"):  # a single process keeps the order of the command line
        return
    items.sort(key=lambda item: rank_of(item.nodeid))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """With CANARY_FORBID_SKIPS, which the gate sets, fail a test that this machine cannot run."""
    report = yield
    if isinstance(report.longrepr, tuple) and os.environ.get("CANARY_FORBID_SKIPS"):
        _, _, reason = report.longrepr
        report.outcome, report.longrepr = "failed", f"{reason}\nCANARY_FORBID_SKIPS makes this a failure."
    return report


@pytest.fixture
def rough_promises(monkeypatch: pytest.MonkeyPatch) -> None:
    """Estimate the times of alerts from few simulated losses.

    The usual number takes most of the time of `canary config`.
    """
    monkeypatch.setattr("canary.judge.detector.promise.RUNS", 2)
    monkeypatch.setattr("canary.judge.detector.promise.RUNS_MIN", 2)


class ByPlace(LoadScopeScheduling):
    def _split_scope(self, nodeid: str) -> str:
        return share_of(nodeid)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByPlace:
    return ByPlace(config, log)
