import codecs
import os
from pathlib import Path
from threading import Thread

import pytest

from canary.loading.encoding import decode, file_reader, read_text

TEXT = 'fleet = "zürich"\n# \U0001f426\n'


@pytest.mark.parametrize(
    "data",
    [TEXT.encode(), codecs.BOM_UTF8 + TEXT.encode(), TEXT.replace("\n", "\r\n").encode()],
    ids=["plain", "with a mark", "CRLF"],
)
def test_utf_8_is_read_as_editors_save_it(data):
    assert decode(data) == TEXT


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_utf_16_is_rejected_with_the_remedy(encoding):
    with pytest.raises(ValueError, match="save the file as UTF-8"):
        decode("fleet = 'a'".encode(encoding))


def test_a_legacy_encoding_is_rejected_with_its_line_and_the_remedy():
    with pytest.raises(ValueError, match="line 2 is not UTF-8; save the file as UTF-8"):
        decode("# x\nfleet = 'zürich'".encode("latin-1"))


def test_a_binary_file_is_rejected():
    with pytest.raises(ValueError, match="save"):
        decode(bytes(range(256)))


def test_an_empty_file_is_an_empty_text():
    assert decode(b"") == ""


def test_a_named_pipe_is_read_once_when_its_writer_comes(tmp_path: Path):
    os.mkfifo(tmp_path / "secret")
    read = file_reader(tmp_path)
    writer = Thread(
        target=(tmp_path / "secret").write_text, args=("one\n" * 50_000,)
    )  # more than a pipe holds
    writer.start()
    assert read("secret") == "one\n" * 50_000
    writer.join()
    assert read("secret") == "one\n" * 50_000


@pytest.mark.parametrize("has_writer", [False, True])
def test_a_pipe_that_is_not_closed_in_time_is_an_error(tmp_path: Path, has_writer: bool):
    os.mkfifo(tmp_path / "secret")
    end = os.open(tmp_path / "secret", os.O_RDWR) if has_writer else os.open(os.devnull, os.O_RDWR)
    os.write(end, b"half")
    with pytest.raises(TimeoutError, match="this pipe was not written and closed"):
        read_text(tmp_path / "secret", pipe_s=0.05)
    os.close(end)


def test_a_device_without_an_end_is_an_error():
    with pytest.raises(ValueError, match="it has more than 16 MB"):
        read_text(Path("/dev/zero"))


def test_an_empty_pipe_is_an_empty_text():
    reading, writing = os.pipe()
    os.close(writing)
    assert read_text(Path(f"/dev/fd/{reading}")) == ""
    os.close(reading)
