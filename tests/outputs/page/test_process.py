"""The process that renders pages, as the agent uses it."""

import os
import signal
import sys
from contextlib import asynccontextmanager

import msgspec
import pytest
import trio
import trio.testing

from canary.outputs.page import process as process_module
from canary.outputs.page.process import ANSWER_S, IDLE_S, RESTART_S, WAITING_MAX, AnswerHead, PageProcess
from tests.outputs.page.states import HEALTHY
from tests.outputs.report.outages import journal_of, outage
from tests.support.proving import HANG_S


@pytest.fixture
def journal(tmp_path):
    with journal_of(tmp_path, outage()):
        yield tmp_path / "canary.sqlite"


@asynccontextmanager
async def running(journal, say=print):
    process = PageProcess(journal, say)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(process.run)
        yield process
        nursery.cancel_scope.cancel()


async def is_gone(pid):
    with trio.fail_after(HANG_S):
        while os.path.exists(f"/proc/{pid}"):  # noqa: ASYNC110, ASYNC240 - a process gives no signal
            await trio.sleep(0.02)
    return True


@pytest.mark.slow
async def test_many_requests_at_once_get_their_own_answers(journal):
    async with running(journal) as process:
        assert process._process is None  # no request was made yet
        answers = {}

        async def ask(path, query):
            answers[path, query] = await process.ask(path, query, HEALTHY)

        async with trio.open_nursery() as nursery:
            for path, query in [
                ("/", ""),
                ("/heartbeats", ""),
                ("/page.js", ""),
                ("/runbook", "kind=late"),
            ] * 3:
                nursery.start_soon(ask, path, query)
        assert b"All is well" in answers["/", ""].body
        assert b"With a failure" in answers["/heartbeats", ""].body
        assert b"stream.js" in answers["/page.js", ""].body
        assert b"late: messages arrive late" in answers["/runbook", "kind=late"].body
        policy, *others = answers["/", ""].headers
        assert policy[1].startswith("default-src 'none'")
        assert others == [
            ("x-content-type-options", "nosniff"),
            ("referrer-policy", "no-referrer"),
            ("cache-control", "no-store"),
        ]
        bug = await process.ask("/no-such-page", "", HEALTHY)
        assert (bug.status, bug.content_type, bug.body[-1:]) == (500, "text/plain; charset=utf-8", b"\n")
        pid = process._process.pid
    assert await is_gone(pid)


def test_an_answer_is_complete_however_a_pipe_divides_it():
    sent = b"".join(
        msgspec.json.encode(AnswerHead(number, 200, "text/plain", "", 4)) + b"\na\nb\n" for number in (1, 2)
    )
    received, answers = bytearray(), []
    for byte in sent:
        received.append(byte)
        answers.append(process_module._take_answer(received))
    assert [(number, answer.body) for number, answer in filter(None, answers)] == [
        (1, b"a\nb\n"),
        (2, b"a\nb\n"),
    ]


WORKER = f"""#!/bin/sh
exec '{sys.executable}' -S -u -c '
import json, sys
for line in sys.stdin:
    number = json.loads(line)["number"]
    print(json.dumps(dict(number=number, status=200, content_type="", policy="", size=200_000)))
    print("x" * 199_999)
'
"""


@pytest.fixture
def plain_worker(tmp_path, monkeypatch):
    """Return the path of a journal, whose process starts at once.

    Each of its answers is larger than a pipe.
    """
    python = tmp_path / "python"
    python.write_text(WORKER)
    python.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(python))
    return tmp_path / "none"


async def until_end_is_noticed(process):
    with trio.fail_after(HANG_S):
        while process._process is not None:  # noqa: ASYNC110 - it gives no signal
            await trio.sleep(0.01)


async def skip(clock, duration_s):
    await trio.testing.wait_all_tasks_blocked()
    clock.jump(duration_s)
    await trio.testing.wait_all_tasks_blocked()


async def test_a_killed_process_is_replaced(plain_worker, clock):
    async with running(plain_worker) as process:
        assert len((await process.ask("/", "", HEALTHY)).body) == 200_000
        pid = process._process.pid
        os.kill(pid, signal.SIGKILL)
        assert await is_gone(pid)
        await until_end_is_noticed(process)
        await skip(clock, RESTART_S)
        assert (await process.ask("/", "", HEALTHY)).status == 200


async def test_a_process_that_does_not_answer_is_killed(plain_worker, clock, nursery):
    async with running(plain_worker) as process:
        assert (await process.ask("/", "", HEALTHY)).status == 200
        pid = process._process.pid
        os.kill(pid, signal.SIGSTOP)
        nursery.start_soon(skip, clock, ANSWER_S)
        assert (await process.ask("/heartbeats", "", HEALTHY)).status == 503
        await trio.sleep(0.1)
        assert process._process.pid == pid  # a search may only be waiting for another one
        nursery.start_soon(skip, clock, ANSWER_S)
        answer = await process.ask("/", "", HEALTHY)
        assert (answer.status, answer.body) == (503, b"the page could not be made; try again\n")
        assert await is_gone(pid)


async def test_an_idle_process_ends_and_starts_again(plain_worker, clock):
    async with running(plain_worker) as process:
        assert (await process.ask("/page.css", "", HEALTHY)).status == 200
        pid = process._process.pid
        await skip(clock, IDLE_S)  # returns only if no task of the agent is busy
        assert await is_gone(pid)
        await until_end_is_noticed(process)
        assert (await process.ask("/page.css", "", HEALTHY)).status == 200


async def test_too_many_requests_are_refused(tmp_path, nursery):
    process = PageProcess(tmp_path / "none", print)
    for _ in range(WAITING_MAX):
        nursery.start_soon(process.ask, "/", "", HEALTHY)
    await trio.testing.wait_all_tasks_blocked()
    answer = await process.ask("/", "", HEALTHY)
    assert (answer.status, answer.body) == (503, b"too many requests are waiting; try again later\n")


async def test_a_process_that_cannot_start_is_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "executable", "/nowhere/python")
    said = []
    async with running(tmp_path / "none", said.append) as process:
        assert (await process.ask("/", "", HEALTHY)).status == 503
    assert said == [
        (
            "page: the process that renders pages cannot start: [Errno 2] No such file or directory: "
            "'/nowhere/python'"
        )
    ]
