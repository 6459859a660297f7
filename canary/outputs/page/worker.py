"""The process that renders the live page: reads requests from stdin, and writes the answers to stdout.

Requests that only need the state of the agent are answered at once. Those that search the journal wait for a
thread, so that they do not delay the others.

    python -m canary.outputs.page.worker JOURNAL [PEERS]

PEERS is a `PeerSettings` as JSON.
"""

import os
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from threading import Lock, Thread

import msgspec
import trio

from canary.errors import bug_text
from canary.outputs.page.history import History
from canary.outputs.page.process import SEARCHES, AnswerHead, PeerSettings, Question
from canary.outputs.page.views import RenderedPage, Views
from canary.outputs.status.fleet_status import FleetAgent
from canary.supervision import RESTART_MAX_S, supervising

NICE = 10
"""The priority of the process is lower by this, because an agent that gets too little CPU time cannot judge
the chat.
"""


def main() -> None:
    """Answer the agent's requests until standard input is closed."""
    os.nice(NICE)
    journal = Path(sys.argv[1])
    history = History(journal)
    peers = _ask_peers(msgspec.json.decode(sys.argv[2], type=PeerSettings)) if sys.argv[2:] else tuple
    views = Views(journal, history, peers)
    Thread(target=_keep_counting, args=(history,), daemon=True).start()
    searching = ThreadPoolExecutor(1)
    writing = Lock()

    def answer(question: Question) -> None:
        response = _answer(views, question)
        head = AnswerHead(
            question.number, response.status, response.content_type, response.policy, len(response.body)
        )
        with writing:
            _write_or_exit(msgspec.json.encode(head) + b"\n" + response.body)

    for line in sys.stdin.buffer:
        question = msgspec.json.decode(line, type=Question)
        if question.path in SEARCHES:
            searching.submit(answer, question)
        else:
            answer(question)
    searching.shutdown(wait=False, cancel_futures=True)


def _write_or_exit(data: bytes) -> None:
    try:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()
    except BrokenPipeError:
        os._exit(0)  # The agent was killed. A normal exit would flush again, and print the error.


def _keep_counting(history: History) -> None:
    # The supervisor needs trio's event loop, which this thread does not have.
    while True:
        try:
            history.keep_reading()
        except Exception as error:  # noqa: BLE001 - the charts would stay as they are, without a message
            _report(
                f"canary: {bug_text(error)}: a bug interrupted the charts of the live page; "
                "they are counted again"
            )
            time.sleep(RESTART_MAX_S)


def _ask_peers(peers: PeerSettings) -> Callable[[], Sequence[FleetAgent]]:
    """Start a thread that keeps asking the peers, and return a function that returns their latest answers."""
    # Imported here because only an agent with peers needs them.
    from canary.outputs.status.survey import PeerSurvey
    from canary.outputs.web.web_config import tls_for_peers

    survey = PeerSurvey(peers.fleet, peers.urls, tls_for_peers(peers.urls, peers.web_config))

    async def keep_asking() -> None:
        with supervising(_report, Random()):
            await survey.run()

    Thread(target=trio.run, args=(keep_asking,), daemon=True).start()
    return survey.latest


def _answer(views: Views, question: Question) -> RenderedPage:
    try:
        return views.answer(question)
    except Exception as error:  # noqa: BLE001 - a bug that one page triggers must not end the others
        bug = bug_text(error)
        _report(f"canary: the page {question.path} failed because of a bug: {bug}")
        return RenderedPage(
            f"This page failed because of a bug: {bug}\n".encode(), "text/plain; charset=utf-8", 500
        )


def _report(line: str) -> None:
    sys.stderr.write(f"{line}\n")


if __name__ == "__main__":
    main()
