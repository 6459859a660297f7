"""The page process on its own."""

import os
import subprocess
import sys
import time

import msgspec
import pytest
from msgspec.structs import replace

from canary.journal import open_journal
from canary.outputs.page.history import History
from canary.outputs.page.process import AnswerHead, Question
from canary.outputs.page.views import Views
from canary.outputs.page.worker import _answer
from tests.outputs.page.states import HEALTHY
from tests.outputs.records import closed, heartbeat
from tests.support.proving import HANG_S, wait_until


@pytest.mark.slow
def test_the_process_has_a_low_priority_and_reads_the_journal_while_it_waits(tmp_path):
    of = replace(heartbeat(), due_wall=time.time() - 60.0)
    with open_journal(tmp_path / "journal", "demo", of.due_wall - of.due_at) as journal:
        journal.append([replace(closed(of), heartbeat=of)])
    command = [sys.executable, "-m", "canary.outputs.page.worker", str(tmp_path / "journal")]
    question = msgspec.json.encode(Question(1, "/steps", "", HEALTHY)) + b"\n"

    def has_counted():
        process.stdin.write(question)
        process.stdin.flush()
        head = msgspec.json.decode(process.stdout.readline(), type=AnswerHead)
        return b">100%<" in process.stdout.read(head.size)

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        wait_until(has_counted)
        assert os.getpriority(os.PRIO_PROCESS, process.pid) > os.getpriority(os.PRIO_PROCESS, 0)
        process.stdin.close()
        assert process.wait(HANG_S) == 0


@pytest.mark.slow
def test_the_process_ends_without_a_traceback_if_its_agent_is_killed_during_a_request(tmp_path):
    command = [sys.executable, "-m", "canary.outputs.page.worker", str(tmp_path / "journal")]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe) as process:
        process.stdout.close()
        process.stdin.write(msgspec.json.encode(Question(1, "/", "", HEALTHY)) + b"\n")
        process.stdin.close()
        assert (process.stderr.read(), process.wait(HANG_S)) == (b"", 0)


def test_a_bug_in_one_page_is_reported_and_does_not_affect_other_pages(tmp_path, capsys):
    views = Views(tmp_path / "none", History(tmp_path / "none"))
    broken = _answer(views, Question(1, "/not-a-page", "", HEALTHY))
    assert (broken.status, broken.content_type) == (500, "text/plain; charset=utf-8")
    assert broken.body.startswith(
        b"This page failed because of a bug: KeyError in canary.outputs.page.views:"
    )
    assert capsys.readouterr().err.startswith(
        "canary: the page /not-a-page failed because of a bug: KeyError"
    )
    assert _answer(views, Question(2, "/", "", HEALTHY)).status == 200
