"""Reads text files and pipes in UTF-8, with limits on size and time."""

import os
import stat
import time
from collections.abc import Callable
from pathlib import Path
from select import select

FILE_BYTES_MAX = 16 << 20
PIPE_S = 10.0
"""How long a pipe may take until its writer has written all and closed it."""


def file_reader(folder: Path) -> Callable[[str], str]:
    """Return a function that reads a text file with `read_text`.

    Its argument is a path, relative to `folder`. The content of a pipe can be read only once, so the function
    returns the same text for it again.
    """
    pipes: dict[str, str] = {}

    def read(name: str) -> str:
        path = folder / name
        if not path.is_fifo():
            return read_text(path)
        if name not in pipes:
            pipes[name] = read_text(path)
        return pipes[name]

    return read


def read_text(path: Path, *, pipe_s: float = PIPE_S) -> str:
    """Read and decode a text file or a pipe.

    Raises OSError if it cannot be read, and ValueError if it is larger than 16 MB or no text. A pipe that is
    not closed within `pipe_s` seconds is an OSError.
    """
    # Without O_NONBLOCK, opening a named pipe waits until it has a writer.
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        is_pipe, end = stat.S_ISFIFO(os.fstat(descriptor).st_mode), time.monotonic() + pipe_s
        os.set_blocking(descriptor, not is_pipe)
        data = bytearray()
        while len(data) <= FILE_BYTES_MAX:
            if is_pipe and not select([descriptor], [], [], max(0.0, end - time.monotonic()))[0]:
                raise TimeoutError(0, f"this pipe was not written and closed within {pipe_s:g} s")
            part = os.read(descriptor, 1 << 16)
            if not part:
                return decode(bytes(data))
            data += part
    finally:
        os.close(descriptor)
    raise ValueError(f"it has more than {FILE_BYTES_MAX >> 20} MB")


def decode(data: bytes) -> str:
    r"""Decode UTF-8 text, without its byte order mark and with `\n` line ends.

    Raises ValueError, with a text that says what to do, if the file has another encoding.
    """
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8; save the file as UTF-8") from None
    if "\0" in text:
        raise ValueError("it is not UTF-8 text; save the file as UTF-8")
    return text.replace("\r\n", "\n").replace("\r", "\n")
