"""The gate skips nothing: there, a test fails if the machine lacks what it needs."""

import os
import subprocess
import sys

import pytest

from tests.support.proving import HANG_S, ROOT

TESTS = """
import pytest

@pytest.mark.skipif(True, reason="needs root")
def test_with_a_mark(): ...

def test_with_a_call():
    pytest.skip("needs npm")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("forbids", "code", "summary"), [("", 0, "2 skipped"), ("1", 1, "1 failed, 1 error")]
)
def test_a_skip_fails_only_where_it_is_forbidden_and_keeps_its_reason(tmp_path, forbids, code, summary):
    (tmp_path / "test_needs.py").write_text(TESTS)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-ra", "-p", "tests.conftest", "test_needs.py"],
        cwd=tmp_path,
        env=os.environ | {"CANARY_FORBID_SKIPS": forbids, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""},
        capture_output=True,
        text=True,
        timeout=HANG_S,
    )
    assert done.returncode == code, done.stdout + done.stderr
    assert all(text in done.stdout for text in (summary, "needs root", "needs npm")), done.stdout
