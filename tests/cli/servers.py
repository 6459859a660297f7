"""Servers for commands that run in the test's own thread."""

from contextlib import contextmanager
from queue import Queue
from threading import Thread

import trio


@contextmanager
def in_thread(serve, *arguments):
    """Run an async function in another thread until the block ends."""
    started = Queue()

    async def main():
        with trio.CancelScope() as scope:
            started.put((trio.lowlevel.current_trio_token(), scope))
            await serve(*arguments)

    (thread := Thread(target=trio.run, args=[main], daemon=True)).start()
    token, scope = started.get()
    try:
        yield
    finally:
        token.run_sync_soon(scope.cancel)
        thread.join()
