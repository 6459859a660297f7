"""Reads HTTP bodies with a limit, because a small packed body can fill the memory."""

import re
import zlib
from itertools import islice

import httpx

ZLIB_PACKINGS = ("gzip", "x-gzip", "deflate")
"""Some proxies use these without being asked."""
GZIP_OR_ZLIB = zlib.MAX_WBITS | 32
PACKINGS = (*ZLIB_PACKINGS, "br", "zstd", "compress")
"""Any other `Content-Encoding`, such as `utf-8`, is ignored, as browsers ignore it."""


async def read_body(response: httpx.Response, bytes_max: int) -> bytes:
    """Read the body of a streamed HTTP answer, and unpack it if it is packed.

    If the body is larger than `bytes_max` bytes, only a part of it is returned, which is also larger. The
    request should ask for `Accept-Encoding: identity`. Raises httpx.RemoteProtocolError if the body cannot be
    unpacked.
    """
    body = await _raw_body(response, bytes_max)
    packing = response.headers.get("Content-Encoding", "").lower()
    if not packing or len(body) > bytes_max:
        return body
    packings = [name.strip() for name in packing.split(",") if name.strip() in PACKINGS]
    if not packings:
        return body
    if len(packings) > 1 or packings[0] not in ZLIB_PACKINGS:
        raise httpx.RemoteProtocolError(
            f"its answer is packed as {', '.join(packings)}, which was not asked for"
        )
    try:
        return zlib.decompressobj(GZIP_OR_ZLIB).decompress(body, bytes_max + 1)
    except zlib.error as error:
        raise httpx.RemoteProtocolError(f"its answer is invalid: {error}") from error


def text_fields(body: bytes, name: str, count_max: int) -> list[str]:
    """Return the first `count_max` values of JSON fields called `name`, at any depth, without parsing.

    This is for a body whose sender is not verified: parsing can take thirty times its size in memory. Only
    texts of up to 255 bytes without escapes are found.
    """
    field = re.compile(rb'"%b"\s*:\s*"([^"\\]{1,255})"' % re.escape(name.encode()))
    return [match[1].decode(errors="replace") for match in islice(field.finditer(body), count_max)]


async def _raw_body(response: httpx.Response, bytes_max: int) -> bytes:
    body = bytearray()
    assert isinstance(response.stream, httpx.AsyncByteStream)
    try:
        async for part in response.stream:
            body += part
            if len(body) > bytes_max:
                # The next read then fails. A `break` would leave httpx's generators unfinished.
                await response.aclose()
    except httpx.ReadError:
        if len(body) <= bytes_max:
            raise
    return bytes(body)
