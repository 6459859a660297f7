"""The workers of `make test` lose no failure and no fixture."""

import subprocess
import sys

import pytest

from tests.support.proving import HANG_S


@pytest.mark.parametrize(
    ("sources", "shown"),
    [
        (
            [
                "def test(): assert [1] == [2]",
                "def test(nothing): ...",
                "import nothing",
                "def test(own): ...",
            ],
            ["At index 0 diff: 1 != 2", "1 failed, 1 passed, 2 errors"],
        ),
        (["import os\ndef test(): os._exit(0)"], ["a worker has crashed"]),
    ],
)
def test_a_failure_an_error_and_a_crash_fail_the_run(tmp_path, sources, shown):
    (folder := tmp_path / "cases").mkdir()
    (folder / "conftest.py").write_text("import pytest\nown = pytest.fixture(lambda: 1, name='own')")
    for number, source in enumerate(sources):
        (folder / f"test_{number}.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "-q", "--disable-plugin-autoload", "-p", "tests.workers"]
    done = subprocess.run([*command, folder], cwd=tmp_path, capture_output=True, text=True, timeout=HANG_S)
    assert done.returncode == 1
    assert all(text in done.stdout for text in shown), done.stdout
