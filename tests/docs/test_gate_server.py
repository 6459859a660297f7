"""The server in the how-to runs unchanged, and gives the decision of the gate in the body or in the HTTP
status.
"""

import json
import os
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote, urlsplit

import pytest

from tests.support.proving import HANG_S, ROOT, wait_until

GATE = """\
#!/bin/sh
echo "$@" >> {log}
build=${{2#--candidate=}}
while test "$build" = good -a -e {log}.hold; do sleep 0.02; done
test "$build" = broken && exit 70
echo '{{"answer": "'"$build"'"}}'
case $build in good) exit 0;; bad) exit 1;; *) exit 3;; esac
"""
"""A stand-in for `canary gate`, whose answer depends on the name of the candidate.

It counts its calls, and a file can hold up one answer.
"""


@pytest.fixture
def server(tmp_path: Path) -> Iterator[str]:
    gate = tmp_path / "canary"
    gate.write_text(GATE.format(log=tmp_path / "asked"))
    gate.chmod(0o755)
    command = [sys.executable, ROOT / "docs" / "howto" / "gate_server.py", "0", "--shard", "east"]
    path = f"{tmp_path}:{os.environ['PATH']}"
    said = tmp_path / "said"
    with said.open("w") as out:
        process = subprocess.Popen(
            command, stdout=out, stderr=subprocess.DEVNULL, env=os.environ | {"PATH": path}
        )
    try:
        yield wait_until(lambda: said.read_text().strip(), within_s=HANG_S)
    finally:
        process.kill()
        process.wait()


def ask(url: str, body: bytes | None = None) -> tuple[int, bytes]:
    try:
        with urllib.request.urlopen(url, data=body, timeout=HANG_S) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()


def test_a_web_metric_reads_the_answer_and_a_webhook_the_status(server, tmp_path):
    for build, status in (("good", 200), ("bad", 409), ("other", 503), ("Synapse/1.98.0", 503)):
        for body, expected in ((None, 200), (b'{"name": "flagger"}', status)):
            code, said = ask(f"{server}/{build}", body)
            assert (code, json.loads(said)["answer"]) == (expected, build)
    assert "gate --candidate=good --json --shard east" in (tmp_path / "asked").read_text()


def test_a_gate_that_fails_to_run_is_inconclusive(server):
    assert ask(f"{server}/broken") == (200, b'{"answer": "inconclusive"}\n')
    assert ask(f"{server}/broken", b"")[0] == 503


def test_concurrent_requests_for_one_candidate_share_a_gate(server, tmp_path):
    (hold := tmp_path / "asked.hold").touch()
    connections = [HTTPConnection(urlsplit(server).netloc, timeout=HANG_S) for _ in range(4)]
    for connection in connections:
        connection.request("GET", "/good")
    ask(f"{server}/")  # the server accepts requests in their order, so those wait by now
    hold.unlink()
    for connection in connections:
        with closing(connection), connection.getresponse() as answer:
            assert answer.status == 200
    assert (tmp_path / "asked").read_text().count("good") == 1


@pytest.mark.slow
def test_any_name_of_a_build_reaches_the_gate_as_its_candidate(server):
    for build in ("6.9.1 OSS", "1.0+a (b=1, c)", "sha256:ab@1~2", "größe?#50%", "--shard", "_next"):
        assert json.loads(ask(f"{server}/{quote(build)}")[1])["answer"] == build


def test_a_path_that_is_not_a_build_starts_no_gate(server, tmp_path):
    assert ask(f"{server}/a%00b")[0] == 404
    assert ask(f"{server}/")[0] == 404
    assert not (tmp_path / "asked").exists()
