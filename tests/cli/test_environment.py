"""An environment variable that a library cannot read as a number is one error."""

import os
import subprocess
import sys

import pytest

from tests.support.rollout import write_rollout

SHARD = '[shards.chat]\ndriver = "centrifugo"\nurl = "http://127.0.0.1:1"\nsecret = "s"\n'
EXPORT = ["trace", "--last-failed", "--journal", "canary.sqlite", "--send", "http://127.0.0.1:1"]


@pytest.mark.parametrize(
    ("variable", "arguments"),
    [("WEBSOCKETS_MAX_LOG_SIZE", ["check"]), ("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", EXPORT)],
)
def test_a_variable_that_a_library_cannot_read_is_one_error(tmp_path, variable, arguments):
    (tmp_path / "regions.toml").write_text(SHARD)
    write_rollout(tmp_path / "canary.sqlite", 30)
    done = subprocess.run(
        [sys.executable, "-m", "canary", *arguments],
        cwd=tmp_path,
        env=os.environ | {variable: "16k"},
        capture_output=True,
        text=True,
        check=False,
    )
    (line,) = done.stderr.splitlines()
    assert done.returncode == 2
    assert "16k" in line
    assert variable in line
    assert line.endswith("correct or unset it")


def test_such_a_variable_in_the_env_file_is_the_same_error(tmp_path):
    (tmp_path / "secrets").write_text("WEBSOCKETS_MAX_LOG_SIZE=16k\n")
    command = [sys.executable, "-m", "canary", "run", "--env-file", "secrets"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.startswith("canary: WEBSOCKETS_MAX_LOG_SIZE: ")) == (2, True)
