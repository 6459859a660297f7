"""Writes each heartbeat to the journal's log before the chat gets it.

A heartbeat reaches the journal's thread through the judge, up to a third of a second after it was sent. An
agent that is killed in that time would leave a message in the chat of which the next run has no record.

The event loop must not write the line itself, because a disk may hang. So it passes the line to a thread and
waits for a limited time. That takes some tens of microseconds, a tenth of `trio.to_thread.run_sync`.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue

from canary.events import Sent
from canary.journal.writer import Journal

WAIT_MAX_S = 0.01
"""The longest time for which the disk may delay a heartbeat."""


@contextmanager
def writing_ahead(journal: Journal, wait_max_s: float = WAIT_MAX_S) -> Iterator[Callable[[Sent], None]]:
    """Yield a function that logs a heartbeat, and blocks until that is done or `wait_max_s` have passed.

    While the disk has not finished an earlier line, the function returns at once and logs nothing. Pass each
    event to `write_journal` too: it logs what is missing, and reports the errors.
    """
    requests: SimpleQueue[Sent | None] = SimpleQueue()
    writing = threading.Lock()

    def keep_writing() -> None:
        while (sent := requests.get()) is not None:
            with suppress(Exception):  # the journal's thread repeats the call, and records the bug
                journal.log_sent([sent])
            writing.release()

    def write_ahead(sent: Sent) -> None:
        if writing.acquire(blocking=False):
            requests.put(sent)
            if writing.acquire(timeout=wait_max_s):
                writing.release()

    threading.Thread(target=keep_writing, name="write-ahead", daemon=True).start()
    try:
        yield write_ahead
    finally:
        requests.put(None)
