"""Finds where the stanzas of an XML stream end, without parsing them. A stanza can then be skipped."""

import re
from collections.abc import Iterator

CDATA = b"<![CDATA["
MARKUP = re.compile(
    rb"<!\[CDATA\[.*?(?:(?P<cdata>\]\]>)|\Z)"
    rb"""|<(?>[^<>"']++|"[^<"]*+"|'[^<']*+')*+(?:(?P<tag>>)|(?P<quote>["'])[^<]*+)?""",
    re.DOTALL,
)
"""A CDATA section or a tag, or as much of it as has arrived. The group `quote` begins an unfinished value."""
KEPT_BYTES_MAX = 32


class Splitter:
    """Takes linear time and constant memory, however the data is divided."""

    def __init__(self) -> None:
        self.depth = 0
        """The number of open elements after the last piece. It is 1 between two stanzas."""
        self._unfinished = b""
        """Stands for the markup in which the last data ended."""

    def feed(self, data: bytes) -> Iterator[tuple[bytes, bool]]:
        """Yield the data in pieces, each with whether it ends within markup. Raises ValueError.

        A piece ends after the stream's header, after each stanza, and before unfinished markup.
        """
        start, data, self._unfinished = len(self._unfinished), self._unfinished + data, b""
        for markup in MARKUP.finditer(data):
            begin, end = markup.span()
            if markup.lastgroup == "tag":
                if data[begin + 1] in b"/":
                    self.depth -= 1
                elif data[begin + 1] not in b"?!" and data[end - 2] not in b"/":
                    self.depth += 1
                if self.depth <= 1:
                    yield data[start:end], False
                    start = end
            elif markup.lastgroup != "cdata":
                if end < len(data):
                    raise ValueError("a tag has no end")
                self._unfinished = _shortened(markup)
                if begin > start:
                    yield data[start:begin], False
                    start = begin
        if start < len(data):
            yield data[start:], bool(self._unfinished)


def _shortened(unfinished: re.Match[bytes]) -> bytes:
    """Return a few bytes that the following data would complete in the same way."""
    text = unfinished[0]
    if len(text) <= KEPT_BYTES_MAX:
        return text
    if text.startswith(CDATA):
        return CDATA + text[-2:]
    return text[:2] + b" " + (unfinished["quote"] or text[-1:].strip(b"\"'"))
