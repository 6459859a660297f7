"""The page process on its own, at the other end of its pipes."""

import os
import subprocess
import sys
import time

import msgspec
import pytest
from msgspec.structs import replace

from canary.journal import open_journal
from canary.outputs.page.process import AnswerHead, Question
from tests.outputs.page.states import HEALTHY
from tests.outputs.records import closed, heartbeat
from tests.proving import HANG_S, wait_until


def asked(journal, *questions):
    """Return the answers of a new process, which ends when its input does."""
    lines = b"".join(msgspec.json.encode(question) + b"\n" for question in questions)
    command = [sys.executable, "-m", "canary.outputs.page.worker", str(journal)]
    done = subprocess.run(command, input=lines, capture_output=True, timeout=HANG_S, check=True)
    rest, answers = done.stdout, {}
    while rest:
        line, _, rest = rest.partition(b"\n")
        head = msgspec.json.decode(line, type=AnswerHead)
        answers[head.number] = head, rest[: head.size]
        rest = rest[head.size :]
    return answers, done.stderr.decode()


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


def test_a_bug_in_one_page_is_reported_and_does_not_affect_other_pages(tmp_path):
    questions = [Question(1, "/not-a-page", "", HEALTHY), Question(2, "/", "", HEALTHY)]
    answers, complaints = asked(tmp_path / "none", *questions)
    head, body = answers[1]
    assert (head.status, head.content_type) == (500, "text/plain; charset=utf-8")
    assert body.startswith(b"This page failed because of a bug: KeyError in canary.outputs.page.views:")
    assert complaints.startswith("canary: the page /not-a-page failed because of a bug: KeyError")
    assert answers[2][0].status == 200
