"""`canary demo` pages for its simulated chat and sees it recover. `test_install.py` runs it from a wheel."""

import re
import socket

import pytest

from tests.cli.virtual_time import invoke_in_virtual_time
from tests.support.proving import invoke


@pytest.mark.slow
def test_the_demo_pages_for_the_broken_node_then_resolves_and_leaves_no_file(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    done = invoke_in_virtual_time("demo", cwd=tmp_path)
    assert done.code == 0, done.stdout + done.stderr
    assert "simulated" in done.complaints[0]
    assert re.search(r"http://127\.0\.0\.1:[1-9]\d*/$", done.complaints[1])
    assert re.search("Deploying.*PAGE.*roll back local-fanout.*Rolling.*RESOLVED", done.stdout, re.DOTALL)
    assert re.search("RESOLVED.*\n# .*local-fanout", done.stdout, re.DOTALL), "the report is missing"
    assert list(tmp_path.iterdir()) == []


def test_an_address_in_use_is_reported_before_the_demo_begins():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        done = invoke("demo", "--listen", f"127.0.0.1:{taken.getsockname()[1]}")
    assert (done.code, done.stdout) == (2, "")
    assert "Address already in use" in done.stderr
