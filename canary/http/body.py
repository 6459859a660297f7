"""Reads HTTP bodies with a limit, because a small packed body can fill the memory."""

import re
import zlib
from itertools import islice

import httpx

ZLIB_PACKINGS = ("gzip", "x-gzip", "deflate")
"""Some proxies use these without being asked."""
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
        return zlib.decompressobj(_zlib_format(packings[0], body)).decompress(body, bytes_max + 1)
    except zlib.error as error:
        raise httpx.RemoteProtocolError(f"its answer is invalid: {error}") from error


def _zlib_format(packing: str, body: bytes) -> int:
    # Some servers send `deflate` without the header of zlib, whose two bytes are a multiple of 31 (RFC 1950).
    has_zlib_header = int.from_bytes(body[:2]) % 31 == 0 and body[:1] in b"\x08\x18\x28\x38\x48\x58\x68\x78"
    if packing == "deflate" and not has_zlib_header and not body.startswith(b"\x1f\x8b"):
        return -zlib.MAX_WBITS
    return zlib.MAX_WBITS | 32  # gzip or zlib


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
