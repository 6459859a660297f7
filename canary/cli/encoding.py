"""The old place of `canary.loading.encoding`."""

from canary.loading.encoding import FILE_BYTES_MAX, PIPE_S, decode, file_reader, read_text  # old name

__all__ = ["FILE_BYTES_MAX", "PIPE_S", "decode", "file_reader", "read_text"]
