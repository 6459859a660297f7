"""Bodies of HTTP answers: their size is limited, packed or not, and what cannot be unpacked is an error of
the server.
"""

import gzip
import zlib
from collections.abc import AsyncIterator
from random import Random

import httpx
import pytest

from canary.http.body import read_body

BYTES_MAX = 1000


class Body(httpx.AsyncByteStream):
    """A body that arrives in these parts. After the last one, the connection may break."""

    def __init__(self, *parts: bytes, breaks: bool = False) -> None:
        self.parts, self.breaks = parts, breaks
        self.is_closed = False
        self.sent = 0

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for part in self.parts:
            if self.is_closed:
                raise httpx.ReadError("closed")
            self.sent += 1
            yield part
        if self.breaks:
            raise httpx.ReadError("reset")

    async def aclose(self) -> None:
        self.is_closed = True


async def read(body: Body, packing: str | None = None) -> bytes:
    headers = {"Content-Encoding": packing} if packing else {}
    return await read_body(httpx.Response(200, headers=headers, stream=body), BYTES_MAX)


@pytest.mark.parametrize(
    ("packing", "pack"),
    [
        (None, bytes),
        ("identity", bytes),
        ("GZIP", gzip.compress),
        ("deflate", zlib.compress),
        ("", bytes),
        ("UTF-8", bytes),
        ("identity, x-gzip", gzip.compress),
    ],
)
async def test_a_body_of_the_maximum_size_is_complete_and_a_larger_one_is_recognised(packing, pack):
    largest = b"ab" * (BYTES_MAX // 2)
    packed = pack(largest)
    assert await read(Body(packed[:7], packed[7:]), packing) == largest
    assert len(await read(Body(pack(largest + b"c")), packing)) > BYTES_MAX


async def test_no_more_is_read_than_is_needed_to_see_that_a_body_is_too_large():
    endless = Body(*[b"x" * 400] * 100)
    assert len(await read(endless)) == 1200
    assert endless.sent == 3


async def test_a_packed_body_that_was_not_read_to_its_end_is_recognised_as_too_large():
    packed = gzip.compress(Random(1).randbytes(3 * BYTES_MAX))  # cannot be packed, so a part unpacks to less
    assert len(await read(Body(packed[: BYTES_MAX + 1], packed[BYTES_MAX + 1 :]), "gzip")) > BYTES_MAX


async def test_a_small_body_does_not_unpack_to_more_than_the_limit():
    assert len(await read(Body(gzip.compress(bytes(10**7))[:BYTES_MAX]), "gzip")) == BYTES_MAX + 1


@pytest.mark.parametrize(("packing", "reason"), [("br", "packed as br"), ("gzip", "its answer is invalid")])
async def test_a_body_that_cannot_be_unpacked_is_an_error_of_the_server(packing, reason):
    with pytest.raises(httpx.RemoteProtocolError, match=reason):
        await read(Body(b"neither"), packing)


async def test_a_connection_that_breaks_within_a_body_is_an_error():
    with pytest.raises(httpx.ReadError, match="reset"):
        await read(Body(b"half", breaks=True))
