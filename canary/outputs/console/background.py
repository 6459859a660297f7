"""Writes standard output and standard error in threads, so that no reader can hold up the agent."""

import errno
import io
import os
import select
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from threading import Condition, Thread
from typing import TextIO, cast

BACKLOG_BYTES_MAX = 4 * 2**20
"""Beyond this, the oldest lines that wait for a reader are dropped. A result is the last line, and stays."""

PATIENCE_S = 2.0
"""How long the end of a command waits for a reader that does not read."""

DISK_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


@contextmanager
def background_output(has_log: bool = True, is_stopped: Callable[[], bool] = bool) -> Iterator[None]:
    """Run a block in which no write to `sys.stderr` waits or fails, and with `has_log` none to `sys.stdout`.

    The end of the block waits for standard output while its reader makes progress. It waits for standard
    error without a limit, because that has errors and results. After KeyboardInterrupt, or once `is_stopped`
    returns True, it waits `PATIENCE_S` for each. A stream without a file descriptor is left as it is.
    """
    log, errors = _descriptor(sys.stdout) if has_log else None, _descriptor(sys.stderr)
    backlogs: list[_Backlog] = []
    is_interrupted = False
    with ExitStack() as stack:
        if errors is not None:
            # One backlog for one file keeps the lines in order.
            if log is not None and os.path.sameopenfile(log, errors):
                backlog = _Backlog("output", [log, errors], has_result=True)
                stack.enter_context(redirect_stdout(backlog.stream_like(sys.stdout)))
                log = None
            else:
                backlog = _Backlog("standard error", [errors], has_result=True)
            stack.enter_context(redirect_stderr(backlog.stream_like(sys.stderr)))
            backlogs.append(backlog)
        if log is not None:
            backlog = _Backlog("standard output", [log], has_result=False)
            stack.enter_context(redirect_stdout(backlog.stream_like(sys.stdout)))
            backlogs.insert(0, backlog)  # it ends first, because it reports its losses on standard error
        try:
            yield
        except KeyboardInterrupt:
            is_interrupted = True
            raise
        finally:
            sys.stdout.flush()
            sys.stderr.flush()
            for backlog in backlogs:
                backlog.finish(lambda: is_interrupted or is_stopped())


def is_behind(stream: object) -> bool:
    """Return True if `stream` belongs to `background_output`, and its reader has not got everything yet."""
    return isinstance(stream, _Stream) and not stream.backlog.is_empty()


def _descriptor(stream: TextIO) -> int | None:
    try:
        stream.flush()
        return stream.fileno()
    except OSError, ValueError:
        return None


class _Backlog:
    """The lines that wait for one file, and the thread that writes them. All `descriptors` refer to it."""

    def __init__(self, name: str, descriptors: list[int], has_result: bool) -> None:
        self._name = name
        self._descriptors = descriptors
        self._has_result = has_result
        self._changed = Condition()
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._in_progress = b""
        self._dropped_lines = 0
        self._writes = 0
        self._is_disk_full = self._is_finished = False
        self._errors = sys.stderr
        Thread(target=self._keep_writing, name=name, daemon=True).start()

    def stream_like(self, original: TextIO) -> TextIO:
        return cast("TextIO", _Stream(self, original))

    def add(self, lines: bytes) -> None:
        with self._changed:
            while self._waiting and self._waiting_bytes + len(lines) > BACKLOG_BYTES_MAX:
                self._dropped_lines += self._take_oldest().count(b"\n")
            self._waiting.append(lines)
            self._waiting_bytes += len(lines)
            self._changed.notify_all()

    def is_empty(self) -> bool:
        with self._changed:
            return not (self._waiting or self._in_progress)

    def finish(self, is_stopped: Callable[[], bool]) -> None:
        """Wait for the reader as `background_output` describes, drop the rest, and end the thread."""
        with self._changed:
            writes = self._writes
            while not self._changed.wait_for(self.is_empty, PATIENCE_S):
                if is_stopped() or (self._writes == writes and not self._has_result):
                    break
                writes = self._writes
            lost = self._dropped_lines + sum(
                rest.count(b"\n") for rest in (self._in_progress, *self._waiting)
            )
            self._is_finished = True
            self._changed.notify_all()
        if lost and not self._has_result:
            self._report(self._loss_text(lost))

    def _take_oldest(self) -> bytes:
        self._waiting_bytes -= len(self._waiting[0])
        return self._waiting.popleft()

    def _keep_writing(self) -> None:
        while self._take_next():
            try:
                self._write(self._in_progress)
            except OSError as error:
                self._note_failure(error)

    def _take_next(self) -> bool:
        """Wait for lines, and move them to `_in_progress`. Return False after `finish`."""
        with self._changed:
            self._in_progress = b""
            self._writes += 1
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._waiting or self._is_finished)
            if self._is_finished:
                return False
            # A pipe takes up to PIPE_BUF bytes whole or not at all, so an exit cuts no such line.
            self._in_progress = self._take_oldest()
            while self._waiting and len(self._in_progress) + len(self._waiting[0]) <= select.PIPE_BUF:
                self._in_progress += self._take_oldest()
            # Only when the reader has caught up, because a slow one would get a report for each write.
            if self._dropped_lines and not self._waiting:
                lost, self._dropped_lines = self._dropped_lines, 0
                self._report(self._loss_text(lost))
            return True

    def _write(self, lines: bytes) -> None:
        descriptor = self._descriptors[0]
        if self._is_disk_full:
            lines = b"\n" + lines  # the last line may have been cut
        while lines:
            try:
                lines = lines[os.write(descriptor, lines) :]
            except BlockingIOError:  # another program has made the shared file non-blocking
                select.select([], [descriptor], [])
        self._is_disk_full = False

    def _note_failure(self, error: OSError) -> None:
        if error.errno in DISK_FULL:
            if not self._is_disk_full:
                self._report(f"{self._name} has gaps until there is room for it ({error.strerror})")
            self._is_disk_full = True
            return
        with open(os.devnull, "wb") as nowhere:  # no later write or flush fails then
            for descriptor in self._descriptors:
                os.dup2(nowhere.fileno(), descriptor)
        self._report(f"{self._name} is closed ({error.strerror}); the agent continues without it")

    def _loss_text(self, lines: int) -> str:
        return f"{lines} lines of {self._name} were dropped, because they were not read in time"

    def _report(self, text: str) -> None:
        line = f"canary: {text}\n"
        if self._has_result:
            self.add(line.encode())
        else:
            self._errors.write(line)


class _Stream(io.TextIOBase):
    """Stands for the text stream `original`, and passes whole lines to a backlog."""

    def __init__(self, backlog: _Backlog, original: TextIO) -> None:
        self.backlog = backlog
        self._original = original
        self._unfinished: list[str] = []

    @property
    def encoding(self) -> str:  # type: ignore[override]  # the base class declares an attribute
        return self._original.encoding

    def fileno(self) -> int:
        return self._original.fileno()

    def isatty(self) -> bool:
        return self._original.isatty()

    def write(self, text: str) -> int:
        is_line = text.endswith("\n")  # raises TypeError for bytes, by which click recognises a text stream
        self._unfinished.append(text)
        if is_line:
            self.flush()
        return len(text)

    def flush(self) -> None:
        parts, self._unfinished = self._unfinished, []
        if text := "".join(parts):
            self.backlog.add(text.encode(self.encoding, "backslashreplace"))
