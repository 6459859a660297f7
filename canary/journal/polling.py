"""Reads a journal again and again in a thread, for an agent's tasks that look for changes there."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Lock

import trio

from canary.journal.database import JournalError
from canary.journal.reader import Follower, follow


class JournalPoller:
    """Reads a journal in a thread, so that a slow disk does not delay the event loop.

    Create it with `polling`.
    """

    # The file stays open between the reads, because opening it takes thirty times as long as a short query.

    def __init__(self, path: Path) -> None:
        self._path = path
        self._thread = trio.CapacityLimiter(1)
        self._file = ExitStack()
        """Closes the database."""
        self._journal: Follower | None = None
        self._reading = Lock()
        self._is_closed = False

    async def read[T](self, query: Callable[[Follower], T], otherwise: T) -> T:
        """Return `query(journal)`, which is computed in a thread.

        Return `otherwise` if the journal cannot be read. If the caller cancels this, the thread continues
        until the disk answers. The next call waits for it.
        """
        return await trio.to_thread.run_sync(
            self._read, query, otherwise, limiter=self._thread, abandon_on_cancel=True
        )

    def _read[T](self, query: Callable[[Follower], T], otherwise: T) -> T:
        try:
            with self._reading:
                return self._query(query, otherwise)
        finally:
            if self._is_closed:
                self.close()

    def _query[T](self, query: Callable[[Follower], T], otherwise: T) -> T:
        try:
            if self._journal is None:
                # The caller decides how often the file is read, so each read is from the file that is at the
                # path now.
                self._journal = self._file.enter_context(follow(self._path, check_every_s=0.0))
            return query(self._journal)
        except JournalError:  # the agent's writer reports that
            self._journal = None
            self._file.close()
            return otherwise

    def close(self) -> None:
        """Close the file without waiting. If a thread still reads it, that thread closes it afterwards."""
        self._is_closed = True
        if self._reading.acquire(blocking=False):
            try:
                self._journal = None
                self._file.close()
            finally:
                self._reading.release()


@contextmanager
def polling(path: Path) -> Iterator[JournalPoller]:
    """Yield a `JournalPoller` for the journal at `path`, and close the file when the `with` block ends."""
    poller = JournalPoller(path)
    try:
        yield poller
    finally:
        poller.close()
