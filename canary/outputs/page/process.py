"""Runs the process that reads the journal and renders the live page, and passes requests to it.

A process of its own, because an agent that reads its journal in a thread would hold up its own event loop:
Python runs one thread at a time. The process starts with the first request and ends when there was none for
IDLE_S, so an agent without viewers pays nothing.
"""

import subprocess
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path

import msgspec
import trio

from canary.errors import innermost_errors
from canary.http.server import HttpResponse
from canary.outputs.status.agent_status import AgentStatus
from canary.outputs.text import json_text

IDLE_S = 300.0
"""The process ends when there was no request for this time."""
ANSWER_S = 30.0
"""A request without an answer after this time is given up, and the process is started anew.

Searches end by themselves much earlier.
"""
SEARCHES = frozenset({"/cell", "/heartbeats", "/heartbeat", "/incident"})
"""The pages that search the journal. A thread of the process answers them one after the other."""
WAITING_MAX = 50
"""Further requests are rejected while this many wait for an answer."""
RESTART_S = 2.0
"""Pause after a process that ended by itself, so that one that cannot start does not use up the CPU."""


class Question(msgspec.Struct, frozen=True):
    """A request that the agent passes to the page process."""

    number: int
    path: str
    query: str
    status: AgentStatus
    """The state of the agent at the time of the request."""


class PeerSettings(msgspec.Struct, frozen=True):
    """The agents that the live page shows beside its own."""

    fleet: str
    urls: tuple[str, ...]
    web_config: str = ""
    """The path of the agent's web configuration, whose certificate is trusted at peers too.

    Empty: there is none.
    """


class AnswerHead(msgspec.Struct, frozen=True):
    """The head of the page process's answer, sent as a line of JSON before the page itself."""

    number: int
    status: int
    content_type: str
    policy: str
    """The value of the header `Content-Security-Policy`."""
    size: int


@dataclass(slots=True)
class _WaitingRequest:
    """A request for a web page, and the response as soon as there is one."""

    answered: trio.Event = field(default_factory=trio.Event)
    response: HttpResponse | None = None


@dataclass(slots=True)
class PageProcess:
    """The process that renders an agent's pages. Call `run` in the background, and `ask` to get a page.

    `say` gets a line if the process cannot start. While it runs, the process asks `peers` for their state.
    """

    journal: Path
    say: Callable[[str], None]
    peers: PeerSettings | None = None
    _waiting: dict[int, _WaitingRequest] = field(default_factory=dict)
    _unsent: deque[bytes] = field(default_factory=deque)
    _asked: trio.Event = field(default_factory=trio.Event)
    """Set when there is something in `_unsent`."""
    _asked_at: float = -inf
    _number: int = 0
    _process: trio.Process | None = None

    async def ask(self, path: str, query: str, status: AgentStatus) -> HttpResponse:
        """Return the page for this URL and the agent's present `status`.

        It has status 503 if it is not ready within 30 s.
        """
        if len(self._waiting) >= WAITING_MAX:
            return _unavailable("too many requests are waiting; try again later")
        self._number += 1
        question, waiting = Question(self._number, path, query, status), _WaitingRequest()
        self._waiting[question.number] = waiting
        self._unsent.append(json_text(question).encode() + b"\n")
        self._asked.set()
        self._asked_at = trio.current_time()
        try:
            with trio.move_on_after(ANSWER_S) as answering:
                await waiting.answered.wait()
        finally:
            del self._waiting[question.number]
        # Searches wait for each other and end by themselves, so only another request shows that the process
        # hangs.
        if answering.cancelled_caught and path not in SEARCHES and self._process is not None:
            self._process.kill()
        return waiting.response or _unavailable("the page could not be made; try again")

    async def run(self) -> None:
        """Start the process at a request for a page, and stop it after IDLE_S without one.

        This runs until cancelled.
        """
        while True:
            await self._asked.wait()
            try:
                await self._run_once()
            except* OSError as errors:
                self.say(f"page: the process that renders pages cannot start: {innermost_errors(errors)[0]}")
            finally:
                self._give_up_requests()
            if trio.current_time() < self._asked_at + IDLE_S:
                await trio.sleep(RESTART_S)

    def _give_up_requests(self) -> None:
        self._unsent.clear()
        self._asked = trio.Event()
        for waiting in self._waiting.values():
            waiting.answered.set()

    async def _run_once(self) -> None:
        command = [sys.executable, "-m", "canary.outputs.page.worker", str(self.journal)]
        if self.peers is not None:
            command.append(json_text(self.peers))
        async with trio.open_nursery() as nursery:
            start = partial(
                trio.run_process,
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                check=False,
                start_new_session=True,  # Ctrl-C must reach only the agent, which ends this process itself
            )
            process = self._process = await nursery.start(start)
            nursery.start_soon(self._write_questions, process)
            nursery.start_soon(self._end_when_idle, process)
            try:
                await self._read_answers(process)
            finally:
                self._process = None
                await _close_pipes(process)
            nursery.cancel_scope.cancel()

    async def _write_questions(self, process: trio.Process) -> None:
        assert process.stdin is not None
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # the process has ended
            while True:
                await self._asked.wait()
                self._asked = trio.Event()
                while self._unsent:
                    await process.stdin.send_all(self._unsent.popleft())

    async def _read_answers(self, process: trio.Process) -> None:
        # Returns when the process closes its output.
        assert process.stdout is not None
        received = bytearray()
        while chunk := await process.stdout.receive_some():
            received += chunk
            while (answer := _take_answer(received)) is not None:
                number, response = answer
                if (waiting := self._waiting.get(number)) is not None:
                    waiting.response = response
                    waiting.answered.set()

    async def _end_when_idle(self, process: trio.Process) -> None:
        while True:
            await trio.sleep(IDLE_S)
            if not self._waiting and trio.current_time() >= self._asked_at + IDLE_S:
                process.terminate()
                return


async def _close_pipes(process: trio.Process) -> None:
    # trio leaves them to the garbage collector.
    for pipe in (process.stdin, process.stdout):
        if pipe is not None:
            await trio.aclose_forcefully(pipe)


def _take_answer(received: bytearray) -> tuple[int, HttpResponse] | None:
    # Removes one answer from the received bytes. None: it is not complete yet.
    end = received.find(b"\n")
    if end < 0:
        return None
    head = msgspec.json.decode(received[:end], type=AnswerHead)
    if len(received) < end + 1 + head.size:
        return None
    body = bytes(received[end + 1 : end + 1 + head.size])
    del received[: end + 1 + head.size]
    headers = (
        ("content-security-policy", head.policy),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
    )
    return head.number, HttpResponse(head.status, head.content_type, body, headers)


def _unavailable(reason: str) -> HttpResponse:
    return HttpResponse(503, "text/plain; charset=utf-8", f"{reason}\n".encode())
